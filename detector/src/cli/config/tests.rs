//! Tests of the table of options, and of valid and invalid values.
use super::{AgentConfig, EchoChoice, Mode, RosterConfig, StewardConfig, TABLE};
use crate::cli::raw::{ConfigError, RawOptions, Role};
use crate::host::rules::Problem;
use detector_core::profile::Profile;
use std::collections::BTreeMap;

fn raw(role: Role, flags: &[(&str, &str)]) -> RawOptions {
    let mut all = BTreeMap::from([("node-name".to_owned(), "n1".to_owned())]);
    all.extend(
        flags
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
    );
    RawOptions::collect(TABLE, role, &all, |_| None, None).unwrap()
}

#[test]
fn default_options_are_valid() {
    let agent = AgentConfig::validate(&raw(Role::Agent, &[])).unwrap();
    assert_eq!(
        (agent.echo, agent.common.profile, agent.common.port),
        (EchoChoice::Auto, Profile::LAN, 273)
    );
    let steward = StewardConfig::validate(&raw(Role::Steward, &[])).unwrap();
    assert_eq!(
        (steward.remediation.mode, steward.steward_port, steward.address),
        (Mode::Observe, 274, None)
    );
    assert!(matches!(
        steward.common.roster,
        RosterConfig::Kubernetes { kubeconfig: None, .. }
    ));
}

#[test]
fn agent_reports_invalid_values_with_allowed_ones() {
    for (name, value, expected) in [
        ("port", "0", "allowed: 1-65535"),
        ("profile", "wan2", "allowed: lan, fast"),
        ("echo", "clsact", "allowed: auto, tc, xdp, user"),
        ("softirq", "rt", "allowed: auto, leave, fifo, threaded"),
        ("node-name", "", "allowed: 1-253 characters"),
        ("state-dir", "here", "begins with /"),
        ("kubelet-healthz", "localhost", "IP:PORT, or off"),
        ("kubelet-port", "on", "allowed: 1-65535, or off"),
        ("conditions", "all", "allowed: own, shared, off"),
        ("container-runtimes", "/usr/bin/crio", "names without a path"),
        (
            "container-runtimes",
            "/sys/fs/cgroup/podruntime",
            "such as /podruntime/runtime",
        ),
        (
            "container-runtimes",
            "podruntime/runtime",
            "such as /podruntime/runtime",
        ),
        ("container-runtimes", "/", "such as /podruntime/runtime"),
        ("network-agents", "a,b,c,d,e,f,g,h,i", "allowed: up to 8"),
        (
            "problem-rules",
            "Everything.lasts=1",
            "ForkFailedOutOfPIDs, Missing",
        ),
        ("problem-rules", "InterfaceNotUp=30", "REASON.lasts=SECONDS"),
        ("problem-rules", "InterfaceNotUp.lasts=-1", "REASON.lasts=SECONDS"),
        (
            "problem-rules",
            "InterfaceNotUp.severity=high",
            "ignore, event or condition",
        ),
    ] {
        let error = AgentConfig::validate(&raw(Role::Agent, &[(name, value)])).unwrap_err();
        assert_eq!(error.field, name);
        assert!(
            error.problem.contains(expected) && error.problem.contains(&format!("{value:?}")),
            "{error}"
        );
    }
}

#[test]
fn steward_reports_invalid_values_with_allowed_ones() {
    for (flags, words) in [
        (
            vec![("log", "a=b=c")],
            ["log", "\"a=b=c\"", "warn,detector=debug"],
        ),
        (vec![("log", "")], ["log", "empty", "warn,detector=debug"]),
        (vec![("log", " é=x")], ["log", "\"é=x\"", "allowed: levels"]),
        (
            vec![("address", "10.0.0.7:274")],
            ["address", "\"10.0.0.7:274\"", "without a port"],
        ),
        (
            vec![("mode", "enforce"), ("roster", "roster.toml")],
            ["mode", "\"enforce\"", "observe"],
        ),
    ] {
        let message = StewardConfig::validate(&raw(Role::Steward, &flags))
            .unwrap_err()
            .to_string();
        for word in words {
            assert!(message.contains(word), "{message}");
        }
    }
    let valid = [
        ("log", "warn,detector=debug"),
        ("address", "fe80::1"),
        ("mode", "enforce"),
    ];
    assert!(StewardConfig::validate(&raw(Role::Steward, &valid)).is_ok());
}

