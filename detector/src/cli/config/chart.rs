//! Writes all options into the Helm chart: `values.schema.json`, by which helm refuses wrong names and values, and the
//! lists of options in `values.yaml`. `cargo xtask docs` runs this.
#![expect(
    clippy::indexing_slicing,
    reason = "only tests run this, and a test may panic"
)]

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::{Map, Value, json};

use super::{StewardConfig, TABLE};
use crate::cli::raw::{Kind, OptionSpec, RawOptions, Role};
use crate::host::rules::Problem;
use detector_controller::Sickness;
use detector_options::evacuate::ALL;
use detector_options::parse::{MAX_LEASES, MAX_NAMES, MAX_SHORT_LIST};
use detector_options::table;

/// Options that have no place among the other options. The pod gives the name of its Node, and a chart installs no lab.
/// `mode` and `metrics` have values of their own, as the chart must know them.
const ELSEWHERE: [&str; 4] = [
    table::NODE_NAME.name,
    table::ROSTER.name,
    table::MODE.name,
    table::METRICS.name,
];

/// Options that must be the same for agents and stewards. So one role alone cannot have them.
const SHARED: [&str; 3] = [table::PROFILE.name, table::PORT.name, table::EVACUATE.name];

/// Longest line of a help text in `values.yaml`.
const WIDTH: usize = 120;

const ADDRESS: &str = r"([0-9.]+|\[[0-9a-fA-F:.]+\]):[0-9]+";

const NAMESPACE: &str = "[a-z0-9]([a-z0-9-]*[a-z0-9])?";

const NAME: &str = "[a-zA-Z0-9]([a-zA-Z0-9._-]{0,61}[a-zA-Z0-9])?";

const LEASE: &str = "[a-z0-9]([a-z0-9-]*[a-z0-9])?/[a-z0-9]([a-z0-9.-]*[a-z0-9])?";

/// The keywords of JSON Schema for a kind of value.
fn allowed(kind: Kind) -> Value {
    match kind {
        Kind::Text => json!({"type": "string"}),
        Kind::OneOf(words) => one_of(words),
        Kind::Port => json!({"type": "integer", "minimum": 1, "maximum": 65_535}),
        Kind::Seconds => json!({"type": "integer", "minimum": 1, "maximum": 3_600}),
        Kind::PortOrOff => {
            or_off(&json!({"type": "integer", "minimum": 1, "maximum": 65_535, "pattern": "^off$"}))
        }
        Kind::AddressOrOff => or_off(&json!({"pattern": format!("^(off|{ADDRESS})$")})),
        Kind::IpAddress => pattern("^[0-9a-fA-F:.]+$"),
        Kind::Path => pattern("^/"),
        Kind::ProcessNames => pattern(&format!("^([^,]*,){{0,{}}}[^,]*$", MAX_NAMES - 1)),
        Kind::ProblemRules => {
            let reasons: Vec<_> = Problem::reasons().collect();
            let rule = format!(
                r"({})\.(severity=(ignore|event|condition)|(lasts|calms|times)=[0-9]+)",
                reasons.join("|")
            );
            pattern(&format!("^({rule}(, *{rule})*)?$"))
        }
        Kind::Profile => pattern(
            r"^(lan|fast|cloud|wan|([2-9][0-9]|[1-9][0-9]{2,3}|10000)ms|(0\.(0[2-9][0-9]?|[1-9][0-9]{0,2})|[1-9](\.[0-9]{1,3})?|10(\.0{1,3})?)s)$",
        ),
        // `--set` takes a number with a fraction for a text. The pattern allows those from 2 to below 3,600.
        Kind::ForceDelay => json!({
            "type": ["number", "string"],
            "minimum": 2,
            "maximum": 3_600,
            "pattern": r"^([2-9]|[1-9][0-9]{1,2}|[12][0-9]{3}|3[0-5][0-9]{2})(\.[0-9]+)?$",
        }),
        Kind::MoveDelay => json!({
            "type": ["number", "string"],
            "minimum": 0,
            "maximum": 60,
            "pattern": r"^([1-5]?[0-9](\.[0-9]+)?|60(\.0+)?)?$",
        }),
        Kind::Keys => names("[a-zA-Z0-9][a-zA-Z0-9._/-]*"),
        Kind::Ranges => names("[0-9a-fA-F:.]+/([4-9]|[1-9][0-9]{1,2})"),
        Kind::Causes => {
            let causes = Sickness::BUILT_IN.map(Sickness::name).join("|");
            names(&format!(
                "({ALL}|{causes}|({NAME}/)?{NAME}=(True|False|Unknown)(:[0-9]{{1,4}})?)"
            ))
        }
        Kind::Namespaces => {
            let (mut schema, heartbeats) = (names(NAMESPACE), pattern("(^|[, ])kube-node-lease($|,)"));
            (schema["not"], schema["items"]["not"]) = (heartbeats.clone(), heartbeats);
            schema
        }
        // The chart makes roles from this value, so it must refuse all that the program refuses.
        Kind::Leases => {
            let heartbeat = pattern("(^|[, ])kube-node-lease/|/apiserver-");
            json!({
                "type": ["string", "array"],
                "pattern": format!("^({LEASE}(, *{LEASE}){{0,{}}})?$", MAX_LEASES - 1),
                "not": heartbeat,
                "items": {"type": "string", "pattern": format!("^{LEASE}$"), "not": heartbeat},
                "maxItems": MAX_LEASES,
            })
        }
    }
}

