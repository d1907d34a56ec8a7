//! A mesh without Kubernetes: agents and three stewards on a static roster, each on a host of its own.
//!
//! ```text
//!             ┌ node-1 … node-9:        init ─▶ detector agent --roster …
//!  bridge ────┤                                                                (each in its own network, PID and
//!  (hub)      └ steward-1 … steward-3:  init ─▶ detector steward --roster …     mount namespace, with its own boot id)
//! ```
//! All hosts are children of the thread that started the mesh, and die with it. The sweeper removes the files.
//! The stewards' incident files show what happened, and `detector status` shows the present state.

mod doctor;
mod external;
mod files;
mod host;
mod identity;
mod incident_log;
mod link_faults;
mod lists;
pub mod load;
mod options;
mod prober;
mod relay;
mod roster;
mod view;
mod wait;

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use detector::thread;
use detector_controller::incident::IncidentRecord;
use detector_core::identity::BootId;
use rustix::process::{Pid, Signal};
use serde::de::DeserializeOwned;

use self::files::Files;
use self::host::Host;
use self::identity::HostIdentity;
use self::incident_log::IncidentLog;
use crate::cpu_group::{CpuGroup, DEFAULT_SHARES, STEWARD_REQUEST};
use crate::link::LinkSwitch;
use crate::netns::{Bridge, Namespace};
use crate::power::{self, Power};
use crate::proc::Process;
use crate::process;
use crate::progress::Progress;
use crate::service::last_lines;

pub use self::doctor::DoctorReport;
pub use self::identity::{Family, MAX_NODES, Role, STEWARD_PORT, STEWARDS};
pub use self::incident_log::{Death, dead_evidence};
pub use self::link_faults::{LinkFault, LinkFaults};
pub(crate) use self::lists::ListSteward;
pub use self::options::{MeshOptions, MissingFeature};
pub use self::prober::{Echoes, MemberProber};
pub use self::relay::Delay;
pub(crate) use self::relay::Relay;
pub use self::roster::{RosterEntry, text as roster_text};
pub use self::view::{AgentView, ClusterRow, OtherSteward, ProbedSubject, StewardView, read_status};
pub use crate::power::Cut;

/// Time limit from the start of all processes until all members hear each other. It is also enough for a
/// guest with one emulated processor.
const READY_LIMIT: Duration = Duration::from_secs(240);

/// A running mesh. It ends with this value, or with the thread that started it.
#[derive(Debug)]
pub struct Mesh {
    hosts: Vec<Host>,
    relay: Option<Relay>,
    hub: Namespace,
    switch: Arc<LinkSwitch>,
    options: MeshOptions,
    identities: Vec<HostIdentity>,
    incident_log: IncidentLog,
    /// The group of all agents, if they can be starved.
    agents: Option<CpuGroup>,
    /// This is the last field, as the files are removed after the processes have ended.
    files: Files,
}

impl Mesh {
    /// Starts a mesh and waits until every steward sees all members as Alive. It does not wait if some
    /// members are elsewhere.
    pub fn up(options: &MeshOptions, progress: &mut Progress) -> Result<Self> {
        options.check()?;
        ensure!(
            rustix::process::geteuid().is_root(),
            "a mesh creates namespaces and mounts: run it as root"
        );
        let files = Files::create(options)?;
        fs::create_dir(files.layout.root().join("status"))?;
        install(options, &files)?;
        let identities = HostIdentity::all(options.nodes, options.family);
        progress.stage("keys and roster", |_| roster::write(&files, &identities))?;
        let hub = Namespace::create("hub")?;
        Bridge::create(&hub, &options.family.on_lan(options.family.hub()))?;
        let switch = Arc::new(hub.enter(LinkSwitch::open)??);
        // Every mesh uses the same seed. The random delays need no replay, as the scheduler cannot be
        // replayed either.
        let relay = options.delay.map(|delay| Relay::start(delay, 1)).transpose()?;
        let group = || CpuGroup::create(&files.layout, "agents", DEFAULT_SHARES);
        let agents = options.has_cpu_group.then(group).transpose()?;
        let stewards = identities
            .iter()
            .filter(|identity| identity.role == Role::Steward);
        let incident_log = IncidentLog::new(stewards.map(|identity| files.incidents(&identity.name)));
        let mut mesh = Self {
            hosts: Vec::new(),
            relay,
            hub,
            switch,
            options: options.clone(),
            identities: identities.clone(),
            incident_log,
            agents,
            files,
        };
        let count = options.nodes;
        progress.stage(&format!("{count} agents and {STEWARDS} stewards started"), |_| {
            let here = || {
                let all = identities.iter();
                all.filter(|identity| !options.external.contains(&identity.name))
            };
            // All networks exist before the first agent starts. An agent asks again and again for the address of a host that
            // is missing, and the bridge sends each question to all hosts. So 200 agents would not start.
            let networks: Vec<Namespace> = here()
                .map(|identity| mesh.connect(identity))
                .collect::<Result<_>>()?;
            let mut hosts = here().zip(networks);
            hosts.try_for_each(|(identity, network)| mesh.boot(identity, network))
        })?;
        if !options.external.is_empty() {
            return Ok(mesh);
        }
        progress.stage("every steward: all members Alive", |_| {
            mesh.await_ready(READY_LIMIT)
        })?;
        Ok(mesh)
    }

