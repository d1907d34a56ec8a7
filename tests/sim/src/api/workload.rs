//! A workload: its controllers, its pods and a Service. All are named after it.

use std::net::IpAddr;

use detector_controller::double::{ApiServer, key};
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{
    self, Deployment, Owner, Pod, PodRef, ReplicaSet, Routing, Tie, Toleration, VolumeSource,
};

use super::DISKS;

/// What controls the pods of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Controller {
    /// A Deployment that allows a new pod beside an old one. Its pods are handed over.
    Deployment,
    /// A Deployment with the strategy `Recreate`. Its pods wait for Kubernetes.
    Recreate,
    /// The same with the annotation `move-early`. Its pods are deleted after the first confirmation.
    MovedEarly,
    /// A ReplicaSet without a Deployment.
    ReplicaSet,
    /// A StatefulSet.
    StatefulSet,
    /// An operator's custom resource.
    CustomResource,
}

impl Controller {
    /// Whether the pods belong to a ReplicaSet. The others get no replacement while the old pod exists.
    pub(super) const fn has_replica_set(self) -> bool {
        !matches!(self, Self::StatefulSet | Self::CustomResource)
    }
}

/// Where a workload has the annotation `remediation: off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptOut {
    /// On each pod.
    Pods,
    /// On its namespace.
    Namespace,
}

/// A volume that each pod of a workload can write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volume {
    /// A claim with `ReadWriteOnce`.
    ExclusiveClaim,
    /// A claim with `ReadWriteMany`.
    SharedClaim,
    /// A network share without a claim, such as `nfs`.
    Share,
}

/// Parameters of a workload.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// Its name. No other workload of the cluster has it.
    pub name: &'static str,
    /// Its namespace.
    pub namespace: &'static str,
    /// Number of wanted pods.
    pub replicas: usize,
    /// Its controller.
    pub controller: Controller,
    /// The hosts that get its first pods, in turn. Empty: all hosts.
    pub hosts: &'static [u32],
    /// Its opt-out.
    pub opt_out: Option<OptOut>,
    /// Its volume.
    pub volume: Option<Volume>,
    /// Whether its pods have the annotation `suspect: never`.
    pub is_never_suspect: bool,
    /// What ties the clients of its Service to their pod.
    pub tie: Option<Tie>,
}

impl Workload {
    /// A stateless Deployment in a namespace with the same name.
    #[must_use]
    pub const fn new(name: &'static str, replicas: usize) -> Self {
        Self {
            name,
            namespace: name,
            replicas,
            controller: Controller::Deployment,
            hosts: &[],
            opt_out: None,
            volume: None,
            is_never_suspect: false,
            tie: None,
        }
    }

    /// Whether a steward may cause a replacement of its pods, while the old ones may still run.
    #[must_use]
    pub const fn may_move(&self) -> bool {
        self.opt_out.is_none()
            && self.controller.has_replica_set()
            && match self.volume {
                None => true,
                // Its pods write to the volume side by side anyway.
                Some(Volume::SharedClaim) => self.replicas > 1,
                Some(Volume::ExclusiveClaim | Volume::Share) => false,
            }
    }

