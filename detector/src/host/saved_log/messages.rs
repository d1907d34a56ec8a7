//! Reads the messages of a saved log one by one, in constant memory. A message is a line of text or of a collector, several lines
//! of which the later ones are indented, or an entry of the journal with a line for each field.

use std::borrow::Cow;
use std::io::{self, BufRead, Read as _};

use serde_json::{Map, Value};

use super::header::{self, Writer};
use super::{console, envelope};
use detector_support::saved_file::plain;

/// Longest line and longest message, in bytes. The rest is left out. A message of the kernel has up to 1 KiB.
pub(super) const MAX_LINE: usize = 64 << 10;

/// A line with more bytes has no end, and the input is no log. The zeroes that a power cut leaves in a log are fewer.
pub(super) const ENDLESS: usize = 16 << 20;

/// Limit of a log after decompression, in bytes. It is journald's default limit for all its files.
const MAX_LOG: u64 = 4 << 30;

/// With so many bytes of binary data, and less text than that, the input is no log.
const MAX_BINARY: u64 = 1 << 20;

/// dmesg and journalctl indent the later lines of a message by the width of their header.
const INDENT: &str = "        ";

/// Fields with the message: in the journal, dmesg, Talos, Fluent Bit, Vector, Loki, Cloud Logging, VictoriaLogs, OpenTelemetry,
/// GELF, Splunk and Azure Monitor.
const MESSAGE_FIELDS: [&str; 12] = [
    "MESSAGE",
    "msg",
    "message",
    "log",
    "line",
    "textPayload",
    "_msg",
    "body",
    "Body",
    "short_message",
    "_raw",
    "SyslogMessage",
];

/// Fields that name the writer. The first one that an entry has counts, as a process can choose its identifier.
const WRITER_FIELDS: [&str; 7] = [
    "_TRANSPORT",
    "facility",
    "Facility",
    "fac",
    "SYSLOG_IDENTIFIER",
    "ident",
    "appname",
];

/// A message that no process is known to have written.
pub(super) struct Message {
    /// Number of its first line, from 1.
    pub(super) line: usize,
    pub(super) text: String,
    /// Number of its lines that are known to be the kernel's.
    pub(super) kernel_lines: usize,
}

/// What was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LineCounts {
    pub(super) all: usize,
    /// Lines that were longer than [`MAX_LINE`].
    pub(super) cut: usize,
    /// Whether the last line is text without an end.
    pub(super) is_open: bool,
}

/// Checks the size of a log, in bytes.
///
/// # Errors
/// It is too large.
pub fn check_size(size: u64) -> io::Result<()> {
    if size > MAX_LOG {
        return Err(io::Error::other(format!(
            "more than {MAX_LOG} bytes; allowed: up to {MAX_LOG}. Select the kernel's lines with `journalctl -k` or `grep kernel`"
        )));
    }
    Ok(())
}

