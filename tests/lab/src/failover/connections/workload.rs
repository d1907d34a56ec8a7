//! The pods that the clients of a scene call, and the nodes on which they run.

use anyhow::Result;
use serde_json::json;

use super::{LIMIT, RealClient, Scene, Workload, batch, clients, control_plane, go_clients, locks};
use crate::add_on::{self, AddOn};
use crate::api::request;
use crate::failover::add_ons::INGRESS;
use crate::lab::Lab;
use crate::topology::Host;
use crate::wait::until;
use crate::workload::{
    NGINX, NGINX_PODS, NGINX_PORT, crowd_nginx, deploy_nginx, nginx_on, remove_pods, scale, while_cordoned,
};

/// How many of the six pods a single victim has.
const ON_VICTIM: usize = 2;

impl Scene {
    /// Starts the workload.
    pub fn deploy(&self, lab: &Lab) -> Result<()> {
        let servers = if self.has(RealClient::Pools) {
            go_clients::import_server(lab)?
        } else {
            NGINX.to_owned()
        };
        match self.workload {
            Workload::SixPods if self.has(RealClient::Pools) => lab.apply(&servers)?,
            Workload::SixPods => deploy_nginx(lab, LIMIT)?,
            Workload::ControlPlaneDns => control_plane::deploy_dns(lab)?,
            Workload::Packed => {
                lab.apply(batch::OBJECTS)?;
                deploy_nginx(lab, LIMIT)?;
            }
            Workload::Quota => {
                deploy_nginx(lab, LIMIT)?;
                self.arrange(lab)?;
                lab.kubectl(&["create", "quota", "seven", "--hard=pods=7"])?;
                lab.kubectl(&["wait", "--for=jsonpath={.status.used.pods}=6", "quota/seven"])?;
            }
            Workload::Traefik => {
                only_on(lab, &[self.entry.host()], || add_on::install(lab, AddOn::Traefik))?;
                lab.apply(INGRESS)?;
                deploy_nginx(lab, LIMIT)?;
                self.arrange(lab)?;
            }
            Workload::PreferClose => {
                let close = NGINX.replace(
                    "type: NodePort",
                    "type: NodePort\n  trafficDistribution: PreferClose",
                );
                lab.apply(&close.replace(&format!("replicas: {NGINX_PODS}"), "replicas: 0"))?;
                self.arrange(lab)?;
            }
            Workload::Dns => {
                while_cordoned(lab, &[&self.entry.host().name()], || {
                    add_on::install(lab, AddOn::Coredns)
                })?;
                deploy_nginx(lab, LIMIT)?;
            }
            Workload::FullNode => {
                lab.apply(&self.copies_of(&servers, self.workload.replicas()))?;
                self.await_workload(lab)?;
            }
            // Its stage has placed it.
            Workload::FourApps => {}
            Workload::CrowdedNode => {
                // A probe each second for 220 pods would take much of this machine.
                lab.apply(&self.copies_of(&servers.replace("periodSeconds: 1", "periodSeconds: 10"), 0))?;
                self.arrange(lab)?;
            }
        }
        clients::deploy_pod(lab, self.entry)?;
        if self.has(RealClient::Locks) {
            locks::deploy(lab)?;
        }
        if !self.real.is_empty() {
            self.arrange(lab)?;
        }
        self.await_workload(lab)
    }

    /// The manifests of a Deployment with so many pods and its Service, once for each Service of the workload.
    pub(super) fn copies_of(&self, manifests: &str, replicas: usize) -> String {
        let cpu = format!("cpu: {}m", 600 / self.workload.services());
        let copies = (0..self.workload.services()).map(|number| {
            manifests
                .replace(": nginx", &format!(": web-{number}"))
                .replace(&NGINX_PORT.to_string(), &(NGINX_PORT + number).to_string())
                .replace(
                    &format!("replicas: {NGINX_PODS}"),
                    &format!("replicas: {replicas}"),
                )
                .replace("cpu: 100m", &cpu)
        });
        Vec::from_iter(copies).join("---\n")
    }

