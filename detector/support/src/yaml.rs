//! Turns YAML into the text of JSON, in bounded memory. A few lines of aliases can stand for gigabytes, and a tree of values
//! can need 100 times the memory of its text, so none is built. This module does no IO.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::Error;

use crate::bounded;

/// Limit of one text, in bytes.
const MAX_TEXT: u64 = 128 << 20;

/// With its aliases expanded, a text may have so many more values than bytes.
const MORE_VALUES: usize = 250_000;

/// The same for the bytes of its values.
const MORE_BYTES: usize = 16 << 20;

/// The parser keeps the keys of each open map, to find duplicates. Short keys need this many times their text.
const MEMORY_FACTOR: usize = 24;

/// The error for a text that [`is_over_limit`].
pub(crate) const OVER_LIMIT: &str =
    "the YAML exceeds a limit of size, depth or aliases (deploy/docs/reference/files.md)";

/// The JSON of each document.
///
/// # Errors
/// The text is not YAML, or exceeds a limit.
pub fn to_json(text: &str) -> Result<Vec<String>, String> {
    bounded::check_size(text.len() as u64, MAX_TEXT)
        .and_then(|()| bounded::check_memory(text.len() * MEMORY_FACTOR, MAX_TEXT))
        .map_err(|error| format!("YAML: {error}"))?;
    let values = text.len() + MORE_VALUES;
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_events: 2 * values,
            max_nodes: values,
            max_documents: values,
            max_total_scalar_bytes: text.len() + MORE_BYTES,
        },
        // The annotation that opts out has the value `off`.
        strict_booleans: true,
        with_snippet: false,
    };
    match serde_saphyr::from_multiple_with_options::<Json>(text, options) {
        Ok(documents) => Ok(documents.into_iter().map(|Json(text)| text).collect()),
        Err(error) if is_over_limit(&error) => Err(OVER_LIMIT.to_owned()),
        Err(error) => Err(format!("not JSON, and not YAML: {error}").replace(char::is_control, " ")),
    }
}

/// Whether the parser has stopped at one of its limits.
pub(crate) fn is_over_limit(error: &Error) -> bool {
    match error.without_snippet() {
        Error::AliasError { error, .. } => is_over_limit(error),
        Error::Budget { .. }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasReplayStackDepthExceeded { .. } => true,
        _ => false,
    }
}

/// Any value, as JSON.
struct Json(String);

impl Json {
    fn of(value: impl Into<Value>) -> Self {
        Self(value.into().to_string())
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON can hold")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Json, E> {
        Ok(Json::of(()))
    }

    fn visit_none<E: de::Error>(self) -> Result<Json, E> {
        self.visit_unit()
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Json, E> {
        Ok(Json::of(value))
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Json, E> {
        Ok(Json::of(value))
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Json, E> {
        Ok(Json::of(value))
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Json, E> {
        Ok(Json::of(value))
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<Json, E> {
        Ok(Json::of(value))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let (mut text, mut comma) = ("[".to_owned(), "");
        while let Some(Json(item)) = items.next_element()? {
            text.extend([comma, &item]);
            comma = ",";
        }
        Ok(Json(text + "]"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Json, A::Error> {
        let (mut text, mut comma) = ("{".to_owned(), "");
        while let Some((key, Json(value))) = fields.next_entry::<String, _>()? {
            text.extend([comma, &Json::of(key).0, ":", &value]);
            comma = ",";
        }
        Ok(Json(text + "}"))
    }
}

#[cfg(test)]
mod tests {
    use super::to_json;

    #[test]
    fn each_kind_of_value_is_kept() {
        let yaml = "a: &a {'q\"': [1, -2, 0.5, true, off, ~, \"\\n\"], 7: []}\nb: {<<: *a}\n---\n{}\n";
        let map = r#"{"q\"":[1,-2,0.5,true,"off",null,"\n"],"7":[]}"#;
        assert_eq!(
            to_json(yaml),
            Ok(vec![format!(r#"{{"a":{map},"b":{map}}}"#), "{}".to_owned()])
        );
    }
}
