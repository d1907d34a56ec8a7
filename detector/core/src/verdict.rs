//! Verdicts, their causes and their evidence, and the reasons for which a steward holds one back.

use serde::{Deserialize, Serialize};

/// The verdict about one member. If several verdicts apply at once, the last one in this order wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verdict {
    /// A quorum of observers has not heard this boot yet.
    Unknown,
    /// A quorum of observers has heard this boot, and nothing is wrong.
    Alive,
    /// The kernel answers, but another part of the host has a problem, see [`Cause`].
    Degraded,
    /// The agent has said goodbye, but the host stays.
    Away,
    /// Some observers hear the host, and some do not. Or a `Dead` is held back, for example by the annotation
    /// `alive`.
    Partial,
    /// The host is heard, but no observer gets an echo.
    Deaf,
    /// The host announced a shutdown or a reboot.
    Leaving,
    /// Able observers lost every probe of at least one window.
    Dead,
}

impl Verdict {
    /// All verdicts, in their order.
    pub const ALL: [Self; 8] = [
        Self::Unknown,
        Self::Alive,
        Self::Degraded,
        Self::Away,
        Self::Partial,
        Self::Deaf,
        Self::Leaving,
        Self::Dead,
    ];

    /// Whether new pods and clients must stay away from such a host.
    #[must_use]
    pub const fn needs_remediation(self) -> bool {
        match self {
            Self::Deaf | Self::Leaving | Self::Dead => true,
            Self::Unknown | Self::Alive | Self::Degraded | Self::Away | Self::Partial => false,
        }
    }
}

/// The facts about one boot of a host that decide its verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VerdictInputs {
    /// A quorum of observers has heard this boot.
    pub(crate) known: bool,
    /// The kernel answers, but another part of the host has a problem.
    pub(crate) degraded: bool,
    /// The agent has said goodbye, but the host stays.
    pub(crate) away: bool,
    /// Some observers do not hear the host, or a `Dead` is held back.
    pub(crate) partial: bool,
    /// The host is heard, but no observer gets an echo.
    pub(crate) deaf: bool,
    /// The host announced a shutdown or a reboot.
    pub(crate) leaving: bool,
    /// The silence meets the rule, and nothing holds the verdict back.
    pub(crate) dead: bool,
    /// A goodbye excuses the silence, as the part that sent the echoes is gone.
    pub(crate) excused: bool,
}

impl VerdictInputs {
    /// The verdict that wins: the last one in the order of [`Verdict`] that applies.
    #[must_use]
    pub(crate) const fn verdict(self) -> Verdict {
        if self.dead && !self.excused {
            Verdict::Dead
        } else if self.leaving {
            Verdict::Leaving
        } else if self.deaf && !self.excused {
            Verdict::Deaf
        } else if self.partial && !self.excused {
            Verdict::Partial
        } else if self.away {
            Verdict::Away
        } else if !self.known {
            Verdict::Unknown
        } else if self.degraded {
            Verdict::Degraded
        } else {
            Verdict::Alive
        }
    }
}

