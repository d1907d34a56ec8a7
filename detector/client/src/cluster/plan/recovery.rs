//! When the Services that lose all their endpoints come back. Their replacements may need each other: as the webhook that admits
//! a pod, or as the server of its volume. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::inventory::Inventory;
use super::loss::{Kind, Loss, Outage};
use super::services::Service;
use detector_controller::plan::{Delay, Prospects};
use detector_k8s::objects::webhook::{Admission, STEWARDS_EXEMPTION, Webhook};
use detector_k8s::objects::{Labels, Pod};
use detector_support::text::list;

const DEADLOCK: &str = ", because of a deadlock: its own replacement needs it";
const AVOID_DEADLOCK: &str = " To avoid that, run a second pod on another node, or exclude its namespace in the namespaceSelector of each webhook.";

/// A pod that the stewards replace, and whose replacement has room.
pub(super) struct Moving<'a> {
    pub(super) pod: &'a Pod,
    /// The labels of its namespace.
    pub(super) namespace: Labels,
    /// When they do that.
    pub(super) after: Duration,
}

impl Moving<'_> {
    /// Whether the webhook must admit the replacement, or the handover.
    fn passes(&self, webhook: &Webhook) -> bool {
        let matches = |request| webhook.matches(request, Some(&self.pod.labels), Some(&self.namespace));
        matches(Admission::NEW_POD) || (matches(Admission::POD) && !webhook.has_condition(STEWARDS_EXEMPTION))
    }

    /// What this Service is to the replacement. None: it does not need it.
    fn need_of(&self, name: &str, service: &Service) -> Option<String> {
        if let Some(webhook) = service.webhooks.iter().find(|webhook| self.passes(webhook)) {
            return Some(format!("the webhook {}", webhook.name));
        }
        let namespace = &self.pod.id.namespace;
        let is_served = |claim: &&String| service.claims.contains(&format!("{namespace}/{claim}"));
        let claim = self.pod.claims.iter().find(is_served)?;
        Some(format!("the file server of its claim {claim} (Service {name})"))
    }
}

/// A moving pod, and the emptied Services that its replacement needs: the name of each, and what it is to the pod.
struct Dependent<'a> {
    moving: &'a Moving<'a>,
    needs: Vec<(&'a str, String)>,
}

pub(super) struct Recovery<'a> {
    /// The Services that lose all their ready endpoints.
    pub(super) emptied: BTreeMap<&'a str, &'a Service>,
    /// By UID, which a file may leave out.
    pods: BTreeMap<&'a str, Vec<Dependent<'a>>>,
    /// The wait of all replacements for a leader of the control plane.
    leader: Option<Delay>,
    /// When an emptied Service gets a new pod, if it does.
    back: BTreeMap<&'a str, Duration>,
}

