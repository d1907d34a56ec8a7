//! A mesh of another failure detector: nodes in network namespaces, with one init each.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use detector::thread;
use detector_lab::init::{self, HostSpec};
use detector_lab::kubeconfig::write_json;
use detector_lab::lab::Launcher;
use detector_lab::layout::Layout;
use detector_lab::link::LinkSwitch;
use detector_lab::netns::{Bridge, Namespace};
use detector_lab::power::{self, Cut};
use detector_lab::proc::Process;
use detector_lab::process::{self, Running};
use detector_lab::service::{Service, last_lines};
use detector_lab::sweeper;

use crate::cluster::Cluster;
use crate::journal::{Entry, Journal, Pairs};
use crate::logs::LogReader;
use crate::peer::{MeshSize, Node, Peer, address, hub_address, name};
use crate::sample::Sample;

/// Interval of checks while waiting. The times of the events are exact all the same.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Words before the command of a tuned peer. With real-time priority, Go programs take all processors from the others.
pub(crate) const FIRST_IN_LINE: [&str; 3] = ["nice", "-n", "-20"];
/// Time limit of the sweeper.
const SWEEP_LIMIT: Duration = Duration::from_secs(20);

/// A host with its network and its first process.
#[derive(Debug)]
struct Host {
    init: Running,
    _network: Namespace,
}

/// A running mesh. It ends with this value, or with the thread that started it.
#[derive(Debug)]
pub(crate) struct PeerMesh {
    peer: &'static dyn Peer,
    size: MeshSize,
    hosts: BTreeMap<u8, Host>,
    victim: Option<u8>,
    journal: Journal,
    /// The last line of each node, for errors.
    last_lines: BTreeMap<u8, String>,
    logs: LogReader,
    hub: Namespace,
    switch: Arc<LinkSwitch>,
    launcher: Launcher,
    layout: Layout,
    /// The sweeper removes the files when this descriptor is closed.
    sweeper: Option<OwnedFd>,
}

impl PeerMesh {
    /// Starts all nodes. `label` is unique among the meshes of this process, and short.
    pub(crate) fn start(peer: &'static dyn Peer, size: MeshSize, label: &str) -> Result<Self> {
        let launcher = Launcher::this();
        let layout = Layout::mesh(&format!("{label}-{}", std::process::id()))?;
        let sweeper = Some(sweeper::start(&launcher, &["sweep", "--mesh", layout.name()])?);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(layout.root())?;
        let hub = Namespace::create("hub")?;
        Bridge::create(&hub, &hub_address())?;
        let switch = Arc::new(hub.enter(LinkSwitch::open)??);
        let pipes: Vec<_> = (1..=size.nodes).map(|node| (node, log(&layout, node))).collect();
        let logs = LogReader::start(pipes.iter().map(|(node, path)| (*node, path.as_path())))?;
        let mut mesh = Self {
            peer,
            size,
            hosts: BTreeMap::new(),
            victim: None,
            journal: Journal::new(peer.pairs(size.nodes), peer.only_subject().is_some()),
            last_lines: BTreeMap::new(),
            logs,
            hub,
            switch,
            launcher,
            layout,
            sweeper,
        };
        (1..=size.nodes).try_for_each(|node| mesh.boot(node))?;
        Ok(mesh)
    }

    /// Boots a host that runs only the peer.
    fn boot(&mut self, number: u8) -> Result<()> {
        let name = name(number);
        let network = Namespace::create(&name)?;
        let address = format!("{}/24", address(number));
        Bridge::existing(&self.hub).connect(&network, &name, &address)?;
        let folder = self.layout.root().join("hosts").join(&name);
        fs::create_dir_all(&folder)?;
        let node = Node {
            number,
            mesh: self.size,
            folder: &folder,
        };
        let mut command = self.peer.command(&node)?;
        if self.size.is_tuned() {
            command.splice(0..0, FIRST_IN_LINE.map(str::to_owned));
        }
        let service = Service::new("peer", &log(&self.layout, number), command).once();
        let services = folder.join("services.json");
        write_json(&services, &serde_json::to_value([service])?)?;
        let spec = HostSpec {
            name: name.clone(),
            boot_id: None,
            disk: self.layout.disk(&name),
            services,
            has_bpffs: false,
            hides_root_cpu_group: false,
            runtime: None,
        };
        let path = folder.join("host.json");
        write_json(&path, &serde_json::to_value(&spec)?)?;
        let init = init::start(&self.launcher, &network, &path, &self.init_log(number), |_| ())
            .with_context(|| format!("starting {name}"))?;
        let host = Host {
            init,
            _network: network,
        };
        self.hosts.insert(number, host);
        Ok(())
    }

    fn init_log(&self, node: u8) -> PathBuf {
        self.layout.log(&format!("{}/init", name(node)))
    }

