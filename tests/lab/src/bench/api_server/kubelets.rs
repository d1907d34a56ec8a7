//! Creates the objects of a large cluster, and then sends what their kubelets send.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use http::Request;
use jiff::Timestamp;
use xtask_options::ApiServerOptions;

use super::objects::{self, LEASES, NAMESPACE, node_name, slices};
use crate::api::{Cluster, request};
use crate::lab::Lab;
use crate::progress::Progress;

/// Maximum rate at which objects are created, in requests a second.
const CREATE_RATE: u32 = 250;
/// Objects are created at a fifth of this rate at least. Otherwise, the bench would run for hours.
const SLOWEST: u32 = 5;
/// Number of requests that are created and sent together.
const BATCH: u32 = 50;
/// Maximum number of requests in flight. So this is also the number of connections.
const TOGETHER: usize = 16;
/// Interval at which a kubelet reports its status if nothing has changed.
const STATUS_INTERVAL: Duration = Duration::from_secs(300);
/// Pause between two rounds of requests. All requests that are due by then are sent together.
const PACE: Duration = Duration::from_millis(20);
/// Longest time by which a Lease may be late. Kubernetes takes a Node for lost after 40 s without a renewal, and the
/// longest interval is 30 s.
const LATE_LIMIT: Duration = Duration::from_secs(5);

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";

/// Versions of all Leases, by the number of their Node.
type Versions = Vec<String>;

/// A thread that sends the requests of all kubelets. It ends with this value.
pub(super) struct Kubelets {
    lifeline: Option<Sender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Kubelets {
    /// Creates all objects, and starts to send.
    pub(super) fn start(lab: &Lab, options: &ApiServerOptions, progress: &mut Progress) -> Result<Self> {
        let nodes = options.nodes;
        let lease_interval = Duration::from_secs(options.lease_seconds);
        let (lifeline, end) = channel();
        let (hub, kubeconfig) = (lab.hub()?, lab.layout().kubeconfig("admin"));
        // The Nodes come first, with their Leases. Their kubelets send from then on, so that no Node is lost meanwhile.
        let mut versions = progress.stage(&format!("{nodes} Nodes and Leases created"), |_| {
            lab.with_cluster(|cluster| create_nodes(cluster, nodes))
        })?;
        let thread = std::thread::spawn(move || {
            hub.enter(move || {
                let cluster = Cluster::new(&kubeconfig)?;
                let started = Instant::now();
                let mut sent = Sent {
                    lease_interval,
                    leases: 0,
                    statuses: 0,
                };
                while end.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
                    sent.send_due(&cluster, &mut versions, started)?;
                }
                Ok(())
            })?
        });
        let kubelets = Self {
            lifeline: Some(lifeline),
            thread: Some(thread),
        };
        progress.stage(
            &format!("{nodes} pods and {} EndpointSlices created", slices(nodes)),
            |_| lab.with_cluster(|cluster| create_workload(cluster, nodes)),
        )?;
        Ok(kubelets)
    }

    /// Stops to send.
    pub(super) fn stop(mut self) -> Result<()> {
        self.end()
    }

    /// Fails if the thread has ended early.
    pub(super) fn check(&mut self) -> Result<()> {
        if self.thread.as_ref().is_some_and(JoinHandle::is_finished) {
            self.end()?;
        }
        Ok(())
    }

    fn end(&mut self) -> Result<()> {
        drop(self.lifeline.take());
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        let ended = thread
            .join()
            .map_err(|_| anyhow!("the thread of the kubelets panicked"))?;
        ended.context("sending as kubelets do")
    }
}

impl Drop for Kubelets {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            eprintln!("{error:#}");
        }
    }
}

/// Numbers of requests that the kubelets have sent so far.
struct Sent {
    /// Interval at which a kubelet renews its Lease.
    lease_interval: Duration,
    leases: u64,
    statuses: u64,
}

impl Sent {
    /// Sends all requests that are due. The kubelets take turns, so the load is even.
    fn send_due(&mut self, cluster: &Cluster, versions: &mut Versions, started: Instant) -> Result<()> {
        let nodes = versions.len();
        let elapsed = started.elapsed();
        let (now, mut requests) = (Timestamp::now(), Vec::new());
        let renewed = due(self.leases, nodes, elapsed, self.lease_interval);
        for &index in &renewed {
            let number = u32::try_from(index)?;
            let version = versions.get(index).map(String::as_str);
            let path = format!("{}/{}", leases(), node_name(number));
            requests.push(request(
                "PUT",
                &path,
                JSON,
                &objects::lease(number, version, now),
            )?);
        }
        let reported = due(self.statuses, nodes, elapsed, STATUS_INTERVAL);
        for &index in &reported {
            let path = format!("/api/v1/nodes/{}/status", node_name(u32::try_from(index)?));
            requests.push(request("PATCH", &path, STRATEGIC, &objects::status_update(now))?);
        }
        let answers = cluster.request_all(requests, TOGETHER)?;
        for (&index, answer) in renewed.iter().zip(&answers) {
            if let Some(version) = versions.get_mut(index) {
                *version = version_of(answer)?;
            }
        }
        self.leases += renewed.len() as u64;
        self.statuses += reported.len() as u64;
        let late = started.elapsed().saturating_sub(elapsed);
        ensure!(
            late < LATE_LIMIT,
            "{} requests took {late:?}: this machine is too slow for {nodes} Nodes; use fewer, or a longer --lease-seconds",
            renewed.len() + reported.len()
        );
        Ok(())
    }
}

