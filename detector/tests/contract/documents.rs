//! The JSON documents of `detector status` and `detector doctor`: fields, their types, and the names inside.
//!
//! New fields may be added. Agent and steward run here without capabilities, and change nothing on the host.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use detector::clock;
use detector::datapath::{EchoChoice, EchoMode, KernelSupport, MemberInterface, MemberRoutes};
use detector::disk::StateDir;
use detector::doctor::{Capabilities, Cgroups, Config, Facts, Level, Port, StateDirFacts, diagnose};
use detector::host::pod_checks::TcpCheckCounts;
use detector::realtime::agent::AgentSnapshot;
use detector::realtime::hooks::EchoStatus;
use detector::softirq::fix::SoftirqMode;
use detector::thread::Scheduling;
use detector_common::check::Refusal;
use detector_common::count::Count;
use detector_common::tcp::{Tally, Target};
use detector_core::agent::Agent;
use detector_core::agent::alive::Blocked;
use detector_core::control::ReceiveError;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::{self, LostPath};
use detector_core::keys::HostKey;
use detector_core::long_window::LongWindow;
use detector_core::message::Ability;
use detector_core::mode::Mode;
use detector_core::profile::Profile;
use detector_core::roster::{PublicKey, file};
use detector_core::time::Instant;
use rustix::thread::{CapabilitiesSecureBits, set_capabilities_secure_bits};
use serde_json::{Value, json};

use crate::incidents::NoEchoes;

/// The files of a mesh that a test starts.
pub(crate) struct Files(tempfile::TempDir);

impl Files {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The text of a file. It is empty if there is no file.
    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Makes the key of a member or steward in its state directory.
    pub(crate) fn key(&self, name: &str) -> PublicKey {
        let state = StateDir::open(&self.path(name)).unwrap();
        state.keygen(name, clock::random_key().unwrap()).unwrap()
    }

    /// Writes the roster. Members and stewards have a name, an address and a key.
    pub(crate) fn roster(
        &self,
        members: &[(&str, &str, PublicKey)],
        stewards: &[(&str, &str, PublicKey)],
    ) -> String {
        let member = |(name, address, key): &(&str, &str, PublicKey)| {
            format!("[[members]]\nname = \"{name}\"\naddresses = [\"{address}\"]\npublic_key = \"{key}\"\n")
        };
        let steward = |(name, address, key): &(&str, &str, PublicKey)| {
            let names = format!("name = \"{name}\"\nnode = \"{name}\"");
            format!("[[stewards]]\n{names}\naddress = \"{address}\"\npublic_key = \"{key}\"\n")
        };
        let text: String = members
            .iter()
            .map(member)
            .chain(stewards.iter().map(steward))
            .collect();
        fs::write(self.path("roster.toml"), &text).unwrap();
        text
    }
}

/// A UDP port that was free a moment ago.
pub(crate) fn free_port() -> u16 {
    UdpSocket::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port()
}

