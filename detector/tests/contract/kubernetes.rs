//! Annotations, labels, taints, conditions, Events and ConfigMaps. Users and manifests rely on their names.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeMap;
use std::time::Duration;

use detector::host::problems::Problems;
use detector::host::rules::{HostProblem, Problem};
use detector::kube::agent::AgentApi;
use detector::kube::client::Servers;
use detector::kube::conditions::{self, ConditionNames};
use detector::kube::config_map::ConfigMapWrite;
use detector_controller::api::{ApiEvent, Command, Request};
use detector_controller::plan::PlannedForce;
use detector_controller::rehearsal::report::{self, Report};
use detector_controller::verdicts;
use detector_controller::{Config, Remediator, Settings};
use detector_core::agent::alive::{Announcement, Blocked};
use detector_core::gate::Record;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::names;
use detector_core::profile::Profile;
use detector_core::roster::{Member, PublicKey, Roster, StewardEntry, shard};
use detector_core::time::{Instant, Wall};
use detector_core::verdict::{Cause, Causes, Evidence, Verdict};
use detector_k8s::call::{Call, build_request};
use detector_k8s::http::Http;
use detector_k8s::objects::lease::{Lease, LeaseName};
use detector_k8s::objects::{Endpoint, EndpointSlice, ForceConsent, Node, Owner, Pod, PodRef, ledger};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
use detector_k8s::scope::Scope;
use detector_k8s::view::{NamespaceView, NodeView, PodView};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

const ADMISSION: &str = include_str!("../../../deploy/base/admission.yaml");
const AGENT: &str = include_str!("../../../deploy/base/agent.yaml");
const NAMESPACE: &str = include_str!("../../../deploy/base/namespace.yaml");
const RIGHTS: &str = include_str!("../../../deploy/base/rbac.yaml");
const SETTINGS: &str = include_str!("../../../deploy/base/settings.yaml");
const STEWARD: &str = include_str!("../../../deploy/base/steward.yaml");

/// Wall clock of all tests, in ms since the epoch.
const WALL: u64 = 1_767_225_600_000;
const START: Instant = Instant(1_000_000_000_000);
const BOOT: BootId = BootId(0xb0);
const INCIDENT: IncidentId = IncidentId(0xab);

#[test]
fn names_are_the_same_in_program_and_manifests() {
    let quoted = [
        (names::PUBLIC_KEY, "'node-failure-detector.io/public-key'"),
        (names::ALIVE, "'node-failure-detector.io/alive'"),
        (names::MACHINE, "'node-failure-detector.io/machine'"),
        (
            names::DEAD_TAINT,
            "'status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead'",
        ),
        (
            names::DEGRADED_TAINT,
            "'status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-degraded'",
        ),
        (names::OLD_DEAD_TAINT, "'node-failure-detector.io/dead'"),
        (names::OLD_DEGRADED_TAINT, "'node-failure-detector.io/degraded'"),
        (names::NO_SCHEDULE, "'NoSchedule'"),
        (names::REACHABLE, "'node-failure-detector.io/Reachable'"),
        (names::REASON, "'NodeFailureDetected'"),
        (names::CONTROLLER, "'node-failure-detector.io/steward'"),
        (names::AGENT, "'node-failure-detector.io/agent'"),
        (names::ROSTER, "'node-failure-detector-roster-0'"),
        (names::STEWARDS, "'node-failure-detector-stewards'"),
        (names::SILENCES, "'node-failure-detector-silences'"),
        (names::LEDGER, "'node-failure-detector-ledger'"),
    ];
    for (name, literal) in quoted {
        assert_eq!(format!("'{name}'"), literal);
        assert!(ADMISSION.contains(literal), "{literal} is not in admission.yaml");
    }
    for shard in names::ROSTER_SHARDS {
        assert!(
            ADMISSION.contains(&format!("'{shard}'")),
            "{shard} is not in admission.yaml"
        );
    }
    let roster = format!(
        "[{}, node-failure-detector-stewards]",
        names::ROSTER_SHARDS.join(", ")
    );
    let with_switch = roster.replace('[', "[node-failure-detector, ");
    for map in [roster.as_str(), "[node-failure-detector-ledger]", &with_switch] {
        assert!(
            RIGHTS.contains(&format!("resourceNames: {map}")),
            "{map} is not in rbac.yaml"
        );
    }
    assert_eq!(names::NAMESPACE, "node-failure-detector");
    assert!(NAMESPACE.contains("kind: Namespace\nmetadata:\n  name: node-failure-detector\n"));
    assert_eq!(
        (names::SETTINGS, verdicts::PAUSED),
        ("node-failure-detector", "paused")
    );
    let settings =
        "kind: ConfigMap\nmetadata:\n  name: node-failure-detector\n  namespace: node-failure-detector\n";
    assert!(SETTINGS.contains(settings) && SETTINGS.contains("`paused: \"true\"`"));
}

