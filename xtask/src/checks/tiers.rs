//! Each test declares its tier beside itself, as the reason of `#[ignore]`. A test without that attribute is quick.

use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::command::capture;

/// The first kind of run that includes a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    Quick,
    /// Each commit must pass it, so it may not skip itself either.
    Required,
    Slow,
}

const REQUIRED: &str = "required: .ci/run";
const SLOW: &str = "slow: cargo xtask test --all";

/// The name and the tier of each test in this program.
pub(crate) fn list(mut program: Command) -> Result<Vec<(String, Tier)>> {
    // Only this unstable format has the reasons.
    program
        .env("RUSTC_BOOTSTRAP", "1")
        .args(["--list", "-Zunstable-options", "--format=json"]);
    parse(&capture(&mut program)?)
}

fn parse(list: &str) -> Result<Vec<(String, Tier)>> {
    let mut tests = Vec::new();
    for line in list.lines() {
        let event: Value = serde_json::from_str(line).with_context(|| format!("the line {line:?}"))?;
        let text = |field| event.get(field).and_then(Value::as_str);
        let Some(name) = text("name") else { continue };
        let tier = match (
            event.get("ignore").and_then(Value::as_bool),
            text("ignore_message"),
        ) {
            (Some(false), _) => Tier::Quick,
            (_, Some(REQUIRED)) => Tier::Required,
            (_, Some(SLOW)) => Tier::Slow,
            (_, other) => bail!("{name} is ignored for {other:?}; write {REQUIRED:?} or {SLOW:?}"),
        };
        tests.push((name.to_owned(), tier));
    }
    Ok(tests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "required: .ci/run"]
    fn harness_lists_the_tier_of_each_test() {
        let tests = list(Command::new(std::env::current_exe().unwrap())).unwrap();
        let own = tests
            .iter()
            .filter(|(name, _)| name.starts_with("checks::tiers::"));
        assert_eq!(
            Vec::from_iter(own.map(|(_, tier)| *tier)),
            [Tier::Required, Tier::Quick]
        );
    }

    #[test]
    fn unknown_reason_is_an_error() {
        let with = |reason| {
            parse(&format!(
                r#"{{"name":"a::b","ignore":true,"ignore_message":"{reason}"}}"#
            ))
        };
        assert_eq!(with(SLOW).unwrap(), [("a::b".to_owned(), Tier::Slow)]);
        for reason in ["", "required", "flaky"] {
            assert!(
                with(reason)
                    .unwrap_err()
                    .to_string()
                    .starts_with("a::b is ignored")
            );
        }
    }
}
