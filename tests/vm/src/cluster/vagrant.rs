//! Runs `tests/vagrant` as a user does: `vagrant up`, and `vagrant halt --force` of a worker.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::names::{DEAD_TAINT, NAMESPACE};
use detector_lab::cache::Cache;
use detector_lab::client::await_pods;
use detector_lab::detector::write_image;
use detector_lab::failover::round::all_alive;
use detector_lab::netns::Namespace;
use detector_lab::process::{self, Running};
use detector_lab::progress::Progress;
use detector_lab::topology::STEWARDS;
use detector_lab::wait::until;
use detector_lab::workload::{NGINX_PODS, NGINX_PORT};
use detector_lab::{kubeadm, requirements};

use super::Programs;
use super::disk::{Disk, IMAGES, ROOT_PARAMETER};
use crate::guest::SLOW_FEATURES_OFF;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PROJECT: &str = "tests/vagrant";
/// Where Vagrant looks for the box that the Vagrantfile names.
const BOX: &str = "home/boxes/debian-VAGRANTSLASH-bookworm64/0/libvirt";
const LIBVIRT: &str = include_str!("libvirt.sh");

/// The values of `provision.sh` that differ from those of users. Neither Debian nor conda-forge has a CoreDNS that kubeadm can
/// configure.
const SETTINGS: &str = "PROFILE=wan\nSKIPPED_PHASES=addon/coredns\n";

/// The kernel takes its processor for one of 10 GHz, so its clocks run three to four times slower than real ones.
///
/// An emulated API server needs more than its fixed 34 s to check our admission policies, and three idle nodes would use up two
/// cores. The timer hardware keeps its real speed, so it must tick periodically: a single shot would always come too early.
const SLOW_CLOCKS: &str = "tsc_early_khz=10000000 tsc=reliable nohz=off highres=off";

const NODES: usize = 3;
const VICTIM: &str = "worker-2";
/// The address of the other worker.
const SURVIVOR: Ipv4Addr = Ipv4Addr::new(192, 168, 56, 11);
const UP_LIMIT: Duration = Duration::from_mins(50);
/// Time limit of each other step. By the VMs' clocks, that is too short for Kubernetes to evict the pods of a dead node.
const LIMIT: Duration = Duration::from_mins(12);
/// Where a steward answers, in its pod.
const STEWARD_SOCKET: &str = "/run/node-failure-detector/steward.sock";
/// The file with a line for each change of a Node: its name, and the keys of its taints.
const TAINTS: &str = "taints";
/// Pause before each check, as the checks also take CPU time from the guests.
const PAUSE: Duration = Duration::from_secs(2);

/// Starts the cluster, switches a worker off, and starts it again. libvirt's log is kept in `folder`.
pub fn run(programs: &Programs, folder: &Path, progress: &mut Progress) -> Result<()> {
    fs::create_dir_all(folder)?;
    let scratch = tempfile::tempdir_in(folder)?;
    progress.stage("box and images", |progress| {
        make_box(scratch.path(), progress)?;
        copy_project(scratch.path(), &programs.detector)
    })?;
    let vagrant = Vagrant::start(scratch.path(), folder)?;
    progress.stage("vagrant up", |_| vagrant.run(&["up", "--no-destroy-on-error"]))?;
    let kubeconfig = vagrant.run(&["ssh", "--no-tty", "--command", "cat .kube/config"])?;
    fs::write(scratch.path().join("kubeconfig"), kubeconfig)?;
    let mut taints = vagrant.watch_taints()?;
    progress.stage("every steward finds every node alive", |_| vagrant.await_alive())?;
    vagrant.await_answers()?;
    let nodes = vagrant.nodes_of_nginx()?;
    ensure!(
        nodes.iter().any(|node| node == VICTIM),
        "no pod runs on {VICTIM}: {nodes:?}"
    );

    vagrant.run(&["halt", "--force", VICTIM])?;
    progress.stage(
        &format!("vagrant halt --force {VICTIM}: its Node has our taint"),
        |_| wait_until("it has our taint", || vagrant.is_tainted()),
    )?;
    progress.stage("six pods serve on the other worker", |_| {
        wait_until("six pods are Ready elsewhere", || {
            let nodes = vagrant.nodes_of_nginx()?;
            Ok(nodes.iter().filter(|node| *node != VICTIM).count() == NGINX_PODS)
        })?;
        vagrant.await_answers()
    })?;

    progress.stage(&format!("vagrant up {VICTIM}: it is back in use"), |_| {
        vagrant.run(&["up", VICTIM])?;
        wait_until("our taint is gone", || Ok(!vagrant.is_tainted()?))?;
        vagrant.await_alive()
    })?;
    let events = ["events", "--all-namespaces", "--field-selector=reason=NodeDead"];
    let mut dead = vagrant.get(&events, "{.items[*].involvedObject.name}")?;
    dead.dedup();
    ensure!(dead == [VICTIM], "these Nodes were declared dead: {dead:?}");
    ensure!(
        taints.child().try_wait()?.is_none(),
        "the watch of the taints has ended early"
    );
    let lines = fs::read_to_string(scratch.path().join(TAINTS))?;
    let tainted = lines.lines().filter(|line| line.contains(DEAD_TAINT));
    let tainted: BTreeSet<_> = tainted.filter_map(|line| line.split(' ').next()).collect();
    ensure!(
        tainted == [VICTIM].into(),
        "these Nodes had our taint: {tainted:?}"
    );
    Ok(())
}

