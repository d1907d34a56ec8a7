use std::time::Duration;

use detector_common::gate::{Echo, OFF, Order};
use detector_common::packet::health;

use super::{BOOT, HOST, at, guard_id};
use crate::gate::guard::MAX_BOOTS;
use crate::gate::{Ballot, Guard};
use crate::identity::{BootId, MemberId};
use crate::time::Instant;

const ECHO: Echo = Echo {
    host: HOST.0,
    boot: BOOT.0,
    epoch: 5,
    time: 900,
    health: 0,
    agent_age_ms: 999,
};

const BALLOT: Ballot = Ballot {
    guard: guard_id(1),
    host: HOST,
    boot: BOOT,
    epoch: 5,
    pause: Duration::ZERO,
};

fn granting() -> Guard {
    let mut guard = Guard::new(guard_id(1));
    guard.handle_echo(&ECHO, at(0));
    guard
}

fn permit(guard: &Guard) -> (Order, u32, u64) {
    let permit = guard.permit(HOST, BOOT).unwrap();
    (permit.order, permit.epoch, permit.time)
}

#[test]
fn grants_the_newest_echo_of_the_newest_epoch() {
    let mut guard = granting();
    for (epoch, time) in [(5, 950), (5, 920), (4, 990), (OFF, 100)] {
        guard.handle_echo(&Echo { epoch, time, ..ECHO }, at(1));
    }
    assert_eq!(permit(&guard), (Order::Grant, 5, 950));
    assert_eq!(guard.permit(HOST, BootId(1)), None);
}

#[test]
fn votes_after_three_and_a_half_seconds_and_the_declared_pause() {
    let mut guard = granting();
    guard.handle_echo(&ECHO, at(3_000));
    assert!(!guard.vote(&BALLOT, at(3_499)));
    assert!(guard.vote(&BALLOT, at(3_500)));
    assert_eq!(permit(&guard).0, Order::None);
    let with = |pause| Ballot { pause, ..BALLOT };
    assert!(!guard.vote(&with(Duration::from_secs(4)), at(8_499)));
    assert!(guard.vote(&with(Duration::from_secs(4)), at(8_500)));
    assert!(!guard.vote(&with(Duration::MAX), Instant::NEVER));
}

#[test]
fn next_epoch_gets_a_new_decision() {
    let mut guard = granting();
    assert!(guard.vote(&BALLOT, at(3_500)));
    guard.handle_echo(&Echo { epoch: 6, ..ECHO }, at(4_000));
    assert_eq!(permit(&guard), (Order::Grant, 6, 900));
    assert!(!guard.vote(&BALLOT, at(9_000)));
}

#[test]
fn releases_a_gate_that_quits_is_off_or_has_no_agent() {
    for (epoch, health, agent_age_ms, order) in [
        (5, health::QUIT, 0, Order::Release),
        (OFF, 0, 0, Order::Release),
        (5, 0, 1_000, Order::Release),
        (5, health::LEAVING, 1_000, Order::Grant),
    ] {
        let mut guard = granting();
        let echo = Echo {
            epoch,
            health,
            agent_age_ms,
            ..ECHO
        };
        guard.handle_echo(&echo, at(1));
        guard.handle_echo(&Echo { time: 950, ..ECHO }, at(2));
        assert_eq!(permit(&guard), (order, 5, 950), "{echo:?}");
        assert_eq!(guard.vote(&BALLOT, at(9_000)), order == Order::Grant);
    }
}

#[test]
fn releases_only_the_host_that_it_leaves() {
    let mut guard = granting();
    guard.release(MemberId(HOST.0 - 1));
    assert_eq!(permit(&guard).0, Order::Grant);
    guard.release(HOST);
    assert_eq!(permit(&guard).0, Order::Release);
}

#[test]
fn flood_of_boots_erases_no_vote() {
    let mut guard = granting();
    assert!(guard.vote(&BALLOT, at(3_500)));
    let last = MAX_BOOTS as u64;
    for boot in 1..=last {
        guard.handle_echo(&Echo { boot, ..ECHO }, at(4_000));
    }
    assert!(guard.permit(HOST, BootId(last - 1)).is_some());
    assert_eq!(guard.permit(HOST, BootId(last)), None);
    guard.handle_echo(&Echo { time: 950, ..ECHO }, at(5_000));
    assert_eq!(permit(&guard), (Order::None, 5, 950));
}
