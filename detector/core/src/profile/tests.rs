//! Any window gives a profile whose times fit together.

use super::*;

fn all_windows() -> impl Iterator<Item = Profile> {
    (whole_ms(MIN_WINDOW)..=whole_ms(MAX_WINDOW)).map(|window| Profile::with_window(ms(window)).unwrap())
}

#[test]
fn name_and_its_window_are_the_same_profile() {
    for (name, window) in [
        ("fast", "60ms"),
        ("lan", "120ms"),
        ("cloud", "0.5s"),
        ("wan", "2s"),
    ] {
        assert_eq!(Profile::parse(window).unwrap(), Profile::parse(name).unwrap());
    }
}

/// The slot is a part of the hash, so all versions must compute it alike.
#[test]
fn other_times_follow_from_the_window() {
    for (text, expected) in [
        ("20ms", [20, 20, 300]),
        ("0.033s", [33, 20, 300]),
        ("90ms", [90, 20, 650]),
        ("0.25s", [250, 26, 1_684]),
        ("1s", [1_000, 60, 5_333]),
        ("1.5s", [1_500, 80, 7_666]),
        ("1500ms", [1_500, 80, 7_666]),
        ("10s", [10_000, 100, 10_000]),
    ] {
        let profile = Profile::parse(text).unwrap();
        let times = [profile.window, profile.slot, profile.delete_after];
        assert_eq!(times, expected.map(ms), "{text}");
    }
}

#[test]
fn bad_window_is_refused_with_the_allowed_values() {
    let out_of_range = "0ms 19ms 0.019s 10001ms 10.001s 18446744073709551615.999s 99999999999999999999ms";
    let malformed = "40 ms s 1.s .5s 1.5000s 20.5ms +40ms -1s 1.+5s 1e1s 1m ４０ms";
    for text in out_of_range
        .split(' ')
        .chain(malformed.split(' '))
        .chain(["", " 40ms"])
    {
        let error = Profile::parse(text).unwrap_err();
        assert!(
            error.contains("lan") && error.contains("20ms to 10s"),
            "{text}: {error}"
        );
    }
}

#[test]
fn times_of_each_window_fit_together() {
    for profile in all_windows() {
        let rules = [
            profile.delete_after >= ms(300),
            profile.delete_after <= CONFIRMATION_WAIT_MAX,
            profile.slot >= Profile::LAN.slot,
            profile.urgent_timeout_floor() <= TIMEOUT_FLOOR,
            TIMEOUT_FLOOR <= profile.timeout_cap(),
            profile.stall_limit() * 3 <= profile.window,
            profile.report_expiry() < profile.settling_time(),
            ALIVE_REPEAT + profile.isolation_time() < ALIVE_BY_API_VALID,
            profile.window * 2 + profile.delete_after <= DENSE_PROBING_TIME,
        ];
        assert_eq!(rules.iter().position(|holds| !holds), None, "{profile:?}");
    }
}

#[test]
fn measured_stall_widens_the_window_of_any_host() {
    let window = |stall| Profile::LAN.of_host(Some(health::word(0, stall))).window;
    assert_eq!([0, 40, 41, 300].map(window), [120, 120, 123, 900].map(ms));
    assert_eq!(window(u32::MAX), STALL_WINDOW_MAX);
}
