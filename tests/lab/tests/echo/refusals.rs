//! Refused connections on a real kernel: clients behind this host, and its own processes.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector::refusals::{RefusalChoice, RefusalOptions, RefusalTable, RefusalThread, cleanup};
use detector_core::identity::{IncidentId, MemberId};
use detector_core::message::refusal_list::{ListKind, RefusalList, RefusalScope, RefusedAddress};
use detector_core::pod_ranges::PodRanges;
use detector_core::refusals::{MAX_REFUSED, Refused};
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use rustix::net::netlink::NETFILTER;

use crate::interfaces::ip;
use crate::net::no_tcx;
use crate::netlink::{Netlink, attributes};

/// A refusal arrives within a round trip. A packet without an answer would take longer than this.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);
pub(crate) const LIMIT: Duration = Duration::from_secs(10);
pub(crate) const PORT: u16 = 80;

/// Addresses of the server and its router, and of the client and its router.
pub(crate) const FAMILIES: [[&str; 4]; 2] = [
    ["10.9.2.2", "10.9.2.1", "10.9.1.2", "10.9.1.1"],
    ["fd09:2::2", "fd09:2::1", "fd09:1::2", "fd09:1::1"],
];

/// A client and a server. The host between them is the one that refuses connections.
pub(crate) struct Hosts {
    pub(crate) client: Namespace,
    pub(crate) router: Namespace,
    pub(crate) server: Namespace,
}

impl Hosts {
    pub(crate) fn create() -> Result<Self> {
        let [client, router, server] = ["client", "router", "server"].map(Namespace::create);
        let hosts = Self {
            client: client?,
            router: router?,
            server: server?,
        };
        for (name, host) in [("s0", &hosts.server), ("c0", &hosts.client)] {
            let inside = host.path().display().to_string();
            hosts.router.exec(&[
                "ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", &inside,
            ])?;
            hosts.router.exec(&["ip", "link", "set", name, "up"])?;
            host.exec(&["ip", "link", "set", "eth0", "up"])?;
        }
        for [server, router_of_server, client, router_of_client] in FAMILIES {
            let length = if server.contains(':') { 64 } else { 24 };
            for (host, interface, address) in [
                (&hosts.server, "eth0", server),
                (&hosts.router, "s0", router_of_server),
                (&hosts.client, "eth0", client),
                (&hosts.router, "c0", router_of_client),
            ] {
                add_address(host, interface, &format!("{address}/{length}"))?;
            }
            for (host, router) in [
                (&hosts.server, router_of_server),
                (&hosts.client, router_of_client),
            ] {
                host.exec(&["ip", "route", "add", "default", "via", router])?;
            }
        }
        hosts.router.sysctl("net.ipv4.ip_forward", "1")?;
        hosts.router.sysctl("net.ipv6.conf.all.forwarding", "1")?;
        Ok(hosts)
    }

    /// Puts the client behind a bridge.
    pub(crate) fn bridge_client(&self) -> Result<()> {
        let [[.., host4], [.., host6]] = FAMILIES;
        for words in [
            "link add br0 up type bridge",
            "addr flush dev c0",
            "link set c0 master br0",
        ] {
            ip(&self.router, words)?;
        }
        add_address(&self.router, "br0", &format!("{host4}/24"))?;
        add_address(&self.router, "br0", &format!("{host6}/64"))
    }

    /// Lets the server fall silent, or return. The router still knows its hardware address, as after a real death.
    pub(crate) fn set_server(&self, is_alive: bool) -> Result<()> {
        if is_alive {
            self.server.exec(&["ip", "link", "set", "eth0", "up"])?;
            // Without a link, the kernel forgets routes and IPv6 addresses.
            for [server, router, ..] in FAMILIES {
                if server.contains(':') {
                    add_address(&self.server, "eth0", &format!("{server}/64"))?;
                }
                self.server
                    .exec(&["ip", "route", "replace", "default", "via", router])?;
            }
            return Ok(());
        }
        let mac = self
            .server
            .hardware_address("eth0")?
            .map(|byte| format!("{byte:02x}"))
            .join(":");
        for [server, ..] in FAMILIES {
            self.router.exec(&[
                "ip",
                "neigh",
                "replace",
                server,
                "lladdr",
                &mac,
                "dev",
                "s0",
                "nud",
                "permanent",
            ])?;
        }
        self.server.exec(&["ip", "link", "set", "eth0", "down"])?;
        Ok(())
    }
}

