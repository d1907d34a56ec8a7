//! Tests of each rule: a fact about the host, and the finding that it causes.
#![expect(clippy::semicolon_if_nothing_returned, reason = "a table of changes")]

use std::collections::BTreeMap;

use crate::datapath::{EchoChoice, EchoMode, KernelSupport, MemberInterface, MemberRoutes};
use crate::thread::Scheduling;
use detector_core::identity::MemberId;
use detector_core::long_window::{LongWindow, WindowReason};

use super::facts::{PartState, UnavailableSignal};
use super::{
    Capabilities, Cgroups, Config, Facts, Finding, Level, Port, RunningAgent, StateDirFacts, diagnose,
    render, worst,
};

fn config() -> Config {
    Config {
        node_name: Some("n1".to_owned()),
        port: 273,
        echo: EchoChoice::Auto,
        bpffs: "/sys/fs/bpf".into(),
        state_dir: "/var/lib/node-failure-detector".into(),
        socket: "/run/agent.sock".into(),
        roster: None,
        realtime: true,
    }
}

fn trial() -> KernelSupport {
    KernelSupport {
        mounted: true,
        mountable: Ok(()),
        program: Ok(()),
        tc: Ok((EchoMode::Tcx, None)),
        xdp: Ok(()),
    }
}

fn running_agent() -> RunningAgent {
    RunningAgent {
        id: MemberId(7),
        echo_mode: "tcx".to_owned(),
        echo_reason: "eth0 by tcx".to_owned(),
        echo_obstacle: None,
        scheduling: "SCHED_FIFO 10".to_owned(),
        alarm: None,
        socket_fault: None,
        long_window: None,
        softirq_fault: None,
        members: 9,
        control_lost: Vec::new(),
        names: BTreeMap::new(),
        signals_missing: Vec::new(),
        conditions: vec![PartState {
            ready: true,
            message: "well".to_owned(),
        }],
    }
}

fn interface() -> MemberInterface {
    MemberInterface {
        name: "eth0".to_owned(),
        is_supported: true,
        running: true,
        members: 8,
    }
}

fn routes_by(interfaces: Vec<MemberInterface>) -> Option<Result<MemberRoutes, String>> {
    Some(Ok(MemberRoutes {
        interfaces,
        unreachable: Vec::new(),
    }))
}

fn healthy() -> Facts {
    Facts {
        kernel: "6.1.0-31-cloud-amd64".to_owned(),
        btf: true,
        capabilities: Some(Capabilities(u64::MAX)),
        lockdown: Some("none".to_owned()),
        cgroups: Cgroups::V2,
        unprivileged_bpf_disabled: Some(2),
        jit: Some(1),
        has_programs: true,
        trial: Ok(trial()),
        packet_filter: Ok(None),
        scheduling: Scheduling::Fifo,
        memlock: Ok(()),
        receive_buffer: Ok(1 << 20),
        port: Ok(Port::Bound),
        unprivileged_port: 1024,
        state: Ok(Some(StateDirFacts {
            key_of: Some("uid".to_owned()),
            members: Some(Vec::new()),
        })),
        routes: routes_by(vec![interface()]),
        clocksource: Some("tsc".to_owned()),
        agent: Ok(Some(running_agent())),
    }
}

fn refused() -> String {
    "EPERM".to_owned()
}

/// Feature and level of each finding that is not fine.
fn problems(config: &Config, facts: &Facts) -> Vec<(&'static str, Level)> {
    let findings = diagnose(config, facts);
    let problems = findings.iter().filter(|finding| finding.level != Level::Fine);
    problems
        .map(|finding| {
            assert!(
                !finding.found.is_empty() && !finding.instead.is_empty() && !finding.cure.is_empty(),
                "{finding:?}"
            );
            (finding.feature, finding.level)
        })
        .collect()
}

#[test]
fn healthy_host_has_no_problem() {
    assert_eq!(problems(&config(), &healthy()), []);
    assert_eq!(worst(&diagnose(&config(), &healthy())), Level::Fine);
}

type Change = fn(&mut Facts);

