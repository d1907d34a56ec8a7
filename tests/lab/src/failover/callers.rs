//! Clients in pods that call the pods of one node. They show when a client learns that its server is dead.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::cgroup;
use crate::client::socket_for;
use crate::lab::Lab;
use crate::machine::Power;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::processes::tree;
use crate::wait::runtime;
use crate::workload::NGINX_PORT;

/// Interval of the requests on a connection that stays open.
const REQUEST_PERIOD: Duration = Duration::from_millis(100);
/// Interval of new connections and of UDP packets.
const NEW_PERIOD: Duration = Duration::from_millis(10);
/// A client gives up a new connection after this time.
const NEW_LIMIT: Duration = Duration::from_millis(250);
/// A client gives up a request on an open connection after this time.
pub const REQUEST_LIMIT: Duration = Duration::from_secs(20);

/// A Service with six pods chooses each of them sooner.
const MAX_TRIES: usize = 100;

/// What a client does. UDP has a pod of its own: the kernel sends one pod only one ICMP refusal a second, and UDP would use
/// them all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// It uses open connections.
    Hold,
    /// It keeps connections open, and only waits for their end.
    Idle,
    /// It uses open connections, and opens new ones all the time.
    Connect,
    /// It sends UDP packets.
    SendUdp,
}

/// The address at which a client calls a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// That of the pod, as with a headless Service.
    Pod(SocketAddr),
    /// That of the Service. The client's node chooses a pod.
    Service(SocketAddr),
    /// The NodePort of a third node, which chooses a pod.
    NodePort(SocketAddr),
}

/// The results of one client's calls to one pod.
#[derive(Debug, Clone)]
pub struct Calls {
    /// How the client reaches the pod.
    pub route: Route,
    /// What the client does.
    pub task: Task,
    /// The peer of the open connection's socket. It is a pod if the Service was translated at `connect`.
    pub peer: Option<SocketAddr>,
    /// Starts of all new connections to the pod's address that were refused.
    pub refused: Vec<Moment>,
    /// Times at which a UDP packet was refused. A living pod refuses it, too, as it has no UDP server.
    pub refused_udp: Vec<Moment>,
    /// When the open connection ended, or the client gave it up. None: it still works.
    pub ended: Option<Moment>,
    /// Whether the client gave it up.
    pub gave_up: bool,
}

impl Calls {
    const fn new(route: Route, task: Task) -> Self {
        Self {
            route,
            task,
            peer: None,
            refused: Vec::new(),
            refused_udp: Vec::new(),
            ended: None,
            gave_up: false,
        }
    }

    /// The time from the cut to the first new connection that was refused, in ms.
    #[must_use]
    pub fn first_refused_ms(&self, cut: Moment) -> Option<f64> {
        first_after(&self.refused, cut)
    }
}

/// The first of these times after the cut, in ms. The server itself may have refused something just before it died.
pub(crate) fn first_after(times: &[Moment], cut: Moment) -> Option<f64> {
    const DYING_MS: f64 = 50.0;
    let mut times = times.iter().map(|at| at.ms_since(cut));
    times.find(|at| *at > DYING_MS)
}

/// A pod that is called.
#[derive(Debug, Clone)]
struct Server {
    name: String,
    addresses: Vec<IpAddr>,
}

/// All clients.
#[derive(Debug)]
pub struct Callers {
    stop: Arc<AtomicBool>,
    threads: Vec<(Task, JoinHandle<Result<Vec<Calls>>>)>,
}

