//! The agent's part of the [pings to pods](crate::message::pod_ping). Stewards choose the pods, and weigh the results.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Agent, AgentCommand};
use crate::identity::MemberId;
use crate::message::{Message, PodAnswer, PodPing, PodPingResult};
use crate::pod_ranges::PodRanges;
use crate::time::Instant;

/// The shortest time between two requests about one subject, whatever the stewards ask.
const PAUSE: Duration = Duration::from_millis(250);

/// A request is forgotten after this time. Its result would say nothing about the present.
const LIFETIME: Duration = Duration::from_secs(2);

/// Maximum number of subjects within [`LIFETIME`]. An observer has eight on average.
const MAX_SUBJECTS: usize = 32;

/// The SYN whose end a request waits for.
#[derive(Clone, Copy, Debug)]
enum Stage {
    First,
    /// One lost packet must not look like a broken network. The host itself loses none, unless the pod is overloaded.
    Second,
    /// It comes last, so that a NetworkPolicy that has just arrived silences it too.
    Control,
    Done,
}

/// The pings that stewards have asked for.
#[derive(Debug, Default)]
pub(super) struct PodPings {
    ranges: PodRanges,
    /// The newest request about each subject, with the time of its arrival.
    requests: BTreeMap<MemberId, (PodPing, Stage, Instant)>,
}

impl PodPings {
    /// Returns whether the request is accepted.
    fn begin(&mut self, ping: PodPing, now: Instant) -> bool {
        self.requests.retain(|_, (_, _, at)| now.since(*at) < LIFETIME);
        let has_room = match self.requests.get(&ping.subject) {
            Some((_, _, at)) => now.since(*at) >= PAUSE,
            None => self.requests.len() < MAX_SUBJECTS,
        };
        let mut addresses = ping.control.iter().chain([&ping.pod]);
        let is_accepted = has_room && addresses.all(|address| self.ranges.covers(address.ip()));
        if is_accepted {
            self.requests.insert(ping.subject, (ping, Stage::First, now));
        }
        is_accepted
    }

    /// Handles the end of one SYN. None: no request waits for it.
    fn advance(
        &mut self,
        subject: MemberId,
        to: SocketAddr,
        is_answered: bool,
        now: Instant,
    ) -> Option<Next> {
        let (ping, stage, at) = self.requests.get_mut(&subject)?;
        let awaited = match stage {
            Stage::First | Stage::Second => ping.pod,
            Stage::Control => ping.control?,
            Stage::Done => return None,
        };
        if to != awaited || now.since(*at) >= LIFETIME {
            return None;
        }
        let pod = ping.pod;
        let report = |answer| (Stage::Done, Next::Report(PodPingResult { subject, pod, answer }));
        let (next_stage, next) = match (*stage, is_answered, ping.control) {
            (Stage::Control, true, _) => report(PodAnswer::OnlyControl),
            (_, true, _) => report(PodAnswer::Pod),
            (Stage::First, false, Some(_)) => (Stage::Second, Next::Ping(pod)),
            (Stage::Second, false, Some(control)) => (Stage::Control, Next::Ping(control)),
            (_, false, _) => report(PodAnswer::Nobody),
        };
        *stage = next_stage;
        Some(next)
    }
}

/// What follows a SYN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Ping(SocketAddr),
    Report(PodPingResult),
}

impl Agent {
    /// Lets this agent ping pods in these ranges too.
    pub fn set_pod_ranges(&mut self, ranges: PodRanges) {
        self.pod_pings.ranges = ranges;
    }

    pub(super) fn begin_pod_ping(&mut self, ping: PodPing, now: Instant) {
        if self.pod_pings.begin(ping, now) {
            let (subject, to) = (ping.subject, ping.pod);
            self.commands.push_back(AgentCommand::PingPod { subject, to });
        }
    }

