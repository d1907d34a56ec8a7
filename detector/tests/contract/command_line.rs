//! Subcommands, options, values, defaults and exit codes. New ones may be added. None of these may change.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use detector::cli::config::{AgentConfig, Common, EchoChoice, RosterConfig, StewardConfig};
use detector::cli::raw::{ConfigError, ValueSource};
use detector::cli::{Action, action, command};
use detector::doctor::Level;
use detector::host::rules::{Problem, Severity};
use detector::kube::conditions::ConditionNames;
use detector::softirq::fix::SoftirqMode;
use detector_controller::plan::{PlannedAction, PlannedPod};
use detector_core::mode::Mode;
use detector_core::profile::Profile;
use detector_k8s::scope::{Labels, Scope};
use detector_options::plan::Subject;

const AGENT: &[&str] = &["agent"];
const STEWARD: &[&str] = &["steward"];
const BOTH: &[&str] = &["agent", "steward"];

/// Each option by its name in flag and file, with its variable, its roles, and a value that it refuses.
const OPTIONS: [(&str, &str, &[&str], &str); 44] = [
    ("node-name", "DETECTOR_NODE_NAME", BOTH, ""),
    ("profile", "DETECTOR_PROFILE", BOTH, "slow"),
    ("port", "DETECTOR_PORT", BOTH, "0"),
    ("steward-port", "DETECTOR_STEWARD_PORT", STEWARD, "65536"),
    ("address", "DETECTOR_ADDRESS", STEWARD, "10.0.0.7:274"),
    ("kubeconfig", "DETECTOR_KUBECONFIG", BOTH, "config"),
    ("mode", "DETECTOR_MODE", STEWARD, "write"),
    (
        "protect-nodes",
        "DETECTOR_PROTECT_NODES",
        STEWARD,
        "pool = database",
    ),
    (
        "protect-removed-nodes",
        "DETECTOR_PROTECT_REMOVED_NODES",
        STEWARD,
        "yes",
    ),
    ("shutdown-grace", "DETECTOR_SHUTDOWN_GRACE", STEWARD, "15m"),
    ("rebalance", "DETECTOR_REBALANCE", STEWARD, "yes"),
    ("hold-storms", "DETECTOR_HOLD_STORMS", STEWARD, "yes"),
    ("evacuate", "DETECTOR_EVACUATE", BOTH, "everything"),
    ("redraw", "DETECTOR_REDRAW", BOTH, "yes"),
    ("refuse-connections", "DETECTOR_REFUSE_CONNECTIONS", BOTH, "yes"),
    ("pod-ranges", "DETECTOR_POD_RANGES", BOTH, "::/0"),
    (
        "end-connections-after",
        "DETECTOR_END_CONNECTIONS_AFTER",
        STEWARD,
        "0",
    ),
    (
        "release-leases",
        "DETECTOR_RELEASE_LEASES",
        STEWARD,
        "kube-scheduler",
    ),
    ("force", "DETECTOR_FORCE", STEWARD, "always"),
    ("release-pods", "DETECTOR_RELEASE_PODS", STEWARD, "always"),
    ("move-after", "DETECTOR_MOVE_AFTER", STEWARD, "61"),
    ("force-after", "DETECTOR_FORCE_AFTER", STEWARD, "0.5"),
    (
        "force-drivers",
        "DETECTOR_FORCE_DRIVERS",
        STEWARD,
        "nfs.csi.k8s.io",
    ),
    (
        "force-off-taints",
        "DETECTOR_FORCE_OFF_TAINTS",
        STEWARD,
        "node.kubernetes.io/unreachable",
    ),
    (
        "force-lease-namespaces",
        "DETECTOR_FORCE_LEASE_NAMESPACES",
        STEWARD,
        "kube-node-lease",
    ),
    ("echo", "DETECTOR_ECHO", AGENT, "kernel"),
    ("bpffs", "DETECTOR_BPFFS", AGENT, "bpf"),
    ("state-dir", "DETECTOR_STATE_DIR", BOTH, "state"),
    ("status-socket", "DETECTOR_STATUS_SOCKET", BOTH, "agent.sock"),
    ("metrics", "DETECTOR_METRICS", BOTH, "9273"),
    ("kubelet-healthz", "DETECTOR_KUBELET_HEALTHZ", AGENT, "10248"),
    ("kubelet-down-after", "DETECTOR_KUBELET_DOWN_AFTER", AGENT, "0"),
    ("runtime-down-after", "DETECTOR_RUNTIME_DOWN_AFTER", AGENT, "0"),
    (
        "kube-proxy-healthz",
        "DETECTOR_KUBE_PROXY_HEALTHZ",
        AGENT,
        "10256",
    ),
    ("kubelet-port", "DETECTOR_KUBELET_PORT", AGENT, "on"),
    (
        "container-runtimes",
        "DETECTOR_CONTAINER_RUNTIMES",
        AGENT,
        "/usr/bin/crio",
    ),
    (
        "network-agents",
        "DETECTOR_NETWORK_AGENTS",
        AGENT,
        "/opt/flanneld",
    ),
    ("conditions", "DETECTOR_CONDITIONS", AGENT, "all"),
    ("problem-rules", "DETECTOR_PROBLEM_RULES", AGENT, "TaskHung=3"),
    ("kernel-log-rules", "DETECTOR_KERNEL_LOG_RULES", AGENT, "Busy=("),
    ("realtime", "DETECTOR_REALTIME", BOTH, "rr"),
    ("softirq", "DETECTOR_SOFTIRQ", AGENT, "rt"),
    ("log-format", "DETECTOR_LOG_FORMAT", BOTH, "xml"),
    ("log", "DETECTOR_LOG", BOTH, "a=b=c"),
];

