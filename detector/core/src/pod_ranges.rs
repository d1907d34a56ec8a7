//! The addresses that may belong to pods.
//!
//! A kubelet reports the addresses of its pods itself, so one that an attacker controls could make all hosts reject
//! connections to any address, or ping it. Stewards and agents therefore each accept only private addresses, and those in
//! the ranges that the operator has set. Without that option, an agent learns the ranges around its own pods, and a steward
//! those that two nodes use. So one kubelet cannot add a range.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

/// Maximum number of ranges.
pub const MAX_RANGES: usize = 16;

/// A shorter prefix, such as that of `::/0` or `2000::/3`, would cover most of the internet. GKE offers 240.0.0.0/4 for pods.
const SHORTEST_PREFIX: u8 = 4;

/// The prefixes of the largest blocks that one organisation usually has, in IPv4 and IPv6.
const WIDEST_OWN_PREFIXES: (u8, u8) = (8, 32);

/// The prefixes of a suggested range in IPv4 and IPv6. They are the usual sizes of a cluster's pod range and of a VPC.
const USUAL_PREFIXES: (u8, u8) = (16, 56);

/// Maximum number of ranges that only one node has used so far.
const MAX_CANDIDATES: usize = 1_024;

/// The option `pod-ranges`, or else what was learned. The private ranges are always covered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodRanges {
    set: Vec<IpNet>,
    learned: Vec<IpNet>,
    /// The ranges that only one node has used, each with its name.
    candidates: BTreeMap<IpNet, String>,
}

impl PodRanges {
    /// Parses ranges between commas.
    ///
    /// # Errors
    /// A range is invalid or too wide, or there are too many.
    pub fn parse(text: &str) -> Result<Self, String> {
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let ranges = words.map(|word| match word.parse::<IpNet>() {
            Ok(range) if range.prefix_len() >= SHORTEST_PREFIX => Ok(range.trunc()),
            Ok(_) => Err(format!(
                "{word:?} covers most of the internet; allowed: a prefix of {SHORTEST_PREFIX} bits or more"
            )),
            Err(_) => Err(format!(
                "{word:?} is not a range; allowed: ADDRESS/PREFIX, such as 2001:db8:42::/56"
            )),
        });
        let ranges = ranges.collect::<Result<Vec<_>, _>>()?;
        if ranges.len() > MAX_RANGES {
            let count = ranges.len();
            return Err(format!(
                "{text:?} has {count} ranges; allowed: up to {MAX_RANGES}"
            ));
        }
        Ok(Self::of(ranges))
    }

    fn of(set: Vec<IpNet>) -> Self {
        Self {
            set,
            ..Self::default()
        }
    }

    /// Whether the operator has set no range.
    #[must_use]
    pub const fn learns(&self) -> bool {
        self.set.is_empty()
    }

    /// The range that a pod with this address would add. Link-local addresses, which include the clouds' metadata, add none.
    fn new_range(&self, address: IpAddr) -> Option<IpNet> {
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        let has_room = self.learns() && self.learned.len() < MAX_RANGES;
        around(address)
            .filter(|_| has_room && !is_link_local && !address.is_loopback() && !self.covers(address))
    }

    /// Learns from a pod of this host.
    pub fn learn(&mut self, address: IpAddr) {
        self.learned.extend(self.new_range(address));
    }

    /// Learns from a pod that the kubelet of this node has reported.
    pub fn learn_from(&mut self, node: &str, address: IpAddr) {
        let Some(range) = self.new_range(address) else {
            return;
        };
        if self.candidates.get(&range).is_some_and(|first| first != node) {
            self.learned.push(range);
        } else if self.candidates.len() < MAX_CANDIDATES {
            self.candidates.insert(range, node.to_owned());
        }
    }

    /// Whether a pod may have this address.
    #[must_use]
    pub fn covers(&self, address: IpAddr) -> bool {
        is_private(address)
            || self
                .set
                .iter()
                .chain(&self.learned)
                .any(|range| range.contains(&address))
    }

    /// The ranges that are valid, but have so many public addresses that they guard little.
    pub fn too_wide(&self) -> impl Iterator<Item = &IpNet> {
        let (v4, v6) = WIDEST_OWN_PREFIXES;
        self.set.iter().filter(move |range| match range {
            IpNet::V4(range) => range.prefix_len() < v4 && !matches!(range.addr().octets(), [240..=255, ..]),
            IpNet::V6(range) => range.prefix_len() < v6 && !range.addr().is_unique_local(),
        })
    }