    /// The names of the agents' hosts.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.named(Role::Agent)
    }

    /// The names of the stewards' hosts, in the order in which they act.
    pub fn stewards(&self) -> impl Iterator<Item = &str> {
        self.named(Role::Steward)
    }

    fn named(&self, role: Role) -> impl Iterator<Item = &str> {
        let of_role = move |identity: &&HostIdentity| identity.role == role;
        self.identities
            .iter()
            .filter(of_role)
            .map(|identity| identity.name.as_str())
    }

    /// Network namespace of the bridge.
    #[must_use]
    pub fn hub(&self) -> &Namespace {
        &self.hub
    }

    /// The address of a host, or of a member that another program boots.
    pub fn address(&self, name: &str) -> Result<IpAddr> {
        Ok(self.identity(name)?.address)
    }

    fn identity(&self, name: &str) -> Result<&HostIdentity> {
        let found = self.identities.iter().find(|identity| identity.name == name);
        found.with_context(|| format!("no host {name:?}"))
    }

    /// Id of a host's present boot.
    pub fn boot_id(&self, name: &str) -> Result<BootId> {
        Ok(self.host(name)?.boot)
    }

    /// A host's network namespace.
    pub fn network(&self, name: &str) -> Result<&Namespace> {
        Ok(&self.host(name)?.namespace)
    }

    /// Root directory of a host, as seen from outside.
    pub fn root(&self, name: &str) -> Result<PathBuf> {
        Ok(self.init(name)?.root())
    }

    /// First process of a host.
    pub fn init(&self, name: &str) -> Result<Process> {
        Ok(Process::new(self.host(name)?.init.pid()))
    }

    /// Cuts a host's power: its link goes down, and all its processes are killed at once. The two steps
    /// follow each other within microseconds, whatever else the machine does.
    pub fn cut(&mut self, name: &str) -> Result<Death> {
        let host = of_name(&mut self.hosts, name)?;
        ensure!(host.power != Power::Off, "{name} is cut already");
        let (boot, first) = (host.boot, host.init.pid());
        let death = self.cut_now(name, boot, first)?;
        of_name(&mut self.hosts, name)?.power = Power::Off;
        Ok(death)
    }

    /// Cuts the power of a host, whose processes end with `first`. A real-time thread does this, so that
    /// other load cannot separate the two steps.
    fn cut_now(&mut self, name: &str, boot: BootId, first: Pid) -> Result<Death> {
        let (switch, port) = (Arc::clone(&self.switch), name.to_owned());
        let cut = thread::start("cut", true, move |_| power::cut_power(&switch, &port, first))?;
        let steps = cut
            .join()
            .map_err(|_| anyhow!("the thread that cuts panicked"))??;
        let death = Death {
            node: name.to_owned(),
            boot,
            steps,
        };
        self.incident_log.add(death.clone());
        Ok(death)
    }

    /// Boots a host after a power cut, with a new boot id. [`Self::await_ready`] waits until the stewards see
    /// it as Alive.
    pub fn heal(&mut self, name: &str) -> Result<BootId> {
        let host = of_name(&mut self.hosts, name)?;
        ensure!(host.power == Power::Off, "{name} is {:?}", host.power);
        power::await_end(name, &mut host.init)?;
        let identity = host.identity.clone();
        // The port of the old network is removed now, as the kernel may remove the old namespace later.
        self.hub.exec(&["ip", "link", "del", name])?;
        self.hosts.retain(|host| host.identity != identity);
        let network = self.connect(&identity)?;
        self.boot(&identity, network)?;
        self.boot_id(name)
    }

    /// Stops all processes of a host, or continues them. Its kernel answers all the time.
    pub fn pause(&mut self, name: &str, stop: bool) -> Result<()> {
        let host = of_name(&mut self.hosts, name)?;
        ensure!(host.power != Power::Off, "{name} is off");
        host.pause(stop)
    }

    /// Returns the process of each agent that runs, by the name of its host.
    pub fn agent_processes(&self) -> Result<BTreeMap<String, Pid>> {
        let mut agents = BTreeMap::new();
        for host in &self.hosts {
            if host.identity.role == Role::Agent
                && let Some(process) = host.process()?
            {
                agents.insert(host.identity.name.clone(), process);
            }
        }
        Ok(agents)
    }

    /// Signals only a host's agent or steward.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        self.host(name)?.signal(signal)
    }

    /// Ends a host's agent or steward by a signal and waits for its end. It does not run again until
    /// [`Self::start`].
    pub fn end(&self, name: &str, signal: Signal) -> Result<()> {
        self.host(name)?.end(signal)
    }

    /// Waits until a host's agent or steward has ended. It must have been told to end before.
    pub fn await_end(&self, name: &str) -> Result<()> {
        self.host(name)?.await_no_process()
    }

    /// Starts a host's agent or steward again.
    pub fn start(&self, name: &str) -> Result<()> {
        self.host(name)?.start()
    }

    /// Replaces the detector's binary by a new copy. Running processes keep the old file.
    pub fn reinstall(&self) -> Result<()> {
        install(&self.options, &self.files)
    }

    /// Runs `detector cleanup` on a host, whose agent says goodbye and ends. Returns the list of what was
    /// removed.
    pub fn cleanup(&self, name: &str) -> Result<String> {
        let detector = self.files.detector().display().to_string();
        let socket = format!("--status-socket={}", self.files.socket(name).display());
        let host = self.host(name)?;
        let removed = host.exec(&[&detector, "cleanup", &socket])?;
        host.await_no_process()?;
        Ok(removed)
    }

    /// Creates a key for each host that has none, and writes the roster again. All members read it within a
    /// second.
    pub fn renew_roster(&self) -> Result<()> {
        roster::write(&self.files, &self.identities)
    }

    /// Returns the status of a steward.
    pub fn steward(&self, name: &str) -> Result<StewardView> {
        self.status(name)
    }

    /// Returns the status of an agent.
    pub fn agent(&self, name: &str) -> Result<AgentView> {
        self.status(name)
    }

    /// Asks a host's agent or steward. An error ends with its log, which shows whether it has ended.
    pub(crate) fn status<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        read_status(&self.files.socket(name))
            .map_err(|error| anyhow!("{error:#}\n{}", last_lines(&self.files.log(name), 12)))
    }

    /// Returns all records of the stewards so far, sorted by file and then by time.
    pub fn entries(&mut self) -> Result<&[IncidentRecord]> {
        self.incident_log.read()
    }

    /// Returns the verdicts `Dead` about hosts that were not cut before.
    pub fn false_verdicts(&mut self) -> Result<Vec<IncidentRecord>> {
        self.incident_log.false_verdicts()
    }

    /// Number of frames that the relay of a delayed mesh dropped, as too many waited.
    #[must_use]
    pub fn dropped_frames(&self) -> u64 {
        self.relay.as_ref().map_or(0, Relay::dropped)
    }

    /// Ends the mesh and waits until all its parts are removed.
    pub fn down(mut self) -> Result<()> {
        self.end_all()
    }

    fn end_all(&mut self) -> Result<()> {
        process::kill_together(self.hosts.iter_mut().map(|host| &mut host.init));
        self.hosts.clear();
        self.files.remove()
    }

    fn host(&self, name: &str) -> Result<&Host> {
        let found = self.hosts.iter().find(|host| host.identity.name == name);
        found.with_context(|| format!("no host {name:?}"))
    }

    /// Creates the network of a host.
    fn connect(&self, identity: &HostIdentity) -> Result<Namespace> {
        let namespace = Namespace::create(&identity.name)?;
        let address = self.options.family.on_lan(identity.address);
        match &self.relay {
            Some(relay) => relay.connect(&self.hub, &namespace, &identity.name, &address),
            None => Bridge::existing(&self.hub).connect(&namespace, &identity.name, &address),
        }
        .with_context(|| format!("the network of {}", identity.name))?;
        Ok(namespace)
    }

    fn boot(&mut self, identity: &HostIdentity, namespace: Namespace) -> Result<()> {
        let is_agent = identity.role == Role::Agent;
        let group = match self.options.request {
            Some(request) => {
                let request = if is_agent {
                    request
                } else {
                    request.max(STEWARD_REQUEST)
                };
                let pod = format!("kubepods-pod-{}", identity.name);
                Some(CpuGroup::of_request(&self.files.layout, &pod, request)?)
            }
            None => self.agents.clone().filter(|_| is_agent),
        };
        let group = group.as_ref().map(CpuGroup::processes).transpose()?;
        let host = Host::boot(&self.files, &self.options, identity, namespace, group)?;
        self.hosts.push(host);
        Ok(())
    }
}

/// Copies the detector to the path where every host finds it.
fn install(options: &MeshOptions, files: &Files) -> Result<()> {
    let aside = files.detector().with_extension("new");
    fs::copy(&options.detector, &aside)
        .and_then(|_| fs::rename(&aside, files.detector()))
        .with_context(|| format!("copying {}", options.detector.display()))
}

fn of_name<'a>(hosts: &'a mut [Host], name: &str) -> Result<&'a mut Host> {
    let found = hosts.iter_mut().find(|host| host.identity.name == name);
    found.with_context(|| format!("no host {name:?}"))
}

impl Drop for Mesh {
    fn drop(&mut self) {
        if let Err(error) = self.end_all() {
            eprintln!("mesh {}: {error:#}", self.options.name);
        }
    }
}
