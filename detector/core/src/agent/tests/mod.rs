//! Tests of what the agent sends, and of how it answers.

#![expect(clippy::indexing_slicing, reason = "a test with a wrong assumption may panic")]

mod drill;
mod gossip;
mod harness;

use std::net::SocketAddr;

use detector_common::packet::health;

use super::{AgentCommand, AgentRoster};
use crate::canary::{ReceivePathState, TURN};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::message::refusal_list::ListKind;
use crate::message::{ConfirmRequest, Goodbye, GoodbyeReason, Hint, Message, RefusalList};
use crate::profile::{ALIVE_REPEAT, CONTROL_ANSWER, HEARTBEAT_INTERVAL, OUTAGE_TTL};
use crate::rings::Rings;
use crate::roster::Roster;

use harness::{AgentHarness, BOOT, PORT, at, member, ms, octet, pairs, roster, steward};

#[test]
fn agent_sends_heartbeats_each_second_and_on_health_changes() {
    let mut harness = AgentHarness::new(3, &[2, 3]);
    harness.received.clear();
    harness.run(HEARTBEAT_INTERVAL * 3);
    for node in [2, 3] {
        assert_eq!(harness.heartbeats(steward(node).id), 3);
    }
    harness.received.clear();
    harness.agent.handle_health(health::KUBELET_DOWN, harness.now);
    while harness.exchange() {}
    let heartbeats = harness.received.iter().filter_map(|(_, message)| match message {
        Message::Heartbeat(heartbeat) => Some((heartbeat.boot, heartbeat.health)),
        _ => None,
    });
    assert_eq!(heartbeats.collect::<Vec<_>>(), [(BOOT, health::KUBELET_DOWN); 2]);
    assert!(
        harness
            .commands
            .contains(&AgentCommand::Health(health::KUBELET_DOWN))
    );
    harness.received.clear();
    harness.agent.handle_health(health::KUBELET_DOWN, harness.now);
    while harness.exchange() {}
    assert!(harness.received.is_empty(), "the health did not change");
}

#[test]
fn agent_sends_extra_heartbeats_while_its_receive_path_stalls() {
    let mut harness = AgentHarness::new(3, &[2]);
    let stalled = ReceivePathState {
        proven: harness.now,
        oldest: harness.now,
        ..ReceivePathState::CLEAR
    };
    let count_heartbeats = |harness: &mut AgentHarness, state: ReceivePathState| {
        harness.received.clear();
        for _ in 0..50 {
            harness.agent.handle_receive_path(state, harness.now);
            harness.run(TURN);
        }
        harness.heartbeats(steward(2).id)
    };
    assert!(count_heartbeats(&mut harness, ReceivePathState::CLEAR) <= 2);
    assert!((20..=36).contains(&count_heartbeats(&mut harness, stalled)));
    harness.agent.handle_health(health::MAY_STALL, harness.now);
    while harness.exchange() {}
    assert!(
        (1..=2).contains(&count_heartbeats(&mut harness, stalled)),
        "the window of this host is longer"
    );
    let over = ReceivePathState {
        late_at: harness.now,
        worst: ms(1_234),
        ..ReceivePathState::CLEAR
    };
    assert!(count_heartbeats(&mut harness, over) <= 2);
    let word = health::word(health::MAY_STALL, 1_234);
    assert!(
        harness.commands.contains(&AgentCommand::Health(word)),
        "echoes report the length of the stall"
    );
    harness.agent.handle_goodbye(GoodbyeReason::Reboot, harness.now);
    assert_eq!(
        count_heartbeats(&mut harness, stalled),
        0,
        "a heartbeat would revoke the goodbye"
    );
}

