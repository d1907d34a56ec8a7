//! The second channel to a group of silent hosts: the Leases of their kubelets. They depend neither on our agent nor on our
//! ports, so they tell a dead zone from one behind a firewall.
//!
//! A kubelet is *silent* if its Lease has not changed for a whole period of renewal, while the API server answered each list
//! at once, and took the renewals of the other kubelets. No clocks are compared: the Lease's time is only a value that changes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Reading;
use crate::model::task::Incident;
use crate::rules::group::may_end_hold;
use crate::rules::rule::ClusterRule;
use crate::rules::shared::failure::is_drill;
use crate::rules::shared::kubelet_lease::{History, JITTER, LATE, Reads, Sample};
use detector_core::agent::alive::{Announcement, Blocked};
use detector_core::identity::MemberId;
use detector_core::judge::{Extent, JudgeRequest, Roll};
use detector_core::profile::HEARTBEAT_INTERVAL;
use detector_core::time::Instant;
use detector_k8s::read::Read;

/// A renewal that shows so soon after the first list may have been in flight when its host died.
const IN_FLIGHT: Duration = Duration::from_secs(2);

/// Pause between two lists while a wait runs. A shorter outage of the API server can go unnoticed.
const PAUSE: Duration = Duration::from_millis(500);

/// The same while only a renewal can change anything, or one has shown that a host lives.
const IDLE_PAUSE: Duration = Duration::from_millis(2_500);

/// The pause is at least this for each member, so the API server sends at most 500 Leases a second.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(2);

/// One in so many of the other kubelets may have missed its renewal.
const MISSING_SHARE: usize = 10;

/// The judge repeats its list of silent members every second. After this time, the end of the outage got lost.
const OUTAGE_VALID: Duration = HEARTBEAT_INTERVAL.saturating_mul(5);

/// What the lists have shown of the kubelet of a silent member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kubelet {
    /// No renewal.
    Unchanged,
    /// One that may have been in flight. It starts the wait again, and ends nothing that has begun.
    Doubtful,
    /// One that was sent after the silence began.
    Renews,
}

impl Kubelet {
    fn of(wait: &History) -> Self {
        match wait.renewal {
            None => Self::Unchanged,
            Some(renewal) if renewal.is_first && wait.changed_at.since(wait.first_at) <= IN_FLIGHT => {
                Self::Doubtful
            }
            Some(_) => Self::Renews,
        }
    }
}

/// When the wait for a kubelet is over. After an outage of the API server, it backs off for up to another period. None: its Lease
/// does not say how often it is renewed.
fn end_of(wait: &History) -> Option<Instant> {
    Some(wait.silent_since() + (wait.period()? + JITTER) * (1 + u32::from(wait.outage_at.is_some())))
}

/// The rule that lists the Leases of the kubelets.
#[derive(Debug, Default)]
pub(crate) struct Kubelets {
    reads: Reads,
    /// The Lease of each member.
    leases: BTreeMap<MemberId, History>,
    /// That of each silent member, from the first list in its silence on.
    waits: BTreeMap<MemberId, History>,
    /// Arrival of the last list.
    listed_at: Instant,
    has_alarm: bool,
    /// What the judge was told last.
    told: BTreeMap<MemberId, Instant>,
}

impl ClusterRule for Kubelets {
    fn step(&mut self, context: &mut Context) {
        let is_over =
            !context.outage.members.is_empty() && context.reached(context.outage.reported_at + OUTAGE_VALID);
        let mut has_changed = is_over
            && context
                .outage
                .set(&[], Extent::UpToAThird, Roll::default(), context.now);
        let members = &context.outage.members;
        self.waits.retain(|member, wait| {
            members
                .get(member)
                .is_some_and(|last_sign| *last_sign < wait.first_at)
        });
        if is_needed(context) {
            has_changed |= self.list(context);
        } else if self.reads.due.take().is_some() {
            context.stop_reading(&Incident::default(), |read, _| *read == Read::KubeletLeases);
            let silent = &context.outage.silent_kubelets;
            self.waits.retain(|member, _| silent.contains_key(member));
            self.leases.clear();
            (self.reads.has_failed, self.has_alarm, context.outage.has_doubts) = (false, false, false);
            // A list may have hung for so long that the deletes must ask again.
            has_changed = true;
        }
        if !context.outage.gone.is_empty() && context.outage.has_living_member() {
            context.outage.restore_hold(context.now);
            has_changed = true;
        }
        if self.told != context.outage.gone {
            self.tell_judge(context);
        }
        context.turn.has_news |= has_changed;
    }
}