pub(crate) fn connect(from: &Namespace, to: SocketAddr) -> Result<std::io::Result<TcpStream>> {
    from.enter(|| TcpStream::connect_timeout(&to, PATIENCE))
}

/// The kind of the error that ends the next exchange on this connection.
pub(crate) fn exchange(connection: &mut TcpStream) -> Result<Option<ErrorKind>> {
    connection.set_read_timeout(Some(PATIENCE))?;
    let result = connection.write(b"?").and_then(|_| connection.read(&mut [0]));
    Ok(result.err().map(|error| error.kind()))
}

#[test]
fn dead_addresses_are_refused_until_they_are_heard_again() -> Result<()> {
    let hosts = Hosts::create()?;
    let mut table = hosts.router.enter(RefusalTable::open)??;
    for [server, _, client, _] in FAMILIES {
        let address: IpAddr = server.parse()?;
        let to = SocketAddr::new(address, PORT);
        let refuse = |scope| Refused::from([(address, scope)]);
        let listener = hosts.server.enter(|| TcpListener::bind(to))??;
        let mut connection = connect(&hosts.client, to)?.context("before the death")?;
        let (_accepted, _) = listener.accept()?;

        hosts.set_server(false)?;
        let unanswered = connect(&hosts.client, to)?.map_err(|error| error.kind());
        ensure!(
            unanswered.err() == Some(ErrorKind::TimedOut),
            "the server still answers"
        );

        table.replace(&refuse(RefusalScope::New))?;
        for from in [&hosts.client, &hosts.router] {
            let refused = connect(from, to)?.map_err(|error| error.kind());
            ensure!(
                refused.err() == Some(ErrorKind::ConnectionRefused),
                "{}",
                from.name()
            );
        }
        let udp = hosts
            .client
            .enter(|| UdpSocket::bind(SocketAddr::new(client.parse().ok()?, 0)).ok())?;
        let udp = udp.context("no UDP socket")?;
        udp.connect(to)?;
        udp.set_read_timeout(Some(PATIENCE))?;
        let refused = udp
            .send(b"?")
            .and_then(|_| udp.recv(&mut [0]))
            .map_err(|error| error.kind());
        ensure!(refused.err() == Some(ErrorKind::ConnectionRefused), "UDP");
        ensure!(
            exchange(&mut connection)? == Some(ErrorKind::WouldBlock),
            "the connection must stay"
        );
        let error = connection.take_error()?;
        ensure!(error.is_none(), "an ICMP error undoes TCP's back-off: {error:?}");
        // The kernel's own refusals come from this address, and do not count.
        ensure!(table.remaining([address])? == Some([address].into()));

        table.replace(&refuse(RefusalScope::All))?;
        ensure!(
            exchange(&mut connection)? == Some(ErrorKind::ConnectionReset),
            "the connection must end"
        );

        hosts.set_server(true)?;
        let speaker = hosts
            .server
            .enter(|| UdpSocket::bind(SocketAddr::new(address, 0)))??;
        until("the address is free again", LIMIT, || {
            speaker.send_to(b"!", SocketAddr::new(client.parse()?, PORT))?;
            Ok(table.remaining([address])? == Some([].into()))
        })?;
        connect(&hosts.client, to)?.context("after the return")?;
        table.replace(&Refused::default())?;
    }
    ensure!(hosts.router.enter(cleanup)??, "the table stays until the cleanup");
    table.replace(&Refused::default())?;
    ensure!(table.remaining([])?.is_none(), "the table must be gone");
    Ok(())
}

