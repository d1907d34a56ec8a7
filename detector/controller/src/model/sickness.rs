//! The causes of an evacuation, what each one needs, and the reasons to stop.

use serde::{Deserialize, Serialize};

use detector_core::verdict::Cause;

/// A cause of an evacuation. If a node has several, the first in this order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sickness {
    /// The host is frozen, or its kubelet is down.
    Kubelet,
    /// The container runtime is gone, or can start no container.
    Runtime,
    /// No process can start.
    Kernel,
    /// A file system is read-only, or a disk hangs.
    Storage,
    /// An interface is down, or nothing serves the network of the pods.
    Network,
    /// The link loses packets.
    Link,
    /// Other nodes cannot reach its pods.
    Pods,
    /// The Node has a condition that the option names.
    Condition,
}

/// What a cause needs, and what it allows.
pub(crate) struct Rules {
    /// Its word in the option.
    name: &'static str,
    /// The causes of the verdict `Degraded` that show it. Each counts once the agent has waited for it, so stewards add no wait.
    pub(crate) signs: &'static [Cause],
    /// Whether the kubelet's Lease must be overdue too. Nobody then overwrites a mark, so no pod needs to be evicted.
    pub(crate) is_kubelet_silent: bool,
    /// Whether such a host can still end a pod cleanly.
    pub(crate) ends_pods: bool,
}

impl Sickness {
    /// The causes that the word `all` lists. A condition must be named.
    pub const BUILT_IN: [Self; 7] = [
        Self::Kubelet,
        Self::Runtime,
        Self::Kernel,
        Self::Storage,
        Self::Network,
        Self::Link,
        Self::Pods,
    ];

    /// All causes.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::BUILT_IN.into_iter().chain([Self::Condition])
    }

    /// Its word in the option and in records.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.rules().name
    }

    pub(crate) const fn rules(self) -> Rules {
        let (name, signs, is_kubelet_silent, ends_pods): (_, &[Cause], _, _) = match self {
            Self::Kubelet => ("kubelet", &[Cause::Agent, Cause::Kubelet], true, false),
            Self::Runtime => ("runtime", &[Cause::Runtime], false, false),
            Self::Kernel => ("kernel", &[Cause::Kernel], false, false),
            Self::Storage => ("storage", &[Cause::Storage], false, false),
            Self::Network => ("network", &[Cause::Network], false, true),
            Self::Link => ("link", &[], false, true),
            Self::Pods => ("pods", &[], false, true),
            Self::Condition => ("condition", &[], false, true),
        };
        Rules {
            name,
            signs,
            is_kubelet_silent,
            ends_pods,
        }
    }
}

/// Why no pod of a sick node is moved now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// The Node has opted out, is protected, or is being removed.
    LeftAlone,
    /// A second node shows the same cause.
    SameCause,
    /// This node turned sick after it got evacuated pods, or a node that got its pods has failed.
    Spreading,
    /// More than a third of the members are silent.
    Outage,
    /// Only in records that were stored before 0.6.0: an older steward would have undone the evacuation.
    OlderSteward,
    /// Another node is being evacuated.
    Turn,
    /// As many nodes as allowed have the taint `degraded`.
    Budget,
}

impl Stop {
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::LeftAlone => "it has opted out, is protected, or is being removed",
            Self::SameCause => "a second node shows the same cause, so the cause may not be the node",
            Self::Spreading => "a node has failed after it got evacuated pods, so these may be the cause",
            Self::Outage => "more than a third of the nodes are silent",
            Self::OlderSteward => "a steward of an older version is still running",
            Self::Turn => "another node is being evacuated",
            Self::Budget => "the maximum number of nodes has the taint degraded",
        }
    }
}
