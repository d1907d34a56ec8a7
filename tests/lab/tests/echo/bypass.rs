//! Connections to dead pods on a host whose network plugin takes the packets of pods past nftables.

mod frames;
pub(crate) mod hosts;

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result, ensure};
use aya::programs::LinkOrder;
use aya::programs::TcAttachType::{Egress, Ingress};
use detector::netlink::plugin::NetworkPlugin;
use detector::refusals::{Coverage, RefusalChoice, RefusalTable};
use detector_core::message::refusal_list::RefusalScope::{All, New};
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;

use self::hosts::{CLIENT, DEAD, Foreign, GO_ON, LIVING, PAUSED, TAKE, programs, start, with_hosts, words};
use crate::interfaces::ip;
use crate::net::{in_a_net, no_tcx, subject, v4};
use crate::refusals::{
    LIMIT, PATIENCE, PORT, await_error, check_socket_destroy, connect, exchange, open, send_list,
    start_refusals,
};
use crate::tunnels::open_tun;

fn connect_error(from: &Namespace, to: &str) -> Result<Option<ErrorKind>> {
    let connected = connect(from, SocketAddr::new(to.parse()?, PORT))?;
    Ok(connected.err().map(|error| error.kind()))
}

/// Checks that new connections and datagrams to this address are rejected.
fn check_rejected(from: &Namespace, to: &str) -> Result<()> {
    let error = connect_error(from, to)?;
    ensure!(
        error == Some(ErrorKind::ConnectionRefused),
        "TCP to {to}: {error:?}"
    );
    let udp = from.enter(|| UdpSocket::bind("[::]:0"))??;
    udp.connect((to, PORT))?;
    udp.set_read_timeout(Some(PATIENCE))?;
    let answer = udp.send(b"?").and_then(|_| udp.recv(&mut [0]));
    let error = answer.err().map(|error| error.kind());
    ensure!(
        error == Some(ErrorKind::ConnectionRefused),
        "UDP to {to}: {error:?}"
    );
    Ok(())
}

#[test]
fn pods_are_rejected_until_the_dead_pod_is_heard() -> Result<()> {
    with_hosts(|hosts| {
        let listener = hosts.remote.enter(|| TcpListener::bind(("::", PORT)))??;
        let connections = DEAD.map(|to| open(&hosts.pod, to, &listener));
        let mut connections = connections.into_iter().collect::<Result<Vec<_>>>()?;
        hosts.silence(&DEAD)?;

        let mut table = hosts.host.enter(RefusalTable::open)??;
        let addresses: [IpAddr; 2] = [DEAD[0].parse()?, DEAD[1].parse()?];
        table.replace(&addresses.map(|address| (address, New)).into())?;
        let error = connect_error(&hosts.pod, DEAD[0])?;
        ensure!(
            error == Some(ErrorKind::TimedOut),
            "nftables sees the pod: {error:?}"
        );

        let agent = start(&hosts.host)?;
        let status = agent.status();
        ensure!(status.coverage == Coverage::Ebpf, "{status:?}");
        ensure!(status.bypassed_by == Some(NetworkPlugin::Ebpf), "{status:?}");
        ensure!(status.ebpf_interfaces == ["eth0", "tunnel0"], "{status:?}");
        send_list(&agent, &DEAD.map(|address| (address, New)))?;
        until("both are rejected", LIMIT, || Ok(agent.status().refused == 2))?;
        for answers_pass_nftables in [false, true] {
            hosts.route_answers(answers_pass_nftables)?;
            DEAD.iter().try_for_each(|to| check_rejected(&hosts.pod, to))?;
        }
        for (connection, _) in &mut connections {
            let error = exchange(connection)?;
            ensure!(error == Some(ErrorKind::WouldBlock), "it must stay: {error:?}");
        }
        let remaining = table.remaining(addresses)?;
        ensure!(
            remaining == Some(addresses.into()),
            "an answer was a sign of life"
        );

        // Only the eBPF program sees these packets.
        hosts.route_answers(false)?;
        hosts.silence(&[])?;
        for (dead, client) in DEAD.into_iter().zip(CLIENT) {
            let speaker = hosts.remote.enter(|| UdpSocket::bind((dead, 0)))??;
            let hearer = hosts.pod.enter(|| UdpSocket::bind((client, 0)))??;
            hearer.set_read_timeout(Some(LIMIT))?;
            speaker.send_to(b"!", hearer.local_addr()?)?;
            hearer.recv(&mut [0])?;
            ensure!(connect_error(&hosts.pod, dead)?.is_none(), "{dead} has returned");
        }
        until("nftables lets them pass too", LIMIT, || {
            Ok(table.remaining(addresses)? == Some([].into()))
        })?;
        for (_, accepted) in &mut connections {
            accepted.set_read_timeout(Some(LIMIT))?;
            accepted
                .read_exact(&mut [0])
                .context("the request after the return")?;
        }
        Ok(())
    })
}

