use zerocopy::IntoBytes;

use super::*;
use crate::packet::kind;

const GUARD: GuardId = GuardId { member: 7, run: 70 };
const ARMED_AT: u64 = 1_000;
const EXPIRED: u64 = ARMED_AT + LEASE_NS;

const SETTING: Setting = Setting {
    drops: true,
    host: 1,
    boot: 0xb007,
    epoch: 5,
    guards: [
        GuardId { member: 6, run: 60 },
        GUARD,
        GuardId { member: 0, run: 0 },
    ],
};

const GRANT: Permit = Permit {
    guard: GUARD,
    host: 1,
    boot: 0xb007,
    epoch: 5,
    time: EXPIRED,
    order: Order::Grant,
};

const RELEASE: Permit = Permit {
    order: Order::Release,
    ..GRANT
};

fn armed() -> Gate {
    let gate = Gate::default();
    gate.set(&SETTING, ARMED_AT);
    gate
}

fn echo_of(gate: &Gate) -> Packet {
    let mut echo = Packet::new(kind::PROBE, 9);
    GRANT.write(&mut echo);
    echo.set_echo(health::LEAVING, 42);
    gate.stamp(&mut echo);
    echo
}

#[test]
fn gate_shuts_after_one_lease_unless_it_is_off() {
    assert!(!Gate::default().is_shut(u64::MAX));
    assert!(!armed().is_shut(EXPIRED - 1));
    assert!(armed().is_shut(EXPIRED));
}

#[test]
fn grant_counts_from_its_time_and_never_shortens_the_lease() {
    let gate = armed();
    gate.obey(&GRANT, EXPIRED + 500);
    gate.obey(&Permit { time: 0, ..GRANT }, EXPIRED + 600);
    assert!(!gate.is_shut(EXPIRED + LEASE_NS - 1));
    assert!(gate.is_shut(EXPIRED + LEASE_NS));
}

#[test]
fn grant_from_the_future_is_ignored() {
    let gate = armed();
    gate.obey(&GRANT, EXPIRED - 1);
    assert!(gate.is_shut(EXPIRED));
}

#[test]
fn release_switches_off() {
    let gate = armed();
    gate.obey(&RELEASE, EXPIRED);
    assert_eq!((gate.epoch(), gate.is_shut(u64::MAX)), (OFF, false));
}

#[test]
fn permit_with_any_wrong_field_changes_nothing() {
    let changes: [fn(&mut Permit); 8] = [
        |permit| permit.guard.run = 60,
        |permit| permit.guard.member = 6,
        |permit| permit.guard = GuardId::default(),
        |permit| permit.host += 1,
        |permit| permit.boot += 1,
        |permit| permit.epoch += 1,
        |permit| permit.epoch -= 1,
        |permit| permit.order = Order::None,
    ];
    for change in changes {
        for mut permit in [GRANT, RELEASE] {
            let gate = armed();
            change(&mut permit);
            gate.obey(&permit, EXPIRED);
            assert_eq!(gate.to_words(), armed().to_words(), "{permit:?}");
        }
    }
}

#[test]
fn echo_asks_for_a_release_only_in_the_epoch_that_quits() {
    let gate = armed();
    let read = |gate| {
        let echo = Echo::of(&echo_of(gate));
        (echo.epoch, echo.health, echo.agent_age_ms)
    };
    assert_eq!(read(&gate), (5, health::LEAVING, 42));
    gate.quit(5);
    assert_eq!(read(&gate), (5, health::LEAVING | health::QUIT, 42));
    gate.set(&Setting { epoch: 6, ..SETTING }, EXPIRED);
    assert_eq!(read(&gate), (6, health::LEAVING, 42));
    assert_eq!(read(&Gate::default()), (OFF, health::LEAVING, 42));
}

#[test]
fn fields_have_their_places_in_the_packet() {
    let mut probe = Packet::new(kind::PROBE, 9);
    assert_eq!(Permit::of(&probe).order, Order::None);
    for (permit, order) in [(GRANT, 1), (RELEASE, 2)] {
        permit.write(&mut probe);
        let words = [EXPIRED, GUARD.run, order << 32 | 5].map(u64::to_be_bytes);
        assert_eq!(probe.as_bytes().get(56..80), Some(words.as_flattened()));
        assert_eq!(Permit::of(&probe), permit);
    }
    let echo = echo_of(&armed());
    assert_eq!(echo.as_bytes().get(72..80), Some(&[0, 0, 0, 42, 0, 0, 0, 5][..]));
}
