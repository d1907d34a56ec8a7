//! Parameters of a simulated cluster.

use std::ops::Range;
use std::time::Duration;

use detector_controller::Force;
use detector_core::profile::Profile;

use crate::api::{Controller, Workload};
use crate::network::Delay;

/// Parameters of a simulated cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Seed of all random numbers. The same seed gives the same run.
    pub seed: u64,
    /// Number of hosts with an agent.
    pub nodes: u32,
    /// Number of zones. The hosts are assigned to them in turn.
    pub zones: u32,
    /// The hosts of the stewards. A host with an index of `nodes` or more has no agent.
    pub stewards: Vec<u32>,
    /// The constants of the protocol.
    pub profile: Profile,
    /// The delays of the network.
    pub delay: Delay,
    /// Replicas of the workload `web`. With None, there is no API server, and the stewards only judge.
    pub replicas: Option<usize>,
    /// The controller of `web`.
    pub controller: Controller,
    /// Whether `web` keeps moving if the hosts of its replacements die.
    pub is_never_suspect: bool,
    /// Workloads beside `web`.
    pub other_workloads: Vec<Workload>,
    /// The stewards' options for the forced move.
    pub force: Option<Force>,
    /// The stewards' option `move-after`. It is 0 at first, which exposes the pods to each mistaken verdict.
    pub move_after: Duration,
    /// The stewards' option `hold-storms`.
    pub holds_storms: bool,
    /// Whether their option `evacuate` is `all`.
    pub evacuates: bool,
    /// The hosts that have a gate and guard others. The other agents send and ignore what released ones do.
    pub gated: Range<u32>,
    /// The hosts whose agents answer no roll call, like those of 0.5.0.
    pub released: Range<u32>,
    /// The longest pause that the labels of these hosts declare.
    pub declared_pause: Duration,
    /// Whether the kernel of each host can stall: received packets then wait while CPUs are busy. Each host
    /// reports this.
    pub can_stall: bool,
    /// Largest drift of a host's clock in either direction, in millionths.
    pub drift_ppm: u64,
    /// Whether a verdict that breaks the rule for `Dead` ends the run. Benches count such verdicts instead.
    pub is_strict: bool,
    /// Whether each agent gets a roster with only its own peers. With 10,000 members, the hash of the whole roster takes
    /// 60 ms, and each agent computes it. The stewards then see another hash in the heartbeats. This matters only for
    /// members with a new key.
    pub has_small_rosters: bool,
}

impl Setup {
    /// A cluster of `nodes` hosts on a LAN. The first three also run stewards. There is no API server.
    #[must_use]
    pub fn new(seed: u64, nodes: u32) -> Self {
        Self {
            seed,
            nodes,
            zones: 3,
            stewards: (0..3.min(nodes)).collect(),
            profile: Profile::LAN,
            delay: Delay::LAN,
            replicas: None,
            controller: Controller::Deployment,
            is_never_suspect: false,
            other_workloads: Vec::new(),
            force: None,
            move_after: Duration::ZERO,
            holds_storms: false,
            evacuates: false,
            gated: 0..0,
            released: 0..0,
            declared_pause: Duration::ZERO,
            can_stall: false,
            drift_ppm: 50,
            is_strict: true,
            has_small_rosters: false,
        }
    }

    /// The same, but the stewards run on three separate hosts without agents. So a fault of a node hits no
    /// steward.
    #[must_use]
    pub fn with_separate_stewards(seed: u64, nodes: u32) -> Self {
        Self {
            stewards: (nodes..nodes + 3).collect(),
            ..Self::new(seed, nodes)
        }
    }
}
