//! What a fault costs new connections through Services. Each client opens 100 a second, waits for 3 s, and never retries.
//! Scenes with a [`RealClient`] measure open connections instead.

mod batch;
mod census;
pub(crate) mod clients;
mod control_plane;
mod draws;
mod effort;
pub(super) mod go_clients;
pub mod locks;
mod many_gaps;
pub mod outage;
mod tally;
mod workload;

use std::fmt;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use detector_bench::figure;
use detector_core::names::HANDED_OVER;
use jiff::Timestamp;
use rustix::process::Signal;
use serde_json::json;
use xtask_options::scenes::{ConnectionScene, Fault, RealClient, Workload};

pub use self::census::Turnover;
use self::census::{Census, ready_elsewhere};
use self::clients::Clients;
use self::draws::DrawLog;
pub use self::effort::Effort;
use self::effort::Meter;
use self::locks::Rivals;
pub(crate) use self::many_gaps::ManyGaps;
pub use self::tally::Tally;
use super::gap::Gap;
use super::gate::host;
use super::round::{await_idle_proxies, await_recovery, renew_stewards};
use super::timeline::endpoint_returns;
use super::watcher::Change;
use super::{Round, Timeline};
use crate::components::API_SERVER;
use crate::detector::NAMESPACE;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::options::{Options, ProxyMode};
use crate::topology::Host;
use crate::wait::until;

/// Time limit of each wait.
const LIMIT: Duration = Duration::from_secs(180);
/// As long as etcd can need for a new leader.
const API_OUTAGE: Duration = Duration::from_secs(8);
/// Interval at which the other Service of a busy cluster changes.
const BUSY_PERIOD: Duration = Duration::from_millis(400);
/// A flapping node is silent for this time in each second.
const FLAP: Duration = Duration::from_millis(800);
/// The longest wait for a move that a version may never make. Kubernetes itself would notice a death soon after it.
const MOVE_LIMIT: Duration = Duration::from_secs(30);
/// The same with real clients. By then, Kubernetes has noticed the death.
const REAL_LIMIT: Duration = Duration::from_secs(70);
/// A quota is counted anew every five minutes, and a ReplicaSet whose pods were refused waits for up to 1,000 s.
const QUOTA_LIMIT: Duration = Duration::from_mins(30);
/// A leader that cannot renew its Lease has given up after this time.
const LEASE_DURATION: Duration = Duration::from_secs(15);

/// The node through which the clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Clients call its NodePorts, and run in one of its pods and on the host itself.
    Host(Host),
    /// One client calls its NodePorts. That also works if the node is a guest.
    NodePorts(Host),
}

impl Entry {
    const fn host(self) -> Host {
        let (Self::Host(host) | Self::NodePorts(host)) = self;
        host
    }
}

/// What a [`ConnectionScene`] does in a lab that runs.
#[derive(Clone, Debug)]
pub struct Scene {
    /// What the clients call.
    pub workload: Workload,
    /// Whether another Service changes all the time.
    pub is_busy: bool,
    /// Whether the other nodes are cordoned, so that new pods are created and never start.
    pub is_cordoned: bool,
    /// Whether Kubernetes is left alone, so that a death ends when its endpoints are gone.
    pub is_observed: bool,
    /// The fault.
    pub fault: Fault,
    /// The nodes that have it.
    pub victims: Vec<Host>,
    /// The node of the clients.
    pub entry: Entry,
    /// Its real clients.
    pub real: &'static [RealClient],
}

