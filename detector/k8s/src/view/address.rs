//! Finds the annotations that ask a network plugin for a fixed IP or MAC address.
//!
//! Plugins also write the address that they have chosen to each pod, some under the very key of the request. On a pod, only
//! known requests therefore count. No plugin writes to a template, so there the form of an annotation is enough.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::Deserialize;
use serde_json::Value;

use crate::objects::AddressRequest;

type Annotations = BTreeMap<String, String>;

/// Annotations with addresses that no plugin writes.
const REQUESTS: [&str; 6] = [
    "cni.projectcalico.org/ipAddrs",
    "cni.projectcalico.org/ipAddrsNoIpam",
    "cni.projectcalico.org/floatingIPs",
    "cni.projectcalico.org/hwAddr",
    "cni.cilium.io/mac-address",
    "ipam.antrea.io/pod-ips",
];

/// Annotations that select networks of Multus or OVN-Kubernetes, by name or as JSON.
const NETWORKS: [&str; 2] = ["k8s.v1.cni.cncf.io/networks", "v1.multus-cni.io/default-network"];

/// The fields of such a selection that fix an address.
const NETWORK_FIELDS: [&str; 5] = ["ip", "ips", "mac", "infiniband-guid", "ipam-claim-reference"];

/// Spiderpool fixes an address by a pool that has no other.
const POOLS: [&str; 2] = ["ipam.spidernet.io/ippool", "ipam.spidernet.io/ippools"];

/// What any plugin may call a request: the end of the key, in lower case, and without punctuation, `static` or `fixed`.
const NAMES: [&str; 12] = [
    "ip",
    "ips",
    "ipaddr",
    "ipaddrs",
    "ipaddress",
    "ipaddresses",
    "ippool",
    "mac",
    "macaddr",
    "macaddress",
    "macpool",
    "hwaddr",
];

/// The metadata of a pod template.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TemplateMeta {
    annotations: Annotations,
}

impl TemplateMeta {
    /// The key of the annotation that gives its pods a fixed address.
    pub(super) fn fixed_address(&self) -> Option<Box<str>> {
        let all = &self.annotations;
        find(all, |key, value| {
            is_request(key, value, all) || looks_like_request(key, value)
        })
        .map(Box::from)
    }
}

/// What the annotations of a pod ask for.
pub(super) fn request(all: &Annotations) -> AddressRequest {
    let is_indirect =
        |key: &str, value: &str| (NETWORKS.contains(&key) || POOLS.contains(&key)) && !value.is_empty();
    if let Some(key) = find(all, |key, value| is_request(key, value, all)) {
        AddressRequest::Fixed(key)
    } else if let Some(key) = find(all, is_indirect) {
        AddressRequest::Indirect(key)
    } else if find(all, looks_like_request).is_some() {
        AddressRequest::Ambiguous
    } else {
        AddressRequest::Any
    }
}

fn find(all: &Annotations, is_wanted: impl Fn(&str, &str) -> bool) -> Option<String> {
    let found = all.iter().find(|(key, value)| is_wanted(key, value.trim()));
    found.map(|(key, _)| key.clone())
}

fn is_request(key: &str, value: &str, all: &Annotations) -> bool {
    match (key, key.split_once(".kubernetes.io/")) {
        // Kube-OVN has these keys for each network. It sets `allocated` when it writes its own choice.
        (_, Some((network, "ip_address" | "mac_address"))) => {
            has_address(value) && !all.contains_key(&format!("{network}.kubernetes.io/allocated"))
        }
        (_, Some((_, "ip_pool"))) => has_address(value),
        // The pool of the workload has one address, or none to spare.
        ("ipam.spidernet.io/ippool-ip-number", _) => matches!(value, "1" | "+0"),
        ("k8s.ovn.org/primary-udn-ipamclaim", _) => !value.is_empty(),
        _ if NETWORKS.contains(&key) => {
            serde_json::from_str(value).is_ok_and(|networks| fixes_address(&networks))
        }
        _ => REQUESTS.contains(&key) && has_address(value),
    }
}

/// Searches all levels, because of `cni-args`. The JSON parser limits their number. Go ignores the case of field names.
fn fixes_address(selection: &Value) -> bool {
    match selection {
        Value::Array(networks) => networks.iter().any(fixes_address),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            let is_set = value
                .get(0)
                .unwrap_or(value)
                .as_str()
                .is_some_and(|text| !text.is_empty());
            (is_set
                && NETWORK_FIELDS
                    .iter()
                    .any(|field| field.eq_ignore_ascii_case(name)))
                || fixes_address(value)
        }),
        _ => false,
    }
}

fn looks_like_request(key: &str, value: &str) -> bool {
    let name = key.rsplit(['/', '.']).next().unwrap_or(key);
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    NAMES.contains(&name.trim_start_matches("static").trim_start_matches("fixed")) && has_address(value)
}

/// Whether a list in any notation has an IP or MAC address.
fn has_address(list: &str) -> bool {
    let mut words = list.split(|letter: char| !letter.is_ascii_alphanumeric() && !".:-".contains(letter));
    words.any(|word| {
        let digits = word.replace([':', '-', '.'], "");
        let is_mac = digits.len() == 12 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_mac || word.split('-').any(|part| part.parse::<IpAddr>().is_ok())
    })
}