#[test]
fn open_connections_end_only_in_pods_of_this_host() -> Result<()> {
    if let Err(why) = check_socket_destroy() {
        return skipped("SOCK_DESTROY", &format!("{why:#}"));
    }
    with_hosts(|hosts| {
        let listener = hosts.remote.enter(|| TcpListener::bind(("::", PORT)))??;
        let open_all = |from: &Namespace, addresses: &[&str]| {
            let connections = addresses.iter().map(|to| open(from, to, &listener));
            connections.collect::<Result<Vec<_>>>()
        };
        let direct = open_all(&hosts.pod, &[DEAD[0], DEAD[1], &format!("::ffff:{}", DEAD[0])])?;
        let translated = open_all(&hosts.pod, &hosts.serve(DEAD)?)?;
        let mut staying = open_all(&hosts.pod, &hosts.serve(LIVING)?)?;
        staying.extend(open_all(&hosts.pod, &LIVING)?);
        staying.extend(open_all(&hosts.pod, &PAUSED)?);
        // The peer of the uplink is no pod, even behind a second link without a route.
        let peer = format!("peer name eth1 netns {}", hosts.remote.path().display());
        ip(&hosts.host, &format!("link add eth1 up type veth {peer}"))?;
        staying.extend(open_all(&hosts.remote, &DEAD)?);
        // Nor is a namespace that only shares the kernel.
        let stranger = Namespace::create("stranger")?;
        let _process = stranger.spawn(&["sleep", "60"])?;
        add_address(&stranger, "lo", DEAD[0])?;
        staying.push(open(
            &stranger,
            DEAD[0],
            &stranger.enter(|| TcpListener::bind(("::", PORT)))??,
        )?);
        hosts.silence(&[DEAD, PAUSED].concat())?;

        let agent = start(&hosts.host)?;
        let list = |scope| {
            [
                (DEAD[0], scope),
                (DEAD[1], scope),
                (PAUSED[0], New),
                (PAUSED[1], New),
            ]
        };
        send_list(&agent, &list(New))?;
        until("all are rejected", LIMIT, || Ok(agent.status().refused == 4))?;
        for (connection, _) in direct.iter().chain(&translated) {
            ensure!(
                connection.take_error()?.is_none(),
                "{connection:?} must stay for now"
            );
        }
        // One pod goes first. The other one's client is challenged too, and ignores a second challenge for a while.
        let mut first = list(New);
        first[0].1 = All;
        send_list(&agent, &first)?;
        let (through_service, _) = translated.first().context("no connection")?;
        until("the first pod's connection ends", LIMIT, || {
            Ok(through_service.peer_addr().is_err())
        })?;
        send_list(&agent, &list(All))?;
        for (connection, _) in direct.iter().chain(&translated) {
            let error = await_error(connection)?;
            ensure!(
                error == Some(ErrorKind::ConnectionReset),
                "{connection:?} got {error:?}"
            );
        }
        // The pod has the most connections, so the sweep would come to the other namespaces only now.
        std::thread::sleep(PATIENCE);
        send_list(&agent, &[])?;
        until("the rejections end", LIMIT, || Ok(agent.status().refused == 0))?;
        hosts.silence(&[])?;
        for (caller, called) in &mut staying {
            called.write_all(b"!")?;
            ensure!(await_error(caller)?.is_none(), "{caller:?} must stay");
        }
        Ok(())
    })
}

