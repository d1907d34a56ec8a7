//! Tests of the gate's kernel program. The test takes the part of the keeper, and the prober that of a guard.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::programs::tc::TcAttachOptions;
use aya::programs::{LinkOrder, SchedClassifier, TcAttachType};
use detector::clock;
use detector::datapath::{Error, MappedGate, cleanup};
use detector_common::gate::{Echo, GuardId, LEASE_NS, OFF, Order, Permit, Setting};
use detector_core::gate::Obstacle;
use detector_lab::bpf::{Hook, pin_returning};
use detector_lab::echo::{HostDatapath, Prober, pair_key};
use detector_lab::mounts::BPFFS;
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use zerocopy::IntoBytes as _;

use crate::net::{BOOT, Net, OBSERVER, SUBJECT, in_a_net, no_tcx, subject, v4, v6};

const GUARD: GuardId = GuardId {
    member: OBSERVER,
    run: 7,
};
const EPOCH: u32 = 5;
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

fn with_gate(test: &str, echo: &str, body: impl FnOnce(&mut Gated<'_>) -> Result<()> + Send) -> Result<()> {
    in_a_net(|net| {
        let mut host = net.subject.enter(|| subject(echo).open())??;
        let checked = net.subject.enter(|| host.hooks.check_gate())?;
        if let Some(reason) = no_tcx() {
            assert_eq!(checked.map_err(|(obstacle, _)| obstacle), Err(Obstacle::NoTcx));
            return skipped(&format!("gate::{test}"), "tcx", &reason);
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

impl Gated<'_> {
    /// Begins an epoch whose first lease is over.
    fn expire(&self, drops: bool) {
        let setting = Setting {
            host: SUBJECT,
            boot: BOOT,
            epoch: EPOCH,
            guards: [GUARD, GuardId::default(), GuardId::default()],
            drops,
        };
        self.map
            .gate
            .set(&setting, clock::since_boot(clock::now()).0 - LEASE_NS);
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

    /// Checks whether a TCP connection from this namespace reaches a port of the observer.
    fn check(&self, from: &Namespace, to: (IpAddr, u16), passes: bool) -> Result<()> {
        check_connection(from, &self.net.observer, to.into(), passes)
    }
}

fn check_connection(from: &Namespace, server: &Namespace, to: SocketAddr, passes: bool) -> Result<()> {
    let _listener = server.enter(|| TcpListener::bind(to))??;
    let connected = from.enter(|| TcpStream::connect_timeout(&to, if passes { PATIENCE } else { QUIET }))?;
    ensure!(
        connected.is_ok() == passes,
        "{} to {to}: {connected:?}",
        from.name()
    );
    Ok(())
}

#[test]
fn grant_opens_and_release_switches_off() -> Result<()> {
    for echo in ["tc", "xdp"] {
        with_gate("grant_opens_and_release_switches_off", echo, |gated| {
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
fn gate_that_observes_only_counts() -> Result<()> {
    with_gate("gate_that_observes_only_counts", "tc", |gated| {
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
fn control_ports_pass_only_for_the_host() -> Result<()> {
    with_gate("control_ports_pass_only_for_the_host", "tc", |gated| {
        let Net {
            subject, observer, ..
        } = gated.net;
        let pod = Namespace::create("pod")?;
        let to_pod = pod.path().display().to_string();
        subject.exec(&[
            "ip", "link", "add", "pod", "netns", &to_pod, "link", "eth0", "type", "macvlan",
        ])?;
        add_address(&pod, "pod", "10.77.0.9/24")?;
        pod.exec(&["ip", "link", "set", "pod", "up"])?;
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
fn flush_drops_packets_that_wait_behind_the_gate() -> Result<()> {
    with_gate("flush_drops_packets_that_wait_behind_the_gate", "tc", |gated| {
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
fn gate_that_is_on_is_neither_moved_nor_removed() -> Result<()> {
    with_gate("gate_that_is_on_is_neither_moved_nor_removed", "tc", |gated| {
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