#[test]
fn each_missing_feature_is_degraded() {
    let table: [(Change, &[&str]); 26] = [
        (|facts| facts.kernel = "5.4.0-200-generic".to_owned(), &["kernel"]),
        (|facts| facts.kernel = "rolling".to_owned(), &["kernel"]),
        (|facts| facts.capabilities = None, &["capabilities"]),
        // Without CAP_SYS_NICE.
        (
            |facts| facts.capabilities = Some(Capabilities(!(1 << 23))),
            &["capabilities"],
        ),
        (
            |facts| {
                facts.trial = Ok(KernelSupport {
                    mounted: false,
                    mountable: Err(refused()),
                    ..trial()
                })
            },
            &["bpffs"],
        ),
        (
            |facts| {
                facts.trial = Ok(KernelSupport {
                    program: Err(refused()),
                    ..trial()
                })
            },
            &["kernel program"],
        ),
        (
            |facts| {
                facts.trial = Ok(KernelSupport {
                    tc: Err(refused()),
                    ..trial()
                })
            },
            &["TC ingress"],
        ),
        // Without CAP_BPF and CAP_SYS_ADMIN.
        (
            |facts| {
                facts.trial = Err(refused());
                facts.capabilities = Some(Capabilities(!(1 << 39 | 1 << 21)));
            },
            &["capabilities", "kernel program"],
        ),
        (|facts| facts.has_programs = false, &["kernel program"]),
        (|facts| facts.packet_filter = Err(refused()), &["packet filter"]),
        (|facts| facts.jit = Some(0), &["BPF JIT"]),
        (
            |facts| facts.scheduling = Scheduling::Nice(refused()),
            &["real time"],
        ),
        (
            |facts| facts.scheduling = Scheduling::Normal(refused()),
            &["real time"],
        ),
        (|facts| facts.memlock = Err(refused()), &["locked memory"]),
        // The default of Linux.
        (|facts| facts.receive_buffer = Ok(212_992), &["receive buffer"]),
        (
            |facts| facts.clocksource = Some("hpet".to_owned()),
            &["clock source"],
        ),
        (
            |facts| {
                facts.routes = routes_by(vec![MemberInterface {
                    is_supported: false,
                    ..interface()
                }])
            },
            &["interfaces"],
        ),
        (
            |facts| {
                facts.routes = routes_by(vec![MemberInterface {
                    running: false,
                    ..interface()
                }])
            },
            &["interfaces"],
        ),
        (
            |facts| {
                facts.routes = Some(Ok(MemberRoutes {
                    unreachable: vec![[10, 0, 0, 1].into()],
                    ..MemberRoutes::default()
                }))
            },
            &["interfaces"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    alarm: Some(refused()),
                    ..running_agent()
                }))
            },
            &["agent"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    socket_fault: Some(refused()),
                    ..running_agent()
                }))
            },
            &["agent"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    echo_mode: "user".to_owned(),
                    ..running_agent()
                }))
            },
            &["agent's echo"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    echo_obstacle: Some(refused()),
                    ..running_agent()
                }))
            },
            &["agent's echo"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    scheduling: "nice -20".to_owned(),
                    ..running_agent()
                }))
            },
            &["agent's thread"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    control_lost: vec![MemberId(9)],
                    ..running_agent()
                }))
            },
            &["control path"],
        ),
        (
            |facts| {
                facts.agent = Ok(Some(RunningAgent {
                    signals_missing: vec![UnavailableSignal {
                        signal: "exit".to_owned(),
                        reason: "no kprobes".to_owned(),
                    }],
                    conditions: vec![PartState {
                        ready: false,
                        message: "lo is down".to_owned(),
                    }],
                    ..running_agent()
                }))
            },
            &["kernel's signals", "host's parts"],
        ),
    ];
    for (change, features) in table {
        let mut facts = healthy();
        change(&mut facts);
        let expected: Vec<_> = features
            .iter()
            .map(|feature| (*feature, Level::Degraded))
            .collect();
        assert_eq!(problems(&config(), &facts), expected);
    }
}

#[test]
fn missing_feature_is_fine_when_agent_can_do_without() {
    let table: [Change; 10] = [
        |facts| facts.packet_filter = Ok(Some("Cilium".to_owned())),
        |facts| facts.btf = false,
        |facts| facts.lockdown = Some("confidentiality".to_owned()),
        |facts| facts.lockdown = None,
        |facts| facts.cgroups = Cgroups::V1,
        |facts| facts.unprivileged_bpf_disabled = Some(0),
        |facts| {
            facts.trial = Ok(KernelSupport {
                mounted: false,
                xdp: Err(refused()),
                ..trial()
            })
        },
        |facts| {
            facts.trial = Ok(KernelSupport {
                tc: Ok((EchoMode::Clsact, Some(refused()))),
                ..trial()
            })
        },
        // Without CAP_BPF, which CAP_SYS_ADMIN includes.
        |facts| facts.capabilities = Some(Capabilities(!(1 << 39))),
        |facts| (facts.agent, facts.port, facts.state) = (Ok(None), Ok(Port::Free), Ok(None)),
    ];
    for (number, change) in table.into_iter().enumerate() {
        let mut facts = healthy();
        change(&mut facts);
        assert_eq!(problems(&config(), &facts), [], "{number}");
    }
}

#[test]
fn longer_window_is_named_with_its_reason() {
    let with_window = |ms, reason, fault: Option<&str>| Facts {
        agent: Ok(Some(RunningAgent {
            long_window: Some(LongWindow { ms, reason }),
            softirq_fault: fault.map(str::to_owned),
            ..running_agent()
        })),
        ..healthy()
    };
    let lasting = with_window(3_000, WindowReason::MayStall, Some("no hostPID"));
    assert_eq!(problems(&config(), &lasting), [("window", Level::Degraded)]);
    let passing = with_window(900, WindowReason::Stalled, None);
    assert_eq!(problems(&config(), &passing), []);
    for (facts, found) in [
        (
            lasting,
            "3000 ms, because the kernel may delay received packets while CPUs are busy; softirq: no hostPID\n",
        ),
        (passing, "900 ms, because received packets were delayed"),
    ] {
        let text = render(&diagnose(&config(), &facts));
        assert!(text.contains(found), "{text}");
    }
}

