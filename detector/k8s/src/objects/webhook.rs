//! An admission webhook in the API's format, and the requests for which the API server calls it.

use serde::Deserialize;

use crate::objects::Labels;
use crate::objects::selector::Selector;

/// The `matchCondition` under which a webhook does not get the stewards' requests.
pub const STEWARDS_EXEMPTION: &str =
    "request.userInfo.username != 'system:serviceaccount:node-failure-detector:steward'";

/// The port of a webhook that names none.
const DEFAULT_PORT: u16 = 443;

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
        ..Self::POD
    };
    /// A change of a Node, such as a taint.
    pub const NODE: Self = Self {
        is_namespaced: false,
        ..Self::update("", "nodes")
    };
    /// A patch of an EndpointSlice.
    pub const SLICE: Self = Self::update("discovery.k8s.io", "endpointslices");
    /// A change of a pod, such as a handover.
    pub const POD: Self = Self::update("", "pods");
    /// A change of a pod's status, such as a mark.
    pub const POD_STATUS: Self = Self {
        subresource: "status",
        ..Self::POD
    };

    /// The writes for which a remediation waits. The ConfigMap is the ledger.
    const OF_REMEDIATION: [Self; 8] = [
        Self::update("", "configmaps"),
        Self::NODE,
        Self::SLICE,
        Self::POD_STATUS,
        Self::POD,
        Self {
            operation: "DELETE",
            ..Self::POD
        },
        Self {
            subresource: "status",
            ..Self::NODE
        },
        Self::update("coordination.k8s.io", "leases"),
    ];

    const fn update(group: &'static str, resource: &'static str) -> Self {
        Self {
            operation: "UPDATE",
            group,
            resource,
            subresource: "",
            is_namespaced: true,
        }
    }
}

/// One webhook of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Webhook {
    /// Its name.
    pub name: String,
    /// For how long the API server waits for it.
    pub timeout_seconds: Option<u32>,
    /// CEL expressions that must all hold for a call. [`Self::matches`] does not evaluate them.
    match_conditions: Vec<MatchCondition>,
    client_config: ClientConfig,
    failure_policy: String,
    rules: Vec<Rule>,
    namespace_selector: Selector,
    object_selector: Selector,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct MatchCondition {
    expression: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct ClientConfig {
    service: Option<ServiceReference>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "ServiceReferenceView")]
struct ServiceReference {
    name: ServiceName,
    port: u16,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceReferenceView {
    namespace: String,
    name: String,
    port: Option<u16>,
}

impl From<ServiceReferenceView> for ServiceReference {
    fn from(
        ServiceReferenceView {
            namespace,
            name,
            port,
        }: ServiceReferenceView,
    ) -> Self {
        Self {
            name: ServiceName { namespace, name },
            port: port.unwrap_or(DEFAULT_PORT),
        }
    }
}

/// Namespace and name of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
    pub fn service(&self) -> Option<&ServiceName> {
        Some(&self.client_config.service.as_ref()?.name)
    }

    /// The port of that Service.
    #[must_use]
    pub fn service_port(&self) -> Option<u16> {
        Some(self.client_config.service.as_ref()?.port)
    }

    /// Whether one of its `matchConditions` is this expression, with either kind of quotes.
    #[must_use]
    pub fn has_condition(&self, expression: &str) -> bool {
        let mut conditions = self.match_conditions.iter();
        conditions.any(|condition| condition.expression.trim().replace('"', "'") == expression)
    }

    /// Whether a write of a remediation may have to wait for it. Even with `Ignore`, a call waits for its timeout.
    #[must_use]
    pub fn can_hold_up_stewards(&self) -> bool {
        let mut writes = Admission::OF_REMEDIATION.into_iter();
        writes.any(|write| self.matches(write, None, None)) && !self.has_condition(STEWARDS_EXEMPTION)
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
