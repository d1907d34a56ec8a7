//! The death of a node beside real add-ons. It runs a pod of three gangs, two pods behind Traefik, and one of two pods of CoreDNS.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::round::{Round, await_alive, await_recovery};
use super::sickness::init;
use crate::add_on::{self, AddOn, DNS_PORT, TRAEFIK_PORT};
use crate::client::{self, Client, ErrorWindow, Query};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::options::{DetectorOptions, Options};
use crate::processes;
use crate::topology::Host;
use crate::wait::until;
use crate::workload::{NGINX_PODS, crowd_nginx, deploy_nginx, while_cordoned};

/// The add-ons that this needs.
pub const ADD_ONS: [AddOn; 4] = [
    AddOn::Traefik,
    AddOn::Coredns,
    AddOn::Jobset,
    AddOn::Leaderworkerset,
];

/// The labels `run` of the gangs.
pub const RUNS: [&str; 3] = ["job", "jobset", "leaderworkerset"];

/// The manifest of the gangs prefers this node.
const VICTIM: Host = Host(4);
const GANGS: &str = include_str!("../../manifests/gangs.yaml");
const NAMESPACE: &str = "gangs";
const RANKS: usize = 2;

pub(crate) const INGRESS: &str = "
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: nginx},
 spec: {rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: nginx, port: {number: 80}}}}]}}]}}";

/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);
/// The interval at which the pods of the gangs are listed. Their times are late by up to this.
const POLL: Duration = Duration::from_millis(50);
/// Clients send for at most this time after a cut, and each request waits as long for its answer.
const CLIENT_TIME: Duration = Duration::from_secs(70);
/// They send for at least this time, which includes the reset of the open connections.
const SHORTEST_CLIENT_TIME: Duration = Duration::from_secs(15);

/// What came of the loss of one pod of a gang, in ms from the fault. None: it did not happen within the limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct GangTimes {
    /// The pod had the phase `Failed`, was gone, or had restarted its container.
    pub failed_ms: Option<f64>,
    /// All pods of the gang were Ready again.
    pub running_ms: Option<f64>,
}

impl GangTimes {
    /// The time from the first to the second.
    #[must_use]
    pub fn restart_ms(&self) -> Option<f64> {
        Some(self.running_ms? - self.failed_ms?)
    }
}

/// What came of one power cut.
#[derive(Debug)]
pub struct CutResults {
    /// See [`super::Timeline::false_verdicts`].
    pub false_verdicts: usize,
    /// By the names in [`RUNS`].
    pub gangs: BTreeMap<&'static str, GangTimes>,
    /// The requests through Traefik that had no good answer within [`client::LIMIT`].
    pub ingress: ErrorWindow,
    /// Those of them that got an error or no answer. The others were only answered late.
    pub ingress_errors: ErrorWindow,
    /// When the last of them had an answer of any kind, in ms from the cut.
    pub last_answer_ms: f64,
    /// The lookups that had no answer within [`client::LIMIT`].
    pub lookups: ErrorWindow,
}

/// The name of the node that dies.
#[must_use]
pub fn victim() -> String {
    VICTIM.name()
}

/// Options of a lab with four nodes whose stewards release pods.
#[must_use]
pub fn options(detector: &Path, profile: &str) -> Options {
    let values = [
        "mode=enforce",
        "steward.options.release-pods=on",
        &format!("options.profile={profile}"),
    ];
    Options {
        real: VICTIM.0,
        detector: Some(DetectorOptions {
            chart: Some(values.map(str::to_owned).into()),
            ..DetectorOptions::new(detector, profile, "enforce")
        }),
        ..Options::unique("add-ons")
    }
}

/// Starts nginx, and the add-ons on the nodes that live.
pub fn install(lab: &Lab) -> Result<()> {
    while_cordoned(lab, &[&VICTIM.name()], || {
        ADD_ONS.iter().try_for_each(|one| add_on::install(lab, *one))
    })?;
    deploy_nginx(lab, LIMIT)?;
    lab.kubectl(&["create", "namespace", NAMESPACE])?;
    lab.apply(INGRESS)
}