/// A list of names with this pattern, as an array or between commas.
fn names(name: &str) -> Value {
    json!({
        "type": ["string", "array"],
        "pattern": format!("^({name}(, *{name}){{0,{}}})?$", MAX_SHORT_LIST - 1),
        "items": pattern(&format!("^{name}$")),
        "maxItems": MAX_SHORT_LIST,
    })
}

/// One of these words. YAML reads `on` and `off` as booleans.
fn one_of(words: &[&str]) -> Value {
    let mut allowed: Vec<Value> = words.iter().map(|word| json!(word)).collect();
    for (word, boolean) in [("off", false), ("on", true)] {
        if allowed.contains(&json!(word)) {
            allowed.push(json!(boolean));
        }
    }
    json!({"enum": allowed})
}

fn pattern(pattern: &str) -> Value {
    json!({"type": "string", "pattern": pattern})
}

/// Also allows the word `off`, which YAML reads as false. Keywords for one type do not limit values of another type.
fn or_off(schema: &Value) -> Value {
    let mut schema = schema.clone();
    let number = schema.get("minimum").map(|_| "integer");
    let types: Vec<_> = ["string", "boolean"].into_iter().chain(number).collect();
    schema["type"] = json!(types);
    schema["not"] = json!({"const": true});
    schema
}

/// The schema of one option, with its help text.
fn describe<T>(option: &OptionSpec<T>) -> Value {
    let mut schema = allowed(option.kind);
    schema["description"] = json!(option.help);
    schema
}

/// The options in the map of a role, or in the one for both roles.
fn options(role: Role) -> impl Iterator<Item = &'static OptionSpec> {
    TABLE.iter().filter(move |option| {
        let is_wanted = match role {
            // Users look for it beside the profile. The template gives it only to the stewards.
            Role::Both => option.role == Role::Both || option.name == table::MOVE_AFTER.name,
            _ => option.is_for(role) && !SHARED.contains(&option.name),
        };
        is_wanted && !ELSEWHERE.contains(&option.name)
    })
}

/// An object that has these fields and no others.
fn object(fields: &Value) -> Value {
    json!({"type": "object", "additionalProperties": false, "properties": fields})
}

fn options_schema(role: Role) -> Value {
    let fields: Map<_, _> = options(role)
        .map(|option| (option.name.to_owned(), describe(option)))
        .collect();
    object(&Value::Object(fields))
}

fn texts() -> Value {
    json!({"type": "object", "additionalProperties": {"type": "string"}})
}

/// One text, or its parts. Keywords for one type do not limit values of the other.
fn image_schema() -> Value {
    let mut schema = object(&json!({
        // A colon can only begin the port of the registry.
        "repository": pattern(r"^([^@\s/]+/)?[^:@\s]+$"),
        "tag": pattern(r"^([\w][\w.-]*(@sha256:[0-9a-f]{64})?)?$"),
        "digest": pattern("^(sha256:[0-9a-f]{64})?$"),
        "pullPolicy": {"enum": ["", "Always", "IfNotPresent", "Never"]},
    }));
    schema["type"] = json!(["string", "object"]);
    schema["minLength"] = json!(1);
    schema["required"] = json!(["repository"]);
    schema
}

/// The values of one role. The API server checks the parts of its pods.
fn role_schema(role: Role) -> Value {
    let (any, list) = (
        json!({"type": "object"}),
        json!({"type": "array", "items": {"type": "object"}}),
    );
    let mut schema = object(&json!({
        "options": options_schema(role),
        "resources": any,
        "tolerations": list,
        "nodeSelector": texts(),
        "nodeExpressions": list,
        "podLabels": texts(),
        "podAnnotations": texts(),
        "annotations": texts(),
        "priorityClassName": {"type": "string"},
        "updateStrategy": any,
        "serviceAccount": object(&json!({"annotations": texts()})),
        "volumes": list,
        "volumeMounts": list,
    }));
    if role == Role::Agent {
        schema["properties"]["privileged"] = json!({"type": "boolean"});
        schema["properties"]["capabilities"] =
            json!({"type": "array", "items": {"type": "string", "pattern": "^[A-Z_]+$"}});
    } else {
        schema["properties"]["maxUnavailable"] = json!({"enum": [1, 2, "100%"]});
    }
    schema
}

