//! Redraws on a real kernel. The Service takes its pods in turn, so each test knows how many draws it needs.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use aya::programs::{LinkOrder, TcAttachType};
use detector::refusals::{RedrawStatus, RefusalChoice, RefusalThread};
use detector_core::message::refusal_list::RefusalScope;
use detector_lab::mounts::in_own_mounts;
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use rustix::process::Uid;
use rustix::thread::set_thread_uid;

use crate::bypass::hosts::{Foreign, TAKE};
use crate::faults::GUEST;
use crate::interfaces::ip;
use crate::net::no_tcx;
use crate::refusals::{FAMILIES, Hosts, LIMIT, PORT, connect, send_list, start_refusals};

/// An address of each family.
type Addresses = [&'static str; 2];

const SERVICE: Addresses = ["10.9.2.100", "fd09:2::100"];
const LIVING: Addresses = [FAMILIES[0][0], FAMILIES[1][0]];
const DEAD: Addresses = ["10.9.2.3", "fd09:2::3"];

/// Ports of the Service. Both lead to [`PORT`].
const WEB: u16 = 8_080;
const DNS: u16 = 53;

/// No client of a Service is reset for this long after its pod is listed. The kernel counts that in ticks.
const GRACE: Duration = Duration::from_secs(3);
const TICKS: Duration = Duration::from_millis(100);

/// A node with a client in a pod, and the pods of another node.
struct Scene {
    hosts: Hosts,
    agent: RefusalThread,
    _tcp: TcpListener,
    udp: UdpSocket,
}

impl Scene {
    fn new(pods: &[Addresses]) -> Result<Self> {
        Self::on(Hosts::create()?, pods, true)
    }

    fn on(hosts: Hosts, pods: &[Addresses], may_redraw: bool) -> Result<Self> {
        hosts.router.sysctl("net.ipv4.conf.all.rp_filter", "1")?;
        let mac = hosts.server.hardware_address("eth0")?;
        let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
        // The dead pod is silent until the server gets its address.
        for pod in [DEAD, LIVING].concat() {
            ip(
                &hosts.router,
                &format!("neigh replace {pod} lladdr {mac} dev s0 nud permanent"),
            )?;
        }
        let start = || start_refusals(RefusalChoice::Auto, may_redraw);
        let scene = Self {
            agent: hosts.router.enter(start)??,
            _tcp: hosts.server.enter(|| TcpListener::bind(("::", PORT)))??,
            udp: hosts.server.enter(|| UdpSocket::bind(("::", PORT)))??,
            hosts,
        };
        scene.udp.set_read_timeout(Some(LIMIT))?;
        scene.set_pods(pods)?;
        Ok(scene)
    }

    fn nft(&self, rules: &str) -> Result<String> {
        self.hosts.router.exec(&["nft", rules])
    }

    fn set_pods(&self, pods: &[Addresses]) -> Result<()> {
        let mut rules = String::from("add table inet proxy; flush table inet proxy;");
        for hook in ["prerouting", "output"] {
            rules += &format!("add chain inet proxy {hook} {{ type nat hook {hook} priority -100; }};");
            for (left, [v4, v6]) in (1..=pods.len()).rev().zip(pods) {
                for (ip, service, pod) in [("ip", SERVICE[0], *v4), ("ip6", SERVICE[1], &format!("[{v6}]"))] {
                    rules += &format!(
                        "add rule inet proxy {hook} {ip} daddr {service} meta l4proto {{ tcp, udp }} \
                         numgen inc mod {left} 0 dnat {ip} to {pod}:{PORT};"
                    );
                }
            }
        }
        self.nft(&rules).map(drop)
    }

    /// Tells the agent that this pod is dead.
    fn tell(&self, pod: Addresses, scope: RefusalScope) -> Result<()> {
        send_list(&self.agent, &pod.map(|address| (address, scope)))?;
        self.await_status(|status| status.addresses == 2)
    }

    fn is_in_grace(&self) -> Result<bool> {
        let sets = self.nft("list table inet node-failure-detector")?;
        let mut sets = sets.split("\n\t}").filter(|set| set.contains("set recent"));
        Ok(sets.any(|set| set.contains("elements")))
    }

    fn await_end_of_grace(&self) -> Result<()> {
        until("the grace ends", LIMIT, || Ok(!self.is_in_grace()?))
    }

    fn await_status(&self, holds: impl Fn(&RedrawStatus) -> bool) -> Result<()> {
        until("the agent's status follows", LIMIT, || {
            Ok(holds(&self.agent.redraws()))
        })
        .with_context(|| format!("{:?}", self.agent.redraws()))
    }

    /// The pod and the host itself, each with both of these addresses.
    fn calls(&self, to: Addresses, port: u16) -> Result<Vec<(&Namespace, SocketAddr)>> {
        let to = [
            SocketAddr::new(to[0].parse()?, port),
            SocketAddr::new(to[1].parse()?, port),
        ];
        let clients = [&self.hosts.client, &self.hosts.router];
        Ok(clients.map(|client| to.map(|to| (client, to))).concat())
    }

    /// Sends one datagram. It must arrive unchanged, and so must its answer.
    fn ask(&self, client: &UdpSocket) -> Result<()> {
        let mut bytes = [0; 16];
        client.send(b"query")?;
        let (length, from) = self.udp.recv_from(&mut bytes).context("no query")?;
        ensure!(bytes.get(..length) == Some(b"query".as_slice()));
        self.udp.send_to(b"!", from)?;
        ensure!(client.recv(&mut bytes).context("no answer")? == 1);
        Ok(())
    }
}

fn call(from: &Namespace, to: SocketAddr) -> Result<io::Result<TcpStream>> {
    from.enter(|| TcpStream::connect_timeout(&to, LIMIT))
}

fn ensure_refused(from: &Namespace, to: SocketAddr) -> Result<()> {
    let error = call(from, to)?.err().map(|error| error.kind());
    ensure!(
        error == Some(ErrorKind::ConnectionRefused),
        "{} to {to}: {error:?}",
        from.name()
    );
    Ok(())
}

fn udp(from: &Namespace, to: SocketAddr) -> Result<UdpSocket> {
    let socket = from.enter(|| UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }))??;
    socket.set_read_timeout(Some(LIMIT))?;
    socket.connect(to)?;
    Ok(socket)
}

