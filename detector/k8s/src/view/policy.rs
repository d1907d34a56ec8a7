//! What stewards read of their own admission policy, which can be older than their image.

use serde::Deserialize;

use super::{Meta, Object};

/// Name of the policy for the stewards' writes to Nodes.
pub const NODE_POLICY: &str = "node-failure-detector-steward-nodes";

/// The message of the rule that refuses all our taints on a reserved Node, up to version 0.3.0.
const ALARM_ONLY: &str = "a control-plane node without ordinary pods is alarm only";

/// `admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PolicyView {
    metadata: Meta,
    spec: PolicySpec,
}
object!(PolicyView);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct PolicySpec {
    validations: Vec<Validation>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Validation {
    message: String,
}

impl PolicyView {
    /// Whether it allows the taint `dead` on a [reserved](crate::objects::Node::is_reserved) Node.
    #[must_use]
    pub fn allows_reserved(&self) -> bool {
        self.spec
            .validations
            .iter()
            .all(|rule| rule.message != ALARM_ONLY)
    }
}

#[cfg(test)]
mod tests {
    use super::{ALARM_ONLY, NODE_POLICY, PolicyView};
    use crate::view::read;
    use serde_json::json;

    #[test]
    fn only_an_old_policy_refuses_the_control_plane() {
        let allows = |message: &str| {
            let rules = json!([{"expression": "true"}, {"message": message}]);
            read::<PolicyView>(&json!({"spec": {"validations": rules}})).allows_reserved()
        };
        assert!(allows("our taint is NoSchedule"));
        assert!(!allows(
            "a control-plane node without ordinary pods is alarm only"
        ));
        let current = include_str!("../../../../deploy/chart/templates/admission.yaml");
        assert!(current.contains(NODE_POLICY) && !current.contains(ALARM_ONLY));
    }
}