/// Calls `look` until it returns something, for half a minute at most.
#[expect(clippy::disallowed_methods, reason = "a test waits for another process")]
pub(crate) fn until<T>(wanted: &str, mut look: impl FnMut() -> Option<T>) -> T {
    for _ in 0..600 {
        if let Some(found) = look() {
            return found;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("{wanted}: not within half a minute");
}

/// The built program, without capabilities also for root.
fn detector(words: &[&str]) -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
    program.args(words).env_clear();
    if rustix::process::geteuid().is_root() {
        let drop_capabilities = || Ok(set_capabilities_secure_bits(CapabilitiesSecureBits::NO_ROOT)?);
        // SAFETY: the closure runs between fork and exec. It makes one system call, without lock or memory.
        unsafe { program.pre_exec(drop_capabilities) };
    }
    program
}

/// An agent or steward that runs as long as this value lives.
pub(crate) struct Role {
    process: Child,
    socket: String,
    log: PathBuf,
}

impl Role {
    /// Starts `detector agent` or `detector steward` for this member or steward of the roster.
    pub(crate) fn start(files: &Files, role: &str, name: &str, port: u16, options: &[&str]) -> Self {
        let socket = files.path(&format!("{name}.sock")).display().to_string();
        let log = files.path(&format!("{name}.log"));
        let process = detector(&[
            role,
            "--node-name",
            name,
            "--status-socket",
            &socket,
            "--realtime=normal",
        ])
        .arg(format!("--roster={}", files.path("roster.toml").display()))
        .arg(format!("--state-dir={}", files.path(name).display()))
        .arg(format!("--port={port}"))
        .args(options)
        .stderr(File::create(&log).unwrap())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
        Self { process, socket, log }
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The output of `detector status`, once `is_complete` accepts it.
    fn status(&self, is_complete: impl Fn(&Value) -> bool) -> Value {
        until(&self.socket, || {
            let output = detector(&["status", "--json", "--socket", &self.socket])
                .output()
                .unwrap();
            let document: Value = serde_json::from_slice(&output.stdout).ok()?;
            is_complete(&document).then_some(document)
        })
    }
}

impl Drop for Role {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "float",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "list",
        Value::Object(_) => "object",
    }
}

/// Checks the object in this place of the document. `fields` holds allowed types and names of fields.
fn assert_fields(document: &Value, place: &str, fields: &[(&str, &str)]) {
    let object = document.pointer(place);
    let object = object.unwrap_or_else(|| panic!("nothing at {place:?}: {document:#}"));
    for (types, names) in fields {
        for name in names.split(' ') {
            let found = object.get(name).map(type_of);
            let is_allowed = types.split(" or ").any(|allowed| found == Some(allowed));
            assert!(
                is_allowed,
                "{place}/{name} is {found:?}; promised: {types}; {object:#}"
            );
        }
    }
}

/// Checks that a document has at least these fields, with these values.
fn assert_contains(document: &Value, expected: &Value) {
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(document.get(name), Some(value), "{name} in {document:#}");
    }
}

/// Counters of sealed messages, in both documents.
const CONTROL: [(&str, &str); 2] = [
    (
        "integer",
        "received sent repeated hellos replaced given_up dropped misdirected",
    ),
    (
        "integer",
        "refused_length refused_version refused_not_for_me refused_unknown_peer refused_tag refused_replay \
         refused_retired refused_incarnation refused_content refused_hello refused_rate",
    ),
];

fn assert_agent_fields(status: &Value) {
    let top = [
        (
            "string",
            "id boot scheduling softirqs softirq echo_mode echo_reason",
        ),
        ("string or null", "alarm softirq_fault echo_obstacle socket_fault"),
        (
            "integer",
            "incarnation roster members health softirq_blind signals_lost echo_losses socket_errors",
        ),
        ("float", "stall_ms"),
        ("float or null", "asked_ms gossip_ms"),
        (
            "list",
            "signals_missing tcp_checks conditions control_lost subjects stewards cluster_members steward_news",
        ),
        (
            "object",
            "names packets observer control refusals redraws cluster",
        ),
    ];
    assert_fields(status, "", &top);
    assert_fields(
        status,
        "/signals_missing/0",
        &[("string", "signal reason instead")],
    );
    assert_fields(
        status,
        "/conditions/0",
        &[("string", "condition reason message"), ("boolean", "ready")],
    );
    let refusals = [
        ("boolean", "works"),
        ("string", "reason coverage"),
        ("string or null", "bypassed_by gap"),
        ("list", "ebpf_interfaces"),
        ("integer", "refused ended ended_ports"),
    ];
    assert_fields(status, "/refusals", &refusals);
    assert_fields(
        status,
        "/redraws",
        &[("integer", "addresses redrawn exhausted failed overloads")],
    );
    let subject = [
        ("string", "subject boot ability"),
        ("string or null", "incident"),
        ("integer", "losses unproven"),
        ("float", "loss control_ms"),
        ("float or null", "heard_ms echo_ms rtt_ms"),
    ];
    assert_fields(status, "/subjects/0", &subject);
    let steward = [("string", "id"), ("boolean", "connected"), ("float", "heard_ms")];
    assert_fields(status, "/stewards/0", &steward);
    let member = [
        ("string", "name state"),
        ("list", "causes"),
        ("object", "verdicts"),
        ("integer", "silent_by observers"),
        ("float or null", "silent_ms heard_ms"),
    ];
    assert_fields(status, "/cluster_members/0", &member);
    let observer = "late_ticks starved unsent hints_refused hints_limited looks_dropped raised";
    assert_fields(status, "/observer", &[("integer", observer)]);
    assert_fields(status, "/control", &CONTROL);
    // Each counter has two numbers: packets in the kernel, and packets at the socket.
    assert_fields(status, "/packets", &[("list", "not_for_me")]);
    assert_eq!(status.pointer("/packets/not_for_me/0"), Some(&json!(0)));
}

