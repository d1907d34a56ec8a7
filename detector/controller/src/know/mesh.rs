//! The members and the stewards, and the place of this steward among them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::know::ledger::budget::ClusterSize;
use crate::model::schedule;
use detector_core::identity::MemberId;
use detector_core::roster::{Member, Roster, StewardEntry};
use detector_core::time::Instant;

/// Whether a steward will be there to remove our taints, see [`crate::rules::cold_start`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Outlook {
    #[default]
    Running,
    /// A webhook is down, and refuses the pods of new stewards.
    Irreplaceable,
    /// More than half of the nodes, or those of all stewards, are down or shutting down.
    GoingDown,
}

/// The roster, and the members that are not heard well.
#[derive(Debug, Default)]
pub(crate) struct Mesh {
    own: MemberId,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// The members that have left the mesh, and so observe nobody.
    pub(crate) retired: BTreeSet<MemberId>,
    /// Addresses of all Nodes.
    pub(crate) node_addresses: BTreeSet<IpAddr>,
    pub(crate) size: ClusterSize,
    stewards: Vec<StewardEntry>,
    pub(crate) outlook: Outlook,
    /// Rank of this steward in the takeover order.
    pub(crate) rank: u32,
    /// The members that are suspected or worse, each with the time of its suspicion or verdict.
    pub(crate) suspected: Vec<(MemberId, Instant)>,
    /// When the judge last began to suspect each member.
    pub(crate) suspected_at: BTreeMap<MemberId, Instant>,
    /// When each member was last heard in the boot in which its pods had been handed over.
    pub(crate) returned_at: BTreeMap<MemberId, Instant>,
    /// The members that only the API server hears, each with the time at which its word expires.
    vouched: Vec<(MemberId, Instant)>,
    /// Until then, verdicts may date from before a pause of this steward.
    pub(crate) stale_until: Instant,
    /// Until then, this steward hears too few members to know which are healthy.
    pub(crate) deaf_until: Instant,
}

impl Mesh {
    pub(crate) fn new(own: MemberId) -> Self {
        Self {
            own,
            rank: u32::MAX,
            ..Self::default()
        }
    }

    /// Handles a change of members or stewards.
    pub(crate) fn set_roster(&mut self, roster: &Roster) {
        self.members.clone_from(&roster.members);
        self.stewards.clone_from(&roster.stewards);
        let retired = roster.members.iter().filter(|(_, member)| member.has_left());
        self.retired = retired.map(|(id, _)| *id).collect();
        let addresses = roster.members.values().flat_map(|member| &member.addresses);
        self.node_addresses = addresses.copied().collect();
        self.size = ClusterSize {
            members: roster.members.len(),
            zones: BTreeMap::new(),
        };
        for member in roster.members.values() {
            *self.size.zones.entry(member.zone.clone()).or_default() += 1;
        }
        let members = &self.members;
        for times in [&mut self.suspected_at, &mut self.returned_at] {
            times.retain(|subject, _| members.contains_key(subject));
        }
    }

    /// Stores the members that are not heard well, and calculates the rank of this steward.
    pub(crate) fn set_doubts(
        &mut self,
        suspected: Vec<(MemberId, Instant)>,
        vouched: Vec<(MemberId, Instant)>,
    ) {
        (self.suspected, self.vouched) = (suspected, vouched);
        self.rank = schedule::takeover_rank(self.own, &self.stewards, &self.last_nodes());
    }

    /// Until when a firewall may keep this steward from the others.
    pub(crate) fn cut_off_until(&self, own_node: &str) -> Instant {
        let vouched_until = |node: &str| {
            let is_there = |member| self.members.get(member).is_some_and(|member| member.name == node);
            self.vouched
                .iter()
                .find(|(member, _)| is_there(member))
                .map(|(_, until)| *until)
        };
        // If all stewards are on such hosts, none sees more than this one.
        let has_better = || {
            self.stewards
                .iter()
                .any(|steward| vouched_until(&steward.node).is_none())
        };
        let own = vouched_until(own_node).filter(|_| has_better());
        self.deaf_until.max(own.unwrap_or_default())
    }

    /// The nodes whose stewards come last in the takeover order.
    fn last_nodes(&self) -> BTreeSet<&str> {
        let vouched = self
            .vouched
            .iter()
            .filter_map(|(member, _)| self.members.get(member));
        let mut last = self.suspected_nodes();
        last.extend(vouched.map(|member| member.name.as_str()));
        last
    }

    /// Whether the API server hears this member, although its observers do not.
    pub(crate) fn is_vouched(&self, subject: MemberId) -> bool {
        self.vouched.iter().any(|(member, _)| *member == subject)
    }

    pub(crate) fn suspected_nodes(&self) -> BTreeSet<&str> {
        let members = self
            .suspected
            .iter()
            .filter_map(|(subject, _)| self.members.get(subject));
        members.map(|member| member.name.as_str()).collect()
    }

    /// The rank of this steward if those on this node come last too.
    pub(crate) fn rank_beside(&self, node: &str) -> u32 {
        let mut last = self.last_nodes();
        last.insert(node);
        schedule::takeover_rank(self.own, &self.stewards, &last)
    }

    /// Whether each steward in the roster lets nodes lose their traffic and their pods without a place in the budget, and knows
    /// evacuations.
    pub(crate) fn are_all_stewards_current(&self) -> bool {
        !self.stewards.is_empty() && self.stewards.iter().all(StewardEntry::is_current)
    }

    /// Whether no steward in the roster would remove our taint from a fenced host.
    pub(crate) fn do_all_stewards_keep_fences(&self) -> bool {
        !self.stewards.is_empty() && self.stewards.iter().all(|steward| steward.id.keeps_fences())
    }

    /// Whether each steward in the roster would delete a pod that another one has set to `Failed`.
    pub(crate) fn do_all_stewards_finish_failed_pods(&self) -> bool {
        let mut stewards = self.stewards.iter();
        stewards.all(|steward| steward.id.finishes_failed_pods())
    }

    /// Whether each steward in the roster runs on one of these nodes.
    pub(crate) fn are_all_stewards_on(&self, nodes: &BTreeSet<&str>) -> bool {
        !self.stewards.is_empty()
            && self
                .stewards
                .iter()
                .all(|steward| nodes.contains(steward.node.as_str()))
    }

    pub(crate) fn has_other_stewards(&self) -> bool {
        self.stewards.iter().any(|steward| steward.id != self.own)
    }

    pub(crate) fn has_stewards(&self) -> bool {
        !self.stewards.is_empty()
    }
}