impl Callers {
    /// Starts clients in the pods of nginx on each other node, one for each task. They call the pods of nginx on this node:
    /// by their addresses, through the Service, and through the NodePort of a third node. Returns when all connections are
    /// open.
    pub fn start(lab: &Lab, server: &str, tasks: &[Task]) -> Result<Self> {
        let path = "jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} {.status.podIPs[*].ip}{\"\\n\"}{end}";
        let pods = lab.kubectl(&["get", "pods", "-l", "app=nginx", "-o", path])?;
        let mut by_node: BTreeMap<&str, Vec<Server>> = BTreeMap::new();
        for line in pods.lines() {
            let words: Vec<&str> = line.split(' ').collect();
            let [node, name, addresses @ ..] = words.as_slice() else {
                bail!("a pod without a node: {pods}");
            };
            let addresses = addresses.iter().map(|address| address.parse());
            by_node.entry(node).or_default().push(Server {
                name: (*name).to_owned(),
                addresses: addresses
                    .collect::<Result<_, _>>()
                    .with_context(|| pods.clone())?,
            });
        }
        let servers = by_node
            .remove(server)
            .with_context(|| format!("{server} has no pod: {pods}"))?;
        let service = lab.kubectl(&["get", "service", "nginx", "-o", "jsonpath={.spec.clusterIP}"])?;
        let service = Route::Service(SocketAddr::new(service.trim().parse()?, 80));
        let state = lab.state()?;
        let others = state
            .hosts
            .iter()
            .filter(|host| host.name != server && host.power == Power::On);
        let stop = Arc::new(AtomicBool::new(false));
        let (connected, waiting) = channel();
        let mut threads = Vec::new();
        for host in others.clone() {
            let mut thirds = others.clone().filter(|other| other.name != host.name);
            let third = thirds
                .next()
                .map(|other| Route::NodePort((other.address, NGINX_PORT).into()));
            let on_host = by_node.get(host.name.as_str()).into_iter().flatten();
            for (client, &task) in on_host.zip(tasks) {
                let address = client.addresses.first().context("a pod without an address")?;
                let (pod, process) = namespace_of_pod(host.init, *address)?;
                let group = (state.network.translates_at_connect())
                    .then(|| cgroup::of_process(process))
                    .transpose()?;
                let routes = [Some(service), third].into_iter().flatten();
                let routes = routes.filter(|_| task != Task::SendUdp).collect::<Vec<_>>();
                let (servers, stop, connected) = (servers.clone(), Arc::clone(&stop), connected.clone());
                let call = move || {
                    pod.enter(|| call(&servers, &routes, task, group.as_deref(), connected, &stop))?
                };
                threads.push((task, std::thread::spawn(call)));
            }
        }
        ensure!(!threads.is_empty(), "no other node has a pod: {pods}");
        drop(connected);
        let count = waiting.iter().count();
        let callers = Self { stop, threads };
        if count < callers.threads.len() {
            callers.stop()?;
            bail!("a client has ended without an error");
        }
        Ok(callers)
    }

    /// Whether all open connections have ended.
    #[must_use]
    pub fn have_ended(&self) -> bool {
        let mut threads = self.threads.iter();
        threads.all(|(task, thread)| *task == Task::SendUdp || thread.is_finished())
    }

    /// Stops the clients. Returns what those with connections have seen, and those with UDP.
    pub fn stop(self) -> Result<(Vec<Calls>, Vec<Calls>)> {
        self.stop.store(true, Ordering::Relaxed);
        let (mut tcp, mut udp) = (Vec::new(), Vec::new());
        for (task, thread) in self.threads {
            let calls = thread
                .join()
                .map_err(|_| anyhow!("a client's thread panicked"))??;
            if task == Task::SendUdp {
                udp.extend(calls);
            } else {
                tcp.extend(calls);
            }
        }
        Ok((tcp, udp))
    }
}

/// The network namespace and the address of a pod of nginx on this node.
pub fn network_of_nginx_on(lab: &Lab, node: &str) -> Result<(Namespace, IpAddr)> {
    let on_node = format!("--field-selector=spec.nodeName={node}");
    let path = "jsonpath={.items[0].status.podIP}";
    let address = lab
        .kubectl(&["get", "pods", "-l", "app=nginx", &on_node, "-o", path])?
        .parse()?;
    Ok((
        namespace_of_pod(super::gate::host(lab, node)?.init, address)?.0,
        address,
    ))
}

/// The network namespace of the pod with this address, on the host with this init, and one of its processes.
pub(crate) fn namespace_of_pod(init: u32, address: IpAddr) -> Result<(Namespace, u32)> {
    let mut seen = BTreeSet::new();
    for pid in tree(init)? {
        let pid = u32::try_from(pid.as_raw_pid())?;
        // The process may have ended.
        let Ok(link) = fs::read_link(format!("/proc/{pid}/ns/net")) else {
            continue;
        };
        if !seen.insert(link) {
            continue;
        }
        let namespace = Namespace::of_process(pid)?;
        let addresses = namespace.exec(&["ip", "-o", "addr"])?;
        if addresses.contains(&format!(" {address}/")) {
            return Ok((namespace, pid));
        }
    }
    Err(anyhow!("no process is in the network of pod {address}"))
}

