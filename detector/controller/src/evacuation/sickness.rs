//! The causes of an evacuation, and the table of their rules.

use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::stores::sick::Sign;
use detector_core::identity::MemberId;
use detector_core::judge::PodSilence;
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
pub(super) struct Rules {
    /// Its word in the option.
    name: &'static str,
    /// The causes of the verdict `Degraded` that show it. Each counts once the agent has waited for it, so stewards add no wait.
    pub(super) signs: &'static [Cause],
    /// Whether the kubelet's Lease must be overdue too. Nobody then overwrites a mark, so no pod needs to be evicted.
    pub(super) is_kubelet_silent: bool,
    /// Whether such a host can still end a pod cleanly.
    pub(super) ends_pods: bool,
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

    pub(super) const fn rules(self) -> Rules {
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

    /// Whether this member has a sign of this cause. A condition of its Node does not count here.
    pub(super) fn is_shown(self, member: MemberId, context: &Context) -> bool {
        let mut causes = context.verdicts.lasting_causes(member).iter();
        causes.any(|cause| self.rules().signs.contains(&cause))
            || context.sick.sign(member, self, context.now).is_some()
    }

    /// The evidence, for people.
    pub(super) fn describe(self, member: MemberId, context: &Context) -> String {
        match context.sick.sign(member, self, context.now) {
            Some((Sign::Drill, _)) => return format!("a drill of the cause {}", self.name()),
            Some((Sign::Loss(count), _)) => {
                return format!(
                    "its observers have lost {} of {} probes",
                    count.lost, count.probes
                );
            }
            Some((Sign::Silence(PodSilence { pod, observers }), _)) => {
                return format!(
                    "{observers} observers cannot reach its pods, such as {pod}, although the node itself can"
                );
            }
            None => {}
        }
        let rules = self.rules();
        let causes = context.verdicts.causes(member).iter();
        let signs = causes.filter(|cause| rules.signs.contains(cause));
        let mut evidence: Vec<String> = signs.map(|cause| cause.to_string()).collect();
        if rules.is_kubelet_silent {
            evidence.push(String::from("the kubelet's Lease is overdue"));
        }
        let condition = context
            .nodes
            .get(member)
            .and_then(|node| node.sick_condition.as_ref());
        if let Some(condition) = condition.filter(|_| self == Self::Condition) {
            evidence.push(format!("{} is {}", condition.name, condition.status));
        }
        evidence.join(", and ")
    }
}