#[test]
fn clients_of_a_service_get_a_living_pod() -> Result<()> {
    for is_bridged in [false, true] {
        let scene = Scene::new(&[DEAD, DEAD, LIVING])?;
        if is_bridged {
            scene.hosts.bridge_client()?;
        }
        scene.tell(DEAD, RefusalScope::All)?;
        for (from, to) in scene.calls(SERVICE, WEB)? {
            let which = || {
                format!(
                    "{} to {to}, bridged: {is_bridged}: {:?}",
                    from.name(),
                    scene.agent.redraws()
                )
            };
            // UDP repeats nothing, so this shows that the first packet itself arrives.
            scene.ask(&udp(from, to)?).with_context(which)?;
            call(from, to)?.with_context(which)?;
        }
        scene.await_status(|status| (status.redrawn, status.exhausted, status.failed) == (16, 0, 0))?;
        for (from, to) in scene.calls(DEAD, PORT)? {
            ensure_refused(from, to)?;
        }
        ensure!(scene.agent.redraws().obstacle.is_none());
    }
    Ok(())
}

/// The policy allows only the dead pod. It knows the client by its veth and its hardware address, or by its user. In the
/// last case, the verdict is mistaken, and the packet uses up its draws.
#[test]
fn redrawn_packet_escapes_no_policy() -> Result<()> {
    for (is_bridged, told) in [(false, DEAD), (true, DEAD), (false, LIVING)] {
        let scene = Scene::new(&[told, LIVING])?;
        if is_bridged {
            scene.hosts.bridge_client()?;
        }
        ip(&scene.hosts.client, "link set eth0 address 02:00:00:00:00:07")?;
        scene.nft(&format!(
            "table netdev cni {{ chain pod {{ type filter hook ingress device c0 priority 0; \
                 ether saddr 02:00:00:00:00:07 meta mark set 7; }}; }}; \
             table inet cni {{ set denied {{ type inet_service; flags dynamic; }}; \
                 chain deny {{ ip daddr {} accept; ip6 daddr {} accept; add @denied {{ udp sport }} drop; }}; \
                 chain pods {{ type filter hook forward priority 0; meta mark 7 jump deny; }}; \
                 chain users {{ type filter hook output priority 0; meta skuid 7 jump deny; }}; }}",
            DEAD[0], DEAD[1]
        ))?;
        scene.tell(told, RefusalScope::Redraw)?;
        for (port, (from, to)) in (20_000..).zip(scene.calls(SERVICE, WEB)?) {
            from.enter(|| {
                set_thread_uid(Uid::from_raw(7))?;
                UdpSocket::bind((if to.is_ipv4() { "0.0.0.0" } else { "::" }, port))?.send_to(b"?", to)
            })??;
            let what = format!("the policy denies {} to {to}, bridged: {is_bridged}", from.name());
            until(&what, LIMIT, || {
                Ok(scene.nft("list set inet cni denied")?.contains(&port.to_string()))
            })?;
        }
        scene.udp.set_nonblocking(true)?;
        ensure!(scene.udp.recv(&mut [0]).is_err(), "a packet has arrived");
    }
    Ok(())
}

