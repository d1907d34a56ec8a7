//! Whether the replacement of a pod can run on another Node of today.

use crate::know::nodes::Nodes;
use crate::know::verdicts::Verdicts;
use detector_core::identity::MemberId;
use detector_k8s::objects::placement::{HOSTNAME, Placement, admits, domain_keys};
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Node, Pod};

/// Where the replacement of a pod can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// On another Node, which is in the same domain of each hard spread.
    OtherNode,
    /// Only in another domain. Once the old pod is terminating, the spread may forbid that.
    OtherDomain,
    /// On no other Node.
    Nowhere,
    /// A volume could not be read.
    Unknown,
}

/// A dead host, and the other Nodes as this steward knows them.
#[derive(Clone, Copy)]
pub(crate) struct Candidates<'a> {
    subject: MemberId,
    host: &'a Node,
    nodes: &'a Nodes,
    verdicts: &'a Verdicts,
}

impl<'a> Candidates<'a> {
    /// None: the Node of the dead host is not known.
    pub(crate) fn new(subject: MemberId, nodes: &'a Nodes, verdicts: &'a Verdicts) -> Option<Self> {
        Some(Self::beside(nodes.get(subject)?, subject, nodes, verdicts))
    }

    /// The same for a Node that `nodes` may lack.
    pub(crate) const fn beside(
        host: &'a Node,
        subject: MemberId,
        nodes: &'a Nodes,
        verdicts: &'a Verdicts,
    ) -> Self {
        Self {
            subject,
            host,
            nodes,
            verdicts,
        }
    }

    /// Whether the dead host is [reserved](Node::is_reserved) for the control plane.
    pub(crate) fn is_host_reserved(self) -> bool {
        self.host.is_reserved()
    }

    fn others(self) -> impl Iterator<Item = (MemberId, &'a Node)> {
        self.nodes.around(self.subject)
    }

    /// Whether a pod or template allows only the dead host.
    pub(crate) fn is_bound(self, placement: &Placement) -> bool {
        placement.node_name == self.host.name
            || (placement.selectors().iter()).any(|selector| self.selects_only_host(selector))
    }

    /// Whether a selector asks for the dead host by name, so that no new machine would match it either.
    pub(crate) fn selects_only_host(self, selector: &NodeSelector) -> bool {
        let names: Vec<&str> = self
            .host
            .host_names()
            .chain(self.host.labels.get(HOSTNAME))
            .collect();
        // A pool may have the name of one of its hosts.
        selector.asks_for(&names) && !self.others().any(|(_, node)| selector.selects(node))
    }

    /// The other Nodes on which a pod like this one can run if they have room. `volumes`: the node affinity of each of its volumes.
    pub(crate) fn fitting(self, pod: &Pod, volumes: &[&NodeSelector]) -> impl Iterator<Item = &'a Node> {
        let selectors = pod.placement.selectors();
        let fits = move |&(id, node): &(MemberId, &Node)| {
            (selectors.iter().chain(volumes.iter().copied())).all(|selector| selector.selects(node))
                && admits(node, pod)
                && self.starts_pods(id, node)
        };
        self.others().filter(fits).map(|(_, node)| node)
    }

    /// Where the replacement of this pod can run.
    pub(crate) fn fit(self, pod: &Pod, volumes: &[&NodeSelector]) -> Fit {
        let mut fit = Fit::Nowhere;
        for node in self.fitting(pod, volumes) {
            if domain_keys(pod).all(|key| node.labels.get(key) == self.host.labels.get(key)) {
                return Fit::OtherNode;
            }
            fit = Fit::OtherDomain;
        }
        fit
    }

    /// Verdicts count too, because a dead node may have no taint yet.
    fn starts_pods(self, id: MemberId, node: &Node) -> bool {
        let verdicts = self.verdicts;
        !node.is_lost
            && !node.is_not_ready
            && verdicts
                .get(id)
                .is_none_or(|(_, verdict)| !verdict.needs_remediation())
            && verdicts.starts_no_pod(id) != Some(true)
    }
}