    /// Reads what the nodes have said.
    fn update(&mut self) {
        for line in self.logs.take() {
            for statement in self.peer.read(&line.text, line.node) {
                self.journal.add(line.node, statement, line.at_ns);
            }
            self.last_lines.insert(line.node, line.text);
        }
    }

    /// Fails if a process has ended without a power cut.
    fn check(&self) -> Result<()> {
        for node in self.hosts.keys().filter(|node| Some(**node) != self.victim) {
            let log = self.init_log(*node);
            // The init writes only that a service has ended, or that it cannot be started.
            if fs::metadata(&log).is_ok_and(|log| log.len() > 0) {
                let last = self.last_lines.get(node).map_or("", String::as_str);
                bail!("{} ended after {last:?}\n{}", name(*node), last_lines(&log, 10));
            }
        }
        Ok(())
    }

    fn host(&mut self, node: u8) -> Result<&mut Host> {
        let host = self.hosts.get_mut(&node);
        host.with_context(|| format!("no host {}", name(node)))
    }
}

impl Cluster for PeerMesh {
    fn await_ready(&mut self, limit: Duration) -> Result<bool> {
        let deadline = Instant::now() + limit;
        loop {
            self.update();
            if self.journal.missing().is_none() {
                self.journal.end_death();
                return Ok(true);
            }
            self.check()?;
            if Instant::now() > deadline {
                return Ok(false);
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    fn describe_missing(&mut self) -> String {
        self.update();
        let Some((observer, subject)) = self.journal.missing() else {
            return "nothing".to_owned();
        };
        let last = self.last_lines.get(&observer).map_or("", String::as_str);
        format!(
            "{} does not say that {} lives; its last line: {last:?}",
            name(observer),
            name(subject)
        )
    }

    fn only_victim(&self) -> Option<u8> {
        self.peer.only_subject()
    }

    fn cut(&mut self, victim: u8) -> Result<Cut> {
        self.update();
        let first = self.host(victim)?.init.pid();
        let (switch, port) = (Arc::clone(&self.switch), name(victim));
        // Other load must not separate the steps of the cut.
        let cut = thread::start("cut", true, move |_| power::cut_power(&switch, &port, first))?;
        let cut = cut
            .join()
            .map_err(|_| anyhow!("the thread that cuts panicked"))??;
        self.victim = Some(victim);
        self.journal.begin_death(victim, cut.started.monotonic_ns);
        Ok(cut)
    }

    fn poll_death(&mut self) -> Result<(Sample, bool)> {
        self.update();
        self.check()?;
        Ok((self.journal.sample(self.limit()), self.journal.is_known()))
    }

    fn limit(&self) -> Duration {
        self.peer.limit(self.size)
    }

    fn heal(&mut self) -> Result<()> {
        let victim = self.victim.context("no node is dead")?;
        self.update();
        power::await_end(&name(victim), &mut self.host(victim)?.init)?;
        // The port of the old network is removed now, as the kernel may remove the old namespace later.
        self.hub.exec(&["ip", "link", "del", &name(victim)])?;
        self.hosts.remove(&victim);
        self.journal.restart(victim);
        self.boot(victim)?;
        self.victim = None;
        Ok(())
    }

    fn take_accused(&mut self) -> Result<usize> {
        self.update();
        Ok(self.journal.take_accused())
    }

    fn pairs(&self) -> Pairs {
        self.peer.pairs(self.size.nodes)
    }

    fn take_entries(&mut self) -> Result<Vec<Entry>> {
        self.check()?;
        let entries = self.logs.take().flat_map(|line| {
            let statements = self.peer.read(&line.text, line.node).into_iter();
            statements.map(move |statement| Entry {
                observer: line.node,
                statement,
                at_ns: line.at_ns,
            })
        });
        Ok(entries.collect())
    }

    fn ports(&self) -> Vec<String> {
        self.hosts.keys().copied().map(name).collect()
    }

    fn hosts(&self) -> Result<Vec<Process>> {
        let processes = self.hosts.values().map(|host| host.init.pid());
        Ok(processes.map(Process::new).collect())
    }

    fn hub(&self) -> &Namespace {
        &self.hub
    }

    fn address(&self, node: u8) -> Result<IpAddr> {
        Ok(address(node).into())
    }
}

impl Drop for PeerMesh {
    fn drop(&mut self) {
        process::kill_together(self.hosts.values_mut().map(|host| &mut host.init));
        self.hosts.clear();
        drop(self.sweeper.take());
        if let Err(error) = sweeper::await_swept(&self.layout, SWEEP_LIMIT) {
            eprintln!("mesh {}: {error:#}", self.layout.name());
        }
    }
}

/// The pipe to which a node writes its log.
fn log(layout: &Layout, node: u8) -> PathBuf {
    layout.log(&format!("{}/peer", name(node)))
}
