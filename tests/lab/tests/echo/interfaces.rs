//! Tests on which interface a host answers. This is the one with the address, and not the interfaces that it
//! consists of.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;

use crate::net::{Net, best_mode, check_single_echo, in_a_net, subject, v4, v6};

pub(crate) fn ip(namespace: &Namespace, words: &str) -> Result<()> {
    let argv: Vec<&str> = ["ip"].into_iter().chain(words.split(' ')).collect();
    namespace.exec(&argv)?;
    Ok(())
}

/// Makes `eth0` a member of `master`, and moves the addresses to `master`.
fn enslave(namespace: &Namespace, master: &str) -> Result<()> {
    for words in [
        "addr flush dev eth0".to_owned(),
        "link set eth0 down".to_owned(),
        format!("link set eth0 master {master}"),
        "link set eth0 up".to_owned(),
        format!("link set {master} up"),
    ] {
        ip(namespace, &words)?;
    }
    add_address(namespace, master, "10.77.0.2/24")?;
    add_address(namespace, master, "fd77::2/64")
}

/// Checks that the kernel answers on this interface only.
fn check_interface(net: &Net, interface: &str) -> Result<()> {
    for choice in ["tc", "clsact", "xdp"] {
        let (_host, mode) = net.start(&subject(choice))?;
        ensure!(
            mode.contains(&format!(": {interface} by ")) && !mode.contains("eth0 by"),
            "{mode}"
        );
        for (from, to) in [(v4(3), v4(2)), (v6(3), v6(2))] {
            check_single_echo(&mut net.prober(from, to)?)
                .with_context(|| format!("echo by {choice}: {mode}"))?;
        }
    }
    Ok(())
}

#[test]
fn bond_answers_instead_of_its_members() -> Result<()> {
    in_a_net(|net| {
        if let Err(why) = ip(&net.subject, "link add bond0 type bond mode active-backup") {
            return skipped("bonding", &format!("{why:#}"));
        }
        enslave(&net.subject, "bond0")?;
        check_interface(net, "bond0")
    })
}

#[test]
fn bridge_answers_instead_of_its_ports() -> Result<()> {
    in_a_net(|net| {
        ip(&net.subject, "link add br0 type bridge")?;
        enslave(&net.subject, "br0")?;
        check_interface(net, "br0")
    })
}

#[test]
fn probe_to_another_interfaces_address_gets_an_echo() -> Result<()> {
    in_a_net(|net| {
        if let Err(why) = ip(&net.subject, "link add node0 type dummy") {
            return skipped("dummy", &format!("{why:#}"));
        }
        add_address(&net.subject, "node0", "10.80.0.2/32")?;
        ip(&net.subject, "link set node0 up")?;
        ip(&net.observer, "route add 10.80.0.2/32 via 10.77.0.2")?;
        let (_host, mode) = net.start(&subject("tc"))?;
        ensure!(mode.contains("eth0 by") && !mode.contains("node0"), "{mode}");
        check_single_echo(&mut net.prober(v4(3), IpAddr::from([10, 80, 0, 2]))?)
    })
}

#[test]
fn node_sends_each_echo_from_the_probed_address() -> Result<()> {
    in_a_net(|net| {
        add_address(&net.subject, "eth0", "10.77.0.22/24")?;
        add_address(&net.subject, "eth0", "fd77::22/64")?;
        let (_host, mode) = net.start(&subject("auto"))?;
        ensure!(mode.starts_with(best_mode().as_str()), "{mode}");
        for (from, to) in [(v4(3), v4(2)), (v4(3), v4(22)), (v6(3), v6(2)), (v6(3), v6(0x22))] {
            // The prober accepts no echo from another address.
            check_single_echo(&mut net.prober(from, to)?).with_context(|| to.to_string())?;
        }
        Ok(())
    })
}
