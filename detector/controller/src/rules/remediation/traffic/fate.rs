//! The rule: what becomes of the connections to each address and port of a silent node. It is a function of plain facts.
//!
//! A redraw only shifts load, and ends with the pod's next packet. A reset costs the requests in flight if the node has only
//! paused, and it can free a lock whose holder still runs. So clients go first that have somewhere else to go, and the
//! connections that the pod has opened end only if it cannot run any more, or asks for that. Until then, only single ports end,
//! because a reset for a whole address also answers the packets of its servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::rules::shared::failure::silence::{Shift, Stage};
use detector_core::message::refusal_list::{RefusalScope, RefusedAddress};
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{ConnectionsEnd, FailOver, Tie};

/// The facts that decide for all pods of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SilentNode {
    pub(super) stage: Stage,
    /// The time since the verdict `Dead`.
    pub(super) dead_for: Duration,
    /// Whether this steward may shift its traffic on the word of the watches alone.
    pub(super) may_shift: bool,
    /// Whether the option allows redraws.
    pub(super) redraws: bool,
    /// Whether the ledger allows rejections and resets for its pods.
    pub(super) may_reject: bool,
    /// Whether its silence is known to be more than a gap.
    pub(super) is_confirmed: bool,
    /// Whether any connection may end before its usual time.
    pub(super) allows_early_ends: bool,
    /// Whether the clients that have another server lose their connections.
    pub(super) is_early_end_due: bool,
    /// Whether `move-after` and `end-connections-after` are over.
    pub(super) is_usual_end_due: bool,
    /// Whether Kubernetes has lost the node too.
    pub(super) is_lost: bool,
    /// Whether it has the proof Off, or is fenced on that or on the proof Gate. The proof Storage says nothing about its other pods.
    pub(super) is_stopped: bool,
}

/// A pod of a silent node.
#[derive(Clone, Debug, Default)]
pub(super) struct SilentPod {
    pub(super) namespace: String,
    /// Whether the last list of the node's pods has it, and stewards may touch it.
    pub(super) is_listed: bool,
    /// Whether its namespace is known to allow remediation.
    pub(super) is_open: bool,
    pub(super) annotation: Option<ConnectionsEnd>,
    pub(super) fail_over: FailOver,
    /// Whether the time for that has come.
    pub(super) is_failing_over: bool,
    /// Whether it is [likely to move](crate::decide::moves::is_likely_moved).
    pub(super) is_likely_moved: bool,
    /// Whether the API server has shown its handover.
    pub(super) is_handed_over: bool,
    /// Whether this steward has got it a replacement.
    pub(super) is_replaced: bool,
    pub(super) is_forced: bool,
    /// The TCP ports that it declares.
    pub(super) ports: Vec<u16>,
    pub(super) served: Served,
}

/// The clients of a pod in this silence. An operator that fails over takes it out of its Services.
#[derive(Clone, Debug, Default)]
pub(super) struct Served {
    pub(super) services: BTreeSet<ServiceName>,
    /// Those of them whose last endpoint it was at the verdict.
    pub(super) as_last: BTreeSet<ServiceName>,
    pub(super) ports: BTreeSet<u16>,
    pub(super) tie: Option<Tie>,
    /// The ports of its webhooks, each with the stage at which their connections end. None: it is the last endpoint.
    pub(super) webhooks: BTreeMap<(ServiceName, u16), Option<Stage>>,
    /// Whether one of its Services may have no ready endpoint on another node now.
    pub(super) is_last: bool,
    /// Whether each of `services` has a pod on another node. It is only known while early ends are allowed.
    pub(super) has_alternatives: bool,
    /// The same for `as_last`.
    pub(super) has_failed_over: bool,
}

/// The open connections that end. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ended {
    Nothing,
    /// Those to the ports of its webhooks, as far as they are due. The API server keeps these open, and each write and each
    /// replacement pod would wait in one of them.
    ToWebhooks,
    /// Those to the ports of its Services.
    ToServingPorts,
    /// Those to the ports that it declares, too.
    ToKnownPorts,
    /// All, also those that it has opened. Their servers then free its locks.
    BothWays,
}

