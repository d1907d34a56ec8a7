//! The leaders of a stacked control plane: where they run, and how they are moved to one node.

use std::fs;
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow, ensure};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::Lab;
use super::etcd::Member;
use crate::api::Cluster;
use crate::components::{CONTROLLER_MANAGER, ETCD, SCHEDULER};
use crate::control::HostState;
use crate::machine::Power;
use crate::processes;
use crate::wait::until;

/// Time limit of each step of a move. The Lease of a dead holder expires after 15 s.
const LIMIT: Duration = Duration::from_secs(90);

/// The nodes of the leaders. A Lease names a dead node until another one takes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaders {
    /// `None` during an election.
    pub etcd: Option<String>,
    /// `None` if its Lease has no holder.
    pub controller_manager: Option<String>,
    /// `None` if its Lease has no holder.
    pub scheduler: Option<String>,
}

impl Leaders {
    /// Whether all three run on this node.
    #[must_use]
    pub fn all_on(&self, node: &str) -> bool {
        [&self.etcd, &self.controller_manager, &self.scheduler]
            .iter()
            .all(|leader| leader.as_deref() == Some(node))
    }
}

impl Lab {
    /// The leaders of a stacked control plane.
    pub fn leaders(&self) -> Result<Leaders> {
        let hosts = self.control_plane()?;
        self.with_cluster(|cluster| {
            let node = |name| anyhow::Ok(holder(&lease(cluster, name)?).map(str::to_owned));
            Ok(Leaders {
                etcd: etcd_leader(&hosts).map(|(host, _)| host.name.clone()),
                controller_manager: node(CONTROLLER_MANAGER)?,
                scheduler: node(SCHEDULER)?,
            })
        })
    }

    /// Makes this node lead etcd, the controller manager and the scheduler. Returns when its controllers work,
    /// and the other nodes are candidates again.
    ///
    /// # Errors
    /// Fails if the node is not a running node of a stacked control plane, or if a leader does not move.
    pub fn move_leaders_to(&self, node: &str) -> Result<()> {
        let hosts = self.control_plane()?;
        let target = hosts.iter().find(|host| host.name == node).with_context(|| {
            let names: Vec<_> = hosts.iter().map(|host| host.name.as_str()).collect();
            format!(
                "{node:?} cannot lead; the control plane runs on: {}",
                names.join(", ")
            )
        })?;
        let take = |name| self.with_cluster(|cluster| self.move_lease(cluster, &hosts, name, target));
        thread::scope(|scope| {
            let scheduler = scope.spawn(|| take(SCHEDULER));
            take(CONTROLLER_MANAGER)?;
            scheduler
                .join()
                .map_err(|_| anyhow!("moving the scheduler panicked"))?
        })?;
        self.with_cluster(await_controllers)?;
        self.move_etcd_leader_to(target)
    }

    /// Makes this node lead etcd.
    pub(crate) fn move_etcd_leader_to(&self, target: &HostState) -> Result<()> {
        let (hosts, node) = (self.control_plane()?, target.name.as_str());
        self.hub()?.enter(|| {
            retry(&format!("{node} leads etcd"), || {
                let (host, leader) = etcd_leader(&hosts).context("etcd has no leader")?;
                if host.name != node {
                    leader.hand_over_to(&Member::at(target.address)?)?;
                }
                Ok(host.name == node)
            })
        })?
    }

    /// Waits until a node that is on leads etcd.
    pub(crate) fn await_etcd_leader(&self) -> Result<()> {
        let hosts = self.control_plane()?;
        self.hub()?
            .enter(|| until("etcd has a leader", LIMIT, || Ok(etcd_leader(&hosts).is_some())))?
    }

    /// The nodes of the control plane that are on.
    fn control_plane(&self) -> Result<Vec<HostState>> {
        let mut hosts = self.state()?.hosts;
        hosts.retain(|host| host.roles.iter().any(|role| role == ETCD));
        ensure!(
            !hosts.is_empty(),
            "this lab elects no leaders: start it with --stacked"
        );
        hosts.retain(|host| host.power == Power::On);
        Ok(hosts)
    }

