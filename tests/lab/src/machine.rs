//! One host of a lab: a Kubernetes node with its own network, PID, mount and host-name namespaces.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

use crate::images::PAUSE;
use crate::init::{self, HostSpec, Runtime};
use crate::kubeconfig::write_json;
use crate::lab::Launcher;
use crate::layout::Layout;
use crate::link::LinkSwitch;
use crate::netns::{Bridge, Namespace, add_address};
use crate::network::{Network, cni_plugin};
use crate::options::Options;
pub use crate::power::{Cut, Power};
use crate::process::Running;
use crate::service::{Service, last_lines};
use crate::topology::{Host, Stack, on_lan};
use crate::{cgroup, power, process, processes, requirements};

/// A host, with its namespace and its first process.
pub(crate) struct Machine {
    pub(crate) host: Host,
    pub(crate) power: Power,
    pub(crate) runs_kubelet: bool,
    pub(crate) boot_id: String,
    pub(crate) booted: SystemTime,
    namespace: Namespace,
    init: Running,
}

/// Settings that all machines of a lab share.
pub(crate) struct MachineContext<'a> {
    pub(crate) layout: &'a Layout,
    /// Network namespace of the bridge.
    pub(crate) hub: &'a Namespace,
    /// Names and archives of all images.
    pub(crate) images: &'a [(String, PathBuf)],
    pub(crate) options: &'a Options,
    /// Starts this program as a host's init.
    pub(crate) launcher: &'a Launcher,
}

impl Machine {
    /// Boots a machine with a new network, a new boot id and its old disk.
    pub(crate) fn boot(context: &MachineContext<'_>, host: Host) -> Result<Self> {
        let name = host.name();
        let namespace = connect(context, host).with_context(|| format!("the network of {name}"))?;
        let boot_id = init::new_boot_id()?;
        let path = write_spec(context, host, &boot_id)?;
        let log = context.layout.log(&format!("{name}/init"));
        let init = init::start(context.launcher, &namespace, &path, &log, |_| ())
            .with_context(|| format!("starting {name}"))?;
        Ok(Self {
            host,
            power: Power::On,
            runs_kubelet: true,
            boot_id,
            booted: SystemTime::now(),
            namespace,
            init,
        })
    }

    /// Process id of its init, as seen from outside.
    pub(crate) fn init(&self) -> u32 {
        self.init.id()
    }

    /// Path of its network namespace, for `nsenter --net=…`.
    pub(crate) fn network(&self) -> PathBuf {
        self.namespace.path()
    }

    /// Whether it has a route to the pods of each of these hosts, other than itself.
    pub(crate) fn reaches_pods_of(&self, mut hosts: impl Iterator<Item = Host>) -> Result<bool> {
        let routes = self.namespace.exec(&["ip", "route"])?;
        Ok(hosts.all(|host| host == self.host || routes.contains(&host.pods())))
    }

    /// Fails if the host has ended without a power cut. One that has asked for a reboot is off until it is healed.
    pub(crate) fn check(&mut self, layout: &Layout, switch: &LinkSwitch) -> Result<()> {
        if self.power == Power::On
            && let Some(status) = self.init.child().try_wait()?
        {
            // This is how reboot(2) ends a PID namespace.
            if status.signal() == Some(libc::SIGHUP) {
                self.power = Power::Off;
                // Its gate has ended with its mounts, but this kernel would still send what its sockets hold.
                return Ok(switch.set(&self.host.name(), false)?);
            }
            let log = layout.log(&format!("{}/init", self.host.name()));
            bail!(
                "{} ended: {}\n{}",
                self.host.name(),
                process::ended(status),
                last_lines(&log, 10)
            );
        }
        Ok(())
    }

    /// Cuts the power: the link goes down, and no process runs any more.
    pub(crate) fn cut(&mut self, switch: &LinkSwitch) -> Result<Cut> {
        self.power = Power::Off;
        power::stop_power(switch, &self.host.name(), self.init())
    }

    /// Removes what a power cut has left in memory: the processes, and the cgroups of the pods.
    pub(crate) fn forget(&mut self, layout: &Layout) -> Result<()> {
        let name = self.host.name();
        power::kill(&name, &mut self.init)?;
        cgroup::remove(&layout.cgroup(&name))
    }

