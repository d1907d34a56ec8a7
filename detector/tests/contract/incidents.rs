//! Incident records of schema 2. A steward writes them to a file, and logs them under the target `incident`.
//! `NodeIncident` objects are made of them.

use std::collections::BTreeMap;
use std::net::UdpSocket;

use detector::clock;
use detector_common::state::PeerState;
use detector_controller::incident::{IncidentRecord, Step};
use detector_controller::node_incident::{
    IncidentReporter, NodeIncident, Obstacle, ReplacementState, ReportCommand,
};
use detector_controller::{Sickness, Stop};
use detector_core::agent::{Agent, AgentCommand};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::keys::HostKey;
use detector_core::message::GoodbyeReason;
use detector_core::peer_states::PeerStates;
use detector_core::profile::Profile;
use detector_core::roster::file;
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Causes, Evidence, Hold, Verdict};
use detector_k8s::call::WriteKind;
use serde_json::{Value, json};

use crate::documents::{Files, Role, free_port, until};

/// One line for each kind of step. The step `verdict` has three lines: the others have causes or an observer.
const LINES: &str = include_str!("stored/0.1.0-89207b5/incident-log");

/// The steps of these lines.
fn steps() -> [Step; 14] {
    let evidence = Evidence {
        observers: 8,
        quorum: 5,
        silent: 7,
        unable: 1,
        losses: 84,
        window_us: 120_000,
        span_us: 121_000,
        weight: 35.5,
        last_echo_us: Some(150_000),
        first_loss_us: Some(130_000),
    };
    [
        Step::Suspected,
        Step::Verdict {
            verdict: Verdict::Dead,
            causes: Causes::NONE,
            evidence,
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        },
        Step::Verdict {
            verdict: Verdict::Degraded,
            causes: Causes::NONE.with(Cause::Agent).with(Cause::Kubelet),
            evidence: Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        },
        Step::Verdict {
            verdict: Verdict::Partial,
            causes: Causes::NONE,
            evidence: Evidence::default(),
            heard_by: Some("n5".to_owned()),
            reports: Vec::new(),
            move_after: None,
        },
        Step::Held { hold: Hold::Storm },
        Step::Decided {
            write: WriteKind::Taint,
            object: "n1".to_owned(),
            enforced: true,
        },
        Step::Written {
            write: WriteKind::Delete,
            object: "shop/web-1".to_owned(),
            tries: 2,
        },
        Step::Failed {
            write: WriteKind::Slice,
            object: "shop/web".to_owned(),
            reason: "refused".to_owned(),
        },
        Step::Looked {
            dead: true,
            evidence: Evidence::default(),
        },
        Step::Spared {
            pod: "shop/db-0".to_owned(),
            reason: "StatefulSet".to_owned(),
        },
        Step::Connections {
            refused: 12,
            ended: 3,
            ports: None,
            enforced: true,
        },
        Step::Revoked,
        Step::Returned,
        Step::Closed,
    ]
}

#[test]
fn each_step_keeps_its_line() {
    assert_eq!(LINES.lines().count(), steps().len());
    for (line, step) in LINES.lines().zip(steps()) {
        let entry = IncidentRecord {
            v: 2,
            incident: IncidentId(0xab),
            node: "n1".to_owned(),
            boot: BootId(0xb0),
            steward: "n9".to_owned(),
            at_us: 5_000_000,
            wall_ms: 1_767_225_600_123,
            step,
        };
        assert_eq!(String::from_utf8(entry.encode().unwrap()).unwrap(), line);
        assert_eq!(IncidentRecord::decode(line.as_bytes()).unwrap(), entry);
    }
}

