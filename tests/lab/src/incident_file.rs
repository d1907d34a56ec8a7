//! Reads the stewards' incident files while they grow. Every other program can read them in the same way.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use detector_controller::incident::IncidentRecord;

/// The incident file of one steward.
#[derive(Debug)]
pub(crate) struct IncidentFile {
    path: PathBuf,
    /// Number of bytes that were read.
    offset: u64,
    /// The start of a line that is not complete yet.
    begun: Vec<u8>,
}

impl IncidentFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            offset: 0,
            begun: Vec::new(),
        }
    }

    /// Returns the records that were added since the last call.
    pub(crate) fn poll(&mut self) -> Result<Vec<IncidentRecord>> {
        self.read()
            .with_context(|| format!("reading {}", self.path.display()))
    }

    fn read(&mut self) -> Result<Vec<IncidentRecord>> {
        let mut file = match File::open(&self.path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            file => file?,
        };
        let length = file.metadata()?.len();
        ensure!(
            length >= self.offset,
            "the file was replaced before all of it was read"
        );
        file.seek(SeekFrom::Start(self.offset))?;
        let read = file.read_to_end(&mut self.begun)?;
        self.offset += u64::try_from(read)?;
        let Some(last) = self.begun.iter().rposition(|byte| *byte == b'\n') else {
            return Ok(Vec::new());
        };
        let rest = self.begun.split_off(last + 1);
        let whole = std::mem::replace(&mut self.begun, rest);
        whole
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty())
            .map(entry)
            .collect()
    }
}

fn entry(line: &[u8]) -> Result<IncidentRecord> {
    IncidentRecord::decode(line).with_context(|| String::from_utf8_lossy(line).into_owned())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use anyhow::Result;
    use detector_controller::incident::SCHEMA;

    use super::IncidentFile;

    const LINE: &str = r#"{"v":2,"incident":"0000000000000001","node":"node-1","boot":"0000000000000002","steward":"steward-1","at_us":7,"wall_ms":0,"step":"suspected"}"#;

    #[test]
    fn line_is_read_once_when_it_is_complete() -> Result<()> {
        let mut file = tempfile::NamedTempFile::new()?;
        let mut none = IncidentFile::new(file.path().with_extension("none"));
        assert_eq!(none.poll()?.len(), 0);
        let mut incidents = IncidentFile::new(file.path().to_owned());
        let (first, second) = LINE.split_at(30);
        write!(file, "{LINE}\n{first}")?;
        assert_eq!(incidents.poll()?.len(), 1);
        assert_eq!(incidents.poll()?.len(), 0);
        writeln!(file, "{second}")?;
        assert_eq!(incidents.poll()?.first().map(|entry| entry.at_us), Some(7));
        let other = SCHEMA + 1;
        writeln!(file, "{}", LINE.replace(r#""v":2"#, &format!(r#""v":{other}"#)))?;
        let refused = incidents.poll().err().map(|error| format!("{error:#}"));
        assert!(refused.is_some_and(|text| text.contains(&format!("schema {other}"))));
        Ok(())
    }
}
