//! Calls to the API server, and the work that they cause for the controllers.

use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::PodRef;
use detector_k8s::reply::Outcome;

use super::controllers::Work;
use super::slices::SLICE_RECHECK;
use super::{Api, Deletion, MS, set_of};
use detector_k8s::read::Read;

impl Api {
    /// Executes a call at `now`, and returns the answer.
    ///
    /// # Panics
    /// If the call changes a pod that stewards must leave alone.
    pub fn call(&mut self, call: &Call, now: u64) -> Outcome {
        self.check_protection(call);
        let mut forced = None;
        match call {
            Call::Read(Read::Deployment { name, .. }) => self.update_status(name),
            Call::Read(Read::ReplicaSet { name, .. }) => {
                let mut workloads = self.sets.values().map(|set| set.workload);
                if let Some(workload) = workloads.find(|workload| workload.set_name() == *name) {
                    self.update_status(workload.name);
                }
            }
            Call::Read(Read::KubeletLease { node } | Read::Heartbeat { node }) => {
                self.renew_heartbeat(node, now);
            }
            Call::Read(Read::KubeletLeases) => {
                for node in Vec::from_iter(self.kubelets.keys().cloned()) {
                    self.renew_heartbeat(&node, now);
                }
            }
            Call::Read(Read::Attachments { node }) => self.attach_disks(node),
            Call::Force { pod, .. } => forced = self.pod(pod).cloned(),
            _ => {}
        }
        let outcome = self.server.execute(call);
        self.count_request();
        if call.is_write() && matches!(outcome, Outcome::Done(_)) {
            self.count_write(call);
            self.wake_controllers(call, now);
            if let Some(pod) = forced {
                self.handle_forced(&pod, now);
            }
        }
        outcome
    }

    /// An agent that gets no probes writes on its Node that its host is alive.
    pub fn announce_alive(&mut self, name: &str, value: String) {
        self.count_request();
        self.server.update_node(name, |node| node.alive = Some(value));
    }

    /// Checks that no pod is marked that has opted out, and that no volume gets a second writer.
    fn check_protection(&self, call: &Call) {
        match call {
            Call::Mark { pod, .. } => {
                let workload = self.workload(set_of(pod));
                assert!(workload.opt_out.is_none(), "{pod} is marked: {workload:?}");
            }
            Call::Delete { pod, .. }
            | Call::Evict { pod }
            | Call::ChangePod {
                pod,
                change: PodChange::HandOver { .. },
                ..
            } => {
                let workload = self.workload(set_of(pod));
                assert!(workload.may_move(), "{call:?} moves a pod of {workload:?}");
            }
            _ => {}
        }
    }

    /// Schedules what the controllers do when they see an executed write.
    fn wake_controllers(&mut self, call: &Call, now: u64) {
        match call {
            Call::Slice { name, .. } => {
                self.work.push(now + SLICE_RECHECK, Work::Slice(name.clone()));
            }
            Call::Mark { pod, .. } | Call::Restore { pod, .. } => self.handle_foreign_status(pod, now),
            Call::ChangePod { pod, .. } => self.sync_replica_set_soon(pod, now),
            Call::FailPod { pod, .. } => self.check_forced(&self.server.pods[&pod.uid]),
            Call::Delete { pod, .. } | Call::Evict { pod } => {
                let node = self.server.pods[&pod.uid].node.clone();
                self.deletions.push(Deletion {
                    at: now,
                    pod: pod.clone(),
                    alive: self.is_alive(&node),
                    node,
                });
                self.handle_termination(pod, now);
            }
            _ => {}
        }
    }

    /// A steward has written the status of a pod.
    fn handle_foreign_status(&mut self, id: &PodRef, now: u64) {
        let node = self.server.pods[&id.uid].node.clone();
        self.ready_since.insert(id.uid.clone(), now);
        // Other controllers write the status of its ReplicaSet and its Deployment, and its Endpoints.
        self.serve(3, now);
        self.update_slice_soon(id, now);
        self.schedule_status_round(&node, now);
    }

    /// A controller deletes a pod.
    pub(super) fn terminate(&mut self, pod: &PodRef, now: u64) {
        if self
            .server
            .update_pod(&pod.uid, |pod| pod.terminating = true)
            .is_some()
        {
            self.handle_termination(pod, now);
        }
    }

    fn handle_termination(&mut self, pod: &PodRef, now: u64) {
        self.update_slice_soon(pod, now);
        self.sync_replica_set_soon(pod, now);
        self.sync_kubelet_at(pod, now + 2_000 * MS);
        if self.server.pods[&pod.uid].node.is_empty() {
            self.server.remove_pod(&pod.uid);
        }
    }

    /// Lets the kubelet of a pod look at its pods, if it reaches the API server now.
    fn sync_kubelet_at(&mut self, pod: &PodRef, at: u64) {
        let node = &self.server.pods[&pod.uid].node;
        if self.is_alive(node) {
            self.work.push(at, Work::SyncPods(node.clone()));
        }
    }
}
