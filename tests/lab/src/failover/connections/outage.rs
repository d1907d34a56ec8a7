//! The scenes in which the peers cannot decide, so that the API server is the witness: a large share of a small cluster dies, or
//! only looks dead. The bench repeats them, and the tests play one round of each.

mod findings;
mod partition;
mod placement;

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use detector_core::names;
use xtask_options::scenes::{ConnectionScene, Fault, Outage};

pub use self::findings::{Findings, Harm};
use super::census::Census;
use super::clients::Clients;
use super::effort::audit_events;
use super::{Entry, LIMIT, Scene, Tally, options};
use crate::audit::{is_dry_run, use_of};
use crate::client::Request;
use crate::failover::round::{await_alive, await_idle_proxies, await_recovery, renew_stewards};
use crate::failover::timeline::false_verdicts;
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::options::DetectorOptions;
use crate::progress::Progress;
use crate::topology::{CONTROL_PLANE_ROLE, Host, STEWARDS};
use crate::wait::until;

/// The time between two deaths in turn.
const BETWEEN_DEATHS: Duration = Duration::from_secs(20);
/// How long a death is followed with Kubernetes alone, and at most with stewards that act.
const OBSERVED_LIMIT: Duration = Duration::from_secs(60);
const ENFORCED_LIMIT: Duration = Duration::from_secs(20);
/// How long two halves are apart, and how long the control plane is cut off.
const SPLIT: Duration = Duration::from_secs(30);
const CUT_OFF: Duration = Duration::from_secs(20);
/// After the control plane is back, TCP's back-off can keep its writes from the workers for so long.
const BACK_OFF: Duration = Duration::from_secs(10);

/// A lab that plays one such scene.
#[derive(Debug)]
pub struct Stage {
    lab: Lab,
    scene: Scene,
    outage: Outage,
    nodes: Vec<Host>,
    /// Number of rounds so far.
    played: usize,
}

impl Stage {
    /// Starts the lab and the workload. `is_observed`: the stewards write nothing.
    ///
    /// # Errors
    /// Also fails if the scene has another kind of fault.
    pub fn up(
        row: &ConnectionScene,
        detector: DetectorOptions,
        is_observed: bool,
        launcher: &Launcher,
    ) -> Result<Self> {
        let Fault::Outage(outage) = row.fault else {
            bail!("the scene {} has no outage", row.name);
        };
        let options = options(row).with_detector(detector);
        let mut stage = Self {
            lab: Lab::up(&options, launcher, &mut Progress::terminal())?,
            scene: Scene {
                is_observed,
                ..Scene::from(row)
            },
            outage,
            nodes: options.nodes().collect(),
            played: 0,
        };
        if outage == Outage::ControlPlaneCutOff {
            let (node, label) = (Host(1).name(), format!("{CONTROL_PLANE_ROLE}="));
            stage.lab.kubectl(&["label", "node", &node, &label])?;
            let taint = format!("{CONTROL_PLANE_ROLE}:NoSchedule");
            stage.lab.kubectl(&["taint", "node", &node, &taint])?;
        }
        if !outage.is_death() {
            // Only the target of a request to a NodePort shows its Service.
            stage.scene.entry = Entry::NodePorts(stage.scene.entry.host());
        }
        if stage.nodes.len() > STEWARDS {
            renew_stewards(&stage.lab)?;
            // A steward that has moved would stay in this list for a minute. The new ones add themselves again.
            stage.lab.kubectl(&[
                "-n",
                names::NAMESPACE,
                "delete",
                "configmap",
                "--wait=false",
                names::STEWARDS,
            ])?;
        }
        stage.place_pods()?;
        stage.scene.deploy(&stage.lab)?;
        Ok(stage)
    }

    /// Undoes the last round, and causes the fault after this pause.
    pub fn play(&mut self, pause: Duration) -> Result<Findings> {
        if self.played > 0 && !matches!(self.outage, Outage::Split | Outage::FrozenSplit) {
            self.reset()?;
        }
        self.played += 1;
        let (lab, victims) = (&self.lab, self.scene.victim_names());
        await_alive(lab, LIMIT)?;
        let last = victims.len().saturating_sub(1);
        let (earlier, measured) = victims.split_at(if self.outage == Outage::DeathsInTurn {
            last
        } else {
            0
        });
        let census = Census::start(lab, self.scene.workload.namespace(), measured)?;
        let clients = Clients::start(lab, &self.scene)?;
        await_idle_proxies(census.round.watcher())?;
        sleep(pause);
        if self.outage.is_death() {
            self.play_deaths(earlier, census, clients)
        } else {
            self.play_partition(census, clients)
        }
    }

    /// Ends the lab.
    pub fn down(self) -> Result<()> {
        self.lab.down()
    }

    /// Whether more than half of the nodes have the fault at once.
    fn is_most(&self) -> bool {
        self.outage != Outage::DeathsInTurn && self.scene.victims.len() * 2 > self.nodes.len()
    }

