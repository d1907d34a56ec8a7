//! Stewards and a real API server with thousands of objects. These Nodes have keys, but no machines.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use detector::kube::client::Servers;
use detector::kube::writer::Writer;
use detector_controller::api::{ApiEvent, Request, RequestId};
use detector_controller::stores::verdicts::Verdicts;
use detector_core::identity::IncidentId;
use detector_core::names::{NAMESPACE, PUBLIC_KEY, ROSTER_SHARDS};
use detector_core::roster::shard::{MEMBERS, Shards};
use detector_k8s::call::Call;
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;
use detector_k8s::scope::Scope;
use detector_k8s::view::ConfigMapView;
use detector_lab::api::{Cluster, request};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::process::Running;
use detector_lab::wait::until;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{LIMIT, detector, up};

const NODES: &str = "/api/v1/nodes";
const JSON: &str = "application/json";

/// With one join and one removal in each step, there are 100 of each in a minute.
const STEP: Duration = Duration::from_millis(600);
const MOST_BYTES_PER_SECOND: f64 = 30_000.0;
const LONGEST_JOIN: Duration = Duration::from_secs(70);

/// As long as a name on EKS.
fn name(number: u32) -> String {
    format!("ip-10-0-{number:05}.eu-central-1.compute.internal")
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

fn create(lab: &Lab, path: &str, numbers: Range<u32>, object: impl Fn(u32) -> Value + Sync) -> Result<()> {
    lab.with_cluster(|cluster| {
        Vec::from_iter(numbers).chunks(50).try_for_each(|batch| {
            let requests = batch
                .iter()
                .map(|number| request("POST", path, JSON, &object(*number)));
            cluster.request_all(requests.collect::<Result<_>>()?, 8).map(drop)
        })
    })
}

/// Receives the members as an agent does.
struct RosterWatch {
    _kubectl: Running,
    events: BufReader<File>,
    line: String,
    shards: Shards,
    bytes: usize,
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
        })
    }

    /// The names of the members with a key, if a roster was completed since the last call.
    fn poll(&mut self) -> Result<Option<Vec<String>>> {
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
                    return Ok(Some(keyed.map(|member| member.name).collect()));
                }
            }
        }
        Ok(None)
    }

    /// Waits for a roster with exactly these Nodes beside the real ones.
    fn await_nodes(&mut self, numbers: &Range<u32>) -> Result<()> {
        let wanted = Vec::from_iter(numbers.clone().map(name));
        until("the roster has all Nodes, and no other", LONGEST_JOIN * 2, || {
            let mut names = self.poll()?.unwrap_or_default();
            names.retain(|name| !name.starts_with("node-"));
            names.sort_unstable();
            Ok(names == wanted)
        })
    }
}

/// Replaces the oldest Node in each step, for at least a minute after the rosters that need not wait.
fn churn(cluster: &Cluster, numbers: &mut Range<u32>, watch: &mut RosterWatch) -> Result<()> {
    let (mut joining, mut longest_join) = (BTreeMap::new(), Duration::ZERO);
    let (mut rosters, mut due) = (Vec::new(), Instant::now());
    loop {
        let (new, path) = (numbers.end, |number| format!("{NODES}/{}", name(number)));
        cluster.request("POST", NODES, JSON, &node(new, &json!({})))?;
        cluster.request("DELETE", &path(numbers.start), JSON, &Value::Null)?;
        sleep(STEP / 2);
        let patch = json!({"metadata": {"annotations": key(new)}});
        cluster.request("PATCH", &path(new), "application/merge-patch+json", &patch)?;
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
        while let Some(names) = watch.poll()? {
            joining.retain(|name, _| !names.contains(name));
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

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn roster_follows_churn_with_few_bytes() -> Result<()> {
    let lab = up(&Options {
        detector: Some(DetectorOptions::new(&detector(), "lan", "observe")),
        ..Options::new(&format!("large-{}", std::process::id()))
    })?;
    await_alive(&lab, LIMIT)?;
    // It would find all these Nodes lost, and write to each of them.
    let state = lab.state()?;
    let stopped = state
        .programs
        .signal(state.supervisor, "kube-controller-manager", Signal::STOP)?;
    ensure!(stopped == 1, "one controller manager");
    let (mut watch, mut numbers) = (RosterWatch::start(&lab)?, 0..0);
    for size in [1_000, 5_000] {
        let end = numbers.start + size;
        create(&lab, NODES, numbers.end..end, |number| node(number, &key(number)))?;
        numbers.end = end;
        watch.await_nodes(&numbers)?;
        lab.with_cluster(|cluster| churn(cluster, &mut numbers, &mut watch))?;
    }
    watch.await_nodes(&numbers)?;
    drop(watch);
    lab.down()
}

/// The number of pods that the stewards' writer gets for each read.
async fn count_pods(kubeconfig: &std::path::Path, reads: &[Read]) -> Result<Vec<usize>> {
    let (sender, mut answers) = tokio::sync::mpsc::channel(1);
    let servers = Servers::connect(Some(kubeconfig)).await?;
    let writer = Writer::new(
        servers,
        Verdicts::default(),
        String::new(),
        Scope::default(),
        sender,
    );
    let mut counts = Vec::new();
    for (id, read) in (0..).map(RequestId).zip(reads) {
        writer.execute(Request {
            id,
            incident: IncidentId(0),
            precondition: None,
            call: Call::Read(read.clone()),
        });
        match answers.recv().await {
            Some(ApiEvent::Answered {
                outcome: Outcome::Done(Answer::Pods(pods)),
                ..
            }) => counts.push(pods.len()),
            other => bail!("{read:?}: {other:?}"),
        }
    }
    Ok(counts)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn long_list_of_pods_is_whole() -> Result<()> {
    let lab = up(&Options {
        real: 1,
        ..Options::new(&format!("large-{}", std::process::id()))
    })?;
    create(&lab, "/api/v1/namespaces/default/pods", 0..1_200, |number| {
        json!({
            "metadata": {"name": format!("pod-{number}"), "labels": {"pod-template-hash": format!("h{}", number % 4)}},
            "spec": {"schedulerName": "none", "containers": [
                {"name": "main", "image": "none", "env": [{"name": "FILLER", "value": "x".repeat(12_000)}]},
            ]},
        })
    })?;
    let some = Read::PodsIn {
        namespace: "default".into(),
        hashes: ["h1", "h3"].map(String::from).into(),
    };
    let kubeconfig = lab.layout().kubeconfig("admin");
    let counts = lab.hub()?.enter(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(count_pods(&kubeconfig, &[Read::pods_in("default"), some]))
    })??;
    ensure!(counts == [1_200, 600], "{counts:?}");
    lab.down()
}
