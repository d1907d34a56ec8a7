//! Logs whose lines were packed into one: the serial console of a cloud, or a batch of OpenTelemetry. This file does no IO.

use std::sync::LazyLock;

use regex::Regex;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::header::{self, Writer};
use crate::host::log_rules::{Meaning, meaning};
use detector_support::saved_file::plain;

/// Two writers on a console can share a line. With more further messages than this, the line ends were lost.
const MAX_INTERLEAVED: usize = 2;

/// An answer with the text of a console. Each cloud has its own name for the field.
#[derive(Deserialize)]
struct Answer {
    #[serde(alias = "Output", alias = "contents", alias = "data")]
    output: String,
}

/// The kernel log in a line of JSON: a string, an [`Answer`], or its field alone. None: it is any other line.
pub(super) fn unpack(line: &[u8]) -> Option<String> {
    if !matches!(line.trim_ascii_start(), [b'"' | b'{' | b'\x1b', ..]) || !line.contains(&b'\\') {
        return None;
    }
    let line = plain(&String::from_utf8_lossy(line));
    let json = line.trim().trim_end_matches(',');
    let of_answer = |json: &str| serde_json::from_str(json).map(|Answer { output }| output);
    let log = serde_json::from_str::<String>(json)
        .or_else(|_| of_answer(json))
        .or_else(|_| of_answer(&format!("{{{json}}}")))
        .ok()?;
    let log = log.replace('\0', "");
    let is_of_kernel = |line| header::split(plain(line).trim()).0 == Writer::Kernel;
    log.lines().any(is_of_kernel).then_some(log)
}

/// A line for each entry of the journal in a batch of OpenTelemetry, which can be too long to parse as a whole. None: it is
/// any other line.
pub(super) fn unpack_batch(line: &[u8]) -> Option<String> {
    let line = str::from_utf8(line).ok()?.trim_end();
    let line = line.strip_prefix(r#"{"resourceLogs""#)?.strip_suffix('}')?;
    // Within a string, these quotation marks would be escaped. A damaged body stays, and counts as not understood.
    let bodies = line.split(r#""body":"#).skip(1).map(|rest| {
        let body = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest));
        ["{\"body\":", body.map_or(rest, RawValue::get), "}\n"].concat()
    });
    line.contains(r#""body":{"kvlistValue""#)
        .then(|| bodies.collect())
}

/// Whether a message has further ones inside, which no rule sees because rules trust only the start.
pub(super) fn hides_messages(message: &str) -> bool {
    static START: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?:\\n)?\[ *[0-9]+\.[0-9]{6}\] *|\\r\\n(?:\[|\\$)|\\n|\r").expect("the pattern is valid")
    });
    let mut uptimes = 0;
    START
        .find_iter(message)
        .zip(START.split(message).skip(1))
        .any(|(start, text)| {
            let start = start.as_str();
            uptimes += usize::from(start.starts_with('['));
            let is_escaped_log = start.starts_with(r"\n[") || start.starts_with(r"\r");
            is_escaped_log || uptimes > MAX_INTERLEAVED || meaning(text) != Meaning::default()
        })
}