#[test]
fn address_is_free_again_when_its_new_owner_only_listens() -> Result<()> {
    let hosts = Hosts::create()?;
    // From now on, the server sends nothing from these addresses by itself, not even for neighbour discovery.
    hosts.set_server(false)?;
    hosts.set_server(true)?;
    let _listener = hosts.server.enter(|| TcpListener::bind(("::", PORT)))??;
    let agent = hosts
        .router
        .enter(|| start_refusals(RefusalChoice::Auto, true))??;
    let list = FAMILIES.map(|[server, ..]| (server, RefusalScope::New));
    for (refused, limit) in [(2, LIMIT), (0, 4 * LIMIT)] {
        until(&format!("{refused} addresses are refused"), limit, || {
            send_list(&agent, &list)?;
            Ok(agent.status().refused == refused)
        })?;
        for (server, _) in list {
            let connection = connect(&hosts.client, SocketAddr::new(server.parse()?, PORT))?;
            ensure!(connection.is_ok() == (refused == 0), "{server}: {connection:?}");
        }
    }
    Ok(())
}

/// Parts of the table that released agents leave. The other chains, sets and rules are of the same kinds.
const RELEASED_TABLE: &str = "table inet node-failure-detector {
    set refused4 { type ipv4_addr; size 4096; flags dynamic, timeout; timeout 30s; elements = { 10.9.2.7 }; };
    chain output { type filter hook output priority -10; ip daddr @refused4 meta l4proto udp reject; };
    chain forward { type filter hook forward priority -10; };
    chain heard { type filter hook prerouting priority -10; };
}";

/// The kernel drops the packets in all queues whenever a chain loses its hook.
#[test]
fn packet_in_an_nfqueue_survives_takeover_and_changes() -> Result<()> {
    const QUEUE_CONFIG: u16 = 0x302;
    const QUEUE_VERDICT: u16 = 0x301;
    let host = Namespace::create("queue")?;
    let rule: Vec<_> = "iptables -A INPUT -p udp -j NFQUEUE --queue-num 0"
        .split(' ')
        .collect();
    if let Err(why) = host.exec(&rule).and_then(|_| host.exec(&["nft", RELEASED_TABLE])) {
        return skipped("NFQUEUE", &format!("{why:#}"));
    }
    let queue = Netlink::open(&host, NETFILTER)?;
    let about_queue = |list: &[(u16, &[u8])]| [vec![0; 4], attributes(list)].concat();
    // Binds the queue, and asks for the metadata of its packets.
    queue.request(
        QUEUE_CONFIG,
        &about_queue(&[(1, &[1, 0, 0, 0]), (2, &[0, 0, 0, 0, 1])]),
    )?;
    let socket = host.enter(|| UdpSocket::bind("127.0.0.1:0"))??;
    socket.set_read_timeout(Some(LIMIT))?;
    socket.send_to(b"!", socket.local_addr()?)?;
    until("the packet waits", LIMIT, || {
        let queues = host.exec(&["cat", "/proc/self/net/netfilter/nfnetlink_queue"])?;
        Ok(queues.split_whitespace().nth(2) == Some("1"))
    })?;

    let (stale, dead): (IpAddr, IpAddr) = ("10.9.2.7".parse()?, "10.9.2.2".parse()?);
    let mut table = host.enter(RefusalTable::open)??;
    ensure!(table.remaining([stale, dead])? == Some([stale].into()));
    let rules = || {
        let listed = host.exec(&[
            "nft",
            "--handle",
            "list",
            "chain",
            "inet",
            "node-failure-detector",
            "output",
        ])?;
        ensure!(listed.matches("reject").count() == 8, "{listed}");
        Ok(listed)
    };
    table.replace(&[(dead, RefusalScope::New)].into())?;
    let taken_over = rules()?;
    for scope in [
        Some(RefusalScope::New),
        Some(RefusalScope::All),
        None,
        Some(RefusalScope::New),
    ] {
        let refused = Refused::from(scope.map(|scope| (dead, scope)));
        table.replace(&refused)?;
        ensure!(table.remaining([stale, dead])? == Some(refused.all_addresses()));
        ensure!(rules()? == taken_over, "{scope:?} has changed the rules");
    }
    host.exec(&["nft", "flush table inet node-failure-detector"])?;
    table.replace(&[(dead, RefusalScope::New)].into())?;
    rules().context("flushed rules must come back")?;

    // Accepts the first packet.
    let accepted = queue.request(QUEUE_VERDICT, &about_queue(&[(2, &[0, 0, 0, 1, 0, 0, 0, 1])]));
    accepted.context("the packet does not wait any more")?;
    socket.recv(&mut [0]).context("the packet does not arrive")?;
    Ok(())
}

