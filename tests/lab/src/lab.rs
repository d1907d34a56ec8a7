//! Interface of a lab for its users: start, cut the power, heal, read the state, stop.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use detector_core::names::SETTINGS;
use serde_json::json;

use crate::api::{Cluster, is_ready};
use crate::cache::Cache;
use crate::control::{self, Request, State, send_request};
use crate::kubeconfig::{self, Credential};
use crate::layout::Layout;
use crate::machine::{Cut, Power};
use crate::netns::{Namespace, add_address};
use crate::options::{DetectorOptions, Options, ProxyOptions};
use crate::progress::Progress;
use crate::service::last_lines;
use crate::supervisor::Setup;
use crate::topology::{API_PORT, HUB, on_lan};
use crate::{detector, helm, images, network, process, requirements, sweeper};

mod etcd;
mod favour;
mod launch;
mod leaders;
mod programs;
mod shutdown;

pub use launch::Launcher;
use launch::SupervisorHandle;
pub use leaders::Leaders;
pub use programs::{Programs, has_kubernetes};

/// Time limit for a healed node to register, to start its pods' sandboxes and to become Ready.
const HEAL_LIMIT: Duration = Duration::from_secs(90);
/// Time limit for a host to import an image.
const IMPORT_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for the kernel to remove the namespaces and for the sweeper to remove the rest.
const DOWN_LIMIT: Duration = Duration::from_secs(60);

/// A running lab. If [`Lab::up`] started it, it ends with this value, however this process ends.
#[derive(Debug)]
pub struct Lab {
    layout: Layout,
    owned: Option<SupervisorHandle>,
}

impl Lab {
    /// Starts a lab. Before that, it builds what is missing in the cache and reports this.
    pub fn up(options: &Options, launcher: &Launcher, progress: &mut Progress) -> Result<Self> {
        options.check()?;
        requirements::check()?;
        network::program(options.network)?;
        let layout = Layout::new(&options.name)?;
        if control::is_up(&layout.socket()) {
            bail!(
                "a lab {:?} is running already; end it by `cargo xtask lab down`",
                options.name
            );
        }
        sweeper::sweep(&layout).context("removing what an earlier lab left")?;
        let cache = Cache::open()?;
        let archives = images::USUAL
            .iter()
            .map(|image| Ok((image.name.to_owned(), image.cached(&cache, progress)?)));
        let mut setup = Setup {
            options: options.clone(),
            programs: Programs::find(options.kubernetes.as_deref())?,
            images: archives.collect::<Result<_>>()?,
        };
        make_private(layout.root())?;
        if let Some(options) = &options.detector {
            progress.stage("image of the detector", |_| detector::prepare(&layout, options))?;
            let name = xtask_image::detector::NAME.to_owned();
            setup.images.push((name, detector::image(&layout)));
        }
        fs::write(layout.options(), serde_json::to_vec_pretty(&setup)?)?;
        let mut owned = SupervisorHandle::start(&layout, launcher)?;
        let outcome = owned.follow(&layout, progress);
        let lab = Self {
            layout,
            owned: Some(owned),
        };
        // If the lab did not start, the drop of `lab` stops it. Its logs were read before.
        outcome.map(|()| lab)
    }

    /// Connects to a running lab.
    pub fn attach(name: &str) -> Result<Self> {
        let lab = Self {
            layout: Layout::new(name)?,
            owned: None,
        };
        lab.state()?;
        Ok(lab)
    }

    /// Lets the lab run on when this process ends. `lab down` ends it.
    pub fn detach(mut self) -> Result<()> {
        self.owned.take().map_or(Ok(()), SupervisorHandle::detach)
    }

    /// Paths of the lab's files.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// State of the lab and of its hosts.
    pub fn state(&self) -> Result<State> {
        send_request(&self.layout, &Request::Status)
    }

