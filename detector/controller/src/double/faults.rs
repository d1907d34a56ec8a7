//! Faults of the API server. Like an admission webhook, each selects requests by resource, verb, namespace and name.

use std::time::Duration;

use detector_core::names;
use detector_k8s::call::Call;
use detector_k8s::change::NodeChange;
use detector_k8s::objects::PodRef;
use detector_k8s::objects::lease::NODE_LEASES;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// A resource of the API. A subresource is one of its own: a webhook for `pods` does not see `pods/status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// `configmaps`: the ledger.
    ConfigMaps,
    /// `nodes`: taints.
    Nodes,
    /// `nodes/status`: conditions.
    NodeStatus,
    /// `endpointslices`.
    Slices,
    /// `pods`: handovers, returns, deletes, and the creation of replacements.
    Pods,
    /// `pods/status`: marks.
    PodStatus,
    /// `pods/eviction`.
    Evictions,
    /// `events`.
    Events,
    /// `namespaces`.
    Namespaces,
    /// `persistentvolumeclaims`.
    Claims,
    /// `persistentvolumes`.
    Volumes,
    /// `csidrivers`.
    Drivers,
    /// `volumeattachments`.
    Attachments,
    /// `replicationcontrollers`.
    ReplicationControllers,
    /// `replicasets`.
    ReplicaSets,
    /// `deployments` and `rollouts`.
    Deployments,
    /// `jobs`.
    Jobs,
    /// `leases`.
    Leases,
}

/// What a request does to its resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Get or list.
    Read,
    /// Create.
    Create,
    /// Update or patch.
    Update,
    /// Delete.
    Delete,
}

/// The attributes by which a fault selects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access<'a> {
    /// The verb.
    pub verb: Verb,
    /// The resource.
    pub resource: Resource,
    /// Namespace of the object. Empty: it has none, or the request lists all namespaces.
    pub namespace: &'a str,
    /// Name of the object. Empty: the request is a list, or the server chooses the name.
    pub name: &'a str,
}

impl<'a> Access<'a> {
    /// The attributes of a call.
    #[must_use]
    pub fn of(call: &'a Call) -> Self {
        use Resource as R;
        use Verb::{Create, Delete, Update};
        let new = |verb, resource, namespace: &'a str, name: &'a str| Self {
            verb,
            resource,
            namespace,
            name,
        };
        let of_pod = |verb, resource, pod: &'a PodRef| new(verb, resource, &pod.namespace, &pod.name);
        match call {
            Call::Read(Read::Ledger) => new(Verb::Read, R::ConfigMaps, names::NAMESPACE, names::LEDGER),
            Call::Read(Read::Node { name }) => new(Verb::Read, R::Nodes, "", name),
            Call::Read(Read::PodsOn { .. } | Read::RunningPods { .. }) => new(Verb::Read, R::Pods, "", ""),
            Call::Read(Read::PodsIn { namespace, .. } | Read::PendingPods { namespace }) => {
                new(Verb::Read, R::Pods, namespace, "")
            }
            Call::Read(Read::Leases | Read::CachedLeases) => new(Verb::Read, R::Leases, "", ""),
            Call::ReleaseLease { lease, .. } => new(Update, R::Leases, &lease.namespace, &lease.name),
            Call::Read(Read::Namespace { name }) => new(Verb::Read, R::Namespaces, name, name),
            Call::Read(Read::Claim { namespace, name }) => new(Verb::Read, R::Claims, namespace, name),
            Call::Read(Read::Volume { name }) => new(Verb::Read, R::Volumes, "", name),
            Call::Read(Read::Driver { name }) => new(Verb::Read, R::Drivers, "", name),
            Call::Read(Read::Attachments { .. }) => new(Verb::Read, R::Attachments, "", ""),
            Call::Read(Read::KubeletLease { node } | Read::Heartbeat { node }) => {
                new(Verb::Read, R::Leases, NODE_LEASES, node)
            }
            Call::Read(Read::KubeletLeases) => new(Verb::Read, R::Leases, NODE_LEASES, ""),
            Call::ChangeNode { node, change, .. } => match change {
                NodeChange::Fence { .. } | NodeChange::Untaint { .. } | NodeChange::Label { .. } => {
                    new(Update, R::Nodes, "", node)
                }
                NodeChange::Request { .. } | NodeChange::SetReadyUnknown { .. } => {
                    new(Update, R::NodeStatus, "", node)
                }
            },
            Call::Read(Read::ReplicationController { namespace, name }) => {
                new(Verb::Read, R::ReplicationControllers, namespace, name)
            }
            Call::Read(Read::ReplicaSet { namespace, name }) => {
                new(Verb::Read, R::ReplicaSets, namespace, name)
            }
            Call::Read(Read::Deployment { namespace, name } | Read::Rollout { namespace, name }) => {
                new(Verb::Read, R::Deployments, namespace, name)
            }
            Call::Read(Read::Job { namespace, name }) => new(Verb::Read, R::Jobs, namespace, name),
            Call::Ledger { .. } => new(Update, R::ConfigMaps, names::NAMESPACE, names::LEDGER),
            Call::Taints { node, .. } => new(Update, R::Nodes, "", node),
            Call::Slice { namespace, name, .. } => new(Update, R::Slices, namespace, name),
            Call::Mark { pod, .. } | Call::Restore { pod, .. } | Call::FailPod { pod, .. } => {
                of_pod(Update, R::PodStatus, pod)
            }
            Call::ChangePod { pod, .. } => of_pod(Update, R::Pods, pod),
            Call::Delete { pod, .. } | Call::Force { pod, .. } => of_pod(Delete, R::Pods, pod),
            Call::Evict { pod } => of_pod(Create, R::Evictions, pod),
            Call::Condition { node, .. } => new(Update, R::NodeStatus, "", node),
            Call::Event { object, .. } => new(Create, R::Events, &object.namespace, ""),
        }
    }
}

