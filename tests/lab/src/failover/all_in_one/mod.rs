//! Three machines that are control plane and workers at once, with MetalLB in front or CloudNativePG behind. The bench repeats
//! these scenes, and the tests check some of them.

pub mod database;
pub mod outside;

use std::path::Path;

use anyhow::Result;

use super::production::{self, ControlPlane, LEASES};
use crate::lab::{Lab, Launcher};
use crate::options::Options;
use crate::progress::Progress;

/// The Lease of kube-vip.
const ELECTOR_LEASE: &str = "plndr-cp-lock";

/// The flags that the manual gives for the elections.
pub const SHORT_ELECTIONS: &[&str] = &[
    "--leader-elect-lease-duration=6s",
    "--leader-elect-renew-deadline=4s",
    "--leader-elect-retry-period=500ms",
];

/// What a lab cannot change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Machines {
    /// Flags of the controller manager and the scheduler.
    pub elections: &'static [&'static str],
    /// Whether stewards release their Leases, and that of kube-vip.
    pub releases: bool,
    /// Whether stewards have the option `force`.
    pub forces: bool,
    /// See [`Options::keepalived`].
    pub keepalived: bool,
}

impl Machines {
    /// All defaults, in mode `enforce`.
    pub const PLAIN: Self = Self {
        elections: &[],
        releases: false,
        forces: false,
        keepalived: false,
    };

    /// Starts the lab.
    pub fn up(self, launcher: &Launcher, detector: &Path, profile: &str) -> Result<Lab> {
        let leases = format!(
            "steward.options.release-leases={{{},kube-system/{ELECTOR_LEASE}}}",
            LEASES.join(",")
        );
        let mut values = Vec::from_iter(self.releases.then_some(leases));
        values.extend(self.forces.then(|| "steward.options.force=on".to_owned()));
        let options = Options {
            election_flags: self.elections.iter().map(ToString::to_string).collect(),
            keepalived: self.keepalived,
            ..production::options(ControlPlane::Stacked, detector, profile, &values)
        };
        Lab::up(&options, launcher, &mut Progress::terminal())
    }
}
