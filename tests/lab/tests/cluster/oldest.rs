//! A death on the oldest Kubernetes that we promise, with its released programs.

use anyhow::{Result, ensure};
use detector_lab::failover::round::heal;
use detector_lab::failover::{Goal, Round, await_alive};
use detector_lab::lab::has_kubernetes;
use detector_lab::options::Options;
use detector_lab::skip::skipped;
use detector_lab::workload::{await_returned_pods, deploy_nginx};
use xtask_options::OLDEST_KUBERNETES;

use crate::failover::check_common;
use crate::{LIMIT, agents_and_stewards, up};

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pods_of_a_dead_node_run_elsewhere() -> Result<()> {
    if !has_kubernetes(OLDEST_KUBERNETES) {
        return skipped(
            "oldest::pods_of_a_dead_node_run_elsewhere",
            &format!("Kubernetes {OLDEST_KUBERNETES}"),
            "xtask needs micromamba, mamba or conda to install it",
        );
    }
    let lab = up(&Options {
        detector: Some(agents_and_stewards("enforce")),
        ..Options::new(&format!("oldest-{}", std::process::id())).with_kubernetes(OLDEST_KUBERNETES)
    })?;
    let version = lab.kubectl(&["get", "--raw", "/version"])?;
    ensure!(version.contains(&format!("\"v{OLDEST_KUBERNETES}.")), "{version}");
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    let victim = "node-2";
    let found = Round::begin(&lab, victim)?.cut(Goal::Closed, LIMIT)?;
    check_common(&found)?;
    let timeline = &found.timeline;
    ensure!(
        timeline.tainted.is_some() && timeline.endpoints.is_some() && timeline.ready.is_some(),
        "the pods were not replaced: {:#?}",
        found.entries
    );
    heal(&lab, victim, LIMIT)?;
    await_returned_pods(&lab, LIMIT)?;
    lab.down()
}
