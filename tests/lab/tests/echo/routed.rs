//! Tests of members behind routers. An echo follows the routes of its host, and not the path of its probe.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::realtime::socket::{MeshSocket, SendResult};
use detector_lab::echo::{EchoHost, PORT, Prober};
use detector_lab::frames::Frames;
use detector_lab::netns::{Bridge, Namespace, add_address};
use detector_lab::wait::until;

use crate::interfaces::ip;
use crate::net::{Net, OBSERVER, SUBJECT, check_single_echo, in_a_net, subject, v4, v6};
use crate::wire::{Family, IPV4, IPV6, is_echo};

/// Limit for each wait. The agent follows a changed route within milliseconds, but the machine may be busy.
const LIMIT: Duration = Duration::from_secs(20);

/// An address in the network behind the routers.
pub(crate) fn far(last: u8) -> IpAddr {
    IpAddr::from([10, 79, 0, last])
}

pub(crate) fn far6(last: u16) -> IpAddr {
    IpAddr::from([0xfd79, 0, 0, 0, 0, 0, 0, last])
}

/// Two routers between the network of the hosts and a far network. The observer is in the far one.
pub(crate) struct Routed<'a> {
    pub(crate) net: &'a Net,
    pub(crate) far: Namespace,
    /// They have the addresses .11 and .12 in both networks.
    pub(crate) routers: [Namespace; 2],
}

impl<'a> Routed<'a> {
    /// Creates the far network and the routers. The observer sends through the first router.
    pub(crate) fn create(net: &'a Net) -> Result<Self> {
        let distant = Namespace::create("far")?;
        Bridge::create(&distant, "10.79.0.3/24")?;
        add_address(&distant, "br0", "fd79::3/64")?;
        let routers = [router(net, &distant, 11)?, router(net, &distant, 12)?];
        let routed = Self {
            net,
            far: distant,
            routers,
        };
        routed.set_probe_router(11)?;
        net.subject.sysctl("net.ipv4.conf.all.rp_filter", "0")?;
        net.subject.sysctl("net.ipv4.conf.eth0.rp_filter", "0")?;
        Ok(routed)
    }

    /// Selects the router for the probes of the observer.
    pub(crate) fn set_probe_router(&self, router: u8) -> Result<()> {
        let (v4, v6) = (format!("10.79.0.{router}"), format!("fd79::{router}"));
        self.far
            .exec(&["ip", "route", "replace", "default", "via", &v4])?;
        self.far
            .exec(&["ip", "-6", "route", "replace", "default", "via", &v6])?;
        Ok(())
    }

    pub(crate) fn prober(&self, from: IpAddr, to: IpAddr) -> Result<Prober> {
        Prober::bind(&self.far, (OBSERVER, from), (SUBJECT, to))
    }

    /// Gives the subject a second interface `eth1`, 10.78.0.2, to the second router, 10.78.0.12.
    pub(crate) fn add_second_interface(&self) -> Result<()> {
        let subject = self.net.subject.path().display().to_string();
        let add = [
            "ip", "link", "add", "eth1", "type", "veth", "peer", "name", "eth1",
        ];
        self.routers[1].exec(&[&add[..], &["netns", &subject]].concat())?;
        for (namespace, address) in [
            (&self.routers[1], "10.78.0.12/24"),
            (&self.net.subject, "10.78.0.2/24"),
        ] {
            namespace.sysctl("net.ipv4.conf.eth1.rp_filter", "0")?;
            add_address(namespace, "eth1", address)?;
            namespace.exec(&["ip", "link", "set", "eth1", "up"])?;
        }
        Ok(())
    }

    /// Sends probes until the kernel's echo arrives at this interface of a router, with its hardware address.
    pub(crate) fn await_through(
        &self,
        router: usize,
        interface: &str,
        family: Family,
        prober: &mut Prober,
    ) -> Result<()> {
        let router = &self.routers[router];
        let wire = Frames::open(router, interface)?;
        let own = router.hardware_address(interface)?;
        let deadline = Instant::now() + LIMIT;
        loop {
            let echo = prober.warm_up()?;
            let seen = wire.receive(|frame| is_echo(frame, family) && frame[..6] == own);
            if echo.health() == 0 && seen.is_ok() {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "no echo went through {interface} of {}",
                router.name()
            );
        }
    }
}