/// A problem of a host whose kernel answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The agent is down: its stamp is stale, or it has not come back from an announced restart.
    Agent,
    /// The kubelet is down, according to the agent.
    Kubelet,
    /// No container runtime runs, according to the agent.
    Runtime,
    /// The kernel refuses something that every pod needs, such as new processes.
    Kernel,
    /// An interface that the host needs has a problem, or nothing serves the network of its pods.
    Network,
    /// Nothing can be written to one of the host's file systems: it is read-only, or its disk hangs.
    Storage,
    /// The file with the host's key was missing when the agent last checked it. Nothing is lost yet, but an
    /// operator should know.
    Key,
    /// The agent runs and the kernel's echoes arrive, but sealed messages from or to the agent do not. A
    /// firewall drops the port. If a verdict is needed later, it may come late, or not at all.
    ControlPath,
    /// The host cannot be told from another one, see [`crate::roster::shared_identity`].
    SharedIdentity,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 9] = [
        Self::Agent,
        Self::Kubelet,
        Self::Runtime,
        Self::Kernel,
        Self::Network,
        Self::Storage,
        Self::Key,
        Self::ControlPath,
        Self::SharedIdentity,
    ];

    const fn bit(self) -> u16 {
        match self {
            Self::Agent => 1,
            Self::Kubelet => 2,
            Self::Key => 4,
            Self::ControlPath => 8,
            Self::Runtime => 16,
            Self::Kernel => 32,
            Self::Network => 64,
            Self::Storage => 128,
            Self::SharedIdentity => 256,
        }
    }

    /// Whether no pod can start on such a host.
    const fn starts_no_pod(self) -> bool {
        match self {
            Self::Agent
            | Self::Kernel
            | Self::Network
            | Self::Storage
            | Self::Key
            | Self::ControlPath
            | Self::SharedIdentity => false,
            Self::Kubelet | Self::Runtime => true,
        }
    }
}

impl std::fmt::Display for Cause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Agent => "the agent is down",
            Self::Kubelet => "the kubelet is down",
            Self::Runtime => "no container runtime runs",
            Self::Kernel => "the kernel refuses new processes",
            Self::Network => {
                "an interface that the host needs has a problem, or nothing serves the network of its pods"
            }
            Self::Storage => "nothing can be written to one of the host's file systems",
            Self::Key => "the file of the host's key was gone",
            Self::ControlPath => {
                "the kernel answers, but the agent cannot be reached: a firewall may drop the mesh port"
            }
            Self::SharedIdentity => {
                "another host uses the same Node or the same address, as after the cloning of a machine"
            }
        })
    }
}

/// The set of causes why a host is `Degraded`. It is serialized as a list.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<Cause>", from = "Vec<Cause>")]
pub struct Causes(u16);

impl Causes {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Returns the set with one more cause.
    #[must_use]
    pub const fn with(self, cause: Cause) -> Self {
        Self(self.0 | cause.bit())
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// The causes in the set, in the order of [`Cause`].
    pub fn iter(self) -> impl Iterator<Item = Cause> {
        Cause::ALL
            .into_iter()
            .filter(move |cause| self.0 & cause.bit() != 0)
    }

    /// Whether no pod can start on the host.
    #[must_use]
    pub fn starts_no_pod(self) -> bool {
        self.iter().any(Cause::starts_no_pod)
    }
}

impl FromIterator<Cause> for Causes {
    fn from_iter<I: IntoIterator<Item = Cause>>(causes: I) -> Self {
        causes.into_iter().fold(Self::NONE, Self::with)
    }
}

impl From<Vec<Cause>> for Causes {
    fn from(causes: Vec<Cause>) -> Self {
        causes.into_iter().collect()
    }
}

impl From<Causes> for Vec<Cause> {
    fn from(causes: Causes) -> Self {
        causes.iter().collect()
    }
}

impl std::fmt::Debug for Causes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The evidence for a verdict of `Dead` or `Partial`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Evidence {
    /// Number of observers of the subject.
    pub observers: usize,
    /// The quorum: more than half of the observers.
    pub quorum: usize,
    /// Number of able observers that lost at least [`crate::profile::MIN_LOSSES`] probes each.
    pub silent: usize,
    /// Number of observers that are not able.
    pub unable: usize,
    /// Number of lost probes that were sent after the last sign of life.
    pub losses: usize,
    /// The window for this subject, in µs. It is longer than that of the profile if the host can stall. 0 in
    /// older records.
    #[serde(default)]
    pub window_us: u64,
    /// Time from the first loss to the last, in µs.
    pub span_us: u64,
    /// Sum of the weights of all losses: Σ losses·ln(1/q̂). Here q̂ is the estimated loss rate of a link.
    pub weight: f64,
    /// Age of the last sign of life when the verdict was given, in µs. None if there was none.
    pub last_echo_us: Option<u64>,
    /// Time from the sending of the first counted loss to the verdict, in µs.
    pub first_loss_us: Option<u64>,
}

/// Why a verdict is on hold, although the evidence allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hold {
    /// More than a third of the members are suspected at once, or degraded at once.
    Storm,
    /// This steward hears less than half of the members.
    Minority,
    /// A tick of this steward was late.
    LateTick,
    /// The member has only one observer, as in a cluster of two. One observer cannot decide.
    TooFewObservers,
    /// A TCP ping to the host was answered. The host may live, and only its mesh port may be closed.
    Answered,
    /// As many Nodes as allowed are in remediation, or tainted. This one waits for a free place.
    Budget,
    /// The Node belongs to the control plane. It only gets an alarm.
    ControlPlane,
    /// The Node has opted out, or another controller works on it.
    OptedOut,
    /// The steward that would act runs on this Node.
    OwnNode,
    /// The ledger cannot be read.
    Ledger,
    /// The host cannot be told from another one.
    SharedIdentity,
}