    /// Cuts a host's power: its link goes down, and no process runs any more.
    pub fn cut(&self, host: &str) -> Result<Cut> {
        self.cut_together(&[host.to_owned()])
    }

    /// The same for several hosts, within some milliseconds.
    pub fn cut_together(&self, hosts: &[String]) -> Result<Cut> {
        send_request(&self.layout, &Request::Cut(hosts.to_vec()))
    }

    /// Boots a host after a power cut, with a new boot id, and waits until it is Ready.
    pub fn heal(&self, host: &str) -> Result<String> {
        let boot_id = self.switch_on(host)?;
        self.await_ready(host, &boot_id)?;
        Ok(boot_id)
    }

    /// Cuts a host's power, unless it is off already.
    pub(crate) fn switch_off(&self, host: &str) -> Result<()> {
        let Err(error) = self.cut(host) else { return Ok(()) };
        let mut hosts = self.state()?.hosts.into_iter();
        let is_off = hosts.any(|found| found.name == host && found.power == Power::Off);
        if is_off { Ok(()) } else { Err(error) }
    }

    /// Boots a host that is off, and returns its new boot id. It does not wait for the Node.
    pub fn switch_on(&self, host: &str) -> Result<String> {
        send_request(&self.layout, &Request::Heal(host.to_owned()))
    }

    /// Stops all processes of a host. Its kernel still runs. Returns the number of processes.
    pub fn pause(&self, host: &str) -> Result<usize> {
        send_request(&self.layout, &Request::Pause(host.to_owned()))
    }

    /// Continues the processes of a paused host. Returns their number.
    pub fn resume(&self, host: &str) -> Result<usize> {
        send_request(&self.layout, &Request::Resume(host.to_owned()))
    }

    /// Kills only a host's agent, with SIGKILL. The kubelet starts it again. Returns the number of killed
    /// processes.
    pub fn kill_agent(&self, host: &str) -> Result<usize> {
        send_request(&self.layout, &Request::KillAgent(host.to_owned()))
    }

    /// Starts the components of the control plane in the hub again that have ended. It does not wait for them.
    pub(crate) fn revive_control_plane(&self) -> Result<()> {
        send_request(&self.layout, &Request::Revive)
    }

    /// Copies the files of etcd.
    pub fn back_up_etcd(&self) -> Result<()> {
        send_request(&self.layout, &Request::BackUpEtcd)
    }

    /// Restarts the control plane with that copy, without a bump of the versions. Waits until the API server is ready.
    pub fn restore_etcd(&self, limit: Duration) -> Result<()> {
        let () = send_request(&self.layout, &Request::RestoreEtcd)?;
        crate::wait::until("the API server is ready", limit, || {
            Ok(self.kubectl(&["get", "--raw", "/readyz"]).is_ok())
        })
    }

    /// The newest version of etcd.
    pub(crate) fn version(&self) -> Result<u64> {
        let list = self.kubectl(&["get", "--raw", "/api/v1/namespaces?limit=1"])?;
        let list: serde_json::Value = serde_json::from_str(&list)?;
        let version = list.pointer("/metadata/resourceVersion");
        Ok(version
            .and_then(serde_json::Value::as_str)
            .context("a list without a version")?
            .parse()?)
    }

    /// Raises the version of etcd by so many writes.
    pub fn raise_version(&self, writes: u64) -> Result<()> {
        self.with_cluster(|cluster| {
            (0..writes).try_for_each(|number| {
                let patch =
                    serde_json::json!({"metadata": {"annotations": {"lab.local/write": number.to_string()}}});
                let path = "/api/v1/namespaces/default";
                cluster
                    .request("PATCH", path, "application/merge-patch+json", &patch)
                    .map(drop)
            })
        })
    }

