//! A host firewall behind our hooks closes both UDP ports, as that of Calico's eBPF mode does: probes reach the eBPF program, and
//! its echoes are dropped.

use std::time::Duration;

use anyhow::{Result, ensure};
use detector_controller::incident::Step;
use detector_core::verdict::Verdict;
use detector_lab::bpf::require_tcx;
use detector_lab::failover::await_alive;
use detector_lab::failover::sickness::serving;
use detector_lab::firewall::{Direction, Firewall, Port};
use detector_lab::moment::Moment;
use detector_lab::options::Options;
use detector_lab::pods::incidents;
use detector_lab::skip::skipped;
use detector_lab::workload::{deploy_nginx, nginx_on};

use crate::fence::expect;
use crate::{LIMIT, agents_and_stewards, eventually, up};

/// Like each of the three nodes, it runs a steward.
const VICTIM: &str = "node-1";

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn living_node_behind_a_firewall_keeps_its_pods() -> Result<()> {
    if let Err(error) = require_tcx() {
        return skipped("tcx", &error.to_string());
    }
    let lab = up(&Options::unique("firewall").with_detector(agents_and_stewards("enforce")))?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    let (pods, began) = (nginx_on(&lab, VICTIM)?, Moment::now());
    ensure!(!pods.is_empty());
    let ports = |direction| [Port::AGENT, Port::STEWARD].map(|port| (direction, port));
    let rules = [Direction::Ingress, Direction::Egress].map(ports);
    let firewall = Firewall::close(&lab, VICTIM, rules.as_flattened())?;
    eventually(|| expect(&lab, &["check"], false, &["node-1 to its observers (outbound)"]))?;
    // Observers rest and probe again in this time, and a deaf steward would move the others down its list.
    std::thread::sleep(Duration::from_secs(20));
    expect(&lab, &["check"], false, &["node-1 to its observers (outbound)"])?;
    for record in incidents(&lab, &lab.state()?, began)? {
        let is_wrong = match record.step {
            Step::Verdict { verdict, .. } => verdict == Verdict::Dead,
            Step::Decided { .. } => record.steward == VICTIM,
            _ => false,
        };
        ensure!(!is_wrong, "{record:?}");
    }
    assert_eq!(nginx_on(&lab, VICTIM)?, pods);
    ensure!(
        serving(&lab, "nginx-")?
            .iter()
            .filter(|node| *node == VICTIM)
            .count()
            == pods.len()
    );
    drop(firewall);
    await_alive(&lab, LIMIT)?;
    lab.down()
}