#[test]
fn full_sets_can_be_replaced() -> Result<()> {
    let host = Namespace::create("full")?;
    let mut table = host.enter(RefusalTable::open)??;
    for first in [0, 0, 2_000] {
        let addresses = (first..)
            .take(MAX_REFUSED)
            .map(|last| IpAddr::from([0xfd09, 0, 0, 0, 0, 0, 1, last]));
        let mut refused = Refused::from(addresses.clone().map(|address| (address, RefusalScope::All)));
        refused.ports.extend(
            addresses
                .clone()
                .map(|address| (SocketAddr::new(address, PORT), RefusalScope::All)),
        );
        table.replace(&refused)?;
        let remaining = table.remaining(addresses)?.map(|remaining| remaining.len());
        ensure!(remaining == Some(MAX_REFUSED), "{remaining:?}");
    }
    Ok(())
}

#[test]
fn connections_are_refused_partly_beside_plugins_that_bypass_nftables() -> Result<()> {
    let [[dead, ..], _] = FAMILIES;
    let no_programs = Some(match no_tcx() {
        None => "the host has no tunnel or uplink for the eBPF programs",
        Some(_) => "the eBPF programs need tcx, which came with Linux 6.6",
    });
    let no_switch = Some("new connections through Open vSwitch are not rejected");
    for (interface, coverage, plugin, gap) in [
        ("cni0", "fully", None, None),
        ("cilium_host", "partly", Some("cilium"), no_programs),
        ("bpfin.cali", "partly", Some("calico"), no_programs),
        ("ovs-system", "partly", Some("open_vswitch"), no_switch),
    ] {
        let hosts = Hosts::create()?;
        ip(&hosts.router, &format!("link add {interface} type bridge"))?;
        hosts.set_server(false)?;
        let agent = hosts
            .router
            .enter(|| start_refusals(RefusalChoice::Auto, true))??;
        send_list(&agent, &[(dead, RefusalScope::New)])?;
        until(
            "the address is refused",
            LIMIT,
            || Ok(agent.status().refused == 1),
        )?;
        let status = serde_json::to_value(agent.status())?;
        let expected = serde_json::json!({
            "works": true, "reason": "", "coverage": coverage, "bypassed_by": plugin, "refused": 1, "ended": 0,
            "ended_ports": 0, "ebpf_interfaces": [], "gap": gap,
        });
        ensure!(status == expected, "{status}");
        let refused = connect(&hosts.client, SocketAddr::new(dead.parse()?, PORT))?;
        ensure!(
            refused.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused),
            "{interface}"
        );
    }
    Ok(())
}

