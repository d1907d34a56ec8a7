//! The node of a database fails. The bench repeats these failures, and the tests check each one.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Node;
use rustix::process::{Signal, kill_process};

use super::gap::Gap;
use super::round::{await_alive, await_recovery};
use super::watcher::{ObjectState, Watcher};
use crate::api::{PodState, is_ready};
use crate::components::API_SERVER;
use crate::database::Database;
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::options::{DetectorOptions, Options};
use crate::processes::find_program;
use crate::progress::Progress;
use crate::storage::Driver;
use crate::wait::until;

/// Time limit of each wait.
pub const LIMIT: Duration = Duration::from_secs(90);
/// The taint that tells Kubernetes that a node is off.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Options of a lab with three nodes, network volumes, and the kubelet settings that the manual advises. A detector
/// comes from the chart. It forces pods, and trusts only [`Driver::Revoking`].
#[must_use]
pub fn options(detector: Option<&Path>) -> Options {
    let values = vec![
        "mode=enforce".to_owned(),
        "steward.options.force=on".to_owned(),
        format!("steward.options.force-drivers={}", Driver::Revoking.name()),
    ];
    Options {
        csi_driver: true,
        quick_node_status: true,
        detector: detector.map(|detector| DetectorOptions {
            chart: Some(values),
            ..DetectorOptions::new(detector, "lan", "enforce")
        }),
        ..Options::unique("stateful")
    }
}

/// Power-cycles a host while the API server is down. The server starts again after `meanwhile`.
pub fn reboot_without_api_server(
    lab: &Lab,
    node: &str,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    lab.switch_off(node)?;
    let server = find_program(lab.state()?.supervisor, API_SERVER)?;
    kill_process(server.context("no API server runs")?, Signal::KILL)?;
    lab.switch_on(node)?;
    meanwhile()?;
    lab.revive_control_plane()
}

/// Starts a lab, and waits until its stewards hear all nodes.
pub fn up(options: &Options, launcher: &Launcher) -> Result<Lab> {
    let lab = Lab::up(options, launcher, &mut Progress::terminal())?;
    if options.detector.is_some() {
        await_alive(&lab, LIMIT)?;
    }
    Ok(lab)
}

/// What a Node says about its fence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// The annotation `fenced`: `BOOT/PROOF`.
    pub record: Option<String>,
    /// The value of the taint [`OUT_OF_SERVICE`].
    pub taint: Option<String>,
    /// Whether the condition `FenceWanted` is True.
    pub is_wanted: bool,
    /// Whether the condition `Ready` is True.
    pub is_ready: bool,
}

impl Fence {
    /// Reads a Node.
    pub fn read(lab: &Lab, name: &str) -> Result<Self> {
        Self::wait(lab, name, "the Node exists", |_| true)
    }

    /// Waits until a Node is in a state, which `what` describes.
    pub fn wait(lab: &Lab, name: &str, what: &str, holds: impl Fn(&Self) -> bool + Sync) -> Result<Self> {
        let mut last = None;
        let waited = lab.with_cluster(|cluster| {
            until(what, LIMIT, || {
                let mut nodes = cluster.nodes()?.into_iter();
                last = nodes
                    .find(|node| node.metadata.name.as_deref() == Some(name))
                    .map(Self::of);
                Ok(last.as_ref().is_some_and(&holds))
            })
        });
        waited.with_context(|| format!("{name}: {last:?}"))?;
        last.context("no such Node")
    }

    /// The proof in the record.
    #[must_use]
    pub fn proof(&self) -> Option<&str> {
        Some(self.record.as_ref()?.split_once('/')?.1)
    }

    pub(crate) fn of(node: Node) -> Self {
        let is_ready = is_ready(&node, None);
        let mut annotations = node.metadata.annotations.unwrap_or_default();
        let mut taints = node.spec.and_then(|spec| spec.taints).into_iter().flatten();
        let mut conditions = node
            .status
            .and_then(|status| status.conditions)
            .into_iter()
            .flatten();
        Self {
            record: annotations.remove("node-failure-detector.io/fenced"),
            taint: taints
                .find(|taint| taint.key == OUT_OF_SERVICE)
                .map(|taint| taint.value.unwrap_or_default()),
            is_wanted: conditions.any(|condition| {
                condition.type_ == "node-failure-detector.io/FenceWanted" && condition.status == "True"
            }),
            is_ready,
        }
    }
}

/// Follows a database from the node on which it runs now to another one.
#[derive(Debug)]
pub struct Move<'a> {
    pub(super) lab: &'a Lab,
    pub(super) database: &'a Database<'a>,
    pub(super) old: PodState,
    watcher: Watcher,
    /// The node that it must leave.
    pub victim: String,
}

