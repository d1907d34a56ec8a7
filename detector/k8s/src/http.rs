//! Requests as plain data, and the paths of objects. Tests compare them, and the shell only sends them.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::objects::EventObject;
use detector_core::names;

/// One HTTP request, without its connection.
#[derive(Clone, Debug, PartialEq)]
pub struct Http {
    /// HTTP method.
    pub method: &'static str,
    /// Path, with the query.
    pub path: String,
    /// Content type of the body. None: there is no body.
    pub content_type: Option<&'static str>,
    /// The body as JSON. `Null`: there is no body.
    pub body: Value,
}

/// Content type of a merge patch.
pub const MERGE: &str = "application/merge-patch+json";
/// Content type of a strategic merge patch.
pub const STRATEGIC: &str = "application/strategic-merge-patch+json";
pub(crate) const JSON_PATCH: &str = "application/json-patch+json";

/// Namespace of the Events about objects that have no namespace.
const EVENTS_NAMESPACE: &str = "default";

/// Maximum length of an object's name in the name of an Event, which may have 253 characters.
const EVENT_OBJECT_MAX: usize = 200;

/// Maximum length of an Event's `reportingInstance`, in bytes. A Node's name alone may have 253.
const EVENT_INSTANCE_MAX: usize = 128;

/// Maximum length of an Event's text. The API server accepts 1,024 bytes, and a character may have four.
const EVENT_NOTE_MAX: usize = 250;

/// Encodes a name as one segment of a path. Names come from the API server, but no name may lead to another
/// path.
pub(crate) fn segment(name: &str) -> String {
    use std::fmt::Write as _;
    let mut out = String::with_capacity(name.len());
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_') {
            out.push(char::from(byte));
        } else {
            // Writing to a String does not fail.
            let _ = write!(out, "%{byte:02X}");
        }
    }
    if matches!(out.as_str(), "." | "..") {
        String::from("%2E")
    } else {
        out
    }
}

/// A request that reads an object.
#[must_use]
pub const fn get(path: String) -> Http {
    Http {
        method: "GET",
        path,
        content_type: None,
        body: Value::Null,
    }
}

/// A request that changes an object.
#[must_use]
pub const fn patch(path: String, content_type: &'static str, body: Value) -> Http {
    Http {
        method: "PATCH",
        path,
        content_type: Some(content_type),
        body,
    }
}

/// A request whose body is plain JSON.
#[must_use]
pub fn with_body(method: &'static str, path: String, body: Value) -> Http {
    Http {
        method,
        ..patch(path, "application/json", body)
    }
}

/// A request that creates an object, or replaces all fields that stewards have written.
#[must_use]
pub fn apply(path: &str, body: Value) -> Http {
    let manager = segment(names::CONTROLLER);
    patch(
        format!("{path}?fieldManager={manager}&force=true"),
        "application/apply-patch+yaml",
        body,
    )
}

/// Path of a Node.
#[must_use]
pub fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{}", segment(name))
}

pub(crate) fn namespaced(group: &str, namespace: &str, resource: &str, name: &str) -> String {
    format!(
        "/{group}/namespaces/{}/{resource}/{}",
        segment(namespace),
        segment(name)
    )
}

pub(crate) fn lease_path(namespace: &str, name: &str) -> String {
    namespaced("apis/coordination.k8s.io/v1", namespace, "leases", name)
}

/// Path of one of our own ConfigMaps.
#[must_use]
pub fn config_map(name: &str) -> String {
    namespaced("api/v1", names::NAMESPACE, "configmaps", name)
}

/// A request that creates an Event about this object.
///
/// The first parameter says who reports it (controller, instance, action). The third is the content (type, reason,
/// note).
#[must_use]
pub fn event(
    (controller, instance, action): (&str, &str, &str),
    object: &EventObject,
    (kind, reason, note): (&str, &str, &str),
    at_ms: u64,
) -> Http {
    let short: String = object.name.chars().take(EVENT_OBJECT_MAX).collect();
    // A part of the name must not end with these characters.
    let short = short.trim_end_matches(['-', '.']);
    let namespace = if object.namespace.is_empty() {
        EVENTS_NAMESPACE
    } else {
        &object.namespace
    };
    let name = format!("{short}.{at_ms:x}.{}", reason.to_ascii_lowercase());
    let path = format!("/apis/events.k8s.io/v1/namespaces/{}/events", segment(namespace));
    let body = json!({
        "apiVersion": "events.k8s.io/v1", "kind": "Event",
        // If this is a second try, it finds the Event of the first one under the same name, and is done.
        "metadata": {"name": name, "namespace": namespace},
        "eventTime": micro_time(at_ms),
        "reportingController": controller,
        "reportingInstance": shorten_instance(instance),
        "action": action,
        "reason": reason,
        "note": note.chars().take(EVENT_NOTE_MAX).collect::<String>(),
        "type": kind,
        "regarding": regarding(object),
    });
    with_body("POST", path, body)
}

/// Leaves out the middle of a long name. Names of Nodes differ at their start, and a steward's id is at the end.
fn shorten_instance(instance: &str) -> String {
    const GAP: &str = "...";
    if instance.len() <= EVENT_INSTANCE_MAX {
        return instance.to_owned();
    }
    let half = (EVENT_INSTANCE_MAX - GAP.len()) / 2;
    let start = instance.floor_char_boundary(half);
    let end = instance.ceil_char_boundary(instance.len() - half);
    let (start, end) = (instance.get(..start), instance.get(end..));
    [start.unwrap_or_default(), GAP, end.unwrap_or_default()].concat()
}

/// Reference to the object of an Event.
fn regarding(object: &EventObject) -> Value {
    let mut fields = vec![
        ("apiVersion", object.api_version.as_str()),
        ("kind", object.kind.as_str()),
        ("name", object.name.as_str()),
        ("uid", object.uid.as_str()),
    ];
    if !object.namespace.is_empty() {
        fields.push(("namespace", object.namespace.as_str()));
    }
    fields.into_iter().collect()
}

/// Converts a wall clock, in ms since the epoch, to the API's format `Time`.
#[must_use]
pub fn time(at_ms: u64) -> String {
    let timestamp = i64::try_from(at_ms / 1_000)
        .ok()
        .and_then(|seconds| Timestamp::from_second(seconds).ok());
    timestamp.unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

/// Converts a wall clock, in ms since the epoch, to the API's format `MicroTime`. It always has six digits.
pub(crate) fn micro_time(at_ms: u64) -> String {
    let whole = time(at_ms);
    let seconds = whole.trim_end_matches('Z');
    format!("{seconds}.{:03}000Z", at_ms % 1_000)
}