    /// Scales all those Deployments at once. kubectl would send one request after the other.
    pub(super) fn scale_all(&self, lab: &Lab, replicas: usize) -> Result<()> {
        let patch = json!({"spec": {"replicas": replicas}});
        let requests = (0..self.workload.services()).map(|number| {
            let path = format!("/apis/apps/v1/namespaces/default/deployments/web-{number}/scale");
            request("PATCH", &path, "application/merge-patch+json", &patch)
        });
        let requests = requests.collect::<Result<_>>()?;
        lab.with_cluster(|cluster| cluster.request_all(requests, 16))
            .map(drop)
    }

    /// Puts the pods where the scene needs them, so that each round and each version loses as many.
    pub(super) fn arrange(&self, lab: &Lab) -> Result<()> {
        if self.has(RealClient::Api) {
            control_plane::arrange(lab)?;
        }
        if self.has(RealClient::Locks) {
            locks::arrange(lab, &self.victims)?;
        }
        match (self.workload, self.victims.as_slice()) {
            (Workload::ControlPlaneDns, _) => control_plane::crowd_dns(lab, &self.victims)?,
            (Workload::Dns, _) => {
                // With one pod on each node, the ReplicaSet has kept the replacement.
                let entry = self.entry.host().name();
                while_cordoned(lab, &[&entry], || {
                    let on_entry = format!("--field-selector=spec.nodeName={entry}");
                    lab.kubectl(&["-n", self.workload.namespace(), "delete", "pods", &on_entry])?;
                    self.await_workload(lab)
                })?;
            }
            (Workload::FullNode | Workload::CrowdedNode, [victim]) => self.refill(lab, *victim)?,
            (Workload::PreferClose, _) => {
                remove_pods(lab)?;
                only_on(lab, &self.victims, || scale(lab, 1, LIMIT))?;
                only_on(lab, &[Host(2), Host(3)], || {
                    scale(lab, self.workload.replicas(), LIMIT)
                })?;
            }
            (Workload::SixPods | Workload::Packed | Workload::Quota | Workload::Traefik, [victim])
                if nginx_on(lab, &victim.name())?.len() != ON_VICTIM =>
            {
                crowd_nginx(lab, &victim.name(), ON_VICTIM, LIMIT)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Gives the victim a pod of each Service again. After a round in which Kubernetes has lost it too, its pods do not return.
    fn refill(&self, lab: &Lab, victim: Host) -> Result<()> {
        let (services, replicas) = (usize::from(self.workload.services()), self.workload.replicas());
        let pods = lab.with_cluster(|cluster| cluster.pods(self.workload.namespace()))?;
        let on_victim = pods.iter().filter(|pod| pod.node == Some(victim.name()));
        if on_victim.count() == services {
            return Ok(());
        }
        let scale = |replicas| {
            self.scale_all(lab, replicas)?;
            self.await_pods(lab, replicas * services)
        };
        scale(0)?;
        only_on(lab, &[victim], || scale(1))?;
        while_cordoned(lab, &[&victim.name()], || scale(replicas))
    }

    /// Waits until the workload has exactly its pods, and all are Ready.
    pub(super) fn await_workload(&self, lab: &Lab) -> Result<()> {
        self.await_pods(lab, self.workload.pods())
    }

    fn await_pods(&self, lab: &Lab, wanted: usize) -> Result<()> {
        lab.with_cluster(|cluster| {
            until("all pods are Ready, and none is too many", LIMIT, || {
                let pods = cluster.pods(self.workload.namespace())?;
                Ok(pods.len() == wanted && pods.iter().all(|pod| pod.ready && !pod.leaving))
            })
        })
    }
}

/// Runs an action while only these nodes get new pods.
pub(super) fn only_on(lab: &Lab, nodes: &[Host], action: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut others = lab.state()?.hosts;
    others.retain(|host| nodes.iter().all(|node| node.name() != host.name));
    while_cordoned(
        lab,
        &Vec::from_iter(others.iter().map(|host| host.name.as_str())),
        action,
    )
}
