//! Options of `bench`, with one file for each bench.

mod api_server;
mod chaos;
mod cost;
mod detection;
mod echo;
mod failover;
mod large_host;
mod overhead;
mod papers;
mod peers;
mod scale;
pub mod scenes;
mod signals;
mod soak;
mod softirq;
mod stateful;
mod tradeoff;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::absolute_path;

pub use self::api_server::ApiServerOptions;
pub use self::chaos::{ChaosOptions, MaintenanceOptions, Mishap, Operation, PausesOptions};
pub use self::cost::CostOptions;
pub use self::detection::{DetectionOptions, Realtime};
pub use self::echo::{Echo, EchoOptions};
pub use self::failover::FailoverOptions;
pub use self::large_host::LargeHostOptions;
pub use self::overhead::OverheadOptions;
pub use self::papers::PapersOptions;
pub use self::peers::{PeerName, PeersOptions, PeersRow, Setting};
pub use self::scale::ScaleOptions;
pub use self::signals::SignalsOptions;
pub use self::soak::SoakOptions;
pub use self::softirq::SoftirqOptions;
pub use self::stateful::{StatefulOptions, StatefulPart};
pub use self::tradeoff::TradeoffOptions;

/// Runs a bench. It prints a table, and can write the samples as JSON.
#[derive(Debug, Args)]
pub struct BenchOptions {
    /// Path of the detector; default: the optimised detector of this checkout
    #[arg(long, global = true, value_parser = absolute_path)]
    pub detector: Option<PathBuf>,
    /// The bench.
    #[command(subcommand)]
    pub bench: Bench,
}

/// All benches.
#[derive(Debug, Subcommand)]
pub enum Bench {
    /// Memory of a steward, load of a real API server and time to the first write, with thousands of Nodes
    ApiServer(ApiServerOptions),
    /// Random faults, several at once, in a cluster with databases: whether the detector ever does harm
    Chaos(ChaosOptions),
    /// Costs of the kernel programs that read signals, for other work on the host
    Cost(CostOptions),
    /// From a power cut to the verdict of the stewards: agents and three stewards with a static roster
    Detection(DetectionOptions),
    /// Costs and round trips of an echo: at TC, at XDP and by the agent's socket
    Echo(EchoOptions),
    /// From a power cut to Ready replacement pods: in a real cluster, with and without the detector
    Failover(FailoverOptions),
    /// Stalls of CPUs, delay of redraws, and CPU and memory of an agent on a very large host
    LargeHost(LargeHostOptions),
    /// Processor, memory, traffic and system calls of an agent: idle, and while a node is dead
    Overhead(OverheadOptions),
    /// Experiments of published papers, repeated in the simulation
    Papers(PapersOptions),
    /// The detector beside other failure detectors: the same power cuts, in one run
    Peers(PeersOptions),
    /// Time to a verdict and traffic against the size of the cluster: in the simulation
    Scale(ScaleOptions),
    /// From a signal of the kernel to the agent and the stewards
    Signals(SignalsOptions),
    /// Memory, files and kernel objects of agents and stewards over a long time, with load and restarts
    Soak(SoakOptions),
    /// Echoes and verdicts when softirqs wait for busy processors: guests with busy loops and foreign packets
    Softirq(SoftirqOptions),
    /// From a power cut to the next commit of a database on another node, and whether its data is intact
    Stateful(StatefulOptions),
    /// Detection time against mistaken verdicts, beside other failure detectors: one trace of faults for all
    Tradeoff(TradeoffOptions),
}

impl Bench {
    /// Whether the bench needs the control plane of Kubernetes.
    #[must_use]
    pub fn needs_cluster(&self) -> bool {
        matches!(
            self,
            Self::ApiServer(_) | Self::Chaos(_) | Self::Failover(_) | Self::Stateful(_)
        )
    }

    /// Whether the program `guests` runs the bench.
    #[must_use]
    pub fn needs_guests(&self) -> bool {
        match self {
            Self::Failover(failover) => failover.scenes.iter().any(|scene| scene.guest.is_some()),
            other => matches!(other, Self::Cost(_) | Self::Signals(_) | Self::Softirq(_)),
        }
    }

    /// Whether the bench runs other failure detectors.
    #[must_use]
    pub fn needs_peers(&self) -> bool {
        matches!(self, Self::Peers(_) | Self::Tradeoff(_))
    }

    /// Whether the bench is a simulation. It then needs neither labs nor the detector.
    #[must_use]
    pub fn is_simulation(&self) -> bool {
        matches!(self, Self::Papers(_) | Self::Scale(_))
    }
}
