//! What a fault costs new connections through Services. Each client opens 100 a second, waits for 3 s, and never retries.

mod clients;
mod draws;
mod tally;

use std::fmt;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use detector_bench::figure;
use detector_core::names::HANDED_OVER;
use k8s_openapi::jiff::Timestamp;
use rustix::process::Signal;
use serde_json::json;

use self::clients::Clients;
use self::draws::DrawLog;
pub use self::tally::Tally;
use super::gap::Gap;
use super::round::{await_idle_proxies, await_recovery, renew_stewards};
use super::timeline::endpoint_returns;
use super::{Timeline, Watcher};
use crate::add_on::{self, AddOn};
use crate::components::API_SERVER;
use crate::detector::NAMESPACE;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::pods::incidents;
use crate::topology::Host;
use crate::wait::until;
use crate::workload::{NGINX, NGINX_PODS, NGINX_PORT, deploy_nginx, while_cordoned};

/// Time limit of each wait.
const LIMIT: Duration = Duration::from_secs(180);
/// As long as etcd can need for a new leader.
const API_OUTAGE: Duration = Duration::from_secs(8);
/// Interval at which the other Service of a busy cluster changes.
const BUSY_PERIOD: Duration = Duration::from_millis(400);
/// Number of Deployments on a full node, and of the pods of each.
const SERVICES: u16 = 30;
const REPLICAS: usize = 3;

/// What the clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Six pods of nginx behind one Service.
    SixPods,
    /// 30 Deployments with a Service each, and one pod of each on each of three nodes.
    FullNode,
    /// Two pods of CoreDNS, of which one is on the victim. The six pods run too.
    Dns,
}

/// What happens to the victims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// They lose their power.
    Cut,
    /// The same, while the API server is stopped for 8 s.
    CutWithoutApi,
    /// The network loses the first of them for this time.
    Gap(Duration),
}

/// The node through which the clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Clients call its NodePorts, and run in one of its pods and on the host itself.
    Host(Host),
    /// It has its own kernel, so clients only call its NodePorts.
    Guest(Host),
}

impl Entry {
    const fn host(self) -> Host {
        let (Self::Host(host) | Self::Guest(host)) = self;
        host
    }
}

/// A cluster and its fault.
#[derive(Clone, Copy, Debug)]
pub struct Scene {
    /// What the clients call.
    pub workload: Workload,
    /// Whether another Service changes all the time.
    pub is_busy: bool,
    /// The fault.
    pub fault: Fault,
    /// The nodes that have it.
    pub victims: &'static [Host],
    /// The node of the clients.
    pub entry: Entry,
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
    /// The requests of each client, by its name.
    pub clients: Vec<(&'static str, Tally)>,
}

impl fmt::Display for Results {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timeline = &self.timeline;
        for (step, ms) in [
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
            "{} pods, {} endpoints returned",
            timeline.pods, self.endpoint_returns
        )?;
        self.clients.iter().try_for_each(|(name, tally)| {
            let (failed, last) = (tally.failed.len(), figure(tally.failed.last().copied(), 0));
            write!(
                formatter,
                "; {name}: {failed} of {} failed (last {last}), {} delayed",
                tally.sent, tally.delayed
            )
        })
    }
}

impl Scene {
    /// A node with two of six pods dies in a quiet cluster.
    pub const QUIET: Self = Self {
        workload: Workload::SixPods,
        is_busy: false,
        fault: Fault::Cut,
        victims: &[Host(2)],
        entry: Entry::Host(Host(1)),
    };
    /// The same beside a changing Service.
    pub const BUSY: Self = Self {
        is_busy: true,
        ..Self::QUIET
    };
    /// The same with a pod of CoreDNS.
    pub const DNS: Self = Self {
        workload: Workload::Dns,
        ..Self::BUSY
    };
    /// A node with pods of 30 Services dies.
    pub const FULL: Self = Self {
        workload: Workload::FullNode,
        ..Self::QUIET
    };
    /// The API server fails with the node.
    pub const WITHOUT_API: Self = Self {
        fault: Fault::CutWithoutApi,
        ..Self::QUIET
    };
    /// Two of five nodes die.
    pub const TWO_NODES: Self = Self {
        victims: &[Host(2), Host(3)],
        ..Self::QUIET
    };

    /// No node dies, but the network loses one for this time.
    #[must_use]
    pub const fn gap(length: Duration) -> Self {
        Self {
            fault: Fault::Gap(length),
            ..Self::QUIET
        }
    }

    /// Starts the workload.
    ///
    /// # Errors
    /// Fails if its pods do not become Ready.
    pub fn deploy(&self, lab: &Lab) -> Result<()> {
        match self.workload {
            Workload::SixPods => deploy_nginx(lab, LIMIT)?,
            Workload::Dns => {
                while_cordoned(lab, &[&self.entry.host().name()], || {
                    add_on::install(lab, AddOn::Coredns)
                })?;
                deploy_nginx(lab, LIMIT)?;
            }
            Workload::FullNode => {
                let manifests = (0..SERVICES).map(|number| {
                    NGINX
                        .replace(": nginx", &format!(": web-{number}"))
                        .replace(&NGINX_PORT.to_string(), &(NGINX_PORT + number).to_string())
                        .replace(
                            &format!("replicas: {NGINX_PODS}"),
                            &format!("replicas: {REPLICAS}"),
                        )
                        .replace("cpu: 100m", "cpu: 20m")
                });
                lab.apply(&Vec::from_iter(manifests).join("---\n"))?;
            }
        }
        clients::deploy_pod(lab, self.entry)?;
        self.await_workload(lab)
    }