    /// Applies other settings of agents and stewards. Waits until Kubernetes has replaced the pods whose settings
    /// changed, one after the other.
    pub fn reconfigure(&self, options: &DetectorOptions) -> Result<()> {
        let () = send_request(&self.layout, &Request::Detector(options.clone()))?;
        for workload in ["daemonset/agent", "deployment/steward"] {
            self.kubectl(&[
                "-n",
                detector::NAMESPACE,
                "rollout",
                "status",
                workload,
                "--timeout=90s",
            ])?;
        }
        Ok(())
    }

    /// Replaces the program of agents and stewards on all hosts. Pods that start later run it.
    pub fn install(&self, options: &DetectorOptions) -> Result<()> {
        detector::prepare(&self.layout, options)?;
        self.import(&detector::image(&self.layout))
    }

    /// Imports the archive of an image on all hosts.
    pub fn import(&self, archive: &Path) -> Result<()> {
        for host in self.state()?.hosts {
            let socket = format!("/proc/{}/root/run/containerd/containerd.sock", host.init);
            let mut ctr = Command::new("ctr");
            process::die_with_parent(&mut ctr);
            ctr.args(["--address", &socket, "--namespace=k8s.io", "images", "import"])
                .arg(archive);
            process::output(&mut ctr, IMPORT_LIMIT).with_context(|| host.name.clone())?;
        }
        Ok(())
    }

    /// Deletes the pods of all stewards. Kubernetes starts new ones.
    pub fn restart_stewards(&self) -> Result<()> {
        let label = "app.kubernetes.io/component=steward";
        self.kubectl(&["-n", detector::NAMESPACE, "delete", "pods", "-l", label])
            .map(drop)
    }

    /// Turns the pause switch. While it is on, Kubernetes is on its own.
    pub fn set_paused(&self, is_paused: bool) -> Result<()> {
        let patch = json!({"data": {"paused": is_paused.then_some("lab")}});
        self.kubectl(&[
            "-n",
            detector::NAMESPACE,
            "patch",
            "configmap",
            SETTINGS,
            &format!("--patch={patch}"),
        ])
        .map(drop)
    }

    /// Gives every kube-proxy other settings, and restarts it.
    pub fn set_proxy(&self, options: ProxyOptions) -> Result<()> {
        send_request(&self.layout, &Request::Proxy(options))
    }

    /// Sets the round-trip time between the control plane and the nodes. Open connections stay open.
    ///
    /// # Errors
    /// Fails if the lab was started without [`Options::api_delay`], or if the time is too long.
    pub fn set_api_delay(&self, round_trip: Duration) -> Result<()> {
        send_request(&self.layout, &Request::ApiDelay(round_trip))
    }

    /// The network namespace of the control plane, or of its load balancer if it is stacked.
    pub fn hub(&self) -> Result<Namespace> {
        Namespace::of_process(self.state()?.supervisor)
    }

    /// Gives the client another address. For two minutes, conntrack keeps the connections that an earlier fault left without an
    /// answer, and would send each request from one of their ports to a pod that is gone.
    pub(crate) fn send_from(&self, address: Ipv4Addr) -> Result<()> {
        let client = self.client()?;
        client.exec(&["ip", "-4", "address", "flush", "dev", "eth0"])?;
        add_address(&client, "eth0", &on_lan(address))
    }

    /// The network namespace of the measuring client.
    pub fn client(&self) -> Result<Namespace> {
        Namespace::open(&self.state()?.client)
    }

    /// Runs a closure with a client of the lab's API server, on a thread in the hub's network.
    pub fn with_cluster<T: Send>(&self, body: impl FnOnce(&Cluster) -> Result<T> + Send) -> Result<T> {
        let kubeconfig = self.layout.kubeconfig("admin");
        self.hub()?
            .enter(|| Cluster::new(&kubeconfig).and_then(|cluster| body(&cluster)))?
    }

    /// Returns a kubectl command with the administrator's rights. It runs in the hub's network. The caller
    /// adds the arguments.
    pub fn kubectl_command(&self) -> Result<Command> {
        let mut command = detector::kubectl(&self.state()?.programs, &self.layout);
        self.hub()?.enter_command(&mut command);
        Ok(command)
    }

