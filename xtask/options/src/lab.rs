//! Options of `lab`. The cluster continues to run after the command that started it.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::{absolute_path, kubernetes_release};

/// The longest round-trip time between the nodes and the API server.
pub const MAX_API_DELAY_MS: u64 = 1_000;

/// Starts and controls a lab: a real control plane and real nodes in namespaces of this machine.
#[derive(Debug, Args)]
pub struct LabOptions {
    /// Name of the lab, if there are several
    #[arg(long, value_name = "NAME", default_value = "default", global = true)]
    pub lab: String,
    /// The action.
    #[command(subcommand)]
    pub verb: LabVerb,
}

/// An action on a lab.
#[derive(Debug, Subcommand)]
pub enum LabVerb {
    /// Starts a lab. It continues to run
    Up(UpOptions),
    /// Ends a lab and removes all its files
    Down {
        /// Ends all labs of this machine
        #[arg(long)]
        all: bool,
    },
    /// Shows the hosts, their state, and the folders of the logs
    Status {
        /// Prints JSON
        #[arg(long)]
        json: bool,
    },
    /// Cuts the power of a host: disconnects it and stops all its processes at once
    Cut {
        /// For example node-2
        host: String,
    },
    /// Boots a host that was cut, and waits until it is Ready
    Heal {
        /// For example node-2
        host: String,
    },
    /// Stops all processes of a host; its kernel continues
    Pause {
        /// For example node-2
        host: String,
        /// Continues the processes
        #[arg(long)]
        resume: bool,
    },
    /// Kills only the agent of a host
    KillAgent {
        /// For example node-2
        host: String,
    },
    /// Shows which nodes lead etcd, the controller manager and the scheduler (needs `up --stacked`)
    Leaders {
        /// First moves all three leaders to this node, for example node-2
        #[arg(long, value_name = "HOST")]
        move_to: Option<String>,
    },
    /// Changes the round-trip time between the nodes and the API server (needs `up --api-delay`)
    ApiDelay {
        /// The time in ms, 0 to 1000
        #[arg(value_parser = clap::value_parser!(u64).range(..=MAX_API_DELAY_MS))]
        ms: u64,
    },
    /// Runs kubectl as the administrator of the lab
    #[command(disable_help_flag = true)]
    Kubectl {
        /// Arguments of kubectl
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Runs helm as the administrator of the lab
    #[command(disable_help_flag = true)]
    Helm {
        /// Arguments of helm
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Builds the container images into the cache (internal)
    #[command(hide = true)]
    Images,
    /// Runs the process that holds a lab (internal)
    #[command(hide = true)]
    Supervise {
        /// Name of the lab
        name: String,
    },
    /// Runs the first process of a host (internal)
    #[command(hide = true)]
    Init {
        /// File that describes the host
        spec: PathBuf,
    },
    /// Runs the agent of the network bypass on a host (internal)
    #[command(hide = true)]
    Bypass {
        /// File with its settings
        spec: PathBuf,
    },
    /// Holds the threads and sockets of a pod on a large host, until standard input ends (internal)
    #[command(hide = true)]
    Ballast {
        /// Name of the process
        process: String,
    },
    /// Removes the files and cgroups of a lab when standard input ends (internal)
    #[command(hide = true)]
    Sweep {
        /// Name of the lab
        name: String,
        /// The name is that of a mesh
        #[arg(long)]
        mesh: bool,
    },
}

/// Size and programs of a new lab.
#[derive(Debug, Args)]
pub struct UpOptions {
    /// Number of real nodes (kubelet, containerd, kube-proxy, agent), 0 to 30
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=30))]
    pub real: u8,
    /// Number of hollow nodes (kubelets without containers), 0 to 500
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=500))]
    pub hollow: u16,
    /// Number of API servers; with 2, the second one runs on the last real node, behind the same service
    /// address
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    pub api_servers: u8,
    /// Runs etcd, API server, controller manager and scheduler on each of the first three nodes, with leader
    /// election, beside ordinary pods
    #[arg(long, conflicts_with = "api_servers")]
    pub stacked: bool,
    /// Round-trip time between the nodes and the control plane in ms, 0 to 1000
    #[arg(long, value_name = "MS", conflicts_with = "stacked", value_parser = clap::value_parser!(u64).range(..=MAX_API_DELAY_MS))]
    pub api_delay: Option<u64>,
    /// Runs this release of Kubernetes from conda-forge, for example 1.30 or 1.34.3. Without micromamba, mamba or
    /// conda, and with hollow nodes, the lab runs the compiled version
    #[arg(long, value_name = "VERSION", value_parser = kubernetes_release)]
    pub kubernetes: Option<String>,
    /// Path of the detector for agents and stewards; default: the detector of this checkout
    #[arg(long, value_parser = absolute_path)]
    pub detector: Option<PathBuf>,
    /// Starts no agents and stewards
    #[arg(long, conflicts_with = "detector")]
    pub no_detector: bool,
    /// A value of the chart, for example mode=enforce (may be repeated)
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "no_detector")]
    pub set: Vec<String>,
    /// A real add-on that runs as pods (may be repeated)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub with: Vec<AddOn>,
    /// The network between the pods of different nodes
    #[arg(long, value_name = "NAME", default_value = "routes")]
    pub network: Network,
}

/// A network between the pods of different nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Network {
    /// A bridge on each node, and plain routes
    #[default]
    Routes,
    /// Real flannel with VXLAN
    Flannel,
    /// A double of Calico's eBPF mode: its pods bypass nftables, and it translates Services at connect (needs Linux 6.6)
    Bypass,
    /// A double of Cilium in its common mode: the same, but changes of endpoints take up to 500 ms
    BypassAtConnect,
    /// A double of Cilium that translates Services in each packet
    BypassPerPacket,
}

impl Network {
    /// Its word on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Routes => "routes",
            Self::Flannel => "flannel",
            Self::Bypass => "bypass",
            Self::BypassAtConnect => "bypass-at-connect",
            Self::BypassPerPacket => "bypass-per-packet",
        }
    }

    /// Whether the socket of a client has the address of a Service's pod.
    #[must_use]
    pub const fn translates_at_connect(self) -> bool {
        matches!(self, Self::Bypass | Self::BypassAtConnect)
    }
}

/// A program that people run beside the detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AddOn {
    /// An ingress, at port 30088 of each node
    Traefik,
    /// The DNS of the cluster, with two pods
    Coredns,
    /// With the shipped alerts, at port 30090; it needs --set metrics.enabled=true --set metrics.scrapeAnnotations=true
    Prometheus,
    /// The controller of JobSets
    Jobset,
    /// The controller of LeaderWorkerSets
    Leaderworkerset,
    /// The speakers of MetalLB in layer 2, for the addresses 10.99.0.100 to 10.99.0.149
    Metallb,
}

impl AddOn {
    /// Its word on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Traefik => "traefik",
            Self::Coredns => "coredns",
            Self::Prometheus => "prometheus",
            Self::Jobset => "jobset",
            Self::Leaderworkerset => "leaderworkerset",
            Self::Metallb => "metallb",
        }
    }
}