#[test]
fn only_leases_of_elections_can_be_released() {
    let leases = |text: &str| {
        let config = StewardConfig::validate(&raw(Role::Steward, &[("release-leases", text)]))?;
        let leases = config.remediation.release_leases;
        Ok::<Vec<_>, ConfigError>(leases.iter().map(ToString::to_string).collect())
    };
    assert_eq!(leases(""), Ok(Vec::new()));
    assert_eq!(leases("b/x.y, a/z,b/x.y,").unwrap(), ["a/z", "b/x.y"]);
    let many: Vec<String> = (0..17).map(|number| format!("a/b{number}")).collect();
    for (text, problem) in [
        ("kube-scheduler", "allowed: NAMESPACE/NAME"),
        ("kube-system/*", "allowed: NAMESPACE/NAME"),
        ("kube-system/", "allowed: NAMESPACE/NAME"),
        ("a/b/c", "allowed: NAMESPACE/NAME"),
        ("a.b/c", "allowed: NAMESPACE/NAME"),
        ("Kube-Node-Lease/n1", "in lower case"),
        ("kube-node-lease/n1", "heartbeat"),
        ("kube-system/apiserver-5c0e", "heartbeat"),
        (&many.join(","), "allowed: up to 16"),
    ] {
        let error = leases(text).unwrap_err();
        assert!(
            error.problem.contains(problem) && error.problem.contains(text),
            "{error}"
        );
    }
}

#[test]
fn capital_letters_do_not_matter_in_fixed_values() {
    let agent = [
        ("profile", "LAN"),
        ("echo", "Tc"),
        ("softirq", "FIFO"),
        ("conditions", "Own"),
        ("realtime", "Normal"),
        ("refuse-connections", "Auto"),
        ("kubelet-healthz", "OFF"),
        ("kube-proxy-healthz", "Off"),
        ("kubelet-port", "Off"),
        ("log-format", "JSON"),
        ("log", "WARN,detector=Debug"),
        ("problem-rules", "taskhung.Severity=Condition,TaskHung.LASTS=7"),
    ];
    let steward = [("mode", "Enforce"), ("rebalance", "ON"), ("profile", "Wan")];
    let lower = |options: &[(&'static str, &str)]| -> Vec<_> {
        let options = options.iter();
        options
            .map(|(name, value)| (*name, value.to_lowercase()))
            .collect()
    };
    let debug = |role, options: &[(&str, &str)]| {
        let raw = raw(role, options);
        match role {
            Role::Agent => format!("{:?}", AgentConfig::validate(&raw).unwrap()),
            _ => format!("{:?}", StewardConfig::validate(&raw).unwrap()),
        }
    };
    for (role, options) in [(Role::Agent, &agent[..]), (Role::Steward, &steward[..])] {
        let lower = lower(options);
        let lower: Vec<_> = lower
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        assert_eq!(debug(role, options), debug(role, &lower));
    }
}

#[test]
fn spaces_around_a_value_do_not_count() {
    let config = AgentConfig::validate(&raw(Role::Agent, &[("port", " 7000\n"), ("profile", "lan\r\n")]));
    assert_eq!(config.unwrap().common.port, 7000);
}

/// In a static roster, Kubernetes does not limit the names.
#[test]
fn only_kubernetes_needs_the_name_of_a_node() {
    let name = ("node-name", "Rack_3");
    let error = AgentConfig::validate(&raw(Role::Agent, &[name])).unwrap_err();
    assert!(error.to_string().contains("character '_'"), "{error}");
    let fixed = AgentConfig::validate(&raw(Role::Agent, &[name, ("roster", "mesh.toml")]));
    assert_eq!(fixed.unwrap().common.node_name, "Rack_3");
}

#[test]
fn option_names_are_unique_and_have_a_help_text() {
    for (index, opt) in TABLE.iter().enumerate() {
        assert!(!opt.help.is_empty(), "{}", opt.name);
        assert_eq!(
            TABLE.iter().position(|other| other.name == opt.name),
            Some(index),
            "{} twice",
            opt.name
        );
    }
}

#[test]
fn own_rules_keep_the_time_that_k3s_needs_for_a_restart() {
    for (own, seconds) in [
        ("TaskHung.times=3", 45),
        ("ContainerRuntimeNotRunning.calms=9", 45),
        ("ContainerRuntimeNotRunning.lasts=15", 15),
    ] {
        let flags = [("runtime-down-after", "45"), ("problem-rules", own)];
        let rules = AgentConfig::validate(&raw(Role::Agent, &flags))
            .unwrap()
            .health
            .rules;
        let rule = rules.get(&Problem::ContainerRuntimeNotRunning);
        assert_eq!(rule.map(|rule| rule.lasts.as_secs()), Some(seconds), "{own}");
    }
}

#[test]
fn doubtful_ranges_and_rules_load_with_a_warning() {
    for (option, value, count) in [
        ("pod-ranges", "2000::/4,2600::/12,16.0.0.0/4", 3),
        ("pod-ranges", "240.0.0.0/4,11.0.0.0/8,fd00::/8,2001:db8::/32", 0),
        ("problem-rules", "NodeAddressMissing.severity=ignore", 1),
        ("problem-rules", "InterfaceMissing.lasts=60", 1),
        (
            "problem-rules",
            "InterfaceMissing.lasts=60,SecondaryAddressMissing.severity=event",
            0,
        ),
    ] {
        let warnings = AgentConfig::validate(&raw(Role::Agent, &[(option, value)]))
            .unwrap()
            .common
            .warnings;
        assert_eq!(warnings.len(), count, "{value}: {warnings:?}");
        assert!(warnings.iter().all(|warning| warning.starts_with(option)));
    }
}
