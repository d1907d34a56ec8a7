//! Metrics of an agent. Each scrape takes them from a new status of the agent.

use std::collections::BTreeMap;

use detector_core::caps::{Cap, CapCounts};
use detector_core::identity::MemberId;
use detector_core::observer::SubjectStatus;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::table::{
    CAPS, CLOSED_PORTS, ECHO, KEY_ALARM, LONGEST_STALL, MEMBERS, PROBE_LOSS, REDRAW_OVERLOADS, REDRAWS,
    ROUND_TRIP, STALLS,
};
use super::{encode, gauges, register_version};
use crate::realtime::agent::AgentSnapshot;
use crate::refusals::RedrawStatus;

/// The metrics of an agent as text. `names` holds the name of each subject, and `echo_mode` is the part that answers
/// probes.
#[must_use]
pub fn text(
    snapshot: &AgentSnapshot,
    names: &BTreeMap<MemberId, String>,
    echo_mode: &str,
    has_key_alarm: bool,
    redraws: &RedrawStatus,
    caps: &CapCounts,
) -> String {
    let agent = &snapshot.agent;
    let name = |subject: &SubjectStatus| {
        let name = names.get(&subject.subject);
        name.cloned().unwrap_or_else(|| subject.subject.to_string())
    };
    let round_trips = agent.subjects.iter().filter_map(|subject| {
        let seconds = subject.rtt_ms? / 1_000.0;
        Some((ROUND_TRIP.labels([&name(subject)]), seconds))
    });
    // Before the first echo, the loss rate is only an assumption.
    let measured = agent.subjects.iter().filter(|subject| subject.rtt_ms.is_some());
    let losses = measured.map(|subject| (PROBE_LOSS.labels([&name(subject)]), subject.loss));

    let mut registry = Registry::default();
    register_version(&mut registry, "agent");
    MEMBERS.register(&mut registry, ConstGauge::new(agent.members));
    ECHO.register(&mut registry, gauges([(ECHO.labels([echo_mode]), 1.0)]));
    ROUND_TRIP.register(&mut registry, gauges(round_trips));
    PROBE_LOSS.register(&mut registry, gauges(losses));
    STALLS.register(&mut registry, ConstCounter::new(agent.observer.starved));
    LONGEST_STALL.register(&mut registry, ConstGauge::new(agent.stall_ms / 1_000.0));
    CLOSED_PORTS.register(&mut registry, ConstGauge::new(agent.control_lost.len()));
    KEY_ALARM.register(&mut registry, ConstGauge::new(u32::from(has_key_alarm)));
    let results = Family::<_, Counter>::default();
    for (result, count) in [
        ("redrawn", redraws.redrawn),
        ("exhausted", redraws.exhausted),
        ("failed", redraws.failed),
    ] {
        results.get_or_create(&REDRAWS.labels([result])).inc_by(count);
    }
    REDRAWS.register(&mut registry, results);
    REDRAW_OVERLOADS.register(&mut registry, ConstCounter::new(redraws.overloads));
    let capped = Family::<_, Counter>::default();
    for cap in Cap::OF_AGENTS {
        capped
            .get_or_create(&CAPS.labels([cap.name()]))
            .inc_by(caps.get(cap));
    }
    CAPS.register(&mut registry, capped);
    encode(&registry)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use detector_common::state::PeerState;
    use detector_core::agent::{Agent, AgentRoster};
    use detector_core::identity::{BootId, MemberId};
    use detector_core::keys::PairSecret;
    use detector_core::peer_states::PeerStates;
    use detector_core::profile::Profile;
    use detector_core::rings::Rings;
    use detector_core::roster::{Member, PublicKey, Roster};
    use detector_core::time::Instant;

    use super::{Cap, CapCounts, RedrawStatus, text};
    use crate::cli::raw::Role;
    use crate::metrics::tests::{assert_documented, assert_sample};
    use crate::realtime::agent::AgentSnapshot;

    struct NoEchoes;

    impl PeerStates for NoEchoes {
        fn state(&self, _: MemberId) -> Option<PeerState> {
            None
        }
    }

    fn member(number: u8) -> (MemberId, Member) {
        let member = Member {
            name: format!("n{number}"),
            uid: format!("uid-{number}"),
            addresses: vec![[10, 0, 0, number].into()],
            zone: String::new(),
            key: Some(PublicKey([number; 32])),
            control_plane: false,
            leaving: false,
        };
        (MemberId(u64::from(number)), member)
    }

    /// A snapshot of the agent on `n1`, which observes `n2` and `n3`.
    fn snapshot() -> AgentSnapshot {
        let (own, now) = (MemberId(1), Instant(1_000_000_000_000));
        let roster = Roster {
            members: [1, 2, 3].map(member).into(),
            stewards: Vec::new(),
        };
        let pairs = [2, 3].map(|id| (MemberId(id), PairSecret([7; 32]))).into();
        let mut agent = Agent::new(own, BootId(1), 5, 273, Profile::LAN, now);
        let roster = AgentRoster::new(own, 273, &roster, &Rings::new(&roster), &pairs);
        agent.handle_agent_roster(roster, now);
        AgentSnapshot {
            scheduling: String::new(),
            packets: BTreeMap::new(),
            socket_errors: 0,
            socket_fault: None,
            agent: agent.status(now, &NoEchoes),
            gossip: agent.gossip_snapshot(now),
        }
    }

    #[test]
    fn status_becomes_metrics_in_base_units() {
        let mut snapshot = snapshot();
        snapshot.agent.stall_ms = 250.0;
        snapshot.agent.observer.starved = 4;
        snapshot.agent.control_lost = vec![MemberId(3)];
        let n2 = snapshot.agent.subjects.first_mut().unwrap();
        assert_eq!(n2.subject, MemberId(2));
        (n2.rtt_ms, n2.loss) = (Some(0.5), 0.125);
        let names = BTreeMap::from([(MemberId(2), "n2".to_owned()), (MemberId(3), "n3".to_owned())]);
        let redraws = RedrawStatus {
            redrawn: 7,
            overloads: 2,
            ..RedrawStatus::default()
        };
        let mut caps = CapCounts::default();
        caps.note(Cap::AgentAddresses);
        let text = text(&snapshot, &names, "tcx", true, &redraws, &caps);
        for line in [
            "members 3",
            "echo_info{mode=\"tcx\"} 1.0",
            "round_trip_seconds{node=\"n2\"} 0.0005",
            "probe_loss_ratio{node=\"n2\"} 0.125",
            "receive_stalls_total 4",
            "longest_receive_stall_seconds 0.25",
            "unreachable_agents 1",
            "key_alarm 1",
            "redraws_total{result=\"redrawn\"} 7",
            "redraw_overloads_total 2",
            "capped_total{cap=\"agent_addresses\"} 1",
        ] {
            let line = format!("\nnode_failure_detector_{line}\n");
            assert!(text.contains(&line), "{line}{text}");
        }
        assert!(!text.contains("n3"), "nothing was measured there: {text}");
        assert_documented(&text, Role::Agent);
        assert_sample(&text, "agent");
    }
}