#[test]
fn kernel_gets_the_keys_of_all_members_when_they_change() {
    let mut harness = AgentHarness::new(12, &[2]);
    let keys = |harness: &AgentHarness| {
        let peers = harness.commands.iter().filter_map(|command| match command {
            AgentCommand::Peers(keys) => Some(keys.clone()),
            _ => None,
        });
        peers.collect::<Vec<_>>()
    };
    let expected: Vec<u64> = {
        let mut ids: Vec<u64> = (2..=12).map(|node| member(node).0).collect();
        ids.sort_unstable();
        ids
    };
    assert_eq!(keys(&harness).len(), 1);
    assert_eq!(keys(&harness)[0].keys().copied().collect::<Vec<_>>(), expected);
    let same = roster(12, &[2]);
    harness
        .agent
        .handle_roster(&same, &pairs(member(1), &same), harness.now);
    while harness.exchange() {}
    assert_eq!(keys(&harness).len(), 1, "an unchanged roster changes no keys");
    let fewer = roster(11, &[2]);
    harness
        .agent
        .handle_roster(&fewer, &pairs(member(1), &fewer), harness.now);
    while harness.exchange() {}
    assert_eq!(keys(&harness)[1].len(), 10);
}

#[test]
fn only_stewards_may_confirm_and_only_members_may_hint() {
    let mut harness = AgentHarness::new(3, &[2]);
    let request = Message::Confirm(ConfirmRequest {
        subject: MemberId(99),
        boot: BOOT,
        nonce: 4,
    });
    let hint = Message::Hint(Hint {
        subject: member(3),
        boot: BootId(3),
        incident: IncidentId(1),
    });
    harness.received.clear();
    harness.send(at(2), &request);
    harness.send(steward(2).address, &hint);
    assert_eq!(
        harness.agent.status(harness.now, &harness.tables).control["misdirected"],
        2
    );
    assert_eq!(harness.received, []);
    harness.send(steward(2).address, &request);
    harness.send(steward(2).address, &Message::Ping(7));
    let answers: Vec<_> = harness.received.drain(..).collect();
    assert!(matches!(&answers[0], (_, Message::Report(report)) if report.nonce == 4));
    assert_eq!(answers[1], (steward(2).id, Message::Pong(7)));
    harness.send(at(2), &hint);
    harness.run(ms(50));
    let reports = harness
        .received
        .iter()
        .filter(|(_, message)| matches!(message, Message::Report(_)));
    assert!(reports.count() >= 2, "the agent answers a hint with reports");
}

#[test]
fn ping_of_an_observer_is_answered_but_is_no_sign_of_life() {
    let mut harness = AgentHarness::new(3, &[2]);
    let heard =
        |harness: &AgentHarness| harness.agent.status(harness.now, &harness.tables).subjects[0].heard_ms;
    harness.received.clear();
    for number in [6, 7] {
        harness.send(at(2), &Message::Ping(number));
        harness.send(at(2), &Message::Pong(number));
    }
    assert_eq!(harness.received, [(member(2), Message::Pong(6))]);
    assert_eq!(heard(&harness), None, "neither message is a sign of life");
    harness.run(CONTROL_ANSWER);
    harness.received.clear();
    harness.send(at(2), &Message::Ping(8));
    assert_eq!(harness.received, [(member(2), Message::Pong(8))]);
}

#[test]
fn ping_of_a_member_that_is_no_observer_is_not_answered() {
    let mut harness = AgentHarness::new(60, &[2]);
    let rings = Rings::new(&roster(60, &[2]));
    let observers = rings.observers(member(1));
    let peer = (2..=60).find(|node| {
        let has_channel = harness.agent.control.peers().any(|peer| peer == member(*node));
        has_channel && !observers.contains(&member(*node))
    });
    harness.received.clear();
    harness.send(at(peer.unwrap()), &Message::Ping(6));
    assert_eq!(harness.received, []);
    let status = harness.agent.status(harness.now, &harness.tables);
    assert_eq!(status.control["misdirected"], 1);
}