/// Parses these words, with these variables in the environment.
fn parse(words: &[&str], environment: &[(&str, &str)]) -> Result<Action, ConfigError> {
    let matches = command().try_get_matches_from([&["detector"], words].concat());
    let variable = |name: &str| environment.iter().find(|(known, _)| *known == name);
    action(&matches.unwrap(), |name| {
        variable(name).map(|(_, value)| (*value).to_owned())
    })
}

fn agent(options: &[&str]) -> AgentConfig {
    match parse(&[&["agent", "--node-name=n1"], options].concat(), &[]) {
        Ok(Action::Agent(config)) => config,
        other => panic!("{options:?}: {other:?}"),
    }
}

fn steward(options: &[&str]) -> StewardConfig {
    match parse(&[&["steward", "--node-name=n1"], options].concat(), &[]) {
        Ok(Action::Steward(config)) => config,
        other => panic!("{options:?}: {other:?}"),
    }
}

#[test]
fn options_are_read_from_flag_variable_and_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("detector.toml");
    let path = file.display().to_string();
    for (option, variable, roles, wrong) in OPTIONS {
        std::fs::write(&file, format!("{option} = \"{wrong}\"\n")).unwrap();
        let (flag, config) = (format!("--{option}={wrong}"), format!("--config={path}"));
        // Another variable would hide the name in the file.
        let name = [("DETECTOR_NODE_NAME", "n1")];
        let others = if option == "node-name" { &[][..] } else { &name };
        let with_variable = [others, &[(variable, wrong)]].concat();
        for role in roles {
            let by_flag = (vec![*role, &flag], others, ValueSource::Flag);
            let by_variable = (vec![*role], &with_variable[..], ValueSource::Environment);
            let by_file = (vec![*role, &config], others, ValueSource::File(path.clone()));
            for (words, environment, origin) in [by_flag, by_variable, by_file] {
                let refused = parse(&words, environment).unwrap_err();
                assert_eq!(
                    (refused.field.as_str(), refused.origin),
                    (option, origin),
                    "{role}"
                );
            }
        }
    }
}

/// This option has no wrong value.
#[test]
fn roster_is_read_from_flag_variable_and_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("detector.toml");
    std::fs::write(
        &file,
        "node_name = \"n1\"\nroster = \"mesh.toml\"\nmode = \"observe\"\n",
    )
    .unwrap();
    let config = format!("--config={}", file.display());
    let name = ("DETECTOR_NODE_NAME", "n1");
    for role in BOTH {
        for (words, environment) in [
            (vec![*role, "--roster=mesh.toml"], vec![name]),
            (vec![*role], vec![name, ("DETECTOR_ROSTER", "mesh.toml")]),
            // One file serves both roles, and its keys may have underscores.
            (vec![*role, &config], vec![]),
        ] {
            let common = match parse(&words, &environment) {
                Ok(Action::Agent(config)) => config.common,
                Ok(Action::Steward(config)) => config.common,
                other => panic!("{words:?}: {other:?}"),
            };
            assert_eq!(common.roster, RosterConfig::File(PathBuf::from("mesh.toml")));
            assert_eq!(common.node_name, "n1");
        }
    }
}