/// A `NodeIncident` with each field.
fn full_object() -> Value {
    let write = json!({"decidedMs": 3_600, "writtenMs": 3_610, "why": "e"});
    json!({
        "node": "n1", "boot": "00000000000000b0", "steward": "n9", "startedMs": 1_767_225_600_123_u64, "verdict": "Dead",
        "mode": "enforce", "detectedMs": 130, "podsMoved": 1, "replacements": "ready", "recoveredMs": 1_040, "mistaken": true,
        "sick": {"cause": "link", "evidence": "f", "stopped": "g"},
        "drill": true, "shortPause": true, "heardAgainMs": 9_000, "endedMs": 22_000, "omittedSteps": 1, "omittedPods": 2,
        "timeline": [{"at_ms": 70, "repeats": 1, "last_ms": 80, "step": "suspected"}],
        "pods": {"shop/web-5d-a": {"outcome": "moved", "decidedMs": 150, "writtenMs": 160, "repeats": 2, "why": "a", "kubernetesMs": 3,
            "force": write}},
        "force": {"proof": "storage", "checkedMs": 3_500, "waiting": ["shop/db-0"], "missing": ["d"], "request": write,
            "fence": write, "notReady": write},
        "workloads": {"shop/web-5d": {"deployment": "web", "pods": 1, "forced": true, "ready": 1, "state": "pending", "sinceMs": 310,
            "reason": "unschedulable", "message": "0/4 nodes", "delayedBy": "no_leader"}},
        "leases": {"kube-system/kube-scheduler": {"holder": "n1_7", "decidedMs": 1_100, "releasedMs": 1_200, "why": "b"}},
        "stalls": {"hand_over": {"reason": "c", "sinceMs": 10_000, "untilMs": 12_000}},
        "kubernetes": {"notReadyMs": 45_000, "checkedMs": 60_000},
    })
}

#[test]
fn object_keeps_its_fields_and_words() {
    let report: NodeIncident = serde_json::from_value(full_object()).unwrap();
    assert_eq!(json!(report), full_object());
    let states = [
        (ReplacementState::Ready, "ready"),
        (ReplacementState::NotNeeded, "not_needed"),
        (ReplacementState::Starting, "starting"),
        (ReplacementState::Pending, "pending"),
        (ReplacementState::NotCreated, "not_created"),
        (ReplacementState::Unknown, "word_of_a_later_version"),
    ];
    for (state, word) in states {
        assert_eq!(
            serde_json::from_value::<ReplacementState>(json!(word)).unwrap(),
            state
        );
    }
    let obstacles = [
        (Obstacle::NotReleased, "not_released"),
        (Obstacle::NoLeader, "no_leader"),
        (Obstacle::Quota, "quota"),
        (Obstacle::Webhook, "webhook"),
        (Obstacle::Refused, "refused"),
        (Obstacle::Unschedulable, "unschedulable"),
        (Obstacle::Container, "container"),
        (Obstacle::Unknown, "word_of_a_later_version"),
    ];
    for (obstacle, word) in obstacles {
        assert_eq!(serde_json::from_value::<Obstacle>(json!(word)).unwrap(), obstacle);
    }
}

/// The API server drops each field that the schema lacks.
#[test]
fn resource_has_each_field_and_keeps_its_columns() {
    let resource = include_str!("../../../deploy/base/crd.yaml");
    let lines = |field: &str, indent: usize| {
        let mut lines = resource
            .lines()
            .skip_while(|line| !line.starts_with(&format!("{:indent$}{field}:", "")));
        let first = lines.next().unwrap_or_else(|| panic!("no field {field}"));
        let below = lines.take_while(|line| line.starts_with(&" ".repeat(indent + 1)));
        below.chain([first]).map(str::trim_start).collect::<Vec<_>>()
    };
    for (field, value) in full_object().as_object().unwrap() {
        let schema = lines(field, 10);
        let entry = value.as_object().and_then(|entries| entries.values().next());
        let entry = value
            .get(0)
            .or(entry.filter(|entry| entry.is_object() && field != "force"))
            .unwrap_or(value);
        for (inner, value) in entry.as_object().into_iter().flatten() {
            let start = if value.is_object() {
                format!("{inner}:")
            } else {
                format!("{inner}: {{")
            };
            let at = schema.iter().position(|line| line.starts_with(&start));
            let at = at.unwrap_or_else(|| panic!("{field}.{inner}"));
            // The fields of a write follow its type, its description and the word `properties`.
            let below = || schema.iter().skip(at + 4).take(3);
            for name in value.as_object().into_iter().flat_map(|fields| fields.keys()) {
                assert!(
                    below().any(|line| line.starts_with(&format!("{name}: {{"))),
                    "{field}.{inner}.{name}"
                );
            }
        }
    }
    let columns = resource
        .lines()
        .filter_map(|line| line.strip_prefix("    - {name: ")?.split(',').next());
    assert_eq!(
        columns.collect::<Vec<_>>(),
        [
            "Node",
            "Verdict",
            "Detected ms",
            "Pods moved",
            "Mode",
            "Replacements",
            "Recovered ms",
            "Proof",
            "Mistaken",
            "Steward",
            "Age",
            "Sick",
            "Short pause"
        ]
    );
}