/// What becomes of the connections of one address of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fate {
    /// Whether a new one through a Service may get another pod before the address is rejected.
    pub(super) may_redraw: bool,
    /// What is refused at all its ports. None: nothing is.
    scope: Option<RefusalScope>,
    /// The ports beyond that whose open connections end.
    ports: BTreeSet<u16>,
    /// Those of them that belong to webhooks.
    pub(super) webhook_ports: BTreeSet<u16>,
}

impl Fate {
    /// That of a rejected pod whose boot is over, or whose Node is deleted.
    pub(super) fn of_ended(pod: &SilentPod) -> Self {
        Self {
            scope: (pod.annotation != Some(ConnectionsEnd::Never)).then_some(RefusalScope::BothWays),
            ..Self::default()
        }
    }

    /// Its entry in the list `Reject`.
    pub(super) fn rejection(&self, address: IpAddr) -> Option<RefusedAddress> {
        Some(RefusedAddress::whole(address, self.scope?.min(RefusalScope::All)))
    }

    /// Its entries in the list `Reset`.
    pub(super) fn resets(&self, address: IpAddr) -> impl Iterator<Item = RefusedAddress> {
        let both_ways = self.scope.filter(|scope| *scope == RefusalScope::BothWays);
        let whole = both_ways.map(|scope| RefusedAddress::whole(address, scope));
        let to_port = move |&port| RefusedAddress::port(SocketAddr::new(address, port), RefusalScope::All);
        whole.into_iter().chain(self.ports.iter().map(to_port))
    }
}

impl SilentNode {
    /// What becomes of the clients of its API server, if they have another one. None: they are left alone.
    pub(super) fn of_api_server(&self) -> Option<RefusalScope> {
        if !self.may_shift {
            None
        } else if self.is_early_end_due {
            Some(RefusalScope::All)
        } else {
            self.redraws.then_some(RefusalScope::Redraw)
        }
    }

    /// What becomes of the connections of one of its pods.
    pub(super) fn of_pod(&self, pod: &SilentPod) -> Fate {
        let served = &pod.served;
        let mut fate = Fate {
            may_redraw: self.may_shift && self.stage >= Stage::of(Shift::Redraw, served.tie),
            ..Fate::default()
        };
        if !(self.may_reject && pod.is_listed && pod.is_open) {
            return fate;
        }
        let is_rejected = if served.is_last || served.services.is_empty() {
            self.stage == Stage::GivenUp && (self.is_confirmed || !served.is_last)
        } else {
            self.stage >= Stage::of(Shift::Rejection, served.tie)
        };
        let ended = self.ended(pod).min(if is_rejected {
            Ended::BothWays
        } else {
            Ended::ToWebhooks
        });
        fate.scope = is_rejected.then_some(match ended {
            Ended::BothWays => RefusalScope::BothWays,
            Ended::Nothing | Ended::ToWebhooks | Ended::ToServingPorts | Ended::ToKnownPorts => {
                RefusalScope::New
            }
        });
        if (Ended::ToWebhooks..Ended::BothWays).contains(&ended) {
            let is_due = |stage: Option<Stage>| stage.map_or(is_rejected, |stage| self.stage >= stage);
            let due = served.webhooks.iter().filter(|(_, stage)| is_due(**stage));
            fate.webhook_ports = due.map(|((_, port), _)| *port).collect();
            fate.ports.clone_from(&fate.webhook_ports);
        }
        if matches!(ended, Ended::ToServingPorts | Ended::ToKnownPorts) {
            fate.ports.extend(&served.ports);
        }
        if ended == Ended::ToKnownPorts {
            fate.ports.extend(&pod.ports);
        }
        fate
    }

