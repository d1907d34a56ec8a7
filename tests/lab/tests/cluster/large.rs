//! Stewards and a real API server with thousands of objects. These Nodes have keys, but no machines.

mod usage;
mod workload;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_core::names::{NAMESPACE, PUBLIC_KEY, ROSTER_SHARDS};
use detector_core::roster::shard::{MEMBERS, Shards};
use detector_k8s::view::ConfigMapView;
use detector_lab::api::{Cluster, request};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::options::{DetectorOptions, EnvVar, Options};
use detector_lab::pods::steward_statuses;
use detector_lab::process::Running;
use detector_lab::processes::signal_role;
use detector_lab::topology::STEWARDS;
use detector_lab::wait::until;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};

use self::usage::Processes;
use crate::{LIMIT, REBALANCE_RIGHTS, eventually, optimised_detector, up};

const NODES: &str = "/api/v1/nodes";
const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";

const MOST_NODES: u32 = 5_000;

/// With one join and one removal in each step, there are 100 of each in a minute.
const STEP: Duration = Duration::from_millis(600);
const MOST_BYTES_PER_SECOND: f64 = 30_000.0;
const LONGEST_JOIN: Duration = Duration::from_secs(70);
/// Enough for unoptimised stewards. A join that waits for the pace takes 55 s with [`MOST_NODES`].
const LONGEST_QUIET_JOIN: Duration = Duration::from_secs(15);

/// As long as a name on EKS.
fn name(number: u32) -> String {
    format!("ip-10-0-{number:05}.eu-central-1.compute.internal")
}

/// Sorts the names, and leaves out the real nodes and their stewards.
fn invented(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names = Vec::from_iter(names.filter(|name| !name.contains("node-")));
    names.sort_unstable();
    names
}

fn path(number: u32) -> String {
    format!("{NODES}/{}", name(number))
}

fn key(number: u32) -> Value {
    json!({PUBLIC_KEY: format!("{:08x}", number + 2).repeat(8)})
}

/// A virtual node, so that it gets no agent. Its address is of the range for benches (RFC 2544).
fn node(number: u32, annotations: &Value) -> Value {
    let [.., high, low] = number.to_be_bytes();
    json!({
        "metadata": {"name": name(number), "annotations": annotations,
            "labels": {"type": "virtual-kubelet", "topology.kubernetes.io/zone": "eu-central-1a"}},
        "status": {"addresses": [{"type": "InternalIP", "address": format!("198.18.{high}.{low}")}]},
    })
}

fn send_each(
    lab: &Lab,
    numbers: Range<u32>,
    request: impl Fn(u32) -> Result<http::Request<Vec<u8>>> + Sync,
) -> Result<()> {
    lab.with_cluster(|cluster| {
        Vec::from_iter(numbers).chunks(50).try_for_each(|batch| {
            let requests = batch.iter().copied().map(&request);
            cluster.request_all(requests.collect::<Result<_>>()?, 8).map(drop)
        })
    })
}

fn create(lab: &Lab, path: &str, numbers: Range<u32>, object: impl Fn(u32) -> Value + Sync) -> Result<()> {
    send_each(lab, numbers, |number| {
        request("POST", path, JSON, &object(number))
    })
}

fn grow(lab: &Lab, numbers: &mut Range<u32>, size: u32) -> Result<()> {
    let new = numbers.end..numbers.start + size;
    numbers.end = new.end;
    create(lab, NODES, new, |number| node(number, &key(number)))
}

/// Receives the members as an agent does.
struct RosterWatch {
    _kubectl: Running,
    events: BufReader<File>,
    line: String,
    shards: Shards,
    bytes: usize,
    /// The sorted names of the invented members with a key, in the last whole roster.
    names: Vec<String>,
}

impl RosterWatch {
    fn start(lab: &Lab) -> Result<Self> {
        let file = lab.layout().root().join("roster-watch");
        let mut kubectl = lab.kubectl_command()?;
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps?watch=true");
        kubectl.args(["get", "--raw", &path]).stdout(File::create(&file)?);
        Ok(Self {
            _kubectl: Running::start(kubectl)?,
            events: BufReader::new(File::open(file)?),
            line: String::new(),
            shards: Shards::default(),
            bytes: 0,
            names: Vec::new(),
        })
    }