/// What a fault does to each try of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// The server executes the request after this time, unless the client has hung up. A slow webhook does this.
    Slow(Duration),
    /// The server executes the request after this time, even if the client has hung up. A slow etcd does this.
    Late(Duration),
    /// The server neither executes nor answers the request. A webhook on a dead host does this.
    Hang,
    /// The server answers 500 at once. A webhook with `failurePolicy: Fail` and no ready endpoint does this.
    Fail,
    /// The call ends at once with this outcome, and is not executed.
    Answer(Outcome),
}

/// An effect, and the requests that it applies to.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiFault {
    resource: Resource,
    /// None: each verb that writes.
    verb: Option<Verb>,
    namespace: Option<String>,
    name: Option<String>,
    effect: Effect,
}

impl ApiFault {
    /// A fault of all writes to this resource.
    #[must_use]
    pub const fn new(resource: Resource, effect: Effect) -> Self {
        Self {
            resource,
            verb: None,
            namespace: None,
            name: None,
            effect,
        }
    }

    /// Applies the fault to this verb alone, which may be [`Verb::Read`].
    #[must_use]
    pub const fn on(mut self, verb: Verb) -> Self {
        self.verb = Some(verb);
        self
    }

    /// Limits the fault to one namespace.
    #[must_use]
    pub fn in_namespace(mut self, namespace: &str) -> Self {
        self.namespace = Some(namespace.to_owned());
        self
    }

    /// Limits the fault to objects with this name.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    fn selects(&self, access: &Access) -> bool {
        let allows = |only: &Option<String>, value| only.as_deref().is_none_or(|only| only == value);
        self.resource == access.resource
            && self
                .verb
                .map_or(access.verb != Verb::Read, |verb| verb == access.verb)
            && allows(&self.namespace, access.namespace)
            && allows(&self.name, access.name)
    }
}

/// The present faults of a server.
#[derive(Clone, Debug, Default)]
pub struct Faults(Vec<ApiFault>);

impl Faults {
    /// Starts a fault.
    pub fn add(&mut self, fault: ApiFault) {
        self.0.push(fault);
    }

    /// Whether all requests are served as usual.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Ends all faults. A try that has already arrived keeps its effect.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// The effect of the oldest fault that selects this request.
    #[must_use]
    pub fn effect(&self, access: &Access) -> Option<&Effect> {
        let fault = self.0.iter().find(|fault| fault.selects(access))?;
        Some(&fault.effect)
    }
}
