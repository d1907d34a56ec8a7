//! Tests of members behind a VLAN of the host's interface. Tagged frames reach both interfaces, and get one
//! echo.

use anyhow::{Context as _, Result, ensure};
use detector_lab::echo::EchoHost;
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;

use crate::net::{Net, OBSERVER, check_single_echo, in_a_net, subject, v4};

/// An address in the network of the VLAN.
fn tagged(last: u8) -> std::net::IpAddr {
    std::net::IpAddr::from([10, 78, 0, last])
}

/// Adds VLAN 100 to the `eth0` of a host. Returns why this kernel cannot do so, or `None`.
fn add_vlan(namespace: &Namespace, last: u8) -> Result<Option<String>> {
    let add = [
        "ip", "link", "add", "link", "eth0", "name", "vlan100", "type", "vlan", "id", "100",
    ];
    if let Err(error) = namespace.exec(&add) {
        return Ok(Some(format!("{error:#}")));
    }
    add_address(namespace, "vlan100", &format!("10.78.0.{last}/24"))?;
    add_address(namespace, "vlan100", &format!("fd78::{last}/64"))?;
    namespace.exec(&["ip", "link", "set", "vlan100", "up"])?;
    Ok(None)
}

/// Runs a test in a network with VLAN 100 beside the untagged one. The test is skipped if the kernel has no
/// VLANs.
fn with_vlan(body: impl FnOnce(&Net) -> Result<()> + Send) -> Result<()> {
    in_a_net(|net| {
        for (namespace, last) in [(&net.subject, 2), (&net.observer, 3)] {
            if let Some(why) = add_vlan(namespace, last)? {
                return skipped("vlan", &why);
            }
        }
        body(net)
    })
}

#[test]
fn members_in_a_vlan_are_answered_there() -> Result<()> {
    with_vlan(|net| {
        for choice in ["tc", "clsact"] {
            let host = EchoHost {
                members: vec![(OBSERVER, tagged(3))],
                ..subject(choice)
            };
            let (_host, mode) = net.start(&host)?;
            ensure!(mode.contains("vlan100 by") && !mode.contains("eth0 by"), "{mode}");
            check_single_echo(&mut net.prober(tagged(3), tagged(2))?)
                .with_context(|| format!("echo by {choice}"))?;
            let v6 = |last| std::net::IpAddr::from([0xfd78, 0, 0, 0, 0, 0, 0, last]);
            check_single_echo(&mut net.prober(v6(3), v6(2))?)
                .with_context(|| format!("IPv6, echo by {choice}"))?;
        }
        Ok(())
    })
}

/// The kernel removes the tag of a frame before TC ingress, and keeps it beside the frame. Network cards do
/// the same. So the hook on the card sees a probe without a tag, but its echo must go back into the VLAN.
#[test]
fn echo_restores_a_tag_that_the_card_removed() -> Result<()> {
    with_vlan(|net| {
        for choice in ["tc", "clsact", "xdp"] {
            let host = EchoHost {
                members: vec![
                    (OBSERVER, v4(3)),
                    (OBSERVER + 1, tagged(9)),
                    (OBSERVER, tagged(3)),
                ],
                ..subject(choice)
            };
            let (_host, mode) = net.start(&host)?;
            ensure!(mode.contains("eth0 by") && mode.contains("vlan100 by"), "{mode}");
            let leaves_xdp = mode.contains("(XDP: the interface carries VLANs");
            ensure!(leaves_xdp == (choice == "xdp"), "{mode}");
            check_single_echo(&mut net.prober(tagged(3), tagged(2))?)
                .with_context(|| format!("tagged, {choice}"))?;
            check_single_echo(&mut net.prober(v4(3), v4(2))?)
                .with_context(|| format!("untagged, {choice}"))?;
        }
        Ok(())
    })
}

/// This member is behind a router in the VLAN. Its echo cannot leave by the hook of the card, as the tag
/// would stay with it. So it leaves by the hook of the VLAN.
#[test]
fn tagged_probe_through_a_router_gets_an_echo() -> Result<()> {
    with_vlan(|net| {
        let routed = std::net::IpAddr::from([10, 79, 0, 3]);
        net.observer
            .exec(&["ip", "addr", "add", "10.79.0.3/32", "dev", "lo"])?;
        net.subject
            .exec(&["ip", "route", "add", "10.79.0.0/24", "via", "10.78.0.3"])?;
        for choice in ["tc", "clsact"] {
            let host = EchoHost {
                members: vec![(OBSERVER + 1, v4(3)), (OBSERVER, routed)],
                ..subject(choice)
            };
            let (_host, mode) = net.start(&host)?;
            ensure!(mode.contains("eth0 by") && mode.contains("vlan100 by"), "{mode}");
            check_single_echo(&mut net.prober(routed, tagged(2))?)
                .with_context(|| format!("echo by {choice}"))?;
        }
        Ok(())
    })
}
