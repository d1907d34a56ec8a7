//! Tests of the gate's kernel program. The test takes the part of the keeper, and the prober that of a guard.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::programs::tc::TcAttachOptions;
use aya::programs::{LinkOrder, SchedClassifier, TcAttachType};
use detector::clock;
use detector::datapath::{Error, MappedGate, cleanup};
use detector::gate::GateWorker;
use detector_common::gate::{Echo, GuardId, LEASE_NS, OFF, Order, Permit, Setting};
use detector_core::gate::{GateInput, HookOrder, Obstacle};
use detector_lab::bpf::{Hook, pin_returning};
use detector_lab::echo::{HostDatapath, Prober, pair_key};
use detector_lab::mounts::BPFFS;
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use zerocopy::IntoBytes as _;

use crate::interfaces::ip;
use crate::net::{BOOT, Net, OBSERVER, SUBJECT, WatchedHost, in_a_net, no_tcx, subject, v4, v6};

const GUARD: GuardId = GuardId {
    member: OBSERVER,
    run: 7,
};
const EPOCH: u32 = 5;
const DNS: u16 = 53;
const NFS: u16 = 2049;

/// Wait for packets that should not come, and time limit for packets that should.
const QUIET: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(10);

/// A subject whose gate has its hooks.
struct Gated<'a> {
    net: &'a Net,
    host: HostDatapath,
    map: MappedGate,
    prober: Prober,
}

fn with_gate(echo: &str, body: impl FnOnce(&mut Gated<'_>) -> Result<()> + Send) -> Result<()> {
    in_a_net(|net| {
        let mut host = net.subject.enter(|| subject(echo).open())??;
        let checked = net.subject.enter(|| host.hooks.check_gate())?;
        if let Some(reason) = no_tcx() {
            assert_eq!(checked.map_err(|(obstacle, _)| obstacle), Err(Obstacle::NoTcx));
            return skipped("tcx", &reason);
        }
        assert_eq!(checked, Ok(()));
        let map = MappedGate::open(Path::new(BPFFS))?.context("no gate")?;
        let mut prober = Prober::bind(&net.observer, (OBSERVER, v4(3)), (SUBJECT, v4(2)))?;
        prober.warm_up()?;
        body(&mut Gated {
            net,
            host,
            map,
            prober,
        })
    })
}

/// Begins an epoch whose first lease is over.
fn expire(map: &MappedGate, drops: bool) {
    let setting = Setting {
        host: SUBJECT,
        boot: BOOT,
        epoch: EPOCH,
        guards: [GUARD, GuardId::default(), GuardId::default()],
        drops,
    };
    map.gate
        .set(&setting, clock::since_boot(clock::now()).0 - LEASE_NS);
}

impl Gated<'_> {
    fn expire(&self, drops: bool) {
        expire(&self.map, drops);
    }

    /// Sends this order for the newest echo, and returns the epoch in the next one.
    fn order(&mut self, order: Order) -> Result<u32> {
        let Echo {
            host,
            boot,
            epoch,
            time,
            ..
        } = Echo::of(&self.prober.get_echo()?);
        let mut probe = self.prober.next_probe();
        Permit {
            guard: GUARD,
            host,
            boot,
            epoch,
            time,
            order,
        }
        .write(&mut probe);
        probe.seal(pair_key(OBSERVER, SUBJECT).key());
        self.prober.send(probe.as_bytes())?;
        self.prober.await_datagram()?;
        Ok(Echo::of(&self.prober.get_echo()?).epoch)
    }

    /// Adds a pod on a macvlan of the subject. Its address ends in 9.
    fn add_pod(&self) -> Result<Namespace> {
        let pod = Namespace::create("pod")?;
        let to_pod = pod.path().display().to_string();
        self.net.subject.exec(&[
            "ip", "link", "add", "pod", "netns", &to_pod, "link", "eth0", "type", "macvlan",
        ])?;
        add_address(&pod, "pod", "10.77.0.9/24")?;
        pod.exec(&["ip", "link", "set", "pod", "up"])?;
        Ok(pod)
    }

    /// Checks whether a TCP connection from this namespace reaches a port of the observer.
    fn check(&self, from: &Namespace, to: (IpAddr, u16), passes: bool) -> Result<()> {
        check_connection(from, &self.net.observer, to.into(), passes)
    }
}

