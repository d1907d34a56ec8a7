//! The endpoints of a Service, how it uses them, and what its clients lose if one of them is removed.

use std::net::IpAddr;

use serde::Serialize;

use crate::objects::webhook::ServiceName;

/// State elsewhere that depends on an endpoint. The endpoint's removal destroys it, and its return does not bring it back.
///
/// Of several ties, the last one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Tie {
    /// The endpoint has a `hostname`. DNS denies that name without it, and caches keep the denial.
    Hostname,
    /// A LoadBalancer with `externalTrafficPolicy: Local`. Its address leaves a node without an endpoint, which ends its connections.
    LocalAddress,
    /// `sessionAffinity: ClientIP`. A client that gets another pod stays there.
    Affinity,
    /// A port for SCTP, or for UDP other than DNS. kube-proxy deletes the flows of a removed endpoint, and they get another pod.
    Flows,
}

/// A TCP port of a Service or of its EndpointSlice. It has the same name in both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Port {
    /// The only port of a Service needs none.
    pub name: String,
    /// In an EndpointSlice, this is the target port.
    pub number: u16,
}

/// How a Service uses its endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    /// `publishNotReadyAddresses`: its endpoints are ready even if their pods are not.
    pub publishes_unready: bool,
    /// A traffic policy is `Local`, so kube-proxy drops that traffic on a node without an endpoint.
    pub is_node_local: bool,
    /// The tie of all its endpoints.
    pub tie: Option<Tie>,
    /// Its TCP ports, if it has several. Most Services have one, and then need no memory.
    pub tcp_ports: Vec<Port>,
}

impl Routing {
    /// The tie of the endpoints in one of its EndpointSlices.
    #[must_use]
    pub fn tie_of(&self, slice: &EndpointSlice) -> Option<Tie> {
        self.tie.max(slice.has_hostnames.then_some(Tie::Hostname))
    }

    /// The port on which the endpoints in one of its EndpointSlices serve this TCP port of the Service.
    #[must_use]
    pub fn target_of(&self, port: u16, slice: &EndpointSlice) -> Option<u16> {
        if let ([], [only]) = (self.tcp_ports.as_slice(), slice.tcp_ports.as_slice()) {
            return Some(only.number);
        }
        let name = &self.tcp_ports.iter().find(|own| own.number == port)?.name;
        let target = slice.tcp_ports.iter().find(|target| target.name == *name)?;
        Some(target.number)
    }
}

/// One endpoint of an EndpointSlice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Name of the endpoint's node.
    pub node: String,
    /// UID of the pod, if the endpoint is a pod.
    pub pod: Option<String>,
    /// Addresses of the endpoint.
    pub addresses: Vec<IpAddr>,
    /// Whether the condition `ready` is true. A missing condition counts as true.
    pub ready: bool,
    /// Whether the condition `serving` is true. Unlike `ready`, it stays true while the pod terminates.
    pub serving: bool,
    /// Whether the condition `terminating` is true: the pod is being deleted.
    pub ending: bool,
}

/// An EndpointSlice of the EndpointSlice controller. Stewards do not watch the EndpointSlices of others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointSlice {
    /// Namespace of the EndpointSlice.
    pub namespace: String,
    /// Name of the EndpointSlice.
    pub name: String,
    /// Name of its Service.
    pub service: String,
    /// The first port of its endpoints.
    pub port: Option<u16>,
    /// All their TCP ports.
    pub tcp_ports: Vec<Port>,
    /// Whether an endpoint has a `hostname`, and so a DNS name of its own.
    pub has_hostnames: bool,
    /// Endpoints in the order of the object, as patches refer to positions. None: the endpoint has no node.
    pub endpoints: Vec<Option<Endpoint>>,
}

impl EndpointSlice {
    /// Its Service.
    #[must_use]
    pub fn service_name(&self) -> ServiceName {
        ServiceName {
            namespace: self.namespace.clone(),
            name: self.service.clone(),
        }
    }

    /// Whether it has endpoints of this Service.
    #[must_use]
    pub fn belongs_to(&self, service: &ServiceName) -> bool {
        self.namespace == service.namespace && self.service == service.name
    }
}
