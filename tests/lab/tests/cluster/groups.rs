//! Several real nodes lose their power together.

use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::failover::group::{Group, cut_group};
use detector_lab::options::{DetectorOptions, Options};

use crate::{detector, up};

/// A kubelet renews its Lease at this interval.
const RENEWAL_MS: f64 = 10_000.0;

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn two_of_five_are_replaced_without_a_wait_for_their_leases() -> Result<()> {
    let lab = up(&Options::unique("groups")
        .with_nodes(5)
        .with_detector(DetectorOptions::new(&detector(), "lan", "enforce")))?;
    // The round ends before Kubernetes notices the deaths.
    let timeline = cut_group(&lab, Group { nodes: 2, zones: 3 }, 0, Duration::ZERO)?.timeline;
    ensure!(
        timeline.tainted.is_some_and(|ms| ms < RENEWAL_MS),
        "{timeline:#?}"
    );
    ensure!(timeline.endpoints.and(timeline.ready).is_some(), "{timeline:#?}");
    ensure!(
        timeline.deleted.is_none() && timeline.false_verdicts == 0,
        "{timeline:#?}"
    );
    lab.down()
}