#[test]
fn names_of_the_forced_move_are_the_same_in_program_and_policies() {
    let nodes = include_str!("../../../deploy/force/steward-nodes.yaml");
    let status = include_str!("../../../deploy/force/node-status.yaml");
    for (name, literal, policy) in [
        (names::FENCED, "'node-failure-detector.io/fenced'", nodes),
        (
            names::OUT_OF_SERVICE,
            "'node.kubernetes.io/out-of-service'",
            nodes,
        ),
        (
            names::FENCE_WANTED,
            "'node-failure-detector.io/FenceWanted'",
            status,
        ),
    ] {
        assert_eq!(format!("'{name}'"), literal);
        assert!(
            policy.contains(literal) && !ADMISSION.contains(literal),
            "{literal}"
        );
    }
}

#[test]
fn manifests_keep_labels_and_service_accounts() {
    for (manifest, kind, role) in [(AGENT, "DaemonSet", "agent"), (STEWARD, "Deployment", "steward")] {
        let labels =
            format!("{{app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: {role}}}");
        let names = format!("  name: {role}\n  namespace: node-failure-detector\n  labels: {labels}\n");
        let head = format!("kind: {kind}\nmetadata:\n{names}");
        assert!(manifest.contains(&head), "{head}");
        assert!(manifest.contains(&format!("matchLabels: {labels}\n")), "{labels}");
        assert!(
            manifest.contains(&format!("serviceAccountName: {role}\n")),
            "{role}"
        );
        let account =
            format!("kind: ServiceAccount\nmetadata: {{name: {role}, namespace: node-failure-detector}}");
        assert!(NAMESPACE.contains(&account), "{account}");
        assert!(ADMISSION.contains(&format!("'system:serviceaccount:node-failure-detector:{role}'")));
    }
}

#[test]
fn labels_and_annotations_of_a_node_are_read() {
    let key = "ab".repeat(32);
    let node: NodeView = serde_json::from_value(json!({
        "metadata": {
            "labels": {"topology.kubernetes.io/zone": "a", "node-role.kubernetes.io/control-plane": ""},
            "annotations": {
                "node-failure-detector.io/public-key": key,
                "node-failure-detector.io/alive": "00000000000000b0 7",
            },
        },
        "status": {"conditions": [{"type": "node-failure-detector.io/Reachable", "reason": "Leaving"}]},
    }))
    .unwrap();
    let member = node.member();
    assert_eq!((member.zone.as_str(), member.control_plane), ("a", true));
    assert_eq!(member.key, Some(PublicKey([0xab; 32])));
    let node = node.node(&Scope::default());
    assert_eq!(node.alive.as_deref(), Some("00000000000000b0 7"));
    assert_eq!((node.reachable.as_deref(), node.spared), (Some("Leaving"), None));
}

#[test]
fn opt_out_protects_node_namespace_and_pod() {
    let off = json!({"metadata": {"annotations": {"node-failure-detector.io/remediation": "off"}}});
    let node: NodeView = serde_json::from_value(off.clone()).unwrap();
    assert!(node.node(&Scope::default()).spared.is_some());
    let namespace: NamespaceView = serde_json::from_value(off.clone()).unwrap();
    assert!(namespace.opted_out());
    let pod: PodView = serde_json::from_value(off).unwrap();
    assert!(pod.pod().opted_out);
    let excluded = json!({"metadata": {"labels": {"node.kubernetes.io/exclude-disruption": ""}}});
    let node: NodeView = serde_json::from_value(excluded).unwrap();
    assert!(node.node(&Scope::default()).spared.is_some());
}

