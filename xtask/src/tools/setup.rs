//! Installs the tools that a command needs. Names those that it cannot install.

use std::env;
use std::time::Duration;

use anyhow::{Result, bail};
use xtask_ebpf::compiler::Compiler;
use xtask_options::Network;

use crate::command::{cargo, succeeds, tool};
use crate::host::debian;
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::{
    add_ons, control_plane, csi_driver, deny, go_clients, helm, kubernetes, linker, networks,
};

/// A purpose that needs tools.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need<'a> {
    /// Builds of the kernel programs.
    KernelPrograms,
    /// Agents and stewards in network namespaces.
    Mesh,
    /// Clusters: container runtime, CNI plugins, control plane.
    Cluster,
    /// The same with a release of Kubernetes from conda-forge, which includes helm.
    Release(&'a str),
    /// The same with the default of labs: a release if it can be downloaded, or else the compiled programs.
    AnyCluster,
    /// Installs of the chart in clusters.
    Helm,
    /// Databases on network volumes in clusters.
    Databases,
    /// Proxies between the client and a cluster.
    Proxies,
    /// Real add-ons in clusters. Only slow tests need them, so `setup` leaves them out.
    AddOns,
    /// Only the add-ons that need not be compiled, such as Prometheus and CoreDNS.
    PackagedAddOns,
    /// The speaker of MetalLB. Only slow tests and benches need it, so `setup` leaves it out.
    MetalLb,
    /// The descheduler. Only slow tests and a bench need it, so `setup` leaves it out.
    Descheduler,
    /// The operator CloudNativePG, and keepalived. Only slow tests and a bench need them, so `setup` leaves them out.
    AllInOne,
    /// Clients with grpc-go and client-go. Only slow tests and benches need them, so `setup` leaves them out.
    GoClients,
    /// A pod network of clusters. Only slow tests need other ones than the default, so `setup` leaves them out.
    Network(Network),
    /// The test of `deploy/Dockerfile`. It is slow, so `setup` leaves its tools out.
    Dockerfile,
    /// Guests with Debian and kubeadm. They are slow, so `setup` leaves their tools out.
    Kubeadm,
    /// The same under Vagrant.
    Vagrant,
    /// Guests with other kernels.
    Guests,
    /// `cargo xtask lint`.
    Lint,
    /// Debian's failure detectors, for `bench peers`. No other command needs them, so `setup` leaves them out.
    Peers,
}

impl Need<'_> {
    /// The purposes of `cargo xtask setup`.
    pub(crate) const ALL: [Self; 7] = [
        Self::KernelPrograms,
        Self::Mesh,
        Self::AnyCluster,
        Self::Databases,
        Self::Proxies,
        Self::Guests,
        Self::Lint,
    ];

    /// The programs of all pod networks.
    pub(crate) const NETWORKS: [Self; 2] = [Self::Network(Network::Flannel), Self::Network(Network::Bypass)];

    /// All that runs in three all-in-one machines.
    pub(crate) const ALL_IN_ONE: [Self; 5] = [
        Self::Databases,
        Self::PackagedAddOns,
        Self::MetalLb,
        Self::GoClients,
        Self::AllInOne,
    ];

    /// Names of the packages in Debian 12.
    fn packages(self) -> &'static [&'static str] {
        match self {
            // No package is needed if another compiler can build them.
            Self::KernelPrograms if Compiler::choose().is_ok() => &[],
            Self::KernelPrograms => &["libstd-rust-web-dev-bpf", "rustc-web"],
            Self::Mesh => &["iproute2", "xfsprogs", "xz-utils"],
            Self::Cluster | Self::Release(_) | Self::AnyCluster => &[
                "busybox-static",
                "containerd",
                "containernetworking-plugins",
                "iproute2",
                "iptables",
                "nftables",
                "openssl",
                "runc",
            ],
            // The servers are only unpacked, into images. They need the libraries in this list.
            Self::Databases => &[
                "e2fsprogs",
                "libaio1",
                "libicu72",
                "libnbd-bin",
                "libnuma1",
                "liburing2",
                "libxml2",
                "mariadb-client-core",
                "nbdkit",
                "postgresql-client-15",
            ],
            Self::AllInOne => &["keepalived"],
            Self::Proxies => &["microsocks", "tinyproxy-bin"],
            Self::Dockerfile => &["buildah", "mmdebstrap"],
            Self::Kubeadm => &["ipset", "mmdebstrap", "openssh-client"],
            Self::Vagrant => &[
                "dnsmasq-base",
                "libvirt-daemon",
                "libvirt-daemon-driver-qemu",
                "vagrant",
                "vagrant-libvirt",
            ],
            Self::Guests => &[
                "busybox-static",
                "dmsetup",
                "e2fsprogs",
                "iproute2",
                "nbd-client",
                "nbdkit",
                "qemu-system-x86",
                "qemu-utils",
            ],
            Self::Peers => &["corosync", "frr", "keepalived", "serf"],
            Self::Helm
            | Self::AddOns
            | Self::PackagedAddOns
            | Self::MetalLb
            | Self::Descheduler
            | Self::GoClients
            | Self::Network(_)
            | Self::Lint => &[],
        }
    }
}

