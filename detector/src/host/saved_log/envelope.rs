//! The lines in which collectors print an entry with its fields, other than JSON. This file does no IO.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Map, Value};

/// A text in quotation marks.
const QUOTED: &str = r#""(?:[^"\\]|\\.)*""#;

/// The groups are the fields, and in the first form the message.
static FORMS: LazyLock<[Regex; 3]> = LazyLock::new(|| {
    [
        // Loki's logcli: TIME {host="a"} MESSAGE
        format!(r"^[0-9][!-~]+ +\{{((?:[[:word:]]+={QUOTED},? ?)*)\}}\s*(.*)"),
        // Fluent Bit's stdout: [0] TAG: [TIME, {"msg"=>"MESSAGE"}]
        r#"^\[[0-9]+\] [!-~]+: \[.*?\{("[^"]+"=>.*)"#.to_owned(),
        // logfmt: host=a msg="MESSAGE"
        format!(r"^((?:[a-z_][[:word:].]*=(?:{QUOTED}|[^\s\x22]*)(?: +|$)){{2,}})$"),
    ]
    .map(|pattern| compile(&pattern))
});

static FIELD: LazyLock<Regex> =
    LazyLock::new(|| compile(&format!(r#"([[:word:].]+)(?:"=>|=)({QUOTED}|[^\s,]*)"#)));

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// The entry of a line, as JSON would have it. None: the line has another form.
pub(super) fn open(line: &str) -> Option<Value> {
    let parts = FORMS.iter().find_map(|form| form.captures(line))?;
    let mut entry = Map::new();
    if let Some(message) = parts.get(2) {
        entry.insert("MESSAGE".to_owned(), message.as_str().into());
    }
    for field in FIELD.captures_iter(parts.get(1)?.as_str()) {
        let (_, [name, value]) = field.extract();
        let value =
            serde_json::from_str::<String>(value).unwrap_or_else(|_| value.trim_matches('"').to_owned());
        // Fluent Bit may not escape a message, which can then pretend to have further fields.
        entry.entry(name).or_insert(value.into());
    }
    Some(Value::Object(entry))
}