#[test]
fn annotation_force_keeps_its_values() {
    for (value, consent) in [
        ("gate", ForceConsent::Gate),
        ("true", ForceConsent::True),
        (" True", ForceConsent::True),
        ("always", ForceConsent::Always),
        ("false", ForceConsent::Unset),
        ("yes", ForceConsent::Unset),
    ] {
        let pod = json!({"metadata": {"annotations": {"node-failure-detector.io/force": value}}});
        let pod: PodView = serde_json::from_value(pod).unwrap();
        assert_eq!(pod.pod().force_consent, consent, "{value}");
    }
}

#[test]
fn plan_of_a_forced_move_keeps_its_fields() {
    let force = PlannedForce {
        proof: None,
        blocks_storage: true,
        why: "so".to_owned(),
        blocks_gate: Some("thus".to_owned()),
        starts_empty: true,
    };
    assert_eq!(
        serde_json::to_string(&force).unwrap(),
        r#"{"proof":null,"blocks_storage":true,"why":"so","blocks_gate":"thus"}"#
    );
}

#[test]
fn config_maps_keep_their_keys() {
    assert_eq!(
        (ledger::KEY, shard::MEMBERS, shard::STEWARDS),
        ("ledger", "members", "stewards")
    );
    let publish = ConfigMapWrite {
        name: names::ROSTER,
        resource_version: Some("7".to_owned()),
        data: Some((shard::MEMBERS, "text".to_owned())),
    };
    let http = publish.http();
    let path = "/api/v1/namespaces/node-failure-detector/configmaps/node-failure-detector-roster-0";
    assert_eq!((http.method, http.path.as_str()), ("PATCH", path));
    assert_eq!(http.body.pointer("/data/members"), Some(&json!("text")));
}

#[test]
fn report_of_a_rehearsal_keeps_its_key_and_fields() {
    let text = include_str!("stored/0.1.0-cff910b/rehearsal").trim_end();
    assert_eq!(report::KEY, "rehearsal.json");
    assert_eq!(
        serde_json::to_string(&Report::decode(text).unwrap()).unwrap(),
        text
    );
    assert!(Report::decode(&text.replace("\"node\":", "\"later\":1,\"node\":")).is_ok());
}

/// The text in this field of an object.
fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object.get(field).and_then(Value::as_str).unwrap()
}

/// Type, status and reason of a condition.
fn brief(condition: &Value) -> [&str; 3] {
    ["type", "status", "reason"].map(|field| text(condition, field))
}

fn id(name: &str) -> MemberId {
    MemberId::of_node(&format!("uid-{name}"))
}

fn scheduler_lease() -> Lease {
    Lease {
        id: LeaseName {
            namespace: "kube-system".to_owned(),
            name: "kube-scheduler".to_owned(),
        },
        resource_version: "30".to_owned(),
        holder: "n1_5c0e".to_owned(),
        is_coordinated: false,
    }
}

/// A steward in mode `observe`, in a cluster of nine members. The member `n1` has a Node with one pod.
struct Cluster {
    remedy: Remediator,
    now: Instant,
    node: Node,
    pod: Pod,
    /// Whether a confirmation finds the node silent.
    is_silent: bool,
    /// Whether the API server fails to list pods.
    is_list_broken: bool,
    /// All requests that `enforce` would have sent.
    requests: Vec<Http>,
}