    fn play_deaths(&self, earlier: &[String], census: Census<'_>, clients: Clients) -> Result<Findings> {
        let (round, victims, first) = (&census.round, self.scene.victim_names(), Moment::now());
        for node in earlier {
            self.lab.cut(node)?;
            sleep(BETWEEN_DEATHS);
        }
        let (cut, clock) = (round.cut_power()?, Instant::now());
        let ready = || {
            if self.is_most() {
                let apps = self.scene.workload.services().into();
                findings::each_served(&round.watcher().changes(), apps, &victims, cut.started)
            } else {
                round.so_far(cut.started).ready
            }
        };
        let limit = if self.scene.is_observed {
            OBSERVED_LIMIT
        } else {
            ENFORCED_LIMIT
        };
        until("the pods are Ready, or will not be", LIMIT, || {
            Ok(ready().is_some() || clock.elapsed() > limit)
        })?;
        await_idle_proxies(round.watcher())?;
        let requests = clients.stop()?;
        let (reaction, ready) = (round.read(cut.started, &[])?, ready());
        census.stop(&victims, cut.started)?;
        Ok(Findings::Deaths {
            verdict: reaction.timeline.verdict,
            ready,
            is_most: self.is_most(),
            false_verdicts: false_verdicts(&victims, first, &reaction.records),
            clients: Vec::from_iter(
                (requests.into_iter()).map(|(name, all)| (name, Tally::of_cut(&all, cut.started, cut.ended))),
            ),
        })
    }

    fn play_partition(&self, census: Census<'_>, clients: Clients) -> Result<Findings> {
        let is_cut_off = self.outage == Outage::ControlPlaneCutOff;
        let began = Moment::now();
        self.while_apart(if is_cut_off { CUT_OFF } else { SPLIT })?;
        let ended = Moment::now();
        if is_cut_off {
            sleep(BACK_OFF);
        }
        await_alive(&self.lab, LIMIT)?;
        self.scene.await_return(&self.lab)?;
        await_idle_proxies(census.round.watcher())?;
        let (_, requests) = clients.stop()?.pop().context("no client")?;
        // Without victims, each pod that was there before is a bystander.
        let (turnover, changes) = census.stop(&[], began)?;
        let further = requests.iter().filter(|request| !self.may_fail(request, ended));
        let further: Vec<Request> = further.copied().collect();
        let (most_pods, overloaded_nodes) = findings::load(&changes, began);
        let harm = Harm {
            pod_writes: self.pod_writes(began)?,
            taints: findings::tainted_nodes(&changes, began),
            failed: Tally::of_cut(&requests, began, began).failed.len(),
            failed_further: Tally::of_cut(&further, began, began).failed.len(),
            lost_pods: turnover.bystanders_ended,
            most_pods,
            overloaded_nodes,
        };
        Ok(Findings::Partition(self.outage, harm))
    }

    /// Whether the partition alone can let this request fail, because its Service has a pod on the other side.
    fn may_fail(&self, request: &Request, ended: Moment) -> bool {
        // A lookup of a neighbour that has failed is repeated after a second.
        request.started.ms_since(ended) < 1_000.0 && self.spans_both_sides(request.target.port())
    }

    /// The requests of our accounts that would change a pod, whether the API server has accepted them or not.
    fn pod_writes(&self, since: Moment) -> Result<usize> {
        let events = audit_events(&self.lab, since)?;
        let real = events.iter().filter(|(_, event)| !is_dry_run(event));
        let writes = real.filter_map(|(_, event)| use_of(event)).filter(|(used, _)| {
            used.resource.starts_with("/pods") && !["get", "list", "watch"].contains(&used.verb.as_str())
        });
        Ok(writes.count())
    }

    /// Gives the next round new pods and new stewards, which is faster than waiting for the return of the old pods.
    fn reset(&self) -> Result<()> {
        let (lab, victims) = (&self.lab, self.scene.victim_names());
        let mut progress = Progress::terminal();
        // A steward that moved while the victims return would stay in the roster for a minute. `renew_stewards` uncordons.
        for node in self.nodes.iter().skip(STEWARDS) {
            lab.kubectl(&["cordon", &node.name()])?;
        }
        progress.stage("pods removed", |_| self.remove_workload())?;
        progress.stage("nodes Ready", |_| {
            let dead = victims.iter().filter(|_| self.outage.is_death());
            let boots = dead.map(|node| Ok((node, lab.switch_on(node)?)));
            let boots = boots.collect::<Result<Vec<_>>>()?;
            boots
                .iter()
                .try_for_each(|(node, boot)| lab.await_ready(node, boot))
        })?;
        progress.stage("new stewards hear all nodes", |_| {
            renew_stewards(lab)?;
            await_alive(lab, LIMIT)
        })?;
        progress.stage("pods Ready, and taints gone", |_| {
            self.place_pods()?;
            self.scene.await_workload(lab)?;
            victims
                .iter()
                .try_for_each(|node| await_recovery(lab, node, LIMIT))
        })
    }
}