/// Two nodes whose Service has only the dead pod. The second has its client behind a bridge.
fn last_endpoints() -> Result<[Scene; 2]> {
    let (routed, bridged) = (Scene::new(&[DEAD])?, Scene::new(&[DEAD])?);
    bridged.hosts.bridge_client()?;
    Ok([routed, bridged])
}

#[test]
fn last_endpoint_is_refused_after_its_grace() -> Result<()> {
    let scenes = last_endpoints()?;
    for scene in &scenes {
        scene.tell(DEAD, RefusalScope::Redraw)?;
    }
    for scene in &scenes {
        scene.await_end_of_grace()?;
        scene.tell(DEAD, RefusalScope::New)?;
        until("the pod is refused", LIMIT, || {
            Ok(scene.agent.status().refused == 2)
        })?;
        for (from, to) in scene.calls(SERVICE, WEB)? {
            ensure_refused(from, to)?;
        }
        // No SYN was repeated. The host's own packets lose no hop by forwarding.
        scene.await_status(|status| (status.redrawn, status.exhausted) == (2 * (28 + 56), 4))?;
    }
    Ok(())
}

#[test]
fn grace_delays_only_the_resets_of_a_service() -> Result<()> {
    let [[.., node4], [.., node6]] = FAMILIES;
    let scenes = last_endpoints()?;
    std::thread::scope(|threads| {
        let mut clients = Vec::new();
        for (scene, scope) in scenes.iter().zip([RefusalScope::All, RefusalScope::New]) {
            scene.nft(&format!(
                "add rule inet proxy prerouting ip daddr {node4} tcp dport {WEB} dnat ip to {}; \
                 add rule inet proxy prerouting ip6 daddr {node6} tcp dport {WEB} dnat ip6 to {}",
                DEAD[0], DEAD[1]
            ))?;
            until("the agent runs", LIMIT, || Ok(scene.agent.status().works))?;
            let listed = Instant::now();
            scene.tell(DEAD, scope)?;
            let direct = connect(&scene.hosts.router, SocketAddr::new(DEAD[0].parse()?, PORT))?;
            ensure!(direct.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused));
            let node_ports = scene.calls([node4, node6], WEB)?.into_iter().take(2);
            for (from, to) in node_ports.chain(scene.calls(SERVICE, WEB)?) {
                clients.push(threads.spawn(move || {
                    let error = from.enter(|| TcpStream::connect_timeout(&to, 3 * LIMIT))?.err();
                    let (error, waited) = (error.map(|error| error.kind()), listed.elapsed());
                    ensure!(
                        error == Some(ErrorKind::ConnectionRefused) && waited + TICKS >= GRACE,
                        "{} to {to}: {error:?} after {waited:?}",
                        from.name()
                    );
                    Ok(())
                }));
            }
        }
        clients
            .into_iter()
            .try_for_each(|client| client.join().ok().context("a client panicked")?)
    })
}

