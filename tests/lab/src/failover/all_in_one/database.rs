//! An instance of CloudNativePG runs on the victim. One client commits from outside, and another beside the primary.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use detector_core::names::{DEAD_TAINT, FAIL_OVER_AFTER, OUT_OF_SERVICE};

use crate::add_on::cloudnative_pg::{self, Instances};
use crate::database::{Engine, GATEWAY, SCHEMA, Writer, query};
use crate::failover::await_alive;
use crate::failover::gap::Gap;
use crate::failover::gate::host;
use crate::failover::production::{SURVIVORS, VICTIM};
use crate::failover::round::await_recovery;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::topology::Host;
use crate::wait::until;

const RECIPE: &str = include_str!("../../../../../deploy/examples/cloudnative-pg.yaml");
const ENGINE: Engine = Engine::Postgres;
/// Time limit for commits to resume.
const LIMIT: Duration = Duration::from_secs(240);
/// No failover follows a cut once the database has been healthy for this time. The operator looks again after 10 s.
const CALM: Duration = Duration::from_secs(12);
/// A primary that cannot renew its Lease has stopped after this time.
const STEP_DOWN: Duration = Duration::from_secs(20);

/// The settings of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settings {
    /// Those of CloudNativePG.
    Default,
    /// Those of the manual.
    Recipe,
    /// The same without our annotation.
    Unannotated,
}

/// What happens to the victim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It loses its power.
    Death,
    /// The same, and the operator runs there.
    DeathWithOperator,
    /// It loses its power, and gets the taint of the proof Off as soon as it has ours.
    ProvenDeath,
    /// It is cut off for so many seconds.
    Cut(u64),
    /// The same while the operator restarts, which then has no open connection to the primary.
    CutWithNewOperator(u64),
}

/// What a fault has cost.
#[derive(Debug)]
pub struct Outcome {
    /// When the first commit from outside was acknowledged that was sent after the fault, in ms.
    pub resumed: f64,
    /// Number of acknowledged commits that the database does not have.
    pub lost: usize,
    /// Whether it has another primary.
    pub has_failed_over: bool,
    /// Whether Kubernetes itself has marked the Node as not ready, and with it the primary's pod.
    pub was_not_ready: bool,
    /// When Kubernetes had the Node's first heartbeat after a cut, in ms from its start.
    pub heartbeat: Option<f64>,
}

/// Starts the operator.
pub fn deploy(lab: &Lab) -> Result<()> {
    lab.move_leaders_to(SURVIVORS[0])?;
    cloudnative_pg::install(lab)
}

/// A running database.
#[derive(Debug)]
pub struct Database<'a> {
    lab: &'a Lab,
    instances: Instances<'a>,
}

impl<'a> Database<'a> {
    /// Replaces the lab's database. A lab can have each of the settings only once.
    pub fn create(lab: &'a Lab, settings: Settings) -> Result<Self> {
        let instances = match settings {
            Settings::Default => Instances::create(lab, "plain", "spec: {}"),
            Settings::Recipe => Instances::create(lab, "recipe", RECIPE),
            Settings::Unannotated => {
                Instances::create(lab, "unannotated", &RECIPE.replace(FAIL_OVER_AFTER, "unused"))
            }
        }?;
        query(lab, ENGINE, SCHEMA)?;
        Ok(Self { lab, instances })
    }

