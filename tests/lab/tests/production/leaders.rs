//! A stacked control plane, whose leaders die with the node.

use anyhow::{Context, Result, ensure};
use detector_lab::failover::production::{ControlPlane, LEASES, SLOW_WEBHOOK, Scenario};

use crate::recover;
use crate::reports::{await_explanation, check_recovery_is_told};

/// Without a release, no candidate takes a Lease sooner after the cut. A Lease lasts 15 s, and its holder renews it
/// every 2 s.
const EXPIRY_MS: f64 = 13_000.0;

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn leases_expire_by_default_and_explain_names_them() -> Result<()> {
    let (lab, outcome) = recover(Scenario::new(ControlPlane::Stacked).with_leaders())?;
    let created = outcome.timeline.created.context("not created")?;
    // A busy machine may delay the last renewal.
    ensure!(
        created > EXPIRY_MS - 3_000.0,
        "created after {created:.0} ms: a Lease did not expire"
    );
    await_explanation(&lab, &LEASES)?;
    check_recovery_is_told(&lab, &outcome)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn released_leases_get_new_leaders_before_they_expire() -> Result<()> {
    let (lab, outcome) = recover(Scenario::new(ControlPlane::StackedWithRelease).with_leaders())?;
    let scheduled = outcome.timeline.scheduled.context("not scheduled")?;
    ensure!(
        scheduled < EXPIRY_MS,
        "the replacements were scheduled after {scheduled:.0} ms"
    );
    lab.down()
}

#[test]
#[ignore = "required: .ci/run"]
fn stacked_cluster_with_a_slow_webhook_recovers_and_explain_says_when() -> Result<()> {
    let scenario = Scenario::new(ControlPlane::StackedWithRelease).with_leaders();
    let (lab, outcome) = recover(scenario.with(SLOW_WEBHOOK))?;
    check_recovery_is_told(&lab, &outcome)?;
    lab.down()
}