/// As with zone hints, kube-proxy knows the living pod only after the first SYN. Datagrams keep using up the client's draws.
fn ensure_next_syn_finds_the_new_pod(scope: RefusalScope) -> Result<()> {
    for is_of_host in [false, true] {
        let scene = Scene::new(&[DEAD])?;
        let from = if is_of_host {
            &scene.hosts.router
        } else {
            &scene.hosts.client
        };
        let to = SocketAddr::new(SERVICE[0].parse()?, WEB);
        scene.tell(DEAD, scope)?;
        std::thread::scope(|threads| {
            let client = threads.spawn(|| call(from, to));
            scene.await_status(|status| status.exhausted > 0)?;
            let rules = ["prerouting", "output"].map(|hook| {
                format!(
                    "insert rule inet proxy {hook} tcp dport {WEB} dnat ip to {}:{PORT};",
                    LIVING[0]
                )
            });
            scene.nft(&rules.concat())?;
            while !client.is_finished() {
                let before = scene.agent.redraws().exhausted;
                udp(from, to)?.send(b"!")?;
                scene.await_status(|status| status.exhausted > before)?;
                std::thread::sleep(Duration::from_millis(10));
            }
            let connection = client.join().ok().context("the client panicked")??;
            connection.with_context(|| format!("{}: {:?}", from.name(), scene.agent.redraws()))
        })?;
    }
    Ok(())
}

#[test]
fn syn_that_went_to_the_dead_pod_draws_again() -> Result<()> {
    ensure_next_syn_finds_the_new_pod(RefusalScope::Redraw)
}

#[test]
#[ignore = "required: .ci/run"]
fn syn_that_was_dropped_draws_again() -> Result<()> {
    if std::env::var_os(GUEST).is_some() {
        return skipped(
            "real CPUs",
            "emulated ones may not change the Service within the grace",
        );
    }
    ensure_next_syn_finds_the_new_pod(RefusalScope::New)
}

#[test]
fn redraws_alone_refuse_nothing_and_end_with_a_packet_of_the_pod() -> Result<()> {
    for is_tcp in [false, true] {
        let scene = Scene::new(&[LIVING])?;
        scene.tell(LIVING, RefusalScope::Redraw)?;
        for (from, to) in scene.calls(SERVICE, WEB)? {
            if is_tcp {
                call(from, to)??;
            } else {
                scene.ask(&udp(from, to)?)?;
            }
        }
        // The answers to the pod have freed the addresses for the host.
        scene.await_status(|status| (status.redrawn, status.exhausted) == (2 * 28, 2))?;
        ensure!(scene.agent.status().refused == 0);
    }
    Ok(())
}

#[test]
fn surplus_pod_stays_reachable_and_its_packets_end_no_redraw() -> Result<()> {
    let scene = Scene::new(&[LIVING])?;
    scene.tell(LIVING, RefusalScope::Surplus)?;
    for (from, to) in [scene.calls(LIVING, PORT)?, scene.calls(SERVICE, WEB)?].concat() {
        call(from, to)??;
    }
    scene.await_status(|status| (status.redrawn, status.exhausted) == (2 * (28 + 56), 4))
}

