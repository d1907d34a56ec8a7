//! The fields of a Job that decide about a lost pod.

use serde::Deserialize;

use super::Meta;
use super::address::TemplateMeta;
use crate::objects::job::Job;

/// The API server's default of `backoffLimit`. Saved manifests may lack it.
const DEFAULT_RETRIES: u32 = 6;

/// `batch/v1/Job`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct JobView {
    metadata: Meta,
    spec: Spec,
    status: Status,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    backoff_limit: Option<u32>,
    backoff_limit_per_index: Option<u32>,
    completion_mode: String,
    pod_replacement_policy: String,
    pod_failure_policy: Option<FailurePolicy>,
    template: Template,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Template {
    metadata: TemplateMeta,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct FailurePolicy {
    rules: Vec<FailureRule>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct FailureRule {
    action: String,
    on_pod_conditions: Option<Vec<ConditionPattern>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ConditionPattern {
    r#type: String,
    /// None means `True`.
    status: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    failed: u32,
}

impl JobView {
    /// The Job for the remediation.
    #[must_use]
    pub fn job(&self) -> Job {
        let spec = &self.spec;
        let has_operator = self.metadata.controller().is_some_and(|owner| owner.is_custom());
        // The operator of a gang deletes its Jobs in the foreground before it starts them again, so one pod holds up all.
        let is_gang = has_operator && spec.completion_mode == "Indexed";
        Job {
            awaits_pod_end: spec.pod_replacement_policy == "Failed"
                || spec.pod_failure_policy.is_some()
                || is_gang,
            has_operator,
            fixed_address: spec.template.metadata.fixed_address(),
            retries: match self.action_on_disruption() {
                Some("Ignore") => None,
                Some("FailJob" | "FailIndex") => Some(0),
                // One pod is lost for each index, and the Job does not say how often an index has failed.
                _ if spec.backoff_limit_per_index == Some(0) => Some(0),
                _ if spec.backoff_limit_per_index.is_some() && spec.backoff_limit.is_none() => None,
                _ => Some(
                    spec.backoff_limit
                        .unwrap_or(DEFAULT_RETRIES)
                        .saturating_sub(self.status.failed),
                ),
            },
        }
    }

    /// The action of the first rule that matches our mark. A lost pod has no exit code that another rule could match.
    fn action_on_disruption(&self) -> Option<&str> {
        let is_ours = |pattern: &ConditionPattern| {
            pattern.r#type == "DisruptionTarget"
                && pattern.status.as_deref().is_none_or(|status| status == "True")
        };
        let mut rules = self.spec.pod_failure_policy.as_ref()?.rules.iter();
        let rule = rules.find(|rule| rule.on_pod_conditions.iter().flatten().any(is_ours))?;
        Some(&rule.action)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::view::read;

    fn policy(actions: &[&str]) -> Value {
        let rule = |action| json!({"action": action, "onPodConditions": [{"type": "DisruptionTarget"}]});
        let exit = json!({"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}});
        json!({"podFailurePolicy": {"rules": Vec::from_iter([exit].into_iter().chain(actions.iter().map(rule)))}})
    }

    #[test]
    fn only_some_jobs_wait_for_the_end_of_a_pod() {
        let indexed = json!({"completionMode": "Indexed"});
        for (owner, spec, awaits) in [
            (
                "batch/v1",
                json!({"podReplacementPolicy": "TerminatingOrFailed"}),
                false,
            ),
            ("batch/v1", indexed.clone(), false),
            ("helm.example.org/v1", json!({}), false),
            ("batch/v1", json!({"podReplacementPolicy": "Failed"}), true),
            ("batch/v1", policy(&[]), true),
            ("gangs.example.org/v1", indexed, true),
        ] {
            let meta = json!({"ownerReferences": [{"apiVersion": owner, "controller": true}]});
            let job = read::<JobView>(&json!({"metadata": meta, "spec": spec})).job();
            assert_eq!(job.awaits_pod_end, awaits, "{owner} {spec}");
        }
    }

    #[test]
    fn retries_follow_the_first_rule_that_matches() {
        for (spec, retries) in [
            (json!({}), Some(4)),
            (json!({"backoffLimit": 1}), Some(0)),
            (json!({"backoffLimitPerIndex": 0, "backoffLimit": 99}), Some(0)),
            (json!({"backoffLimitPerIndex": 1}), None),
            (policy(&[]), Some(4)),
            (policy(&["Count", "Ignore"]), Some(4)),
            (policy(&["Ignore", "FailJob"]), None),
            (policy(&["FailJob"]), Some(0)),
        ] {
            let job = read::<JobView>(&json!({"spec": spec, "status": {"failed": 2}})).job();
            assert_eq!(job.retries, retries, "{spec}");
        }
    }
}