    /// The connections of a rejected pod that end now.
    fn ended(&self, pod: &SilentPod) -> Ended {
        match pod.annotation {
            Some(ConnectionsEnd::Never) => Ended::Nothing,
            Some(ConnectionsEnd::After(time)) if self.dead_for < time || self.stage < Stage::GivenUp => {
                Ended::Nothing
            }
            _ if !self.allows_early_ends => self.usual(pod),
            Some(ConnectionsEnd::After(_)) => Ended::BothWays,
            // An operator asks the pod before it promotes another, and would wait for the answer.
            None if pod.is_failing_over => self.early(pod).max(Ended::ToKnownPorts),
            None => self.usual(pod).max(self.early(pod)),
        }
    }

    /// The connections that end in any silence, as nobody expects the pod back.
    const fn usual(&self, pod: &SilentPod) -> Ended {
        if self.is_usual_end_due && (pod.is_handed_over || pod.is_replaced || self.is_lost) {
            Ended::ToKnownPorts
        } else {
            Ended::ToWebhooks
        }
    }

    /// The connections that end beyond that, if the silence allows early ends.
    const fn early(&self, pod: &SilentPod) -> Ended {
        let is_moved = pod.is_likely_moved || pod.is_handed_over;
        if pod.is_forced || self.is_stopped {
            Ended::BothWays
        } else if (self.is_usual_end_due && pod.served.has_failed_over)
            || (self.is_early_end_due && is_moved && pod.served.has_alternatives)
        {
            Ended::ToServingPorts
        } else {
            Ended::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIES: [Tie; 4] = [Tie::Hostname, Tie::LocalAddress, Tie::Affinity, Tie::Flows];

    /// Everything but its stage speaks for ending all connections.
    fn node(stage: Stage) -> SilentNode {
        SilentNode {
            stage,
            dead_for: Duration::from_mins(1),
            may_shift: true,
            redraws: true,
            may_reject: true,
            is_confirmed: true,
            is_lost: true,
            ..SilentNode::default()
        }
    }

    /// It serves port 80, and a webhook on port 8443 whose connections end at this stage.
    fn pod(tie: Option<Tie>, webhook: Option<Stage>) -> SilentPod {
        SilentPod {
            is_listed: true,
            is_open: true,
            is_handed_over: true,
            served: Served {
                services: [ServiceName::default()].into(),
                ports: [80, 8443].into(),
                tie,
                webhooks: [((ServiceName::default(), 8443), webhook)].into(),
                has_alternatives: true,
                ..Served::default()
            },
            ..SilentPod::default()
        }
    }

    #[test]
    fn tied_clients_keep_their_pod_until_it_is_given_up() {
        for tie in TIES {
            let pod = pod(Some(tie), Some(Stage::GivenUp));
            let untouched = Fate {
                may_redraw: tie < Tie::Affinity,
                ..Fate::default()
            };
            assert_eq!(node(Stage::Verdict).of_pod(&pod), untouched, "{tie:?}");
            assert_eq!(node(Stage::Rejected).of_pod(&pod), untouched, "{tie:?}");
            let fate = node(Stage::GivenUp).of_pod(&pod);
            assert_eq!((fate.may_redraw, fate.scope), (true, Some(RefusalScope::New)));
        }
    }

    #[test]
    fn only_the_port_of_a_webhook_ends_before_the_pod_is_given_up() {
        let mut pod = pod(None, Some(Stage::Verdict));
        for (stage, scope) in [(Stage::Verdict, None), (Stage::Rejected, Some(RefusalScope::New))] {
            let fate = node(stage).of_pod(&pod);
            assert_eq!((fate.scope, fate.ports), (scope, [8443].into()));
        }
        for annotation in [
            ConnectionsEnd::Never,
            ConnectionsEnd::After(Duration::from_secs(1)),
        ] {
            pod.annotation = Some(annotation);
            assert_eq!(node(Stage::Rejected).of_pod(&pod).ports, [].into());
        }
    }

    #[test]
    fn last_endpoint_of_a_webhook_also_waits_for_the_confirmation() {
        let (mut node, mut pod) = (node(Stage::GivenUp), pod(None, None));
        pod.served.is_last = true;
        assert_eq!(node.of_pod(&pod).ports, [8443].into());
        node.is_confirmed = false;
        let fate = node.of_pod(&pod);
        assert_eq!((fate.scope, fate.ports), (None, [].into()));
    }
}