/// Writes a box under the name of Debian's own. Its Vagrantfile has all that differs from the VMs of users.
fn make_box(scratch: &Path, progress: &mut Progress) -> Result<()> {
    let cache = Cache::open()?;
    let disk = Disk::create(scratch.join("disk"), &cache, progress)?;
    disk.add_images(&kubeadm::node_images(&cache, progress)?, IMAGES)?;
    let control_plane = kubeadm::control_plane_images(&cache)?;
    disk.add_images(&control_plane, &format!("{IMAGES}/control-plane"))?;
    disk.add_text(SETTINGS, "/etc/default/provision")?;

    let folder = scratch.join(BOX);
    fs::create_dir_all(&folder)?;
    let mut convert = Command::new("qemu-img");
    convert.args(["convert", "-f", "raw", "-O", "qcow2"]);
    process::output(convert.arg(&disk.file).arg(folder.join("box.img")), LIMIT)?;
    let metadata = r#"{"provider": "libvirt", "format": "qcow2", "virtual_size": 8}"#;
    fs::write(folder.join("metadata.json"), metadata)?;
    let vagrantfile = format!(
        r#"Vagrant.configure("2") do |config|
  config.vm.boot_timeout = 900
  config.ssh.private_key_path = "{key}"
  config.ssh.insert_key = false
  config.vm.provider "libvirt" do |machine|
    machine.driver = "qemu"
    machine.disk_driver cache: "unsafe"
    machine.cpu_mode = "custom"
    machine.cpu_model = "Westmere"
    machine.kernel = "{kernel}"
    machine.initrd = "{initramfs}"
    machine.cmd_line = "{ROOT_PARAMETER} net.ifnames=0 {SLOW_FEATURES_OFF} {SLOW_CLOCKS}"
  end
end
"#,
        key = disk.ssh_key().display(),
        kernel = disk.kernel()?.image().display(),
        initramfs = disk.initramfs().display(),
    );
    Ok(fs::write(folder.join("Vagrantfile"), vagrantfile)?)
}

/// Copies the files that Vagrant reads, so that it changes nothing in the checkout. Adds the image of the detector.
fn copy_project(scratch: &Path, detector: &Path) -> Result<()> {
    let files = ["Vagrantfile", "nginx.yaml", "provision.sh"].map(|file| format!("{PROJECT}/{file}"));
    let mut copy = Command::new("cp");
    copy.args(["--recursive", "--parents", "deploy/chart"])
        .args(files);
    process::output(copy.arg(scratch).current_dir(REPOSITORY), LIMIT)?;
    let images = scratch.join(PROJECT).join("images");
    fs::create_dir(&images)?;
    write_image(detector, scratch.join("detector"), &images.join("detector.tar"))
}

/// Vagrant with a libvirt of its own. All VMs end with this value.
struct Vagrant {
    libvirt: Running,
    network: Namespace,
    scratch: PathBuf,
}