fn assert_steward_fields(status: &Value) {
    let top = [
        ("string", "mode id scheduling"),
        ("string or null", "socket_fault hold"),
        ("integer", "roster dropped socket_errors"),
        ("list", "subjects control_lost fellows"),
        ("object", "names judge control"),
    ];
    assert_fields(status, "", &top);
    let subject = [
        ("string", "subject boot verdict"),
        ("string or null", "hold incident"),
        ("integer", "window_ms heard_by observers"),
        ("integer or null", "message_ms"),
        ("boolean", "suspected"),
        ("list", "causes"),
    ];
    assert_fields(status, "/subjects/0", &subject);
    let fellow = [
        ("string", "id"),
        ("boolean", "connected"),
        ("float or null", "heard_ms"),
    ];
    assert_fields(status, "/fellows/0", &fellow);
    let judge =
        "strangers unknown_subjects other_boot other_config other_observers outdated misdirected late_ticks";
    assert_fields(status, "/judge", &[("integer", judge)]);
    assert_fields(status, "/control", &CONTROL);
}

/// The agent `n1` and the steward `s1` run. They also receive the packets for `n2` and `s2`, and refuse them.
#[test]
fn running_roles_show_each_field_of_their_status() {
    let files = Files::new();
    let [port, steward_port] = [free_port(), free_port()];
    let [n1, n2, s1, s2] = ["n1", "n2", "s1", "s2"].map(|name| files.key(name));
    let at = |host: &str| format!("{host}:{steward_port}");
    let stewards = [("s1", at("127.0.0.1"), s1), ("s2", at("127.0.0.2"), s2)];
    let stewards = stewards
        .each_ref()
        .map(|(name, address, key)| (*name, address.as_str(), *key));
    files.roster(&[("n1", "127.0.0.1", n1), ("n2", "127.0.0.2", n2)], &stewards);
    let steward = Role::start(
        &files,
        "steward",
        "s1",
        port,
        &[&format!("--steward-port={steward_port}")],
    );
    let quiet = [
        "--echo=user",
        "--softirq=leave",
        "--bpffs=/proc/no-such-place",
        "--kubelet-healthz=off",
        "--kube-proxy-healthz=off",
        "--kubelet-port=off",
        "--container-runtimes=",
        "--network-agents=",
    ];
    let agent = Role::start(&files, "agent", "n1", port, &quiet);

    let has_signal = |status: &Value, wanted: &str| {
        let missing = status
            .pointer("/signals_missing")
            .and_then(Value::as_array)
            .unwrap();
        missing
            .iter()
            .any(|one| one.get("signal") == Some(&json!(wanted)))
    };
    let status = agent.status(|status| {
        let is_heard = status.pointer("/stewards/0/heard_ms").is_some_and(Value::is_f64);
        let is_asked = status.pointer("/packets/not_for_me").is_some();
        let is_checked = status.pointer("/conditions/0").is_some();
        is_heard && is_asked && is_checked && has_signal(status, "checks")
    });
    assert_agent_fields(&status);
    for signal in ["carrier", "restart", "power_off", "exit", "fork", "hang"] {
        assert!(has_signal(&status, signal), "{signal}: {status:#}");
    }
    let scheduling = "normal: by configuration";
    let expected = json!({"echo_mode": "user", "softirq": "leave", "scheduling": scheduling, "members": 2});
    assert_contains(&status, &expected);
    let names: Vec<&Value> = status
        .pointer("/names")
        .and_then(Value::as_object)
        .unwrap()
        .values()
        .collect();
    for name in ["n2", "steward on s1", "steward on s2"] {
        assert!(names.contains(&&json!(name)), "{name}: {names:?}");
    }

    let status = steward.status(|status| {
        let subjects = status.pointer("/subjects").and_then(Value::as_array).unwrap();
        subjects
            .iter()
            .any(|subject| subject.get("message_ms").is_some_and(Value::is_u64))
    });
    assert_steward_fields(&status);
    assert_contains(&status, &json!({"mode": "observe", "scheduling": scheduling}));
}

