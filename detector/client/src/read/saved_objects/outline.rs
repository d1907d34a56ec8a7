//! The top-level keys of the documents in a YAML file. They show where a document begins, and whether it was cut off, which
//! its syntax does not. This file does no IO.

/// The keys of a list, in the order in which kubectl writes them.
const LIST_KEYS: [&str; 4] = ["apiVersion", "items", "kind", "metadata"];

/// Kinds that the API server never returns without a `status`. kubectl writes that last.
const WITH_STATUS: [&str; 7] = [
    "Deployment",
    "Job",
    "Node",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Pod",
    "ReplicaSet",
];

/// What was seen of one document.
#[derive(Default)]
struct Outline<'a> {
    /// Its first keys.
    keys: Vec<&'a str>,
    /// Whether it has a UID, so that nobody has written it by hand.
    has_uid: bool,
    needs_status: bool,
    has_status: bool,
}

impl Outline<'_> {
    fn check(&self) -> Result<(), String> {
        if matches!(self.keys.as_slice(), ["apiVersion", "items"]) {
            return Err("it was cut off, because a list ends without the line `kind: List`".to_owned());
        }
        Ok(())
    }
}

/// Separates documents that were appended to one file: the next one starts where the first key comes again. Also returns a
/// sign that the last one may have been cut off. `is_line_open`: the file has no line end after its last line.
///
/// # Errors
/// A list was cut off.
pub(super) fn separate(yaml: &str, is_line_open: bool) -> Result<(String, Option<&'static str>), String> {
    let (mut text, mut last) = (String::with_capacity(yaml.len()), Outline::default());
    for line in yaml.split_inclusive('\n') {
        let field = line.split_once(':');
        let field = field.filter(|(key, _)| key.bytes().all(|byte| byte.is_ascii_alphabetic()));
        let is_appended = field.is_some_and(|(key, _)| last.keys.first() == Some(&key));
        if is_appended || line.starts_with("---") {
            std::mem::take(&mut last).check()?;
        }
        if let Some((key, value)) = field {
            last.keys
                .extend((last.keys.len() <= LIST_KEYS.len()).then_some(key));
            last.needs_status |= key == "kind" && WITH_STATUS.contains(&value.trim());
            last.has_status |= key == "status";
        }
        last.has_uid |= line.starts_with("  uid: ");
        text.extend([if is_appended { "---\n" } else { "" }, line]);
    }
    last.check()?;
    let doubt = if last.has_uid && last.needs_status && !last.has_status {
        Some("its last object has no `status`")
    } else {
        (is_line_open && !last.keys.is_empty() && last.keys != LIST_KEYS)
            .then_some("its last line has no end")
    };
    Ok((text, doubt))
}