impl<'a> Recovery<'a> {
    pub(super) fn new(
        inventory: &'a Inventory,
        lost: &BTreeSet<String>,
        moving: &'a [Moving<'a>],
        leader: Option<Delay>,
    ) -> Self {
        let is_down =
            |node: &String| lost.contains(node) || inventory.nodes.get(node).is_some_and(|node| node.is_lost);
        let emptied = inventory.services_on(lost).into_iter().filter(|(_, service)| {
            service.endpoints().all(|endpoint| is_down(&endpoint.node))
                && service.endpoints().any(|endpoint| lost.contains(&endpoint.node))
        });
        let mut all = Self {
            emptied: emptied.map(|(name, service)| (name.as_str(), service)).collect(),
            pods: BTreeMap::new(),
            leader,
            back: BTreeMap::new(),
        };
        let mut needed = all.emptied.clone();
        needed.retain(|_, service| !service.webhooks.is_empty() || !service.claims.is_empty());
        for moving in moving {
            let need = |(name, service): (&&'a str, &&Service)| Some((*name, moving.need_of(name, service)?));
            let needs = needed.iter().filter_map(need).collect();
            let pods = all.pods.entry(&moving.pod.id.uid).or_default();
            pods.push(Dependent { moving, needs });
        }
        // Each round adds the Services whose pods need only those of earlier rounds.
        loop {
            let emptied = all.emptied.iter();
            let open = emptied.filter(|(name, _)| !all.back.contains_key(**name));
            let next = Vec::from_iter(open.filter_map(|(name, service)| {
                let starts = all.backends(service).filter_map(|pod| {
                    let delay = all.delay(pod).ok()?;
                    Some(delay.map_or(pod.moving.after, |delay| delay.time))
                });
                Some((*name, starts.min()?))
            }));
            if next.is_empty() {
                return all;
            }
            all.back.extend(next);
        }
    }

    /// Its pods that move.
    fn backends(&self, service: &'a Service) -> impl Iterator<Item = &Dependent<'a>> {
        let uids = service.endpoints().filter_map(|endpoint| endpoint.pod.as_deref());
        uids.filter_map(|uid| self.pods.get(uid)).flatten()
    }

    /// The last thing that a replacement waits for. None: that is its own cause. The error is a need that does not come back.
    fn delay<'p>(&self, pod: &'p Dependent<'a>) -> Result<Option<Delay>, &'p (&'a str, String)> {
        let mut last = self.leader.clone();
        for need @ (name, cause) in &pod.needs {
            let time = *self.back.get(name).ok_or(need)?;
            if last.as_ref().is_none_or(|last| last.time <= time) {
                let cause = cause.clone();
                last = Some(Delay { time, cause });
            }
        }
        Ok(last.filter(|last| last.time >= pod.moving.after))
    }

    /// Whether the pods of this Service wait for itself, perhaps through others.
    fn is_deadlocked(&self, name: &str) -> bool {
        let blocker = |name: &str| {
            let mut pods = self.backends(self.emptied.get(name)?);
            pods.find_map(|pod| Some(self.delay(pod).err()?.0))
        };
        let chain = std::iter::successors(blocker(name), |name| blocker(name));
        chain.take(self.emptied.len()).any(|other| other == name)
    }

    /// Adds what each replacement waits for.
    pub(super) fn add_to(&self, prospects: &mut Prospects) {
        for pod in self.pods.values().flatten() {
            let name = pod.moving.pod.id.to_string();
            match self.delay(pod) {
                Ok(delay) => prospects.delays.extend(delay.map(|delay| (name, delay))),
                Err((_, need)) => {
                    let obstacle = format!("it needs {need}, whose last pod dies too");
                    prospects.obstacles.insert(name, obstacle);
                }
            }
        }
    }

    pub(super) fn losses(&self, backlog: Duration) -> impl Iterator<Item = Loss> {
        self.emptied.iter().map(move |(name, service)| {
            let (outage, reason) = match self.back.get(name) {
                Some(time) => (Outage::UntilStart(*time, backlog), ""),
                None if !service.webhooks.is_empty() && self.is_deadlocked(name) => (Outage::Open, DEADLOCK),
                None => (Outage::Open, ", because no replacement is known to start"),
            };
            let webhooks = Vec::from_iter(service.webhooks.iter().map(|webhook| &webhook.name));
            let (kind, effect) = if !webhooks.is_empty() {
                let names = list(&webhooks);
                let effect = format!(" Meanwhile, each request fails that needs its webhook {names}.");
                (Kind::Webhook, effect)
            } else if !service.claims.is_empty() {
                let claims = list(&Vec::from_iter(&service.claims));
                let effect = format!(" It is the file server of {claims}, whose pods hang on all nodes.");
                (Kind::FileServer, effect)
            } else {
                (Kind::Service, String::new())
            };
            let advice = if reason == DEADLOCK { AVOID_DEADLOCK } else { "" };
            let text = format!("The Service {name} has no endpoint {outage}{reason}.{effect}{advice}");
            Loss::new(kind, name, outage, text)
        })
    }
}