/// Most of these fields are null in an agent that has just started.
#[test]
fn agent_status_keeps_its_optional_fields() {
    let files = Files::new();
    let key = HostKey([1; 32]);
    let (n2, s1) = (files.key("n2"), files.key("s1"));
    let members = [("n1", "127.0.0.1", key.public()), ("n2", "127.0.0.2", n2)];
    let roster = file::parse(&files.roster(&members, &[("s1", "127.0.0.1:274", s1)])).unwrap();
    let now = Instant(1_000_000_000_000);
    let mut agent = Agent::new(MemberId::of_node("n1"), BootId(0xb0), 5, 273, Profile::LAN, now);
    let peers = [(MemberId::of_node("n2"), n2), (MemberId::of_steward("s1"), s1)];
    let pairs = peers.map(|(id, peer)| (id, key.pair(&peer).unwrap()));
    agent.handle_roster(&roster, &BTreeMap::from(pairs), now);

    let mut status = agent.status(now, &NoEchoes);
    status.asked_ms = Some(0.5);
    status.control_lost = vec![MemberId(0xc0)];
    let subject = status.subjects.first_mut().unwrap();
    subject.incident = Some(IncidentId(0xab));
    (subject.heard_ms, subject.echo_ms, subject.rtt_ms) = (Some(1.5), Some(2.5), Some(0.25));
    let snapshot = AgentSnapshot {
        scheduling: "SCHED_FIFO 10".to_owned(),
        packets: BTreeMap::from([("echoed", (7, 8))]),
        socket_errors: 9,
        socket_fault: Some("network is down".to_owned()),
        agent: status,
        gossip: agent.gossip_snapshot(now),
    };
    let document = serde_json::to_value(snapshot).unwrap();
    let expected = json!({
        "scheduling": "SCHED_FIFO 10", "packets": {"echoed": [7, 8]}, "socket_errors": 9,
        "socket_fault": "network is down", "boot": "00000000000000b0", "incarnation": 5, "asked_ms": 0.5,
        "control_lost": ["00000000000000c0"],
    });
    assert_contains(&document, &expected);
    let expected = json!({"incident": "00000000000000ab", "heard_ms": 1.5, "echo_ms": 2.5, "rtt_ms": 0.25});
    assert_contains(document.pointer("/subjects/0").unwrap(), &expected);

    let echo = EchoStatus {
        echo_mode: "tcx",
        echo_reason: "eth0 by tcx".to_owned(),
        echo_losses: 1,
        echo_obstacle: Some("not permitted".to_owned()),
    };
    let expected = json!({
        "echo_mode": "tcx", "echo_reason": "eth0 by tcx", "echo_losses": 1, "echo_obstacle": "not permitted",
    });
    assert_contains(&serde_json::to_value(echo).unwrap(), &expected);
}

#[test]
fn steward_status_keeps_its_optional_fields() {
    let subject = json!({
        "subject": "00000000000000a1", "boot": "00000000000000b0", "verdict": "Dead", "causes": ["kubelet"],
        "window_ms": 120, "suspected": true, "hold": "budget", "incident": "00000000000000ab", "heard_by": 3,
        "observers": 8, "message_ms": 17,
    });
    let read: judge::SubjectStatus = serde_json::from_value(subject.clone()).unwrap();
    assert_contains(&serde_json::to_value(read).unwrap(), &subject);
    let path = json!({"from": "00000000000000a1", "to": "00000000000000a2"});
    let read: LostPath = serde_json::from_value(path.clone()).unwrap();
    assert_eq!((read.from, read.to), (MemberId(0xa1), MemberId(0xa2)));
    assert_contains(&serde_json::to_value(read).unwrap(), &path);
    let modes = [(Mode::Observe, "observe"), (Mode::Enforce, "enforce")];
    for (mode, name) in modes {
        assert_eq!(serde_json::to_value(mode).unwrap(), name);
    }
}

