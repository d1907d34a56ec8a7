//! The traffic of a silent node. Without help, its clients would wait for an answer until their own limit.
//!
//! One [rule](fate) says what becomes of each address and port, and the four lists for the agents follow from it. All stewards
//! that find the node silent send them, and not only the one that works on the node. So they need no takeover.

mod api_server;
mod fate;
mod pods;
mod redraws;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::context::Context;
use crate::model::task::Incident;
use crate::rules::group::may_end_hold;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::traffic::api_server::ApiServer;
use crate::rules::remediation::traffic::fate::{Fate, SilentNode};
use crate::rules::remediation::traffic::pods::SilentPods;
use crate::rules::remediation::traffic::redraws::Redraws;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::failure::silence::Stage;
use detector_core::identity::MemberId;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::time::Instant;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{EndpointSlice, Pod};

/// After this time, rejections end. TCP has given up all connections with waiting data by then.
const TCP_GIVES_UP: Duration = Duration::from_mins(15);

/// Shortest time between two changes of the resets. A slow API server decides pod by pod, and each change makes all agents
/// read their conntrack tables.
const RESET_PACE: Duration = Duration::from_millis(250);

/// After a new boot or the Node's deletion, the rejections go on for this time, so that agents can end the old pods' connections.
const LAST_RESETS: Duration = Duration::from_secs(2);

/// What the remediation of a node allows for the rejections and resets of its pods.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rejections<'a> {
    /// The ledger has its entry. This is the work on its pods.
    Allowed(&'a NodePods),
    /// The lists stay as they are, as this steward cannot tell.
    Undecided,
    /// The node is back, or stewards leave it alone.
    Ended,
}

/// The traffic of one node. It needs no remediation: if half of the nodes are silent, the others may not even suspect them.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pods: SilentPods,
    /// The time of the verdict for which `pods` knows the clients.
    failed_at: Instant,
    /// None: the node is not silent, or the option is off.
    redraws: Option<Redraws>,
    api_server: ApiServer,
    resets: Resets,
    /// The addresses that agents reject. Only for these do they notice a new owner, so no others get the last resets.
    rejected: BTreeSet<IpAddr>,
    /// When the [last resets](LAST_RESETS) end. None: they have not begun, or are over.
    last_resets_until: Option<Instant>,
}

/// What the rule wants the agents to do.
#[derive(Debug, Default)]
struct Lists {
    redrawn: Vec<RefusedAddress>,
    rejected: Vec<RefusedAddress>,
    resets: Resets,
    api_server: Vec<RefusedAddress>,
}

/// A list of resets.
#[derive(Debug, Default)]
struct Resets {
    entries: BTreeSet<RefusedAddress>,
    /// Those of them that belong to webhooks.
    webhooks: BTreeSet<SocketAddr>,
    may_change_at: Instant,
}

impl Resets {
    /// Takes the wanted list. Only further entries wait for the pace, and those of webhooks never do, because replacements
    /// count on the end of their connections.
    fn follow(&mut self, wanted: Self, context: &Context) {
        let is_urgent = wanted.webhooks != self.webhooks || !self.entries.is_subset(&wanted.entries);
        if is_urgent || (wanted.entries != self.entries && context.reached(self.may_change_at)) {
            *self = wanted;
            self.may_change_at = context.now + RESET_PACE;
        }
    }
}

impl Traffic {
    /// Handles a list of the node's pods.
    pub(crate) fn handle_list(&mut self, pods: &[Pod], node: &FailedNode, context: &Context) {
        let is_redrawn = |uid: &str| self.redraws.as_ref().is_some_and(|redraws| redraws.has(uid));
        self.pods.handle_list(pods, is_redrawn, node, context);
    }

    /// Handles a new state of an EndpointSlice. Returns whether the lists may change.
    pub(crate) fn handle_slice(&mut self, slice: &EndpointSlice) -> bool {
        self.pods.handle_slice(slice)
    }