impl Hold {
    /// All holds.
    pub const ALL: [Self; 11] = [
        Self::Storm,
        Self::Minority,
        Self::LateTick,
        Self::TooFewObservers,
        Self::Answered,
        Self::Budget,
        Self::ControlPlane,
        Self::OptedOut,
        Self::OwnNode,
        Self::Ledger,
        Self::SharedIdentity,
    ];
}

#[cfg(test)]
mod tests {
    use super::{Cause, Causes, Verdict, VerdictInputs};

    #[test]
    fn causes_are_serialized_as_a_list_of_words() {
        let both = Causes::NONE.with(Cause::Kubelet).with(Cause::Agent);
        let text = serde_json::to_string(&both).unwrap();
        assert_eq!(text, r#"["agent","kubelet"]"#);
        assert_eq!(serde_json::from_str::<Causes>(&text).unwrap(), both);
        assert!(serde_json::from_str::<Causes>(r#"["nothing"]"#).is_err());
        assert_eq!(serde_json::to_string(&Causes::NONE).unwrap(), "[]");
    }

    #[test]
    fn no_pod_starts_without_a_kubelet() {
        let starts_no_pod = |cause| Causes::NONE.with(cause).starts_no_pod();
        assert!(starts_no_pod(Cause::Kubelet) && starts_no_pod(Cause::Runtime));
        assert!(!starts_no_pod(Cause::Agent) && !starts_no_pod(Cause::Network));
        assert!(!Causes::NONE.starts_no_pod());
    }

    /// Compares all 256 combinations with the order of [`Verdict`], which defines the precedence.
    #[test]
    fn the_last_applicable_verdict_wins() {
        for bits in 0..256_u32 {
            let bit = |number: u32| bits & (1 << number) != 0;
            let inputs = VerdictInputs {
                known: bit(0),
                degraded: bit(1),
                away: bit(2),
                partial: bit(3),
                leaving: bit(4),
                dead: bit(5),
                excused: bit(6),
                deaf: bit(7),
            };
            let holding = [
                (Verdict::Unknown, true),
                (Verdict::Alive, inputs.known),
                (Verdict::Degraded, inputs.known && inputs.degraded),
                (Verdict::Away, inputs.away),
                (Verdict::Partial, inputs.partial && !inputs.excused),
                (Verdict::Deaf, inputs.deaf && !inputs.excused),
                (Verdict::Leaving, inputs.leaving),
                (Verdict::Dead, inputs.dead && !inputs.excused),
            ];
            let highest = holding
                .iter()
                .filter(|(_, holds)| *holds)
                .map(|(verdict, _)| *verdict)
                .max();
            assert_eq!(Some(inputs.verdict()), highest, "{inputs:?}");
        }
    }
}