impl Kubelets {
    fn tell_judge(&mut self, context: &mut Context) {
        self.told.clone_from(&context.outage.gone);
        context.ask(JudgeRequest::Gone(Vec::from_iter(self.told.clone())));
    }

    /// Returns whether a list has ended.
    fn list(&mut self, context: &mut Context) -> bool {
        let due = self.reads.due.get_or_insert(context.moment());
        if !self.reads.has_failed && silent_nodes(context).any(|member| !self.waits.contains_key(member)) {
            // The wait of a new member begins with the next list.
            due.at = due
                .at
                .min(context.now.max(self.listed_at + shortest_pause(context)));
        }
        let Some(answer) = self
            .reads
            .poll(&Read::KubeletLeases, None, &Incident::default(), context)
        else {
            return false;
        };
        self.listed_at = context.now;
        match answer {
            Ok(sample) => {
                self.note_leases(&sample, context);
                self.conclude(&sample.reading, context);
                context.outage.listed_until = sample.reading.sent.at + self.pause(context) + LATE;
            }
            Err(reason) => {
                context.outage.has_doubts = true;
                // A steward that misses most members may be cut off from the API server too.
                if context.outage.extent != Extent::Most && !std::mem::replace(&mut self.has_alarm, true) {
                    context.alarm(format!("several nodes are silent, and the Leases of their kubelets cannot be listed: {reason}"));
                }
            }
        }
        self.reads.due = Some(context.after(self.pause(context)));
        if !context.outage.gone.is_empty() {
            // A request can get lost, and a new boot or roster makes the judge forget it.
            self.tell_judge(context);
        }
        true
    }

    fn note_leases(&mut self, sample: &Sample, context: &mut Context) {
        self.leases.retain(|id, _| context.mesh.members.contains_key(id));
        for (&id, member) in &context.mesh.members {
            // The kubelet takes no part in a drill.
            let is_drill = is_drill(id, context.now, context);
            let (name, outage) = (&member.name, &mut context.outage);
            let first = || History::new(name, sample);
            self.leases.entry(id).or_insert_with(first).note(name, sample);
            if !outage.members.contains_key(&id) || is_drill {
                continue;
            }
            let wait = self.waits.entry(id).or_insert_with(first);
            let outage_at = wait.outage_at;
            if wait.note(name, sample).is_some() {
                outage.silent_kubelets.remove(&id);
            } else if outage.silent_kubelets.contains_key(&id) {
                // A wait that is over does not start again.
                wait.outage_at = outage_at;
            }
        }
    }

    /// Finds the kubelets that this list shows to be silent, and decides which members are gone.
    fn conclude(&mut self, list: &Reading, context: &mut Context) {
        let renewals = self.renewals_of_others(context);
        // All but a few of the others have renewed since this time.
        let renewed_at = renewals
            .get(renewals.len() / MISSING_SHARE)
            .copied()
            .unwrap_or_default();
        let is_silent = |(member, wait): &(&MemberId, &History)| {
            !may_be_frozen(**member, context)
                && renewed_at > wait.silent_since()
                && end_of(wait).is_some_and(|end| list.sent.at >= end)
        };
        let silent = self.waits.iter().filter(is_silent);
        let silent: Vec<_> = silent
            .map(|(&member, wait)| (member, wait.silent_since()))
            .collect();
        // Replacements would be sent to the members that were counted a little later.
        let mut ends = self.waits.values().filter_map(end_of);
        let is_complete = !ends
            .any(|end| end > list.sent.at && end.since(list.sent.at) <= IN_FLIGHT + shortest_pause(context));
        let may_end_hold = may_end_hold(context) && is_complete;
        let outage = &mut context.outage;
        outage.silent_kubelets.extend(silent);
        let has = |kubelet| {
            let mut waits = self.waits.iter();
            waits.any(|(member, wait)| {
                Kubelet::of(wait) == kubelet && !outage.silent_kubelets.contains_key(member)
            })
        };
        let (has_renewal, has_doubtful) = (has(Kubelet::Renews), has(Kubelet::Doubtful));
        let has_outage = |(member, wait): (&MemberId, &History)| {
            wait.outage_at.is_some() && !outage.gone.contains_key(member)
        };
        outage.has_doubts = has_doubtful || self.waits.iter().any(has_outage);
        outage.has_living_kubelet = has_renewal;
        if may_end_hold && !has_doubtful && !outage.has_living_member() {
            let silent = outage.silent_kubelets.iter();
            let gone = Vec::from_iter(
                silent
                    .filter(|(member, _)| outage.needs_witness(**member))
                    .map(|(member, since)| (*member, *since)),
            );
            outage.gone.extend(gone);
        }
    }

