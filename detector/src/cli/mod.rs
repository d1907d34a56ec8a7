//! The command line: its subcommands, and the options of each.
//!
//! ```text
//!  flag, environment, file, default ─▶ raw (text) ─▶ parse (values) ─▶ config
//! ```

pub mod config;
mod diagnose;
mod parse;
mod warnings;

use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::disk::RosterFile;
use crate::doctor;
use config::{AgentConfig, Common, RosterConfig, StewardConfig, TABLE};
use detector_client::cluster;
use detector_options::{config_file, flags, from_flags, is_json, plan, table};
pub use detector_options::{environment, raw};
pub use diagnose::DiagnoseConfig;
pub use plan::PlanConfig;
use raw::{ConfigError, RawOptions, Role};

/// The subcommand to run, with its validated options.
#[derive(Debug)]
pub enum Action {
    /// Run the agent.
    Agent(AgentConfig),
    /// Run the steward.
    Steward(StewardConfig),
    /// Print the status of an agent or steward.
    Status {
        /// Its unix socket.
        socket: PathBuf,
        /// Whether to print the JSON answer instead of tables.
        json: bool,
    },
    /// The startup probe of a steward with this configuration.
    ProbeMesh(StewardConfig),
    /// Check what an agent needs on this host.
    Doctor {
        /// The options of the agent that matter for the check.
        config: doctor::Config,
        /// Whether to print JSON instead of text.
        json: bool,
    },
    /// Print what an agent would report of a saved kernel log.
    Diagnose(DiagnoseConfig),
    /// Print this valid configuration, as TOML, and these warnings. An invalid one is an error of [`action`].
    CheckConfig(String, Vec<String>),
    /// Make a host key for a static roster.
    Keygen {
        /// Directory of the key file.
        state_dir: PathBuf,
        /// Name of the member.
        node_name: String,
    },
    /// Mount the BPF file system on the host if it is missing.
    MountBpffs,
    /// Remove the kernel programs with their links, filters and pins.
    Cleanup {
        /// Mount point of the BPF file system.
        bpffs: PathBuf,
        /// Status socket of an agent that may still run. This agent says goodbye and ends first.
        socket: PathBuf,
        /// State directory of the agent, if it is to be removed, too.
        state_dir: Option<PathBuf>,
        /// Whether the process stays after the cleanup.
        stays: bool,
    },
    /// Switch the gate off.
    OpenGate {
        /// Mount point of the BPF file system.
        bpffs: PathBuf,
        /// Name of this host's Node, or why it is not known.
        node_name: Result<String, ConfigError>,
        /// Access to Kubernetes. None: the service account of the pod.
        kubeconfig: Option<PathBuf>,
        /// Whether to do so even if the boot may be fenced.
        force: bool,
    },
    /// Give all pods back to their ReplicaSets that stewards have handed over.
    GiveBack {
        /// Access to Kubernetes. None: the service account of the pod.
        kubeconfig: Option<PathBuf>,
    },
    /// Print what stewards would do with the pods of a node if it died now.
    Plan(PlanConfig),
    /// Ask about a cluster, with these options.
    Cluster(ArgMatches),
    /// Print the version.
    Version,
}

/// Options of the agent that `detector doctor` has, too.
const DOCTOR: &[&str] = &[
    table::NODE_NAME.name,
    table::PORT.name,
    table::ECHO.name,
    table::BPFFS.name,
    table::STATE_DIR.name,
    table::STATUS_SOCKET.name,
    table::ROSTER.name,
    table::REALTIME.name,
];

/// The same for `detector keygen`.
const KEYGEN: &[&str] = &[table::STATE_DIR.name, table::NODE_NAME.name];

/// The same for `detector cleanup`.
const CLEANUP: &[&str] = &[
    table::BPFFS.name,
    table::STATUS_SOCKET.name,
    table::STATE_DIR.name,
];

/// The same for `detector gate open`.
const OPEN_GATE: &[&str] = &[table::BPFFS.name, table::NODE_NAME.name, table::KUBECONFIG.name];

/// The same for `detector give-back`.
const GIVE_BACK: &[&str] = &[table::KUBECONFIG.name];