#[test]
fn goodbye_is_repeated_until_acknowledged_and_not_revoked() {
    let mut harness = AgentHarness::new(3, &[2, 3]);
    harness.received.clear();
    harness.agent.handle_goodbye(GoodbyeReason::Reboot, harness.now);
    assert!(harness.agent.is_goodbye_pending());
    // The first datagrams are lost.
    while harness.agent.poll_command().is_some() {}
    harness.run(ms(40));
    assert!(!harness.agent.is_goodbye_pending(), "acknowledged");
    let goodbye = Message::Goodbye(Goodbye {
        boot: BOOT,
        reason: GoodbyeReason::Reboot,
    });
    for node in [2, 3] {
        assert!(harness.received.contains(&(steward(node).id, goodbye.clone())));
    }
    harness.received.clear();
    harness.agent.handle_health(health::KUBELET_DOWN, harness.now);
    harness.run(HEARTBEAT_INTERVAL * 2);
    assert_eq!(harness.heartbeats(steward(2).id), 0);
    assert!(
        harness
            .commands
            .contains(&AgentCommand::Health(health::KUBELET_DOWN | health::LEAVING))
    );
}

#[test]
fn link_goes_down_only_after_the_stewards_know() {
    let mut harness = AgentHarness::new(3, &[2, 3]);
    harness.received.clear();
    harness.agent.plan_outage(harness.now);
    assert!(!harness.commands.contains(&AgentCommand::AllowOutage));
    harness.run(ms(200));
    let announcement = Message::Goodbye(Goodbye {
        boot: BOOT,
        reason: GoodbyeReason::Outage { ttl: OUTAGE_TTL },
    });
    for node in [2, 3] {
        assert!(
            harness
                .received
                .contains(&(steward(node).id, announcement.clone()))
        );
    }
    assert!(harness.commands.contains(&AgentCommand::AllowOutage));
    harness.run(HEARTBEAT_INTERVAL * 2);
    assert_eq!(
        harness.heartbeats(steward(2).id),
        0,
        "a heartbeat would revoke it"
    );
    harness.agent.end_outage(harness.now);
    harness.run(ms(20));
    assert_eq!(harness.heartbeats(steward(2).id), 1);
}

#[test]
fn new_steward_learns_of_a_planned_outage_before_it_begins() {
    let mut harness = AgentHarness::new(3, &[2, 3]);
    let list = |harness: &mut AgentHarness, stewards: &[u8]| {
        let roster = roster(3, stewards);
        let pairs = pairs(member(1), &roster);
        harness.agent.handle_roster(&roster, &pairs, harness.now);
    };
    list(&mut harness, &[2]);
    harness.agent.plan_outage(harness.now);
    harness.received.clear();
    list(&mut harness, &[2, 3]);
    harness.run(ms(200));
    let has_told = harness
        .received
        .iter()
        .any(|(from, message)| *from == steward(3).id && matches!(message, Message::Goodbye(_)));
    assert!(has_told && harness.commands.contains(&AgentCommand::AllowOutage));
}

#[test]
fn outage_without_an_end_is_revoked() {
    let mut harness = AgentHarness::new(3, &[2]);
    harness.agent.plan_outage(harness.now);
    harness.run(OUTAGE_TTL + ms(100));
    harness.received.clear();
    harness.run(HEARTBEAT_INTERVAL * 2);
    assert_eq!(harness.heartbeats(steward(2).id), 2);
}

#[test]
fn end_of_an_outage_does_not_revoke_a_shutdown() {
    let mut harness = AgentHarness::new(3, &[2]);
    harness.agent.plan_outage(harness.now);
    harness.agent.handle_goodbye(GoodbyeReason::Reboot, harness.now);
    harness.received.clear();
    harness.agent.end_outage(harness.now);
    harness.run(HEARTBEAT_INTERVAL * 2);
    assert_eq!(harness.heartbeats(steward(2).id), 0);
}

