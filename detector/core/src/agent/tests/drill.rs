//! Tests of the silence that an operator asks for.

use super::harness::{AgentHarness, at, ms, steward};
use crate::agent::AgentCommand;
use crate::message::{Drill, GoodbyeReason, Message};

#[test]
fn agent_is_silent_during_a_drill() {
    let mut harness = AgentHarness::new(3, &[2]);
    let drill = |id| {
        Message::Drill(Drill {
            id,
            length: ms(3_000),
        })
    };
    harness.run(ms(1_000));
    harness.send(at(2), &drill(6));
    assert!(!harness.agent.drill.is_silent(), "only a steward may ask for it");
    harness.send(steward(2).address, &drill(7));
    let keys = |harness: &AgentHarness| {
        let mut commands = harness.commands.iter().rev();
        commands.find_map(|command| match command {
            AgentCommand::Peers(keys) => Some(keys.len()),
            _ => None,
        })
    };
    assert_eq!(keys(&harness), Some(0), "the kernel answers nobody");
    harness.received.clear();
    harness.commands.clear();
    harness.run(ms(2_990));
    assert!(harness.received.is_empty(), "{:?}", harness.received);
    let is_sent = |command: &AgentCommand| {
        matches!(
            command,
            AgentCommand::Probe { .. } | AgentCommand::AnnounceAlive(_)
        )
    };
    assert!(!harness.commands.iter().any(is_sent));
    harness.run(ms(20));
    assert_eq!(keys(&harness), Some(2));
    assert!(
        harness.heartbeats(steward(2).id) > 0,
        "it says at once that it lives"
    );
    harness.send(steward(2).address, &drill(8));
    assert!(
        !harness.agent.drill.is_silent(),
        "the next drill must wait for a minute"
    );
}

#[test]
fn goodbye_ends_a_drill() {
    let mut harness = AgentHarness::new(3, &[2]);
    let drill = Drill {
        id: 7,
        length: ms(20_000),
    };
    harness.send(steward(2).address, &Message::Drill(drill));
    harness.received.clear();
    harness.agent.handle_goodbye(GoodbyeReason::Reboot, harness.now);
    harness.run(ms(100));
    let goodbyes = harness
        .received
        .iter()
        .filter(|(_, message)| matches!(message, Message::Goodbye(_)));
    assert_eq!(goodbyes.count(), 1);
}
