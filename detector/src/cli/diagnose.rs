//! The subcommand `detector diagnose`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command};

use super::raw::{ConfigError, Role};
use super::{config_file, flags, parse, raw};
use crate::host::rules::{Problem, Rule};
use crate::host::user_rules::UserRules;
use detector_options::table;
use detector_support::saved_file::STANDARD_INPUT;

/// Options of the agent that `detector diagnose` has, too.
const OPTIONS: &[&str] = &[table::KERNEL_LOG_RULES.name, table::PROBLEM_RULES.name];

/// The validated options of `detector diagnose`.
#[derive(Debug)]
pub struct DiagnoseConfig {
    /// File with the log.
    pub log: PathBuf,
    /// File with the host's mounts.
    pub mounts: Option<PathBuf>,
    /// The user's rules for the kernel's log.
    pub user_rules: UserRules,
    /// Rules that replace [`Problem::rule`] for single problems.
    pub rules: BTreeMap<Problem, Rule>,
}

pub(super) fn command() -> Command {
    Command::new("diagnose")
        .about(
            "Print the problems that an agent would report of a saved kernel log, as JSON lines. \
             The exit code is 1 if no line is one of a kernel, or if lines were not understood and no problem was found.",
        )
        .arg(
            Arg::new("log")
                .long("log")
                .default_value(STANDARD_INPUT)
                .value_parser(clap::value_parser!(PathBuf))
                .help("Output of dmesg, journalctl or talosctl dmesg, a file of syslog, a cloud's console log as text or JSON, or an export of a collector: JSON, logfmt, logcli or Fluent Bit's stdout. It may be compressed. - is standard input."),
        )
        .arg(
            Arg::new("mounts")
                .long("mounts")
                .value_parser(clap::value_parser!(PathBuf))
                .help("Copy of /proc/1/mountinfo, or else of /proc/mounts. It tells the disks that the node needs from all others."),
        )
        .arg(config_file())
        .args(flags(|option| OPTIONS.contains(&option.name)))
}

pub(super) fn config(
    matches: &ArgMatches,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<DiagnoseConfig, ConfigError> {
    let raw = raw(Role::Agent, matches, environment)?;
    Ok(DiagnoseConfig {
        log: matches.get_one::<PathBuf>("log").cloned().unwrap_or_default(),
        mounts: matches.get_one::<PathBuf>("mounts").cloned(),
        user_rules: raw.get_with(table::KERNEL_LOG_RULES, UserRules::parse)?,
        rules: raw.get_with(table::PROBLEM_RULES, parse::problem_rules)?,
    })
}