#[test]
fn flag_beats_variable_and_variable_beats_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("detector.toml");
    std::fs::write(&file, "port = 1001\nnode-name = \"n1\"\n").unwrap();
    let config = format!("--config={}", file.display());
    let variable = [("DETECTOR_PORT", "1002")];
    let port = |words: &[&str], environment: &[(&str, &str)]| match parse(words, environment) {
        Ok(Action::Agent(config)) => config.common.port,
        other => panic!("{words:?}: {other:?}"),
    };
    assert_eq!(port(&["agent", &config], &[]), 1001);
    assert_eq!(port(&["agent", &config], &variable), 1002);
    assert_eq!(port(&["agent", &config, "--port=1003"], &variable), 1003);
}

fn assert_common_defaults(common: &Common, status_socket: &str) {
    assert_eq!(common.node_name, "n1");
    assert_eq!(profile(common.profile), [120, 20, 1_000]);
    assert_eq!(common.port, 273);
    assert_eq!(common.roster, RosterConfig::Kubernetes { kubeconfig: None });
    assert_eq!(common.state_dir, Path::new("/var/lib/node-failure-detector"));
    assert_eq!(common.status_socket, Path::new(status_socket));
    assert!(common.realtime && !common.log_json);
    assert_eq!(common.log_filter.to_string(), "info");
}

#[test]
fn agent_keeps_its_defaults() {
    let config = agent(&[]);
    assert_common_defaults(&config.common, "/run/node-failure-detector/agent.sock");
    assert_eq!(config.echo, EchoChoice::Auto);
    assert_eq!(config.bpffs, Path::new("/sys/fs/bpf"));
    assert_eq!(config.kubelet_healthz, Some(([127, 0, 0, 1], 10248).into()));
    assert_eq!(config.kube_proxy_healthz, Some(([127, 0, 0, 1], 10256).into()));
    assert_eq!(config.kubelet_port, Some(10250));
    assert_eq!(config.health.container_runtimes, ["containerd", "crio"]);
    let network_agents = [
        "calico-node",
        "calico",
        "cilium-agent",
        "flanneld",
        "aws-k8s-agent",
        "antrea-agent",
        "kube-router",
        "ovnkube",
    ];
    assert_eq!(config.health.network_agents, network_agents);
    assert_eq!(config.conditions, Some(ConditionNames::Own));
    assert!(config.health.rules.is_empty());
    assert_eq!(config.softirq, SoftirqMode::Auto);
}

#[test]
fn steward_keeps_its_defaults() {
    let config = steward(&[]);
    assert_common_defaults(&config.common, "/run/node-failure-detector/steward.sock");
    assert_eq!((config.steward_port, config.address), (274, None));
    assert_eq!(config.remediation.mode, Mode::Observe);
}

/// Window, interval of probes, and time until the confirmation, in ms.
fn profile(profile: Profile) -> [u128; 3] {
    [profile.window, profile.slot, profile.delete_after].map(|time| time.as_millis())
}

#[test]
fn profiles_keep_their_names_and_times() {
    let named = |name| profile(agent(&[&format!("--profile={name}")]).common.profile);
    assert_eq!(named("fast"), [60, 20, 300]);
    assert_eq!(named("lan"), [120, 20, 1_000]);
    assert_eq!(named("cloud"), [500, 40, 3_000]);
    assert_eq!(named("wan"), [2_000, 100, 10_000]);
}