impl Cluster {
    fn new(change: impl FnOnce(&mut Node, &mut Pod)) -> Self {
        let member = |name: &str| Member {
            name: name.to_owned(),
            uid: format!("uid-{name}"),
            addresses: Vec::new(),
            zone: String::new(),
            key: None,
            control_plane: false,
            leaving: false,
        };
        let steward = StewardEntry {
            id: MemberId(1),
            node: "n9".to_owned(),
            address: ([127, 0, 0, 1], 274).into(),
            key: PublicKey([0; 32]),
        };
        let config = Config {
            own: steward.id,
            own_node: steward.node.clone(),
            profile: Profile::LAN,
            settings: Settings {
                release_leases: vec![scheduler_lease().id],
                ..Settings::default()
            },
            seed: 1,
        };
        let mut node = Node {
            name: "n1".to_owned(),
            uid: "uid-n1".to_owned(),
            resource_version: "10".to_owned(),
            ..Node::default()
        };
        let mut pod = Pod {
            id: PodRef {
                namespace: "shop".to_owned(),
                name: "web".to_owned(),
                uid: "uid-web".to_owned(),
            },
            resource_version: "20".to_owned(),
            owner: Some(Owner {
                api_version: "apps/v1".to_owned(),
                kind: "ReplicaSet".to_owned(),
                name: "web".to_owned(),
                uid: "uid-owner".to_owned(),
            }),
            ready: true,
            moves_early: Some(true),
            ..Pod::default()
        };
        change(&mut node, &mut pod);
        let endpoint = Endpoint {
            node: node.name.clone(),
            pod: Some(pod.id.uid.clone()),
            addresses: pod.addresses.clone(),
            ready: false,
            serving: false,
            ending: pod.terminating,
        };
        let slice = EndpointSlice {
            namespace: "shop".to_owned(),
            name: "web".to_owned(),
            port: None,
            tcp_ports: Vec::new(),
            has_hostnames: false,
            endpoints: vec![Some(endpoint)],
            service: String::new(),
        };
        let mut cluster = Self {
            remedy: Remediator::new(config, Wall { at: START, ms: WALL }),
            now: START,
            node: node.clone(),
            pod,
            is_silent: true,
            is_list_broken: false,
            requests: Vec::new(),
        };
        let members = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"].map(member);
        cluster
            .remedy
            .set_roster(&Roster::new(members, vec![steward]), START);
        for event in [
            ApiEvent::Paused(None),
            ApiEvent::Node(node),
            ApiEvent::Node(Node {
                name: "n2".to_owned(),
                uid: "uid-n2".to_owned(),
                ..Node::default()
            }),
            ApiEvent::Slice(slice),
        ] {
            cluster.remedy.handle_api(event, START);
        }
        cluster
    }

    fn judge(&mut self, verdict: Verdict, causes: Causes) {
        let judgement = JudgeEvent::Changed {
            subject: id("n1"),
            boot: BOOT,
            incident: Some(INCIDENT),
            verdict,
            causes,
            lasting: causes,
            evidence: Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            farewell: None,
            longest_silence: Duration::ZERO,
            at: self.now,
        };
        self.remedy.handle_judge_event(&judgement, self.now);
    }

    /// All observers have heard the node in this number of rounds.
    fn report_healthy(&mut self, rounds: u32) {
        let judgement = JudgeEvent::HealthyRounds {
            subject: id("n1"),
            boot: BOOT,
            rounds,
            at: self.now,
        };
        self.remedy.handle_judge_event(&judgement, self.now);
    }