    /// Causes a fault, and waits until the database is healthy again.
    pub fn play(&self, fault: Fault) -> Result<Outcome> {
        let lab = self.lab;
        let operator = if fault == Fault::DeathWithOperator {
            VICTIM
        } else {
            SURVIVORS[0]
        };
        cloudnative_pg::place_operator(lab, operator)?;
        self.instances.await_health()?;
        self.instances.renew_replicas()?;
        self.instances.promote(VICTIM)?;
        self.instances.renew_replicas()?;
        // Stewards wait longer for a node that has been silent before. They store its pauses, and keep the rest in memory.
        lab.detector_cluster(&["forget", VICTIM])?;
        lab.restart_stewards()?;
        await_alive(lab, LIMIT)?;
        let (primary, beside) = (
            self.instances.primary()?,
            Namespace::open(&host(lab, VICTIM)?.network)?,
        );
        let mut outside = Writer::start(lab.client()?, ENGINE, GATEWAY);
        let mut neighbour = Writer::start(beside, ENGINE, Host(3));
        for writer in [&outside, &neighbour] {
            await_commit(writer, Moment::now())?;
        }
        let ready = ready_since(lab)?;
        let (began, heartbeat) = match fault {
            Fault::Cut(seconds) | Fault::CutWithNewOperator(seconds) => {
                let mut last = String::new();
                let gap = Gap::make(lab, VICTIM, |_| {
                    let end = Instant::now() + Duration::from_secs(seconds);
                    if matches!(fault, Fault::CutWithNewOperator(_)) {
                        cloudnative_pg::restart_operator(lab)?;
                    }
                    last = last_heartbeat(lab)?;
                    sleep(end.saturating_duration_since(Instant::now()));
                    Ok(())
                })?;
                // Until then, Kubernetes can still mark the pod.
                until("the Node renews its Lease", LIMIT, || {
                    Ok(last_heartbeat(lab)? != last)
                })?;
                let heartbeat = Moment::now().ms_since(gap.began);
                self.await_calm()?;
                (gap.began, Some(heartbeat))
            }
            Fault::Death | Fault::DeathWithOperator | Fault::ProvenDeath => {
                let cut = lab.cut(VICTIM)?;
                self.await_promotion(fault, &outside, cut.link_down)?;
                neighbour.stop()?;
                lab.heal(VICTIM)?;
                self.instances.await_health()?;
                (cut.link_down, None)
            }
        };
        let resumed = await_commit(&outside, began)?.ms_since(began);
        outside.stop()?;
        neighbour.stop()?;
        await_recovery(lab, VICTIM, LIMIT)?;
        Ok(Outcome {
            resumed,
            lost: outside.lost_rows(lab, ENGINE)? + neighbour.lost_rows(lab, ENGINE)?,
            has_failed_over: self.instances.primary()? != primary,
            was_not_ready: ready_since(lab)? != ready,
            heartbeat,
        })
    }

    /// Cuts the power of a replica's node while it leads etcd, and waits until the database is healthy again. Returns the log of
    /// the primary if that has stopped meanwhile.
    pub fn lose_replica_with_etcd_leader(&self) -> Result<Option<String>> {
        let lab = self.lab;
        cloudnative_pg::place_operator(lab, SURVIVORS[0])?;
        let primary = self.instances.primary()?;
        if lab.kubectl(&["get", "pod", &primary, "-o=jsonpath={.spec.nodeName}"])? == VICTIM {
            self.instances.promote(SURVIVORS[1])?;
        }
        await_alive(lab, LIMIT)?;
        let started = || query(lab, ENGINE, "SELECT pg_postmaster_start_time()");
        let (primary, before) = (self.instances.primary()?, started()?);
        lab.move_etcd_leader_to(&host(lab, VICTIM)?)?;
        lab.cut(VICTIM)?;
        sleep(STEP_DOWN);
        lab.heal(VICTIM)?;
        self.instances.await_health()?;
        if started()? == before {
            return Ok(None);
        }
        let log = lab.kubectl(&["logs", &primary, "--previous", "--tail=20"]);
        Ok(Some(log.unwrap_or_else(|error| format!("{error:#}"))))
    }

    fn await_promotion(&self, fault: Fault, writer: &Writer, since: Moment) -> Result<()> {
        if fault != Fault::ProvenDeath {
            return await_commit(writer, since).map(drop);
        }
        let taints = || {
            self.lab
                .kubectl(&["get", "node", VICTIM, "-o=jsonpath={.spec.taints}"])
        };
        until("the Node has our taint", LIMIT, || {
            Ok(taints()?.contains(DEAD_TAINT))
        })?;
        let taint = |end| {
            self.lab.kubectl(&[
                "taint",
                "node",
                VICTIM,
                &format!("{OUT_OF_SERVICE}:NoSchedule{end}"),
            ])
        };
        taint("")?;
        await_commit(writer, since)?;
        taint("-").map(drop)
    }

    fn await_calm(&self) -> Result<()> {
        let mut since = Instant::now();
        until("the database stays healthy", LIMIT, || {
            if !self.instances.is_healthy()? {
                since = Instant::now();
            }
            Ok(since.elapsed() > CALM)
        })
    }
}

fn last_heartbeat(lab: &Lab) -> Result<String> {
    let field = "-o=jsonpath={.spec.renewTime}";
    lab.kubectl(&["-n", "kube-node-lease", "get", "lease", VICTIM, field])
}

fn ready_since(lab: &Lab) -> Result<String> {
    let field = r#"-o=jsonpath={.status.conditions[?(@.type=="Ready")].lastTransitionTime}"#;
    lab.kubectl(&["get", "node", VICTIM, field])
}

fn await_commit(writer: &Writer, since: Moment) -> Result<Moment> {
    until("a client commits", LIMIT, || {
        Ok(writer.first_commit(since).is_some())
    })?;
    writer.first_commit(since).context("no commit")
}