impl Vagrant {
    fn start(scratch: &Path, logs: &Path) -> Result<Self> {
        let network = Namespace::create("vagrant")?;
        let mut unshare = network.command("unshare");
        unshare.args(["--mount", "--pid", "--kill-child", "--mount-proc"]);
        unshare.args(["sh", "-ec", LIBVIRT, "libvirt.sh"]).arg(scratch);
        let log = File::create(logs.join("libvirt.log"))?;
        unshare.env("PATH", requirements::PATH);
        unshare.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut libvirt = Running::start(unshare)?;
        let socket = PathBuf::from(format!("/proc/{}/root/run/libvirt/libvirt-sock", libvirt.id()));
        let has_own_files = || scratch.join("lib/libvirt").exists();
        until("libvirt listens", LIMIT, || {
            let has_ended = libvirt.child().try_wait()?.is_some();
            ensure!(!has_ended, "libvirt has ended; its log is in {}", logs.display());
            Ok(has_own_files() && socket.exists())
        })?;
        Ok(Self {
            libvirt,
            network,
            scratch: scratch.to_owned(),
        })
    }

    /// Runs Vagrant, and returns its output.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let namespaces = format!("/proc/{}/ns", self.libvirt.id());
        let mut vagrant = self.network.command("nsenter");
        vagrant
            .arg(format!("--mount={namespaces}/mnt"))
            .arg(format!("--pid={namespaces}/pid_for_children"))
            .arg("vagrant")
            .args(arguments)
            .env_clear()
            .env("PATH", requirements::PATH)
            .env("HOME", &self.scratch)
            .env("VAGRANT_HOME", self.scratch.join("home"))
            .env("VAGRANT_CWD", self.scratch.join(PROJECT))
            .env("VAGRANT_CHECKPOINT_DISABLE", "1");
        process::output(&mut vagrant, UP_LIMIT)
    }

    /// kubectl runs on this machine, where it takes no time from the VMs.
    fn kubectl_command(&self, arguments: &[&str]) -> Result<Command> {
        let mut kubectl = self.network.command(kubeadm::program_folder()?.join("kubectl"));
        kubectl.env_clear().env("HOME", &self.scratch);
        kubectl
            .env("KUBECONFIG", self.scratch.join("kubeconfig"))
            .args(arguments);
        Ok(kubectl)
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        process::output(&mut self.kubectl_command(arguments)?, LIMIT)
    }

    /// Writes [`TAINTS`] until the result is dropped.
    fn watch_taints(&self) -> Result<Running> {
        let output = r#"--output=jsonpath={.metadata.name} {.spec.taints[*].key}{"\n"}"#;
        let mut watch = self.kubectl_command(&["get", "nodes", "--watch", output])?;
        watch.stdout(File::create(self.scratch.join(TAINTS))?);
        Running::start(watch)
    }

    /// The words at this path of some objects.
    fn get(&self, objects: &[&str], path: &str) -> Result<Vec<String>> {
        let output = format!("--output=jsonpath={path}");
        let words = self.kubectl(&[&["get", &output], objects].concat())?;
        Ok(words.split_whitespace().map(str::to_owned).collect())
    }

    fn is_tainted(&self) -> Result<bool> {
        let keys = self.get(&["node", VICTIM], "{.spec.taints[*].key}")?;
        Ok(keys.iter().any(|key| key == DEAD_TAINT))
    }

    /// The node of each pod of nginx that is Ready.
    fn nodes_of_nginx(&self) -> Result<Vec<String>> {
        let slices = ["endpointslices", "--selector=kubernetes.io/service-name=nginx"];
        self.get(
            &slices,
            "{.items[*].endpoints[?(@.conditions.ready==true)].nodeName}",
        )
    }

    /// Waits until six pods have answered through the NodePort of the other worker.
    fn await_answers(&self) -> Result<()> {
        await_pods(&self.network, (SURVIVOR, NGINX_PORT).into(), NGINX_PODS, LIMIT)
    }

    /// The stewards are asked as in the manual, with `kubectl exec`.
    fn await_alive(&self) -> Result<()> {
        let mut last = String::new();
        wait_until("every steward finds every node alive", || {
            let selector = "--selector=app.kubernetes.io/component=steward";
            let stewards = self.get(&["pods", "-n", NAMESPACE, selector], "{.items[*].metadata.name}")?;
            let finds_all_alive = |pod: &&String| {
                let command = ["detector", "status", "--json", "--socket", STEWARD_SOCKET];
                let status = self.kubectl(&[&["-n", NAMESPACE, "exec", pod, "--"], &command[..]].concat());
                last = status.unwrap_or_else(|error| format!("{error:#}"));
                serde_json::from_str(&last).is_ok_and(|status| all_alive(&status, NODES, STEWARDS))
            };
            Ok(stewards.iter().filter(finds_all_alive).count() == STEWARDS)
        })
        .with_context(|| last)
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    until(what, LIMIT, || {
        std::thread::sleep(PAUSE);
        holds()
    })
}
