//! Readable form of `detector status`, with one value per line.

use std::fmt::Write;
use std::iter::once;

use anyhow::Context;
use detector_core::gossip::MemberState;
use detector_support::text::{self, printable};
use serde::Deserialize;
use serde_json::Value;

/// Maximum number of members in the text. The field `cluster` counts all of them, and `--json` lists them.
const MAX_MEMBERS: usize = 50;

/// Formats the JSON document of a status. Single values come first, then lists. A list of records becomes a
/// table. The field `names` replaces ids by names. Members of the cluster come last, and only those with a problem.
pub(crate) fn render(json: &str) -> anyhow::Result<String> {
    let mut document: Value = serde_json::from_str(json).context("the answer is not JSON")?;
    let mut text = String::new();
    let fields = document
        .as_object_mut()
        .context("the answer is not a JSON object")?;
    let names = fields.remove("names").unwrap_or_default();
    let members = fields.remove("cluster_members");
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_array()) {
        writeln!(text, "{:<14} {}", printable(name), cell(value, &Value::Null))?;
    }
    for (name, value) in fields {
        if let Value::Array(rows) = value {
            writeln!(text, "\n{} ({})", printable(name), rows.len())?;
            table(&mut text, rows, &names)?;
        }
    }
    if let Some(Value::Array(members)) = members {
        cluster(&mut text, members)?;
    }
    Ok(text)
}

/// Formats the members with a problem.
fn cluster(text: &mut String, mut members: Vec<Value>) -> std::fmt::Result {
    members.retain(|member| {
        let state = member.get("state").map(MemberState::deserialize);
        state.is_some_and(|state| state.is_ok_and(MemberState::is_problem))
    });
    writeln!(text, "\ncluster_members with a problem ({})", members.len())?;
    let hidden = members.len().saturating_sub(MAX_MEMBERS);
    members.truncate(MAX_MEMBERS);
    table(text, &members, &Value::Null)?;
    if hidden > 0 {
        writeln!(text, "  and {hidden} more, which --json lists")?;
    }
    Ok(())
}

fn table(text: &mut String, rows: &[Value], names: &Value) -> std::fmt::Result {
    let Some(Value::Object(first)) = rows.first() else {
        return rows
            .iter()
            .try_for_each(|row| writeln!(text, "  {}", cell(row, names)));
    };
    let cells = |row: &Value| {
        let cells = first
            .keys()
            .map(|name| row.get(name).map(|value| cell(value, names)));
        Vec::from_iter(cells.map(Option::unwrap_or_default))
    };
    let header = Vec::from_iter(first.keys().cloned());
    let aligned = text::table(&Vec::from_iter(once(header).chain(rows.iter().map(cells))));
    aligned.lines().try_for_each(|line| writeln!(text, "  {line}"))
}

/// Formats one value. `names` maps ids to names, or is null.
fn cell(value: &Value, names: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => printable(names.get(text).and_then(Value::as_str).unwrap_or(text)),
        Value::Number(number) => number
            .as_f64()
            .filter(|_| number.is_f64())
            .map_or_else(|| number.to_string(), |float| format!("{float:.1}")),
        Value::Array(values) => {
            let values: Vec<_> = values.iter().map(|value| cell(value, names)).collect();
            values.join("/")
        }
        Value::Object(fields) => {
            let fields = fields.iter();
            let fields: Vec<_> = fields
                .map(|(name, value)| format!("{}={}", printable(name), cell(value, names)))
                .collect();
            fields.join(" ")
        }
        Value::Bool(flag) => flag.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::render;

    #[test]
    fn single_values_come_before_tables() {
        let json = r#"{"id":"ab","members":3,"packets":{"echoed":[5,0]},"subjects":[{"id":"cd","rtt_ms":0.25,"zone":null}]}"#;
        let text = render(json).unwrap();
        assert_eq!(
            text,
            "id             ab\nmembers        3\npackets        echoed=5/0\n\nsubjects (1)\n  id  rtt_ms  zone\n  cd  0.2     -\n"
        );
        assert!(render("[1]").is_err());
    }

    #[test]
    fn only_members_with_a_problem_are_listed() {
        let member = |state: &str| format!(r#"{{"name":"n1","state":"{state}"}}"#);
        let render_members = |members: &[String]| {
            let json = format!(
                r#"{{"cluster":{{"silent":1}},"cluster_members":[{}]}}"#,
                members.join(",")
            );
            render(&json).unwrap()
        };
        assert_eq!(
            render_members(&[member("silent"), member("quiet"), member("healthy")]),
            "cluster        silent=1\n\ncluster_members with a problem (1)\n  name  state\n  n1    silent\n"
        );
        let many = render_members(&vec![member("unhealthy"); 60]);
        assert_eq!(many.matches("unhealthy").count(), 50);
        assert!(many.ends_with("  and 10 more, which --json lists\n"));
    }

    #[test]
    fn value_stays_in_its_row() {
        let json = r#"{"a\nb":"c\nd","lost":["e\nf"],"subjects":[{"g\nh":{"i\nj":"k\nl"}}]}"#;
        let expected = render(&json.replace("\\n", "\u{fffd}")).unwrap();
        assert_eq!(render(json).unwrap(), expected);
    }

    #[test]
    fn names_replace_ids() {
        let json = r#"{"id":"ab","names":{"ab":"node-1","cd":"node-2"},"lost":["cd","ef"],"subjects":[{"id":"cd"}]}"#;
        assert_eq!(
            render(json).unwrap(),
            "id             ab\n\nlost (2)\n  node-2\n  ef\n\nsubjects (1)\n  id\n  node-2\n"
        );
    }
}
