//! The fields of an EndpointSlice and of a Service that the remediation needs.

use std::net::IpAddr;

use serde::Deserialize;

use super::{Meta, Object};
use crate::objects::{Endpoint, EndpointSlice, Port, Routing, Tie};

/// Label with the controller that manages an EndpointSlice.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";

/// Label with the Service of an EndpointSlice.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The only controller whose EndpointSlices are patched, as it corrects our mistakes.
pub const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";

/// The port of DNS. Any server can answer the next query, so its flows hold no state.
const DNS_PORT: u16 = 53;

/// `discovery.k8s.io/v1/EndpointSlice`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SliceView {
    /// Metadata.
    pub metadata: Meta,
    endpoints: Option<Vec<EndpointView>>,
    ports: Option<Vec<PortView>>,
}
object!(SliceView);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct EndpointView {
    addresses: Vec<String>,
    hostname: Option<String>,
    node_name: Option<String>,
    target_ref: Option<TargetRef>,
    conditions: EndpointConditions,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct TargetRef {
    kind: String,
    uid: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct EndpointConditions {
    ready: Option<bool>,
    serving: Option<bool>,
    terminating: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct PortView {
    name: Option<String>,
    port: Option<u16>,
    protocol: Option<String>,
}

impl PortView {
    /// None: it has another protocol, or no number.
    fn tcp(&self) -> Option<Port> {
        let is_tcp = self.protocol.as_ref().is_none_or(|protocol| protocol == "TCP");
        Some(Port {
            number: self.port.filter(|_| is_tcp)?,
            name: self.name.clone().unwrap_or_default(),
        })
    }

    fn has_flows(&self) -> bool {
        match self.protocol.as_deref() {
            Some("UDP") => self.port != Some(DNS_PORT),
            protocol => protocol == Some("SCTP"),
        }
    }
}

/// `v1/Service`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ServiceView {
    /// Metadata.
    pub metadata: Meta,
    spec: ServiceSpec,
    status: ServiceStatus,
}
object!(ServiceView);

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ServiceSpec {
    publish_not_ready_addresses: bool,
    internal_traffic_policy: Option<String>,
    external_traffic_policy: Option<String>,
    session_affinity: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    ports: Option<Vec<PortView>>,
    #[serde(rename = "clusterIP")]
    cluster_ip: Option<String>,
    #[serde(rename = "externalIPs")]
    external_ips: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ServiceStatus {
    load_balancer: BalancerStatus,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct BalancerStatus {
    ingress: Option<Vec<Ingress>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Ingress {
    ip: Option<String>,
}

impl ServiceView {
    /// Its address within the cluster.
    #[must_use]
    pub fn cluster_address(&self) -> Option<&str> {
        self.spec.cluster_ip.as_deref()
    }

    /// Its addresses for clients outside the cluster.
    pub fn outside_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ingress = self.status.load_balancer.ingress.iter().flatten();
        let texts = ingress
            .flat_map(|ingress| &ingress.ip)
            .chain(self.spec.external_ips.iter().flatten());
        texts.filter_map(|text| text.parse().ok())
    }

    /// How it uses its endpoints.
    #[must_use]
    pub fn routing(&self) -> Routing {
        let spec = &self.spec;
        let is = |field: &Option<String>, value: &str| field.as_deref() == Some(value);
        let is_external_local = is(&spec.external_traffic_policy, "Local");
        let ports = || spec.ports.iter().flatten();
        let ties = [
            (is_external_local && is(&spec.kind, "LoadBalancer")).then_some(Tie::LocalAddress),
            is(&spec.session_affinity, "ClientIP").then_some(Tie::Affinity),
            ports().any(PortView::has_flows).then_some(Tie::Flows),
        ];
        let tcp_ports = Vec::from_iter(ports().filter_map(PortView::tcp));
        Routing {
            publishes_unready: spec.publish_not_ready_addresses,
            is_node_local: is_external_local || is(&spec.internal_traffic_policy, "Local"),
            tie: ties.into_iter().flatten().max(),
            tcp_ports: if tcp_ports.len() > 1 {
                tcp_ports
            } else {
                Vec::new()
            },
        }
    }
}

impl SliceView {
    /// The EndpointSlice for the remediation.
    #[must_use]
    pub fn slice(&self) -> EndpointSlice {
        let endpoint = |view: &EndpointView| {
            let pod = view.target_ref.as_ref().filter(|target| target.kind == "Pod");
            let ready = view.conditions.ready.unwrap_or(true);
            Some(Endpoint {
                node: view.node_name.clone()?,
                pod: pod.and_then(|pod| pod.uid.clone()),
                addresses: view
                    .addresses
                    .iter()
                    .filter_map(|address| address.parse().ok())
                    .collect(),
                ready,
                serving: view.conditions.serving.unwrap_or(ready),
                ending: view.conditions.terminating.unwrap_or(false),
            })
        };
        EndpointSlice {
            namespace: self.metadata.namespace.clone(),
            name: self.metadata.name.clone(),
            service: self
                .metadata
                .labels
                .get(SERVICE_NAME)
                .cloned()
                .unwrap_or_default(),
            port: self.port(),
            tcp_ports: self.ports.iter().flatten().filter_map(PortView::tcp).collect(),
            has_hostnames: self
                .endpoints
                .iter()
                .flatten()
                .any(|view| view.hostname.is_some()),
            endpoints: self.endpoints.iter().flatten().map(endpoint).collect(),
        }
    }

    fn port(&self) -> Option<u16> {
        self.ports.iter().flatten().find_map(|port| port.port)
    }

    /// All addresses, each with the first port. This is for the EndpointSlice of the API servers.
    #[must_use]
    pub fn sockets(&self) -> Vec<(IpAddr, u16)> {
        let port = self.port();
        let addresses = self
            .endpoints
            .iter()
            .flatten()
            .flat_map(|endpoint| &endpoint.addresses);
        addresses
            .filter_map(|address| Some((address.parse().ok()?, port?)))
            .collect()
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use super::{ServiceView, SliceView};
    use crate::objects::{Endpoint, Tie};
    use crate::view::read;
    use serde_json::json;
    use std::net::IpAddr;

    #[test]
    fn endpoints_keep_their_order_and_are_ready_by_default() {
        let slice = read::<SliceView>(&json!({
            "metadata": {"name": "s", "namespace": "d"},
            "ports": [{"name": "https", "port": 6443}, {"port": 53, "protocol": "UDP"}, {"port": 80, "protocol": "TCP"}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "conditions": {}},
                {"addresses": ["10.0.0.2"], "nodeName": "n", "conditions": {"ready": false, "serving": true, "terminating": true},
                    "targetRef": {"kind": "Pod", "uid": "u"}},
                {"addresses": ["fd00::3"], "nodeName": "n", "conditions": {}},
            ],
        }));
        let endpoint = |address: &str, pod: Option<&str>, ready| {
            Some(Endpoint {
                node: "n".into(),
                pod: pod.map(str::to_owned),
                addresses: address.parse().into_iter().collect(),
                ready,
                serving: true,
                ending: !ready,
            })
        };
        assert_eq!(
            slice.slice().endpoints,
            [
                None,
                endpoint("10.0.0.2", Some("u"), false),
                endpoint("fd00::3", None, true)
            ]
        );
        assert_eq!(slice.slice().port, Some(6443));
        let tcp_ports = slice.slice().tcp_ports.into_iter().map(|port| port.number);
        assert_eq!(Vec::from_iter(tcp_ports), [6443, 80]);
        assert_eq!(slice.sockets().len(), 3);
        assert_eq!(slice.sockets()[0], (IpAddr::from([10, 0, 0, 1]), 6443));
    }

    #[test]
    fn endpoints_are_tied_if_their_removal_destroys_state() {
        let port = |protocol: &str, port: u16| json!({"protocol": protocol, "port": port});
        let local = |kind: &str| json!({"type": kind, "externalTrafficPolicy": "Local"});
        for (spec, hostname, tie) in [
            (
                json!({"ports": [port("TCP", 80)], "sessionAffinity": "None"}),
                None,
                None,
            ),
            (json!({"ports": [port("UDP", 53), port("TCP", 53)]}), None, None),
            (
                json!({"ports": [port("UDP", 53), port("UDP", 443)]}),
                None,
                Some(Tie::Flows),
            ),
            (json!({"ports": [port("SCTP", 53)]}), None, Some(Tie::Flows)),
            (
                json!({"sessionAffinity": "ClientIP"}),
                Some("db-0"),
                Some(Tie::Affinity),
            ),
            (json!({}), Some("db-0"), Some(Tie::Hostname)),
            (local("LoadBalancer"), None, Some(Tie::LocalAddress)),
            (local("NodePort"), None, None),
            (
                json!({"type": "LoadBalancer", "internalTrafficPolicy": "Local"}),
                None,
                None,
            ),
        ] {
            let routing = read::<ServiceView>(&json!({"spec": spec})).routing();
            let slice = read::<SliceView>(&json!({"endpoints": [{}, {"hostname": hostname}]})).slice();
            assert_eq!(routing.tie_of(&slice), tie, "{spec} {hostname:?}");
        }
    }

    #[test]
    fn target_port_is_found_by_its_name() {
        let target = |ports, targets| {
            let routing = read::<ServiceView>(&json!({"spec": {"ports": ports}})).routing();
            routing.target_of(443, &read::<SliceView>(&json!({"ports": targets})).slice())
        };
        let port = |name: &str, port: u16| json!({"name": name, "port": port});
        let (one, two) = (
            json!([{"port": 443}]),
            json!([port("xds", 15_010), port("hook", 443)]),
        );
        assert_eq!(target(&one, json!([{"port": 8443}])), Some(8443));
        assert_eq!(
            target(&two, json!([port("xds", 443), port("hook", 15_017)])),
            Some(15_017)
        );
        assert_eq!(target(&two, json!([port("xds", 15_010)])), None);
    }

    #[test]
    fn either_traffic_policy_makes_a_service_node_local() {
        for (internal, external, is_node_local) in [
            ("Local", None, true),
            ("Cluster", Some("Local"), true),
            ("Cluster", Some("Cluster"), false),
        ] {
            let service = serde_json::json!({"spec": {"internalTrafficPolicy": internal, "externalTrafficPolicy": external}});
            let view: ServiceView = serde_json::from_value(service).expect("a Service");
            assert_eq!(view.routing().is_node_local, is_node_local, "{view:?}");
        }
    }
}
