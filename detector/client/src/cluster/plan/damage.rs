//! What users would lose together with some nodes, and for how long. This file does no IO.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;

use super::addresses;
use super::inventory::{Inventory, Survivors};
use super::leases::HeldLease;
use super::loss::{Kind, Loss, Outage};
use super::recovery::{Moving, Recovery};
use super::services::{self, WaitingService};
use crate::read::listed::Listed;
use crate::terminal::paragraph::section;
use detector_controller::plan::{Delay, Prospects};
use detector_options::plan::{PlanConfig, RESOURCES};

/// No replacement is created, or none gets a node, while one of these has no leader.
const LEADERS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// Stewards release a Lease that has not changed for 2.5 s, and a candidate asks for it within 4.4 s.
const RELEASE_SECONDS: u64 = 3;
const POLL_SECONDS: u64 = 5;

const NEVER_CHECKED: &str = "addresses that keepalived, Talos or BGP announce; quotas for only some pods; \
    locks in ConfigMaps, which keep a replacement idle if the old pod owns them (\"leader for life\")";

/// All that a plan says about the cluster around the lost nodes. The JSON for several nodes has these fields.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Damage {
    /// The worst first.
    pub(super) losses: Vec<Loss>,
    /// The Services that lose all their endpoints. None: the EndpointSlices could not be read.
    services_without_endpoints: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) waiting_services: Vec<WaitingService>,
    /// The Leases whose leaders die. None: the Leases could not be read.
    pub(super) leases: Option<Vec<String>>,
    /// The resources that could not be read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) unchecked: Vec<&'static str>,
}

/// One loss of nodes, and what the stewards do about it.
pub(super) struct Scene<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) config: &'a PlanConfig,
    /// The silence after which the pods of the lost nodes are given up.
    pub(super) move_after: Duration,
    pub(super) survivors: &'a Survivors,
    pub(super) lost: &'a BTreeSet<String>,
    /// Those of them about which the stewards can act.
    pub(super) remediated: BTreeSet<String>,
    pub(super) moving: Vec<Moving<'a>>,
}

impl Scene<'_> {
    /// Also adds what each replacement waits for to the prospects.
    pub(super) fn damage(&self, prospects: &mut Prospects) -> Damage {
        let Self { inventory, lost, .. } = *self;
        let held = inventory.leases_on(lost).into_iter();
        let mut losses = Vec::from_iter(held.map(|held| self.loss_of_lease(held)));
        let leases = losses.iter().map(|loss| loss.object.clone()).collect();
        let leaders = losses.iter().filter(|loss| loss.kind == Kind::Leader);
        let leader = leaders
            .max_by_key(|loss| (loss.time, Reverse(&loss.object)))
            .map(|loss| Delay {
                time: loss.time,
                cause: format!("the Lease {}", loss.object),
            });
        let recovery = Recovery::new(inventory, lost, &self.moving, leader);
        recovery.add_to(prospects);
        losses.extend(recovery.losses(prospects.backlog));
        losses.extend(addresses::without_lease(inventory, lost));
        losses.extend(services::keeping(
            &inventory.services_on(lost),
            lost,
            inventory.has_cilium,
        ));
        losses.extend(self.survivors.control_plane_failure().map(|failure| {
            let text = format!(
                "The control plane is down until a lost node returns, because {}.",
                failure.reason()
            );
            Loss::new(Kind::ControlPlane, "default/kubernetes", Outage::Open, text)
        }));
        losses.sort_by_key(|loss| (loss.kind == Kind::Lease, Reverse(loss.time), loss.kind));
        let is_read = |listed| !inventory.unread.contains(&listed);
        let waits = !self.move_after.is_zero();
        Damage {
            losses,
            services_without_endpoints: is_read(Listed::SLICES)
                .then(|| recovery.emptied.keys().map(|name| (*name).to_owned()).collect()),
            waiting_services: if waits {
                services::waiting(&inventory.services_on(&self.remediated), &self.remediated)
            } else {
                Vec::new()
            },
            leases: is_read(Listed::LEASES).then_some(leases),
            unchecked: inventory.unread.iter().map(|listed| listed.resource).collect(),
        }
    }

    fn loss_of_lease(&self, held: &HeldLease) -> Loss {
        let (id, outage) = (&held.lease.id, self.time_without_leader(held));
        let (kind, text) = match addresses::of_lease(id, &self.inventory.services) {
            Some(what) => (
                Kind::Address,
                format!(
                    "Outside clients cannot reach {what} {outage}, until another node has the Lease {id}."
                ),
            ),
            None if LEADERS.contains(&id.name.as_str()) => (
                Kind::Leader,
                format!("The Lease {id} has no leader {outage}, and all replacements wait for it."),
            ),
            None => (Kind::Lease, format!("The Lease {id} has no leader {outage}.")),
        };
        Loss::new(kind, &id.to_string(), outage, text)
    }

    fn time_without_leader(&self, held: &HeldLease) -> Outage {
        let (lease, seconds) = (&held.lease, held.seconds);
        let hosts = held.nodes.iter().filter(|node| self.remediated.contains(*node));
        let mut hosts = hosts.filter_map(|node| self.inventory.nodes.get(node));
        let is_released = self.config.release_leases.contains(&lease.id)
            && !lease.is_coordinated
            && hosts.any(|node| !node.is_reserved() && lease.is_held_by(node.host_names()));
        let released = self.move_after.as_secs().max(RELEASE_SECONDS);
        if self.survivors.control_plane_failure().is_some() {
            Outage::Open
        } else if is_released && released < seconds {
            Outage::Between(released, released + POLL_SECONDS)
        } else {
            // A Lease does not show how often candidates ask for it. The usual periods add up to two thirds.
            Outage::Between(seconds, seconds.saturating_mul(5).div_ceil(3))
        }
    }
}

impl Damage {
    /// The start of a plan, with an empty line after it. Empty: no loss is known.
    pub(super) fn opening(&self) -> String {
        let text = section(
            "What users would lose, worst first:",
            self.losses.iter().map(|loss| &loss.text),
        );
        if text.is_empty() { text } else { text + "\n" }
    }

    /// The last line of a plan. `is_of_cluster`: the objects are not from files.
    pub(super) fn limits(&self, is_of_cluster: bool) -> String {
        let mut line = format!("\nNot checked: {NEVER_CHECKED}");
        if !self.unchecked.is_empty() {
            let why = if is_of_cluster {
                "which could not be listed"
            } else {
                "of which the files have none"
            };
            let metallb = Some(Listed::ANNOUNCEMENTS.resource).filter(|name| self.unchecked.contains(name));
            let resources = Vec::from_iter([RESOURCES].into_iter().chain(metallb)).join(",");
            line += &format!(
                "; {}, {why}. To get all objects: kubectl get {resources} -A -o json",
                self.unchecked.join(", ")
            );
        }
        line + "\n"
    }
}
