//! The lists of addresses for which agents reject connections or redraw. Each is sent when it changes.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use crate::model::api::Command;
use crate::model::incident::Step;
use crate::model::task::{Incident, RuleId};
use crate::write::queue::Queue;
use detector_core::identity::MemberId;
use detector_core::judge::JudgeRequest;
use detector_core::message::refusal_list::{ListKind, RENEWAL, RefusalScope, RefusedAddress};
use detector_core::time::Instant;

/// A list as a rule wants it. One without addresses ends the last one.
#[derive(Clone, Debug)]
pub(crate) struct AgentList {
    pub(crate) kind: ListKind,
    pub(crate) incident: Incident,
    pub(crate) addresses: Vec<RefusedAddress>,
    /// Whether the agents get it. Otherwise it is only recorded.
    pub(crate) is_sent: bool,
}

/// What the agents were told.
#[derive(Debug, Default)]
pub(crate) struct AgentLists {
    /// The last list of each kind about each node, and when it must be renewed.
    lists: BTreeMap<(MemberId, ListKind), (AgentList, Instant)>,
    /// The part of each rule in the lists of surplus pods.
    surplus: BTreeMap<(MemberId, RuleId), Vec<RefusedAddress>>,
}

impl AgentLists {
    /// Adds the surplus pods that other rules list for this node, because agents keep only one such list from each steward.
    pub(crate) fn join_surplus(
        &mut self,
        key: (MemberId, RuleId),
        own: Vec<RefusedAddress>,
    ) -> Vec<RefusedAddress> {
        self.surplus.insert(key, own);
        self.surplus.retain(|_, part| !part.is_empty());
        let parts = self.surplus.iter().filter(|((member, _), _)| *member == key.0);
        parts.flat_map(|(_, part)| part).copied().collect()
    }

    /// Sends a list if that is due, and returns when it is again.
    pub(crate) fn set(&mut self, mut list: AgentList, queue: &mut Queue, now: Instant) -> Instant {
        // Agents would discard the whole message, for example for an EndpointSlice with the port 0.
        list.addresses.retain(|entry| list.kind.allows(*entry));
        let key @ (subject, kind) = (list.incident.subject, list.kind);
        let (has_changed, was_sent, renew_at) = match self.lists.get(&key) {
            Some((old, at)) => (
                old.addresses != list.addresses || old.is_sent != list.is_sent,
                old.is_sent,
                *at,
            ),
            None => (!list.addresses.is_empty(), false, Instant::NEVER),
        };
        if !has_changed && now < renew_at {
            return renew_at;
        }
        let addresses = if list.is_sent {
            list.addresses.clone()
        } else {
            Vec::new()
        };
        let is_renewed = kind.is_renewed() && !addresses.is_empty();
        let (incident, enforced) = (list.incident.clone(), list.is_sent);
        let before = self.summary(subject, enforced);
        let mut send = |kind, addresses| {
            let request = JudgeRequest::SendRefusalList {
                kind,
                subject,
                incident: incident.id,
                addresses,
            };
            queue.commands.push_back(Command::Ask(request));
        };
        // An end can also take back the lists of other stewards, so only a list that was sent gets one.
        let is_end = was_sent && addresses.is_empty();
        if is_end || !addresses.is_empty() {
            send(kind, addresses);
        }
        // Agents end all resets together with the rejections. Nothing else takes back those of a steward that has died.
        if kind == ListKind::Reject && (is_end || list.addresses.is_empty()) {
            let resets = self.lists.remove(&(subject, ListKind::Reset));
            if resets.is_some_and(|(resets, _)| resets.is_sent) {
                send(ListKind::Reset, Vec::new());
            }
        } else if kind == ListKind::Reset && is_end && !self.lists.contains_key(&(subject, ListKind::Reject))
        {
            send(ListKind::Reject, Vec::new());
        }
        let renew_at = if is_renewed { now + RENEWAL } else { Instant::NEVER };
        if list.addresses.is_empty() {
            self.lists.remove(&key);
        } else {
            self.lists.insert(key, (list, renew_at));
        }
        let step = self.summary(subject, enforced);
        if step != before || (has_changed && kind == ListKind::Reject) {
            queue.record(&incident, step, now);
        }
        renew_at
    }

    /// The record of all that is rejected or reset on a node.
    fn summary(&self, subject: MemberId, enforced: bool) -> Step {
        let entries = |kind| {
            self.lists
                .get(&(subject, kind))
                .into_iter()
                .flat_map(|(list, _)| &list.addresses)
        };
        let ended = |kind| {
            entries(kind)
                .filter(|entry| entry.scope == RefusalScope::All)
                .count()
        };
        Step::Connections {
            refused: entries(ListKind::Reject).count(),
            ended: ended(ListKind::Reject),
            ports: NonZeroUsize::new(ended(ListKind::Reset) + ended(ListKind::ApiServer)),
            enforced,
        }
    }

    /// The lists that the agents have.
    pub(crate) fn sent(&self) -> impl Iterator<Item = &AgentList> {
        self.lists
            .values()
            .map(|(list, _)| list)
            .filter(|list| list.is_sent)
    }

    /// Forgets the lists about a death. Agents drop them by themselves.
    pub(crate) fn forget_death(&mut self, member: MemberId) {
        self.lists
            .retain(|&(subject, kind), _| subject != member || kind.subject_is_alive());
    }
}