    fn run(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            while let Some(command) = self.remedy.poll_command() {
                self.execute(command);
            }
            let next = self.now + Duration::from_millis(1);
            self.now = self.remedy.poll_timeout().max(next).min(end);
            self.remedy.handle_timeout(self.now);
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::DryRun(request) => self.requests.push(build_request(&request.call, "n9")),
            Command::Call(Request { id, call, .. }) => {
                let outcome = match call {
                    Call::Read(Read::Node { .. }) => Outcome::Done(Answer::Node(self.node.clone().into())),
                    Call::Read(Read::Leases) => Outcome::Done(Answer::Leases(vec![scheduler_lease()])),
                    Call::Read(Read::PodsOn { .. }) if self.is_list_broken => {
                        Outcome::GaveUp("503".to_owned())
                    }
                    Call::Read(Read::PodsOn { .. }) => Outcome::Done(Answer::Pods(vec![self.pod.clone()])),
                    Call::Read(Read::Namespace { .. }) => Outcome::Done(Answer::Namespace {
                        releases: detector_k8s::objects::Releases::Off,
                        opted_out: false,
                        is_observed: false,
                        labels: BTreeMap::new(),
                    }),
                    // A dry run sends the writes that undo.
                    Call::Condition { .. } => {
                        self.requests.push(build_request(&call, "n9"));
                        Outcome::Done(Answer::Node(self.node.clone().into()))
                    }
                    Call::Event { .. } => {
                        self.requests.push(build_request(&call, "n9"));
                        Outcome::Missing
                    }
                    _ => Outcome::Missing,
                };
                let answered = ApiEvent::Answered {
                    id,
                    tries: 1,
                    outcome,
                };
                self.remedy.handle_api(answered, self.now);
            }
            Command::Ask(JudgeRequest::Confirm { subject, boot, nonce }) => {
                let judgement = JudgeEvent::ConfirmationResult {
                    subject,
                    boot,
                    nonce,
                    dead: self.is_silent,
                    evidence: Evidence::default(),
                    at: self.now,
                };
                self.remedy.handle_judge_event(&judgement, self.now);
            }
            Command::Cancel(_)
            | Command::Ask(_)
            | Command::Record(_)
            | Command::Alarm(_)
            | Command::Retire(_) => {}
        }
    }

    /// Type and reason of each Event.
    fn events(&self) -> Vec<(&str, &str)> {
        let events = self.requests.iter().filter(|http| http.path.ends_with("/events"));
        events
            .map(|http| (text(&http.body, "type"), text(&http.body, "reason")))
            .collect()
    }

    fn assert_event(&self, kind: &str, reason: &str) {
        let events = self.events();
        assert!(events.contains(&(kind, reason)), "no {kind} {reason}: {events:?}");
    }

    /// The value in this place of the first request to this path that has one.
    fn written(&self, path: &str, place: &str) -> &Value {
        let requests = self.requests.iter().filter(|http| http.path == path);
        let mut found = requests.filter_map(|http| http.body.pointer(place));
        found
            .next()
            .unwrap_or_else(|| panic!("nothing at {place} to {path}: {:#?}", self.requests))
    }
}

#[test]
fn each_verdict_has_its_condition_and_event() {
    let table = [
        (
            Verdict::Unknown,
            "NotHeardYet",
            "Unknown",
            "Normal",
            "NodeNotHeardYet",
        ),
        (Verdict::Alive, "Heard", "True", "Normal", "NodeHeard"),
        (Verdict::Degraded, "Degraded", "True", "Warning", "NodeDegraded"),
        (Verdict::Away, "AgentAway", "Unknown", "Normal", "AgentAway"),
        (
            Verdict::Partial,
            "PartlyHeard",
            "Unknown",
            "Warning",
            "NodePartlyHeard",
        ),
        (Verdict::Deaf, "HearsNobody", "False", "Warning", "NodeDeaf"),
        (Verdict::Leaving, "Leaving", "False", "Normal", "NodeLeaving"),
        (
            Verdict::Dead,
            "NodeFailureDetected",
            "False",
            "Warning",
            "NodeDead",
        ),
    ];
    for (verdict, reason, status, kind, event) in table {
        // Without an earlier condition, nothing is written about a node that is well.
        let mut cluster = Cluster::new(|node, _| node.reachable = Some("Other".to_owned()));
        cluster.judge(verdict, Causes::NONE);
        cluster.run(6);
        let condition = cluster.written("/api/v1/nodes/n1/status", "/status/conditions/0");
        let expected = ["node-failure-detector.io/Reachable", status, reason];
        assert_eq!(brief(condition), expected);
        cluster.assert_event(kind, event);
    }
}

