//! Debian's Redis with Sentinel, whose masters are cut off. Clients on another node keep their connections, and have no timeout.
//!
//! A replaced master acknowledges writes until a Sentinel makes it a replica, about 10 s after its return. A client loses all that it
//! writes until then, so its loss depends on when TCP tries again.

mod client;

use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::Duration;
use std::{env, io};

use anyhow::{Context, Result, anyhow};
use xtask_image::Layer;

use super::await_alive;
use super::callers::namespace_of_pod;
use super::gap::Gap;
use super::gate::host;
use super::production::{self, ControlPlane, SURVIVORS, VICTIM};
use crate::lab::{Lab, Launcher};
use crate::libraries::libraries_with;
use crate::netns::Namespace;
use crate::options::Options;
use crate::progress::Progress;
use crate::wait::until;
use crate::{debian, images, requirements};

/// The port of each store.
const STORES: [u16; 3] = [6379, 6380, 6381];
const SENTINEL: u16 = 26379;
/// Number of clients in the manifest.
pub const CLIENTS: usize = 9;
const LIMIT: Duration = Duration::from_secs(90);

/// A gap, and for how long each client stays idle in it. Clients that begin later meet its end in another step of their back-off.
#[derive(Debug, Clone, Copy)]
pub struct Fault {
    /// The length of the gap.
    pub length: Duration,
    /// From its start.
    pub idle: [Duration; CLIENTS],
}

/// What one client has seen of a gap.
#[derive(Debug)]
pub struct Sample {
    /// The ICMP error that its socket had at the end of the gap.
    pub error: Option<io::ErrorKind>,
    /// When the old master acknowledged its first write, in ms from the start of the gap.
    pub resumed: Option<f64>,
    /// Number of acknowledged writes that the store does not have.
    pub lost: usize,
}

/// A lab with the stores.
#[derive(Debug)]
pub struct Stores {
    lab: Lab,
    /// The pods on the victim, and on the survivors.
    first: IpAddr,
    others: [IpAddr; 2],
    clients: Vec<Namespace>,
}

impl Stores {
    /// Starts a lab whose stewards have this mode.
    pub fn up(launcher: &Launcher, detector: &Path, mode: &str) -> Result<Self> {
        let values = [format!("mode={mode}"), "steward.options.move-after=1".to_owned()];
        let options = Options {
            name: Options::unique(mode).name,
            ..production::options(ControlPlane::Near, detector, "lan", &values)
        };
        let lab = Lab::up(&options, launcher, &mut Progress::terminal())?;
        let archive = lab.layout().root().join("redis.tar");
        write_image(&archive)?;
        lab.import(&archive)?;
        lab.apply(include_str!("../../../manifests/redis.yaml"))?;
        for workload in ["statefulset/redis", "deployment/clients"] {
            lab.kubectl(&["rollout", "status", workload, "--timeout=100s"])?;
        }
        let addresses = |app, node| {
            let (app, node) = (
                format!("-l=app={app}"),
                format!("--field-selector=spec.nodeName={node}"),
            );
            lab.kubectl(&["get", "pods", &app, &node, "-o=jsonpath={.items[*].status.podIP}"])
        };
        let redis = |node| anyhow::Ok(addresses("redis", node)?.parse()?);
        let (near, far) = (host(&lab, SURVIVORS[0])?, host(&lab, VICTIM)?);
        // As behind a router. Otherwise ARP fails at a random time in some gaps, and the kernel sends ICMP errors of its own.
        let pin = format!("ip neigh change {} dev eth0 nud permanent", far.address);
        await_alive(&lab, LIMIT)?;
        Namespace::open(&near.network)?.exec(&Vec::from_iter(pin.split(' ')))?;
        let clients = addresses("clients", SURVIVORS[0])?;
        let network = |address: &str| Ok(namespace_of_pod(near.init, address.parse()?)?.0);
        Ok(Self {
            first: redis(VICTIM)?,
            others: [redis(SURVIVORS[0])?, redis(SURVIVORS[1])?],
            clients: clients.split(' ').map(network).collect::<Result<_>>()?,
            lab,
        })
    }

    /// Cuts the masters off, and waits until each store has only one again. Returns a sample for each client.
    pub fn play(&self, fault: &Fault) -> Result<Vec<Sample>> {
        self.arrange()?;
        let mut connections = Vec::new();
        for (network, port) in self.clients.iter().zip(STORES.into_iter().cycle()) {
            connections.push((client::connect(network, (self.first, port).into())?, port));
        }
        thread::scope(|scope| {
            let (mut writers, mut errors) = (Vec::new(), Vec::new());
            let gap = Gap::make(&self.lab, VICTIM, |_| {
                for (key, ((connection, _), idle)) in connections.iter().zip(fault.idle).enumerate() {
                    writers.push(scope.spawn(move || {
                        sleep(idle);
                        client::count(connection, key)
                    }));
                }
                sleep(fault.length);
                errors.extend(connections.iter().map(|(connection, _)| connection.take_error()));
                Ok(())
            });
            let masters = self.await_masters();
            connections.iter().for_each(|(connection, _)| close(connection));
            let (gap, masters) = (gap?, masters?);
            let clients = writers.into_iter().zip(errors).zip(masters.iter().cycle());
            let samples = clients.enumerate().map(|(key, ((writer, error), &master))| {
                let acknowledged = writer.join().map_err(|_| anyhow!("a client has panicked"))?;
                let stored = self.command(master, &format!("INCRBY {key} 0"))?.concat();
                Ok(Sample {
                    error: error?.map(|error| error.kind()),
                    resumed: acknowledged.first().map(|at| at.ms_since(gap.began)),
                    lost: acknowledged.len().saturating_sub(stored.parse()?),
                })
            });
            samples.collect()
        })
    }

