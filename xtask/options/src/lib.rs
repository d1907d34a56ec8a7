//! The command line of the programs that xtask builds and starts: `lab` and `guests`.
//!
//! xtask parses it before it builds anything. So `--help` and errors in arguments appear at once. The
//! programs parse the same arguments again.

use std::path::PathBuf;

mod arch;
mod bench;
mod demo;
mod figures;
mod guests;
mod lab;

pub use self::arch::Arch;
pub use self::bench::{
    ApiServerOptions, Bench, BenchOptions, ChaosOptions, CostOptions, DetectionOptions, Echo, EchoOptions,
    FailoverOptions, LargeHostOptions, MaintenanceOptions, Mishap, Operation, OverheadOptions, PapersOptions,
    PausesOptions, PeerName, PeersOptions, PeersRow, Realtime, ScaleOptions, Setting, SignalsOptions,
    SoakOptions, SoftirqOptions, StatefulOptions, StatefulPart, TradeoffOptions, scenes,
};
pub use self::demo::DemoOptions;
pub use self::figures::{FIGURES, SAMPLES};
pub use self::guests::GuestOptions;
pub use self::lab::{AddOn, LabOptions, LabVerb, MAX_API_DELAY_MS, Network, UpOptions};

/// Kernels of the guests. `newest` is the newest kernel in Debian's backports.
pub const KERNELS: [&str; 5] = ["5.10", "6.1", "6.12", "6.18", "newest"];

/// The kernel of the guests that run Debian 12 and kubeadm.
pub const CLUSTER_KERNEL: &str = "6.1";

/// The kernel of the guest with a gate.
pub const GATE_KERNEL: &str = "6.12";

/// Names of the groups of checks in guests.
pub const SCENES: [&str; 9] = [
    "echo", "lockdown", "key", "mesh", "softirq", "cluster", "systemd", "sick", "gate",
];

/// The word for a value on the command line.
fn word_of(value: &impl clap::ValueEnum) -> String {
    value
        .to_possible_value()
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}

/// Parser for the values of the detector's `--profile`: a name, or a window.
pub const PROFILES: fn(&str) -> Result<String, String> = profile;

/// The release of Kubernetes that guests run, and that demos and labs run where the control plane is not compiled.
pub const DEFAULT_KUBERNETES: &str = "1.34.3";

/// The oldest Kubernetes that the detector supports.
pub const OLDEST_KUBERNETES: &str = "1.30";

/// Checks a profile before anything is built. The detector's own parser is not built yet.
fn profile(text: &str) -> Result<String, String> {
    let number = |unit, ms: f64| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * ms);
    let window_ms = number("ms", 1.0).or_else(|| number("s", 1_000.0));
    let is_window = window_ms.is_some_and(|ms| (20.0..=10_000.0).contains(&ms));
    if is_window || ["lan", "fast", "cloud", "wan"].contains(&text) {
        Ok(text.to_owned())
    } else {
        Err("lan, fast, cloud, wan and windows from 20ms to 10s are allowed".to_owned())
    }
}

/// Checks a release of Kubernetes, such as `1.30` or `1.34.3`. It becomes part of paths and of package names.
fn kubernetes_release(text: &str) -> Result<String, String> {
    let numbers = |text: &str| -> Option<Vec<u16>> {
        let is_plain = !text.contains('+');
        text.split('.')
            .map(|part| part.parse().ok().filter(|_| is_plain))
            .collect()
    };
    match numbers(text) {
        Some(release)
            if matches!(*release, [1, _] | [1, _, _]) && numbers(text) >= numbers(OLDEST_KUBERNETES) =>
        {
            Ok(text.to_owned())
        }
        _ => Err(format!(
            "{OLDEST_KUBERNETES} and later are allowed, as 1.MINOR or 1.MINOR.PATCH"
        )),
    }
}

/// Makes a path absolute, as the programs of a lab run in other folders than the user's.
fn absolute_path(text: &str) -> Result<PathBuf, String> {
    std::path::absolute(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command};

    use super::{BenchOptions, DemoOptions, GuestOptions, LabOptions, kubernetes_release, profile};

    #[test]
    fn profile_is_a_name_or_a_window() {
        for good in ["lan", "wan", "20ms", "1.5s", "10s"] {
            assert_eq!(profile(good).as_deref(), Ok(good));
        }
        for bad in ["", "slow", "40", "19ms", "11s", "NaNs"] {
            assert!(profile(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_supported_releases_of_kubernetes_are_allowed() {
        for good in ["1.30", "1.30.0", "1.34.3", "1.100"] {
            assert_eq!(kubernetes_release(good).as_deref(), Ok(good));
        }
        for bad in [
            "", "1", "1.29.9", "1.4", "2.0", "v1.34", "1.34.", "1.+34", "1.34.3.1", "../1.34",
        ] {
            assert!(kubernetes_release(bad).is_err(), "{bad}");
        }
    }

    /// clap finds contradictions between options only when it builds the command line.
    #[test]
    fn command_lines_are_consistent() {
        let commands = [
            BenchOptions::augment_args(Command::new("bench")),
            DemoOptions::augment_args(Command::new("demo")),
            GuestOptions::augment_args(Command::new("test")),
            LabOptions::augment_args(Command::new("lab")),
        ];
        commands.into_iter().for_each(Command::debug_assert);
    }
}
