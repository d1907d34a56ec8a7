//! An observer is not able if it receives nothing, is late, or never heard the subject.

use crate::canary::ReceivePathState;
use crate::message::{Ability, Hint};
use crate::profile::Profile;
use crate::time::{Instant, nanos};

use super::super::self_check::SelfCheck;
use super::harness::{ObserverHarness, id, ms};

fn abilities(harness: &ObserverHarness, node: usize, subject: usize) -> Vec<Ability> {
    let reports = harness.nodes[node]
        .reports
        .iter()
        .filter(|(_, report)| report.subject == id(subject));
    reports.map(|(_, report)| report.ability).collect()
}

#[test]
fn observer_that_receives_nothing_reports_its_losses_as_unproven() {
    // The probes and messages of node 0 leave, but nothing arrives there. So its own receive path may be
    // broken.
    let mut harness = ObserverHarness::settled(3);
    harness.cut.extend([(1, 0), (2, 0)]);
    harness.run(ms(2_000));
    let now = harness.clock(0);
    assert!(
        harness.nodes[0]
            .observer
            .status(now)
            .iter()
            .all(|subject| subject.unproven > 10)
    );
    assert_eq!(harness.most_losses(0, 1) + harness.most_losses(0, 2), 0);
    let (_, last) = harness.nodes[0].reports.last().unwrap();
    assert!(
        last.ability == Ability::Alone && last.losses.len() > 10,
        "{last:?}"
    );
    // It may send one hint to the others, but does not repeat it.
    assert!(
        harness.nodes[0].hints.len() <= 2,
        "{}",
        harness.nodes[0].hints.len()
    );
}

#[test]
fn packets_of_the_subject_do_not_prove_the_receive_path() {
    // One of two subjects is dead. The probes of the other one arrive, but its echoes do not.
    let mut harness = ObserverHarness::settled(3);
    harness.kill(2);
    harness.run(ms(500));
    harness.nodes[0].reports.clear();
    // From now on, only node 1 sends to node 0, and does not receive its probes.
    harness.cut.insert((0, 1));
    harness.run(ms(1_000));
    assert_eq!(harness.most_losses(0, 1), 0, "only node 1 was heard");
    assert!(
        harness.most_losses(0, 2) > 3,
        "node 1 was heard, so the silence of node 2 counts"
    );
}

#[test]
fn messages_prove_the_receive_path_up_to_the_previous_tick() {
    let mut harness = ObserverHarness::settled(2);
    harness.kill(1);
    harness.run(ms(500));
    assert_eq!(
        harness.most_losses(0, 1),
        0,
        "there are two nodes, so no other host was heard"
    );
    let stranger = crate::identity::MemberId(500);
    for from in [id(1), id(0)] {
        let now = harness.clock(0);
        harness.nodes[0].observer.handle_alive(from, now);
        harness.run(ms(50));
        assert_eq!(
            harness.most_losses(0, 1),
            0,
            "messages of the subject or of this host prove nothing"
        );
    }
    let now = harness.clock(0);
    harness.nodes[0].observer.handle_alive(stranger, now);
    harness.run(ms(50));
    assert!(harness.most_losses(0, 1) > 3);

    // A message may have waited in the socket while the agent did not run. So it may be older than the
    // deadlines that it would prove.
    let froze = harness.now;
    harness.nodes[0].frozen_until = froze + nanos(ms(15));
    harness.run(ms(14));
    let now = harness.clock(0);
    harness.nodes[0].observer.handle_alive(stranger, now);
    harness.run(ms(2));
    let (at, report) = harness.nodes[0].reports.last().unwrap();
    assert!(*at > froze, "the message proves what came before the pause");
    let newest = at - nanos(*report.losses.last().unwrap());
    assert!(
        newest + nanos(ms(5)) <= froze,
        "the message does not prove losses during the pause"
    );
}

#[test]
fn late_tick_discards_losses_and_ability_for_a_window() {
    let mut harness = ObserverHarness::settled(3);
    harness.kill(2);
    harness.run(ms(300));
    assert!(harness.last_report(0, 2).unwrap().losses.len() > 10);
    harness.nodes[0].reports.clear();
    harness.nodes[0].frozen_until = harness.now + nanos(Profile::LAN.stall_limit() + ms(10));
    let woke = harness.nodes[0].frozen_until;
    harness.run(ms(400));
    let reports = &harness.nodes[0].reports;
    assert_eq!(reports[0].0, woke, "the observer reports at once");
    assert!(
        reports[0].1.losses.is_empty(),
        "losses during the pause are unknown"
    );
    for (at, report) in reports.iter().filter(|(_, report)| report.subject == id(2)) {
        let expected = if *at < woke + nanos(ms(120)) {
            Ability::LateTick
        } else {
            Ability::Able
        };
        assert_eq!(
            report.ability,
            expected,
            "{} ms after the pause",
            (at - woke) / 1_000_000
        );
        assert!(report.losses.iter().all(|age| at - nanos(*age) >= woke));
    }
    assert!(
        harness.last_report(0, 2).unwrap().losses.len() > 10,
        "losses count again"
    );
}

