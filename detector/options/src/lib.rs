//! The options of agents and stewards: their table, their sources, and their flags.

pub mod choices;
pub mod evacuate;
pub mod parse;
pub mod plan;
pub mod raw;
pub mod steward;
pub mod table;
pub mod usage;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgMatches};

use raw::{ConfigError, OptionSpec, RawOptions, Role, ValueSource, variable};
pub use table::TABLE;

/// The largest value of the option `move-after`.
pub const MAX_MOVE_AFTER: Duration = Duration::from_secs(60);

/// The option `--config`.
#[must_use]
pub fn config_file() -> Arg {
    Arg::new("config")
        .long("config")
        .value_parser(clap::value_parser!(PathBuf))
        .help("TOML file with options. Its keys are the names of the flags, such as node-name.")
}

/// The flags of these options.
pub fn flags(is_wanted: impl Fn(&OptionSpec) -> bool) -> impl Iterator<Item = Arg> {
    let options = TABLE.iter().filter(move |option| is_wanted(option));
    options.map(|option| {
        let default = if option.default.is_empty() {
            String::new()
        } else {
            format!(", default: {}", option.default)
        };
        let variable = variable(option.name);
        Arg::new(option.name)
            .long(option.name)
            .help(format!("{} [env: {variable}{default}]", option.help))
    })
}

/// Looks up an environment variable. What is not UTF-8 is replaced, and the check of the option then refuses it.
#[must_use]
pub fn environment(name: &str) -> Option<String> {
    Some(std::env::var_os(name)?.to_string_lossy().into_owned())
}

/// The option `--output`, with the values `default` and `json`.
#[must_use]
pub fn output(default: &'static str) -> Arg {
    Arg::new("output")
        .long("output")
        .default_value(default)
        .value_parser([default, "json"])
        .ignore_case(true)
}

/// Whether the option `--output` has the value `json`.
#[must_use]
pub fn is_json(matches: &ArgMatches) -> bool {
    let output = matches.get_one::<String>("output");
    output.is_some_and(|output| output.eq_ignore_ascii_case("json"))
}

/// Collects the options of a role from flags, environment and the file of `--config`.
///
/// # Errors
/// A file cannot be read, or is invalid.
pub fn raw(
    role: Role,
    matches: &ArgMatches,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<RawOptions, ConfigError> {
    let mut raw = match matches.get_one::<PathBuf>("config") {
        Some(path) => {
            let text = raw::read_file(path).map_err(|error| ConfigError {
                field: "config".to_owned(),
                problem: format!("{}: {error}", path.display()),
                origin: ValueSource::Flag,
            })?;
            from_flags(role, matches, &environment, Some((path, &text)))?
        }
        None => from_flags(role, matches, &environment, None)?,
    };
    // Rules have a `=` or a `{`, and a comment starts with `#`.
    raw.replace_path_by_content(table::KERNEL_LOG_RULES.name, |text| {
        !text.is_empty() && !text.contains(['=', '{', '#'])
    })?;
    Ok(raw)
}

/// The same, with the path and text of a configuration file, if there is one.
///
/// # Errors
/// The file is invalid.
pub fn from_flags(
    role: Role,
    matches: &ArgMatches,
    environment: &impl Fn(&str) -> Option<String>,
    file: Option<(&Path, &str)>,
) -> Result<RawOptions, ConfigError> {
    let given = |name: &str| matches.try_get_one::<String>(name).ok().flatten().cloned();
    let flags: BTreeMap<_, _> = TABLE
        .iter()
        .filter_map(|option| Some((option.name.to_owned(), given(option.name)?)))
        .collect();
    RawOptions::collect(TABLE, role, &flags, environment, file)
}
