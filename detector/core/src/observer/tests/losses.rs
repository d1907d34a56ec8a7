//! A probe is no loss if its echo arrived, or if it never left the host.

use detector_common::state::{ARRIVALS, Arrival};

use crate::time::nanos;

use super::harness::{ObserverHarness, id, ms};

#[test]
fn echo_that_arrived_before_a_late_tick_is_no_loss() {
    // The tick comes after the timeout, because the agent waited for a CPU. The kernel received the echo in
    // time.
    let mut harness = ObserverHarness::settled(3);
    for _ in 0..20 {
        harness.until_probe(0, 1);
        harness.nodes[0].frozen_until = harness.now + nanos(ms(18));
        harness.run(ms(100));
    }
    assert_eq!(
        harness.nodes[0].observer.counters().late_ticks,
        0,
        "the ticks of this test must stay below the limit"
    );
    assert!(
        harness.nodes[0].reports.is_empty(),
        "{:?}",
        harness.nodes[0].reports
    );
}

#[test]
fn echo_between_its_timeout_and_the_tick_is_no_loss() {
    let mut harness = ObserverHarness::settled(3);
    harness.until_probe(0, 1);
    // The echo arrives 12 ms after the probe, and the tick comes after 26 ms.
    harness.delay = ms(12);
    harness.nodes[0].frozen_until = harness.now + nanos(ms(26));
    harness.run(ms(27));
    let now = harness.clock(0);
    let status = &harness.nodes[0].observer.status(now)[0];
    assert!(status.echo_ms < Some(30.0), "the tick has read the echo");
    assert_eq!(status.losses + status.unproven, 0);
}

#[test]
fn late_echo_removes_the_loss_of_its_probe() {
    let mut harness = ObserverHarness::settled(3);
    harness.until_probe(0, 1);
    let sent = harness.clock(0);
    harness.delay = ms(38);
    harness.run(ms(37));
    let now = harness.clock(0);
    let status = &harness.nodes[0].observer.status(now)[0];
    assert_eq!(
        status.losses + status.unproven,
        3,
        "three probes were lost at their timeouts"
    );
    harness.run(ms(8));
    let now = harness.clock(0);
    let status = &harness.nodes[0].observer.status(now)[0];
    let echoed = now.before(std::time::Duration::from_secs_f64(status.echo_ms.unwrap() / 1e3));
    assert!(
        echoed.0.abs_diff(sent.0) < 1_000 || echoed > sent,
        "{echoed:?} {sent:?}"
    );
    let report = harness.last_report(0, 1).unwrap();
    assert!(
        report.losses.iter().all(|age| now - sent > *age),
        "the loss must be removed"
    );
}

#[test]
fn probe_that_could_not_be_sent_is_no_loss() {
    let mut harness = ObserverHarness::settled(3);
    harness.unsendable.insert(0);
    harness.run(ms(2_000));
    assert!(harness.nodes[0].observer.counters().unsent > 40);
    assert!(
        harness.nodes[0].reports.is_empty(),
        "{:?}",
        harness.nodes[0].reports
    );
}

#[test]
fn old_echo_in_the_slot_of_a_new_probe_causes_no_loss() {
    // The old echo was recorded and replayed, or it was very late. The echo of the new probe may have arrived
    // before it.
    let mut harness = ObserverHarness::settled(3);
    let sequence = harness.nodes[2].kernel.states[&id(0).0].heard_sequence.get() + 1;
    harness.kill(2);
    harness.until_probe(0, 2);
    let at = harness.clock(0).0 + 1_000;
    let state = &harness.nodes[0].kernel.states[&id(2).0];
    state.arrivals[Arrival::slot(sequence)].set(Arrival::pack(sequence - ARRIVALS as u64, at).0);
    state.echoed_at.set(at);
    harness.run(ms(15));
    let now = harness.clock(0);
    let status = &harness.nodes[0].observer.status(now)[1];
    assert_eq!(status.losses + status.unproven, 0);
}

#[test]
fn silence_ends_when_echoes_are_later_than_the_stored_probes() {
    // A queue delays the echoes. 32 probes are stored, and many more are on their way.
    let mut harness = ObserverHarness::settled(3);
    harness.delay = ms(250);
    harness.run(ms(3_000));
    let report = harness.last_report(0, 1).unwrap();
    let span = report.losses.iter().max().zip(report.losses.iter().min());
    assert!(
        span.is_none_or(|(first, last)| *first - *last < ms(500)),
        "{:?}",
        report.losses
    );
}