#[test]
fn tcp_checks_keep_their_fields() {
    let mut address = [0; 16];
    address[10..].copy_from_slice(&[0xff, 0xff, 10, 244, 1, 7]);
    let target = Target {
        address,
        port: 8080,
        ..Target::default()
    };
    let tally = Tally([21, 22, 23, 24, 25, 26, 31, 32, 33, 34, 35, 36, 37, 38]);
    let expected = json!({
        "target": "10.244.1.7:8080", "own": false, "begun": 21, "again": 22, "accepted": 23, "refused": 24,
        "unreachable": 25, "silent": 26, "took": [31, 32, 33, 34, 35, 36, 37, 38],
    });
    assert_contains(
        &serde_json::to_value(TcpCheckCounts::new(&target, &tally)).unwrap(),
        &expected,
    );
}

#[test]
fn packet_counters_keep_their_names() {
    let counters = [
        (Count::Refused(Refusal::Length), "length"),
        (Count::Refused(Refusal::Version), "version"),
        (Count::Refused(Refusal::Kind), "kind"),
        (Count::Refused(Refusal::NoIdentity), "no_identity"),
        (Count::Refused(Refusal::NotForMe), "not_for_me"),
        (Count::Refused(Refusal::UnknownPeer), "unknown_peer"),
        (Count::Refused(Refusal::KeyId), "key_id"),
        (Count::Refused(Refusal::Tag), "tag"),
        (Count::Refused(Refusal::Rate), "rate"),
        (Count::Refused(Refusal::Stale), "stale"),
        (Count::Echoed, "echoed"),
        (Count::Noted, "noted"),
        (Count::Sealed, "sealed"),
        (Count::Foreign, "foreign"),
        (Count::Unsent, "unsent"),
    ];
    for (counter, name) in counters {
        assert_eq!(counter.as_str(), name);
    }
}

#[test]
fn refused_messages_keep_their_names() {
    let causes = [
        (ReceiveError::Length, "length"),
        (ReceiveError::Version, "version"),
        (ReceiveError::NotForMe, "not_for_me"),
        (ReceiveError::UnknownPeer, "unknown_peer"),
        (ReceiveError::Tag, "tag"),
        (ReceiveError::Replay, "replay"),
        (ReceiveError::Retired, "retired"),
        (ReceiveError::Incarnation, "incarnation"),
        (ReceiveError::Content, "content"),
        (ReceiveError::Hello, "hello"),
        (ReceiveError::Rate, "rate"),
    ];
    for (cause, name) in causes {
        assert_eq!(cause.to_string(), name);
    }
}

#[test]
fn echo_modes_and_scheduling_keep_their_names() {
    let modes = [
        (EchoMode::User, "user"),
        (EchoMode::Clsact, "clsact"),
        (EchoMode::Tcx, "tcx"),
        (EchoMode::XdpGeneric, "xdp-generic"),
        (EchoMode::XdpNative, "xdp"),
    ];
    for (mode, name) in modes {
        assert_eq!(mode.as_str(), name);
    }
    let why = || "not permitted".to_owned();
    assert_eq!(Scheduling::Fifo.to_string(), "SCHED_FIFO 10");
    assert!(Scheduling::Nice(why()).to_string().starts_with("nice -20"));
    assert!(Scheduling::Normal(why()).to_string().starts_with("normal"));
    let softirqs = [
        (SoftirqMode::Auto, "auto"),
        (SoftirqMode::Leave, "leave"),
        (SoftirqMode::Fifo, "fifo"),
        (SoftirqMode::Threaded, "threaded"),
    ];
    for (choice, name) in softirqs {
        assert_eq!(serde_json::to_value(choice).unwrap(), name);
    }
}

