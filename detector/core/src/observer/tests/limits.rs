//! Limits that no peer and no silence can exceed.

use crate::identity::{IncidentId, MemberId};
use crate::message::{ConfirmRequest, Hint, MAX_LOSSES};
use crate::profile::{DENSE_PROBING_TIME, MAX_CONFIRMATIONS};
use crate::time::nanos;

use super::harness::{ObserverHarness, id, lose_a_third, ms};

fn gaps(sendings: &[u64]) -> impl Iterator<Item = u64> {
    sendings.windows(2).map(|pair| pair[1] - pair[0])
}

#[test]
fn observer_sends_at_most_one_probe_per_5_ms_to_a_subject() {
    // Losses, hints and confirm requests happen all the time.
    let mut harness = ObserverHarness::settled(4);
    harness.lose = lose_a_third;
    for step in 0..5_000_u64 {
        let now = harness.clock(0);
        let subject = id(1 + (step % 3) as usize);
        let from = id(1 + ((step + 1) % 3) as usize);
        let boot = harness.boot(1);
        let hint = Hint {
            subject,
            boot,
            incident: IncidentId(step + 1),
        };
        harness.nodes[0].observer.handle_hint(&hint, from, now);
        let request = ConfirmRequest {
            subject,
            boot,
            nonce: step + 1,
        };
        harness.nodes[0]
            .observer
            .handle_confirm_request(&request, MemberId(1_000 + step % 9), now);
        harness.run(std::time::Duration::from_micros(700));
    }
    for subject in [1, 2, 3].map(id) {
        let shortest = gaps(&harness.nodes[0].probes[&subject]).min();
        assert_eq!(shortest, Some(nanos(ms(5))), "{subject}");
    }
    assert!(harness.nodes[0].observer.counters().hints_limited > 0);
}

#[test]
fn hints_about_a_living_subject_cost_no_more_than_a_silence() {
    let mut harness = ObserverHarness::settled(9);
    for step in 0..2_000_u64 {
        let now = harness.clock(0);
        let hint = Hint {
            subject: id(8),
            boot: harness.boot(8),
            incident: IncidentId(step + 1),
        };
        harness.nodes[0].observer.handle_hint(&hint, id(1), now);
        harness.run(std::time::Duration::from_micros(500));
    }
    let node = &harness.nodes[0];
    assert!(
        node.probes[&id(8)].len() <= 101,
        "{} probes in 1 s",
        node.probes[&id(8)].len()
    );
    assert!(node.reports.len() <= 151, "{} reports in 1 s", node.reports.len());
    // The cost ends when the hints end.
    harness.nodes[0].probes.clear();
    harness.run(ms(200));
    harness.nodes[0].probes.clear();
    harness.nodes[0].reports.clear();
    harness.run(ms(1_600));
    assert!(harness.nodes[0].reports.is_empty());
    assert!((9..=11).contains(&harness.nodes[0].probes[&id(8)].len()));
}

#[test]
fn long_silence_costs_little_after_its_first_run() {
    let mut harness = ObserverHarness::settled(9);
    harness.kill(8);
    harness.run(ms(5_000));
    assert_eq!(harness.most_losses(0, 8), MAX_LOSSES);
    harness.run(DENSE_PROBING_TIME);
    for node in &mut harness.nodes {
        node.probes.clear();
        node.reports.clear();
        node.hints.clear();
    }
    harness.run(ms(60_000));
    let probes = harness.nodes[0].probes[&id(8)].len();
    assert!(
        (1_000..2_000).contains(&probes),
        "{probes} probes in a minute, and there would be 6,000 without rests"
    );
    let reports = harness.nodes[0]
        .reports
        .iter()
        .filter(|(_, report)| report.subject == id(8))
        .count();
    assert!(reports < 2_000, "{reports} reports in a minute");
    assert!(
        reports > 200,
        "{reports} reports are too few to judge a held verdict again"
    );
}

#[test]
fn observers_start_a_new_run_together_with_new_evidence() {
    let mut harness = ObserverHarness::settled(9);
    harness.kill(8);
    harness.run(DENSE_PROBING_TIME + ms(1_000));
    for node in &mut harness.nodes {
        node.reports.clear();
    }
    harness.run(ms(12_000));
    // Counts the observers that have a fresh report of at least three losses over almost a whole window.
    let full = |at: u64| {
        let fresh = |node: &super::harness::Node| {
            let mut reports = node.reports.iter().rev();
            let last = reports.find(|(sent_at, report)| *sent_at <= at && report.subject == id(8));
            last.is_some_and(|(sent_at, report)| {
                let span = report
                    .losses
                    .first()
                    .zip(report.losses.last())
                    .map(|(a, b)| *a - *b);
                at - sent_at <= nanos(ms(50)) && report.losses.len() >= 3 && span >= Some(ms(100))
            })
        };
        harness.nodes[..8].iter().filter(|node| fresh(node)).count()
    };
    let moments: Vec<usize> = (0..1_200)
        .map(|step| full(harness.now - nanos(ms(12_000 - step * 10))))
        .collect();
    assert!(
        moments.contains(&8),
        "there must be a moment when all eight have such reports"
    );
    let oldest = harness.nodes[0]
        .reports
        .iter()
        .filter_map(|(_, report)| report.losses.first())
        .max()
        .unwrap();
    assert!(
        *oldest < ms(1_200),
        "{oldest:?}: this loss is from before the rest"
    );
}

#[test]
fn new_stewards_get_reports_of_an_old_silence_at_once() {
    let mut harness = ObserverHarness::settled(9);
    harness.kill(8);
    harness.run(DENSE_PROBING_TIME + ms(1_000));
    for node in 0..8 {
        harness.nodes[node].reports.clear();
        let now = harness.clock(node);
        harness.nodes[node].observer.handle_new_stewards(now);
    }
    harness.run(ms(400));
    for node in 0..8 {
        assert!(
            harness.last_report(node, 8).unwrap().losses.len() > 5,
            "node {node}"
        );
    }
}

#[test]
fn waiting_confirm_requests_are_limited() {
    let mut harness = ObserverHarness::settled(3);
    harness.kill(2);
    let now = harness.clock(0);
    let boot = harness.boot(2);
    for steward in 0..100 {
        let request = ConfirmRequest {
            subject: id(2),
            boot,
            nonce: steward + 1,
        };
        harness.nodes[0]
            .observer
            .handle_confirm_request(&request, MemberId(1_000 + steward), now);
    }
    harness.run(ms(500));
    let answers = harness.nodes[0]
        .reports
        .iter()
        .filter(|(_, report)| report.nonce != 0)
        .count();
    assert_eq!(answers, MAX_CONFIRMATIONS);
    assert_eq!(
        harness.nodes[0].observer.counters().looks_dropped,
        100 - MAX_CONFIRMATIONS as u64
    );
}