/// Beside Open vSwitch there are no programs, so nothing else sees the packets of the pod.
#[test]
fn connections_stay_if_their_pod_was_heard() -> Result<()> {
    if let Err(why) = check_socket_destroy() {
        return skipped("SOCK_DESTROY", &format!("{why:#}"));
    }
    with_hosts(|hosts| {
        ip(&hosts.host, "link add ovs-system type bridge")?;
        hosts.route_answers(false)?;
        let listener = hosts.remote.enter(|| TcpListener::bind(("::", PORT)))??;
        let [heard, idle, silent] = [DEAD[0], DEAD[0], DEAD[1]].map(|to| open(&hosts.pod, to, &listener));
        let ((heard, mut server), (idle, _idle_server), (silent, _silent_server)) = (heard?, idle?, silent?);
        // Sockets count their silence in ticks of the kernel.
        std::thread::sleep(PATIENCE);
        let agent = start(&hosts.host)?;
        ensure!(
            agent.status().coverage == Coverage::Partly,
            "{:?}",
            agent.status()
        );
        send_list(&agent, &DEAD.map(|address| (address, New)))?;
        until("both are rejected", LIMIT, || Ok(agent.status().refused == 2))?;
        std::thread::sleep(PATIENCE);
        server.write_all(b"!")?;
        ensure!(await_error(&heard)?.is_none());
        send_list(&agent, &DEAD.map(|address| (address, All)))?;
        ensure!(await_error(&silent)? == Some(ErrorKind::ConnectionAborted));
        std::thread::sleep(PATIENCE);
        for connection in [heard, idle] {
            ensure!(connection.take_error()?.is_none(), "{connection:?} must stay");
        }
        Ok(())
    })
}

#[test]
fn programs_follow_a_tunnel_without_ethernet_headers() -> Result<()> {
    with_hosts(|hosts| {
        let agent = start(&hosts.host)?;
        send_list(&agent, &DEAD.map(|address| (address, New)))?;
        until("both are rejected", LIMIT, || Ok(agent.status().refused == 2))?;
        ip(&hosts.host, "link del tunnel0")?;
        until("the tunnel is gone", LIMIT, || {
            Ok(agent.status().ebpf_interfaces == ["eth0"])
        })?;

        let _tunnel = open_tun(&hosts.host)?;
        ip(&hosts.host, "link set tunnel0 up")?;
        hosts.redirect_to_tunnel()?;
        until("the new one has the programs", LIMIT, || {
            Ok(agent.status().ebpf_interfaces == ["eth0", "tunnel0"])
        })?;
        DEAD.iter().try_for_each(|to| check_rejected(&hosts.pod, to))
    })
}