/// Creates a router between the network of the hosts and a far one. `last` is the last byte of its address in
/// both.
fn router(net: &Net, distant: &Namespace, last: u8) -> Result<Namespace> {
    let port = format!("router{last}");
    let router = Namespace::create(&port)?;
    for key in [
        "net.ipv4.conf.all.rp_filter",
        "net.ipv4.conf.default.rp_filter",
        "net.ipv4.conf.all.send_redirects",
        "net.ipv4.conf.default.send_redirects",
    ] {
        router.sysctl(key, "0")?;
    }
    router.sysctl("net.ipv4.ip_forward", "1")?;
    router.sysctl("net.ipv6.conf.all.forwarding", "1")?;
    Bridge::existing(&net.hub).connect(&router, &port, &format!("10.77.0.{last}/24"))?;
    add_address(&router, "eth0", &format!("fd77::{last}/64"))?;
    let inside = router.path().display().to_string();
    let add = [
        "ip", "link", "add", &port, "type", "veth", "peer", "name", "far", "netns", &inside,
    ];
    distant.exec(&add)?;
    distant.exec(&["ip", "link", "set", &port, "master", "br0", "up"])?;
    add_address(&router, "far", &format!("10.79.0.{last}/24"))?;
    add_address(&router, "far", &format!("fd79::{last}/64"))?;
    router.exec(&["ip", "link", "set", "far", "up"])?;
    Ok(router)
}

