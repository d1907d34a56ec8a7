#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::collections::BTreeSet;
use std::time::Duration;

use super::report::{Fault, Report, Write};
use super::{FIRST_ROUND, INTERVAL, INTERVAL_AFTER_PROBLEM, Rehearser, Reply, Request};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeEvent;
use detector_core::time::{Instant, Wall};
use detector_core::verdict::{Causes, Evidence, Verdict};
use detector_k8s::call::Call;
use detector_k8s::http::Http;
use detector_k8s::objects::{
    Deployment, Endpoint, EndpointSlice, Node, Owner, Pod, PodRef, ReplicaSet, Taint,
};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
use detector_k8s::reply::Refuser;

const DENIED: &str = "admission webhook \"check.example.org\" denied the request: no";
const SECOND: Duration = Duration::from_secs(1);

/// Status code, message and duration in ms of the answer to a dry run.
type Admission = Box<dyn FnMut(&Http) -> (u16, &'static str, u64)>;

/// A cluster in which each pod has a ready endpoint, in a slice with the name of the pod.
struct Cluster {
    rehearser: Rehearser,
    now: Instant,
    nodes: Vec<Node>,
    pods: Vec<Pod>,
    admission: Admission,
    dry_runs: Vec<Http>,
}

fn node(name: &str) -> Node {
    Node {
        name: name.to_owned(),
        uid: format!("uid-{name}"),
        resource_version: "1".to_owned(),
        has_key: true,
        ..Node::default()
    }
}

fn owner(kind: &str, name: &str) -> Owner {
    Owner {
        api_version: "apps/v1".to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: format!("{kind}-{name}"),
    }
}

/// A pod on `n1`, of the ReplicaSet and the Deployment that have the first word of its name.
fn pod(namespace: &str, name: &str) -> Pod {
    Pod {
        id: PodRef {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: format!("uid-{name}"),
        },
        resource_version: "2".to_owned(),
        node: "n1".to_owned(),
        owner: Some(owner("ReplicaSet", name.split('-').next().unwrap())),
        ready: true,
        ..Pod::default()
    }
}

impl Cluster {
    fn new(nodes: Vec<Node>, pods: Vec<Pod>) -> Self {
        let now = Instant(1);
        let mut rehearser = Rehearser::new(now);
        rehearser.set_allowed(true, now);
        for node in &nodes {
            rehearser.handle_node(node, now);
        }
        Self {
            rehearser,
            now,
            nodes,
            pods,
            admission: Box::new(|_| (200, "", 5)),
            dry_runs: Vec::new(),
        }
    }

    fn shop() -> Self {
        Self::new(vec![node("n1")], vec![pod("shop", "web-1")])
    }

    fn poll(&mut self) -> Option<Request> {
        let slice = |pod: &Pod| EndpointSlice {
            namespace: pod.id.namespace.clone(),
            name: pod.id.name.clone(),
            port: None,
            tcp_ports: Vec::new(),
            has_hostnames: false,
            service: String::new(),
            endpoints: vec![
                None,
                Some(Endpoint {
                    node: pod.node.clone(),
                    pod: Some(pod.id.uid.clone()),
                    addresses: Vec::new(),
                    ready: true,
                    serving: true,
                    ending: false,
                }),
            ],
        };
        let wall = Wall { at: self.now, ms: 7 };
        self.rehearser
            .poll_request(wall, |_| self.pods.iter().map(slice).collect())
    }

    fn read(&self, call: &Call) -> Answer {
        match call {
            Call::Read(Read::Node { name }) => Answer::Node(
                self.nodes
                    .iter()
                    .find(|node| node.name == *name)
                    .unwrap()
                    .clone()
                    .into(),
            ),
            Call::Read(Read::PodsOn { node }) => Answer::Pods(
                self.pods
                    .iter()
                    .filter(|pod| pod.node == *node)
                    .cloned()
                    .collect(),
            ),
            Call::Read(Read::Namespace { name }) => Answer::Namespace {
                opted_out: name == "off",
                is_observed: name == "observed",
                releases: detector_k8s::objects::Releases::Off,
                labels: [].into(),
            },
            Call::Read(Read::ReplicaSet { name, .. }) => Answer::ReplicaSet(ReplicaSet {
                uid: owner("ReplicaSet", name).uid,
                owner: Some(owner("Deployment", name)),
                ..ReplicaSet::default()
            }),
            Call::Read(Read::Deployment { name, .. }) => Answer::Deployment(Deployment {
                uid: owner("Deployment", name).uid,
                surges: name != "recreate",
                ..Deployment::default()
            }),
            other => panic!("{other:?} is no read of a plan"),
        }
    }

    fn answer(&mut self, request: Request) {
        assert_eq!(self.poll(), None, "one request at a time");
        let reply = match request {
            Request::Read(call) => Reply::Read(Box::new(Outcome::Done(self.read(&call)))),
            Request::DryRun(http) => {
                let (code, message, ms) = (self.admission)(&http);
                self.now = self.now + Duration::from_millis(ms);
                self.dry_runs.push(http);
                let message = message.to_owned();
                match code {
                    0 => Reply::Silence(message),
                    _ => Reply::Status { code, message },
                }
            }
        };
        self.rehearser.handle_reply(reply, self.now);
    }

    /// Waits for the next round, and runs it.
    fn round(&mut self) -> Report {
        self.dry_runs.clear();
        self.now = self.rehearser.poll_timeout();
        while let Some(request) = self.poll() {
            self.answer(request);
        }
        self.rehearser.report().cloned().unwrap_or_default()
    }

    /// Starts a round, and leaves its first dry run open.
    fn begin_round(&mut self) {
        self.now = self.rehearser.poll_timeout();
        while let request @ Request::Read(_) = self.poll().unwrap() {
            self.answer(request);
        }
        assert!(self.rehearser.is_waiting());
    }

    /// The objects of the dry runs: their paths from the resource on.
    fn written(&self) -> Vec<&str> {
        let paths = self.dry_runs.iter().map(|http| {
            assert_eq!(http.method, "PATCH");
            let path = http.path.strip_suffix("?dryRun=All").unwrap();
            let (_, object) = path.split_once("/v1/").unwrap();
            object.trim_start_matches("namespaces/")
        });
        paths.collect()
    }
}

#[test]
fn round_sends_the_four_writes_as_dry_runs() {
    let mut cluster = Cluster::shop();
    assert_eq!(cluster.poll(), None);
    assert_eq!(cluster.rehearser.poll_timeout(), cluster.now + FIRST_ROUND);
    let report = cluster.round();
    let objects = [
        "nodes/n1",
        "shop/endpointslices/web-1",
        "shop/pods/web-1",
        "shop/pods/web-1/status",
    ];
    assert_eq!(cluster.written(), objects);
    let body = |index: usize| &cluster.dry_runs[index].body;
    assert_eq!(
        body(0)["spec"]["taints"][0]["key"],
        detector_core::names::DEAD_TAINT
    );
    assert_eq!(body(1)[0]["path"], "/endpoints/1/nodeName");
    assert_eq!(body(2)["metadata"]["ownerReferences"][1]["uid"], "Deployment-web");
    let writes = [Write::Taint, Write::Slice, Write::Handover, Write::Mark];
    let expected = Report {
        finished_ms: 7,
        nodes: ["n1".to_owned()].into(),
        writes: writes.map(|write| (write, 1)).into(),
        problems: Vec::new(),
    };
    assert_eq!(report, expected);
    assert_eq!(cluster.rehearser.poll_timeout(), cluster.now + INTERVAL);
}

#[test]
fn only_pods_that_stewards_may_change_are_rehearsed() {
    let opted_out = Pod {
        opted_out: true,
        ..pod("shop", "pet-1")
    };
    let pods = vec![
        opted_out,
        pod("off", "a-1"),
        pod("observed", "b-1"),
        pod("batch", "recreate-1"),
    ];
    let mut cluster = Cluster::new(vec![node("n1")], pods);
    cluster.round();
    let objects = [
        "nodes/n1",
        "batch/endpointslices/recreate-1",
        "batch/pods/recreate-1/status",
    ];
    assert_eq!(cluster.written(), objects);
}

#[test]
fn only_nodes_that_stewards_may_change_are_rehearsed() {
    let changes: [fn(&mut Node); 4] = [
        |node| node.has_key = false,
        |node| node.is_observed = true,
        |node| node.is_lost = true,
        |node| node.spared = detector_k8s::scope::spared_node(true, None, false),
    ];
    for change in changes {
        // The watch is late, but the read shows the change.
        let mut cluster = Cluster::shop();
        change(&mut cluster.nodes[0]);
        assert_eq!(cluster.round().writes, [].into());
        assert_eq!(cluster.dry_runs, []);

        let mut cluster = Cluster::shop();
        cluster.begin_round();
        change(&mut cluster.nodes[0]);
        cluster.rehearser.handle_node(&cluster.nodes[0], cluster.now);
        assert!(!cluster.rehearser.is_waiting());
        cluster.now = cluster.rehearser.poll_timeout();
        assert_eq!(cluster.poll(), None);
    }
}

#[test]
fn tainted_control_plane_is_rehearsed_like_a_worker() {
    let mut cluster = Cluster::shop();
    cluster.nodes[0].control_plane = true;
    cluster.nodes[0].taints.push(Taint {
        key: "node-role.kubernetes.io/control-plane".to_owned(),
        value: None,
        effect: "NoSchedule".to_owned(),
        time_added: None,
    });
    cluster.rehearser.handle_node(&cluster.nodes[0], cluster.now);
    assert_eq!(cluster.round().writes, Cluster::shop().round().writes);
}

#[test]
fn each_workload_is_handed_over_once() {
    let pods = ["web-1", "web-2", "api-1"].map(|name| pod("shop", name));
    let mut cluster = Cluster::new(vec![node("n1")], pods.into());
    let writes = [
        (Write::Taint, 1),
        (Write::Slice, 1),
        (Write::Handover, 2),
        (Write::Mark, 1),
    ];
    assert_eq!(cluster.round().writes, writes.into());
}

#[test]
fn answers_are_judged() {
    let refused = |code, message: &str| {
        let message = message.to_owned();
        Some(Fault::Refused { code, message })
    };
    let policy = "ValidatingAdmissionPolicy 'p' with binding 'b' denied request: no";
    let reason = "no answer".to_owned();
    for (answer, fault, writes) in [
        ((200, "", 500), None, Some(1)),
        ((200, "", 600), Some(Fault::Slow), Some(1)),
        ((400, DENIED, 5), refused(400, DENIED), Some(1)),
        ((409, DENIED, 5), refused(409, DENIED), Some(1)),
        ((422, policy, 5), refused(422, policy), Some(1)),
        ((403, "forbidden", 5), refused(403, "forbidden"), Some(1)),
        ((0, "no answer", 5), Some(Fault::Unanswered { reason }), Some(1)),
        ((422, "testing value failed", 5), None, None),
        ((409, "the object has been modified", 5), None, None),
        ((404, "not found", 5), None, None),
    ] {
        let mut cluster = Cluster::shop();
        cluster.admission = Box::new(move |http| {
            if http.path.contains("endpointslices") {
                answer
            } else {
                (200, "", 5)
            }
        });
        let report = cluster.round();
        let faults: Vec<_> = report.problems.into_iter().map(|problem| problem.fault).collect();
        assert_eq!(faults, Vec::from_iter(fault), "{answer:?}");
        assert_eq!(report.writes.get(&Write::Slice).copied(), writes, "{answer:?}");
    }
}

#[test]
fn one_slow_answer_is_no_problem() {
    let mut cluster = Cluster::shop();
    let mut times = [900].into_iter();
    cluster.admission = Box::new(move |_| (200, "", times.next().unwrap_or(5)));
    assert_eq!(cluster.round().problems, []);
    assert_eq!(cluster.written()[..2], ["nodes/n1"; 2]);
}

#[test]
fn nodes_take_turns_and_a_problem_stays_until_it_is_fixed() {
    let nodes = (1..=9).map(|number| node(&format!("n{number}")));
    let mut cluster = Cluster::new(nodes.collect(), vec![pod("shop", "web-1")]);
    cluster.admission = Box::new(|http| {
        if http.path.contains("web-1?") {
            (400, DENIED, 5)
        } else {
            (200, "", 5)
        }
    });
    let mut seen = BTreeSet::new();
    for _ in 0..3 {
        let report = cluster.round();
        assert_eq!(
            (report.problems.len(), report.problems[0].node.as_str()),
            (2, "n1")
        );
        assert!(report.nodes.len() <= 4);
        assert_eq!(
            cluster.rehearser.poll_timeout(),
            cluster.now + INTERVAL_AFTER_PROBLEM
        );
        seen.extend(report.nodes);
    }
    assert_eq!(seen.len(), 9);
    cluster.admission = Box::new(|_| (200, "", 5));
    assert_eq!(cluster.round().problems, []);
}

#[test]
fn round_has_limits() {
    let pods = || (0..110).map(|number| pod(&format!("ns{number}"), &format!("p{number}-1")));
    let mut cluster = Cluster::new(vec![node("n1")], pods().collect());
    cluster.round();
    assert_eq!(cluster.dry_runs.len(), 100);

    let long = "ü".repeat(100_000).leak();
    cluster.admission = Box::new(|_| (403, long, 5));
    let report = cluster.round();
    assert_eq!(report.problems.len(), 16);
    assert!(serde_json::to_string(&report).unwrap().len() < 20_000);

    cluster.admission = Box::new(|_| (0, "no answer", 35_000));
    assert_eq!(cluster.round().problems.len(), 1);
    assert_eq!(cluster.dry_runs.len(), 2);
}

#[test]
fn nothing_is_sent_while_rehearsals_are_not_allowed() {
    let mut cluster = Cluster::shop();
    cluster.begin_round();
    cluster.rehearser.set_allowed(false, cluster.now);
    assert!(!cluster.rehearser.is_waiting());
    cluster.now = cluster.now + INTERVAL;
    assert_eq!(
        (cluster.poll(), cluster.rehearser.poll_timeout()),
        (None, Instant::NEVER)
    );
    assert_eq!(cluster.rehearser.report(), None);
    cluster.rehearser.set_allowed(true, cluster.now);
    assert!(cluster.poll().is_some());
}

#[test]
fn rehearsal_makes_way_for_a_remediation() {
    let (subject, boot, at) = (MemberId(1), BootId(1), Instant(1));
    let suspected = JudgeEvent::Suspected {
        subject,
        boot,
        incident: IncidentId(1),
        at,
    };
    let changed = |verdict| JudgeEvent::Changed {
        subject,
        boot,
        incident: None,
        verdict,
        causes: Causes::NONE,
        lasting: Causes::NONE,
        evidence: Evidence::default(),
        heard_by: None,
        reports: Vec::new(),
        farewell: None,
        longest_silence: Duration::ZERO,
        at,
    };
    for (event, seconds) in [
        (suspected, 30),
        (changed(Verdict::Dead), 60),
        (changed(Verdict::Leaving), 60),
    ] {
        let mut cluster = Cluster::shop();
        cluster.begin_round();
        cluster
            .rehearser
            .handle_judge_event(&changed(Verdict::Alive), cluster.now);
        assert!(cluster.rehearser.is_waiting());
        cluster.rehearser.handle_judge_event(&event, cluster.now);
        assert!(!cluster.rehearser.is_waiting());
        assert_eq!(cluster.poll(), None);
        assert_eq!(cluster.rehearser.poll_timeout(), cluster.now + SECOND * seconds);
    }
}

#[test]
fn refuser_is_the_first_name_in_the_message() {
    for (message, refuser) in [
        (DENIED, Some(Refuser::Webhook("check.example.org"))),
        (
            "Internal error occurred: failed calling webhook \"a.b\": failed to call webhook: Post \"https://x\"",
            Some(Refuser::Webhook("a.b")),
        ),
        (
            "pods \"web\" is forbidden: ValidatingAdmissionPolicy 'p' with binding 'b' denied request: see webhook \"w\"",
            Some(Refuser::Policy("p")),
        ),
        ("webhook \"cut", None),
        ("pods \"web\" is forbidden: User \"x\" cannot patch", None),
    ] {
        assert_eq!(Refuser::of(message), refuser);
    }
}

#[test]
fn round_without_facts_keeps_the_last_report() {
    let mut cluster = Cluster::shop();
    cluster.admission = Box::new(|_| (400, DENIED, 5));
    let report = cluster.round();
    cluster.now = cluster.rehearser.poll_timeout();
    while let Some(request) = cluster.poll() {
        assert!(matches!(request, Request::Read(_)), "{request:?}");
        cluster
            .rehearser
            .handle_reply(Reply::Silence("down".to_owned()), cluster.now);
    }
    assert_eq!(cluster.rehearser.report(), Some(&report));
    assert_eq!(cluster.rehearser.poll_timeout(), cluster.now + SECOND * 30);
}

#[test]
fn invalid_report_is_refused_with_its_place() {
    let mut cluster = Cluster::shop();
    cluster.admission = Box::new(|_| (400, DENIED, 5));
    let report = cluster.round();
    let text = serde_json::to_string(&report).unwrap();
    assert_eq!(Report::decode(&text), Ok(report));
    for wrong in [
        text.replace("shop", ".."),
        text.replace("web-1", "a/b"),
        text.replace("refused", "new"),
        String::new(),
    ] {
        let error = Report::decode(&wrong).unwrap_err();
        assert!(
            error.contains("node-failure-detector-status: rehearsal.json"),
            "{error}"
        );
    }
}