#[test]
fn plugin_that_bypasses_nftables_is_named() {
    let mut facts = healthy();
    facts.packet_filter = Ok(Some("Open vSwitch".to_owned()));
    let text = render(&diagnose(&config(), &facts));
    assert!(text.contains("Open vSwitch can forward the packets"), "{text}");
}

/// These names are as in real clusters.
#[test]
fn missing_capability_names_platforms_that_refuse_it() {
    let mut facts = healthy();
    facts.capabilities = Some(Capabilities(0));
    for (node_name, words) in [
        (None, ["NET_ADMIN", "GKE Autopilot, EKS Fargate"]),
        (
            Some("gke-main-pool-1-0a1b2c3d-x7k2"),
            ["NET_ADMIN", "GKE Autopilot, EKS Fargate"],
        ),
        (
            Some("gk3-main-pool-1-0a1b2c3d-x7k2"),
            ["use other Nodes", "belongs to GKE Autopilot"],
        ),
        (
            Some("fargate-ip-10-0-0-31.eu-west-1.compute.internal"),
            ["use other Nodes", "belongs to EKS Fargate"],
        ),
    ] {
        let config = Config {
            node_name: node_name.map(str::to_owned),
            ..config()
        };
        let findings = diagnose(&config, &facts);
        let finding = findings.iter().find(|finding| finding.feature == "capabilities");
        let has_words = |finding: &Finding| words.iter().all(|word| finding.cure.contains(word));
        assert!(finding.is_some_and(has_words), "{finding:?}");
    }
}

#[test]
fn small_receive_buffer_names_the_setting_of_the_host() {
    let mut facts = healthy();
    facts.receive_buffer = Ok(212_992);
    let findings = diagnose(&config(), &facts);
    let buffer = findings
        .iter()
        .find(|finding| finding.feature == "receive buffer");
    assert_eq!(
        buffer.map(|finding| finding.found.as_str()),
        Some("208 KiB instead of 1024 KiB")
    );
    assert!(buffer.is_some_and(|finding| finding.cure.contains("net.core.rmem_max=1048576")));
}

#[test]
fn agent_cannot_run_without_port_or_state_directory() {
    let table: [(Change, &str); 3] = [
        (|facts| facts.agent = Ok(None), "port"),
        (
            |facts| {
                facts.agent = Ok(None);
                facts.port = Ok(Port::Free);
                // Without CAP_NET_BIND_SERVICE.
                facts.capabilities = Some(Capabilities(!(1 << 10)));
            },
            "port",
        ),
        (|facts| facts.state = Err(refused()), "state directory"),
    ];
    for (change, feature) in table {
        let mut facts = healthy();
        change(&mut facts);
        assert!(
            problems(&config(), &facts).contains(&(feature, Level::CannotRun)),
            "{feature}"
        );
        assert_eq!(worst(&diagnose(&config(), &facts)), Level::CannotRun);
    }
    let mut free = healthy();
    (free.agent, free.port, free.capabilities) = (Ok(None), Ok(Port::Free), Some(Capabilities(!(1 << 10))));
    let high = Config {
        port: 7000,
        ..config()
    };
    assert_eq!(problems(&high, &free), [("capabilities", Level::Degraded)]);
}

#[test]
fn missing_feature_is_fine_when_options_do_not_need_it() {
    let mut facts = healthy();
    facts.trial = Ok(KernelSupport {
        mounted: false,
        mountable: Err(refused()),
        program: Err(refused()),
        tc: Err(refused()),
        xdp: Err(refused()),
    });
    facts.scheduling = Scheduling::Normal(refused());
    facts.agent = Ok(Some(RunningAgent {
        echo_mode: "user".to_owned(),
        scheduling: "normal".to_owned(),
        ..running_agent()
    }));
    let modest = Config {
        echo: EchoChoice::User,
        realtime: false,
        ..config()
    };
    assert_eq!(problems(&modest, &facts), []);
    let xdp = Config {
        echo: EchoChoice::Xdp,
        ..config()
    };
    assert!(problems(&xdp, &facts).contains(&("XDP", Level::Degraded)));
}

#[test]
fn text_has_one_line_for_each_feature_and_its_cure_below() {
    let findings = [
        Finding::fine("kernel", "6.1"),
        Finding::degraded("BPF JIT", "off", "slow", "on"),
    ];
    let expected = "kernel   ok          6.1\nBPF JIT  DEGRADED    off\n                     instead: slow\n                     fix: on\n";
    assert_eq!(render(&findings), expected);
    let json = serde_json::to_value(&findings).unwrap_or_default();
    let level = json.pointer("/1/level");
    assert_eq!(level, Some(&"degraded".into()));
}