/// A pod of a gang.
#[derive(Debug)]
struct Rank {
    run: String,
    uid: String,
    is_on_victim: bool,
    is_ready: bool,
    has_failed: bool,
}

fn ranks(lab_pods: &Value) -> Vec<Rank> {
    let rank = |pod: &Value| {
        let text = |pointer| pod.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let conditions = pod.pointer("/status/conditions").and_then(Value::as_array);
        let is_ready = |condition: &Value| condition["type"] == "Ready" && condition["status"] == "True";
        let restarts = pod
            .pointer("/status/containerStatuses/0/restartCount")
            .and_then(Value::as_u64);
        Rank {
            run: text("/metadata/labels/run").to_owned(),
            uid: text("/metadata/uid").to_owned(),
            is_on_victim: text("/spec/nodeName") == VICTIM.name(),
            is_ready: conditions.into_iter().flatten().any(is_ready)
                && text("/metadata/deletionTimestamp").is_empty(),
            has_failed: text("/status/phase") == "Failed" || restarts > Some(0),
        }
    };
    let items = lab_pods.get("items").and_then(Value::as_array);
    items.into_iter().flatten().map(rank).collect()
}

/// Lists the pods of the gangs again and again, until `is_done` holds for them.
fn follow(lab: &Lab, mut is_done: impl FnMut(Vec<Rank>) -> Result<bool> + Send) -> Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    lab.with_cluster(|cluster| {
        while !is_done(ranks(&cluster.request(
            "GET",
            &path,
            "application/json",
            &Value::Null,
        )?))? {
            std::thread::sleep(POLL);
        }
        Ok(())
    })
}

fn has_passed(limit: Duration, since: Moment) -> bool {
    Moment::now().ms_since(since) >= limit.as_secs_f64() * 1e3
}

/// Starts the gangs anew, because a Job waits twice as long after each failure. Returns the UIDs of their pods on the victim.
fn start_gangs(lab: &Lab) -> Result<BTreeMap<String, String>> {
    lab.kubectl(&[
        "-n",
        NAMESPACE,
        "delete",
        "jobsets,leaderworkersets,jobs",
        "--all",
        "--cascade=foreground",
        "--ignore-not-found",
    ])?;
    add_on::apply_when_admitted(lab, GANGS)?;
    let (began, mut lost) = (Moment::now(), BTreeMap::new());
    follow(lab, |pods| {
        ensure!(!has_passed(LIMIT, began), "the gangs do not start: {pods:#?}");
        let is_done = pods.len() == RUNS.len() * RANKS && pods.iter().all(|pod| pod.is_ready);
        lost = pods
            .into_iter()
            .filter(|pod| pod.is_on_victim)
            .map(|pod| (pod.run, pod.uid))
            .collect();
        Ok(is_done)
    })?;
    ensure!(
        lost.len() == RUNS.len(),
        "only these gangs have a pod on the victim: {lost:?}"
    );
    Ok(lost)
}

/// Follows the gangs until they run without the `lost` pods, or until the limit. It keeps the `times` that are known.
fn time_gangs(
    lab: &Lab,
    mut times: BTreeMap<&'static str, GangTimes>,
    lost: &BTreeMap<String, String>,
    fault: Moment,
    limit: Duration,
) -> Result<BTreeMap<&'static str, GangTimes>> {
    follow(lab, |pods| {
        let now_ms = Moment::now().ms_since(fault);
        for run in RUNS {
            let times = times.entry(run).or_default();
            let (old, others): (Vec<&Rank>, Vec<&Rank>) = pods
                .iter()
                .filter(|pod| pod.run == run)
                .partition(|pod| lost.get(run) == Some(&pod.uid));
            if old.iter().all(|pod| pod.has_failed) {
                times.failed_ms.get_or_insert(now_ms);
            }
            if others.iter().filter(|pod| pod.is_ready).count() == RANKS {
                times.running_ms.get_or_insert(now_ms);
            }
        }
        Ok(times.values().all(|times| times.running_ms.is_some()) || has_passed(limit, fault))
    })?;
    Ok(times)
}

