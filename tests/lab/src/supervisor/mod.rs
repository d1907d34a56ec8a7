//! The supervisor of a lab. All other processes are its children and die with it.
//!
//! Its main thread starts all children, as the kernel kills a child when the thread that started it ends. The
//! supervisor's own network namespace is the hub, which holds the bridge and the control plane. If the control plane
//! is stacked on the nodes, the hub holds a load balancer at the same address.

mod balancer;
mod bring_up;
mod component;
mod requests;

use std::fs;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use self::balancer::Balancer;
use self::component::Component;
use crate::api::Cluster;
use crate::components::Components;
use crate::control::Notice;
use crate::kubeconfig::write_json;
use crate::lab::{Launcher, Programs};
use crate::layout::Layout;
use crate::link::LinkSwitch;
use crate::machine::{Machine, MachineContext, Power, services_file};
use crate::mesh::{Delay, Relay};
use crate::netns::{Bridge, Namespace, add_address};
use crate::options::Options;
use crate::progress::Progress;
use crate::service::{Service, last_lines};
use crate::signals::Signals;
use crate::topology::{API_PORT, CLIENT, HUB, Host, Stack, in_v6, on_lan};
use crate::{network, sweeper};

/// Interval of checks while waiting.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Options of the lab, and the paths of the cached files that it needs.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Setup {
    pub(crate) options: Options,
    pub(crate) programs: Programs,
    /// Names and archives of all images.
    pub(crate) images: Vec<(String, PathBuf)>,
}

/// Runs a lab until it is told to end.
///
/// # Errors
/// Fails if the lab does not start. The process that started it gets the same error.
pub(crate) fn run(layout: &Layout, launcher: &Launcher) -> Result<()> {
    let mut progress = Progress::new(|event| send_notice(&Notice::Progress(event)));
    let outcome = Supervisor::start(layout, launcher).and_then(|mut supervisor| {
        supervisor.bring_up(&mut progress)?;
        send_notice(&Notice::Ready);
        supervisor.serve()
    });
    if let Err(error) = &outcome {
        send_notice(&Notice::Failed(format!("{error:#}")));
    }
    outcome
}

/// Writes one line to the process that started the lab. This process may have ended, so errors are ignored.
fn send_notice(notice: &Notice) {
    if let Ok(mut line) = serde_json::to_vec(notice) {
        line.push(b'\n');
        let _ = io::stdout().write_all(&line);
    }
}

struct Supervisor {
    layout: Layout,
    setup: Setup,
    launcher: Launcher,
    signals: Signals,
    listener: UnixListener,
    hub: Namespace,
    client: Namespace,
    switch: LinkSwitch,
    /// In front of the API servers, if they are stacked.
    balancer: Option<Balancer>,
    /// Between the hub and the bridge, if the control plane is delayed.
    relay: Option<Relay>,
    cluster: Option<Cluster>,
    machines: Vec<Machine>,
    components: Vec<Component>,
    /// Whether the lab ends when its standard input is closed. The owner holds the other end.
    ends_with_owner: bool,
    /// Keeps the sweeper waiting. Its standard input is the other end, which is closed when this process
    /// ends.
    _sweeper: OwnedFd,
}

/// The reason why a wait ended early.
#[derive(Debug, thiserror::Error)]
#[error("the lab was asked to end while it came up")]
struct EndRequested;