/// Passes each message of the log to `handle`.
pub(super) fn read(
    mut log: impl BufRead,
    mut handle: impl FnMut(Message) -> io::Result<()>,
) -> io::Result<LineCounts> {
    // Old programs for Macs end lines with `\r` alone.
    let mut start = Vec::new();
    log.by_ref().take(MAX_LINE as u64).read_to_end(&mut start)?;
    let is_mac = !start.contains(&b'\n') && start.contains(&b'\r');
    let end = if is_mac { b'\r' } else { b'\n' };
    let mut log = start.as_slice().chain(log);
    let (mut counts, mut bytes, mut assembly) = (LineCounts::default(), Vec::new(), Assembly::default());
    let (mut size, mut binary) = (0, 0);
    while let (length @ 1.., has_end) = read_line(&mut log, end, &mut bytes)? {
        if length > ENDLESS {
            return Err(io::Error::other(format!(
                "line {} has no end within {ENDLESS} bytes; allowed: one message on each line. \
                 Split JSON with `jq -c '.[]'`, or remove zeroes with `tr -d '\\0'`",
                counts.all + 1
            )));
        }
        size += length as u64;
        check_size(size)?;
        let console = console::unpack_batch(&bytes).or_else(|| console::unpack(&bytes));
        counts.is_open = !has_end
            && console.is_none()
            && !matches!(bytes.trim_ascii_end().last(), None | Some(b'}' | b']'));
        bytes.truncate(MAX_LINE + 1);
        if str::from_utf8(&bytes).is_err() && bytes.iter().any(|byte| *byte < b'\t') {
            binary += bytes.len() as u64;
        }
        if binary > MAX_BINARY.max(size / 2) {
            return Err(io::Error::other(format!(
                "more than {MAX_BINARY} bytes are binary data; allowed: text. Extract that of a damaged log with `strings`"
            )));
        }
        let unpacked = console.iter().flat_map(|log| log.lines()).map(str::as_bytes);
        for line in unpacked.chain(console.is_none().then_some(bytes.as_slice())) {
            counts.all += 1;
            counts.cut += usize::from(line.len() > MAX_LINE);
            assembly.handle_line(counts.all, &decode(line.get(..=MAX_LINE).unwrap_or(line)));
            assembly.complete.drain(..).try_for_each(&mut handle)?;
        }
    }
    assembly.finish();
    assembly.complete.into_iter().try_for_each(handle)?;
    Ok(counts)
}

/// Reads a line. Returns the number of bytes read, which is zero at the end of the log and at most one more than
/// [`ENDLESS`], and whether the line has its end.
fn read_line(log: &mut impl BufRead, end: u8, line: &mut Vec<u8>) -> io::Result<(usize, bool)> {
    line.clear();
    let length = log.take(ENDLESS as u64 + 1).read_until(end, line)?;
    let has_end = line.pop_if(|last| *last == end).is_some();
    // After a power cut, a log has zeroes in place of what had not reached the disk.
    if length <= ENDLESS && line.contains(&0) {
        line.retain(|byte| *byte != 0);
    }
    Ok((length, has_end))
}

fn decode(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    // A lone byte 0xA0 is the no-break space of Windows-1252.
    if matches!(text, Cow::Owned(_)) && bytes.contains(&0xa0) {
        return plain(&text.replace(char::REPLACEMENT_CHARACTER, " "));
    }
    plain(&text)
}

/// Joins lines to messages.
#[derive(Default)]
struct Assembly {
    /// The fields of the entry that is being read, and the line of its message.
    entry: (Map<String, Value>, usize),
    /// The last line, if it had a header. Further lines may belong to it.
    open: Option<(Writer, Message)>,
    complete: Vec<Message>,
}

impl Assembly {
    fn handle_line(&mut self, line: usize, whole: &str) {
        let text = whole.trim();
        if let Some((name, value)) = field(text) {
            if MESSAGE_FIELDS.contains(&name.as_str()) {
                self.entry.1 = line;
            } else if !WRITER_FIELDS.contains(&name.as_str()) && name != "pri" {
                return;
            }
            self.entry.0.insert(name, value);
            return;
        }
        if let Some(entry) = entry(text) {
            self.finish();
            if self.add_json(line, &entry, true) {
                return;
            }
        }
        let (writer, message) = header::split(text);
        let has_header = message.len() < text.len();
        if let Some((_, open)) = &mut self.open
            && !has_header
            && whole.starts_with(INDENT)
        {
            open.kernel_lines += usize::from(open.kernel_lines > 0);
            if open.text.len() < MAX_LINE {
                open.text.extend([" ", text]);
            }
            return;
        }
        self.finish();
        self.open = Some((writer, new_message(line, writer, message)));
        if !has_header {
            self.finish();
        }
    }

    fn finish(&mut self) {
        let open = self.open.take().filter(|(writer, _)| *writer != Writer::Process);
        self.complete.extend(open.map(|(_, message)| message));
        let (fields, line) = std::mem::take(&mut self.entry);
        self.add_json(line, &Value::Object(fields), true);
    }