/// Leases, stalls and the forced move have fields of their own, and the last release cannot read a timeline with `soften` or `nudge`.
#[test]
fn timeline_has_no_step_that_has_a_field_or_that_the_last_release_lacks() {
    let lease = r#""write":"lease","object":"kube-system/kube-scheduler""#;
    let steps = [
        r#""step":"held","hold":"storm""#.to_owned(),
        r#""step":"stalled","write":"taint","reason":"no answer""#.to_owned(),
        format!(r#""step":"decided",{lease},"enforced":true"#),
        format!(r#""step":"failed",{lease},"reason":"refused""#),
        format!(r#""step":"written",{lease},"tries":1"#),
        r#""step":"proof","proof":"off","waiting":["shop/db-0"]"#.to_owned(),
    ];
    let forced = [
        "fence_wanted",
        "fence",
        "node_lost",
        "force",
        "fail_pod",
        "unfence",
        "withdraw",
        "reinstate",
        "soften",
        "nudge",
    ];
    let forced =
        forced.map(|write| format!(r#""step":"written","write":"{write}","object":"shop/db-0","tries":1"#));
    let mut reporter = IncidentReporter::default();
    for step in steps.into_iter().chain(forced) {
        let start =
            r#""v":2,"incident":"00000000000000ab","node":"n1","boot":"00000000000000b0","steward":"n9""#;
        let line = format!(r#"{{{start},"at_us":0,"wall_ms":0,{step}}}"#);
        reporter.handle_record(
            &IncidentRecord::decode(line.as_bytes()).unwrap(),
            true,
            Instant(0),
        );
    }
    assert!(matches!(reporter.poll(Instant(0)), Some(ReportCommand::Read(..))));
    let Some(ReportCommand::Write(draft)) = reporter.poll(reporter.poll_timeout()) else {
        panic!("no write");
    };
    let report = draft.plan(&[]).unwrap().report;
    assert_eq!(
        json!(report.timeline),
        json!([
            {"at_ms": 0, "step": "held", "hold": "storm"},
            {"at_ms": 0, "step": "written", "write": "withdraw", "object": "shop/db-0", "tries": 1},
            {"at_ms": 0, "step": "written", "write": "reinstate", "object": "shop/db-0", "tries": 1},
        ])
    );
    assert_eq!((report.leases.len(), report.stalls.len()), (1, 1));
    // They also reject another outcome than their three.
    assert_eq!(
        json!(report).pointer("/pods/shop~1db-0/outcome"),
        Some(&json!("deleted"))
    );
}

#[test]
fn writes_and_holds_keep_their_names() {
    let writes = [
        (WriteKind::Ledger, "ledger"),
        (WriteKind::Taint, "taint"),
        (WriteKind::Slice, "slice"),
        (WriteKind::Mark, "mark"),
        (WriteKind::Restore, "restore"),
        (WriteKind::Delete, "delete"),
        (WriteKind::Untaint, "untaint"),
        (WriteKind::DegradedTaint, "degraded_taint"),
        (WriteKind::DegradedUntaint, "degraded_untaint"),
        (WriteKind::Condition, "condition"),
        (WriteKind::Event, "event"),
        (WriteKind::HandOver, "hand_over"),
        (WriteKind::GiveBack, "give_back"),
        (WriteKind::Evict, "evict"),
    ];
    for (write, name) in writes {
        assert_eq!(serde_json::to_value(write).unwrap(), name);
    }
    let holds = [
        (Hold::Storm, "storm"),
        (Hold::Minority, "minority"),
        (Hold::LateTick, "late_tick"),
        (Hold::TooFewObservers, "too_few_observers"),
        (Hold::Answered, "answered"),
        (Hold::Budget, "budget"),
        (Hold::ControlPlane, "control_plane"),
        (Hold::OptedOut, "opted_out"),
        (Hold::OwnNode, "own_node"),
        (Hold::Ledger, "ledger"),
        (Hold::SharedIdentity, "shared_identity"),
    ];
    for (hold, name) in holds {
        assert_eq!(serde_json::to_value(hold).unwrap(), name);
    }
}

#[test]
fn causes_and_stops_of_an_evacuation_keep_their_names() {
    let line = |cause, stop| {
        let evidence = "e".to_owned();
        json!(Step::Sick {
            cause,
            evidence,
            stop
        })
    };
    let names = "kubelet runtime kernel storage network link pods condition";
    for (cause, name) in Sickness::all().zip(names.split(' ')) {
        assert_eq!(
            line(cause, None),
            json!({"step": "sick", "cause": name, "evidence": "e"})
        );
        assert_eq!(cause.name(), name);
    }
    for (stop, name) in [
        (Stop::LeftAlone, "left_alone"),
        (Stop::SameCause, "same_cause"),
        (Stop::Spreading, "spreading"),
        (Stop::Outage, "outage"),
        (Stop::OlderSteward, "older_steward"),
        (Stop::Turn, "turn"),
        (Stop::Budget, "budget"),
    ] {
        let wanted = json!({"step": "sick", "cause": "kernel", "evidence": "e", "stop": name});
        assert_eq!(line(Sickness::Kernel, Some(stop)), wanted);
    }
}

#[test]
fn verdicts_and_causes_keep_their_names() {
    let verdicts = [
        (Verdict::Unknown, "Unknown"),
        (Verdict::Alive, "Alive"),
        (Verdict::Degraded, "Degraded"),
        (Verdict::Away, "Away"),
        (Verdict::Partial, "Partial"),
        (Verdict::Deaf, "Deaf"),
        (Verdict::Leaving, "Leaving"),
        (Verdict::Dead, "Dead"),
    ];
    for (verdict, name) in verdicts {
        assert_eq!(serde_json::to_value(verdict).unwrap(), name);
    }
    let causes = [
        (Cause::Agent, "agent"),
        (Cause::Kubelet, "kubelet"),
        (Cause::Runtime, "runtime"),
        (Cause::Kernel, "kernel"),
        (Cause::Network, "network"),
        (Cause::Storage, "storage"),
        (Cause::Key, "key"),
        (Cause::ControlPath, "control_path"),
        (Cause::SharedIdentity, "shared_identity"),
    ];
    for (cause, name) in causes {
        assert_eq!(serde_json::to_value(cause).unwrap(), name);
    }
}

/// No member has been heard.
pub(crate) struct NoEchoes;

impl PeerStates for NoEchoes {
    fn state(&self, _: MemberId) -> Option<PeerState> {
        None
    }
}

/// The test plays the agent of `n1`, whose host powers off. A steward then records a verdict.
#[test]
fn steward_logs_incidents_under_their_target() {
    let files = Files::new();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let port = socket.local_addr().unwrap().port();
    let (key, steward_port) = (HostKey([1; 32]), free_port());
    let steward_key = files.key("s1");
    let address = format!("127.0.0.1:{steward_port}");
    let members = [("n1", "127.0.0.1", key.public())];
    let roster = files.roster(&members, &[("s1", &address, steward_key)]);
    let bind = format!("--steward-port={steward_port}");
    let options = [&bind, "--log-format=json", "--log=incident=info"];
    let steward = Role::start(&files, "steward", "s1", port, &options);

    let (own, boot) = (MemberId::of_node("n1"), BootId(7));
    let mut agent = Agent::new(own, boot, 9, port, Profile::LAN, clock::now());
    let roster = file::parse(&roster).unwrap();
    let pairs = BTreeMap::from([(MemberId::of_steward("s1"), key.pair(&steward_key).unwrap())]);
    agent.handle_roster(&roster, &pairs, clock::now());
    agent.handle_goodbye(GoodbyeReason::PowerOff, clock::now());
    let logged = until("a record in the log", || {
        agent.handle_timeout(clock::now(), &NoEchoes);
        let mut datagram = [0; 2_048];
        while let Ok(length) = socket.recv(&mut datagram) {
            agent.handle_sealed(datagram.get(..length).unwrap(), clock::now());
        }
        while let Some(command) = agent.poll_command() {
            if let AgentCommand::Datagram(transmit) = command {
                socket.send_to(&transmit.bytes, transmit.to).unwrap();
            }
        }
        steward.log().split_once('\n').map(|(line, _)| line.to_owned())
    });

    let logged: Value = serde_json::from_str(&logged).unwrap();
    assert_eq!(logged.pointer("/target").unwrap(), "incident");
    let line = logged.pointer("/fields/message").and_then(Value::as_str).unwrap();
    let entry = IncidentRecord::decode(line.as_bytes()).unwrap();
    assert_eq!((entry.node.as_str(), entry.boot), ("n1", boot));
    let written = until("a record in the state directory", || {
        let lines = files.read("s1/incidents.jsonl");
        lines.split_once('\n').map(|(line, _)| line.to_owned())
    });
    assert_eq!(written, line);
}