#[test]
fn programs_run_behind_gate_and_echo_and_only_beside_a_plugin() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_a_net(|net| {
        let host = &net.subject;
        let mut echo = host.enter(|| subject("tc").open())??;
        ensure!(host.enter(|| echo.hooks.check_gate())? == Ok(()));
        ip(host, "route add default via 10.77.0.1")?;
        ip(host, "link add tunnel0 up type vxlan id 1 dstport 4789")?;
        let mut firewall = Foreign::new("firewall", GO_ON)?;
        for side in [Ingress, Egress] {
            firewall.attach(host, "eth0", side, LinkOrder::last())?;
        }
        let order = || anyhow::Ok([programs(host, "eth0", Ingress)?, programs(host, "eth0", Egress)?]);
        let without = ["echo_gated firewall", "gate firewall"];

        let agent = start(host)?;
        ensure!(agent.status().coverage == Coverage::Fully, "{:?}", agent.status());
        ensure!(order()? == without, "{:?}", order()?);

        let mut plugin = Foreign::new("cil_from_overla", TAKE)?;
        plugin.attach(host, "tunnel0", Ingress, LinkOrder::last())?;
        send_list(&agent, &[(DEAD[0], New)])?;
        until("the plugin is found", LIMIT, || {
            Ok(agent.status().coverage == Coverage::Ebpf)
        })?;
        ensure!(agent.status().bypassed_by == Some(NetworkPlugin::Cilium));
        let with = ["echo_gated heard firewall", "gate reject firewall"];
        ensure!(order()? == with, "{:?}", order()?);
        ensure!(host.enter(|| echo.hooks.check_gate())? == Ok(()));
        ensure!(connect_error(host, &v4(3).to_string())? == Some(ErrorKind::ConnectionRefused));

        let mut pushy = Foreign::new("pushy", TAKE)?;
        pushy.attach(host, "tunnel0", Egress, LinkOrder::first())?;
        words(host, "ip link set tunnel0 mtu 1300")?;
        until("the program is first again", LIMIT, || {
            Ok(programs(host, "tunnel0", Egress)? == "reject pushy")
        })?;

        drop(plugin);
        words(host, "ip link set tunnel0 mtu 1400")?;
        until("they go with the plugin", LIMIT, || Ok(order()? == without))?;
        until("the status says so", LIMIT, || {
            Ok(agent.status().coverage == Coverage::Fully)
        })?;

        ip(host, "link add cilium_host type bridge")?;
        drop(agent);
        let agent = start(host)?;
        ensure!(order()? == with, "{:?}", order()?);
        drop(agent);
        until("they go with the agent", LIMIT, || Ok(order()? == without))?;
        let agent = host.enter(|| start_refusals(RefusalChoice::Off, true))??;
        until("it is off", LIMIT, || {
            Ok(agent.status().reason.contains("switched off"))
        })?;
        ensure!(order()? == without, "{:?}", order()?);
        Ok(())
    })
}

/// Each datagram waits for its answer, so that no full queue can drop one.
#[test]
fn living_pod_loses_nothing_while_programs_come_and_go() -> Result<()> {
    with_hosts(|hosts| {
        hosts.silence(&DEAD)?;
        let listener = hosts.remote.enter(|| TcpListener::bind(("::", PORT)))??;
        let stop = AtomicBool::new(false);
        let load = |living: &str| {
            let server = hosts.remote.enter(|| UdpSocket::bind((living, PORT)))??;
            let client = hosts.pod.enter(|| UdpSocket::bind("[::]:0"))??;
            client.connect((living, PORT))?;
            server.set_read_timeout(Some(LIMIT))?;
            client.set_read_timeout(Some(LIMIT))?;
            let mut count = 0_u64;
            while !stop.load(Ordering::Relaxed) {
                let mut bytes = [0; 8];
                client.send(&count.to_be_bytes())?;
                let (_, from) = server.recv_from(&mut bytes).context("a request is lost")?;
                server.send_to(&bytes, from)?;
                client.recv(&mut bytes).context("an answer is lost")?;
                ensure!(bytes == count.to_be_bytes(), "datagram {count} has changed");
                if count.is_multiple_of(100) {
                    open(&hosts.pod, living, &listener)?;
                }
                count += 1;
            }
            Ok(count)
        };
        let change = || {
            for _ in 0..3 {
                let agent = start(&hosts.host)?;
                for (scope, ended) in [(New, 0), (All, 2), (New, 0)] {
                    send_list(&agent, &DEAD.map(|address| (address, scope)))?;
                    until("the list applies", LIMIT, || {
                        Ok((agent.status().refused, agent.status().ended) == (2, ended))
                    })?;
                    DEAD.iter().try_for_each(|to| check_rejected(&hosts.pod, to))?;
                }
                drop(agent);
                until("the programs are gone", LIMIT, || {
                    Ok(programs(&hosts.host, "tunnel0", Egress)? == "to_tunnel")
                })?;
            }
            anyhow::Ok(())
        };
        std::thread::scope(|scope| {
            let loads = LIVING.map(|living| scope.spawn(move || load(living)));
            let changed = change();
            stop.store(true, Ordering::Relaxed);
            for load in loads {
                let count = load.join().ok().context("the load panicked")??;
                eprintln!("{count} round trips");
                ensure!(count > 0, "there was no load");
            }
            changed
        })
    })
}
