//! The option `evacuate`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::parse::{self, one_of};
use detector_controller::Sickness;
use detector_k8s::objects::SickCondition;
use detector_k8s::scope::is_key;

/// The word for all built-in causes.
pub const ALL: &str = "all";

/// The time for which a condition must last, unless the option says otherwise.
const DEFAULT_WAIT: Duration = Duration::from_secs(10);

/// The longest such time, in seconds.
const LONGEST_WAIT_S: u64 = 9_999;

const STATUSES: [(&str, &str); 3] = [("True", "True"), ("False", "False"), ("Unknown", "Unknown")];

/// The status that a healthy Node has, by the end of a condition's type. The first match counts. These cover the kubelet,
/// node-problem-detector, the node monitors of the large clouds, and our own conditions.
const HEALTHY: [(&str, &[&str]); 2] = [
    (
        "False",
        &[
            "NotReady",
            "Unready",
            "NotHealthy",
            "Unhealthy",
            "Unavailable",
            "Unreachable",
            "Pressure",
            "Problem",
            "Error",
            "Failure",
            "Deadlock",
            "Restart",
            "Shutdown",
            "ReadonlyFilesystem",
            "CorruptDockerOverlay2",
            "UnregisterNetDevice",
            "VMEventScheduled",
            "FenceWanted",
        ],
    ),
    ("True", &["Ready", "Healthy", "Reachable"]),
];

/// What to do about a [`warning`].
pub const FIX: &str = "name the status of a sick node instead";

/// Whether healthy Nodes have this condition, as far as its name tells.
#[must_use]
pub fn is_healthy(condition: &SickCondition) -> bool {
    let name = condition.name.to_ascii_lowercase();
    let known = HEALTHY
        .iter()
        .find(|(_, ends)| ends.iter().any(|end| name.ends_with(&end.to_ascii_lowercase())));
    known.is_some_and(|(status, _)| *status == condition.status)
}

/// The warning about a condition that healthy Nodes have.
#[must_use]
pub fn warning(SickCondition { name, status, .. }: &SickCondition) -> String {
    format!("evacuate: {name}={status} is the state of a healthy node, so each would count as sick")
}

/// The value of the option.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evacuate {
    /// The causes.
    pub causes: BTreeSet<Sickness>,
    /// The conditions that the user names.
    pub conditions: Vec<SickCondition>,
}

impl Evacuate {
    /// An error names the first word that is neither a cause nor a condition.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut value = Self::default();
        for word in parse::short_list(text, |_| None)? {
            if let Some((name, rest)) = word.split_once('=') {
                value.causes.insert(Sickness::Condition);
                value.conditions.push(condition(name, rest)?);
            } else if word.eq_ignore_ascii_case(ALL) {
                value.causes.extend(Sickness::BUILT_IN);
            } else {
                let cause = one_of(&word, &Sickness::BUILT_IN.map(|cause| (cause.name(), cause)));
                let rest = "or a condition such as KernelDeadlock=True";
                value
                    .causes
                    .insert(cause.map_err(|error| format!("{error}, {ALL}, {rest}"))?);
            }
        }
        Ok(value)
    }
}

/// Parses the type of a condition, and `STATUS` or `STATUS:SECONDS`.
fn condition(name: &str, rest: &str) -> Result<SickCondition, String> {
    if !is_key(name) {
        return Err(format!(
            "{name:?} is not the type of a condition; allowed: a name such as KernelDeadlock or example.com/GPUHealthy"
        ));
    }
    let (status, wait) = match rest.split_once(':') {
        None => (rest, DEFAULT_WAIT),
        Some((status, text)) => {
            let seconds = text.parse().ok().filter(|seconds| *seconds <= LONGEST_WAIT_S);
            let wrong = || format!("{text:?} is not a wait for {name}; allowed: 0-{LONGEST_WAIT_S} seconds");
            (status, Duration::from_secs(seconds.ok_or_else(wrong)?))
        }
    };
    Ok(SickCondition {
        name: name.to_owned(),
        status: one_of(status, &STATUSES).map_err(|error| format!("the status of {name}: {error}"))?,
        wait,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_and_conditions_are_mixed() {
        assert_eq!(Evacuate::parse(""), Ok(Evacuate::default()));
        assert_eq!(Evacuate::parse("all").unwrap().causes, Sickness::BUILT_IN.into());
        let value = Evacuate::parse("Storage, example.com/GPUHealthy=false:0,KernelDeadlock=True").unwrap();
        assert_eq!(value.causes, [Sickness::Storage, Sickness::Condition].into());
        let conditions = value.conditions.iter();
        assert_eq!(
            Vec::from_iter(conditions.map(|sick| (sick.name.as_str(), sick.status, sick.wait.as_secs()))),
            [
                ("example.com/GPUHealthy", "False", 0),
                ("KernelDeadlock", "True", 10)
            ]
        );
    }

    #[test]
    fn error_has_the_word_and_what_is_allowed() {
        for (text, error) in [
            (
                "all,disk",
                r#""disk" is unknown; allowed: kubelet, runtime, kernel, storage, network, link, pods, all, or a condition"#,
            ),
            ("condition", r#""condition" is unknown"#),
            (
                "A=yes",
                r#"the status of A: "yes" is unknown; allowed: True, False, Unknown"#,
            ),
            (
                "A=True:10s",
                r#""10s" is not a wait for A; allowed: 0-9999 seconds"#,
            ),
            ("A=True:10000", r#""10000" is not a wait"#),
            ("=True", r#""" is not the type of a condition"#),
        ] {
            let found = Evacuate::parse(text).unwrap_err();
            assert!(found.starts_with(error), "{found}");
        }
    }
}