/// The steps of a [`Move`].
#[derive(Debug, Clone, Copy)]
pub struct Moved {
    /// The old pod was deleted.
    pub forced: Moment,
    /// The new pod was Ready.
    pub ready: Moment,
    /// The client got its first commit from the new pod.
    pub answers: Moment,
}

impl<'a> Move<'a> {
    /// Starts to watch the database's pod, and waits until it commits.
    pub fn watch(lab: &'a Lab, database: &'a Database<'a>) -> Result<Self> {
        let this = Self {
            lab,
            database,
            old: database.pod()?,
            watcher: Watcher::start(lab, database.engine().name())?,
            victim: database.node()?,
        };
        this.await_pod("the watcher sees the pod", |pod| {
            pod.uid == this.old.uid && pod.ready
        })?;
        database.await_commit(Moment::now(), LIMIT)?;
        Ok(this)
    }

    /// Whether the old pod is still the only one, and nobody has deleted it.
    pub fn is_waiting(&self) -> Result<bool> {
        let pod = self.database.pod()?;
        Ok(pod.uid == self.old.uid && !pod.leaving)
    }

    /// Waits until the database commits on another node. The victim has been unreachable since `failed`.
    pub fn finish(&self, failed: Moment) -> Result<Moved> {
        let answers = self.database.await_commit(failed, LIMIT)?;
        ensure!(
            self.database.node()? != self.victim,
            "the database is still on {}",
            self.victim
        );
        Ok(Moved {
            forced: self.await_pod("the old pod is deleted", |pod| {
                pod.uid == self.old.uid && pod.leaving
            })?,
            ready: self.await_pod("a new pod is Ready", |pod| pod.uid != self.old.uid && pod.ready)?,
            answers,
        })
    }

    /// Cuts the victim off, which runs on. After `meanwhile` and the move, its cable comes back. Then this waits until
    /// the victim has written what it can. Returns the start of the gap, too.
    ///
    /// # Errors
    /// Fails if the database does not move, or if the victim keeps its connection to the volume.
    pub fn pull_cable(&self, meanwhile: impl FnOnce() -> Result<()>) -> Result<(Moment, Moved)> {
        let mut moved = None;
        let gap = Gap::make(self.lab, &self.victim, |_| {
            let failed = Moment::now();
            meanwhile()?;
            moved = Some(self.finish(failed)?);
            Ok(())
        })?;
        self.database
            .volume()
            .await_disconnect(self.lab, &self.victim, LIMIT)?;
        Ok((gap.began, moved.context("the database has not moved")?))
    }

    /// The control: pulls the cable, and forces the pod without any proof, as an impatient operator does.
    pub fn force_without_proof(&self) -> Result<()> {
        let taint = format!("{OUT_OF_SERVICE}=guess:NoSchedule");
        let force = || {
            self.lab.kubectl(&["taint", "node", &self.victim, &taint])?;
            let delete = [
                "delete",
                "pod",
                &self.old.name,
                "--force",
                "--grace-period=0",
                "--wait=false",
            ];
            self.lab.kubectl(&delete).map(drop)
        };
        self.pull_cable(force).map(drop)
    }

    /// When the victim got the taint of a commit. None: it has not.
    #[must_use]
    pub fn committed_at(&self) -> Option<Moment> {
        let is_commit = |object: &ObjectState| matches!(object, ObjectState::Node { name, taints, .. } if *name == self.victim && taints.iter().any(|key| key == OUT_OF_SERVICE));
        let mut changes = self.watcher.changes().into_iter();
        changes
            .find(|change| is_commit(&change.object))
            .map(|change| change.at)
    }

    /// The time at which a pod was first in this state.
    fn await_pod(&self, what: &str, holds: impl Fn(&PodState) -> bool) -> Result<Moment> {
        let mut found = None;
        until(what, LIMIT, || {
            let mut changes = self.watcher.changes().into_iter();
            found = changes.find(|change| matches!(&change.object, ObjectState::Pod(pod) if holds(pod)));
            Ok(found.is_some())
        })?;
        Ok(found.context("no such pod")?.at)
    }
}

/// Says that a node is off, as an operator does.
pub fn declare_off(lab: &Lab, node: &str) -> Result<String> {
    lab.kubectl(&["detector", "fence", node, "--yes"])
}

/// Boots a fenced node after a power cut, and waits until the stewards have undone all their writes.
pub fn boot(lab: &Lab, node: &str) -> Result<()> {
    lab.heal(node)?;
    Fence::wait(lab, node, "the fence is lifted", |fence| {
        fence.record.is_none() && fence.taint.is_none() && !fence.is_wanted
    })?;
    await_recovery(lab, node, LIMIT)
}