    /// Reads up to the next whole roster, and returns whether there was one.
    fn poll(&mut self) -> Result<bool> {
        #[derive(Deserialize)]
        struct Event {
            object: ConfigMapView,
        }
        while self.events.read_line(&mut self.line)? > 0 && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            let Event { object } = serde_json::from_str(&line)?;
            if ROSTER_SHARDS.contains(&object.metadata.name.as_str()) {
                self.bytes += line.len();
                self.shards
                    .handle_members(object.data.get(MEMBERS).context("no members")?)?;
                if let Some(members) = self.shards.whole_members() {
                    let keyed = members.into_iter().filter(|member| member.key.is_some());
                    self.names = invented(keyed.map(|member| member.name));
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Waits for a roster with exactly these Nodes beside the real ones.
    fn await_nodes(&mut self, numbers: &Range<u32>) -> Result<()> {
        let wanted = Vec::from_iter(numbers.clone().map(name));
        until("the roster has all Nodes, and no other", LONGEST_JOIN * 2, || {
            while self.poll()? {}
            Ok(self.names == wanted)
        })
    }
}

/// Replaces the oldest Node in each step, for at least a minute after the rosters that need not wait.
fn churn(cluster: &Cluster, numbers: &mut Range<u32>, watch: &mut RosterWatch) -> Result<()> {
    let (mut joining, mut longest_join) = (BTreeMap::new(), Duration::ZERO);
    let (mut rosters, mut due) = (Vec::new(), Instant::now());
    loop {
        let new = numbers.end;
        cluster.request("POST", NODES, JSON, &node(new, &json!({})))?;
        cluster.request("DELETE", &path(numbers.start), JSON, &Value::Null)?;
        sleep(STEP / 2);
        let patch = json!({"metadata": {"annotations": key(new)}});
        cluster.request("PATCH", &path(new), MERGE, &patch)?;
        joining.insert(name(new), Instant::now());
        *numbers = numbers.start + 1..new + 1;
        due += STEP;
        sleep(due.saturating_duration_since(Instant::now()));

        let waits = joining.values().map(Instant::elapsed);
        longest_join = waits.fold(longest_join, Duration::max);
        ensure!(
            longest_join <= LONGEST_JOIN,
            "a new node waits for {longest_join:?}"
        );
        while watch.poll()? {
            joining.retain(|name, _| !watch.names.contains(name));
            rosters.push((Instant::now(), watch.bytes));
        }
        if let (Some((from, before)), Some((to, after))) = (rosters.get(1), rosters.last())
            && *to - *from >= Duration::from_mins(1)
        {
            let rate = (after - before) as f64 / (*to - *from).as_secs_f64();
            eprintln!(
                "{} Nodes: {:.1} kB/s for {:.0?}; a new node was in the roster after at most {longest_join:.1?}",
                numbers.len(),
                rate / 1e3,
                *to - *from
            );
            ensure!(rate <= MOST_BYTES_PER_SECOND, "each agent gets too much");
            return Ok(());
        }
    }
}

/// Adds one Node. Its key follows when the roster has it, as if its agent had to start first.
fn quiet_join(cluster: &Cluster, numbers: &mut Range<u32>, watch: &mut RosterWatch) -> Result<()> {
    let new = numbers.end;
    cluster.request("POST", NODES, JSON, &node(new, &json!({})))?;
    until("the roster is written", LIMIT, || watch.poll())?;
    let patch = json!({"metadata": {"annotations": key(new)}});
    cluster.request("PATCH", &path(new), MERGE, &patch)?;
    let began = Instant::now();
    numbers.end += 1;
    watch.await_nodes(numbers)?;
    let took = began.elapsed();
    eprintln!("{} Nodes: a quiet join took {took:.2?}", numbers.len());
    ensure!(took <= LONGEST_QUIET_JOIN, "the join has waited");
    Ok(())
}

/// Waits until each steward judges exactly these Nodes. One that has missed a Node does not take it from the roster.
fn await_stewards(lab: &Lab, numbers: &Range<u32>) -> Result<()> {
    let wanted = Vec::from_iter(numbers.clone().map(name));
    eventually(|| {
        let statuses = steward_statuses(lab, &lab.state()?);
        ensure!(statuses.len() == STEWARDS, "{} stewards", statuses.len());
        for status in statuses {
            let names = BTreeMap::<String, String>::deserialize(status?.get("names").context("no names")?)?;
            let names = invented(names.into_values());
            ensure!(names == wanted, "a steward has other Nodes: {}", names.len());
        }
        Ok(())
    })
}

/// Kills the stewards. Their kubelets start them again, which needs no controller.
fn restart_stewards(lab: &Lab, numbers: &Range<u32>) -> Result<()> {
    let began = Instant::now();
    for host in lab.state()?.hosts {
        let killed = signal_role(host.init, "detector", "steward", Signal::KILL)?;
        ensure!(killed == 1, "{} has {killed} stewards", host.name);
    }
    await_stewards(lab, numbers)?;
    eprintln!("new stewards had all Nodes after {:.1?}", began.elapsed());
    Ok(())
}

/// Starts the lab, and returns the nodes of the two real pods.
fn start() -> Result<(Lab, [String; 2])> {
    let mut options = DetectorOptions::new(&optimised_detector(), "lan", "enforce");
    options
        .steward_env
        .push(EnvVar::new("DETECTOR_EVACUATE", "GPUHealthy=False:0"));
    let lab = up(&Options::unique("large").with_detector(options))?;
    // The hub is the default route of all hosts, so probes to the invented addresses end there.
    lab.hub()?
        .exec(&["ip", "route", "add", "blackhole", "198.18.0.0/15"])?;
    lab.apply(REBALANCE_RIGHTS)?;
    let nodes = workload::deploy(&lab)?;
    await_alive(&lab, LIMIT)?;
    // They would write to each of the invented Nodes and pods.
    let state = lab.state()?;
    for program in ["kube-controller-manager", "kube-scheduler"] {
        let stopped = state.programs.signal(state.supervisor, program, Signal::STOP)?;
        ensure!(stopped == 1, "one {program}");
    }
    Ok((lab, nodes))
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn roster_and_stewards_keep_up_with_a_full_cluster() -> Result<()> {
    let (lab, [sick, dead]) = start()?;
    let (mut watch, mut numbers) = (RosterWatch::start(&lab)?, 0..0);
    let processes = Processes::of_lab(&lab)?;
    for size in [50, 500] {
        grow(&lab, &mut numbers, size - 1)?;
        watch.await_nodes(&numbers)?;
        processes.at_rest(&format!("{size} Nodes"), 1)?;
        lab.with_cluster(|cluster| quiet_join(cluster, &mut numbers, &mut watch))?;
    }
    grow(&lab, &mut numbers, 1_000)?;
    watch.await_nodes(&numbers)?;
    processes.during("1000 Nodes, churn", || {
        lab.with_cluster(|cluster| churn(cluster, &mut numbers, &mut watch))
    })?;
    processes.during("growth", || {
        grow(&lab, &mut numbers, MOST_NODES - 1)?;
        workload::fill(&lab, &dead, &numbers)?;
        watch.await_nodes(&numbers)
    })?;

    restart_stewards(&lab, &numbers)?;
    let processes = Processes::of_lab(&lab)?;
    processes.at_rest(&format!("{MOST_NODES} Nodes"), 1)?;
    lab.with_cluster(|cluster| quiet_join(cluster, &mut numbers, &mut watch))?;
    processes.during(&format!("{MOST_NODES} Nodes, churn"), || {
        lab.with_cluster(|cluster| churn(cluster, &mut numbers, &mut watch))
    })?;
    workload::check_lists(&lab)?;
    watch.await_nodes(&numbers)?;
    drop(watch);
    await_stewards(&lab, &numbers)?;

    // A steward remediates nothing while it hears less than half of the members with a key.
    processes.during("removal of the keys", || {
        let patch = json!({"metadata": {"annotations": {PUBLIC_KEY: null}}});
        send_each(&lab, numbers, |number| {
            request("PATCH", &path(number), MERGE, &patch)
        })?;
        await_alive(&lab, LIMIT)
    })?;
    processes.during("evacuation", || workload::evacuate(&lab, &sick))?;
    processes.during("death", || workload::check_slices(&lab, &dead))?;
    lab.down()
}
