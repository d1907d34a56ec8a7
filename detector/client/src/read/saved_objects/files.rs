//! IO: reads saved objects from files and directories, and turns each file into JSON. A file may also be YAML, or the
//! output of `kubectl cluster-info dump`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::{CURE, SavedObjects, outline};
use detector_support::{bounded, saved_file, yaml};

/// Limit of all files together, in bytes. The pods of 5,000 nodes fit.
pub(super) const MAX_TEXT: u64 = 2 << 30;

/// What to do about files that are too large.
const SAVE_LESS: &str = "save only the pods of one node, with `--field-selector spec.nodeName=NODE`";

/// Levels of directories. An archive of `oc adm must-gather` has seven.
const MAX_DEPTH: usize = 16;

/// In a directory, only files with one of these in their names are read. The others are logs.
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

/// Lines around the objects: of kubectl, of a shell and of Markdown.
const OTHER_LINES: [&str; 5] = [
    "Cluster info dumped to ",
    "Warning: ",
    "No resources found",
    "$ ",
    "```",
];

/// The content of a saved file.
pub(crate) struct Documents {
    /// The documents as JSON, one after the other.
    pub(crate) json: String,
    /// A sign that the file was cut off.
    doubt: Option<&'static str>,
}

impl Documents {
    /// None: nothing suggests that the file was cut off.
    pub(crate) fn warning(&self) -> Option<String> {
        let doubt = self.doubt?;
        Some(format!(
            "WARNING: the file may have been cut off, because {doubt}. If so, the answer is wrong: {CURE}."
        ))
    }
}

struct SavedFile {
    path: PathBuf,
    /// Its documents, or why it has none.
    documents: Result<Documents, String>,
    /// Whether the user has named it. A directory may also have files of other programs.
    is_named: bool,
}

/// The text of all files.
pub(crate) struct SavedFiles {
    files: Vec<SavedFile>,
    bytes_left: u64,
}

impl SavedFiles {
    /// Reads files and directories. `-` is standard input.
    ///
    /// # Errors
    /// A path cannot be read, or the files are too large.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, String> {
        let mut files = Self {
            files: Vec::new(),
            bytes_left: MAX_TEXT,
        };
        for path in paths {
            if !path.is_dir() {
                files.add_file(path, true)?;
                continue;
            }
            let before = files.files.len();
            files.add_directory(path, 0)?;
            if files.files.len() == before {
                return Err(format!(
                    "{}: the directory has no .json or .yaml file; give files that `kubectl get … -o json` has written",
                    path.display()
                ));
            }
        }
        Ok(files)
    }

    fn add_directory(&mut self, directory: &Path, depth: usize) -> Result<(), String> {
        let explain = |error: io::Error| format!("{}: {error}", directory.display());
        if depth > MAX_DEPTH {
            return Err(explain(io::Error::other(format!(
                "more than {MAX_DEPTH} levels of directories"
            ))));
        }
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(explain)?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let name = entry.file_name().to_string_lossy().to_ascii_lowercase();
            let has_objects = name.split('.').skip(1).any(|part| EXTENSIONS.contains(&part));
            if name.starts_with('.') {
                continue;
            }
            // A link to a directory is not followed, as it may form a circle.
            if entry.file_type().map_err(explain)?.is_dir() {
                self.add_directory(&entry.path(), depth + 1)?;
            } else if has_objects && entry.path().is_file() {
                self.add_file(&entry.path(), false)?;
            }
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, is_named: bool) -> Result<(), String> {
        let name = path.display();
        let text = saved_file::read(path, self.bytes_left)
            .and_then(|text| bounded::check_memory(needed_memory(&text), MAX_TEXT).map(|()| text));
        let documents = match text {
            Ok(text) => {
                self.bytes_left = self.bytes_left.saturating_sub(text.len() as u64);
                to_json(&text).map_err(|problem| format!("{name}: {problem}; {CURE}"))
            }
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                return Err(format!(
                    "{name}: the files have more than {MAX_TEXT} bytes; {SAVE_LESS}"
                ));
            }
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                return Err(format!("{name}: {error}; {SAVE_LESS}"));
            }
            Err(error) => Err(format!(
                "{name}: {error}; give files that `kubectl get … -o json` has written"
            )),
        };
        self.files.push(SavedFile {
            path: path.to_owned(),
            documents,
            is_named,
        });
        Ok(())
    }

    /// Finds the objects in the files.
    ///
    /// # Errors
    /// A file that the user has named has something else, or no file can be used.
    pub(crate) fn objects(&self) -> Result<SavedObjects<'_>, String> {
        let mut objects = SavedObjects::default();
        for file in &self.files {
            let documents = file.documents.as_ref().map_err(String::clone);
            match documents.and_then(|documents| {
                objects
                    .add_file(&file.path, &documents.json)
                    .map(|()| documents.warning())
            }) {
                Ok(warning) => objects
                    .warnings
                    .extend(warning.map(|text| format!("{}: {text}", file.path.display()))),
                Err(error) if file.is_named => return Err(error),
                Err(error) => objects.left_out.push(error),
            }
        }
        match objects.left_out.first() {
            Some(error) if objects.left_out.len() == self.files.len() => Err(error.clone()),
            _ => Ok(objects),
        }
    }
}

/// The memory for two copies of a text and of its longest line, and for a reference to each item of its lists.
fn needed_memory(text: &str) -> usize {
    let longest = text.lines().map(str::len).max().unwrap_or_default();
    let items = text.matches(',').count();
    let parts = [
        text.len().saturating_mul(2),
        longest.saturating_mul(2),
        items.saturating_mul(32),
    ];
    parts.into_iter().fold(0, usize::saturating_add)
}

/// Turns the text of a saved file into JSON.
pub(crate) fn to_json(text: &str) -> Result<Documents, String> {
    let (text, is_in_log) = without_other_lines(text);
    let doubt = is_in_log.then_some("it ends within the log of a container");
    // KYAML begins like JSON, but its keys have no quotes.
    let first_key = text.trim_start_matches(|c: char| c.is_whitespace() || c == '{' || c == '[');
    let is_kyaml = first_key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '#');
    if (text.trim_start().starts_with(['{', '[']) && !is_kyaml) || text.trim().is_empty() {
        return Ok(Documents { json: text, doubt });
    }
    let (text, doubt_of_yaml) = outline::separate(&text, !text.ends_with("\n\n"))?;
    let documents = yaml::to_json(&text)?;
    if let Some(text) = documents
        .iter()
        .find_map(|json| serde_json::from_str::<String>(json).ok())
    {
        let start: String = text.chars().take(20).collect();
        return Err(format!(
            "not JSON, and not YAML with objects: it has the text {start:?}"
        ));
    }
    Ok(Documents {
        json: documents.join("\n"),
        doubt: doubt.or(doubt_of_yaml),
    })
}

/// Empties the logs of a dump and the [`OTHER_LINES`], so that an error still names the right line, and adds a line end.
/// Also returns whether the text ends within a log.
fn without_other_lines(text: &str) -> (String, bool) {
    let (mut kept, mut is_in_log) = (String::with_capacity(text.len() + 1), false);
    let end = if text.contains('\n') { '\n' } else { '\r' };
    for line in text.split(end).map(saved_file::plain) {
        is_in_log |= line.starts_with("==== START logs for ");
        if !is_in_log && !OTHER_LINES.iter().any(|start| line.starts_with(start)) {
            kept.push_str(&line);
        }
        kept.push('\n');
        // The last line of a log may lack its end.
        is_in_log &= !line.contains("==== END logs for ");
    }
    (kept, is_in_log)
}