/// Defines all subcommands and their options.
#[must_use]
pub fn command() -> Command {
    Command::new("detector")
        .about("Finds dead Kubernetes hosts in 0.15 s, by a quorum of other hosts")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(role("agent", Role::Agent, "Run an agent. It probes other hosts and answers their probes. Each host has one."))
        .subcommand(role("steward", Role::Steward, "Run a steward. It finds dead hosts and moves their pods. A cluster has three."))
        .subcommand(role("probe-mesh", Role::Steward, "Fail unless this host's steward hears most agents, and these hear each other.").hide(true))
        .subcommand(
            Command::new("status")
                .about("Print the status of the agent or steward on this host")
                .arg(
                    Arg::new("socket")
                        .long("socket")
                        .default_value("/run/node-failure-detector/agent.sock")
                        .value_parser(clap::value_parser!(PathBuf))
                        .help("Unix socket of the agent or steward. That of a steward is /run/node-failure-detector/steward.sock."),
                )
                .arg(Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON instead of tables")),
        )
        .subcommand(
            Command::new("doctor")
                .about("Check what an agent needs on this host. The exit code is 1 if something is missing, and 2 if the agent cannot run.")
                .arg(config_file())
                .args(flags(|option| DOCTOR.contains(&option.name)))
                .arg(detector_options::output("text").help("Format of the findings: text or json")),
        )
        .subcommand(diagnose::command())
        .subcommand(
            Command::new("check-config")
                .about("Check options, and print the resulting configuration as a TOML file, with the source of each value")
                .subcommand_required(true)
                .subcommand(role("agent", Role::Agent, "Check the options of an agent"))
                .subcommand(role("steward", Role::Steward, "Check the options of a steward")),
        )
        .subcommand(
            Command::new("keygen")
                .about("Make this host's key for a static roster, and print its entry. With Kubernetes, agents make their keys themselves.")
                .args(flags(|option| KEYGEN.contains(&option.name))),
        )
        .subcommand(
            Command::new("mount-bpffs")
                .about("Mount the BPF file system on this host if it is missing, for an agent that is not privileged"),
        )
        .subcommand(
            Command::new("cleanup")
                .about("End the agent on this host, remove its kernel programs, and undo --softirq")
                .args(flags(|option| CLEANUP.contains(&option.name)))
                .arg(
                    Arg::new("remove-state")
                        .long("remove-state")
                        .action(ArgAction::SetTrue)
                        .help("Remove the state directory, too. The next agent on this host makes a new key."),
                )
                .arg(
                    Arg::new("stay")
                        .long("stay")
                        .action(ArgAction::SetTrue)
                        .help("Stay after the cleanup, until SIGTERM. A DaemonSet needs this, as it repeats what ends."),
                )
                .mut_arg(table::STATE_DIR.name, |arg| arg.requires("remove-state")),
        )
        .subcommand(
            Command::new("gate")
                .about("Control the gate, which stops the traffic of a host that is cut off")
                .subcommand_required(true)
                .subcommand(
                    Command::new("open")
                        .about("Switch this host's gate off. It reads and writes the Node, and refuses a boot that may be fenced.")
                        .args(flags(|option| OPEN_GATE.contains(&option.name)))
                        .arg(
                            Arg::new("force")
                                .long("force")
                                .action(ArgAction::SetTrue)
                                .help("Open it even if this boot is fenced, or the Node cannot be read. A volume can get two writers."),
                        ),
                ),
        )
        .subcommand(
            Command::new("give-back")
                .about(cluster::give_back::ABOUT)
                .args(flags(|option| GIVE_BACK.contains(&option.name))),
        )
        .subcommand(plan::command())
        .subcommand(cluster::command())
        .subcommand(Command::new("version").about("Print the version"))
}

fn role(name: &'static str, role: Role, about: &'static str) -> Command {
    Command::new(name)
        .about(about)
        .arg(config_file())
        .args(flags(|option| option.is_for(role)))
}

/// Turns the parsed command line into an [`Action`]. `environment` looks up an environment variable.
///
/// # Errors
/// The first invalid value, with its option, its source and the allowed values.
pub fn action(
    matches: &ArgMatches,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Action, ConfigError> {
    match matches.subcommand() {
        Some(("agent", role)) => {
            let mut raw = raw(Role::Agent, role, environment)?;
            crate::host::platform::adapt(&mut raw);
            Ok(Action::Agent(AgentConfig::validate(&raw)?))
        }
        Some(("probe-mesh", role)) => Ok(Action::ProbeMesh(StewardConfig::validate(&raw(
            Role::Steward,
            role,
            environment,
        )?)?)),
        Some(("steward", role)) => Ok(Action::Steward(StewardConfig::validate(&raw(
            Role::Steward,
            role,
            environment,
        )?)?)),
        Some(("check-config", check)) => match check.subcommand() {
            Some(("agent", role)) => {
                let raw = raw(Role::Agent, role, environment)?;
                let config = AgentConfig::validate(&raw)?;
                Ok(check_config(&raw, config.common))
            }
            Some((_, role)) => {
                let raw = raw(Role::Steward, role, environment)?;
                let config = StewardConfig::validate(&raw)?;
                Ok(check_config(&raw, config.common))
            }
            None => Ok(Action::Version),
        },
        Some(("status", status)) => Ok(Action::Status {
            socket: status.get_one::<PathBuf>("socket").cloned().unwrap_or_default(),
            json: status.get_flag("json"),
        }),
        Some(("doctor", doctor)) => Ok(Action::Doctor {
            config: config::doctor(&raw(Role::Agent, doctor, environment)?)?,
            json: is_json(doctor),
        }),
        Some(("diagnose", matches)) => Ok(Action::Diagnose(diagnose::config(matches, environment)?)),
        Some(("keygen", keygen)) => {
            let raw = from_flags(Role::Agent, keygen, &environment, None)?;
            Ok(Action::Keygen {
                state_dir: raw.get(table::STATE_DIR)?,
                node_name: raw.get(table::NODE_NAME)?,
            })
        }
        Some(("mount-bpffs", _)) => Ok(Action::MountBpffs),
        Some(("cleanup", cleanup)) => {
            let raw = from_flags(Role::Agent, cleanup, &environment, None)?;
            Ok(Action::Cleanup {
                bpffs: raw.get(table::BPFFS)?,
                socket: config::status_socket(&raw, "agent")?,
                state_dir: cleanup
                    .get_flag("remove-state")
                    .then(|| raw.get(table::STATE_DIR))
                    .transpose()?,
                stays: cleanup.get_flag("stay"),
            })
        }
        Some(("gate", gate)) => {
            let open = gate.subcommand_matches("open").unwrap_or(gate);
            let raw = from_flags(Role::Agent, open, &environment, None)?;
            Ok(Action::OpenGate {
                bpffs: raw.get(table::BPFFS)?,
                node_name: raw.get(table::NODE_NAME),
                kubeconfig: raw.get(table::KUBECONFIG)?,
                force: open.get_flag("force"),
            })
        }
        Some(("give-back", give_back)) => {
            let raw = from_flags(Role::Steward, give_back, &environment, None)?;
            Ok(Action::GiveBack {
                kubeconfig: raw.get(table::KUBECONFIG)?,
            })
        }
        Some(("plan", matches)) => Ok(Action::Plan(plan::config(matches, environment)?)),
        Some(("cluster", matches)) => Ok(Action::Cluster(matches.clone())),
        _ => Ok(Action::Version),
    }
}

/// A bad roster is only a warning, because options are also checked on machines that lack the files of the nodes.
fn check_config(raw: &RawOptions, mut common: Common) -> Action {
    if let RosterConfig::File(path) = &common.roster
        && let Err(problem) = RosterFile::new(path.clone()).poll()
    {
        common.warnings.push(format!("roster {}: {problem}; agents and stewards need a valid file there, with the entries that `detector keygen` prints", path.display()));
    }
    Action::CheckConfig(to_toml(raw, &common), common.warnings)
}

/// The configuration file that has the same effect as these options. One file may serve both roles, so it does not
/// contain the default that depends on the role.
fn to_toml(raw: &RawOptions, common: &Common) -> String {
    raw.to_toml(TABLE, |name| {
        (name == table::STATUS_SOCKET.name).then(|| common.status_socket.display().to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::{Action, action, command};

    fn run(words: &[&str]) -> Result<Action, super::ConfigError> {
        let matches = command()
            .try_get_matches_from([&["detector"], words].concat())
            .unwrap();
        action(&matches, |name| {
            (name == "DETECTOR_NODE_NAME").then(|| "n1".to_owned())
        })
    }

    #[test]
    fn command_line_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn each_subcommand_returns_its_action() {
        assert!(matches!(run(&["agent"]), Ok(Action::Agent(config)) if config.common.node_name == "n1"));
        assert!(matches!(
            run(&["steward", "--mode", "enforce"]),
            Ok(Action::Steward(_))
        ));
        assert!(matches!(
            run(&["status", "--json"]),
            Ok(Action::Status { json: true, .. })
        ));
        assert!(matches!(
            run(&["check-config", "agent"]),
            Ok(Action::CheckConfig(..))
        ));
        assert!(matches!(
            run(&["doctor", "--port", "7000", "--output", "json"]),
            Ok(Action::Doctor { config, json: true }) if config.port == 7000 && config.realtime
        ));
        assert!(matches!(
            run(&["diagnose", "--log", "dmesg.txt"]),
            Ok(Action::Diagnose(config)) if config.log == std::path::Path::new("dmesg.txt") && config.mounts.is_none()
        ));
        assert!(matches!(run(&["keygen"]), Ok(Action::Keygen { .. })));
        assert!(matches!(run(&["mount-bpffs"]), Ok(Action::MountBpffs)));
        assert!(matches!(run(&["cleanup"]), Ok(Action::Cleanup { .. })));
        assert!(matches!(
            run(&["give-back", "--kubeconfig", "/k"]),
            Ok(Action::GiveBack { kubeconfig: Some(path) }) if path == std::path::Path::new("/k")
        ));
        assert!(matches!(
            run(&["plan", "n2", "--from=a,b"]),
            Ok(Action::Plan(config)) if config.subject == detector_options::plan::Subject::Node("n2".into()) && config.files.len() == 2
        ));
        assert!(matches!(run(&["version"]), Ok(Action::Version)));
    }

    #[test]
    fn command_line_of_the_cleanup_is_valid() {
        let agents = serde_json::json!({"spec": {"template": {"spec": {"containers": [{}]}}}});
        let set = detector_client::cluster::cleanup_daemon_set(&agents).unwrap();
        let stay = set.pointer("/spec/template/spec/containers/0/command").unwrap();
        let words = stay
            .as_array()
            .unwrap()
            .iter()
            .filter_map(serde_json::Value::as_str);
        let matches = command().try_get_matches_from(words).unwrap();
        let action = action(&matches, |_| None).unwrap();
        assert!(
            matches!(
                action,
                Action::Cleanup {
                    stays: true,
                    state_dir: Some(_),
                    ..
                }
            ),
            "{action:?}"
        );
    }

    #[test]
    fn checked_configuration_is_a_file_with_sources() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("détector\n.toml");
        let config = format!("--config={}", file.display());
        std::fs::write(&file, "port = 7\nprofile = 'cloud'\n").unwrap();
        let checked = |words: &[&str]| match run(words) {
            Ok(Action::CheckConfig(text, _)) => text,
            other => panic!("{words:?}: {other:?}"),
        };
        // The path has a quote, an escape and a line end.
        let strange = "--state-dir=/a\"b'\\\nc";
        for (role, other) in [("agent", "--echo=XDP"), ("steward", "--address=fd00::7")] {
            let text = checked(&["check-config", role, &config, strange, other]);
            let path = file.display().to_string();
            for line in [
                "node-name = \"n1\"  # environment DETECTOR_NODE_NAME".to_owned(),
                format!("profile = \"cloud\"  # file {path:?}"),
                format!("port = 7  # file {path:?}"),
                format!("status-socket = \"\"  # default: /run/node-failure-detector/{role}.sock"),
                "log = \"info\"  # default".to_owned(),
            ] {
                assert!(
                    text.lines().any(|found| found == line),
                    "{line} is not in\n{text}"
                );
            }
            let saved = folder.path().join("saved.toml");
            std::fs::write(&saved, &text).unwrap();
            let again = checked(&["check-config", role, &format!("--config={}", saved.display())]);
            let values = |text: &str| text.parse::<toml::Table>().unwrap();
            assert_eq!(values(&again), values(&text));
        }
    }

    #[test]
    fn file_in_another_encoding_is_named_with_the_cure() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("detector.toml");
        let config = format!("--config={}", file.display());
        let text = "# Zürich\r\nport = 7\r\n";
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, expected) in [
            (format!("\u{feff}{text}").into_bytes(), None),
            (Vec::new(), None),
            (utf16(&format!("\u{feff}{text}")), None),
            (utf16(text), Some("UTF-16 with a byte order mark")),
            (b"# Z\xfcrich".to_vec(), Some("line 1 has the byte 0xFC")),
            (
                b"port = 7\n\0\0".to_vec(),
                Some("line 2 has a byte of value zero"),
            ),
            (vec![b'#'; 65_537], Some("allowed: up to 65536")),
            ("port =\u{a0}7".into(), Some("The character U+00A0")),
            ("port = 7 \u{1b}[2J".into(), Some("port = 7 \u{fffd}[2J")),
        ] {
            std::fs::write(&file, bytes).unwrap();
            let result = run(&["agent", &config]).map_err(|error| error.to_string());
            match expected {
                None => assert!(result.is_ok(), "{result:?}"),
                Some(expected) => assert!(result.as_ref().is_err_and(|e| e.contains(expected)), "{result:?}"),
            }
        }
        let error = run(&["agent", &format!("--config={}", folder.path().display())]).unwrap_err();
        assert!(
            error.to_string().contains("a directory; allowed: a file"),
            "{error}"
        );
    }

    #[test]
    fn invalid_flag_is_reported_with_its_name() {
        let error = run(&["steward", "--mode", "kill"]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "mode: \"kill\" is unknown; allowed: observe, enforce (given as --mode)"
        );
        let error = run(&["agent", "--config", "/nowhere.toml"]).unwrap_err();
        assert_eq!(error.field, "config");
    }
}