    /// Stops all processes, or continues them.
    pub(crate) fn pause(&mut self, stop: bool) -> Result<usize> {
        let stopped = processes::signal_tree(self.init(), if stop { Signal::STOP } else { Signal::CONT })?;
        self.power = if stop { Power::Paused } else { Power::On };
        Ok(stopped)
    }

    /// Makes its init read the list of services again.
    pub(crate) fn reload(&self) -> Result<()> {
        Ok(kill_process(self.pid()?, Signal::HUP)?)
    }

    fn pid(&self) -> Result<Pid> {
        i32::try_from(self.init.id())
            .ok()
            .and_then(Pid::from_raw)
            .context("a process id out of range")
    }
}

/// Writes the description of a host for its init, and the configuration of its container runtime. Returns the path.
fn write_spec(context: &MachineContext<'_>, host: Host, boot_id: &str) -> Result<PathBuf> {
    let layout = context.layout;
    let name = host.name();
    let spec = HostSpec {
        name: name.clone(),
        boot_id: Some(boot_id.to_owned()),
        disk: layout.disk(&name),
        services: services_file(layout, host),
        // On the third node, the agent mounts it.
        has_bpffs: host.0 != 3,
        hides_root_cpu_group: false,
        runtime: Some(runtime(layout, context.images, context.options, host)?),
    };
    let path = layout.config(&name).join("host.json");
    write_json(&path, &serde_json::to_value(&spec)?)?;
    Ok(path)
}

/// Path of the list of a host's services.
pub(crate) fn services_file(layout: &Layout, host: Host) -> PathBuf {
    layout.config(&host.name()).join("services.json")
}

/// Creates a network namespace on the bridge, with routes.
fn connect(context: &MachineContext<'_>, host: Host) -> Result<Namespace> {
    let namespace = Namespace::create(&host.name())?;
    let Options { network, stack, .. } = *context.options;
    if stack != Stack::V4 {
        namespace.sysctl("net.ipv6.conf.all.forwarding", "1")?;
        // Otherwise each new bridge would forward nothing for a second or two.
        namespace.sysctl("net.ipv6.conf.default.accept_dad", "0")?;
    }
    Bridge::existing(context.hub).connect(
        &namespace,
        &host.name(),
        &on_lan(stack.primary(host.address())),
    )?;
    for address in stack.addresses(host.address()).into_iter().skip(1) {
        add_address(&namespace, "eth0", &on_lan(address))?;
    }
    // With plain routes, each host gets those to the pods of the others.
    let routed = context.options.nodes().filter(|_| network == Network::Routes);
    for (destination, gateway) in host.routes(stack, routed) {
        namespace.exec(&["ip", "route", "add", &destination, "via", &gateway.to_string()])?;
    }
    namespace.sysctl("net.ipv4.ip_forward", "1")?;
    Ok(namespace)
}

/// Writes the configuration of containerd and CNI.
fn runtime(layout: &Layout, images: &[(String, PathBuf)], options: &Options, host: Host) -> Result<Runtime> {
    let name = host.name();
    let config = layout.config(&name);
    let cni = config.join("cni");
    fs::create_dir_all(&cni)?;
    let conflist = serde_json::json!({"cniVersion": "0.4.0", "name": "lab", "plugins": [cni_plugin(options.network, options.stack, host)]});
    write_json(&cni.join("10-lab.conflist"), &conflist)?;
    // `restrict_oom_score_adj` is needed because root may lack CAP_SYS_RESOURCE, as in a container.
    let containerd = format!(
        r#"version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{}"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{}"
conf_dir = "{}"
"#,
        PAUSE,
        requirements::cni_folder()?,
        cni.display()
    );
    let path = config.join("containerd.toml");
    fs::write(&path, containerd)?;
    let argv = [
        "containerd".to_owned(),
        "-c".to_owned(),
        path.display().to_string(),
    ];
    let log = layout.log(&format!("{name}/containerd"));
    Ok(Runtime {
        service: Service::new("containerd", &log, argv),
        cgroup: layout.cgroup(&name),
        images: images.to_vec(),
    })
}