impl Supervisor {
    /// Creates the namespaces, the socket and the sweeper, which all other parts need.
    fn start(layout: &Layout, launcher: &Launcher) -> Result<Self> {
        let setup: Setup = serde_json::from_slice(&fs::read(layout.options())?)?;
        let sweeper = sweeper::start(launcher, &["sweep", layout.name()])?;
        let signals = Signals::block(&[libc::SIGTERM, libc::SIGINT, libc::SIGHUP])?;
        // SAFETY: the process has no other thread yet. No memory or descriptor table is unshared.
        unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.context("a network namespace for the hub")?;
        let hub = Namespace::of_process(std::process::id())?;
        hub.exec(&["ip", "link", "set", "lo", "up"])?;
        hub.sysctl("net.ipv4.ip_forward", "1")?;
        let client = Namespace::create("client")?;
        let bridge = Bridge::create(&hub, &on_lan(HUB))?;
        bridge.connect(&client, "client", &on_lan(CLIENT))?;
        client.exec(&["ip", "route", "add", "default", "via", &HUB.to_string()])?;
        if setup.options.stack != Stack::V4 {
            add_address(&hub, "br0", &on_lan(in_v6(HUB)))?;
            add_address(&client, "eth0", &on_lan(in_v6(CLIENT)))?;
        }
        let relay = setup
            .options
            .api_delay
            .map(|delay| move_behind_relay(&hub, delay));
        let front = setup
            .options
            .stacked
            .then(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, API_PORT)));
        let listener = UnixListener::bind(layout.socket())?;
        listener.set_nonblocking(true)?;
        Ok(Self {
            layout: layout.clone(),
            setup,
            launcher: launcher.clone(),
            signals,
            listener,
            hub,
            client,
            switch: LinkSwitch::open()?,
            balancer: front.transpose()?.map(Balancer::start),
            relay: relay.transpose()?,
            cluster: None,
            machines: Vec::new(),
            components: Vec::new(),
            ends_with_owner: true,
            _sweeper: sweeper,
        })
    }

    fn options(&self) -> &Options {
        &self.setup.options
    }

    fn components(&self) -> Components<'_> {
        Components {
            programs: &self.setup.programs,
            layout: &self.layout,
            options: self.options(),
        }
    }

    fn boot(&self, host: Host) -> Result<Machine> {
        let context = MachineContext {
            layout: &self.layout,
            hub: &self.hub,
            images: &self.setup.images,
            options: self.options(),
            launcher: &self.launcher,
        };
        Machine::boot(&context, host)
    }

    /// Writes the list of services that a host's init keeps running, in addition to the container runtime.
    fn write_services(&self, host: Host) -> Result<()> {
        let (components, options) = (self.components(), self.options());
        let folder = self.layout.config(&host.name());
        fs::create_dir_all(&folder)?;
        write_json(&folder.join("kubelet.json"), &components.kubelet_config(host))?;
        let config = components.proxy_config(host, &options.proxy);
        write_json(&components.proxy_config_file(host, &options.proxy), &config)?;
        let machine = self.machines.iter().find(|machine| machine.host == host);
        let runs_kubelet = machine.is_none_or(|machine| machine.runs_kubelet);
        let mut services = Vec::from_iter(runs_kubelet.then(|| components.kubelet(host)));
        services.push(components.proxy(host, &options.proxy));
        services.extend(self.control_plane_on(host));
        if self.cluster.is_some() {
            services.extend(network::service(
                options.network,
                &self.layout,
                &self.launcher,
                (host, options.real),
            )?);
        }
        if options.keepalived && options.is_stacked(host) {
            services.push(components.keepalived(host)?);
        }
        if options.csi_driver {
            services.push(components.csi_driver(host)?);
        }
        write_json(
            &services_file(&self.layout, host),
            &serde_json::to_value(services)?,
        )
    }

    /// The components of the control plane that run on a node.
    fn control_plane_on(&self, host: Host) -> Vec<Service> {
        let (components, on) = (self.components(), Some(host));
        let mut services = Vec::new();
        if self.options().is_stacked(host) {
            services.extend([components.etcd(on), components.api_server(on)]);
            if self.cluster.is_some() {
                services.extend([components.controller_manager(on), components.scheduler(on)]);
            }
        } else if self.options().second_api_server() == on {
            services.push(components.api_server(on));
        }
        services
    }

    /// Tells the load balancer whether a node runs.
    fn balance(&self, host: Host, power: Power) {
        let Some(balancer) = self.balancer.as_ref().filter(|_| self.options().is_stacked(host)) else {
            return;
        };
        match power {
            Power::On => balancer.add(host.api_server()),
            Power::Off | Power::Paused => balancer.remove(host.api_server()),
        }
    }

    /// Writes the services of all hosts again, and makes the inits read them.
    fn reload(&self) -> Result<()> {
        for host in self.options().nodes() {
            self.write_services(host)?;
        }
        for machine in self.machines.iter().filter(|machine| machine.power != Power::Off) {
            machine.reload()?;
        }
        Ok(())
    }

    fn cluster(&self) -> Result<&Cluster> {
        self.cluster.as_ref().context("the API server is not up yet")
    }

    fn launch(&mut self, service: Service) -> Result<()> {
        self.components.push(Component::start(service)?);
        Ok(())
    }

    /// Waits for a condition. Fails at the limit, if a component or a host ends, or if the lab is told to
    /// end.
    fn wait(
        &mut self,
        problem: &str,
        log: &str,
        limit: Duration,
        mut condition: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + limit;
        while !condition(self)? {
            for component in &mut self.components {
                component.check()?;
            }
            for machine in &mut self.machines {
                machine.check(&self.layout, &self.switch)?;
            }
            if Instant::now() > deadline {
                let lines = last_lines(&self.layout.log(log), 12);
                bail!("{problem} after {} s\n{lines}", limit.as_secs());
            }
            if self.idle(CHECK_INTERVAL, false)? == Wake::End {
                return Err(EndRequested.into());
            }
        }
        Ok(())
    }

    /// Sleeps until a request, the end of the lab, or the limit.
    fn idle(&mut self, limit: Duration, requests: bool) -> Result<Wake> {
        let stdin = io::stdin();
        let mut fds = vec![PollFd::new(&self.signals, PollFlags::IN)];
        if requests {
            fds.push(PollFd::new(&self.listener, PollFlags::IN));
        }
        if self.ends_with_owner {
            fds.push(PollFd::new(&stdin, PollFlags::IN));
        }
        match poll(&mut fds, Some(&Timespec::try_from(limit)?)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let awake: Vec<_> = fds.iter().map(|fd| !fd.revents().is_empty()).collect();
        if awake.first() == Some(&true) {
            return Ok(Wake::End);
        }
        if self.ends_with_owner && awake.last() == Some(&true) {
            // After one byte, the lab runs on without its owner. If the stream ends, the lab ends with its
            // owner.
            if rustix::io::read(&stdin, &mut [0; 1])? == 0 {
                return Ok(Wake::End);
            }
            self.ends_with_owner = false;
        }
        Ok(if requests && awake.get(1) == Some(&true) {
            Wake::Request
        } else {
            Wake::Limit
        })
    }
}

/// Moves the hub's address from the bridge to a cable with a delay. The traffic among the nodes and the client
/// stays on the bridge.
fn move_behind_relay(hub: &Namespace, round_trip: Duration) -> Result<Relay> {
    hub.exec(&["ip", "addr", "flush", "dev", "br0"])?;
    // Linux answers ARP for its addresses on every interface. The nodes would then bypass the cable.
    hub.exec(&["ip", "link", "set", "br0", "arp", "off"])?;
    let relay = Relay::start(hub_delay(round_trip), 0)?;
    relay.connect(hub, hub, "hub", &on_lan(HUB))?;
    Ok(relay)
}

/// A relay's delay is that of two passages. Only the hub has a cable, so two passages are a round trip.
fn hub_delay(round_trip: Duration) -> Delay {
    Delay {
        mean: round_trip,
        jitter: Duration::ZERO,
    }
}

/// The reason why a sleep ended.
#[derive(Debug, PartialEq, Eq)]
enum Wake {
    Request,
    End,
    Limit,
}
