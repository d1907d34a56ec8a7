//! Tests which interface problems a host reports. It reports interfaces that carry its traffic, and none that
//! come and go with pods.

use std::time::Duration;

use anyhow::{Result, ensure};
use detector::host::interfaces::Interfaces;
use detector::host::rules::Problem;
use detector::netlink::monitor::InterfaceMonitor;
use detector_lab::wait::{runtime, until};

use crate::interfaces::ip;
use crate::net::{in_a_net, v4};

/// Limit for each wait. The kernel reports a lost carrier up to 1 s late.
const PATIENCE: Duration = Duration::from_secs(20);

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn only_interfaces_with_a_role_are_reported() -> Result<()> {
    in_a_net(|net| {
        let host = &net.subject;
        ip(host, "link set lo up")?;
        let runtime = runtime()?;
        let mut monitor = host.enter(|| {
            let _inside = runtime.enter();
            InterfaceMonitor::open()
        })??;
        let mut interfaces = Interfaces::default();
        let mut problems = || -> Result<Vec<Problem>> {
            let found = interfaces.handle_snapshot(&monitor.snapshot(&[v4(2)])?, detector::clock::now());
            Ok(found.into_iter().map(|finding| finding.problem).collect())
        };
        ensure!(problems()?.is_empty());
        for (of, fault, end, problem) in [
            (
                host,
                "link set eth0 down",
                "link set eth0 up",
                Problem::InterfaceNotUp,
            ),
            (
                &net.hub,
                "link set subject down",
                "link set subject up",
                Problem::InterfaceNotRunning,
            ),
            (
                host,
                "addr del 10.77.0.2/24 dev eth0",
                "addr add 10.77.0.2/24 dev eth0",
                Problem::NodeAddressMissing,
            ),
            (
                host,
                "link set lo down",
                "link set lo up",
                Problem::MissingLoopbackInterface,
            ),
        ] {
            ip(of, fault)?;
            until(fault, PATIENCE, || Ok(problems()? == [problem]))?;
            ip(of, end)?;
            until(end, PATIENCE, || Ok(problems()?.is_empty()))?;
        }
        for harmless in [
            "link add docker0 type bridge",
            "link add nodelocaldns type bridge",
            "link set nodelocaldns up",
            "link set nodelocaldns down",
            "link add cali1 type veth peer name pod1",
            "link set cali1 up",
            "link del cali1",
        ] {
            ip(host, harmless)?;
            let found = problems()?;
            ensure!(found.is_empty(), "{harmless}: {found:?}");
        }
        ip(host, "link del eth0")?;
        let found = problems()?;
        ensure!(found == [Problem::InterfaceMissing], "{found:?}");
        Ok(())
    })
}
