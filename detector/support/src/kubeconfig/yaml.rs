//! The YAML of a kubeconfig. kube needs each field that has no default, and each key once. kubectl takes a null or a missing
//! field as empty, and the last of two equal keys. This module does no IO.

use anyhow::{anyhow, bail};
use kube::config::{Kubeconfig, KubeconfigError};
use serde_json::{Map, Value, json};
use serde_saphyr::DuplicateKeyPolicy;

use crate::yaml::{OVER_LIMIT, is_over_limit};

/// The documents of a text. None: it is not YAML. The parser's error would quote lines with secrets.
#[must_use]
pub fn documents(text: &str) -> Option<Vec<Value>> {
    let options = serde_saphyr::options! { duplicate_keys: DuplicateKeyPolicy::LastWins };
    serde_saphyr::from_multiple_with_options(text, options).ok()
}

/// Parses and merges the documents of a file. kube goes first, because it keeps the spelling of a text such as `0123`,
/// and knows the place of an error.
pub(super) fn parse(text: &str) -> anyhow::Result<Kubeconfig> {
    let result = match Kubeconfig::from_yaml(text) {
        Err(KubeconfigError::Parse(error)) if is_over_limit(&error) => bail!(OVER_LIMIT),
        result => result.or_else(|error| parse_leniently(text).ok_or(error)),
    };
    result.map_err(|error| match error {
        // The parser's message quotes the lines around the error, which may hold a token.
        KubeconfigError::Parse(error) => {
            let place = error
                .location()
                .map(|at| format!(" at line {}, column {}", at.line(), at.column()));
            anyhow!(
                "invalid YAML, or a field of the wrong type{}",
                place.unwrap_or_default()
            )
        }
        other => other.into(),
    })
}

fn parse_leniently(text: &str) -> Option<Kubeconfig> {
    let mut files = documents(text)?.into_iter().map(|mut document| {
        complete("", &mut document);
        serde_json::from_value::<Kubeconfig>(document).ok()
    });
    // kubectl reads only the first document, so another one that is no kubeconfig is no error.
    let first = files.next()??;
    files.flatten().try_fold(first, Kubeconfig::merge).ok()
}

/// Removes the nulls below the value of this key, and adds the fields that kube needs.
fn complete(key: &str, value: &mut Value) {
    match value {
        // Its content belongs to another program.
        _ if key == "extension" => {}
        Value::Array(items) => {
            for item in items {
                if item.is_null() {
                    *item = if required_fields(key).is_empty() {
                        json!("")
                    } else {
                        json!({})
                    };
                }
                complete(key, item);
            }
        }
        Value::Object(fields) => complete_fields(key, fields),
        _ => {}
    }
}

fn complete_fields(key: &str, fields: &mut Map<String, Value>) {
    fields.retain(|name, value| !(value.is_null() || name == "interactiveMode" && value == ""));
    for (name, value) in fields.iter_mut() {
        complete(name, value);
    }
    for name in required_fields(key) {
        let empty = if *name == "extension" {
            Value::Null
        } else {
            json!("")
        };
        fields.entry(*name).or_insert(empty);
    }
}

/// The fields that the value of this key must have, or each item of its list.
fn required_fields(key: &str) -> &'static [&'static str] {
    match key {
        "clusters" | "contexts" | "users" | "auth-provider" => &["name"],
        "context" => &["cluster"],
        "env" => &["name", "value"],
        "extensions" => &["name", "extension"],
        _ => &[],
    }
}
