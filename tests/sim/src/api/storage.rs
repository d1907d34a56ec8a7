//! What a forced move needs of Kubernetes: boot ids, the Leases of the kubelets and attachments. It also checks each forced
//! delete against the truth.

use detector_controller::double::key;
use detector_core::identity::BootId;
use detector_k8s::objects::fence::{BootTaint, Proof};
use detector_k8s::objects::{Attachment, Pod, PodRef};

use super::{Api, Deletion, EPOCH_MS, MS, Volume, set_of};

/// The driver of each [`Volume::ExclusiveClaim`]. Its detach revokes.
pub const DISKS: &str = "disks.example.org";

/// A kubelet renews its Lease at this interval.
const RENEWAL: u64 = 10_000 * MS;

impl Api {
    /// Notes the boot that a host runs. Its kubelet reports it before it starts a pod.
    pub fn set_boot(&mut self, node: &str, boot: BootId) {
        if let Some(kubelet) = self.kubelets.get_mut(node) {
            kubelet.boot = boot;
        }
    }

    pub(super) fn report_boot(&mut self, name: &str) {
        let boot = Some(self.kubelets[name].boot);
        if self.server.nodes[name].boot != boot {
            self.server.update_node(name, |node| node.boot = boot);
        }
    }

    /// Lets all Nodes show their first boot.
    pub fn report_boots(&mut self) {
        for (name, node) in &mut self.server.nodes {
            node.boot = Some(self.kubelets[name].boot);
        }
    }

    /// An operator says that the boot which the Node shows has ended.
    pub fn fence(&mut self, name: &str) {
        self.server.update_node(name, |node| {
            let word = node.boot.map(|boot| BootTaint::Operator(boot).taint());
            node.taints
                .extend(word.filter(|word| !node.taints.contains(word)));
        });
    }

    /// All forced deletes by stewards.
    #[must_use]
    pub fn forced(&self) -> &[Deletion] {
        &self.forced
    }

    /// Notes that the API server takes no renewals from now on, or takes them again.
    pub fn set_down(&mut self, is_down: bool, now: u64) {
        match self.outages.last_mut().filter(|outage| outage.end == u64::MAX) {
            Some(outage) if !is_down => outage.end = now,
            None if is_down => self.outages.push(now..u64::MAX),
            _ => {}
        }
    }

    /// For how long this kubelet has not reached the API server.
    #[must_use]
    pub fn kubelet_silence(&self, node: &str, now: u64) -> u64 {
        let cut_since = self.kubelets.get(node).and_then(|kubelet| kubelet.cut_since);
        cut_since.map_or(0, |since| now.saturating_sub(since))
    }

    /// Brings the Lease of a kubelet up to date.
    pub(super) fn renew_heartbeat(&mut self, node: &str, now: u64) {
        let kubelet = &self.kubelets[node];
        let heard_at = kubelet.cut_since.unwrap_or(now);
        let mut renewed_at = heard_at.saturating_sub((heard_at + kubelet.phase) % RENEWAL);
        // A kubelet whose renewal has failed tries again after a period.
        while renewed_at > 0 && self.outages.iter().any(|outage| outage.contains(&renewed_at)) {
            renewed_at = renewed_at.saturating_sub(RENEWAL);
        }
        self.server
            .heartbeats
            .insert(node.to_owned(), EPOCH_MS + renewed_at / MS);
    }

    /// Attaches the disks of the pods on a node.
    pub(super) fn attach_disks(&mut self, node: &str) {
        let pods = self.pods().filter(|pod| pod.node == node && self.has_disk(pod));
        let attachments = pods.map(|pod| Attachment {
            volume: key(&pod.id.namespace, set_of(&pod.id)),
            is_ending: false,
        });
        let attachments = attachments.collect();
        self.server.attachments.insert(node.to_owned(), attachments);
    }

    fn has_disk(&self, pod: &Pod) -> bool {
        self.workload(set_of(&pod.id)).volume == Some(Volume::ExclusiveClaim)
    }

    /// Checks the forced delete of a pod that had this state, or the write of its phase `Failed`.
    ///
    /// # Panics
    /// If the pod runs, and something else than a fence of its disk keeps its successor from harm.
    pub(super) fn check_forced(&self, pod: &Pod) {
        let (node, kubelet) = (&self.server.nodes[&pod.node], &self.kubelets[&pod.node]);
        let fence = node.fence.expect("only pods of a fenced Node are forced");
        let workload = *self.workload(set_of(&pod.id));
        let is_covered = fence.proof == Proof::Storage && (self.has_disk(pod) || workload.may_move());
        assert!(
            !kubelet.running.contains_key(&pod.id.uid) || (is_covered && kubelet.boot == fence.boot),
            "{} runs in boot {}, and is forced on {fence}",
            pod.id,
            kubelet.boot
        );
    }

    /// Handles the forced delete of a pod that had this state.
    pub(super) fn handle_forced(&mut self, pod: &Pod, now: u64) {
        self.check_forced(pod);
        self.forced.push(Deletion {
            at: now,
            pod: pod.id.clone(),
            node: pod.node.clone(),
            alive: self.is_alive(&pod.node),
        });
        self.replace_forced(&pod.id, now);
    }

    fn replace_forced(&mut self, pod: &PodRef, now: u64) {
        let set = set_of(pod);
        self.update_slice_soon(pod, now);
        if self.workload(set).controller.has_replica_set() {
            self.sync_replica_set(set, now);
        } else {
            self.start_creation(set, 1, now);
        }
    }
}