    /// These ranges, and one of the usual size around each address that they do not cover. None: that would be too many.
    #[must_use]
    pub fn extended(&self, addresses: &BTreeSet<IpAddr>) -> Option<Self> {
        let others = addresses.iter().filter(|address| !self.covers(**address));
        let others = others.copied().filter_map(around);
        let ranges = IpNet::aggregate(&self.set.iter().copied().chain(others).collect());
        (ranges.len() <= MAX_RANGES).then(|| Self::of(ranges))
    }
}

/// The text that [`PodRanges::parse`] reads.
impl fmt::Display for PodRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<_> = self.set.iter().map(IpNet::to_string).collect();
        f.write_str(&ranges.join(","))
    }
}

/// The range of the usual size around an address.
fn around(address: IpAddr) -> Option<IpNet> {
    let (v4, v6) = USUAL_PREFIXES;
    Some(
        IpNet::new(address, if address.is_ipv4() { v4 } else { v6 })
            .ok()?
            .trunc(),
    )
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            // 100.64.0.0/10 is for providers, and some clouds use it for pods.
            address.is_private() || (first == 100 && second & 0xc0 == 64)
        }
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn range_is_learned_from_an_own_pod_or_from_two_nodes_unless_the_option_is_set() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let (pod, neighbour) = (address("2001:db8:42:1::2"), address("2001:db8:42:ff::9"));
        let mut own = PodRanges::default();
        for learned in [
            pod,
            address("169.254.172.2"),
            address("fe80::1"),
            address("127.0.0.1"),
        ] {
            own.learn(learned);
            assert_eq!(own.covers(learned), learned == pod);
        }
        assert!(own.covers(neighbour) && !own.covers(address("2001:db8:42:100::1")));

        let mut reported = PodRanges::default();
        reported.learn_from("a", pod);
        reported.learn_from("a", neighbour);
        assert!(!reported.covers(pod));
        reported.learn_from("b", neighbour);
        assert!(reported.covers(pod));

        let mut set = PodRanges::parse("192.0.2.0/24").unwrap();
        set.learn(pod);
        assert!(!set.covers(pod));
    }

    #[test]
    fn global_address_counts_only_inside_a_range() {
        let set = PodRanges::parse("2001:db8:42::1/56, 240.0.0.0/4,").unwrap();
        assert_eq!(set.to_string(), "2001:db8:42::/56,240.0.0.0/4");
        for (address, by_default, by_option) in [
            ("10.1.0.1", true, true),
            ("100.127.0.1", true, true),
            ("fd00::1", true, true),
            ("2001:db8:42:ff::1", false, true),
            ("241.0.0.1", false, true),
            ("2001:db8:42:100::1", false, false),
            ("100.128.0.1", false, false),
            ("::ffff:241.0.0.1", false, false),
        ] {
            let found = [&PodRanges::default(), &set].map(|ranges| ranges.covers(address.parse().unwrap()));
            assert_eq!(found, [by_default, by_option], "{address}");
        }
    }

    #[test]
    fn error_names_the_value_and_what_is_allowed() {
        let too_many = ["198.18.0.0/15"; MAX_RANGES + 1].join(",");
        for text in [
            "::/0",
            "2000::/3",
            "0.0.0.0/0",
            "2001:db8::",
            "10.0.0.0/33",
            &too_many,
        ] {
            let error = PodRanges::parse(text).unwrap_err();
            assert!(error.contains(text) && error.contains("allowed: "), "{error}");
        }
    }

    #[test]
    fn extension_keeps_the_ranges_and_covers_all_addresses() {
        let addresses = ["10.1.0.1", "198.18.3.4", "2001:db8:42:1::7", "2001:db8:42:2::7"];
        let addresses = addresses.map(|address| address.parse().unwrap()).into();
        let extended = PodRanges::parse("192.0.2.0/24").unwrap().extended(&addresses);
        assert_eq!(
            extended.unwrap().to_string(),
            "192.0.2.0/24,198.18.0.0/16,2001:db8:42::/56"
        );
        let scattered = (0..=16).map(|net| IpAddr::from([0x2001, 0xdb8, net, 0, 0, 0, 0, 1]));
        assert_eq!(PodRanges::default().extended(&scattered.collect()), None);
    }
}