/// These clients send nothing. So do those that retransmit, for seconds.
#[test]
fn silent_clients_behind_the_host_are_reset() -> Result<()> {
    const PORT_RANGE: &str = "net.ipv4.ip_local_port_range";
    let [[dead4, _, _, host4], [dead6, _, _, host6]] = FAMILIES;
    let (service4, service6) = ("10.9.2.100", "fd09:2::100");
    for is_bridged in [false, true] {
        let hosts = Hosts::create()?;
        if is_bridged {
            hosts.bridge_client()?;
        }
        let set_pod = |pod4, pod6| {
            let rules = format!(
                "add table inet proxy; add chain inet proxy in {{ type nat hook prerouting priority -100; }}; \
                 flush chain inet proxy in; add rule inet proxy in ip daddr {service4} dnat ip to {pod4}; \
                 add rule inet proxy in ip6 daddr {service6} dnat ip6 to {pod6}"
            );
            hosts.router.exec(&["nft", &rules])
        };
        if let Err(why) = set_pod(dead4, dead6) {
            return skipped("nft_nat", &format!("{why:#}"));
        }
        let open_all = |pod: &Namespace, addresses: &[&str]| {
            let listener = pod.enter(|| TcpListener::bind(("::", PORT)))??;
            let connections = addresses.iter().map(|to| open(&hosts.client, to, &listener));
            connections.collect::<Result<Vec<_>>>()
        };
        let mut ending = open_all(&hosts.server, &[dead4, dead6, service4, service6].repeat(8))?;
        // A client may call the Service and then its pod from the same port. The replies of both look alike.
        hosts.client.sysctl(PORT_RANGE, "20000 20000")?;
        ending.extend(open_all(&hosts.server, &[service4, service6, dead4, dead6])?);
        hosts.client.sysctl(PORT_RANGE, "21000 22000")?;
        set_pod(host4, host6)?;
        let mut staying = open_all(&hosts.router, &[service4, service6])?;
        hosts.set_server(false)?;

        let agent = hosts
            .router
            .enter(|| start_refusals(RefusalChoice::Auto, true))??;
        let list = |scope| [(dead4, scope), (dead6, scope)];
        send_list(&agent, &list(RefusalScope::New))?;
        until("new connections are refused", LIMIT, || {
            Ok(agent.status().refused == 2)
        })?;
        for (connection, _) in &ending {
            ensure!(
                connection.take_error()?.is_none(),
                "{connection:?} must stay for now"
            );
        }
        let began = Instant::now();
        send_list(&agent, &list(RefusalScope::All))?;
        for (connection, _) in &ending {
            let error = await_error(connection)?;
            ensure!(
                error == Some(ErrorKind::ConnectionReset),
                "{connection:?} got {error:?}; behind a bridge: {is_bridged}"
            );
        }
        eprintln!(
            "behind a bridge: {is_bridged}; all have ended after {:?}",
            began.elapsed()
        );
        for (caller, called) in &mut staying {
            called.write_all(b"!")?;
            ensure!(await_error(caller)?.is_none(), "{caller:?} must stay");
        }
    }
    Ok(())
}

/// Fails if the kernel cannot close sockets. It asks `ss`, so that a defect of the agent cannot skip a test.
pub(crate) fn check_socket_destroy() -> Result<()> {
    let host = Namespace::create("destroy")?;
    let listener = host.enter(|| TcpListener::bind(("127.0.0.1", PORT)))??;
    let connection = connect(&host, listener.local_addr()?)??;
    host.exec(&[
        "ss",
        "--kill",
        "--tcp",
        "dst",
        &listener.local_addr()?.to_string(),
    ])?;
    ensure!(connection.take_error()?.is_some(), "ss --kill closes no socket");
    Ok(())
}

pub(crate) fn start_refusals(choice: RefusalChoice, may_redraw: bool) -> std::io::Result<RefusalThread> {
    RefusalThread::start(RefusalOptions {
        choice,
        may_redraw,
        realtime: true,
        ranges: PodRanges::default(),
    })
}