#[test]
fn late_tick_is_noticed_when_a_hint_arrives_before_it() {
    let mut harness = ObserverHarness::settled(3);
    harness.nodes[0].frozen_until = u64::MAX;
    harness.run(ms(200));
    let now = harness.clock(0);
    let hint = Hint {
        subject: id(2),
        boot: harness.boot(2),
        incident: crate::identity::IncidentId(9),
    };
    harness.nodes[0].observer.handle_hint(&hint, id(1), now);
    harness.nodes[0].frozen_until = 0;
    harness.run(ms(1));
    assert_eq!(harness.nodes[0].observer.counters().late_ticks, 1);
}

#[test]
fn observer_is_not_able_while_most_subjects_are_silent() {
    let mut harness = ObserverHarness::settled(5);
    for other in [1, 2, 3] {
        harness.cut.insert((other, 0));
    }
    harness.run(ms(400));
    for other in [1, 2, 3] {
        let report = harness.last_report(0, other).unwrap();
        assert_eq!(report.ability, Ability::MostSilent);
        assert!(
            report.losses.len() > 3,
            "node 4 proves the receive path, but this alone is not enough"
        );
    }
    let mut harness = ObserverHarness::settled(5);
    for other in [1, 2] {
        harness.cut.insert((other, 0));
    }
    harness.run(ms(400));
    assert_eq!(
        harness.last_report(0, 1).unwrap().ability,
        Ability::Able,
        "half of the subjects is not most of them"
    );
}

#[test]
fn old_silences_do_not_make_an_observer_unable() {
    // One of four nodes was switched off a minute ago, and another one dies now. Two of three subjects are
    // silent.
    let mut harness = ObserverHarness::settled(4);
    harness.kill(3);
    harness.run(ms(60_000));
    harness.kill(2);
    harness.run(ms(200));
    assert_eq!(harness.last_report(0, 2).unwrap().ability, Ability::Able);
}

#[test]
fn observer_reports_no_silence_of_a_subject_it_never_heard() {
    let mut harness = ObserverHarness::new(4);
    harness.kill(3);
    harness.run(ms(1_000));
    assert_eq!(harness.last_report(0, 3), None, "there is no report");
    let dense = ms(1_000).as_millis() / Profile::LAN.probe_interval(8).as_millis();
    assert!(
        harness.nodes[0].probes[&id(3)].len() < dense as usize / 4,
        "there is no dense probing"
    );
    // This does not change when an observer that heard the subject sends a hint.
    let now = harness.clock(0);
    let hint = Hint {
        subject: id(3),
        boot: harness.boot(3),
        incident: crate::identity::IncidentId(9),
    };
    harness.nodes[0].observer.handle_hint(&hint, id(1), now);
    harness.run(ms(400));
    let abilities = abilities(&harness, 0, 3);
    assert!(!abilities.is_empty() && abilities.iter().all(|ability| *ability == Ability::NeverHeard));
    assert_eq!(harness.most_losses(0, 3), 0);
}

#[test]
fn only_hints_from_observers_of_the_subject_count() {
    let mut harness = ObserverHarness::settled(3);
    let hint = Hint {
        subject: id(2),
        boot: harness.boot(2),
        incident: crate::identity::IncidentId(9),
    };
    let strangers = [id(0), id(2), crate::identity::MemberId(77)];
    for from in strangers {
        let now = harness.clock(0);
        harness.nodes[0].observer.handle_hint(&hint, from, now);
    }
    harness.run(ms(100));
    assert_eq!(harness.nodes[0].observer.counters().hints_refused, 3);
    assert!(harness.nodes[0].reports.is_empty());
    let now = harness.clock(0);
    harness.nodes[0].observer.handle_hint(&hint, id(1), now);
    harness.run(Profile::LAN.report_tail());
    assert!(!harness.nodes[0].reports.is_empty());
}

#[test]
fn observer_is_not_able_while_its_link_has_no_carrier() {
    let mut harness = ObserverHarness::settled(3);
    harness.kill(2);
    harness.run(ms(300));
    let now = harness.clock(0);
    harness.nodes[0].observer.handle_link(false, now);
    harness.nodes[0].reports.clear();
    harness.run(ms(200));
    assert!(
        abilities(&harness, 0, 2)
            .iter()
            .all(|ability| *ability == Ability::LinkDown)
    );
    let now = harness.clock(0);
    harness.nodes[0].observer.handle_link(true, now);
    harness.run(ms(100));
    assert_eq!(
        harness.last_report(0, 2).unwrap().ability,
        Ability::LinkDown,
        "the observer stays unable for one window"
    );
    harness.run(ms(100));
    assert_eq!(harness.last_report(0, 2).unwrap().ability, Ability::Able);
}

#[test]
fn pause_counts_only_when_it_is_long_for_the_window() {
    let (sent, now) = (Instant(nanos(ms(1_000))), Instant(nanos(ms(1_200))));
    let waits = ReceivePathState {
        oldest: sent,
        ..ReceivePathState::CLEAR
    };
    for (profile, counts) in [
        (Profile::LAN, true),
        (Profile::CLOUD, true),
        (Profile::WAN, false),
    ] {
        assert_eq!(
            SelfCheck::new().handle_receive_path(&waits, now, &profile),
            counts,
            "{profile:?}"
        );
        assert_eq!(
            SelfCheck::new().handle_tick(sent, now, &profile),
            counts,
            "{profile:?}"
        );
    }
}
