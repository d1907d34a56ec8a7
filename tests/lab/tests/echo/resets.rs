//! Connections that end by their port or their direction, on a real kernel: those of pods, and those to an API server.

use std::io::{ErrorKind, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::refusals::RefusalThread;
use detector_core::message::refusal_list::RefusalScope::{self, All, BothWays, New, Redraw};
use detector_core::message::refusal_list::{ListKind, RefusedAddress};
use detector_lab::netns::{Namespace, add_address};
use detector_lab::wait::until;

use crate::bypass::hosts::{CLIENT, DEAD, LIVING, start, with_hosts};
use crate::refusals::{
    Hosts, LIMIT, PATIENCE, PORT, await_error, connect, exchange, open, send_entries, send_list,
};

const SERVICE: [&str; 2] = ["10.9.2.100", "fd09:2::100"];

/// The silence of a host before its verdict.
const WINDOW: Duration = Duration::from_millis(130);

/// The ends of the client and of the server.
type Connections = Vec<(TcpStream, TcpStream)>;

fn listen(host: &Namespace) -> Result<TcpListener> {
    Ok(host.enter(|| TcpListener::bind(("::", PORT)))??)
}

fn open_all(from: &Namespace, to: &[&str], listener: &TcpListener) -> Result<Connections> {
    to.iter().map(|to| open(from, to, listener)).collect()
}

fn dead() -> Result<[IpAddr; 2]> {
    Ok([DEAD[0].parse()?, DEAD[1].parse()?])
}

fn list_ports(agent: &RefusalThread, kind: ListKind, scope: RefusalScope) -> Result<()> {
    if kind == ListKind::ApiServer {
        agent.set_node_addresses(dead()?.into());
    }
    send_entries(
        agent,
        kind,
        &dead()?.map(|address| RefusedAddress::port((address, PORT).into(), scope)),
    );
    Ok(())
}

fn await_ended_ports(agent: &RefusalThread, ports: usize) -> Result<()> {
    until(&format!("connections end at {ports} ports"), LIMIT, || {
        Ok(agent.status().ended_ports == ports)
    })
}

fn ensure_reset<'a>(ends: impl IntoIterator<Item = &'a TcpStream>) -> Result<()> {
    for end in ends {
        let (which, error) = (format!("{end:?}"), await_error(end)?);
        ensure!(error == Some(ErrorKind::ConnectionReset), "{which} got {error:?}");
    }
    Ok(())
}

fn clients(connections: &Connections) -> impl Iterator<Item = &TcpStream> {
    connections.iter().map(|(client, _)| client)
}

fn servers(connections: &Connections) -> impl Iterator<Item = &TcpStream> {
    connections.iter().map(|(_, server)| server)
}

fn ensure_working(connections: &mut Connections) -> Result<()> {
    for (client, server) in connections {
        client.write_all(b"!")?;
        ensure!(await_error(server)?.is_none(), "{client:?} must stay");
    }
    Ok(())
}

/// Checks how a new connection to this port of both dead addresses ends.
fn ensure_connect(from: &Namespace, port: u16, expected: Option<ErrorKind>) -> Result<()> {
    for address in dead()? {
        let error = connect(from, (address, port).into())?
            .err()
            .map(|error| error.kind());
        ensure!(
            error == expected,
            "{} to {address}, port {port}: {error:?}",
            from.name()
        );
    }
    Ok(())
}

impl Hosts {
    /// The Service leads to the server, which has the addresses [`DEAD`].
    fn with_service(is_bridged: bool) -> Result<Self> {
        let hosts = Self::create()?;
        if is_bridged {
            hosts.bridge_client()?;
        }
        // The server then sends nothing by itself, not even for neighbour discovery.
        hosts.set_server(false)?;
        hosts.set_server(true)?;
        hosts.serve(&[DEAD])?;
        Ok(hosts)
    }

    /// Lets the Service take these servers in turn.
    fn serve(&self, servers: &[[&str; 2]]) -> Result<()> {
        let mut rules = String::from("add table inet proxy; flush table inet proxy;");
        for hook in ["prerouting", "output"] {
            rules += &format!("add chain inet proxy {hook} {{ type nat hook {hook} priority -100; }};");
            for (left, server) in (1..=servers.len()).rev().zip(servers) {
                for ((ip, service), to) in ["ip", "ip6"].into_iter().zip(SERVICE).zip(server) {
                    rules += &format!(
                        "add rule inet proxy {hook} {ip} daddr {service} numgen inc mod {left} 0 dnat {ip} to {to};"
                    );
                }
            }
        }
        self.router.exec(&["nft", &rules]).map(drop)
    }