/// Sends a steward's list to the agent's thread.
pub(crate) fn send_list(agent: &RefusalThread, addresses: &[(&str, RefusalScope)]) -> Result<()> {
    let addresses = addresses.iter().map(|&(address, scope)| {
        let address = address.parse()?;
        Ok(RefusedAddress::whole(address, scope))
    });
    let addresses = addresses.collect::<Result<Vec<_>>>()?;
    let kind = match addresses.iter().map(|dead| dead.scope).min() {
        Some(RefusalScope::Surplus) => ListKind::Surplus,
        Some(RefusalScope::Redraw) => ListKind::Redraw,
        _ => ListKind::Reject,
    };
    send_entries(agent, kind, &addresses);
    Ok(())
}

pub(crate) fn send_entries(agent: &RefusalThread, kind: ListKind, entries: &[RefusedAddress]) {
    for list in RefusalList::split(kind, MemberId(2), IncidentId(1), entries) {
        agent.lists.send(MemberId(1), detector::clock::now(), list);
    }
}

/// Opens a connection. Returns the ends of the client and of the server.
pub(crate) fn open(from: &Namespace, to: &str, listener: &TcpListener) -> Result<(TcpStream, TcpStream)> {
    let to = SocketAddr::new(to.parse()?, PORT);
    let client = from.enter(|| TcpStream::connect_timeout(&to, LIMIT))??;
    Ok((client, listener.accept()?.0))
}

/// Waits for data without sending a packet. Returns the kind of the error that ends the wait.
pub(crate) fn await_error(mut connection: &TcpStream) -> Result<Option<ErrorKind>> {
    connection.set_read_timeout(Some(LIMIT))?;
    Ok(connection.read(&mut [0]).err().map(|error| error.kind()))
}

/// Runs a test with the error that the host's sockets must get. They are closed only if a firewall drops their challenges.
fn with_and_without_challenges(test: fn(&Hosts, ErrorKind) -> Result<()>) -> Result<()> {
    test(&Hosts::create()?, ErrorKind::ConnectionReset)?;
    if let Err(why) = check_socket_destroy() {
        return skipped("SOCK_DESTROY", &format!("{why:#}"));
    }
    let hosts = Hosts::create()?;
    let firewall =
        "table inet wall { chain in { type filter hook input priority 0; iif lo tcp flags syn drop; }; }";
    hosts.router.exec(&["nft", firewall])?;
    test(&hosts, ErrorKind::ConnectionAborted)
}

#[test]
fn sockets_of_the_host_to_a_dead_pod_are_reset_or_closed() -> Result<()> {
    with_and_without_challenges(end_direct_sockets)
}