/// The text of `values.schema.json`.
fn schema() -> String {
    let (switch, address) = (json!({"type": "boolean"}), pattern(&format!("^{ADDRESS}$")));
    let mut schema = object(&json!({
        "image": image_schema(),
        "imagePullSecrets": {"type": "array", "items": object(&json!({"name": {"type": "string"}}))},
        "commonLabels": texts(),
        "podLabels": texts(),
        "podAnnotations": texts(),
        "priorityClassName": {"type": "string"},
        "namespace": object(&json!({"create": {"enum": ["auto", true, false]}})),
        "crds": object(&json!({"keep": switch})),
        "mode": describe(table::MODE),
        "options": options_schema(Role::Both),
        "agent": role_schema(Role::Agent),
        "steward": role_schema(Role::Steward),
        "metrics": object(&json!({
            "enabled": switch,
            "agent": address,
            "steward": address,
            "podMonitor": switch,
            "scrapeAnnotations": switch,
            "alerts": switch,
            "runbookBase": pattern(r"^(https?://[^\s#?]+)?$"),
            "dashboard": switch,
            "labels": texts(),
        })),
        "openshift": {"enum": ["auto", true, false]},
        "global": {"description": "Helm adds this to the values of a chart that another chart contains."},
        "enabled": {"description": "Only for another chart that contains this one: its usual condition.", "type": "boolean"},
    }));
    schema["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    schema["$comment"] = json!("`cargo xtask docs` writes this file from detector/options/src/table.rs.");
    serde_json::to_string_pretty(&schema).unwrap() + "\n"
}

/// All options of a map as comments, with their help texts and defaults.
fn comments(role: Role, indent: &str) -> String {
    let mut text = String::new();
    for option in options(role).filter(|option| option.role == role) {
        let mut line = format!("{indent}#");
        for word in option.help.split_whitespace() {
            if line.len() + word.len() >= WIDTH {
                text = text + &line + "\n";
                line = format!("{indent}#");
            }
            line = line + " " + word;
        }
        let default = if option.default.is_empty() {
            "\"\""
        } else {
            option.default
        };
        let _infallible = writeln!(text, "{line}\n{indent}#   {}: {default}", option.name);
    }
    text
}

/// The text of `values.yaml` with the current lists of options. Each list follows its empty map, and is indented more.
fn values(old: &str) -> String {
    let mut roles = [Role::Both, Role::Agent, Role::Steward].into_iter();
    let (mut text, mut old_list) = (String::new(), None);
    for line in old.lines() {
        if old_list
            .as_ref()
            .is_some_and(|indent: &String| line.starts_with(&format!("{indent}#")))
        {
            continue;
        }
        old_list = None;
        text = text + line + "\n";
        if let Some(indent) = line.strip_suffix("options: {}") {
            let indent = format!("{indent}  ");
            text += &comments(roles.next().unwrap(), &indent);
            old_list = Some(indent);
        }
    }
    assert_eq!(
        roles.next().map(|_| ()),
        None,
        "values.yaml lacks a line `options: {{}}`"
    );
    text
}

#[test]
fn generated_chart_has_the_current_options_alerts_and_dashboard() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
    let read = |name: &str| fs::read_to_string(deploy.join(name)).unwrap_or_default();
    // Helm reads no files outside a chart.
    let alerts = format!(
        "# `cargo xtask docs` copies this file from deploy/alerts.yaml.\n\n{}",
        read("alerts.yaml")
    );
    for (name, text) in [
        ("chart/values.schema.json", schema()),
        ("chart/values.yaml", values(&read("chart/values.yaml"))),
        ("chart/alerts.yaml", alerts),
        ("chart/dashboard.json", read("dashboard.json")),
    ] {
        detector_bench::pages::compare(&deploy.join(name), &text).unwrap();
    }
}

#[test]
fn chart_has_the_version_of_the_program() {
    let chart = include_str!("../../../../deploy/chart/Chart.yaml");
    for field in ["version", "appVersion"] {
        let line = format!("\n{field}: {}\n", env!("CARGO_PKG_VERSION"));
        assert!(chart.contains(&line), "Chart.yaml needs the line{line}");
    }
}

/// The words in the schema are exactly the values that the program accepts.
#[test]
fn program_accepts_the_words_of_the_schema() {
    for role in [Role::Agent, Role::Steward] {
        for option in TABLE.iter().filter(|option| option.is_for(role)) {
            let schema = allowed(option.kind);
            let error = |word: &str| {
                let flags = [("node-name", "n1"), (option.name, word)]
                    .map(|(name, value)| (name.to_owned(), value.to_owned()));
                let raw = RawOptions::collect(TABLE, role, &flags.into(), |_| None, None).unwrap();
                match role {
                    Role::Agent => super::AgentConfig::validate(&raw).err(),
                    _ => StewardConfig::validate(&raw).err(),
                }
            };
            let words = schema.get("enum").and_then(Value::as_array).into_iter().flatten();
            for word in words.filter_map(Value::as_str) {
                assert_eq!(error(word), None, "{}: {word}", option.name);
            }
            if let Kind::OneOf(words) = option.kind {
                let allowed = format!("\"?\" is unknown; allowed: {}", words.join(", "));
                assert_eq!(error("?").unwrap().problem, allowed);
            }
        }
    }
}