#[test]
fn only_a_shutdown_sets_the_leaving_bit_in_the_kernel() {
    let mut harness = AgentHarness::new(3, &[2]);
    harness
        .agent
        .handle_goodbye(GoodbyeReason::Restart { ttl: ms(30_000) }, harness.now);
    harness.agent.handle_goodbye(GoodbyeReason::Left, harness.now);
    while harness.exchange() {}
    let is_health = |command: &&AgentCommand| matches!(command, AgentCommand::Health(_));
    assert_eq!(harness.commands.iter().filter(is_health).count(), 0);
}

#[test]
fn agent_announces_that_it_lives_when_no_probes_arrive() {
    let mut harness = AgentHarness::new(5, &[2]);
    harness.run(ms(500));
    assert_eq!(harness.alive_announcements(), 0, "no probe ever arrived");
    for node in [2, 3] {
        harness.heard_from(node);
    }
    harness.run(ms(500));
    assert_eq!(
        harness.alive_announcements(),
        0,
        "two of four observers are no quorum"
    );
    harness.heard_from(4);
    harness.run(ms(75));
    assert_eq!(harness.alive_announcements(), 0, "the limit is four slots");
    harness.run(ms(10));
    assert_eq!(harness.alive_announcements(), 1);
    harness.run(ALIVE_REPEAT - ms(100));
    assert_eq!(harness.alive_announcements(), 1, "limited");
    harness.run(ms(200));
    assert_eq!(
        harness.alive_announcements(),
        2,
        "the announcement is repeated before it expires"
    );
    harness.heard_from(5);
    harness.run(ms(150));
    assert_eq!(
        harness.alive_announcements(),
        3,
        "a new isolation is announced at once"
    );
}

#[test]
fn probes_that_come_and_go_cause_no_flood_of_announcements() {
    let mut harness = AgentHarness::new(5, &[2]);
    for _ in 0..100 {
        for node in [2, 3, 4] {
            harness.heard_from(node);
        }
        harness.run(ms(200));
    }
    assert_eq!(
        harness.alive_announcements(),
        12,
        "three at once, then one in 2 s"
    );
}

#[test]
fn agent_finds_all_others_at_their_new_addresses() {
    let mut harness = AgentHarness::new(3, &[2]);
    let moved = |address: SocketAddr| SocketAddr::from(([10, 9, 0, octet(address)], address.port()));
    let mut roster = roster(3, &[2]);
    for member in roster.members.values_mut() {
        member.addresses = vec![moved(member.socket(PORT).unwrap()).ip()];
    }
    for steward in &mut roster.stewards {
        steward.address = moved(steward.address);
    }
    let others = std::mem::take(&mut harness.others);
    harness.others = others
        .into_iter()
        .map(|(address, control)| (moved(address), control))
        .collect();
    harness.received.clear();
    harness.run(HEARTBEAT_INTERVAL * 2);
    assert_eq!(harness.received, [], "nobody is at the old addresses any more");
    harness.commands.clear();
    harness
        .agent
        .handle_roster(&roster, &pairs(member(1), &roster), harness.now);
    harness.run(HEARTBEAT_INTERVAL);
    assert_eq!(harness.heartbeats(steward(2).id), 2);
    let probed = harness.commands.iter().filter_map(|command| match command {
        AgentCommand::Probe { to, .. } => Some(*to),
        _ => None,
    });
    let probed: std::collections::BTreeSet<SocketAddr> = probed.collect();
    assert_eq!(probed, [at(2), at(3)].map(moved).into());
}

