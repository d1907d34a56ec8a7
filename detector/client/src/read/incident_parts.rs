//! Reads as much of a `NodeIncident` as this version knows, and names the rest. This file does no IO.

use serde::Deserialize as _;
use serde_json::{Value, json};

use super::api::NamedIncident;
use detector_controller::node_incident::{MAX_TEXT, NodeIncident};
use detector_support::text::list;

/// These fields say which incident it is, so none of them is ever left out.
const IDENTITY: [&str; 5] = ["apiVersion", "kind", "metadata", "node", "startedMs"];

/// Reads an object without the fields, steps and pods that have an unknown value.
pub(crate) fn read(mut object: Value) -> serde_json::Result<NamedIncident> {
    let mut unread = Vec::new();
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|field, value| {
            IDENTITY.contains(&field.as_str()) || keep_readable(field, value, &mut unread)
        });
    }
    let mut incident = NamedIncident::deserialize(&object)?;
    incident.unread = unread;
    incident.report.migrate();
    Ok(incident)
}

/// Says what is missing in an incident. None: all of it was read.
pub(crate) fn remark(incident: &NamedIncident) -> Option<String> {
    (!incident.unread.is_empty()).then(|| {
        format!(
            "{:?} is incomplete, because it is damaged or newer than this plugin, which cannot read {}\n",
            incident.name(),
            list(&incident.unread)
        )
    })
}

/// Removes the unreadable items of a field, and returns whether the rest can be read. Each field has a default, so each item
/// can be tried alone.
fn keep_readable(field: &str, value: &mut Value, unread: &mut Vec<String>) -> bool {
    let parse = |part: &Value| NodeIncident::deserialize(json!({field: part}));
    let is_number = || matches!(json!(NodeIncident::default()).get(field), Some(Value::Number(_)));
    let mut check = |part: &Value| {
        let known = parse(part).map(|known| json!(known));
        match known.as_ref().map_err(ToString::to_string) {
            Ok(known) => name_unknown(field, part, known.get(field), unread),
            // The quote of a long item ends before the value that the error names.
            Err(error) => unread.push(format!("{} ({error:.MAX_TEXT$})", quote(field, part))),
        }
        known.is_ok()
    };
    match value {
        // Other programs write null for an empty list, and also for a number that they cannot represent.
        Value::Null if !is_number() => return false,
        Value::Array(items) if !items.is_empty() => items.retain(|item| check(&json!([item]))),
        Value::Object(items) if !items.is_empty() => items.retain(|key, item| check(&json!({key: item}))),
        _ => return check(value),
    }
    parse(value).is_ok()
}

/// Names the fields that the parser has skipped. `known` is what it has made of the value, and lacks empty fields.
fn name_unknown(place: &str, value: &Value, known: Option<&Value>, unread: &mut Vec<String>) {
    match (value, known) {
        (Value::Object(fields), Some(known)) => {
            for (key, value) in fields {
                name_unknown(&format!("{place}.{key}"), value, known.get(key), unread);
            }
        }
        (Value::Array(items), Some(Value::Array(known))) => {
            for (item, known) in items.iter().zip(known) {
                name_unknown(place, item, Some(known), unread);
            }
        }
        (_, None) if !["null", "false", "0", "\"\"", "[]", "{}"].contains(&value.to_string().as_str()) => {
            unread.push(quote(place, value));
        }
        (_, Some(known)) if known == "unknown" && value != known => unread.push(quote(place, value)),
        _ => {}
    }
}

fn quote(place: &str, value: &Value) -> String {
    format!("{place}: {value}").chars().take(MAX_TEXT).collect()
}