#[test]
fn options_accept_each_documented_value() {
    let echo = |value| agent(&["--echo", value]).echo;
    let echoes = [
        EchoChoice::Auto,
        EchoChoice::Tc,
        EchoChoice::Xdp,
        EchoChoice::User,
    ];
    assert_eq!(["auto", "tc", "xdp", "user"].map(echo), echoes);
    let softirq = |value| agent(&["--softirq", value]).softirq;
    let choices = [
        SoftirqMode::Auto,
        SoftirqMode::Leave,
        SoftirqMode::Fifo,
        SoftirqMode::Threaded,
    ];
    assert_eq!(["auto", "leave", "fifo", "threaded"].map(softirq), choices);
    let conditions = |value| agent(&["--conditions", value]).conditions;
    let types = [Some(ConditionNames::Own), Some(ConditionNames::Shared), None];
    assert_eq!(["own", "shared", "off"].map(conditions), types);
    let kubelet_port = |value| agent(&["--kubelet-port", value]).kubelet_port;
    assert_eq!(
        ["1", "65535", "off"].map(kubelet_port),
        [Some(1), Some(65535), None]
    );
    assert_eq!(agent(&["--kubelet-healthz=off"]).kubelet_healthz, None);
    assert_eq!(agent(&["--kube-proxy-healthz=off"]).kube_proxy_healthz, None);
    assert_eq!(agent(&["--network-agents="]).health.network_agents, [""; 0]);

    let mode = |value| steward(&["--mode", value]).remediation.mode;
    assert_eq!(["observe", "enforce"].map(mode), [Mode::Observe, Mode::Enforce]);
    let address = steward(&["--address=fd00::7"]).address;
    assert_eq!(address, Some([0xfd00, 0, 0, 0, 0, 0, 0, 7].into()));
    let realtime = |value| steward(&["--realtime", value]).common.realtime;
    assert_eq!(["fifo", "normal"].map(realtime), [true, false]);
    let is_json = |value| steward(&["--log-format", value]).common.log_json;
    assert_eq!(["text", "json"].map(is_json), [false, true]);
    let kubeconfig = steward(&["--kubeconfig=/etc/config"]).common.roster;
    let kubernetes = RosterConfig::Kubernetes {
        kubeconfig: Some(PathBuf::from("/etc/config")),
    };
    assert_eq!(kubeconfig, kubernetes);
}

/// Each problem of `--problem-rules`, with its severity, and the seconds until it is reported and over.
const PROBLEMS: [(&str, Severity, u64, u64); 36] = [
    ("ForkFailedOutOfPIDs", Severity::Condition, 0, 60),
    ("MissingLoopbackInterface", Severity::Condition, 1, 5),
    ("InterfaceMissing", Severity::Condition, 5, 5),
    ("InterfaceNotUp", Severity::Condition, 5, 5),
    ("InterfaceNotRunning", Severity::Condition, 5, 5),
    ("NodeAddressMissing", Severity::Condition, 10, 5),
    ("FilesystemReadOnly", Severity::Condition, 0, 5),
    ("DiskHung", Severity::Condition, 28, 5),
    ("ContainerRuntimeNotRunning", Severity::Condition, 15, 5),
    ("ContainersOutOfPIDs", Severity::Condition, 0, 60),
    ("PodStuckTerminating", Severity::Condition, 0, 180),
    ("NetworkAgentNotRunning", Severity::Condition, 120, 5),
    ("PodsUnreachable", Severity::Condition, 30, 5),
    ("KubeProxyNotHealthy", Severity::Condition, 60, 5),
    ("ConntrackExceededKernel", Severity::Event, 0, 60),
    ("SecondaryAddressMissing", Severity::Event, 10, 5),
    ("BondMemberNotRunning", Severity::Event, 5, 60),
    ("PodOutOfPIDs", Severity::Event, 0, 60),
    ("UserOutOfProcesses", Severity::Event, 0, 60),
    ("OutOfMemory", Severity::Event, 0, 60),
    ("TaskHung", Severity::Event, 0, 300),
    ("DiskError", Severity::Event, 0, 60),
    ("FilesystemError", Severity::Event, 0, 60),
    ("VolumeReadOnly", Severity::Event, 0, 5),
    ("IPAMDNotReady", Severity::Condition, 30, 5),
    ("XFSSmallAverageClusterSize", Severity::Event, 0, 5),
    ("NFSServerNotResponding", Severity::Event, 0, 60),
    ("KernelTableFull", Severity::Event, 0, 60),
    ("KernelOops", Severity::Event, 0, 60),
    ("SoftLockup", Severity::Event, 0, 60),
    ("HardwareError", Severity::Event, 0, 60),
    ("GPUError", Severity::Event, 0, 60),
    ("InterfaceHung", Severity::Event, 0, 60),
    ("UnregisterNetDevice", Severity::Event, 0, 60),
    ("Ext4Warning", Severity::Event, 0, 60),
    ("PodOutOfMemory", Severity::Event, 0, 60),
];