/// The Nodes whose turn has come since the last request. Each has one turn in an interval.
fn due(sent: u64, nodes: usize, elapsed: Duration, interval: Duration) -> Vec<usize> {
    let turns = elapsed.as_micros() * nodes as u128 / interval.as_micros();
    let turns = u64::try_from(turns).unwrap_or(u64::MAX);
    let node = |turn| usize::try_from(turn % nodes as u64).ok();
    (sent..turns).filter_map(node).collect()
}

fn leases() -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{LEASES}/leases")
}

/// Returns the version of an object. The whole answer is not parsed, as this would take more time than the API server needs.
fn version_of(answer: &str) -> Result<String> {
    let rest = answer.split_once("\"resourceVersion\":\"").map(|(_, rest)| rest);
    let version = rest.and_then(|rest| rest.split('"').next());
    version
        .map(str::to_owned)
        .context("an answer without a resourceVersion")
}

fn create_nodes(cluster: &Cluster, nodes: u32) -> Result<Versions> {
    create(cluster, nodes, |number| {
        request(
            "POST",
            "/api/v1/nodes",
            JSON,
            &objects::node(number, Timestamp::now()),
        )
    })?;
    create(cluster, nodes, |number| {
        let path = format!("/api/v1/nodes/{}", node_name(number));
        request("PATCH", &path, MERGE, &objects::ready_patch())
    })?;
    let created = create(cluster, nodes, |number| {
        request(
            "POST",
            &leases(),
            JSON,
            &objects::lease(number, None, Timestamp::now()),
        )
    })?;
    created.iter().map(|answer| version_of(answer)).collect()
}

fn create_workload(cluster: &Cluster, nodes: u32) -> Result<()> {
    let pods = format!("/api/v1/namespaces/{NAMESPACE}/pods");
    create(cluster, nodes, |number| {
        request("POST", &pods, JSON, &objects::pod(number))
    })?;
    create(cluster, nodes, |number| {
        let (path, status) = objects::pod_status(number, Timestamp::now());
        request("PATCH", &path, MERGE, &status)
    })?;
    let path = format!("/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices");
    create(cluster, slices(nodes), |number| {
        request("POST", &path, JSON, &objects::slice(number, nodes))
    })?;
    Ok(())
}

/// Sends a request for each number below `count`, at [`CREATE_RATE`] at most.
///
/// # Errors
/// The API server refuses a request, or needs more than [`SLOWEST`] times as long.
fn create(
    cluster: &Cluster,
    count: u32,
    request: impl Fn(u32) -> Result<Request<Vec<u8>>>,
) -> Result<Vec<String>> {
    let mut answers = Vec::new();
    let limit = Duration::from_secs((count * SLOWEST / CREATE_RATE).into()) + Duration::from_secs(30);
    let begun = Instant::now();
    for first in (0..count).step_by(usize::try_from(BATCH)?) {
        let started = Instant::now();
        let batch = (first..count.min(first + BATCH))
            .map(&request)
            .collect::<Result<_>>()?;
        answers.extend(cluster.request_all(batch, TOGETHER)?);
        ensure!(
            begun.elapsed() < limit,
            "{} of {count} objects took {limit:?}: this machine is too slow; --nodes {} needs less time",
            answers.len(),
            count.div_ceil(10)
        );
        let pause = Duration::from_secs(1) * BATCH / CREATE_RATE;
        std::thread::sleep(pause.saturating_sub(started.elapsed()));
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kubelet_has_one_turn_in_an_interval() {
        let interval = Duration::from_secs(10);
        let first = due(0, 4, Duration::from_secs(5), interval);
        assert_eq!(first, [0, 1]);
        assert_eq!(due(2, 4, Duration::from_millis(12_500), interval), [2, 3, 0]);
        assert_eq!(
            due(5, 4, Duration::from_millis(12_600), interval),
            Vec::<usize>::new()
        );
    }

    #[test]
    fn version_is_found_in_an_answer() -> Result<()> {
        let answer = r#"{"kind":"Lease","metadata":{"name":"n","resourceVersion":"4711","uid":"u"}}"#;
        assert_eq!(version_of(answer)?, "4711");
        assert!(version_of("{}").is_err());
        Ok(())
    }
}
