//! A node learns from a silence only if the same boot has survived it.

use super::{JudgeHarness, OTHERS, ms};
use crate::identity::BootId;
use crate::message::{Heartbeat, Message, Report};

/// Member 0 is dead for 0.5 s, and then its observers hear one of its probes.
fn probe_after_a_death() -> JudgeHarness {
    let mut harness = JudgeHarness::new(9);
    let echo = harness.now;
    harness.crash(0, echo + 500);
    assert!(harness.died(0));
    for observer in OTHERS {
        let report = Report {
            sign: Some(ms(1)),
            ..harness.report(0, echo, harness.now - 300, harness.now - 6)
        };
        harness.send(observer, Message::Report(report));
    }
    harness
}

/// A probe does not name the boot of its sender, so observers report it for the boot that they heard last.
#[test]
fn first_probe_of_a_new_boot_ends_no_silence() {
    let mut harness = probe_after_a_death();
    harness.run_to(harness.now + 20);
    let heartbeat = Heartbeat {
        boot: BootId(4_711),
        ..harness.heartbeat_of(0)
    };
    harness.incarnations.insert(0, 6);
    harness.send(0, Message::Heartbeat(heartbeat));
    harness.run_to(harness.now + 2_000);
    assert_eq!(harness.judge.take_silences(), []);
}

#[test]
fn silence_that_a_probe_has_ended_counts_with_the_next_echo() {
    let mut harness = probe_after_a_death();
    harness.seen.insert(0);
    harness.run_to(harness.now + 1_000);
    let lengths = Vec::from_iter(harness.judge.take_silences().iter().map(|silence| silence.length));
    assert!(
        matches!(lengths[..], [length] if (ms(470)..=ms(500)).contains(&length)),
        "{lengths:?}"
    );
}