    /// Causes the fault after this pause, while the clients send. They go on until all pods are replaced or have returned, and
    /// kube-proxy has caught up.
    ///
    /// # Errors
    /// Fails if the lab does, or if that does not happen.
    pub fn play(&self, lab: &Lab, pause: Duration) -> Result<Results> {
        if self.is_busy {
            beside_changing_service(lab, || self.observe(lab, pause))
        } else {
            self.observe(lab, pause)
        }
    }

    /// Boots the victims, waits until their pods have returned, and starts new stewards.
    ///
    /// # Errors
    /// Fails if a node does not recover.
    pub fn restore(&self, lab: &Lab) -> Result<()> {
        if !matches!(self.fault, Fault::Gap(_)) {
            for victim in self.victim_names() {
                lab.heal(&victim)?;
            }
            self.await_return(lab)?;
        }
        if self.workload == Workload::Dns {
            // With one pod on each node, the ReplicaSet has kept the replacement.
            let entry = self.entry.host().name();
            while_cordoned(lab, &[&entry], || {
                let on_entry = format!("--field-selector=spec.nodeName={entry}");
                lab.kubectl(&["-n", self.workload.namespace(), "delete", "pods", &on_entry])?;
                self.await_workload(lab)
            })?;
        }
        renew_stewards(lab)
    }

    fn victim_names(&self) -> Vec<String> {
        self.victims.iter().map(|host| host.name()).collect()
    }

    fn observe(&self, lab: &Lab, pause: Duration) -> Result<Results> {
        let (victims, started) = (self.victim_names(), Moment::now());
        let watcher = Watcher::of_all_apps(lab, self.workload.namespace())?;
        let clients = Clients::start(lab, self.workload, self.entry)?;
        let draws = DrawLog::start(lab, self.entry, self.victims)?;
        await_idle_proxies(&watcher)?;
        sleep(pause);

        let (began, lost) = self.cause_fault(lab)?;
        if let Fault::Gap(_) = self.fault {
            self.await_return(lab)?;
        } else {
            until(
                "the endpoints are gone, and the replacements Ready",
                LIMIT,
                || {
                    let so_far = Timeline::of_group(&victims, began, &[], &watcher.changes(), &[]);
                    ensure!(so_far.pods > 0, "no pod ran on {victims:?}");
                    Ok(so_far.endpoints.is_some() && so_far.ready.is_some())
                },
            )?;
        }
        await_idle_proxies(&watcher)?;

        let (requests, changes) = (clients.stop()?, watcher.stop()?);
        let drawn = draws.map(DrawLog::stop).transpose()?.unwrap_or_default();
        let agent_knows = self.agent_knows(lab, began)?;
        let tally = |requests: &[_]| Tally::new(requests, began, lost, agent_knows, &drawn);
        let records = incidents(lab, &lab.state()?, started)?;
        Ok(Results {
            timeline: Timeline::of_group(&victims, began, &records, &changes, &[]),
            agent_knows,
            endpoint_returns: endpoint_returns(&victims, began, &changes),
            clients: requests
                .iter()
                .map(|(name, requests)| (*name, tally(requests)))
                .collect(),
        })
    }

    /// Returns the start of the fault, and the moment from which a connection counts as new.
    fn cause_fault(&self, lab: &Lab) -> Result<(Moment, Moment)> {
        let victims = self.victim_names();
        let cut = match self.fault {
            Fault::Cut => lab.cut_together(&victims)?,
            Fault::CutWithoutApi => {
                let state = lab.state()?;
                let signal = |signal| state.programs.signal(state.supervisor, API_SERVER, signal);
                ensure!(signal(Signal::STOP)? == 1, "one API server");
                let cut = lab.cut_together(&victims);
                sleep(API_OUTAGE);
                signal(Signal::CONT).and(cut)?
            }
            Fault::Gap(length) => {
                let gap = Gap::make(lab, victims.first().context("no victim")?, |_| {
                    sleep(length);
                    Ok(())
                })?;
                gap.settle(&[], LIMIT)?;
                return Ok((gap.began, gap.began));
            }
        };
        Ok((
            cut.started,
            if victims.len() == 1 {
                cut.link_down
            } else {
                cut.ended
            },
        ))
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

    /// Waits until the workload has exactly its pods, and all are Ready.
    fn await_workload(&self, lab: &Lab) -> Result<()> {
        let wanted = usize::from(self.workload.services()) * self.workload.replicas();
        lab.with_cluster(|cluster| {
            until("all pods are Ready, and none is too many", LIMIT, || {
                let pods = cluster.pods(self.workload.namespace())?;
                Ok(pods.len() == wanted && pods.iter().all(|pod| pod.ready && !pod.leaving))
            })
        })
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

impl Workload {
    const fn namespace(self) -> &'static str {
        match self {
            Self::SixPods | Self::FullNode => "default",
            Self::Dns => "coredns",
        }
    }

    const fn services(self) -> u16 {
        match self {
            Self::SixPods | Self::Dns => 1,
            Self::FullNode => SERVICES,
        }
    }

    /// Number of pods behind each Service.
    const fn replicas(self) -> usize {
        match self {
            Self::SixPods => NGINX_PODS,
            Self::FullNode => REPLICAS,
            Self::Dns => 2,
        }
    }
}

/// Runs `work` while another Service changes all the time. kube-proxy then waits for its `minSyncPeriod` before it removes a pod.
///
/// # Errors
/// Fails if `work` does, or a change.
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
