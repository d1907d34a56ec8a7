//! Reads the files of earlier versions. In 0.2.0, each bench had fields of its own. Up to 0.5.0, a file repeated its figures in
//! these fields, beside the shared ones.
#![expect(clippy::indexing_slicing, reason = "a missing field of an object is null")]

mod papers;
pub(crate) mod read;
#[cfg(test)]
mod tests;

use serde_json::{Map, Value};

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// A string or a number, as a part of a name.
fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The fields of both objects. The second one wins.
fn merged(first: &Value, second: &Value) -> Value {
    let objects = [first, second].into_iter().filter_map(Value::as_object);
    objects.flat_map(Map::clone).collect()
}
