//! Tests of the carrier of the links to the members. The kernel reports when a cable is pulled, and when it
//! is back.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use detector::netlink::monitor::CarrierMonitor;
use detector_lab::netns::Namespace;
use detector_lab::wait::runtime;

use crate::net::{Net, in_a_net, v4};

/// Limit for each report. The kernel's linkwatch reports up to 1 s late, and the machine may be busy.
pub(crate) const LINKWATCH_LIMIT: Duration = Duration::from_secs(20);

/// Waits until the kernel reports that the links are up, or down.
async fn await_carrier(carrier: &mut CarrierMonitor, up: bool) -> Result<()> {
    let reported = async {
        while carrier.changed().await? != up {}
        Ok(())
    };
    let reported = tokio::time::timeout(LINKWATCH_LIMIT, reported).await;
    reported.with_context(|| format!("no report within {} s: up {up}", LINKWATCH_LIMIT.as_secs()))?
}

fn set(namespace: &Namespace, interface: &str, state: &str) -> Result<()> {
    namespace.exec(&["ip", "link", "set", interface, state])?;
    Ok(())
}

/// Runs `body` with a carrier monitor in the network of the subject.
fn with_carrier(net: &Net, body: impl AsyncFnOnce(&mut CarrierMonitor) -> Result<()> + Send) -> Result<()> {
    net.subject
        .enter(|| runtime()?.block_on(async { body(&mut CarrierMonitor::open()?).await }))?
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pulled_cable_and_its_return_are_reported() -> Result<()> {
    in_a_net(|net| {
        with_carrier(net, async |carrier| {
            ensure!(carrier.set_members(&[v4(3)]), "down before anything happened");
            for _ in 0..2 {
                // This is the other end of the subject's cable. The subject's own interface stays up, but has
                // no carrier.
                set(&net.hub, "subject", "down")?;
                await_carrier(carrier, false).await?;
                set(&net.hub, "subject", "up")?;
                await_carrier(carrier, true).await?;
            }
            // If the interface is down or removed, there is no route.
            set(&net.subject, "eth0", "down")?;
            await_carrier(carrier, false).await?;
            set(&net.subject, "eth0", "up")?;
            await_carrier(carrier, true).await?;
            net.subject.exec(&["ip", "link", "del", "eth0"])?;
            await_carrier(carrier, false).await
        })
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn one_link_with_a_carrier_is_enough() -> Result<()> {
    in_a_net(|net| {
        net.subject
            .exec(&["ip", "link", "add", "second", "type", "veth", "peer", "end"])?;
        net.subject
            .exec(&["ip", "addr", "add", "10.88.0.1/24", "dev", "second"])?;
        set(&net.subject, "second", "up")?;
        set(&net.subject, "end", "up")?;
        let elsewhere = "10.88.0.2".parse()?;
        with_carrier(net, async |carrier| {
            ensure!(carrier.set_members(&[v4(3)]));
            set(&net.hub, "subject", "down")?;
            await_carrier(carrier, false).await?;
            ensure!(
                carrier.set_members(&[v4(3), elsewhere]),
                "the second link has a carrier"
            );
            set(&net.subject, "end", "down")?;
            await_carrier(carrier, false).await?;
            ensure!(carrier.set_members(&[v4(2)]), "its own address needs no cable");
            ensure!(carrier.set_members(&[]), "there is no member");
            let unreachable = "198.51.100.1".parse()?;
            ensure!(!carrier.set_members(&[unreachable]), "no route");
            Ok(())
        })
    })
}