    /// The same for helm.
    pub fn helm_command(&self) -> Result<Command> {
        let mut command = helm::administrator(&self.state()?.programs, &self.layout)?;
        self.hub()?.enter_command(&mut command);
        Ok(command)
    }

    /// Runs kubectl and returns its standard output.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.kubectl_command()?;
        command.args(arguments);
        process::output(&mut command, Duration::from_secs(120))
    }

    /// Runs `detector cluster` with the administrator's rights, as on a laptop. Returns its standard output.
    pub fn detector_cluster(&self, arguments: &[&str]) -> Result<String> {
        let mut command = detector::cluster(&self.layout);
        self.hub()?.enter_command(&mut command);
        command.args(arguments);
        process::output(&mut command, Duration::from_secs(60))
    }

    /// Applies manifests given as text.
    pub fn apply(&self, manifests: &str) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(file.path(), manifests)?;
        let path = file.path().display().to_string();
        self.kubectl(&["apply", "--server-side", "-f", &path]).map(drop)
    }

    /// Applies the manifests of `deploy/`, for a lab that was started without a detector.
    pub fn apply_deploy(&self) -> Result<()> {
        let programs = self.state()?.programs;
        self.hub()?
            .enter(|| detector::apply(&programs, &self.layout, None))?
    }

    /// Runs a closure with a client that has a service account's token, on a thread in the hub's network.
    pub fn with_token<T: Send>(
        &self,
        token: &str,
        body: impl FnOnce(&Cluster) -> Result<T> + Send,
    ) -> Result<T> {
        let file = tempfile::NamedTempFile::new()?;
        let authority = self.layout.pki().join("ca.crt");
        let server = format!("https://{HUB}:{API_PORT}");
        kubeconfig::write(file.path(), &server, &authority, &Credential::Token(token))?;
        self.hub()?
            .enter(|| Cluster::new(file.path()).and_then(|cluster| body(&cluster)))?
    }

    /// Ends the lab and waits until all its parts are removed.
    pub fn down(mut self) -> Result<()> {
        self.end()
    }

    fn end(&mut self) -> Result<()> {
        if let Some(owned) = self.owned.take() {
            owned.end(DOWN_LIMIT)?;
        } else {
            // This request fails if the lab has already ended by itself.
            let _: Result<()> = send_request(&self.layout, &Request::Down);
        }
        sweeper::await_swept(&self.layout, DOWN_LIMIT)
    }

    pub(crate) fn await_ready(&self, host: &str, boot_id: &str) -> Result<()> {
        let deadline = Instant::now() + HEAL_LIMIT;
        let ready = self.with_cluster(|cluster| {
            while Instant::now() < deadline {
                let nodes = cluster.nodes()?;
                let mut nodes = nodes
                    .iter()
                    .filter(|node| node.metadata.name.as_deref() == Some(host));
                if nodes.any(|node| is_ready(node, Some(boot_id))) {
                    return Ok(true);
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            Ok(false)
        })?;
        if !ready {
            let lines = last_lines(&self.layout.log(&format!("{host}/kubelet")), 12);
            bail!(
                "{host} is not Ready {} s after its boot\n{lines}",
                HEAL_LIMIT.as_secs()
            );
        }
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.owned.is_some()
            && let Err(error) = self.end()
        {
            eprintln!("lab {}: {error:#}", self.layout.name());
        }
    }
}

/// Creates the folder for root only, as it holds credentials. It refuses an existing folder of another user,
/// who could change the credentials.
fn make_private(folder: &Path) -> Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    for path in folder.parent().into_iter().chain([folder]) {
        let meta = fs::symlink_metadata(path)?;
        if !meta.is_dir() || meta.uid() != 0 {
            bail!("{} is not a folder that root owns: remove it", path.display());
        }
    }
    Ok(())
}