    /// Adds an entry, or all entries that the value contains, and returns whether it has one. The message of an outer entry may
    /// be an entry itself, as when Loki stores the JSON of Talos.
    fn add_json(&mut self, line: usize, json: &Value, is_outer: bool) -> bool {
        // OpenTelemetry writes the fields of an entry as a list of pairs.
        if let Some(Value::Array(pairs)) = json.pointer("/kvlistValue/values") {
            let fields = pairs.iter().filter_map(|pair| {
                let text = pair.pointer("/value/stringValue")?.as_str()?;
                Some((pair.get("key")?.as_str()?, text))
            });
            return self.add_json(line, &fields.collect::<Value>(), is_outer);
        }
        let Some(text) = message_of(json) else {
            let items = json.as_array().into_iter().flatten();
            let fields = json.as_object().into_iter().flat_map(Map::values);
            let found = items
                .chain(fields)
                .filter(|inner| self.add_json(line, inner, is_outer));
            return found.count() > 0;
        };
        let by_name = WRITER_FIELDS.iter().find_map(|name| json.get(name)?.as_str());
        let is_of_kernel = by_name
            .map(|name| ["kern", "kernel", "0"].contains(&name))
            .or_else(|| Some(json.get("pri")?.as_u64()? < 8));
        let text = text.trim().replace('\n', " ");
        if is_outer
            && is_of_kernel != Some(false)
            && entry(&text).is_some_and(|inner| self.add_json(line, &inner, false))
        {
            return true;
        }
        let (writer, message) = match (is_of_kernel, header::split(&text)) {
            (Some(false), _) | (None, (Writer::Process, _)) => return true,
            (Some(true), (_, message)) => (Writer::Kernel, message),
            (None, by_header) => by_header,
        };
        self.complete.push(new_message(line, writer, message));
        true
    }
}

/// The fields in a line of JSON or in an envelope.
fn entry(line: &str) -> Option<Value> {
    let json = line
        .starts_with(['{', '['])
        .then(|| serde_json::from_str(line.trim_end_matches(',')).ok());
    json.flatten().or_else(|| envelope::open(line))
}

fn message_of(entry: &Value) -> Option<String> {
    match entry.as_array().map(Vec::as_slice) {
        // Loki's API returns pairs of a time and a message.
        Some([Value::String(time), Value::String(text), ..]) if time.parse::<u64>().is_ok() => {
            Some(text.clone())
        }
        _ => MESSAGE_FIELDS.iter().find_map(|name| text_of(entry.get(name)?)),
    }
}

fn new_message(line: usize, writer: Writer, text: &str) -> Message {
    Message {
        line,
        // Editors and tickets turn the hyphen of "Kernel panic - not syncing" into a dash.
        text: text.replace(['\u{2013}', '\u{2014}'], "-"),
        kernel_lines: usize::from(writer == Writer::Kernel),
    }
}

/// A line with one field: `NAME=value` of the journal, or `"name": value` of indented JSON.
fn field(line: &str) -> Option<(String, Value)> {
    if line.starts_with('"') {
        let object = format!("{{{}}}", line.trim_end_matches(','));
        return serde_json::from_str::<Map<_, _>>(&object)
            .ok()?
            .into_iter()
            .next();
    }
    let (name, value) = line.split_once('=')?;
    let is_name = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    (!name.is_empty() && name.bytes().all(is_name) && !header::is_familiar(line))
        .then(|| (name.to_owned(), value.into()))
}

/// The journal writes a text with unusual characters as a list of bytes, and OpenTelemetry wraps each text.
fn text_of(value: &Value) -> Option<String> {
    if let Some(text) = value.get("stringValue").unwrap_or(value).as_str() {
        return Some(text.to_owned());
    }
    let bytes = value
        .as_array()?
        .iter()
        .map(|byte| u8::try_from(byte.as_u64()?).ok());
    Some(decode(&bytes.collect::<Option<Vec<u8>>>()?))
}
