//! Sends refusal lists to all agents, some agents at a time. In a cluster of 5,000 hosts, all messages at once would keep
//! the real-time thread busy for longer than a slot, and fill the queue of its socket.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::caps::CapCounts;
use crate::identity::MemberId;
use crate::message::refusal_list::{ListKind, REFUSED_FOR, max_hosts};
use crate::message::{Message, RefusalList};
use crate::time::Instant;

/// Number of messages that are sent at once. It takes less than 1 ms to seal them.
const BATCH: usize = 128;

/// Time between two batches. 5,000 agents have one part of a list after 80 ms.
const PAUSE: Duration = Duration::from_millis(2);

/// The newest list of one dead host, and the agents that do not have it yet.
#[derive(Debug)]
struct OpenList {
    kind: ListKind,
    subject: MemberId,
    parts: Vec<RefusalList>,
    agents: Vec<MemberId>,
}

/// The lists that are being sent.
#[derive(Debug, Default)]
pub(super) struct RefusalListSender {
    /// In the order in which they are sent.
    open: Vec<OpenList>,
    /// The hosts whose lists the agents still have, and when the last one was started.
    refused: BTreeMap<ListKind, BTreeMap<MemberId, Instant>>,
    due_at: Instant,
    /// How often a list was cut, or left out.
    pub(super) caps: CapCounts,
}

impl RefusalListSender {
    /// Starts to send a list. It replaces the last one of its kind about the same host.
    pub(super) fn start(
        &mut self,
        (kind, subject): (ListKind, MemberId),
        parts: Vec<RefusalList>,
        agents: Vec<MemberId>,
        now: Instant,
    ) {
        let refused = self.refused.entry(kind).or_default();
        refused.retain(|_, at| now.since(*at) < REFUSED_FOR);
        let is_end = parts.iter().all(RefusalList::is_end);
        if is_end {
            // When a zone returns, the cap has left out most of these lists.
            if refused.remove(&subject).is_none() && kind.subject_is_alive() {
                return;
            }
        } else if refused.len() >= max_hosts(agents.len()) && !refused.contains_key(&subject) {
            return self.caps.note(kind.cap());
        } else {
            refused.insert(subject, now);
        }
        if self.open.is_empty() {
            self.due_at = self.due_at.max(now);
        }
        self.open
            .retain(|list| (list.kind, list.subject) != (kind, subject));
        let list = OpenList {
            kind,
            subject,
            parts,
            agents,
        };
        // Nothing may delay the end of refusals, and no redraw may delay a refusal.
        let place = self
            .open
            .partition_point(|open| open.kind < kind || (open.kind == kind && !is_end));
        self.open.insert(place, list);
    }

    /// When the next messages are due.
    pub(super) fn poll_timeout(&self) -> Instant {
        if self.open.is_empty() {
            Instant::NEVER
        } else {
            self.due_at
        }
    }

    /// Takes the messages that are due, each with its receiver.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(MemberId, Message)> {
        let mut messages = Vec::new();
        if self.poll_timeout() > now {
            return messages;
        }
        self.due_at = now + PAUSE;
        let is_silent = |agent| {
            let kinds = self.refused.iter().filter(|(kind, _)| kind.skips_subject());
            kinds
                .filter_map(|(_, hosts)| hosts.get(&agent))
                .any(|&at| now.since(at) < REFUSED_FOR)
        };
        for list in &mut self.open {
            while messages.len() < BATCH
                && let Some(agent) = list.agents.pop()
            {
                // The verdict may be mistaken, so an end goes to all.
                let parts = list
                    .parts
                    .iter()
                    .filter(|part| part.is_end() || !is_silent(agent));
                messages.extend(parts.map(|part| (agent, Message::RefusalList(part.clone()))));
            }
        }
        self.open.retain(|list| !list.agents.is_empty());
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::IncidentId;
    use crate::message::refusal_list::{RefusalScope, RefusedAddress};

    const START: Instant = Instant(1_000_000_000_000);

    fn agents(count: u64) -> Vec<MemberId> {
        (1..=count).map(MemberId).collect()
    }

    fn list(subject: u64, last: u8) -> Vec<RefusalList> {
        let refused = RefusedAddress::whole([10, 0, 0, last].into(), RefusalScope::New);
        RefusalList::split(ListKind::Reject, MemberId(subject), IncidentId(1), &[refused])
    }

    /// Sends everything, and returns the messages in their order.
    fn send_all(sender: &mut RefusalListSender) -> Vec<(MemberId, Message)> {
        let mut sent = Vec::new();
        while sender.poll_timeout() != Instant::NEVER {
            let messages = sender.take_due(sender.poll_timeout());
            assert!(messages.len() <= BATCH);
            sent.extend(messages);
        }
        sent
    }