    /// Handles the end of an [`AgentCommand::PingPod`].
    pub fn handle_pod_ping(&mut self, subject: MemberId, to: SocketAddr, is_answered: bool, now: Instant) {
        match self.pod_pings.advance(subject, to, is_answered, now) {
            Some(Next::Ping(to)) => self.commands.push_back(AgentCommand::PingPod { subject, to }),
            Some(Next::Report(result)) => self.send_to_stewards(&Message::PodPingResult(result), now),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const NOW: Instant = Instant(1_000_000_000_000);
    const SUBJECT: MemberId = MemberId(1);
    const POD: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 1)), 80);
    const CONTROL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 2, 1)), 80);
    const PING: PodPing = PodPing {
        subject: SUBJECT,
        pod: POD,
        control: Some(CONTROL),
    };

    /// The addresses that get a SYN, and the result, if the SYNs end like this.
    fn run(ping: PodPing, answers: &[bool]) -> (Vec<SocketAddr>, Option<PodAnswer>) {
        let (mut pings, mut sent, mut to) = (PodPings::default(), Vec::new(), POD);
        assert!(pings.begin(ping, NOW));
        for is_answered in answers {
            sent.push(to);
            match pings.advance(SUBJECT, to, *is_answered, NOW) {
                Some(Next::Ping(next)) => to = next,
                Some(Next::Report(result)) => return (sent, Some(result.answer)),
                None => break,
            }
        }
        (sent, None)
    }

    #[test]
    fn control_is_pinged_after_two_silent_pings() {
        assert_eq!(run(PING, &[true]), (vec![POD], Some(PodAnswer::Pod)));
        assert_eq!(run(PING, &[false, true]), (vec![POD; 2], Some(PodAnswer::Pod)));
        let all = vec![POD, POD, CONTROL];
        assert_eq!(
            run(PING, &[false, false, true]),
            (all.clone(), Some(PodAnswer::OnlyControl))
        );
        assert_eq!(run(PING, &[false; 3]), (all, Some(PodAnswer::Nobody)));
        let own = PodPing {
            control: None,
            ..PING
        };
        assert_eq!(run(own, &[false; 3]), (vec![POD], Some(PodAnswer::Nobody)));
    }

    #[test]
    fn late_and_foreign_answers_do_not_count() {
        let mut pings = PodPings::default();
        assert!(pings.begin(PING, NOW));
        assert_eq!(pings.advance(SUBJECT, CONTROL, true, NOW), None);
        assert_eq!(pings.advance(MemberId(2), POD, true, NOW), None);
        assert_eq!(pings.advance(SUBJECT, POD, false, NOW + LIFETIME), None);
    }

    #[test]
    fn pod_with_a_global_address_is_pinged_inside_the_ranges() -> Result<(), String> {
        let mut pings = PodPings {
            ranges: PodRanges::parse("192.0.2.0/25")?,
            ..PodPings::default()
        };
        let [inside, outside] = [1, 129].map(|last| SocketAddr::from(([192, 0, 2, last], 80)));
        assert!(!pings.begin(PodPing { pod: outside, ..PING }, NOW));
        assert!(pings.begin(PodPing { pod: inside, ..PING }, NOW));
        Ok(())
    }

    #[test]
    fn steward_cannot_use_the_agent_as_a_scanner() {
        let mut pings = PodPings::default();
        let public = SocketAddr::from(([192, 0, 2, 1], 80));
        assert!(!pings.begin(PodPing { pod: public, ..PING }, NOW));
        let control = Some(public);
        assert!(!pings.begin(PodPing { control, ..PING }, NOW));
        let requests = (1..100).map(|id| PodPing {
            subject: MemberId(id),
            ..PING
        });
        assert_eq!(
            requests.filter(|ping| pings.begin(*ping, NOW)).count(),
            MAX_SUBJECTS
        );
        assert!(!pings.begin(PING, NOW) && pings.begin(PING, NOW + PAUSE));
    }
}