#[test]
fn problem_rules_change_each_field_of_each_problem() {
    for (reason, severity, lasts, calms) in PROBLEMS {
        let default = Problem::of_reason(reason).unwrap().rule();
        let times = [default.lasts, default.calms].map(|time| time.as_secs());
        assert_eq!(
            (default.severity, times, default.times),
            (severity, [lasts, calms], 1),
            "{reason}"
        );

        let words = [
            ("severity=ignore", Severity::Ignore),
            ("severity=event", Severity::Event),
            ("severity=condition", Severity::Condition),
        ];
        for (word, severity) in words {
            let rules = format!(
                "--problem-rules={reason}.{word},{reason}.lasts=7, {reason}.calms=8,{reason}.times=9"
            );
            let rules = agent(&[&rules]).health.rules;
            let (problem, rule) = rules.first_key_value().unwrap();
            assert_eq!((problem.reason(), rules.len()), (reason, 1));
            assert_eq!((rule.severity, rule.times), (severity, 9));
            assert_eq!([rule.lasts, rule.calms], [7, 8].map(Duration::from_secs));
        }
    }
}

#[test]
fn status_keeps_its_options() {
    let asked = |words: &[&str]| match parse(&[&["status"], words].concat(), &[]) {
        Ok(Action::Status { socket, json }) => (socket, json),
        other => panic!("{words:?}: {other:?}"),
    };
    let default = PathBuf::from("/run/node-failure-detector/agent.sock");
    assert_eq!(asked(&[]), (default, false));
    let steward = PathBuf::from("/run/steward.sock");
    assert_eq!(asked(&["--json", "--socket=/run/steward.sock"]), (steward, true));
}

#[test]
fn doctor_keeps_its_options() {
    let Ok(Action::Doctor { config, json: false }) = parse(&["doctor", "--output=text"], &[]) else {
        panic!("no doctor");
    };
    assert_eq!(
        (config.port, config.echo, config.realtime),
        (273, EchoChoice::Auto, true)
    );
    assert_eq!(config.bpffs, Path::new("/sys/fs/bpf"));
    assert_eq!(config.state_dir, Path::new("/var/lib/node-failure-detector"));
    assert_eq!(config.socket, Path::new("/run/node-failure-detector/agent.sock"));
    assert_eq!(config.roster, None);

    let file = tempfile::NamedTempFile::new().unwrap();
    let config = format!("--config={}", file.path().display());
    let options = [
        "doctor",
        &config,
        "--output=json",
        "--port=7000",
        "--echo=user",
        "--bpffs=/bpf",
        "--state-dir=/state",
        "--status-socket=/agent.sock",
        "--realtime=normal",
    ];
    let Ok(Action::Doctor { config, json: true }) = parse(&options, &[("DETECTOR_ROSTER", "mesh.toml")])
    else {
        panic!("no doctor");
    };
    assert_eq!(
        (config.port, config.echo, config.realtime),
        (7000, EchoChoice::User, false)
    );
    assert_eq!(config.bpffs, Path::new("/bpf"));
    assert_eq!(config.state_dir, Path::new("/state"));
    assert_eq!(config.socket, Path::new("/agent.sock"));
    assert_eq!(config.roster, Some(PathBuf::from("mesh.toml")));
}

#[test]
fn gate_open_keeps_its_options() {
    let words = [
        "gate",
        "open",
        "--bpffs=/bpf",
        "--node-name=n1",
        "--kubeconfig=/kubelet.conf",
        "--force",
    ];
    let Ok(Action::OpenGate {
        bpffs,
        node_name: Ok(node_name),
        kubeconfig: Some(kubeconfig),
        force: true,
    }) = parse(&words, &[])
    else {
        panic!("{:?}", parse(&words, &[]));
    };
    assert_eq!([bpffs, kubeconfig], ["/bpf", "/kubelet.conf"].map(PathBuf::from));
    assert_eq!(node_name, "n1");
    let plain = parse(&["gate", "open"], &[]);
    assert!(
        matches!(plain, Ok(Action::OpenGate { force: false, .. })),
        "{plain:?}"
    );
}

