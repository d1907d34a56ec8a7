//! A client in a pod of the large host, and the pods of other nodes that it calls.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_bench::NEVER;

use super::LIMIT;
use crate::bench::signals::ms;
use crate::netns::{Namespace, add_address};
use crate::stalls::become_fifo;

pub(super) const PORT: u16 = 80;

/// Its TCP port takes a dead and a living pod in turn, so each connection needs one redraw. All UDP goes to the dead pod.
const SERVICE: [u8; 4] = [10, 9, 2, 100];
const SERVICE_RULES: &str = "table ip proxy { chain in { type nat hook prerouting priority -100; ip daddr != 10.9.2.100 accept; \
    meta l4proto udp dnat to 10.9.3.1; numgen inc mod 2 0 dnat to 10.9.3.1; dnat to 10.9.2.2; }; }";

/// The range of the pods that die.
const MORTAL: &str = "10.9.3.0/24";

pub(super) fn mortal_pod(number: u8) -> IpAddr {
    [10, 9, 3, number].into()
}

pub(super) struct Clients {
    client: Namespace,
    servers: Namespace,
    listener: TcpListener,
}

impl Clients {
    pub(super) fn connect(host: &Namespace) -> Result<Self> {
        let (client, servers) = (Namespace::create("client")?, Namespace::create("servers")?);
        for (veth, network, prefix) in [("c0", &client, "10.9.1"), ("s0", &servers, "10.9.2")] {
            let inside = network.path().display().to_string();
            host.exec(&[
                "ip", "link", "add", veth, "up", "type", "veth", "peer", "name", "eth0", "netns", &inside,
            ])?;
            add_address(host, veth, &format!("{prefix}.1/24"))?;
            add_address(network, "eth0", &format!("{prefix}.2/24"))?;
            network.exec(&["ip", "link", "set", "eth0", "up"])?;
            network.exec(&["ip", "route", "add", "default", "via", &format!("{prefix}.1")])?;
        }
        servers.sysctl("net.ipv4.ip_forward", "0")?;
        host.sysctl("net.ipv4.ip_forward", "1")?;
        host.exec(&["ip", "route", "add", MORTAL, "via", "10.9.2.2"])?;
        host.exec(&["nft", SERVICE_RULES])?;
        let listener = servers.enter(|| TcpListener::bind(("0.0.0.0", PORT)))??;
        Ok(Self {
            client,
            servers,
            listener,
        })
    }

    /// Opens 25 idle connections to each of these pods, lets the pods die, and sends so many UDP flows after them. Returns both
    /// ends of each connection.
    pub(super) fn open_and_kill(&self, pods: &[IpAddr], flows: u16) -> Result<Vec<(TcpStream, TcpStream)>> {
        let route = |verb| {
            self.servers
                .exec(&["ip", "route", verb, "local", MORTAL, "dev", "lo"])
        };
        route("add")?;
        let open = |pod| {
            Ok((
                TcpStream::connect_timeout(&SocketAddr::new(pod, PORT), LIMIT)?,
                self.listener.accept()?.0,
            ))
        };
        let idle = self
            .client
            .enter(|| pods.repeat(25).into_iter().map(open).collect::<Result<_>>())??;
        route("del")?;
        let socket = self.client.enter(|| UdpSocket::bind("0.0.0.0:0"))??;
        for port in 1..=flows {
            socket.send_to(&[], SocketAddr::from((SERVICE, port)))?;
        }
        Ok(idle)
    }

    /// Calls a pod until that is rejected.
    pub(super) fn await_rejection(&self, pod: IpAddr) -> Result<()> {
        let began = Instant::now();
        self.client.enter(|| {
            let call = || TcpStream::connect_timeout(&SocketAddr::new(pod, PORT), Duration::from_millis(2));
            while !call().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
                ensure!(began.elapsed() < LIMIT, "{pod} is not rejected");
            }
            Ok(())
        })?
    }

    /// Connects to the Service 100 times a second while `body` runs. Returns the time of each connect, in ms.
    pub(super) fn call_during(&self, body: impl FnOnce() -> Result<()>) -> Result<Vec<f64>> {
        let (running, stop) = mpsc::channel::<()>();
        let call = move || {
            // Its own wait for a CPU must not count.
            become_fifo(20)?;
            let mut times = Vec::new();
            while stop.try_recv() == Err(TryRecvError::Empty) {
                let began = Instant::now();
                if TcpStream::connect_timeout(&(SERVICE, PORT).into(), Duration::from_secs(2)).is_ok() {
                    times.push(ms(began.elapsed()));
                    self.listener.accept()?;
                } else {
                    times.push(NEVER);
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(times)
        };
        std::thread::scope(|scope| {
            let caller = scope.spawn(|| self.client.enter(call)?);
            let result = body();
            drop(running);
            result.and(caller.join().ok().context("the client panicked")?)
        })
    }
}

/// Answers health checks at this address of the host, until the bench ends.
pub(super) fn serve_health(host: &Namespace, address: &str) -> Result<()> {
    let listener = host.enter(|| TcpListener::bind(address))??;
    std::thread::spawn(move || {
        for mut check in listener.incoming().flatten() {
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok";
            let _agent_has_ended = check.read(&mut [0; 1_024]).and_then(|_| check.write_all(answer));
        }
    });
    Ok(())
}