#[test]
fn connection_from_before_the_verdict_is_redrawn_with_its_next_syn() -> Result<()> {
    let scene = Scene::new(&[DEAD])?;
    scene.nft(
        "table inet seen { set ports { type inet_service; flags dynamic; }; \
               chain out { type filter hook postrouting priority 0; add @ports { tcp dport }; }; }",
    )?;
    let to = SocketAddr::new(SERVICE[0].parse()?, WEB);
    until("the agent runs", LIMIT, || Ok(scene.agent.status().works))?;
    std::thread::scope(|scope| {
        let client = scope.spawn(|| call(&scene.hosts.client, to));
        until("the SYN has left", LIMIT, || {
            Ok(scene.nft("list set inet seen ports")?.contains("elements"))
        })?;
        scene.set_pods(&[LIVING])?;
        scene.tell(DEAD, RefusalScope::Redraw)?;
        client.join().ok().context("the client panicked")???;
        Ok(())
    })
}

#[test]
fn answered_udp_keeps_its_pod_unless_it_is_dns() -> Result<()> {
    let scene = Scene::new(&[DEAD])?;
    let (client, server) = (&scene.hosts.client, &scene.hosts.server);
    let (service, dead): (IpAddr, IpAddr) = (SERVICE[0].parse()?, DEAD[0].parse()?);
    let (resolver, stream) = (
        udp(client, (service, DNS).into())?,
        udp(client, (service, WEB).into())?,
    );
    add_address(server, "eth0", &format!("{dead}/32"))?;
    let answer_from = |pod: &str| {
        ip(
            server,
            &format!("route replace default via {} src {pod}", FAMILIES[0][1]),
        )
    };
    answer_from(DEAD[0])?;
    scene.ask(&resolver)?;
    scene.ask(&stream)?;
    answer_from(LIVING[0])?;
    ip(server, &format!("addr del {dead}/32 dev eth0"))?;

    scene.set_pods(&[LIVING])?;
    scene.tell(DEAD, RefusalScope::Redraw)?;
    stream.send(b"stream")?;
    scene.ask(&resolver)?;
    scene.await_status(|status| status.redrawn == 1)
}

#[test]
fn flood_passes_the_agent_and_redraws_resume() -> Result<()> {
    let scene = Scene::new(&[DEAD])?;
    scene.tell(DEAD, RefusalScope::Redraw)?;
    let (client, service) = (&scene.hosts.client, SERVICE[0].parse()?);
    let flood = udp(client, SocketAddr::new(service, WEB))?;
    let began = Instant::now();
    until("the agent is overloaded", LIMIT, || {
        (0..2_000).try_for_each(|_| flood.send(b"!").map(drop))?;
        Ok(scene.agent.redraws().overloads > 0)
    })?;
    while began.elapsed().as_secs() < 3 {
        flood.send(b"!")?;
    }
    let status = scene.agent.redraws();
    // The flood meets a part of a second at each end. Packets that wait when a budget is spent are still taken.
    let most = (began.elapsed().as_secs() + 2) * 5_500;
    ensure!(status.redrawn + status.exhausted <= most, "{status:?}");
    let to = SocketAddr::new(service, DNS);
    until("a connection is redrawn", LIMIT, || {
        scene.set_pods(&[DEAD, DEAD, LIVING])?;
        let before = scene.agent.redraws().redrawn;
        Ok(connect(client, to)?.is_ok() && scene.agent.redraws().redrawn > before)
    })
}

#[test]
fn rules_of_an_agent_that_has_ended_only_refuse() -> Result<()> {
    let mut scene = Scene::new(&[DEAD, LIVING])?;
    scene.tell(DEAD, RefusalScope::New)?;
    for (from, to) in scene.calls(SERVICE, WEB)? {
        call(from, to)??;
    }
    let router = &scene.hosts.router;
    ip(router, "link show nfd-redraw")?;
    scene.agent = router.enter(|| start_refusals(RefusalChoice::Auto, false))??;
    until("the tap device has gone", LIMIT, || {
        Ok(ip(router, "link show nfd-redraw").is_err())
    })?;
    scene.await_end_of_grace()?;
    for (from, to) in scene.calls(SERVICE, WEB)? {
        ensure_refused(from, to)?;
        call(from, to)??;
    }
    Ok(())
}

