//! Provides kubeadm, the images that it would pull, and the objects with which a guest joins a lab.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask_image::{FORMAT, Layer};
use xtask_options::DEFAULT_KUBERNETES;

use crate::cache::{Cache, Key};
use crate::components::{API_SERVER, CONTROLLER_MANAGER, ETCD, SCHEDULER};
use crate::lab::{Lab, Programs};
use crate::progress::Progress;
use crate::topology::{API_PORT, HUB, Host, POD_SUBNET, SERVICE_SUBNET};
use crate::{detector, images, process, requirements};

/// The token with which a guest joins a lab. Only the lab's own network reaches its API server.
pub const TOKEN: &str = "guests.0123456789abcdef";

/// The names that kubeadm and `tests/vagrant` expect.
const PAUSE: &str = "registry.k8s.io/pause:3.10.1";
const NGINX: &str = "docker.io/library/nginx:stable";
const ETCD_IMAGE: &str = "registry.k8s.io/etcd:3.6.5-0";

const PROXY: &str = "kube-proxy";
/// The node selector of its DaemonSet.
const ALL_NODES: &str = "kubernetes.io/os: linux";
/// The matches and targets of iptables.
const EXTENSIONS: &str = "/usr/lib/x86_64-linux-gnu/xtables";

const LIMIT: Duration = Duration::from_secs(60);

/// The mode of a guest's kube-proxy.
#[derive(Clone, Copy, Debug)]
pub enum GuestProxy {
    /// The default of Kubernetes.
    Iptables,
    /// No host of a lab has this one.
    Ipvs,
}

fn programs() -> Result<Programs> {
    Programs::find(Some(DEFAULT_KUBERNETES))
}

/// The directory with kubeadm, kubelet, kubectl and helm.
pub fn program_folder() -> Result<PathBuf> {
    let (kubeadm, _) = programs()?.command("kubeadm");
    Ok(kubeadm.parent().context("kubeadm is in no directory")?.to_owned())
}

/// The archives of the sandbox, of kube-proxy and of nginx, under the names of the real images.
pub fn node_images(cache: &Cache, progress: &mut Progress) -> Result<Vec<PathBuf>> {
    let [mut pause, mut nginx] = images::USUAL;
    (pause.name, nginx.name) = (PAUSE, NGINX);
    // The real one ends on SIGTERM. Otherwise a shutdown would wait 90 s for it.
    pause.command = &["/bin/sh", "-c", "trap exit TERM; sleep 1000000000 & wait"];
    Ok(vec![
        pause.cached(cache, progress)?,
        component_image(cache, PROXY)?,
        nginx.cached(cache, progress)?,
    ])
}

/// The same for the control plane.
pub fn control_plane_images(cache: &Cache) -> Result<Vec<PathBuf>> {
    let components = [ETCD, API_SERVER, CONTROLLER_MANAGER, SCHEDULER].into_iter();
    components.map(|name| component_image(cache, name)).collect()
}

fn component_image(cache: &Cache, component: &str) -> Result<PathBuf> {
    let name = if component == ETCD {
        ETCD_IMAGE.to_owned()
    } else {
        format!("registry.k8s.io/{component}:v{DEFAULT_KUBERNETES}")
    };
    let (program, _) = programs()?.command(component);
    let key = Key::default()
        .text(FORMAT)
        .text(include_str!("kubeadm.rs"))
        .text(&name)
        .text(&program.display().to_string());
    let folder = cache.entry("image", &key, |folder| {
        let mut layer = Layer::default();
        images::copy(&mut layer, &program, &format!("usr/local/bin/{component}"))?;
        let mut all = vec![program.clone()];
        if component == PROXY {
            all.extend(copy_proxy_tools(&mut layer)?);
        }
        images::copy_libraries(&mut layer, &all)?;
        images::write(&name, &[component], layer, &folder.join(images::ARCHIVE))
    })?;
    Ok(folder.join(images::ARCHIVE))
}

/// Adds what kube-proxy runs in the modes iptables and ipvs. Returns the files whose libraries it needs.
fn copy_proxy_tools(layer: &mut Layer) -> Result<Vec<PathBuf>> {
    // The match that spreads connections over endpoints needs a library that iptables itself does not.
    let mut programs = vec![Path::new(EXTENSIONS).join("libxt_statistic.so")];
    for tool in ["xtables-nft-multi", "ipset"] {
        let program = requirements::find(tool).with_context(|| format!("{tool} is not installed"))?;
        images::copy(layer, &program, &format!("usr/sbin/{tool}"))?;
        programs.push(program);
    }
    for tool in ["iptables", "iptables-save", "iptables-restore"] {
        layer.link(&format!("usr/sbin/{tool}"), "xtables-nft-multi")?;
    }
    images::copy(layer, Path::new(EXTENSIONS), EXTENSIONS.trim_start_matches('/'))?;
    layer.file("etc/protocols", b"tcp 6 TCP\nudp 17 UDP\nsctp 132 SCTP\n", 0o644)?;
    Ok(programs)
}

/// Gives a lab the objects that `kubeadm join` reads, and a kube-proxy for this guest. Returns the archives of the
/// lab's own images.
pub fn invite(
    lab: &Lab,
    guest: Host,
    proxy: GuestProxy,
    cache: &Cache,
    progress: &mut Progress,
) -> Result<Vec<PathBuf>> {
    let layout = lab.layout();
    let (config, kubeconfig) = (layout.root().join("kubeadm.yaml"), layout.kubeconfig("kubeadm"));
    fs::write(&config, configuration(proxy))?;
    // kubeadm publishes the server of its own kubeconfig.
    let local = fs::read_to_string(layout.kubeconfig("admin"))?;
    fs::write(&kubeconfig, local.replace("127.0.0.1", &HUB.to_string()))?;
    let run_phase = |phase: &[&str]| {
        let mut kubeadm = lab.hub()?.command(program_folder()?.join("kubeadm"));
        detector::use_lab(&mut kubeadm, layout);
        kubeadm.args(["init", "phase"]).args(phase);
        kubeadm.arg("--config").arg(&config);
        process::output(kubeadm.arg("--kubeconfig").arg(&kubeconfig), LIMIT)
    };
    run_phase(&["upload-config", "all"])?;
    run_phase(&["bootstrap-token"])?;
    // The other nodes already run a kube-proxy.
    let proxy = run_phase(&["addon", PROXY, "--print-manifest"])?;
    ensure!(
        proxy.contains(ALL_NODES),
        "kube-proxy has another node selector:\n{proxy}"
    );
    lab.apply(&proxy.replace(ALL_NODES, &format!("kubernetes.io/hostname: {}", guest.name())))?;
    let [_, nginx] = images::USUAL;
    Ok(vec![nginx.cached(cache, progress)?, detector::image(layout)])
}

/// The kubelet evicts no pod for lack of memory, so that a pod that moves was moved by the detector.
fn configuration(proxy: GuestProxy) -> String {
    let mode = match proxy {
        GuestProxy::Iptables => "iptables",
        GuestProxy::Ipvs => "ipvs",
    };
    format!(
        "apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{{token: {TOKEN}}}]
localAPIEndpoint: {{advertiseAddress: {HUB}, bindPort: {API_PORT}}}
nodeRegistration: {{criSocket: 'unix:///run/containerd/containerd.sock'}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v{DEFAULT_KUBERNETES}
networking: {{podSubnet: {POD_SUBNET}, serviceSubnet: {SERVICE_SUBNET}}}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
evictionHard: {{memory.available: 0%}}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: {mode}
"
    )
}