    /// Ends the lab.
    pub fn down(self) -> Result<()> {
        drop(self.clients);
        self.lab.down()
    }

    /// Gives each store an empty master on the victim, and waits until the Sentinels could replace it.
    fn arrange(&self) -> Result<()> {
        let (first, [second, third]) = (self.first, self.others);
        let sentinels = [first, second, third].map(|pod| SocketAddr::new(pod, SENTINEL));
        let tell = |words: String| {
            sentinels
                .iter()
                .try_for_each(|&to| self.command(to, &words).map(drop))
        };
        await_alive(&self.lab, LIMIT)?;
        for port in STORES {
            // They do not know the store before the first gap.
            let _ = tell(format!("SENTINEL REMOVE {port}"));
            self.command((first, port).into(), "REPLICAOF NO ONE")?;
            self.command((first, port).into(), "FLUSHALL")?;
            for pod in self.others {
                self.command((pod, port).into(), &format!("REPLICAOF {first} {port}"))?;
            }
        }
        for port in STORES {
            until("the master has two replicas", LIMIT, || {
                let info = self.command((first, port).into(), "INFO replication")?;
                Ok(info.concat().matches("state=online").count() == 2)
            })?;
            tell(format!("SENTINEL MONITOR {port} {first} {port} 2"))?;
            tell(format!(
                "SENTINEL SET {port} down-after-milliseconds 3000 failover-timeout 5000"
            ))?;
        }
        for port in STORES {
            until("the Sentinels know each other", LIMIT, || {
                let known = |&to| self.command(to, &format!("SENTINEL CKQUORUM {port}"));
                let mut answers = sentinels.iter().map(known);
                Ok(answers.all(|answer| answer.is_ok_and(|words| words.concat().starts_with("OK 3"))))
            })?;
        }
        Ok(())
    }

    /// Waits until each store has exactly one master, and returns these.
    fn await_masters(&self) -> Result<Vec<SocketAddr>> {
        let only_master = |port| {
            let mut masters = Vec::new();
            until("a store has only one master", LIMIT, || {
                let all = self.others.iter().chain([&self.first]);
                let roles = all.map(|&pod| {
                    let instance = SocketAddr::new(pod, port);
                    Ok((instance, self.command(instance, "ROLE")?))
                });
                // An instance rejects connections right after the gap, and ends them when its role changes.
                let roles = roles.collect::<Result<Vec<_>>>().unwrap_or_default();
                let is_master = |role: &[String]| role.first().is_some_and(|word| word == "master");
                masters = Vec::from_iter(roles.into_iter().filter(|(_, role)| is_master(role)));
                Ok(masters.len() == 1)
            })?;
            Ok(masters.pop().context("no master")?.0)
        };
        STORES.into_iter().map(only_master).collect()
    }

    fn command(&self, to: SocketAddr, words: &str) -> Result<Vec<String>> {
        client::command(self.clients.first().context("no client")?, to, words)
    }
}

/// Wakes the thread that waits for an answer. The server may have ended the connection already.
fn close(connection: &TcpStream) {
    let _ = connection.shutdown(Shutdown::Both);
}

fn write_image(archive: &Path) -> Result<()> {
    let (mut layer, unpacked) = (Layer::default(), tempfile::tempdir()?);
    let root = unpacked.path();
    for package in ["redis-tools", "libjemalloc2", "liblzf1"] {
        debian::unpack(Command::new("apt-get"), package, root)?;
    }
    // Debian's server is a link to this program, which looks at its own name.
    let server = root.join("usr/bin/redis-check-rdb");
    images::copy(&mut layer, &server, "bin/redis-server")?;
    images::copy(&mut layer, &requirements::busybox()?, "bin/sh")?;
    let folder = root.join(format!("usr/lib/{}-linux-gnu", env::consts::ARCH));
    let mut libraries = libraries_with(&server, &folder)?;
    libraries.extend(libraries_with(&requirements::busybox()?, &folder)?);
    for library in libraries {
        let inside = library.trim_start_matches(&*root.to_string_lossy());
        images::copy(&mut layer, Path::new(&library), inside.trim_start_matches('/'))?;
    }
    images::write("lab.local/redis:1", &["/bin/sh", "-ec"], layer, archive)
}