    /// Creates namespace, Service, claim, ReplicaSet and Deployment.
    pub(super) fn create_in(&self, server: &mut ApiServer) {
        let namespace = server.namespaces.entry(self.namespace.to_owned()).or_default();
        namespace.opted_out |= self.opt_out == Some(OptOut::Namespace);
        if self.tie.is_some() {
            let service = ServiceName {
                namespace: self.namespace.to_owned(),
                name: self.name.to_owned(),
            };
            let routing = Routing {
                tie: self.tie,
                ..Routing::default()
            };
            server.services.insert(service, routing);
        }
        let (key, set_key) = (
            key(self.namespace, self.name),
            key(self.namespace, &self.set_name()),
        );
        if self.has_claim() {
            let is_shared = self.volume == Some(Volume::SharedClaim);
            server.claims.insert(key.clone(), is_shared);
            let volume = objects::Volume {
                source: if is_shared {
                    VolumeSource::Other
                } else {
                    VolumeSource::Csi(DISKS.to_owned())
                },
                is_for_one_node: !is_shared,
                ..objects::Volume::default()
            };
            server.volumes.insert(key.clone(), volume);
            server.drivers.insert(DISKS.to_owned());
        }
        if !self.controller.has_replica_set() {
            return;
        }
        let has_deployment = self.controller != Controller::ReplicaSet;
        let set = ReplicaSet {
            uid: self.owner("ReplicaSet").uid,
            owner: has_deployment.then(|| self.owner("Deployment")),
            replicas: self.replicas as u32,
            ..ReplicaSet::default()
        };
        server.replica_sets.insert(set_key, set);
        let deployment = Deployment {
            uid: self.owner("Deployment").uid,
            surges: self.controller == Controller::Deployment,
            moves_early: self.controller == Controller::MovedEarly,
            ..Deployment::default()
        };
        server
            .deployments
            .extend(has_deployment.then_some((key, deployment)));
    }

    /// A new pod. No other pod of the cluster has this number.
    pub(super) fn pod(&self, number: u64) -> Pod {
        let [.., high, low] = number.to_be_bytes();
        Pod {
            id: PodRef {
                namespace: self.namespace.to_owned(),
                name: format!("{}-{number}", self.name),
                uid: format!("pod-{number}"),
            },
            addresses: vec![IpAddr::from([10, 200, high, low])],
            labels: [(objects::TEMPLATE_HASH.to_owned(), self.name.to_owned())].into(),
            owner: Some(self.pod_owner()),
            opted_out: self.opt_out == Some(OptOut::Pods),
            is_never_suspect: self.is_never_suspect,
            claims: Vec::from_iter(self.has_claim().then(|| self.name.to_owned())),
            shared_volume: self.volume == Some(Volume::Share),
            // The API server adds this to each pod.
            tolerations: vec![Toleration {
                key: Some("node.kubernetes.io/unreachable".to_owned()),
                operator: Some("Exists".to_owned()),
                effect: Some("NoExecute".to_owned()),
                toleration_seconds: Some(300),
                value: None,
            }],
            ..Pod::default()
        }
    }

    /// The name of its ReplicaSet. A Deployment appends the hash of its template, for which the workload's name stands.
    pub(super) fn set_name(&self) -> String {
        match self.controller {
            Controller::ReplicaSet => self.name.to_owned(),
            _ => format!("{0}-{0}", self.name),
        }
    }

    const fn has_claim(&self) -> bool {
        matches!(self.volume, Some(Volume::ExclusiveClaim | Volume::SharedClaim))
    }

    fn pod_owner(&self) -> Owner {
        match self.controller {
            Controller::Deployment
            | Controller::Recreate
            | Controller::MovedEarly
            | Controller::ReplicaSet => Owner {
                name: self.set_name(),
                ..self.owner("ReplicaSet")
            },
            Controller::StatefulSet => self.owner("StatefulSet"),
            Controller::CustomResource => Owner {
                api_version: "example.org/v1".to_owned(),
                ..self.owner("Database")
            },
        }
    }

    fn owner(&self, kind: &str) -> Owner {
        Owner {
            api_version: "apps/v1".to_owned(),
            kind: kind.to_owned(),
            name: self.name.to_owned(),
            uid: format!("{kind}-{}", self.name),
        }
    }
}

/// Name of the workload of a pod.
pub(crate) fn set_of(pod: &PodRef) -> &str {
    name_and_number(pod).0
}

/// The number of a pod.
pub(super) fn number_of(pod: &PodRef) -> u64 {
    name_and_number(pod).1.parse().expect("a number")
}

fn name_and_number(pod: &PodRef) -> (&str, &str) {
    pod.name.rsplit_once('-').expect("a pod of a workload")
}