    /// Handles that this pod (UID) was handed over, perhaps by another steward.
    pub(crate) fn note_handover(&mut self, uid: &str) {
        self.pods.note_handover(uid);
    }

    /// Forgets the replacements that only this steward's own writes have shown.
    pub(crate) fn forget_own_moves(&mut self) {
        self.pods.forget_own_moves();
    }

    /// Whether the connections of the old pods are just ending. The remediation must outlast that.
    pub(crate) const fn is_ending(&self) -> bool {
        self.last_resets_until.is_some()
    }

    /// Tells the agents the lists that have changed or must be repeated. Returns whether the node is silent.
    pub(crate) fn update(
        &mut self,
        incident: &Incident,
        failure: Option<&FailedNode>,
        rejections: Rejections<'_>,
        context: &mut Context,
    ) -> bool {
        let (subject, dead) = (incident.subject, failure.filter(|node| node.is_dead()));
        let is_silent = (dead.is_some() || context.outage.holds(subject)) && context.is_known(subject);
        let may_shift = is_silent && may_shift(subject, dead.is_some(), context);
        let refuses = context.config.settings.end_connections_after.is_some();
        let has_timed_out = dead.is_some_and(|node| context.reached(node.failed_at() + TCP_GIVES_UP));
        if let Some(node) = dead
            && std::mem::replace(&mut self.failed_at, node.failed_at()) != node.failed_at()
        {
            self.pods.forget_clients();
        }
        if !is_silent || has_timed_out {
            self.api_server = ApiServer::default();
        }
        if is_silent {
            self.observe(incident, may_shift, context);
        } else {
            self.redraws = None;
        }
        let mut node = self.facts(subject, dead, may_shift, context);
        if let (Some(dead), Rejections::Allowed(work)) = (dead, rejections) {
            self.pods.note_death(dead, work, context);
            node.may_reject = refuses && !has_timed_out && !context.is_outnumbered_by(subject);
        }
        let has_ended = !self.rejected.is_empty() && failure.is_some_and(|node| has_ended(node, context));
        let until = self.last_resets_until.unwrap_or(context.now + LAST_RESETS);
        self.last_resets_until = (has_ended && !context.reached(until)).then_some(until);
        let lists = self.lists(&node, subject, context);
        if has_ended || !matches!(rejections, Rejections::Undecided) {
            self.rejected = lists.rejected.iter().map(|entry| entry.address).collect();
            self.resets.follow(lists.resets, context);
            tell(ListKind::Reject, lists.rejected, incident, context);
            let resets = self.resets.entries.iter().copied().collect();
            tell(ListKind::Reset, resets, incident, context);
        }
        tell(ListKind::Redraw, lists.redrawn, incident, context);
        tell(ListKind::ApiServer, lists.api_server, incident, context);
        is_silent
    }

    /// Takes in what the watches show of the silent node.
    fn observe(&mut self, incident: &Incident, may_shift: bool, context: &mut Context) {
        if context.config.settings.redraws {
            let redraws = self
                .redraws
                .get_or_insert_with(|| Redraws::begin(&mut self.pods, incident, context));
            if may_shift {
                redraws.update(incident, context);
            }
        }
        if context.config.settings.end_connections_after.is_some() {
            self.api_server.update(incident.subject, context);
        }
        self.pods.note_ties(&incident.node, context);
    }

    /// Applies the rule to each address and port.
    fn lists(&self, node: &SilentNode, subject: MemberId, context: &Context) -> Lists {
        let mut lists = Lists::default();
        for (address, uid, pod) in self.pods.iter(context) {
            let fate = if self.is_ending() && self.rejected.contains(&address) {
                Fate::of_ended(pod)
            } else {
                node.of_pod(pod)
            };
            let has_served = self.redraws.as_ref().is_some_and(|redraws| redraws.has(uid));
            if fate.may_redraw && has_served && context.watches.is_open(&pod.namespace) {
                lists
                    .redrawn
                    .push(RefusedAddress::whole(address, RefusalScope::Redraw));
            }
            lists.rejected.extend(fate.rejection(address));
            lists.resets.entries.extend(fate.resets(address));
            let webhooks = fate
                .webhook_ports
                .iter()
                .map(|&port| SocketAddr::new(address, port));
            lists.resets.webhooks.extend(webhooks);
        }
        if let Some(scope) = node.of_api_server() {
            let ports = self.api_server.ports(subject, context);
            lists
                .api_server
                .extend(ports.map(|port| RefusedAddress::port(port, scope)));
        }
        lists
    }