#[test]
fn option_or_a_plugin_with_ebpf_turns_redraws_off() -> Result<()> {
    for (may_redraw, interface, obstacle) in [
        (false, "cni0", "switched off by --redraw"),
        (true, "cilium_host", "Cilium can bypass nftables"),
    ] {
        let hosts = Hosts::create()?;
        ip(&hosts.router, &format!("link add {interface} type bridge"))?;
        let scene = Scene::on(hosts, &[DEAD, LIVING], may_redraw)?;
        send_list(&scene.agent, &LIVING.map(|pod| (pod, RefusalScope::Redraw)))?;
        send_list(&scene.agent, &DEAD.map(|pod| (pod, RefusalScope::New)))?;
        until("the pod is refused", LIMIT, || {
            Ok(scene.agent.status().refused == 2)
        })?;
        for (from, to) in scene.calls(SERVICE, WEB)? {
            ensure_refused(from, to)?;
            call(from, to)??;
        }
        scene.await_status(|status| status.obstacle.as_deref() == Some(obstacle))?;
    }
    Ok(())
}

/// Each of the 500 clients of one port costs 29 packets, which is more than the budget of a second.
#[test]
#[ignore = "required: .ci/run"]
fn hopeless_service_leaves_the_others_their_redraws() -> Result<()> {
    if std::env::var_os(GUEST).is_some() {
        return skipped(
            "real CPUs",
            "emulated ones redraw less than the share of one Service",
        );
    }
    let scene = Scene::new(&[DEAD, LIVING])?;
    let (client, service) = (&scene.hosts.client, SERVICE[0].parse()?);
    scene.nft(&format!(
        "insert rule inet proxy prerouting udp dport {WEB} dnat ip to {}",
        DEAD[0]
    ))?;
    ip(client, "route add local 10.8.0.0/16 dev lo")?;
    ip(
        &scene.hosts.router,
        &format!("route add 10.8.0.0/16 via {}", FAMILIES[0][2]),
    )?;
    let bind = |number: u32| UdpSocket::bind((Ipv4Addr::from(0x0a08_0001 + number), 0));
    let hopeless = client.enter(|| (0..500).map(bind).collect::<io::Result<Vec<_>>>())??;
    scene.tell(DEAD, RefusalScope::New)?;
    let (began, other) = (Instant::now(), SocketAddr::new(service, DNS));
    scene.ask(&udp(client, other)?)?;
    while began.elapsed().as_secs() < 2 || scene.agent.redraws().overloads == 0 {
        ensure!(began.elapsed() < 3 * LIMIT, "the flood is too weak");
        for socket in &hopeless {
            socket.send_to(b"!", (service, WEB))?;
        }
        scene
            .ask(&udp(client, other)?)
            .with_context(|| format!("{:?}", scene.agent.redraws()))?;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

/// kube-proxy may learn of the pod that stays only after the redraws have begun.
#[test]
fn client_without_another_pod_gets_a_draw_for_its_next_connection() -> Result<()> {
    let scene = Scene::new(&[LIVING])?;
    scene.tell(LIVING, RefusalScope::Surplus)?;
    let to = SocketAddr::new(SERVICE[0].parse()?, WEB);
    for _ in 0..3 {
        call(&scene.hosts.client, to)??;
    }
    scene.await_status(|status| (status.redrawn, status.exhausted) == (3 * 28, 3))
}

#[test]
fn surplus_pod_loses_no_answer() -> Result<()> {
    for was_answered in [false, true] {
        let scene = Scene::new(&[LIVING])?;
        let mut held = Vec::new();
        for (from, to) in scene.calls(SERVICE, DNS)? {
            let resolver = udp(from, to)?;
            if was_answered {
                scene.ask(&resolver)?;
            }
            resolver.send(b"first")?;
            held.push((resolver, scene.udp.recv_from(&mut [0])?.1));
        }
        scene.set_pods(&[DEAD])?;
        scene.tell(LIVING, RefusalScope::Surplus)?;
        for (number, ((resolver, sender), (from, to))) in
            (1..).zip(held.iter().zip(scene.calls(SERVICE, DNS)?))
        {
            resolver.send(b"second")?;
            // A new socket still gets its redraw. By then, the agent has seen the second query too.
            scene.set_pods(&[LIVING, DEAD])?;
            udp(from, to)?.send(b"new")?;
            scene.await_status(|status| status.redrawn >= number)?;
            scene.udp.send_to(b"!", sender)?;
            resolver
                .recv(&mut [0])
                .with_context(|| format!("{resolver:?}, answered before: {was_answered}"))?;
        }
    }
    Ok(())
}

/// Only the packets in the second queue make the agent ask conntrack, whose lock any list takes.
#[test]
fn new_connection_needs_no_lookup_in_conntrack() -> Result<()> {
    let scene = Scene::new(&[DEAD, LIVING])?;
    scene.tell(DEAD, RefusalScope::New)?;
    for (from, to) in scene.calls(SERVICE, WEB)? {
        // The first redraw creates the tap device. On a slow host, TCP would repeat its SYN meanwhile.
        scene.ask(&udp(from, to)?)?;
        call(from, to)??;
    }
    let queues = scene
        .hosts
        .router
        .enter(|| std::fs::read_to_string("/proc/thread-self/net/netfilter/nfnetlink_queue"))??;
    let rows = queues.lines().map(str::split_whitespace);
    let packets: BTreeMap<_, _> = rows.filter_map(|mut row| row.next().zip(row.nth(6))).collect();
    ensure!(
        packets == [("28262", "8"), ("28263", "0"), ("28264", "0"), ("28265", "0")].into(),
        "{queues}"
    );
    Ok(())
}

#[test]
fn idle_chains_are_empty_and_keep_their_hooks() -> Result<()> {
    let scene = Scene::new(&[DEAD, LIVING])?;
    let table = || scene.nft("list table inet node-failure-detector");
    let redraw = || {
        scene.tell(DEAD, RefusalScope::New)?;
        for (from, to) in scene.calls(SERVICE, WEB)? {
            call(from, to)??;
        }
        anyhow::Ok(())
    };
    redraw()?;
    send_list(&scene.agent, &[])?;
    until("all seven chains are empty", LIMIT, || {
        Ok(table()?.matches("policy accept;\n\t}").count() == 7)
    })?;
    redraw()
}

#[test]
fn status_names_ipvs_while_its_interface_exists() -> Result<()> {
    let hosts = Hosts::create()?;
    ip(&hosts.router, "link add kube-ipvs0 type bridge")?;
    let scene = Scene::on(hosts, &[DEAD, LIVING], true)?;
    scene.await_status(|status| status.obstacle.as_deref() == Some("kube-proxy uses IPVS"))?;
    ip(&scene.hosts.router, "link del kube-ipvs0")?;
    send_list(&scene.agent, &[(DEAD[0], RefusalScope::New)])?;
    scene.await_status(|status| status.obstacle.is_none())
}

#[test]
fn network_policy_of_aws_is_no_bypass() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_own_mounts(|| {
        let mut policy = Foreign::new("handle_egress", TAKE)?;
        for (veth, obstacle) in [
            ("eni3271e6da000", None),
            ("other", Some("an eBPF program can bypass nftables")),
        ] {
            let hosts = Hosts::create()?;
            ip(&hosts.router, &format!("link set c0 name {veth}"))?;
            policy.attach(&hosts.router, veth, TcAttachType::Ingress, LinkOrder::last())?;
            let scene = Scene::on(hosts, &[DEAD, LIVING], true)?;
            scene.await_status(|status| status.obstacle.as_deref() == obstacle)?;
            if obstacle.is_none() {
                scene.tell(DEAD, RefusalScope::New)?;
                call(&scene.hosts.client, SocketAddr::new(SERVICE[0].parse()?, WEB))??;
            }
        }
        Ok(())
    })
}