#[test]
fn long_window_keeps_its_fields_and_reasons() {
    for reason in ["may_stall", "stalled", "unreported"] {
        let document = json!({"ms": 3_000, "reason": reason});
        let window: LongWindow = serde_json::from_value(document.clone()).unwrap();
        assert_eq!(json!(window), document);
    }
}

#[test]
fn directions_of_a_firewall_keep_their_names() {
    let directions = [Blocked::Inbound, Blocked::Outbound, Blocked::Unknown];
    assert_eq!(json!(directions), json!(["inbound", "outbound", "unknown"]));
}

#[test]
fn abilities_of_an_observer_keep_their_names() {
    let abilities = [
        (Ability::Able, "able"),
        (Ability::LateTick, "late_tick"),
        (Ability::LinkDown, "link_down"),
        (Ability::NeverHeard, "never_heard"),
        (Ability::MostSilent, "most_silent"),
        (Ability::NotObserver, "not_observer"),
        (Ability::Starved, "starved"),
        (Ability::Alone, "most_silent"),
    ];
    for (ability, name) in abilities {
        assert_eq!(serde_json::to_value(ability).unwrap(), name);
    }
}

/// Without capabilities an agent is degraded at best.
#[test]
fn doctor_prints_findings_and_ends_with_the_worst_level() {
    let files = Files::new();
    let examine = || {
        let output = detector(&[
            "doctor",
            "--output=json",
            "--bpffs=/proc/no-such-place",
            "--realtime=normal",
        ])
        .arg(format!("--state-dir={}", files.path("state").display()))
        .arg(format!("--status-socket={}", files.path("nobody.sock").display()))
        .arg(format!("--port={}", free_port()))
        .output()
        .unwrap();
        let findings: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_fields(&findings, "/0", &[("string", "feature level found instead cure")]);
        output.status.code()
    };
    assert_eq!(examine(), Some(1));
    // A file in the place of the state directory.
    fs::write(files.path("state"), "").unwrap();
    assert_eq!(examine(), Some(2));
}

#[test]
fn plan_keeps_its_waits_and_the_share_of_moved_pods() {
    let object = |version: &str, kind: &str, name: &str, owner: &Value| {
        json!({"apiVersion": version, "kind": kind,
            "metadata": {"name": name, "namespace": "shop", "uid": name, "ownerReferences": owner}})
    };
    let owner = |kind: &str, name: &str| json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "uid": name, "controller": true}]);
    let pod = |name: &str, owner: &Value, early: &str| {
        json!({"apiVersion": "v1", "kind": "Pod", "spec": {"nodeName": "n1", "containers": [{"ports": [{"hostPort": 80}]}]},
            "metadata": {"name": name, "namespace": "shop", "ownerReferences": owner,
                "annotations": {"node-failure-detector.io/move-early": early}}})
    };
    let none = json!([]);
    let mut fits_nowhere = pod("c", &owner("ReplicaSet", "bare"), "false");
    *fits_nowhere.pointer_mut("/spec").unwrap() = json!({"nodeName": "n1", "nodeSelector": {"disk": "ssd"}});
    let objects = json!([
        // Only this Node has an agent.
        json!({"apiVersion": "v1", "kind": "Node",
            "metadata": {"name": "n1", "uid": "n1", "annotations": {"node-failure-detector.io/public-key": "ab".repeat(32)}}}),
        object("v1", "Node", "n2", &none),
        object("v1", "Namespace", "shop", &none),
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"strategy": {"type": "Recreate"}},
            "metadata": {"name": "single", "namespace": "shop", "uid": "single"}}),
        object(
            "apps/v1",
            "ReplicaSet",
            "single-1",
            &owner("Deployment", "single")
        ),
        object("apps/v1", "ReplicaSet", "bare", &none),
        pod("a", &owner("ReplicaSet", "single-1"), "true"),
        pod("b", &owner("ReplicaSet", "bare"), "false"),
        fits_nowhere,
        pod("d", &none, "true"),
    ]);
    let file = Files::new();
    let path = file.path("cluster.json");
    fs::write(&path, objects.to_string()).unwrap();
    let output = detector(&["plan", "n1", "--output=json", "--from"])
        .arg(path)
        .output()
        .unwrap();
    let rows = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let rows: Vec<Value> = rows.map(Result::unwrap).collect();
    let waits: Vec<Option<&str>> = rows.iter().map(|row| row.get("wait")?.as_str()).collect();
    assert_eq!(
        waits,
        [
            Some("confirmation"),
            Some("ten_seconds"),
            Some("kubernetes"),
            None
        ],
        "{output:?}"
    );
    assert_fields(&json!(rows), "/1", &[("string", "cannot_start")]);
    for row in &rows {
        assert_fields(
            row,
            "",
            &[("string", "pod action why"), ("list or null", "node_leases")],
        );
        assert_contains(
            row,
            &json!({"node_move_share": 0.75, "node_nothing_moves": "too_few_nodes"}),
        );
    }
}