#[test]
fn remediation_keeps_taint_marks_and_events() {
    let mut cluster = Cluster::new(|_, _| ());
    cluster.judge(Verdict::Dead, Causes::NONE);
    cluster.run(10);
    let map = "/api/v1/namespaces/node-failure-detector/configmaps/node-failure-detector-ledger";
    assert!(cluster.written(map, "/data/ledger").is_string());
    let soft =
        json!({"key": names::DEAD_TAINT, "value": "00000000000000ab.soft", "effect": "PreferNoSchedule"});
    let hard = json!({"key": names::DEAD_TAINT, "value": "00000000000000ab", "effect": "NoSchedule"});
    let taints = cluster
        .requests
        .iter()
        .filter_map(|http| http.body.pointer("/spec/taints"));
    assert_eq!(Vec::from_iter(taints.take(2)), [&json!([soft]), &json!([hard])]);
    let marks = cluster.written("/api/v1/namespaces/shop/pods/web/status", "/status/conditions");
    let expected = [
        ["Ready", "False", "NodeFailureDetected"],
        ["DisruptionTarget", "True", "NodeFailureDetected"],
        ["ContainersReady", "False", "NodeFailureDetected"],
    ];
    assert!(marks.as_array().unwrap().iter().map(brief).eq(expected));
    // Later stewards and the admission policy read the end of this message.
    let message = marks.pointer("/0/message").and_then(Value::as_str).unwrap();
    assert!(
        message.ends_with(&format!("; the pod was ready in boot {BOOT}")),
        "{message}"
    );
    cluster.assert_event("Warning", "PodsDeleted");
    let events = "/apis/events.k8s.io/v1/namespaces/default/events";
    assert_eq!(
        cluster.written(events, "/reportingController"),
        "node-failure-detector.io/steward"
    );
    assert_eq!(cluster.written(events, "/action"), "Remedy");

    // The node returns. Its endpoint stays not ready, although its pod is ready.
    cluster.judge(Verdict::Alive, Causes::NONE);
    cluster.report_healthy(50);
    cluster.run(20);
    cluster.assert_event("Normal", "NodeReturned");
    cluster.assert_event("Warning", "EndpointsMissing");
}

/// The admission policy of the chart allows no other patch.
#[test]
fn release_of_a_lease_keeps_its_patch_and_event() {
    let mut cluster = Cluster::new(|_, _| ());
    cluster.judge(Verdict::Dead, Causes::NONE);
    cluster.run(10);
    let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler";
    let patch = json!({
        "metadata": {"resourceVersion": "30"},
        "spec": {"holderIdentity": "", "leaseDurationSeconds": 1},
    });
    assert_eq!(cluster.written(path, ""), &patch);
    cluster.assert_event("Warning", "LeaseReleased");
}

#[test]
fn stalled_remediation_keeps_its_event() {
    let mut cluster = Cluster::new(|_, _| ());
    cluster.is_list_broken = true;
    cluster.judge(Verdict::Dead, Causes::NONE);
    cluster.run(30);
    cluster.assert_event("Warning", "RemediationStalled");
}

#[test]
fn degraded_nodes_keep_their_taint_and_events() {
    let mut cluster = Cluster::new(|_, _| ());
    cluster.judge(Verdict::Degraded, Causes::NONE.with(Cause::Kubelet));
    cluster.run(15);
    let taint = cluster.written("/api/v1/nodes/n1", "/spec/taints/0");
    assert_eq!(taint.get("key"), Some(&json!(names::DEGRADED_TAINT)));
    assert_eq!(taint.get("effect"), Some(&json!("PreferNoSchedule")));
    let value = taint.get("value").and_then(Value::as_str);
    assert_eq!(
        value.and_then(|value| value.split_once('.')).map(|(_, end)| end),
        Some("soft")
    );
    cluster.assert_event("Warning", "NodeTainted");
    cluster.judge(Verdict::Alive, Causes::NONE);
    cluster.run(15);
    cluster.assert_event("Normal", "NodeUntainted");
}