/// What came of one fault. Times are in ms from its start.
#[derive(Debug)]
pub struct Results {
    /// The steps of the failover.
    pub timeline: Timeline,
    /// When the agent of the clients' node logged that it has the addresses of the dead pods.
    pub agent_knows: Option<f64>,
    /// How often an endpoint of a victim became ready again.
    pub endpoint_returns: usize,
    /// The pods that came and went.
    pub turnover: Turnover,
    /// How many pods the workload lacked in the end, without those of the victims.
    pub unreplaced: usize,
    /// The length of a gap.
    pub length: Option<f64>,
    /// The requests of each client, by its name.
    pub clients: Vec<(String, Tally)>,
    /// When each worker lost its lock, if it did.
    pub locks: Vec<(&'static str, Option<f64>)>,
    /// When etcd had a new leader, if it needed one.
    pub election: Option<f64>,
    /// What the death of a full node has cost.
    pub effort: Option<Effort>,
}

/// When a fault happened.
#[derive(Clone, Copy)]
struct Span {
    began: Moment,
    /// From this moment on, a connection counts as new.
    lost: Moment,
    /// The end of a single gap.
    ended: Option<Moment>,
}

impl Span {
    /// A fault without an end.
    const fn lasting(began: Moment) -> Self {
        Self {
            began,
            lost: began,
            ended: None,
        }
    }

    /// Waits for the late effects of a gap.
    fn after(gap: &Gap) -> Result<Self> {
        gap.settle(&[], LIMIT)?;
        Ok(Self {
            began: gap.began,
            lost: gap.began,
            ended: Some(gap.ended),
        })
    }
}

impl fmt::Display for Results {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timeline = &self.timeline;
        for (step, ms) in [
            ("gap", self.length),
            ("verdict", timeline.verdict),
            ("agent knows", self.agent_knows),
            ("endpoints gone", timeline.endpoints_first),
            ("for good", timeline.endpoints),
            ("created", timeline.created),
            ("Ready", timeline.ready),
        ] {
            write!(formatter, "{step} {}, ", figure(ms, 0))?;
        }
        write!(
            formatter,
            "{} pods, {} endpoints returned, {} pods created, {} ended ({} bystanders)",
            timeline.pods,
            self.endpoint_returns,
            self.turnover.created,
            self.turnover.ended,
            self.turnover.bystanders_ended
        )?;
        if let Some(effort) = &self.effort {
            let (requests, cpu) = (effort.requests.values().sum::<usize>(), effort.steward_cpu_ms);
            let handed_over = figure(effort.handed_over, 0);
            write!(
                formatter,
                "; handed over {handed_over}, {requests} requests, steward's CPU {cpu:.0}"
            )?;
        }
        if let Some(ms) = self.election {
            write!(formatter, "; etcd's election {ms:.0}")?;
        }
        for (name, freed) in &self.locks {
            write!(formatter, "; {name} lock freed {}", figure(*freed, 0))?;
        }
        self.clients.iter().try_for_each(|(name, tally)| {
            let (failed, last) = (tally.failed.len(), figure(tally.failed.last().copied(), 0));
            write!(
                formatter,
                "; {name}: {failed} of {} failed (last {last}), {} in flight, {} delayed, recovered {}",
                tally.sent,
                tally.failed_open,
                tally.delayed,
                figure(tally.recovered, 0)
            )
        })
    }
}

impl From<&ConnectionScene> for Scene {
    fn from(row: &ConnectionScene) -> Self {
        Self {
            workload: row.workload,
            is_busy: row.is_busy,
            is_cordoned: row.is_cordoned,
            is_observed: false,
            fault: row.fault,
            victims: row.victims.iter().copied().map(Host).collect(),
            entry: Entry::Host(Host(row.entry)),
            real: row.real,
        }
    }
}

/// The options of a lab for this scene, without a detector.
#[must_use]
pub fn options(row: &ConnectionScene) -> Options {
    let mut options = Options {
        real: row.nodes,
        network: row.network,
        stacked: row.real.contains(&RealClient::Api),
        all_etcd_members: row.all_etcd_members,
        ..Options::unique("connections")
    };
    if row.has_iptables {
        options.proxy.mode = ProxyMode::Iptables;
    }
    options
}

impl Scene {
    /// Whether it has this real client.
    #[must_use]
    pub fn has(&self, client: RealClient) -> bool {
        self.real.contains(&client)
    }