/// A host on which `doctor` finds no problem.
pub(crate) fn healthy_host() -> (Config, Facts) {
    let wanted = Config {
        node_name: None,
        port: 273,
        echo: EchoChoice::Auto,
        bpffs: "/sys/fs/bpf".into(),
        state_dir: "/var/lib/node-failure-detector".into(),
        socket: "/run/agent.sock".into(),
        roster: None,
        realtime: true,
    };
    let status = json!({
        "id": "00000000000000a1", "echo_mode": "tcx", "echo_reason": "eth0 by tcx", "echo_obstacle": null,
        "scheduling": "SCHED_FIFO 10", "alarm": null, "socket_fault": null, "members": 9, "control_lost": [],
        "names": {}, "signals_missing": [], "conditions": [],
    });
    let facts = Facts {
        kernel: "6.1.0".to_owned(),
        btf: true,
        capabilities: Some(Capabilities(u64::MAX)),
        lockdown: None,
        cgroups: Cgroups::V2,
        unprivileged_bpf_disabled: Some(2),
        jit: Some(1),
        has_programs: true,
        trial: Ok(KernelSupport {
            mounted: true,
            mountable: Ok(()),
            program: Ok(()),
            tc: Ok((EchoMode::Tcx, None)),
            xdp: Ok(()),
        }),
        packet_filter: Ok(None),
        scheduling: Scheduling::Fifo,
        memlock: Ok(()),
        receive_buffer: Ok(1 << 20),
        port: Ok(Port::Bound),
        unprivileged_port: 1024,
        state: Ok(Some(StateDirFacts {
            key_of: None,
            members: None,
        })),
        routes: Some(Ok(MemberRoutes {
            interfaces: vec![MemberInterface {
                name: "eth0".to_owned(),
                is_supported: true,
                running: true,
                members: 8,
            }],
            unreachable: Vec::new(),
        })),
        clocksource: Some("tsc".to_owned()),
        agent: Ok(Some(serde_json::from_value(status).unwrap())),
    };
    (wanted, facts)
}

#[test]
fn doctor_keeps_its_features_and_levels() {
    let levels = [
        (Level::Fine, "fine"),
        (Level::Degraded, "degraded"),
        (Level::CannotRun, "cannot_run"),
    ];
    for (level, name) in levels {
        assert_eq!(serde_json::to_value(level).unwrap(), name);
    }
    let (wanted, facts) = healthy_host();
    let findings = serde_json::to_value(diagnose(&wanted, &facts)).unwrap();
    let findings = findings.as_array().unwrap();
    for feature in [
        "kernel",
        "BTF",
        "capabilities",
        "lockdown",
        "cgroups",
        "bpffs",
        "kernel program",
        "TC ingress",
        "XDP",
        "packet filter",
        "BPF JIT",
        "unprivileged BPF",
        "real time",
        "locked memory",
        "receive buffer",
        "clock source",
        "port",
        "state directory",
        "interfaces",
        "agent",
        "agent's echo",
        "agent's thread",
        "control path",
        "kernel's signals",
        "host's parts",
    ] {
        let finding = findings
            .iter()
            .find(|finding| finding.get("feature") == Some(&json!(feature)));
        let level = finding.unwrap_or_else(|| panic!("no {feature}")).get("level");
        assert_eq!(level, Some(&json!("fine")), "{feature}");
    }
}