pub(crate) fn in_a_routed_net(body: impl FnOnce(&Routed<'_>) -> Result<()> + Send) -> Result<()> {
    in_a_net(|net| body(&Routed::create(net)?))
}

/// The subject. Its members are an observer behind the routers, and a host on its own link.
fn subject_of_far(choice: &str) -> EchoHost {
    EchoHost {
        members: vec![(OBSERVER, far(3)), (OBSERVER, far6(3)), (OBSERVER + 1, v4(3))],
        ..subject(choice)
    }
}

pub(crate) fn route(namespace: &Namespace, words: &str) -> Result<()> {
    let argv: Vec<&str> = ["ip", "route", "replace"]
        .into_iter()
        .chain(words.split(' '))
        .collect();
    namespace.exec(&argv)?;
    Ok(())
}

/// Probes come from the hardware address of the first router, but the route back leads through the second
/// one.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn echo_goes_to_the_router_of_the_route() -> Result<()> {
    for choice in ["tc", "xdp"] {
        in_a_routed_net(|routed| {
            let near = &routed.net.subject;
            route(near, "10.79.0.0/24 via 10.77.0.12")?;
            route(near, "fd79::/64 via fd77::12")?;
            let (_host, mode) = routed.net.start(&subject_of_far(choice))?;
            ensure!(choice != "xdp" || mode.starts_with("xdp-generic"), "{mode}");
            let mut over_v4 = routed.prober(far(3), v4(2))?;
            let mut over_v6 = routed.prober(far6(3), v6(2))?;
            routed.await_through(1, "eth0", IPV4, &mut over_v4)?;
            routed.await_through(1, "eth0", IPV6, &mut over_v6)?;
            // A host on the same link gets its echoes directly.
            check_single_echo(&mut routed.net.prober(v4(3), v4(2))?)?;
            // The echoes follow a changed route.
            route(near, "10.79.0.0/24 via 10.77.0.11")?;
            routed.await_through(0, "eth0", IPV4, &mut over_v4)
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// Probes arrive at an interface that does not lead back to the observer. It leads back later, first by a
/// rule, and then as the second hop of the route.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn echo_leaves_by_the_interface_that_leads_back() -> Result<()> {
    in_a_routed_net(|routed| {
        let near = &routed.net.subject;
        routed.add_second_interface()?;
        route(near, "10.79.0.0/24 via 10.78.0.12")?;
        let (_host, mode) = routed.net.start(&subject_of_far("tc"))?;
        ensure!(mode.contains("eth0 by") && mode.contains("eth1 by"), "{mode}");
        let mut prober = routed.prober(far(3), v4(2))?;
        routed
            .await_through(1, "eth1", IPV4, &mut prober)
            .context("another interface")?;
        near.exec(&["ip", "rule", "add", "from", "10.77.0.2", "lookup", "7"])?;
        route(near, "default via 10.77.0.11 table 7")?;
        routed
            .await_through(0, "eth0", IPV4, &mut prober)
            .context("a rule by source address")?;
        near.exec(&["ip", "rule", "del", "from", "10.77.0.2", "lookup", "7"])?;
        routed
            .await_through(1, "eth1", IPV4, &mut prober)
            .context("the rule is gone")?;
        route(
            near,
            "10.79.0.0/24 nexthop via 10.78.0.12 dev eth1 nexthop via 10.77.0.11 dev eth0",
        )?;
        routed
            .await_through(0, "eth0", IPV4, &mut prober)
            .context("two hops")
    })
}

/// A host with BGP: it has two interfaces, each with a router behind it. The node's address is on neither of
/// them.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn loopback_address_is_answered_through_both_interfaces() -> Result<()> {
    in_a_routed_net(|routed| {
        let near = &routed.net.subject;
        routed.add_second_interface()?;
        near.exec(&["ip", "addr", "add", "10.80.0.2/32", "dev", "lo"])?;
        let address = IpAddr::from([10, 80, 0, 2]);
        let both = "10.79.0.0/24 nexthop via 10.77.0.11 dev eth0 nexthop via 10.78.0.12 dev eth1";
        route(near, both)?;
        route(&routed.routers[0], "10.80.0.2/32 via 10.77.0.2")?;
        route(&routed.routers[1], "10.80.0.2/32 via 10.78.0.2")?;
        let host = EchoHost {
            members: vec![(OBSERVER, far(3))],
            ..subject("tc")
        };
        let (_host, mode) = routed.net.start(&host)?;
        ensure!(mode.contains("eth0 by") && mode.contains("eth1 by"), "{mode}");
        let mut prober = routed.prober(far(3), address)?;
        routed
            .await_through(0, "eth0", IPV4, &mut prober)
            .context("the first one")?;
        routed.set_probe_router(12)?;
        routed
            .await_through(1, "eth1", IPV4, &mut prober)
            .context("the second one")?;
        // One cable is pulled. The route then has one hop less, and the echoes continue.
        near.exec(&["ip", "link", "set", "eth0", "down"])?;
        routed
            .await_through(1, "eth1", IPV4, &mut prober)
            .context("one is left")
    })
}

/// Routers remove the route to a dead host. Probes to it must count as lost. They must not count as unsent
/// because of a fault of the own host.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn probe_counts_as_sent_when_there_is_no_route() -> Result<()> {
    let alone = Namespace::create("alone")?;
    let socket = alone.enter(|| MeshSocket::bind(PORT))??;
    for to in [far(3), far6(3)] {
        ensure!(
            socket.send((to, PORT).into(), b"probe") == SendResult::Left,
            "{to}"
        );
    }
    Ok(())
}

/// Without the compatibility mode, a route names only its nexthop object. FRR installs such routes.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn hooks_follow_nexthop_objects() -> Result<()> {
    in_a_net(|net| {
        let routed = Routed::create(net)?;
        routed.add_second_interface()?;
        net.subject.sysctl("net.ipv4.nexthop_compat_mode", "0")?;
        ip(&net.subject, "nexthop add id 1 via 10.77.0.11 dev eth0")?;
        until("eth1 has a carrier", LIMIT, || {
            Ok(ip(&net.subject, "nexthop add id 2 via 10.78.0.12 dev eth1").is_ok())
        })?;
        ip(&net.subject, "nexthop add id 3 group 1/2")?;
        let host = EchoHost {
            members: vec![(OBSERVER, far(3))],
            ..subject("tc")
        };
        for (id, has_second) in [(1, false), (3, true)] {
            ip(&net.subject, &format!("route replace 10.79.0.0/24 nhid {id}"))?;
            let (_host, line) = net.start(&host)?;
            ensure!(
                line.contains("eth0 by ") && line.contains("eth1 by ") == has_second,
                "{line}"
            );
            routed.await_through(0, "eth0", IPV4, &mut routed.prober(far(3), v4(2))?)?;
        }
        Ok(())
    })
}