    /// Lets the server drop those packets from [`DEAD`] that this match selects.
    fn drop_answers(&self, selected: &str) -> Result<()> {
        let [v4, v6] = DEAD;
        let rules = format!(
            "add table inet off; delete table inet off; table inet off {{ chain out {{ type filter hook output priority 0; \
             ip saddr {v4} {selected} drop; ip6 saddr {v6} {selected} drop; }}; }}"
        );
        self.server.exec(&["nft", &rules]).map(drop)
    }

    /// Opens connections from the pod and from the host, directly and through the Service.
    fn open_each_way(&self, listener: &TcpListener) -> Result<Connections> {
        let mut all = open_all(&self.client, &[DEAD, SERVICE].concat(), listener)?;
        all.extend(open_all(&self.router, &[DEAD, SERVICE].concat(), listener)?);
        Ok(all)
    }
}

/// kube-proxy still knows only the dead pod, so no living one can send the reset.
#[test]
#[ignore = "required: .ci/run"]
fn clients_of_a_port_end_before_the_servers_of_its_pod() -> Result<()> {
    for is_bridged in [false, true] {
        let hosts = Hosts::with_service(is_bridged)?;
        let (pod, database) = (listen(&hosts.server)?, listen(&hosts.client)?);
        let calls = hosts.open_each_way(&pod)?;
        let (silent, mut sending) = (
            open_all(&hosts.server, &CLIENT, &database)?,
            open_all(&hosts.server, &CLIENT, &database)?,
        );
        hosts.drop_answers("")?;
        let agent = start(&hosts.router)?;

        send_list(&agent, &DEAD.map(|address| (address, New)))?;
        list_ports(&agent, ListKind::Reset, All)?;
        ensure_reset(clients(&calls)).with_context(|| format!("bridged: {is_bridged}"))?;
        for (_, server) in &mut sending {
            ensure!(
                exchange(server)? == Some(ErrorKind::WouldBlock),
                "{server:?} must stay"
            );
        }

        send_list(&agent, &DEAD.map(|address| (address, All)))?;
        ensure_reset(servers(&sending))?;
        std::thread::sleep(PATIENCE);
        ensure!(
            servers(&silent).all(|server| server.peer_addr().is_ok()),
            "the locks must stay"
        );

        send_entries(
            &agent,
            ListKind::Reset,
            &dead()?.map(|address| RefusedAddress::whole(address, BothWays)),
        );
        ensure_reset(servers(&silent)).with_context(|| format!("bridged: {is_bridged}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn ports_end_beside_a_plugin_that_bypasses_nftables() -> Result<()> {
    for kind in [ListKind::Reset, ListKind::ApiServer] {
        with_hosts(|hosts| {
            let listener = listen(&hosts.remote)?;
            let calls = open_all(&hosts.pod, &[DEAD, hosts.serve(DEAD)?].concat(), &listener)?;
            let _other_port = hosts.remote.enter(|| TcpListener::bind(("::", PORT + 1)))??;
            let mut other = connect(&hosts.pod, (dead()?[0], PORT + 1).into())??;
            // The agent's tries take the tunnel too, and pass the programs there.
            hosts.connect_host()?;
            hosts.silence(&DEAD)?;
            // Stewards wait for this second too.
            std::thread::sleep(2 * PATIENCE);
            let agent = start(&hosts.host)?;
            if kind == ListKind::Reset {
                send_list(&agent, &DEAD.map(|address| (address, New)))?;
            }
            list_ports(&agent, kind, All)?;
            ensure_reset(clients(&calls)).with_context(|| format!("{kind:?}"))?;
            ensure!(exchange(&mut other)? == Some(ErrorKind::WouldBlock), "{kind:?}");
            if kind == ListKind::ApiServer {
                ensure_connect(&hosts.pod, PORT + 1, Some(ErrorKind::TimedOut))?;
                ensure_connect(&hosts.pod, PORT, Some(ErrorKind::ConnectionRefused))?;
                hosts.silence(&[])?;
                await_ended_ports(&agent, 0)?;
                hosts.route_answers(false)?;
                ensure_connect(&hosts.pod, PORT, None)?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// A pod at the addresses [`DEAD`] that serves a webhook at [`PORT`], and has other work too.
struct Webhook<'a> {
    pod: &'a Namespace,
    /// Each client, with the addresses that it calls. The first one is a pod at the addresses [`CLIENT`].
    clients: [(&'a Namespace, Vec<&'a str>); 2],
    set_silent: &'a dyn Fn(bool) -> Result<()>,
}

impl Webhook<'_> {
    /// Opens connections to a port in each way.
    fn open_each_way(&self, port: u16) -> Result<(TcpListener, Connections)> {
        let listener = self.pod.enter(|| TcpListener::bind(("::", port)))??;
        let mut connections = Vec::new();
        for (from, addresses) in &self.clients {
            for to in addresses {
                connections.push((
                    connect(from, SocketAddr::new(to.parse()?, port))??,
                    listener.accept()?.0,
                ));
            }
        }
        Ok((listener, connections))
    }

    /// Pauses the pod, and lists only that port, as stewards do at the verdict.
    fn check_pause(&self, agent: &RefusalThread) -> Result<()> {
        let [(neighbour, _), _] = self.clients;
        let (_other_listener, mut staying) = self.open_each_way(PORT + 1)?;
        staying.extend(open_all(self.pod, &CLIENT, &listen(neighbour)?)?);
        let (_listener, calls) = self.open_each_way(PORT)?;
        (self.set_silent)(true)?;
        std::thread::sleep(WINDOW);

        let began = Instant::now();
        list_ports(agent, ListKind::Reset, All)?;
        ensure_reset(clients(&calls))?;
        eprintln!(
            "all connections to the port have ended after {:?}",
            began.elapsed()
        );
        ensure!(agent.status().refused == 0, "{:?}", agent.status());
        for (from, _) in &self.clients {
            ensure_connect(from, PORT, Some(ErrorKind::ConnectionRefused))?;
            ensure_connect(from, PORT + 1, Some(ErrorKind::TimedOut))?;
            ensure_udp_is_not_rejected(from)?;
        }
        send_list(agent, &[])?;
        await_ended_ports(agent, 0)?;
        ensure_connect(neighbour, PORT, Some(ErrorKind::TimedOut))?;

        list_ports(agent, ListKind::Reset, All)?;
        await_ended_ports(agent, 2)?;
        (self.set_silent)(false)?;
        ensure_working(&mut staying)?;
        ensure!(clients(&staying).all(|client| client.peer_addr().is_ok()));
        for (from, _) in &self.clients {
            until("the pod's packets have freed its port", LIMIT, || {
                Ok(ensure_connect(from, PORT, None).is_ok())
            })?;
        }
        Ok(())
    }
}

fn ensure_udp_is_not_rejected(from: &Namespace) -> Result<()> {
    for address in dead()? {
        let socket = from.enter(|| UdpSocket::bind("[::]:0"))??;
        socket.connect((address, PORT))?;
        socket.set_read_timeout(Some(WINDOW))?;
        let answer = socket.send(b"?").and_then(|_| socket.recv(&mut [0]));
        let error = answer.err().map(|error| error.kind());
        ensure!(
            error == Some(ErrorKind::WouldBlock),
            "UDP to {address}: {error:?}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn only_one_port_ends_of_a_pod_that_is_not_rejected() -> Result<()> {
    for (is_bridged, is_redrawn) in [(false, true), (true, false)] {
        let hosts = Hosts::with_service(is_bridged)?;
        let agent = start(&hosts.router)?;
        let set_silent = |is_silent: bool| {
            if !is_silent {
                return hosts.server.exec(&["nft", "delete table inet off"]).map(drop);
            }
            hosts.drop_answers("")?;
            if is_redrawn {
                send_list(&agent, &DEAD.map(|address| (address, Redraw)))?;
            }
            Ok(())
        };
        let webhook = Webhook {
            pod: &hosts.server,
            clients: [&hosts.client, &hosts.router].map(|from| (from, [DEAD, SERVICE].concat())),
            set_silent: &set_silent,
        };
        webhook
            .check_pause(&agent)
            .with_context(|| format!("bridged: {is_bridged}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn only_one_port_ends_beside_a_plugin_that_bypasses_nftables() -> Result<()> {
    with_hosts(|hosts| {
        hosts.connect_host()?;
        let webhook = Webhook {
            pod: &hosts.remote,
            clients: [
                (&hosts.pod, [DEAD, hosts.serve(DEAD)?].concat()),
                (&hosts.host, DEAD.into()),
            ],
            set_silent: &|is_silent| hosts.silence(if is_silent { &DEAD } else { &[] }),
        };
        webhook.check_pause(&start(&hosts.host)?)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn clients_leave_a_dead_api_server_until_it_answers() -> Result<()> {
    for is_bridged in [false, true] {
        let hosts = Hosts::with_service(is_bridged)?;
        let listener = listen(&hosts.server)?;
        let calls = hosts.open_each_way(&listener)?;
        LIVING
            .iter()
            .try_for_each(|address| add_address(&hosts.server, "eth0", address))?;
        hosts.serve(&[DEAD, LIVING])?;
        hosts.drop_answers("")?;
        let agent = start(&hosts.router)?;

        list_ports(&agent, ListKind::ApiServer, Redraw)?;
        until("it redraws", LIMIT, || Ok(agent.redraws().addresses == 2))?;
        let mut redrawn = open_all(&hosts.client, &SERVICE, &listener)?;
        ensure!(clients(&calls).all(|client| client.peer_addr().is_ok()));

        list_ports(&agent, ListKind::ApiServer, All)?;
        ensure_reset(clients(&calls)).with_context(|| format!("bridged: {is_bridged}"))?;
        for from in [&hosts.client, &hosts.router] {
            redrawn.extend(open_all(from, &SERVICE.repeat(2), &listener)?);
            ensure_connect(from, PORT, Some(ErrorKind::ConnectionRefused))?;
        }
        ensure_working(&mut redrawn)?;
        // etcd, the kubelet and our probes are at the same address.
        ensure_connect(&hosts.router, PORT + 1, Some(ErrorKind::TimedOut))?;
        let to = SocketAddr::new(dead()?[0], PORT);
        let datagrams = hosts.server.enter(|| UdpSocket::bind(to))??;
        datagrams.set_read_timeout(Some(LIMIT))?;
        hosts
            .router
            .enter(|| UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", to))??;
        datagrams.recv(&mut [0])?;

        // A virtual address moves: to this very host, or to one that has no API server yet and only answers with a reset.
        await_ended_ports(&agent, 2)?;
        if is_bridged {
            DEAD.iter()
                .try_for_each(|address| add_address(&hosts.router, "lo", address))?;
        } else {
            drop(listener);
            hosts.server.exec(&[
                "nft",
                "insert rule inet off out tcp sport 80 tcp flags rst accept",
            ])?;
        }
        await_ended_ports(&agent, 0)?;
        hosts.server.exec(&["nft", "delete table inet off"])?;
        let _listener = listen(if is_bridged { &hosts.router } else { &hosts.server })?;
        list_ports(&agent, ListKind::ApiServer, All)?;
        ensure_connect(&hosts.router, PORT, None)?;
    }
    Ok(())
}

/// The list is false; a firewall drops all but the API server's port; or it drops the agent's tries, while a watch gets an event.
#[test]
#[ignore = "required: .ci/run"]
fn living_api_server_keeps_its_clients() -> Result<()> {
    let filters = ["tcp sport 1", "th sport != 80", "tcp flags syn"];
    for filter in filters {
        let hosts = Hosts::with_service(false)?;
        let listener = listen(&hosts.server)?;
        let mut calls = hosts.open_each_way(&listener)?;
        hosts.drop_answers(filter)?;
        let agent = start(&hosts.router)?;
        if filter == "tcp flags syn" {
            list_ports(&agent, ListKind::ApiServer, Redraw)?;
            until("it redraws", LIMIT, || Ok(agent.redraws().addresses == 2))?;
            ensure_working(&mut calls)?;
        }
        for _ in 0..3 {
            list_ports(&agent, ListKind::ApiServer, All)?;
            std::thread::sleep(PATIENCE);
            ensure!(agent.status().ended_ports == 0, "{filter}");
        }
        until("the list is void", LIMIT, || Ok(agent.redraws().addresses == 0))?;
        ensure_working(&mut calls).context(filter)?;
    }
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn pods_of_a_returned_host_learn_which_connections_are_gone() -> Result<()> {
    let hosts = Hosts::with_service(false)?;
    let _process = hosts.server.spawn(&["sleep", "60"])?;
    let listener = listen(&hosts.server)?;
    let calls = open_all(&hosts.client, &[DEAD, SERVICE].concat(), &listener)?;
    let mut locks = open_all(&hosts.server, &CLIENT, &listen(&hosts.client)?)?;
    hosts.drop_answers("")?;
    let agent = start(&hosts.router)?;
    send_list(&agent, &DEAD.map(|address| (address, New)))?;
    list_ports(&agent, ListKind::Reset, All)?;
    ensure_reset(clients(&calls))?;
    // The second challenges are over by then.
    std::thread::sleep(2 * PATIENCE);
    send_list(&agent, &[])?;
    await_ended_ports(&agent, 0)?;
    hosts.server.exec(&["nft", "delete table inet off"])?;
    ensure!(
        servers(&calls).all(|server| server.peer_addr().is_ok()),
        "no half lingers"
    );
    agent.lists.provoke_own_pods();
    ensure_reset(servers(&calls))?;
    ensure_working(&mut locks)
}