/// Calls all servers until each open connection has ended, or until `stop` is set. There is one connection to each address of each server,
/// and one through each of the `routes`. If the network translates Services at `connect`, their sockets belong to the pod's `group`.
fn call(
    servers: &[Server],
    routes: &[Route],
    task: Task,
    group: Option<&Path>,
    connected: Sender<()>,
    stop: &AtomicBool,
) -> Result<Vec<Calls>> {
    let runtime = runtime()?;
    LocalSet::new().block_on(&runtime, async {
        let mut all = Vec::new();
        let direct = servers
            .iter()
            .flat_map(|server| &server.addresses)
            .map(|&address| Route::Pod((address, 80).into()));
        for route in direct.chain(routes.iter().copied()) {
            let calls = Rc::new(RefCell::new(Calls::new(route, task)));
            if task != Task::SendUdp {
                let connection = connect(route, servers, group)
                    .await
                    .with_context(|| format!("{route:?}"))?;
                calls.borrow_mut().peer = Some(connection.peer_addr()?);
                spawn_local(hold(connection, Rc::clone(&calls)));
            }
            match (route, task) {
                (Route::Pod(server), Task::Connect) => {
                    spawn_local(connect_again(server, Rc::clone(&calls)));
                }
                (Route::Pod(server), Task::SendUdp) => _ = spawn_local(send_udp(server, Rc::clone(&calls))),
                _ => {}
            }
            all.push(calls);
        }
        connected.send(())?;
        drop(connected);
        while !stop.load(Ordering::Relaxed) && all.iter().any(|calls| calls.borrow().ended.is_none()) {
            sleep(NEW_PERIOD).await;
        }
        // Rejections begin as open connections end, so the next new ones still count.
        sleep(10 * NEW_PERIOD).await;
        Ok(all.iter().map(|calls| calls.borrow().clone()).collect())
    })
}

/// Opens a connection that leads to one of the servers. This may need several tries: a Service can choose another pod, and a
/// kube-proxy that has just started does not answer yet.
async fn connect(route: Route, servers: &[Server], group: Option<&Path>) -> Result<TcpStream> {
    let (Route::Pod(address) | Route::Service(address) | Route::NodePort(address)) = route;
    let mut sockets = group.map(|group| cgroup::Sockets::new(group.to_owned()));
    for _ in 0..MAX_TRIES {
        let socket = match (route, &mut sockets) {
            (Route::Service(_), Some(sockets)) => sockets.take()?,
            _ => socket_for(address)?,
        };
        let Ok(Ok(mut connection)) = timeout(NEW_LIMIT, socket.connect(address)).await else {
            sleep(REQUEST_PERIOD).await;
            continue;
        };
        if let Ok(Ok(answer)) = timeout(NEW_LIMIT, exchange(&mut connection)).await
            && servers.iter().any(|server| answer.contains(&server.name))
        {
            return Ok(connection);
        }
    }
    bail!("none of {MAX_TRIES} connections leads to {servers:?}")
}

/// Sends a request, and returns the answer. It contains the name of the pod.
async fn exchange(connection: &mut TcpStream) -> std::io::Result<String> {
    connection
        .write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n")
        .await?;
    receive(connection).await
}

async fn receive(connection: &mut TcpStream) -> std::io::Result<String> {
    let mut answer = vec![0; 4_096];
    match connection.read(&mut answer).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        length => Ok(String::from_utf8_lossy(answer.get(..length).unwrap_or_default()).into_owned()),
    }
}

/// Sends one request after the other on an open connection, or none if the client is idle, until it ends.
async fn hold(mut connection: TcpStream, calls: Rc<RefCell<Calls>>) {
    let is_idle = calls.borrow().task == Task::Idle;
    let gave_up = loop {
        let answer = if is_idle {
            timeout(REQUEST_LIMIT, receive(&mut connection)).await
        } else {
            timeout(REQUEST_LIMIT, exchange(&mut connection)).await
        };
        match answer {
            Ok(Ok(_)) => sleep(REQUEST_PERIOD).await,
            Ok(Err(_)) => break false,
            Err(_) => break true,
        }
    };
    let mut calls = calls.borrow_mut();
    (calls.ended, calls.gave_up) = (Some(Moment::now()), gave_up);
}

async fn connect_again(server: SocketAddr, calls: Rc<RefCell<Calls>>) {
    loop {
        let calls = Rc::clone(&calls);
        spawn_local(async move {
            let started = Moment::now();
            if let Ok(Err(error)) = timeout(NEW_LIMIT, TcpStream::connect(server)).await
                && error.kind() == ErrorKind::ConnectionRefused
            {
                calls.borrow_mut().refused.push(started);
            }
        });
        sleep(NEW_PERIOD).await;
    }
}

async fn send_udp(server: SocketAddr, calls: Rc<RefCell<Calls>>) {
    let Ok(socket) = UdpSocket::bind("0.0.0.0:0").await else {
        return;
    };
    if socket.connect(server).await.is_err() {
        return;
    }
    loop {
        // The refusal of a packet is the result of the next call.
        if let Err(error) = socket.send(b"?").await
            && error.kind() == ErrorKind::ConnectionRefused
        {
            calls.borrow_mut().refused_udp.push(Moment::now());
        }
        sleep(NEW_PERIOD).await;
    }
}