    /// Causes the fault after this pause, while the clients send. They go on until all pods are replaced or have returned, and
    /// kube-proxy has caught up.
    pub fn play(&self, lab: &Lab, pause: Duration) -> Result<Results> {
        let observe = || self.observe(lab, pause, |round| self.cause_fault(lab, round));
        if self.is_busy {
            beside_changing_service(lab, observe)
        } else {
            observe()
        }
    }

    /// The same for a gap that the caller makes, for example as the victim's hypervisor.
    pub fn play_gap(
        &self,
        lab: &Lab,
        pause: Duration,
        make: impl FnOnce() -> Result<Gap>,
    ) -> Result<Results> {
        self.observe(lab, pause, |_| Span::after(&make()?))
    }

    /// Boots the victims, waits until their pods have returned, and starts new stewards.
    pub fn restore(&self, lab: &Lab) -> Result<()> {
        if self.is_cordoned {
            // The new pods stay Pending, so their ReplicaSets delete them as the surplus.
            lab.kubectl(&["cordon", "--selector=kubernetes.io/hostname"])?;
        }
        match self.fault {
            Fault::Gap(_) | Fault::Flapping => {}
            Fault::ScaleUp => self.scale_all(lab, self.workload.replicas())?,
            _ => (self.victim_names().iter()).try_for_each(|victim| lab.heal(victim).map(drop))?,
        }
        if self.is_cordoned || self.fault == Fault::ScaleUp {
            self.await_workload(lab)?;
            lab.kubectl(&["uncordon", "--selector=kubernetes.io/hostname"])?;
        }
        if matches!(self.fault, Fault::CutAfterGaps | Fault::Flapping) {
            // After so many verdicts, these stewards could keep the taint for minutes.
            lab.restart_stewards()?;
        }
        self.await_return(lab)?;
        self.arrange(lab)?;
        renew_stewards(lab)
    }

    fn victim_names(&self) -> Vec<String> {
        self.victims.iter().map(|host| host.name()).collect()
    }