    /// Stops the other candidates, and releases the Lease, so that only `target` can take it.
    fn move_lease(
        &self,
        cluster: &Cluster,
        hosts: &[HostState],
        name: &str,
        target: &HostState,
    ) -> Result<()> {
        let rivals = hosts.iter().filter(|host| host.name != target.name);
        let rivals: Vec<_> = rivals
            .map(|host| Rival::stop(self, host, name))
            .collect::<Result<_>>()?;
        let before = lease(cluster, name)?;
        retry(&format!("{} holds the Lease {name}", target.name), || {
            let now = lease(cluster, name)?;
            let moved = holds(target, &now);
            if !moved && holder(&now).is_some() {
                release(cluster, name)?;
            }
            Ok(moved)
        })?;
        // A deposed leader would let its controllers work on for ten seconds.
        let deposed = rivals.iter().find(|rival| Some(rival.node) == holder(&before));
        deposed.map_or(Ok(()), Rival::restart)
    }
}

/// A candidate that is stopped until this value is dropped.
struct Rival<'a> {
    lab: &'a Lab,
    node: &'a str,
    component: &'a str,
    process: Pid,
}

impl<'a> Rival<'a> {
    /// Stops the component. If it has just ended, this waits until it runs again.
    fn stop(lab: &'a Lab, host: &'a HostState, component: &'a str) -> Result<Self> {
        let mut found = None;
        until(&format!("{component} runs on {}", host.name), LIMIT, || {
            found = processes::find_program(host.init, component)?;
            Ok(found.is_some())
        })?;
        let rival = Self {
            lab,
            node: &host.name,
            component,
            process: found.context("no process")?,
        };
        kill_process(rival.process, Signal::STOP)?;
        Ok(rival)
    }

    /// Kills the process, and waits until the node's init has started another candidate.
    fn restart(&self) -> Result<()> {
        let before = self.campaigns()?;
        kill_process(self.process, Signal::KILL)?;
        let what = format!("{} on {} is a candidate again", self.component, self.node);
        until(&what, LIMIT, || Ok(self.campaigns()? > before))
    }

    /// How often the component has entered the election. A candidate writes nothing to the API, so only its log tells.
    fn campaigns(&self) -> Result<usize> {
        let log = self
            .lab
            .layout()
            .log(&format!("{}/{}", self.node, self.component));
        let text = String::from_utf8_lossy(&fs::read(log)?).to_lowercase();
        Ok(text.matches("attempting to acquire leader lease").count())
    }
}

impl Drop for Rival<'_> {
    fn drop(&mut self) {
        // This fails after a restart.
        let _ = kill_process(self.process, Signal::CONT);
    }
}

/// Waits like [`until`], but also through errors, which are normal while leaders change. The last one is reported.
fn retry(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let mut last = Ok(false);
    let outcome = until(what, LIMIT, || {
        last = condition();
        Ok(matches!(last, Ok(true)))
    });
    last.with_context(|| format!("not within {LIMIT:?}: {what}"))?;
    outcome
}

fn etcd_leader(hosts: &[HostState]) -> Option<(&HostState, Member)> {
    hosts
        .iter()
        .filter_map(|host| Some((host, Member::at(host.address).ok()?)))
        .find(|(_, member)| member.leads)
}

fn leases(cluster: &Cluster) -> Api<Lease> {
    Api::namespaced(cluster.client(), "kube-system")
}

/// A component's Lease. One that does not exist yet has no holder.
fn lease(cluster: &Cluster, name: &str) -> Result<LeaseSpec> {
    let lease = cluster.run(leases(cluster).get_opt(name))?;
    Ok(lease.and_then(|lease| lease.spec).unwrap_or_default())
}

/// The node in a holder's identity, `HOSTNAME_UUID`.
fn holder(lease: &LeaseSpec) -> Option<&str> {
    Some(lease.holder_identity.as_deref()?.split_once('_')?.0)
}

/// Whether a process of the host's present boot holds the Lease. After a short power cut, it may name a dead one.
fn holds(host: &HostState, lease: &LeaseSpec) -> bool {
    let renewed = lease.renew_time.as_ref().map(|time| SystemTime::from(time.0));
    holder(lease) == Some(&host.name) && renewed > Some(host.booted)
}

fn release(cluster: &Cluster, name: &str) -> Result<()> {
    let patch = Patch::Merge(json!({"spec": {"holderIdentity": ""}}));
    cluster
        .run(leases(cluster).patch(name, &PatchParams::default(), &patch))
        .map(drop)
}

/// Waits until the controller manager restores a service account. A new leader needs seconds to start its controllers.
fn await_controllers(cluster: &Cluster) -> Result<()> {
    let accounts: Api<ServiceAccount> = Api::namespaced(cluster.client(), "kube-public");
    let exists = || Ok(cluster.run(accounts.get_opt("default"))?.is_some());
    retry("the controllers work", exists)?;
    cluster.run(accounts.delete("default", &DeleteParams::default()))?;
    retry("the controllers work", exists)
}
