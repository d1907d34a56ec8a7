//! Nodes as the API server shows them, and what a dry run would have written to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::know::overlay::{Overlay, Shadow};
use crate::model::task::Task;
use detector_core::identity::{BootId, MemberId};
use detector_core::time::Instant;
use detector_k8s::objects::labels::LabelPool;
use detector_k8s::objects::{Node, OwnTaint, Taint, TaintEffect, is_older};

/// All Nodes.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    seen: BTreeMap<MemberId, Node>,
    labels: LabelPool,
    /// The boot in which each Node is Ready, and since when without a break.
    ready: BTreeMap<MemberId, (BootId, Instant)>,
    /// The members whose condition `Ready` is `False` or `Unknown`.
    unready: BTreeSet<MemberId>,
    /// The results of the withheld writes about each member.
    pub(crate) overlays: BTreeMap<MemberId, Overlay>,
    /// Members whose Node is being read. If a new state arrives before the answer, the member is removed.
    reading: BTreeSet<MemberId>,
    /// Members whose next state is accepted, whatever its version is.
    any_version: BTreeSet<MemberId>,
}

impl Nodes {
    /// The Node of a member, without the writes of a dry run.
    pub(crate) fn get(&self, subject: MemberId) -> Option<&Node> {
        self.seen.get(&subject)
    }

    /// Whether the Node of a member is [reserved](Node::is_reserved) for the control plane.
    pub(crate) fn is_reserved(&self, subject: MemberId) -> bool {
        self.get(subject).is_some_and(Node::is_reserved)
    }

    /// The member whose Node has this name.
    pub(crate) fn find(&self, name: &str) -> Option<MemberId> {
        let mut nodes = self.iter();
        nodes
            .find(|(_, node)| node.name == name)
            .map(|(subject, _)| subject)
    }