/// Installs Debian packages for all these needs with one call of apt-get.
pub(crate) fn install_packages(steps: &Steps, needs: &[Need]) -> Result<()> {
    if needs.contains(&Need::KernelPrograms) {
        install_rust_sources(steps)?;
    }
    let mut packages: Vec<_> = needs.iter().flat_map(|need| need.packages()).copied().collect();
    packages.sort_unstable();
    packages.dedup();
    debian::install(steps, &packages)
}

/// Lets rustup add the sources from which the current compiler builds the kernel programs, unless a compiler can already, or
/// Debian's packages can provide one.
fn install_rust_sources(steps: &Steps) -> Result<()> {
    let may_use_debian = debian::is_supported() && debian::is_root() && env::var_os("EBPF_RUSTC").is_none();
    if may_use_debian || Compiler::choose().is_ok() || !succeeds(tool("rustup").arg("--version")) {
        return Ok(());
    }
    add_component(steps, "rust-src")
}

fn add_component(steps: &Steps, component: &str) -> Result<()> {
    steps.run(component, Duration::from_secs(5), |log| {
        log.run(tool("rustup").args(["component", "add", component]))
    })
}

/// Installs and builds all tools for these needs. Continues after a failure, so that the error names all
/// missing tools.
pub(crate) fn install(workspace: &Workspace, steps: &Steps, needs: &[Need]) -> Result<()> {
    let mut results = vec![install_packages(steps, needs)];
    for need in needs {
        results.push(match need {
            Need::KernelPrograms => Compiler::choose()
                .and_then(|compiler| linker::find_or_build(workspace, steps, &compiler).map(drop)),
            Need::Cluster => control_plane::program().build(workspace, steps),
            Need::Release(version) => kubernetes::install(workspace, steps, version),
            Need::AnyCluster => kubernetes::install_default(workspace, steps).map(drop),
            Need::Helm => helm::program().build(workspace, steps),
            Need::Databases => csi_driver::program().build(workspace, steps),
            Need::Lint => {
                install_components(steps).and_then(|()| deny::find_or_build(workspace, steps).map(drop))
            }
            Need::AddOns => add_ons::install(workspace, steps),
            Need::PackagedAddOns => add_ons::download(workspace, steps),
            Need::MetalLb => add_ons::install_metallb(workspace, steps),
            Need::Descheduler => add_ons::install_descheduler(workspace, steps),
            Need::AllInOne => add_ons::install_cloudnative_pg(workspace, steps),
            Need::GoClients => go_clients::program().build(workspace, steps),
            Need::Network(network) => networks::install(workspace, steps, *network),
            Need::Mesh
            | Need::Proxies
            | Need::Dockerfile
            | Need::Kubeadm
            | Need::Vagrant
            | Need::Guests
            | Need::Peers => Ok(()),
        });
    }
    let missing: Vec<String> = results
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("\n  {error:#}"))
        .collect();
    if !missing.is_empty() {
        bail!("missing:{}", missing.concat());
    }
    Ok(())
}

/// Installs clippy and rustfmt with rustup.
pub(crate) fn install_components(steps: &Steps) -> Result<()> {
    for (component, subcommand) in [("clippy", "clippy"), ("rustfmt", "fmt")] {
        if succeeds(cargo().args([subcommand, "--version"])) {
            continue;
        }
        if !succeeds(tool("rustup").arg("--version")) {
            bail!("{component} is missing, and there is no rustup to install it");
        }
        add_component(steps, component)?;
    }
    Ok(())
}

/// `cargo xtask setup`.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let steps = workspace.steps()?;
    install(workspace, &steps, &Need::ALL)?;
    steps.print("This machine can build, test and lint now.");
    Ok(())
}