#[test]
fn steward_on_this_host_does_not_prove_the_receive_path() {
    let own = member(1);
    let hosts = |roster: &Roster| {
        let agent_roster = AgentRoster::new(own, PORT, roster, &Rings::new(roster), &pairs(own, roster));
        agent_roster
            .stewards
            .iter()
            .map(|steward| steward.host)
            .collect::<Vec<_>>()
    };
    let mut roster = roster(3, &[1, 2]);
    assert_eq!(hosts(&roster), [None, Some(member(2))]);
    // First the Node names are wrong, but the addresses are known. Then one address is a loopback, and the
    // other one is unknown.
    roster.stewards[0].node = "elsewhere".to_owned();
    roster.stewards[1].node = "elsewhere".to_owned();
    assert_eq!(hosts(&roster), [None, Some(member(2))]);
    roster.stewards[0].address = SocketAddr::from(([127, 0, 0, 1], 1));
    roster.stewards[1].address = SocketAddr::from(([10, 9, 9, 9], 1));
    assert_eq!(hosts(&roster), [None, Some(roster.stewards[1].id)]);
}

#[test]
fn channels_exist_only_to_stewards_subjects_and_observers() {
    let own = member(1);
    let roster = roster(60, &[2, 3]);
    let rings = Rings::new(&roster);
    let agent_roster = AgentRoster::new(own, PORT, &roster, &rings, &pairs(own, &roster));
    let peers: std::collections::BTreeSet<MemberId> = rings
        .subjects(own)
        .iter()
        .flat_map(|subject| rings.observers(*subject))
        .chain(rings.subjects(own))
        .chain(rings.observers(own))
        .copied()
        .filter(|id| *id != own)
        .chain([steward(2).id, steward(3).id])
        .collect();
    assert_eq!(
        agent_roster
            .channels
            .keys()
            .copied()
            .collect::<std::collections::BTreeSet<_>>(),
        peers
    );
    assert_eq!(agent_roster.keys.len(), 59);
    assert_eq!(agent_roster.own_observers, rings.observers(own));
}

#[test]
fn status_has_the_documented_json_form() {
    let mut harness = AgentHarness::new(3, &[2]);
    harness.send(steward(2).address, &Message::Ping(1));
    let status = serde_json::to_value(harness.agent.status(harness.now, &harness.tables)).unwrap();
    assert_eq!(status["boot"], "000000000000004d");
    assert_eq!(status["subjects"].as_array().unwrap().len(), 2);
    assert_eq!(status["subjects"][0]["ability"], "never_heard");
    assert_eq!(status["stewards"][0]["connected"], true);
    assert_eq!(status["stewards"][0]["heard_ms"], 0.0);
    assert_eq!(status["control"]["refused_tag"], 0);
}

#[test]
fn agent_describes_its_links_for_operators() {
    let mut harness = AgentHarness::new(3, &[2]);
    harness.agent.set_echo_mode("tcx");
    harness.received.clear();
    harness.run(ms(25_000));
    let infos = harness.received.iter().filter_map(|(_, message)| match message {
        Message::AgentInfo(info) => Some(info),
        _ => None,
    });
    let infos: Vec<_> = infos.collect();
    assert_eq!(infos.len(), 3);
    assert_eq!((infos[0].echo_mode.as_str(), infos[0].links.len()), ("tcx", 2));
}

#[test]
fn host_refuses_no_connections_to_its_own_pods() {
    let mut harness = AgentHarness::new(3, &[2]);
    for (kind, dead) in [
        (ListKind::Reject, 1),
        (ListKind::Reject, 3),
        (ListKind::Surplus, 1),
    ] {
        let list = RefusalList {
            kind,
            subject: member(dead),
            incident: IncidentId(1),
            part: 0,
            parts: 1,
            addresses: Vec::new(),
        };
        harness.send(steward(2).address, &Message::RefusalList(list));
    }
    let lists = harness.commands.iter().filter_map(|command| match command {
        AgentCommand::RefuseConnections { list, .. } => Some((list.kind, list.subject)),
        _ => None,
    });
    assert_eq!(
        lists.collect::<Vec<_>>(),
        [(ListKind::Reject, member(3)), (ListKind::Surplus, member(1))]
    );
    let provocations = harness
        .commands
        .iter()
        .filter(|command| matches!(command, AgentCommand::ProvokeOwnPods));
    assert_eq!(provocations.count(), 1, "its own rejection has ended");
}