#[test]
fn nodes_that_are_left_alone_keep_their_events() {
    let mut held = Cluster::new(|node, _| node.spared = Some("opted out"));
    held.judge(Verdict::Dead, Causes::NONE);
    held.run(10);
    held.assert_event("Warning", "RemediationHeld");

    let mut unconfirmed = Cluster::new(|_, _| ());
    unconfirmed.is_silent = false;
    unconfirmed.judge(Verdict::Dead, Causes::NONE);
    unconfirmed.run(60);
    unconfirmed.assert_event("Warning", "PodsLeft");
}

#[test]
fn pods_that_do_not_end_keep_their_event() {
    let mut cluster = Cluster::new(|_, pod| (pod.terminating, pod.due_ms) = (true, Some(WALL)));
    cluster.judge(Verdict::Alive, Causes::NONE);
    cluster.run(300);
    cluster.assert_event("Warning", "PodStuckTerminating");
}

/// Problems of the host, and the condition that each makes False.
const PROBLEMS: [(&str, Option<&str>); 37] = [
    ("ForkFailedOutOfPIDs", Some("KernelReady")),
    ("MissingLoopbackInterface", Some("NetworkingReady")),
    ("InterfaceMissing", Some("NetworkingReady")),
    ("InterfaceNotUp", Some("NetworkingReady")),
    ("InterfaceNotRunning", Some("NetworkingReady")),
    ("NodeAddressMissing", Some("NetworkingReady")),
    ("NetworkAgentNotRunning", Some("NetworkingReady")),
    ("PodsUnreachable", Some("NetworkingReady")),
    ("KubeProxyNotHealthy", Some("NetworkingReady")),
    ("FilesystemReadOnly", Some("StorageReady")),
    ("DiskHung", Some("StorageReady")),
    ("ContainerRuntimeNotRunning", Some("ContainerRuntimeReady")),
    ("ContainersOutOfPIDs", Some("ContainerRuntimeReady")),
    ("PodStuckTerminating", Some("ContainerRuntimeReady")),
    ("ConntrackExceededKernel", None),
    ("SecondaryAddressMissing", None),
    ("BondMemberNotRunning", None),
    ("PodOutOfPIDs", None),
    ("UserOutOfProcesses", None),
    ("OutOfMemory", None),
    ("TaskHung", None),
    ("DiskError", None),
    ("FilesystemError", None),
    ("VolumeReadOnly", None),
    ("IPAMDNotReady", Some("NetworkingReady")),
    ("XFSSmallAverageClusterSize", None),
    ("NFSServerNotResponding", None),
    ("KernelTableFull", None),
    ("KernelOops", None),
    ("SoftLockup", None),
    ("HardwareError", None),
    ("GPUError", None),
    ("InterfaceHung", None),
    ("LinkFlapping", None),
    ("UnregisterNetDevice", None),
    ("Ext4Warning", None),
    ("PodOutOfMemory", None),
];

fn finding(reason: &str) -> HostProblem {
    HostProblem {
        problem: Problem::of_reason(reason).unwrap(),
        about: "part".to_owned(),
        note: "it is broken".to_owned(),
    }
}

#[test]
fn each_problem_has_its_condition() {
    let parts = [
        "KernelReady",
        "NetworkingReady",
        "StorageReady",
        "ContainerRuntimeReady",
    ];
    for (reason, condition) in PROBLEMS {
        let mut problems = Problems::default();
        for seconds in [0, 200] {
            problems.handle_problems(&[finding(reason)], START + Duration::from_secs(seconds));
        }
        assert_eq!(problems.take_new_problems(), [finding(reason)], "{reason}");
        for (types, prefix) in [
            (ConditionNames::Own, "node-failure-detector.io/"),
            (ConditionNames::Shared, ""),
        ] {
            // The Node has no conditions yet.
            let node = json!({"metadata": {"uid": "uid-n1"}}).try_into().unwrap();
            let patch =
                conditions::patch(&node, &problems.conditions(), types, WALL, &mut Vec::new()).unwrap();
            let written = patch
                .pointer("/status/conditions")
                .and_then(Value::as_array)
                .unwrap();
            assert_eq!(written.len(), parts.len());
            for (written, part) in written.iter().zip(parts) {
                let is_broken = condition == Some(part);
                let (status, reason) = if is_broken {
                    ("False", reason)
                } else {
                    ("True", "NothingFound")
                };
                assert_eq!(brief(written), [&format!("{prefix}{part}"), status, reason]);
            }
        }
    }
    for part in parts {
        assert!(
            ADMISSION.contains(&format!("'{part}'")),
            "{part} is not in admission.yaml"
        );
    }
}