    fn observe(
        &self,
        lab: &Lab,
        pause: Duration,
        cause: impl FnOnce(&Round<'_>) -> Result<Span>,
    ) -> Result<Results> {
        if self.workload == Workload::Packed {
            batch::fill_nodes(lab)?;
        }
        let victims = self.victim_names();
        let census = Census::start(lab, self.workload.namespace(), &victims)?;
        let (round, watcher) = (&census.round, census.round.watcher());
        if self.fault == Fault::CutEtcdLeader {
            lab.move_etcd_leader_to(&host(lab, victims.first().context("no victim")?)?)?;
        }
        for node in lab.state()?.hosts {
            let is_victim = victims.contains(&node.name);
            if (is_victim && self.fault == Fault::ScaleUp) || (!is_victim && self.is_cordoned) {
                lab.kubectl(&["cordon", &node.name])?;
            }
        }
        if self.has(RealClient::Api) {
            // The connections must be able to draw the API server that has just returned.
            await_idle_proxies(watcher)?;
        }
        let mut rivals = if self.has(RealClient::Locks) {
            Rivals::start(lab)?
        } else {
            Rivals::default()
        };
        let clients = Clients::start(lab, self)?;
        let draws = DrawLog::start(lab, self.entry, &self.victims)?;
        await_idle_proxies(watcher)?;
        if self.workload == Workload::PreferClose {
            clients::ensure_one_pod(lab, self.entry)?;
        }
        let is_metered = self.workload.services() > 1 && self.fault == Fault::Cut;
        let meter = is_metered.then(|| Meter::start(lab)).transpose()?;
        sleep(pause);

        let Span { began, lost, ended } = cause(round)?;
        let election = if self.fault == Fault::CutEtcdLeader {
            lab.await_etcd_leader()?;
            Some(Moment::now().ms_since(began))
        } else {
            None
        };
        self.await_outcome(lab, round, began, &mut rivals)?;
        await_idle_proxies(watcher)?;

        let requests = clients.stop()?;
        let effort = meter.map(|meter| meter.stop(lab, began)).transpose()?;
        let timeline = round.read(began, &[])?.timeline;
        let (turnover, changes) = census.stop(&victims, began)?;
        let drawn = draws.map(DrawLog::stop).transpose()?.unwrap_or_default();
        let agent_knows = self.agent_knows(lab, began)?;
        let tally = |requests: &[_]| Tally::new(requests, began, lost, agent_knows, &drawn);
        Ok(Results {
            timeline,
            agent_knows,
            endpoint_returns: endpoint_returns(&victims, began, &changes),
            turnover,
            unreplaced: self.unreplaced(&changes),
            length: ended.map(|at| at.ms_since(began)),
            clients: requests
                .iter()
                .map(|(name, requests)| (name.clone(), tally(requests)))
                .collect(),
            locks: rivals.stop(began)?,
            election,
            effort,
        })
    }

    fn await_outcome(&self, lab: &Lab, round: &Round<'_>, began: Moment, rivals: &mut Rivals) -> Result<()> {
        let (victims, clock) = (self.victim_names(), Instant::now());
        match self.fault {
            Fault::Gap(_) => self.await_return(lab),
            Fault::Flapping | Fault::Outage(_) => Ok(()),
            Fault::CutAfterGaps => until("the pods have moved, or will not", LIMIT, || {
                let has_moved = round.so_far(began).endpoints.is_some()
                    && self.unreplaced(&round.watcher().changes()) == 0;
                Ok(has_moved || clock.elapsed() > MOVE_LIMIT)
            }),
            _ if self.workload == Workload::Quota => {
                until("the quota has admitted all pods", QUOTA_LIMIT, || {
                    Ok(round.so_far(began).ready.is_some())
                })
            }
            _ if !self.real.is_empty() => until("the failover has ended, or will not", LIMIT, || {
                let so_far = round.so_far(began);
                ensure!(so_far.pods > 0, "no pod ran on {victims:?}");
                let has_moved = so_far.endpoints.is_some() && so_far.ready.is_some();
                // New connections are at risk for as long as the Service has the dead API server.
                let is_api_settled = || {
                    clock.elapsed() > LEASE_DURATION
                        && matches!(control_plane::has_all_api_servers(lab), Ok(false))
                };
                let has_ended =
                    has_moved && rivals.have_ended() && (!self.has(RealClient::Api) || is_api_settled());
                Ok(has_ended || clock.elapsed() > REAL_LIMIT)
            }),
            Fault::Cut | Fault::CutWithoutApi | Fault::CutEtcdLeader | Fault::ScaleUp => until(
                "the endpoints are gone, and the new pods are there",
                LIMIT,
                || {
                    let so_far = round.so_far(began);
                    ensure!(so_far.pods > 0, "no pod ran on {victims:?}");
                    let last_step = if self.is_observed {
                        so_far.endpoints
                    } else if self.is_cordoned {
                        so_far.created
                    } else {
                        so_far.ready
                    };
                    Ok(last_step.is_some() && (so_far.endpoints.is_some() || self.fault == Fault::ScaleUp))
                },
            ),
        }
    }

    fn unreplaced(&self, changes: &[Change]) -> usize {
        let ready = ready_elsewhere(changes, &self.victim_names());
        self.workload.pods().saturating_sub(ready)
    }

    fn make_gap(&self, lab: &Lab, length: Duration) -> Result<Gap> {
        Gap::lasting(lab, &self.victims.first().context("no victim")?.name(), length)
    }

    fn cause_fault(&self, lab: &Lab, round: &Round<'_>) -> Result<Span> {
        let cut = match self.fault {
            Fault::Cut | Fault::CutAfterGaps | Fault::CutEtcdLeader => round.cut_power()?,
            Fault::CutWithoutApi => {
                let state = lab.state()?;
                let signal = |signal| state.programs.signal(state.supervisor, API_SERVER, signal);
                ensure!(signal(Signal::STOP)? == 1, "one API server");
                let cut = round.cut_power();
                sleep(API_OUTAGE);
                signal(Signal::CONT).and(cut)?
            }
            Fault::Gap(length) => return Span::after(&self.make_gap(lab, length)?),
            Fault::Outage(_) => bail!("only an outage::Stage plays this scene"),
            Fault::ScaleUp => {
                let began = Moment::now();
                self.scale_all(lab, self.workload.replicas() + 1)?;
                return Ok(Span::lasting(began));
            }
            Fault::Flapping => {
                let (began, clock) = (Moment::now(), Instant::now());
                for second in 1..=MOVE_LIMIT.as_secs() {
                    self.make_gap(lab, FLAP)?;
                    if self.unreplaced(&round.watcher().changes()) == 0 {
                        break;
                    }
                    sleep(Duration::from_secs(second).saturating_sub(clock.elapsed()));
                }
                return Ok(Span::lasting(began));
            }
        };
        let lost = if self.victims.len() == 1 {
            cut.link_down
        } else {
            cut.ended
        };
        Ok(Span {
            began: cut.started,
            lost,
            ended: None,
        })
    }

    fn await_return(&self, lab: &Lab) -> Result<()> {
        for victim in self.victim_names() {
            await_recovery(lab, &victim, LIMIT)?;
        }
        until("all pods are given back", LIMIT, || {
            Ok(lab
                .kubectl(&["get", "pods", "-A", "-l", HANDED_OVER, "-o", "name"])?
                .is_empty())
        })?;
        self.await_workload(lab)
    }

    /// Reads the agent's log. The clock of a guest is not that of the cut.
    fn agent_knows(&self, lab: &Lab, began: Moment) -> Result<Option<f64>> {
        let Entry::Host(host) = self.entry else {
            return Ok(None);
        };
        let mut pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?.into_iter();
        let agent = pods.find(|pod| pod.name.starts_with("agent") && pod.node == Some(host.name()));
        let log = lab.kubectl(&["-n", NAMESPACE, "logs", &agent.context("no agent")?.name])?;
        let lines = log.lines().filter(|line| line.contains("addresses of dead pods"));
        let times = lines.filter_map(|line| {
            line.split([' ', '"'])
                .find_map(|word| word.parse::<Timestamp>().ok())
        });
        Ok(times
            .map(|at| (at.as_nanosecond() - i128::from(began.unix_ns)) as f64 / 1e6)
            .find(|ms| *ms > 0.0))
    }
}

/// Runs `work` while another Service changes all the time. kube-proxy then waits for its `minSyncPeriod` before it removes a pod.
pub fn beside_changing_service<T>(lab: &Lab, work: impl FnOnce() -> Result<T>) -> Result<T> {
    const PATH: &str = "/api/v1/namespaces/kube-public/services/other";
    lab.kubectl(&[
        "-n",
        "kube-public",
        "create",
        "service",
        "clusterip",
        "other",
        "--tcp=81",
    ])?;
    std::thread::scope(|scope| {
        let (stop, stopped) = channel::<()>();
        let changer = scope.spawn(|| {
            lab.with_cluster(move |cluster| {
                for port in (1_000..2_000).cycle() {
                    let patch = json!({"spec": {"ports": [{"port": port}]}});
                    cluster.request("PATCH", PATH, "application/merge-patch+json", &patch)?;
                    if stopped.recv_timeout(BUSY_PERIOD) != Err(RecvTimeoutError::Timeout) {
                        break;
                    }
                }
                cluster.request("DELETE", PATH, "application/json", &json!({}))
            })
        });
        let result = work();
        drop(stop);
        changer
            .join()
            .map_err(|_| anyhow!("the thread that changes a Service panicked"))??;
        result
    })
}