/// Lets one pod of each gang fail on its living node.
pub fn fail_pods(lab: &Lab) -> Result<BTreeMap<&'static str, GangTimes>> {
    let lost = start_gangs(lab)?;
    let fault = Moment::now();
    processes::signal_role(init(lab, &VICTIM.name())?, "sh", "-c", Signal::USR1)?;
    time_gangs(lab, BTreeMap::new(), &lost, fault, LIMIT)
}

/// Gives the victim one of the two pods of CoreDNS.
fn place_dns(lab: &Lab) -> Result<()> {
    let (name, victim) = (AddOn::Coredns.name(), VICTIM.name());
    let scale = |replicas: &str| {
        lab.kubectl(&["-n", name, "scale", "deployment", name, replicas])?;
        add_on::await_pods(lab, AddOn::Coredns)
    };
    scale("--replicas=0")?;
    lab.kubectl(&["-n", name, "delete", "pods", "--all", "--ignore-not-found"])?;
    let others = Vec::from_iter((1..VICTIM.0).map(|number| Host(number).name()));
    while_cordoned(lab, &Vec::from_iter(others.iter().map(String::as_str)), || {
        scale("--replicas=1")
    })?;
    scale("--replicas=2")?;
    let pods = lab.with_cluster(|cluster| cluster.pods(name))?;
    let nodes: BTreeSet<_> = pods.into_iter().filter_map(|pod| pod.node).collect();
    ensure!(
        nodes.len() == 2 && nodes.contains(&victim),
        "CoreDNS runs on {nodes:?}"
    );
    Ok(())
}

/// Cuts the power of the victim after `phase`, and follows the gangs for at most `limit`. The victim stays off.
pub fn cut(lab: &Lab, phase: Duration, limit: Duration) -> Result<CutResults> {
    let victim = VICTIM.name();
    crowd_nginx(lab, &victim, 2, LIMIT)?;
    place_dns(lab)?;
    let lost = start_gangs(lab)?;
    await_alive(lab, LIMIT)?;
    let at =
        |port| Vec::from_iter((1..VICTIM.0).map(|number| SocketAddr::from((Host(number).address(), port))));
    for target in at(TRAEFIK_PORT) {
        client::await_pods(&lab.client()?, target, NGINX_PODS, LIMIT)?;
    }
    let start = |port, query| Client::asking(lab.client()?, &at(port), query);
    until("all lookups are answered", LIMIT, || {
        let (began, client) = (Moment::now(), start(DNS_PORT, Query::Lookup)?);
        std::thread::sleep(Duration::from_secs(1));
        Ok(ErrorWindow::since(began, &client.stop()?).failed == 0)
    })?;
    let (web, dns) = (
        start(TRAEFIK_PORT, Query::PatientGet(CLIENT_TIME))?,
        start(DNS_PORT, Query::Lookup)?,
    );
    let round = Round::of_nginx(lab, &[&victim])?;
    std::thread::sleep(phase);
    let at = round.cut_power()?.started;
    let gangs = time_gangs(lab, BTreeMap::new(), &lost, at, limit.min(CLIENT_TIME))?;
    let passed = Duration::from_secs_f64(Moment::now().ms_since(at) / 1e3);
    std::thread::sleep(SHORTEST_CLIENT_TIME.saturating_sub(passed));
    let (lookups, requests) = (dns.stop()?, web.stop()?);
    let gangs = time_gangs(lab, gangs, &lost, at, limit)?;
    let failed = requests
        .iter()
        .filter(|request| request.outcome != client::Outcome::Answered);
    let ends = failed.map(|request| request.started.ms_since(at) + request.took_ms);
    let mut errors = requests.clone();
    errors.retain(|request| request.outcome != client::Outcome::Late);
    Ok(CutResults {
        false_verdicts: round.read(at, &[])?.timeline.false_verdicts,
        gangs,
        ingress: ErrorWindow::since(at, &requests),
        ingress_errors: ErrorWindow::since(at, &errors),
        last_answer_ms: ends.fold(0.0, f64::max),
        lookups: ErrorWindow::since(at, &lookups),
    })
}

/// Boots the victim, and waits until it gets pods again.
pub fn heal(lab: &Lab) -> Result<()> {
    lab.heal(&VICTIM.name())?;
    await_recovery(lab, &VICTIM.name(), LIMIT).context("after its boot")
}