fn check_connection(from: &Namespace, server: &Namespace, to: SocketAddr, passes: bool) -> Result<()> {
    // The last listener can stay open for a moment, in a child process that another test has forked.
    let mut listener = None;
    until("the port is free", PATIENCE, || {
        match server.enter(|| TcpListener::bind(to))? {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            bound => listener = Some(bound?),
        }
        Ok(listener.is_some())
    })?;
    let connected = from.enter(|| TcpStream::connect_timeout(&to, if passes { PATIENCE } else { QUIET }))?;
    ensure!(
        connected.is_ok() == passes,
        "{} to {to}: {connected:?}",
        from.name()
    );
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn grant_opens_and_release_switches_off() -> Result<()> {
    for echo in ["tc", "xdp"] {
        with_gate(echo, |gated| {
            let (subject, storage) = (&gated.net.subject, (v4(3), NFS));
            gated.check(subject, storage, true)?;
            gated.expire(true);
            assert_eq!(gated.order(Order::None)?, EPOCH);
            gated.check(subject, storage, false)?;
            assert_eq!(gated.order(Order::Grant)?, EPOCH);
            gated.check(subject, storage, true)?;
            until("the lease ends", PATIENCE, || {
                Ok(gated.map.gate.is_shut(clock::since_boot(clock::now()).0))
            })?;
            gated.check(subject, storage, false)?;
            assert_eq!(gated.order(Order::Release)?, OFF);
            gated.check(subject, storage, true)?;
            assert_eq!(
                (gated.map.enforced.times.get(), gated.map.observed.times.get()),
                (2, 0)
            );
            Ok(())
        })
        .context(echo)?;
    }
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn gate_that_observes_only_counts() -> Result<()> {
    with_gate("tc", |gated| {
        gated.expire(false);
        gated.check(&gated.net.subject, (v4(3), NFS), true)?;
        ensure!(
            gated.map.observed.packets.get() > 0 && gated.map.enforced.times.get() == 0,
            "{:?}",
            *gated.map
        );
        Ok(())
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn control_ports_pass_only_for_the_host() -> Result<()> {
    with_gate("tc", |gated| {
        let Net {
            subject, observer, ..
        } = gated.net;
        let pod = gated.add_pod()?;
        gated.check(&pod, (v4(3), 2379), true)?;
        gated.expire(true);
        // Neighbours must be found through the shut gate.
        subject.exec(&["ip", "neighbour", "flush", "all"])?;
        for (own, other) in [(v4(2), v4(3)), (v6(2), v6(3))] {
            for (port, passes) in [(6443, true), (2379, true), (22, false), (NFS, false)] {
                gated.check(subject, (other, port), passes)?;
            }
            check_connection(observer, subject, (own, 22).into(), true)?;
            check_connection(observer, subject, (own, 3306).into(), false)?;
        }
        gated.check(&pod, (v4(3), 2379), false)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn dns_queries_pass_only_for_the_host() -> Result<()> {
    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03api\0\0\x01\0\x01";
    with_gate("tc", |gated| {
        let (net, pod) = (gated.net, gated.add_pod()?);
        let by_v4 = net.bind(&net.observer, v4(3), DNS)?;
        let by_v6 = net.bind(&net.observer, v6(3), DNS)?;
        gated.expire(true);
        for (from, address, server, datagram, passes) in [
            (&net.subject, v4(2), &by_v4, QUERY, true),
            (&net.subject, v6(2), &by_v6, QUERY, true),
            (&net.subject, v4(2), &by_v4, b"the packet of a tunnel", false),
            (&pod, v4(9), &by_v4, QUERY, false),
        ] {
            server.set_read_timeout(Some(if passes { PATIENCE } else { QUIET }))?;
            net.bind(from, address, 0)?
                .send_to(datagram, server.local_addr()?)?;
            assert_eq!(server.recv(&mut [0]).is_ok(), passes, "{address}: {datagram:?}");
        }
        Ok(())
    })
}

/// TCP gives up after 8 s if the kernel tells it of each drop, but only after 15 minutes of losses on the wire.
#[test]
#[ignore = "required: .ci/run"]
fn idle_connection_outlasts_a_shut_gate() -> Result<()> {
    with_gate("tc", |gated| {
        let listener = gated.net.observer.enter(|| TcpListener::bind((v4(3), NFS)))??;
        let mut client = gated.net.subject.enter(|| TcpStream::connect((v4(3), NFS)))??;
        let (mut server, _) = listener.accept()?;
        gated.expire(true);
        client.write_all(b"x")?;
        server.set_read_timeout(Some(Duration::from_secs(11)))?;
        ensure!(
            server.read(&mut [0]).is_err(),
            "the byte has passed the shut gate"
        );
        let error = client.take_error()?;
        ensure!(error.is_none(), "the connection has ended: {error:?}");
        gated.map.gate.end(EPOCH);
        server.set_read_timeout(Some(Duration::from_mins(1)))?;
        Ok(server.read_exact(&mut [0])?)
    })
}

/// This host has no keeper, which would order a check each second.
#[test]
#[ignore = "required: .ci/run"]
fn link_event_attaches_the_missing_hooks_of_a_gate_that_is_on() -> Result<()> {
    in_a_net(|net| {
        if let Some(reason) = no_tcx() {
            return skipped("tcx", &reason);
        }
        let _host = WatchedHost::start(net, &subject("tc"))?;
        expire(&MappedGate::open(Path::new(BPFFS))?.context("no gate")?, true);
        let check_shut = || {
            until("eth0 has the gate's hook", PATIENCE, || {
                let query = || SchedClassifier::query_tcx("eth0", TcAttachType::Egress);
                Ok(!net.subject.enter(query)??.1.is_empty())
            })?;
            check_connection(&net.subject, &net.observer, (v4(3), NFS).into(), false)
        };
        // A new network card has no echo hook, and neither has this link.
        ip(&net.subject, "link add other type veth peer name peer")?;
        check_shut().context("an event about another link")?;
        net.reconnect_subject()?;
        check_shut().context("the link was created again")
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn pins_that_end_with_the_agent_allow_no_gate() -> Result<()> {
    with_gate("tc", |gated| {
        let check = || GateWorker::new(None).execute(HookOrder::Check(0), &mut gated.host.hooks);
        let checked = gated.net.subject.enter(check)?;
        assert_eq!(checked, Some(GateInput::Hooks(0, Err(Obstacle::PrivatePins))));
        Ok(())
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn flush_drops_packets_that_wait_behind_the_gate() -> Result<()> {
    with_gate("tc", |gated| {
        let Net {
            subject, observer, ..
        } = gated.net;
        let server = observer.enter(|| UdpSocket::bind((v4(3), NFS)))??;
        let client = subject.enter(|| UdpSocket::bind((v4(2), 0)))??;
        // The queue passes one datagram a second.
        subject.exec(
            &"tc qdisc add dev eth0 root tbf rate 8kbit burst 1600 limit 100k"
                .split(' ')
                .collect::<Vec<_>>(),
        )?;
        for _ in 0..30 {
            client.send_to(&[0; 958], (v4(3), NFS))?;
        }
        subject.enter(|| gated.host.hooks.flush_gate())??;
        gated.expire(true);
        let arrives = || -> Result<bool> {
            server.set_nonblocking(true)?;
            while server.recv(&mut [0]).is_ok() {}
            server.set_nonblocking(false)?;
            server.set_read_timeout(Some(Duration::from_secs(3)))?;
            Ok(server.recv(&mut [0]).is_ok())
        };
        ensure!(
            arrives()?,
            "nothing waits in the queue: an open gate has flushed it"
        );
        subject.enter(|| gated.host.hooks.flush_gate())??;
        ensure!(!arrives()?, "a datagram has left after the flush");
        Ok(())
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn gate_that_is_on_is_neither_moved_nor_removed() -> Result<()> {
    with_gate("tc", |gated| {
        let (subject, pins) = (&gated.net.subject, Path::new(BPFFS));
        gated.expire(true);
        ensure!(matches!(gated.host.hooks.detach_gate(), Err(Error::GateIsOn)));
        ensure!(matches!(subject.enter(|| cleanup(pins))?, Err(Error::GateIsOn)));
        // The next agent takes the gate over as it is.
        gated.host = subject.enter(|| crate::net::subject("tc").open())??;
        ensure!(gated.host.hooks.is_gate_left());
        assert_eq!(subject.enter(|| gated.host.hooks.check_gate())?, Ok(()));
        gated.check(subject, (v4(3), NFS), false)?;

        // This program lets each packet leave.
        pin_returning(Hook::Tc, "other", 0, &pins.join("other"))?;
        let mut other = SchedClassifier::from_pin(pins.join("other"))?;
        let first = TcAttachOptions::TcxOrder(LinkOrder::first());
        subject.enter(|| other.attach_with_options("eth0", TcAttachType::Egress, first))??;
        let checked = subject.enter(|| gated.host.hooks.check_gate())?;
        assert_eq!(checked.map_err(|(obstacle, _)| obstacle), Err(Obstacle::Hooks));
        gated.map.gate.end(EPOCH);
        assert_eq!(subject.enter(|| gated.host.hooks.check_gate())?, Ok(()));
        gated.expire(true);
        gated.check(subject, (v4(3), NFS), false)
    })
}