#[test]
fn keygen_and_cleanup_keep_their_options() {
    let keygen = parse(&["keygen", "--state-dir=/state"], &[("DETECTOR_NODE_NAME", "n1")]);
    let Ok(Action::Keygen { state_dir, node_name }) = keygen else {
        panic!("{keygen:?}");
    };
    assert_eq!((state_dir, node_name.as_str()), (PathBuf::from("/state"), "n1"));
    let paths = |words: &[&str]| match parse(&[&["cleanup"], words].concat(), &[]) {
        Ok(Action::Cleanup {
            bpffs,
            socket,
            state_dir: None,
            stays: false,
        }) => [bpffs, socket],
        other => panic!("{words:?}: {other:?}"),
    };
    let defaults = ["/sys/fs/bpf", "/run/node-failure-detector/agent.sock"];
    assert_eq!(paths(&[]), defaults.map(PathBuf::from));
    let others = ["/bpf", "/agent.sock"];
    assert_eq!(
        paths(&["--bpffs=/bpf", "--status-socket=/agent.sock"]),
        others.map(PathBuf::from)
    );
}

#[test]
fn plan_keeps_its_options_and_words() {
    let asked = |words: &[&str]| match parse(&[&["plan", "n1"], words].concat(), &[]) {
        Ok(Action::Plan(config)) => config,
        other => panic!("{words:?}: {other:?}"),
    };
    let config = asked(&[]);
    assert_eq!(
        (config.subject, config.files.len()),
        (Subject::Node("n1".into()), 0)
    );
    assert_eq!(
        asked(&["n2"]).subject,
        Subject::Nodes(vec!["n1".into(), "n2".into()])
    );
    let zone = parse(&["plan", "--zone", "b"], &[]);
    assert!(matches!(zone, Ok(Action::Plan(config)) if config.subject == Subject::Zone("b".into())));
    assert_eq!((config.kubeconfig, config.json), (None, false));
    assert_eq!(config.scope, Scope::default());
    let config = asked(&[
        "--from=nodes.json,pods.json",
        "--from",
        "more.json",
        "--output=json",
    ]);
    let files = ["nodes.json", "pods.json", "more.json"].map(PathBuf::from);
    assert_eq!((config.files, config.json), (files.to_vec(), true));
    let config = asked(&[
        "--kubeconfig=/k",
        "--protect-nodes=pool=database",
        "--output=table",
    ]);
    assert_eq!(
        (config.kubeconfig, config.json),
        (Some(PathBuf::from("/k")), false)
    );
    assert_eq!(
        config.scope.protected_nodes,
        Labels::parse("pool=database").unwrap()
    );

    let words = [
        (PlannedAction::Move, "move"),
        (PlannedAction::Delete, "delete"),
        (PlannedAction::Stay, "stay"),
        (PlannedAction::Ignore, "ignore"),
    ];
    for (action, word) in words {
        let row = PlannedPod {
            cannot_start: None,
            unchecked_spread: false,
            force: None,
            pod: "shop/web".to_owned(),
            action,
            why: "so".to_owned(),
            stay_reason: None,
            wait: None,
        };
        let json = format!("{{\"pod\":\"shop/web\",\"action\":\"{word}\",\"why\":\"so\"}}");
        assert_eq!(
            (serde_json::to_string(&row).unwrap(), action.word()),
            (json, word)
        );
    }
}

#[test]
fn program_keeps_its_exit_codes() {
    let folder = tempfile::tempdir().unwrap();
    let state = format!("--state-dir={}", folder.path().join("state").display());
    let socket = format!("--socket={}", folder.path().join("nobody.sock").display());
    let table: [(&[&str], i32); 15] = [
        (&["--help"], 0),
        (&["agent", "--help"], 0),
        (&["version"], 0),
        (&["check-config", "agent", "--node-name=n1"], 0),
        (&["check-config", "steward", "--node-name=n1"], 0),
        (&["keygen", "--node-name=n1", &state], 0),
        // The key of another member is there.
        (&["keygen", "--node-name=n2", &state], 1),
        (&["status", &socket], 1),
        (&["plan", "n1", "--from=/nowhere/pods.json"], 1),
        (&["plan"], 2),
        (&["check-config", "agent"], 2),
        (&["check-config", "steward", "--node-name=n1", "--mode=write"], 2),
        (&["agent", "--no-such-option"], 2),
        (&["no-such-subcommand"], 2),
        (&[], 2),
    ];
    for (words, code) in table {
        let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
        let output = program.args(words).env_clear().output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{words:?}: {output:?}");
    }
}