    #[test]
    fn agents_get_the_list_in_batches_and_only_the_newest_one() {
        let mut sender = RefusalListSender::default();
        sender.start((ListKind::Reject, MemberId(9)), list(9, 1), agents(300), START);
        assert_eq!(sender.take_due(START).len(), BATCH);
        assert_eq!(sender.take_due(START), [], "the next batch is not due");
        sender.start((ListKind::Reject, MemberId(9)), list(9, 2), agents(300), START);
        let mut sent = send_all(&mut sender);
        sent.sort_by_key(|(agent, _)| *agent);
        let newest = Message::RefusalList(list(9, 2).remove(0));
        let expected = agents(300).into_iter().map(|agent| (agent, newest.clone()));
        assert!(sent.into_iter().eq(expected));
    }

    #[test]
    fn end_of_refusals_is_sent_first() {
        let mut sender = RefusalListSender::default();
        sender.start((ListKind::Reject, MemberId(8)), list(8, 1), agents(200), START);
        let end = RefusalList::split(ListKind::Reject, MemberId(9), IncidentId(1), &[]);
        sender.start((ListKind::Reject, MemberId(9)), end.clone(), agents(200), START);
        let sent = send_all(&mut sender);
        assert_eq!(sent.len(), 400);
        let end = end.first().cloned().map(Message::RefusalList);
        assert!(
            sent.iter()
                .take(200)
                .all(|(_, message)| Some(message) == end.as_ref())
        );
    }

    #[test]
    fn silent_host_gets_only_ends_until_it_is_back() {
        let mut sender = RefusalListSender::default();
        let mut receivers = |kind, subject, parts| {
            sender.start((kind, MemberId(subject)), parts, agents(3), START);
            Vec::from_iter(send_all(&mut sender).iter().map(|(agent, _)| agent.0))
        };
        let end = |kind, subject| RefusalList::split(kind, MemberId(subject), IncidentId(1), &[]);
        assert_eq!(receivers(ListKind::Redraw, 2, list(2, 1)), [3, 1]);
        assert_eq!(receivers(ListKind::Reject, 9, list(9, 1)), [3, 1]);
        for (kind, subject) in [(ListKind::Reject, 9), (ListKind::Redraw, 2)] {
            assert_eq!(receivers(kind, subject, end(kind, subject)), [3, 2, 1]);
        }
        assert_eq!(receivers(ListKind::Reject, 9, list(9, 1)), [3, 2, 1]);
    }

    #[test]
    fn number_of_refused_hosts_is_limited() {
        let mut sender = RefusalListSender::default();
        let count = 5_000;
        let start = |sender: &mut RefusalListSender, subject, at| {
            sender.start(
                (ListKind::Reject, MemberId(subject)),
                list(subject, 1),
                agents(count),
                at,
            );
            send_all(sender).len()
        };
        let sent = (1..=21).map(|subject| start(&mut sender, subject, START));
        assert_eq!(sent.filter(|sent| *sent == 5_000).count(), 20);
        assert_eq!(start(&mut sender, 7, START), 5_000, "a renewal");
        assert_eq!(
            start(&mut sender, 21, START + REFUSED_FOR),
            5_000,
            "there is room again"
        );
        assert_eq!(sender.caps.get(crate::caps::Cap::RejectedNodes), 1);
    }

    #[test]
    fn redraws_neither_replace_nor_delay_a_refusal() {
        let mut sender = RefusalListSender::default();
        let redraw = |sender: &mut RefusalListSender, subject| {
            let mut parts = list(subject, 1);
            parts.iter_mut().for_each(|part| part.kind = ListKind::Redraw);
            sender.start((ListKind::Redraw, MemberId(subject)), parts, agents(5_000), START);
        };
        (6_001..=6_020).for_each(|subject| redraw(&mut sender, subject));
        for subject in [6_020, 6_021] {
            sender.start(
                (ListKind::Reject, MemberId(subject)),
                list(subject, 1),
                agents(5_000),
                START,
            );
        }
        redraw(&mut sender, 6_020);
        let sent = send_all(&mut sender);
        let is_refusal = |(_, message): &&(_, Message)| matches!(message, Message::RefusalList(list) if list.kind == ListKind::Reject);
        assert_eq!(sent.iter().take_while(is_refusal).count(), 2 * 5_000);
        assert_eq!(sent.len(), 22 * 5_000);
    }
}