    /// The facts about the node. Without `dead`, its verdict may be held because so many others are silent.
    fn facts(
        &self,
        subject: MemberId,
        dead: Option<&FailedNode>,
        may_shift: bool,
        context: &Context,
    ) -> SilentNode {
        let settings = &context.config.settings;
        // A held node has no remediation that counts its silence.
        let is_overdue = self.redraws.as_ref().is_some_and(|redraws| {
            dead.is_none() && context.reached(redraws.began_at + Stage::GivenUp.silence(subject, context))
        });
        let held = SilentNode {
            stage: if is_overdue {
                Stage::GivenUp
            } else {
                Stage::Verdict
            },
            may_shift,
            redraws: settings.redraws,
            ..SilentNode::default()
        };
        let Some(node) = dead else {
            return held;
        };
        let subject = node.subject();
        // Only the steward that works on the node learns of the confirmation. The others see the marks that follow it.
        let entry = context.ledger.get(subject);
        let is_marked =
            node.tainted_at().is_some() && entry.is_some_and(|entry| entry.progress >= Progress::Marked);
        let end_after = settings.end_connections_after;
        let is_usual_end_due =
            end_after.is_some_and(|time| context.reached(node.failed_at() + time)) && node.is_given_up();
        let is_early_end_due =
            node.is_early_end_due(context) && (is_usual_end_due || !settings.delays_early_ends);
        if is_early_end_due && !is_usual_end_due && context.doubtful_nodes(subject).len() > 1 {
            // An alternative may be on a node that is only suspected, and its return runs no step for this one.
            context.wake_at(context.now + Duration::from_secs(1));
        }
        let fence = context.nodes.get(subject).and_then(|node| node.present_fence());
        SilentNode {
            is_stopped: node.off_taint().proves_since().is_some()
                || fence.is_some_and(|fence| matches!(fence.proof, Proof::Off | Proof::Gate)),
            stage: node.stage(),
            dead_for: context.now.since(node.failed_at()),
            is_confirmed: node.is_confirmed() || is_marked,
            allows_early_ends: node.allows_early_ends(context),
            is_early_end_due,
            is_usual_end_due,
            is_lost: context.nodes.get(subject).is_some_and(|node| node.is_lost),
            ..held
        }
    }
}

/// Whether the host has booted again, or somebody has deleted its Node.
fn has_ended(node: &FailedNode, context: &Context) -> bool {
    let verdict = context.verdicts.get(node.subject());
    context.nodes.get(node.subject()).is_none()
        || verdict.is_some_and(|(boot, _)| boot != node.incident().boot)
}

/// Whether this steward may shift the traffic of a silent node on the word of its watches alone.
fn may_shift(subject: MemberId, is_dead: bool, context: &Context) -> bool {
    let awaits_witness =
        || may_end_hold(context) && !context.outage.has_living_member() && !context.mesh.is_vouched(subject);
    (is_dead || awaits_witness()) && context.hold_of(subject).is_none() && !context.is_cut_off()
}

/// Sends a list. After a pause of this steward, it only ends one: the node may be back, and agents would keep a list for long
/// if this steward died next. An end in its place would also take back the lists of the others.
fn tell(kind: ListKind, addresses: Vec<RefusedAddress>, incident: &Incident, context: &mut Context) {
    if addresses.is_empty() || context.reached(context.mesh.stale_until) {
        context.tell_agents(kind, incident, addresses);
    }
}