#[test]
fn flag_and_subcommand_print_the_same_version() {
    for word in ["--version", "-V", "version"] {
        let output = Command::new(env!("CARGO_BIN_EXE_detector"))
            .arg(word)
            .output()
            .unwrap();
        assert!(output.status.success(), "{word}: {output:?}");
        let expected = format!("detector {}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{word}");
    }
}

#[test]
fn missing_node_name_is_reported_with_its_flag() {
    for words in [&["check-config", "agent"][..], &["keygen"]] {
        let error = parse(words, &[]).unwrap_err().to_string();
        assert!(
            error.contains("give --node-name, or set DETECTOR_NODE_NAME"),
            "{error}"
        );
    }
}

#[test]
fn diagnose_keeps_its_lines_and_exit_codes() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    write(
        "log",
        "[ 1.000000] nfs: server a not responding\n[ 2.000000] lo is busy\n",
    );
    write("healthy", "[ 1.000000] all is well\n");
    write("rules", "StorageReady/Busy=is busy\n");
    write("wrong", "\nBusy=(\n");
    let nfs = r#"{"reason":"NFSServerNotResponding","object":"a","severity":"event","line":1,"message":"nfs: server a not responding"}"#;
    let busy = r#"{"reason":"Busy","object":"host","severity":"condition","line":2,"message":"lo is busy"}"#;
    let table: [(&[&str], i32, &[&str], &str); 9] = [
        (&["--log=log"], 0, &[nfs], "lines read: 2, of the kernel: 2"),
        (&["--log=-"], 0, &[nfs], "lines read: 2"),
        (&["--kernel-log-rules=rules"], 0, &[nfs, busy], "problems: 2"),
        (
            &["--problem-rules=NFSServerNotResponding.severity=ignore"],
            0,
            &[],
            "problems: 0",
        ),
        (&["--log=healthy"], 0, &[], "of the kernel: 1"),
        (&["--log=rules"], 1, &[], "of the kernel: 0"),
        (&["--mounts=log"], 1, &[], "mountinfo"),
        (&["--kernel-log-rules=wrong"], 2, &[], "line 2"),
        (&["--kernel-log-rules=nowhere"], 2, &[], "nowhere"),
    ];
    for (words, code, lines, remark) in table {
        let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
        program
            .arg("diagnose")
            .args(words)
            .env_clear()
            .current_dir(&folder);
        let log = std::fs::File::open(folder.path().join("log")).unwrap();
        let output = program.stdin(log).output().unwrap();
        let [printed, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(output.status.code(), Some(code), "{words:?}: {errors}");
        assert_eq!(printed.lines().collect::<Vec<_>>(), lines, "{words:?}");
        assert!(errors.contains(remark), "{words:?}: {errors}");
    }
}

/// The service account of a pod may belong to another cluster, so it is no substitute for a wrong kubeconfig.
#[test]
fn only_the_absence_of_a_kubeconfig_leads_to_the_service_account() {
    let home = tempfile::tempdir().unwrap();
    let asks_pod = |kubeconfig: &str| {
        let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
        program.args(["cluster", "status"]).env_clear().current_dir(&home);
        program.env("HOME", home.path()).env("KUBECONFIG", kubeconfig);
        let output = program.output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        // Without the variables of a pod, that attempt fails with these words.
        String::from_utf8(output.stderr)
            .unwrap()
            .contains("no access to a cluster")
    };
    assert!(asks_pod("") && !asks_pod("nowhere"));
    std::fs::create_dir(home.path().join(".kube")).unwrap();
    std::fs::write(home.path().join(".kube/config"), "clusters: [").unwrap();
    assert!(!asks_pod("") && !asks_pod(".kube/config"));
}

/// A variable that is not UTF-8 counts as given.
#[test]
fn variable_that_is_not_utf8_is_refused() {
    let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
    let name = OsStr::from_bytes(b"Z\xfcrich");
    let output = program
        .args(["check-config", "agent", "--node-name=n1"])
        .env_clear()
        .env("DETECTOR_STATE_DIR", name)
        .output()
        .unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{message}");
    assert!(
        message.contains("not UTF-8") && message.contains("DETECTOR_STATE_DIR"),
        "{message}"
    );
}

/// `detector doctor` ends with the worst level that it found.
#[test]
fn doctor_levels_keep_their_exit_codes() {
    let levels = [Level::Fine, Level::Degraded, Level::CannotRun];
    assert_eq!(levels.map(|level| level as u8), [0, 1, 2]);
}