    /// All Nodes, without the writes of a dry run.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (MemberId, &Node)> {
        self.seen.iter().map(|(&subject, node)| (subject, node))
    }

    /// The other Nodes, beginning behind this one. A plan numbers them by name, so those of the same pool come first.
    pub(crate) fn around(&self, subject: MemberId) -> impl Iterator<Item = (MemberId, &Node)> {
        let behind = self.seen.range((Bound::Excluded(subject), Bound::Unbounded));
        let all = behind.chain(self.seen.range(..subject));
        all.map(|(&member, node)| (member, node))
    }

    /// The members that have a Node.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.seen.keys().copied().collect()
    }

    /// Notes that a request for this Node is sent.
    pub(crate) fn start_reading(&mut self, subject: MemberId) {
        self.reading.insert(subject);
    }

    /// Handles the arrival of an answer about this Node. It is newer than the known state, if that was known before the
    /// request. It has a lower version only if the API server was restored from a backup.
    pub(crate) fn end_reading(&mut self, subject: MemberId) {
        if self.reading.remove(&subject) {
            self.any_version.insert(subject);
        }
    }

    /// Handles that the API server was restored from a backup: new states have lower versions than the known ones.
    pub(crate) fn handle_restored_api(&mut self) {
        self.any_version = self.seen.keys().copied().collect();
    }

    /// Whether a newer state of this Node is known.
    pub(crate) fn is_outdated(&self, subject: MemberId, node: &Node) -> bool {
        let known = self.get(subject);
        known.is_some_and(|known| is_older(&node.resource_version, &known.resource_version))
            && !self.any_version.contains(&subject)
    }

    /// Stores the new state of a Node.
    pub(crate) fn insert(&mut self, subject: MemberId, mut node: Node) {
        self.labels.share(&mut node.labels);
        // The client of a build without the forced move removes its request while the host is still silent.
        node.drill_ms = node.drill_ms.or_else(|| self.get(subject)?.drill_ms);
        self.reading.remove(&subject);
        self.any_version.remove(&subject);
        if node.is_unready() {
            self.unready.insert(subject);
        } else {
            self.unready.remove(&subject);
        }
        self.seen.insert(subject, node);
    }

    /// Notes whether the stored Node is Ready.
    pub(crate) fn note_readiness(&mut self, subject: MemberId, now: Instant) {
        let ready = self.get(subject).filter(|node| !node.is_unready());
        match (ready.and_then(|node| node.boot), self.ready(subject)) {
            (Some(boot), Some((known, _))) if boot == known => {}
            (Some(boot), _) => _ = self.ready.insert(subject, (boot, now)),
            (None, _) => _ = self.ready.remove(&subject),
        }
    }

    /// The boot in which Kubernetes finds a member healthy, and since when this steward sees that.
    pub(crate) fn ready(&self, subject: MemberId) -> Option<(BootId, Instant)> {
        self.ready.get(&subject).copied()
    }

    /// The Nodes that are not Ready.
    pub(crate) fn unready(&self) -> impl Iterator<Item = (MemberId, &Node)> {
        self.unready
            .iter()
            .filter_map(|&member| Some((member, self.get(member)?)))
    }

    /// Removes a Node that was deleted.
    pub(crate) fn remove(&mut self, subject: MemberId) {
        self.seen.remove(&subject);
        self.ready.remove(&subject);
        self.unready.remove(&subject);
        // A withheld entry outlives its Node, as a real one does.
        self.overlays
            .retain(|member, overlay| overlay.entry.is_some() || self.seen.contains_key(member));
        self.reading.remove(&subject);
        self.any_version.remove(&subject);
    }

    /// Whether the Node has this taint of ours. In a dry run: whether it would have it.
    pub(crate) fn has_taint(&self, subject: MemberId, own: OwnTaint) -> bool {
        self.effect(subject, own).is_some()
    }

    /// The same with the effect of that taint.
    pub(crate) fn effect(&self, subject: MemberId, own: OwnTaint) -> Option<TaintEffect> {
        let real = own.effect_in(&self.get(subject)?.taints);
        let overlay = self.overlays.get(&subject);
        let withheld = overlay.and_then(|overlay| overlay.taints.iter().find(|(taint, _)| *taint == own));
        withheld.map_or(real, |(_, effect)| *effect)
    }

    /// Reason of the Node's condition `Reachable`. In a dry run: the reason that it would have.
    pub(crate) fn reachable(&self, subject: MemberId) -> Option<&str> {
        let real = self.get(subject)?.reachable.as_deref();
        let withheld = self.overlays.get(&subject).and_then(|overlay| overlay.reachable);
        withheld.or(real)
    }

    /// The shadow of a task, which is created if it has none.
    pub(crate) fn shadow_mut(&mut self, task: Task) -> &mut Shadow {
        let overlay = self.overlays.entry(task.subject).or_default();
        overlay.shadows.entry(task.rule).or_default()
    }

    /// Notes that a withheld write would have given the Node these taints. It decides only about those in `written`.
    pub(crate) fn note_withheld_taints(&mut self, subject: MemberId, written: &[OwnTaint], taints: &[Taint]) {
        let real = self.seen.get(&subject).map_or(&[][..], |node| &node.taints);
        let withheld = &mut self.overlays.entry(subject).or_default().taints;
        withheld.retain(|(own, _)| !written.contains(own));
        // Only differences are kept, because nothing must hide a later change of the real taint.
        let effects = written.iter().map(|&own| (own, own.effect_in(taints)));
        withheld.extend(effects.filter(|(own, effect)| *effect != own.effect_in(real)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(version: &str) -> Node {
        Node {
            resource_version: version.into(),
            ..Node::default()
        }
    }

    #[test]
    fn lower_version_counts_once_after_a_restore_of_the_api_server() {
        let (subject, mut nodes) = (MemberId(1), Nodes::default());
        nodes.insert(subject, node("1000"));
        nodes.handle_restored_api();
        assert!(!nodes.is_outdated(subject, &node("10")));
        nodes.insert(subject, node("10"));
        assert!(nodes.is_outdated(subject, &node("9")));
    }

    #[test]
    fn answer_counts_unless_a_new_state_has_arrived_since_the_request() {
        let (subject, mut nodes) = (MemberId(1), Nodes::default());
        nodes.insert(subject, node("1000"));
        assert!(nodes.is_outdated(subject, &node("10")));
        nodes.start_reading(subject);
        nodes.end_reading(subject);
        assert!(
            !nodes.is_outdated(subject, &node("10")),
            "the API server was restored"
        );
        nodes.insert(subject, node("10"));
        nodes.start_reading(subject);
        nodes.insert(subject, node("12"));
        nodes.end_reading(subject);
        assert!(nodes.is_outdated(subject, &node("11")));
    }
}