    /// When the kubelets that should work have last renewed their Leases, in ascending order.
    fn renewals_of_others(&self, context: &Context) -> Vec<Instant> {
        let should_work = |id: MemberId| {
            let is_ready = context
                .nodes
                .get(id)
                .is_some_and(|node| !node.is_lost && !node.is_not_ready);
            let is_leaving = context
                .verdicts
                .get(id)
                .is_some_and(|(_, verdict)| verdict.needs_remediation());
            is_ready
                && !is_leaving
                && !context.outage.members.contains_key(&id)
                && context.verdicts.starts_no_pod(id) != Some(true)
        };
        let others = self
            .leases
            .iter()
            .filter(|(id, history)| history.lease.is_some() && should_work(**id));
        let mut times: Vec<Instant> = others.map(|(_, history)| history.changed_at).collect();
        times.sort_unstable();
        times
    }

    /// The pause before the next list. It ends with the next wait.
    fn pause(&self, context: &Context) -> Duration {
        let open = || {
            let waits = self.waits.iter();
            waits.filter(|(member, _)| !context.outage.silent_kubelets.contains_key(member))
        };
        let ends = open().filter_map(|(_, wait)| end_of(wait));
        let next_end = ends.filter(|end| *end > context.now).min();
        let is_idle = self.reads.has_failed
            || next_end.is_none()
            || open().any(|(_, wait)| Kubelet::of(wait) == Kubelet::Renews);
        let pause = shortest_pause(context).max(if is_idle { IDLE_PAUSE } else { Duration::ZERO });
        next_end.map_or(pause, |end| pause.min(end.since(context.now)))
    }
}

/// Whether the agent has answered a roll call in this silence, and Kubernetes has not lost its node. It does not repeat that answer,
/// and the kubelet can wait for most of a minute on a connection that the same firewall has frozen.
fn may_be_frozen(member: MemberId, context: &Context) -> bool {
    let node = context.nodes.get(member).filter(|node| !node.is_lost);
    let word = node.and_then(|node| Announcement::parse(node.alive.as_deref()?));
    context.outage.has_spoken(member) && word.is_some_and(|word| word.blocked == Blocked::Nothing)
}

fn shortest_pause(context: &Context) -> Duration {
    let members = u32::try_from(context.mesh.members.len()).unwrap_or(u32::MAX);
    PAUSE.max(PAUSE_PER_MEMBER.saturating_mul(members))
}

/// The silent members that can have a Lease. The judge keeps a deleted Node until the next roster is written.
fn silent_nodes(context: &Context) -> impl Iterator<Item = &MemberId> {
    let members = context.outage.members.keys();
    members.filter(|member| !context.is_gone(**member))
}

/// Whether a list can change anything. Once Kubernetes has lost a node, its condition shows the next renewal.
fn is_needed(context: &Context) -> bool {
    let outage = &context.outage;
    let is_lost = |member: &MemberId| context.nodes.get(*member).is_none_or(|node| node.is_lost);
    let is_open = |member: &MemberId| {
        outage.needs_witness(*member) && (!outage.gone.contains_key(member) || !is_lost(member))
    };
    silent_nodes(context).any(is_open) && may_end_hold(context)
        || !context.reached(outage.awaited_until.get())
            && silent_nodes(context).any(|member| !is_lost(member))
}
