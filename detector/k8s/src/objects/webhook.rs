//! An admission webhook in the API's format, and the requests for which the API server calls it.

use serde::Deserialize;

use crate::objects::Labels;
use crate::objects::selector::Selector;

/// The two kinds of webhook configurations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// `MutatingWebhookConfiguration`.
    Mutating,
    /// `ValidatingWebhookConfiguration`.
    Validating,
}

impl Phase {
    /// The resource, as kubectl and the API name it.
    #[must_use]
    pub const fn resource(self) -> &'static str {
        match self {
            Self::Mutating => "mutatingwebhookconfigurations",
            Self::Validating => "validatingwebhookconfigurations",
        }
    }
}

/// The attributes of a request that the rules of a webhook look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admission {
    /// `CREATE`, `UPDATE` or `DELETE`.
    pub operation: &'static str,
    /// API group. Empty for the core group.
    pub group: &'static str,
    /// The resource, in the plural.
    pub resource: &'static str,
    /// Empty: the request is for the resource itself.
    pub subresource: &'static str,
    /// Whether the object has a namespace.
    pub is_namespaced: bool,
}

impl Admission {
    /// The creation of a pod.
    pub const NEW_POD: Self = Self {
        operation: "CREATE",
        group: "",
        resource: "pods",
        subresource: "",
        is_namespaced: true,
    };
}

/// One webhook of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Webhook {
    /// Its name.
    pub name: String,
    /// CEL expressions that must all hold for a call. [`Self::matches`] does not evaluate them.
    pub match_conditions: Vec<MatchCondition>,
    /// For how long the API server waits for it.
    pub timeout_seconds: Option<u32>,
    client_config: ClientConfig,
    failure_policy: String,
    rules: Vec<Rule>,
    namespace_selector: Selector,
    object_selector: Selector,
}

/// One of the `matchConditions` of a webhook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct MatchCondition {
    /// The CEL expression.
    pub expression: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct ClientConfig {
    service: Option<ServiceName>,
}

/// Namespace and name of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(default)]
pub struct ServiceName {
    /// Namespace of the Service.
    pub namespace: String,
    /// Name of the Service.
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Rule {
    operations: Vec<String>,
    api_groups: Vec<String>,
    resources: Vec<String>,
    scope: String,
}

impl Webhook {
    /// The Service that the API server calls. None: it calls a URL.
    #[must_use]
    pub const fn service(&self) -> Option<&ServiceName> {
        self.client_config.service.as_ref()
    }

    /// Whether a request passes if the call of this webhook fails.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.failure_policy == "Ignore"
    }

    /// Whether its rules and selectors match a request. Labels that are None are not known, and match each selector.
    #[must_use]
    pub fn matches(&self, request: Admission, object: Option<&Labels>, namespace: Option<&Labels>) -> bool {
        self.rules.iter().any(|rule| rule.matches(request))
            && object.is_none_or(|labels| self.object_selector.selects(labels))
            && namespace.is_none_or(|labels| self.namespace_selector.selects(labels))
    }
}

impl Rule {
    /// `*` stands for all resources, but for none of their subresources. `pods/*` includes `pods`.
    fn matches(&self, request: Admission) -> bool {
        let is = |pattern: &str, word: &str| pattern == "*" || pattern == word;
        let other_scope = if request.is_namespaced {
            "Cluster"
        } else {
            "Namespaced"
        };
        self.scope != other_scope
            && self
                .operations
                .iter()
                .any(|pattern| is(pattern, request.operation))
            && self.api_groups.iter().any(|pattern| is(pattern, request.group))
            && self.resources.iter().any(|pattern| {
                let (first, second) = pattern.split_once('/').unwrap_or((pattern, ""));
                is(first, request.resource) && is(second, request.subresource)
            })
    }
}