/// Answers each request with the same Node. Keeps method, path and body of each request.
async fn serve(listener: &TcpListener, requests: &mut Vec<(String, Value)>) {
    let node = json!({"metadata": {"name": "n1", "uid": "uid-n1", "resourceVersion": "1"}}).to_string();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        let (mut head, mut length) = (Vec::new(), 0);
        loop {
            let mut line = String::new();
            stream.read_line(&mut line).await.unwrap();
            if line.trim().is_empty() {
                break;
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            head.push(line);
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.unwrap();
        let first = head
            .first()
            .map(|line| line.replace(" HTTP/1.1", "").trim().to_owned());
        requests.push((
            first.unwrap_or_default(),
            serde_json::from_slice(&body).unwrap_or_default(),
        ));
        let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close";
        let answer = format!("{head}\r\ncontent-length: {}\r\n\r\n{node}", node.len());
        stream.get_mut().write_all(answer.as_bytes()).await.unwrap();
    }
}

#[tokio::test]
async fn agent_writes_keep_annotations_and_field_manager() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": server}}], "users": [{"name": "u", "user": {}}],
    });
    std::fs::write(file.path(), config.to_string()).unwrap();
    let api = AgentApi::new(
        Servers::connect(Some(file.path())).await.unwrap(),
        "n1".to_owned(),
    );
    let wall = Wall { at: START, ms: WALL };
    let gate = r#"{"boot":"0000000000000004","epoch":5,"mode":"enforce","pauseMs":30000,"guards":["0000000000000001/0000000000000002"]}"#;
    let mut requests = Vec::new();
    tokio::select! {
        () = serve(&listener, &mut requests) => {}
        () = async {
            api.publish_key("uid-n1", &PublicKey([0xab; 32]), |_| true).await.unwrap();
            api.write_alive("uid-n1", Announcement { boot: BOOT, blocked: Blocked::Outbound }, 7).await.unwrap();
            api.write_gate(&Record::parse(gate).unwrap(), "1").await.unwrap();
            let conditions = Problems::default().conditions();
            api.write_conditions("uid-n1", &conditions, ConditionNames::Own, wall).await.unwrap();
            api.create_event("uid-n1", &finding("DiskError"), wall).await.unwrap();
        } => {}
    }
    for (request, body) in &requests {
        crate::openapi::writes::check(request, body);
    }
    let requests: BTreeMap<String, Vec<Value>> =
        requests.into_iter().fold(BTreeMap::new(), |mut all, (to, body)| {
            all.entry(to).or_insert_with(Vec::new).push(body);
            all
        });
    let annotations = requests.get("PATCH /api/v1/nodes/n1").unwrap().iter();
    let annotations: Vec<&Value> = annotations
        .filter_map(|body| body.pointer("/metadata/annotations"))
        .collect();
    let expected = [
        json!({"node-failure-detector.io/public-key": "ab".repeat(32)}),
        json!({"node-failure-detector.io/alive": "00000000000000b0 7 outbound"}),
        json!({"node-failure-detector.io/gate": gate}),
    ];
    assert_eq!(annotations, expected.each_ref());
    let status = "PATCH /api/v1/nodes/n1/status?fieldManager=node-failure-detector.io%2Fagent";
    assert!(requests.contains_key(status), "{requests:#?}");
    let events = requests
        .get("POST /apis/events.k8s.io/v1/namespaces/default/events")
        .unwrap();
    let event = events.first().unwrap();
    for (field, value) in [
        ("reportingController", "node-failure-detector.io/agent"),
        ("action", "Report"),
        ("type", "Warning"),
        ("reason", "DiskError"),
    ] {
        assert_eq!(event.get(field), Some(&json!(value)));
    }
}