fn end_direct_sockets(hosts: &Hosts, expected: ErrorKind) -> Result<()> {
    let [[dead4, host4, living4, _], [dead6, _, living6, _]] = FAMILIES;
    let paused = "10.9.2.3";
    add_address(&hosts.server, "eth0", &format!("{paused}/24"))?;
    let listen = |host: &Namespace| anyhow::Ok(host.enter(|| TcpListener::bind(("::", PORT)))??);
    let (server, router, client) = (
        listen(&hosts.server)?,
        listen(&hosts.router)?,
        listen(&hosts.client)?,
    );

    let mut idle = Vec::new();
    let mut waiting = Vec::new();
    for to in [dead4, dead6, &format!("::ffff:{dead4}")] {
        idle.push(open(&hosts.router, to, &server)?);
        let (mut caller, mut called) = open(&hosts.router, to, &server)?;
        caller.write_all(b"?")?;
        called.read_exact(&mut [0])?;
        // The first part of the answer acknowledges the request, so the caller has nothing to repeat.
        called.write_all(b"!")?;
        caller.read_exact(&mut [0])?;
        waiting.push((caller, called));
    }
    let (_caller, accepted) = open(&hosts.server, host4, &router)?;
    let staying = [
        open(&hosts.router, living4, &client)?,
        open(&hosts.router, living6, &client)?,
        open(&hosts.router, &format!("::ffff:{living4}"), &client)?,
        open(&hosts.router, paused, &server)?,
        // This socket is in another network namespace.
        open(&hosts.client, dead4, &server)?,
    ];
    hosts.set_server(false)?;

    let agent = hosts.router.enter(|| start_refusals(RefusalChoice::On, true))??;
    let list = |scope| [(dead4, scope), (dead6, scope), (paused, RefusalScope::New)];
    send_list(&agent, &list(RefusalScope::New))?;
    until("new connections are refused", LIMIT, || {
        Ok(agent.status().refused == 3)
    })?;
    std::thread::scope(|scope| {
        let readers = waiting
            .iter()
            .map(|(caller, _)| scope.spawn(|| await_error(caller)));
        let readers: Vec<_> = readers.collect();
        send_list(&agent, &list(RefusalScope::All))?;
        for reader in readers {
            let error = reader.join().ok().context("a reader panicked")??;
            ensure!(error == Some(expected), "a waiting client got {error:?}");
        }
        Ok(())
    })?;
    for connection in idle.iter().map(|(caller, _)| caller).chain([&accepted]) {
        let error = await_error(connection)?;
        ensure!(error == Some(expected), "{connection:?} got {error:?}");
    }

    // The agent gets time to close a wrong socket.
    std::thread::sleep(PATIENCE);
    send_list(&agent, &[])?;
    until("the refusals end", LIMIT, || Ok(agent.status().refused == 0))?;
    for (connection, _) in &staying {
        ensure!(connection.take_error()?.is_none(), "{connection:?} must stay");
    }
    open(&hosts.client, host4, &router).context("the listener must stay")?;
    Ok(())
}

#[test]
fn sockets_through_a_service_end_only_if_their_pod_is_dead() -> Result<()> {
    with_and_without_challenges(end_translated_sockets)
}

fn end_translated_sockets(hosts: &Hosts, expected: ErrorKind) -> Result<()> {
    let [[dead4, _, living4, _], [dead6, _, living6, _]] = FAMILIES;
    let (service4, service6) = ("10.9.2.100", "fd09:2::100");
    // As with kube-proxy, new connections go to this pod, and existing ones keep theirs.
    let set_pod = |pod4, pod6| {
        let rules = format!(
            "add table inet proxy; add chain inet proxy out {{ type nat hook output priority -100; }}; \
             flush chain inet proxy out; add rule inet proxy out ip daddr {service4} dnat ip to {pod4}; \
             add rule inet proxy out ip6 daddr {service6} dnat ip6 to {pod6}"
        );
        hosts.router.exec(&["nft", &rules])
    };
    let open_all = |pod: &Namespace| {
        let listener = pod.enter(|| TcpListener::bind(("::", PORT)))??;
        let addresses = [service4, service6, &format!("::ffff:{service4}")];
        let connections = addresses.map(|to| open(&hosts.router, to, &listener));
        connections.into_iter().collect::<Result<Vec<_>>>()
    };
    if let Err(why) = set_pod(dead4, dead6) {
        return skipped("nft_nat", &format!("{why:#}"));
    }
    let ending = open_all(&hosts.server)?;
    set_pod(living4, living6)?;
    let staying = open_all(&hosts.client)?;
    hosts.set_server(false)?;

    let agent = hosts.router.enter(|| start_refusals(RefusalChoice::On, true))??;
    send_list(&agent, &[(dead4, RefusalScope::All), (dead6, RefusalScope::All)])?;
    for (connection, _) in &ending {
        let error = await_error(connection)?;
        ensure!(error == Some(expected), "{connection:?} got {error:?}");
    }
    // The agent gets time to close a wrong socket.
    std::thread::sleep(PATIENCE);
    send_list(&agent, &[])?;
    until("the refusals end", LIMIT, || Ok(agent.status().refused == 0))?;
    for (connection, _) in &staying {
        ensure!(connection.take_error()?.is_none(), "{connection:?} must stay");
    }
    Ok(())
}
