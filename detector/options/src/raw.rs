//! The text of each option, and its source. The first source that has a value wins: flag, environment, file,
//! default.
//!
//! All values are text until a role validates them. So an invalid value gives the same error from each
//! source.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;

use detector_support::{bounded, encoding};

/// Maximum size of a configuration file, in bytes.
const MAX_FILE: u64 = 64 * 1024;

/// The role that has an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `detector agent`.
    Agent,
    /// `detector steward`.
    Steward,
    /// Both roles.
    Both,
}

/// The kind of value that an option takes. The chart's schema follows from it.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A text that only the program can check.
    Text,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A port number.
    Port,
    /// A port number, or `off`.
    PortOrOff,
    /// Up to an hour, in seconds.
    Seconds,
    /// An IP address without a port.
    IpAddress,
    /// `IP:PORT`, or `off`.
    AddressOrOff,
    /// An absolute path.
    Path,
    /// A list of processes, systemd units or cgroups.
    ProcessNames,
    /// A list of rules for problems of the host.
    ProblemRules,
    /// A list of Leases.
    Leases,
    /// The name of a profile, or a window.
    Profile,
    /// Seconds with a fraction, from 2 to an hour.
    ForceDelay,
    /// Seconds with a fraction, from 0 to a minute.
    MoveDelay,
    /// A list of CSI drivers or of keys of taints.
    Keys,
    /// A list of namespaces.
    Namespaces,
    /// A list of causes of an evacuation.
    Causes,
    /// A list of address ranges.
    Ranges,
}

impl Kind {
    /// Whether the value is a list of words between commas.
    const fn is_list(self) -> bool {
        matches!(
            self,
            Self::ProcessNames
                | Self::ProblemRules
                | Self::Leases
                | Self::Keys
                | Self::Namespaces
                | Self::Causes
                | Self::Ranges
        )
    }

    /// Whether the word `off` is among the values.
    fn has_off(self) -> bool {
        match self {
            Self::OneOf(words) => words.contains(&"off"),
            other => matches!(other, Self::PortOrOff | Self::AddressOrOff),
        }
    }
}

/// One option, whose value has the type `T`.
#[derive(Clone, Copy, Debug)]
pub struct OptionSpec<T = ()> {
    /// Name of the flag without its dashes, and key in the file.
    pub name: &'static str,
    /// Role that has this option.
    pub role: Role,
    /// Kind of its value.
    pub kind: Kind,
    /// Turns its text into its value. An error says what is wrong and what is allowed.
    pub parse: fn(&str) -> Result<T, String>,
    /// Default value. Empty if the option has none.
    pub default: &'static str,
    /// Help text of one line, with unit and range.
    pub help: &'static str,
}

impl OptionSpec {
    /// Whether `role` has this option.
    #[must_use]
    pub fn is_for(&self, role: Role) -> bool {
        self.role == Role::Both || self.role == role
    }
}

/// Name of an option's environment variable: `DETECTOR_` and the name of the option in capitals.
#[must_use]
pub fn variable(option: &str) -> String {
    format!("DETECTOR_{}", option.to_uppercase().replace('-', "_"))
}

/// Source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// The flag `--name`.
    Flag,
    /// The environment variable of the option.
    Environment,
    /// The configuration file with this path.
    File(String),
    /// The default in the table of options.
    Default,
}

/// An invalid value, with its option, its source and the allowed values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}{}", Place(origin, field))]
pub struct ConfigError {
    /// Name of the option.
    pub field: String,
    /// The value and the allowed values.
    pub problem: String,
    /// Source of the value.
    pub origin: ValueSource,
}

struct Place<'a>(&'a ValueSource, &'a str);

impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ValueSource::Flag => write!(f, " (given as --{})", self.1),
            ValueSource::Environment => write!(f, " (given in {})", variable(self.1)),
            ValueSource::File(path) => write!(f, " (in {path})"),
            ValueSource::Default => Ok(()),
        }
    }
}

/// All options of a role as text, each with its source. Spaces and line ends around a value do not count, as a value
/// that comes from a file often ends with one.
#[derive(Clone, Debug, Default)]
pub struct RawOptions {
    values: BTreeMap<&'static str, (String, ValueSource)>,
}

impl RawOptions {
    /// Collects the options of a role. `table` has the options of both roles. `environment` looks up an environment
    /// variable. `file` is the path and text of the configuration file.
    ///
    /// # Errors
    /// The file is not TOML, has a key that is no option, or has a value of a type that its option cannot take.
    pub fn collect(
        table: &'static [OptionSpec],
        role: Role,
        flags: &BTreeMap<String, String>,
        environment: impl Fn(&str) -> Option<String>,
        file: Option<(&Path, &str)>,
    ) -> Result<Self, ConfigError> {
        let mut from_file = match file {
            Some((path, text)) => parse(table, path, text)?,
            None => BTreeMap::new(),
        };
        let path = file
            .map(|(path, _)| path.display().to_string())
            .unwrap_or_default();
        let mut values = BTreeMap::new();
        for option in table.iter().filter(|option| option.is_for(role)) {
            let in_file = from_file.remove(option.name);
            let (text, origin) = if let Some(text) = flags.get(option.name) {
                (text.clone(), ValueSource::Flag)
            } else if let Some(text) = environment(&variable(option.name)) {
                (text, ValueSource::Environment)
            } else if let Some(text) = in_file {
                (text, ValueSource::File(path.clone()))
            } else {
                (option.default.to_owned(), ValueSource::Default)
            };
            values.insert(option.name, (text.trim().to_owned(), origin));
        }
        // One file may serve both roles. So a key is an error only if neither role has this option.
        let is_known = |key: &String| table.iter().any(|option| option.name == key);
        match from_file.keys().find(|key| !is_known(key)) {
            Some(key) => Err(ConfigError {
                field: quote_key(key),
                problem: "unknown option; the help of `detector agent` and `detector steward` lists them"
                    .to_owned(),
                origin: ValueSource::File(path),
            }),
            None => Ok(Self { values }),
        }
    }

    /// The value of an option.
    ///
    /// # Errors
    /// The error of its parser, with the option and the source of the value. Or this role has no such option.
    pub fn get<T>(&self, option: &OptionSpec<T>) -> Result<T, ConfigError> {
        self.get_with(option, option.parse)
    }

    /// The same with another parser: one that only the daemon has, or that depends on other options.
    pub fn get_with<T, U>(
        &self,
        option: &OptionSpec<T>,
        check: impl FnOnce(&str) -> Result<U, String>,
    ) -> Result<U, ConfigError> {
        let name = option.name;
        let error = |problem, origin| ConfigError {
            field: name.to_owned(),
            problem,
            origin,
        };
        let Some((text, origin)) = self.values.get(name) else {
            let problem = "the table of options has no such option for this role".to_owned();
            return Err(error(problem, ValueSource::Default));
        };
        if text.contains(char::REPLACEMENT_CHARACTER) {
            let problem = format!("{text:?} has bytes that are not UTF-8; allowed: UTF-8");
            return Err(error(problem, origin.clone()));
        }
        check(text).map_err(|problem| {
            if *origin != ValueSource::Default || !text.is_empty() {
                return error(problem, origin.clone());
            }
            let allowed = problem.split_once("; ").map_or(&*problem, |(_, allowed)| allowed);
            let missing = format!("missing; give --{name}, or set {}; {allowed}", variable(name));
            error(missing, ValueSource::Default)
        })
    }

    /// Replaces the default of an option. A value that the operator has set stays.
    pub fn set_default(&mut self, name: &str, default: &str) {
        if let Some((text, ValueSource::Default)) = self.values.get_mut(name) {
            default.clone_into(text);
        }
    }

    /// Whether the operator has set this option, even to its default.
    #[must_use]
    pub fn is_set<T>(&self, option: &OptionSpec<T>) -> bool {
        self.values
            .get(option.name)
            .is_some_and(|(_, origin)| *origin != ValueSource::Default)
    }

    /// If the text of an option is a path, the content of that file becomes its text, and the file its source.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(super) fn replace_path_by_content(
        &mut self,
        name: &str,
        is_path: impl FnOnce(&str) -> bool,
    ) -> Result<(), ConfigError> {
        let Some((text, origin)) = self.values.get_mut(name).filter(|(text, _)| is_path(text)) else {
            return Ok(());
        };
        let content = read_file(Path::new(text)).map_err(|error| ConfigError {
            field: name.to_owned(),
            problem: format!("the file {text:?}: {error}"),
            origin: origin.clone(),
        })?;
        *origin = ValueSource::File(std::mem::replace(text, content));
        Ok(())
    }

    /// Returns the options as a configuration file, in the order of the table. A comment names the source of each value.
    /// `default_of` returns the default of an option if the table cannot hold it.
    pub fn to_toml(&self, table: &[OptionSpec], default_of: impl Fn(&str) -> Option<String>) -> String {
        let mut file = String::new();
        for option in table {
            let Some((text, origin)) = self.values.get(option.name) else {
                continue;
            };
            let is_same = |number: &i64| number.to_string() == *text;
            let value = match text.parse().ok().filter(is_same) {
                Some(number) => toml::Value::Integer(number),
                None => toml::Value::String(text.clone()),
            };
            let source = match origin {
                ValueSource::Flag => format!("flag --{}", option.name),
                ValueSource::Environment => format!("environment {}", variable(option.name)),
                // The path is escaped, as a line end would end the comment.
                ValueSource::File(path) => format!("file {path:?}"),
                ValueSource::Default => match default_of(option.name) {
                    Some(default) => format!("default: {default}"),
                    None => "default".to_owned(),
                },
            };
            file.push_str(&format!("{} = {value}  # {source}\n", option.name));
        }
        file
    }
}

/// Reads a configuration file of limited size.
///
/// # Errors
/// The file cannot be read, is too large, or is no text.
pub fn read_file(path: &Path) -> Result<String, String> {
    let bytes = bounded::read_file(path, MAX_FILE).map_err(|error| match error.kind() {
        io::ErrorKind::IsADirectory => "a directory; allowed: a file in it".to_owned(),
        _ => error.to_string(),
    })?;
    encoding::decode(&bytes)
}

/// A key of the file, as an error shows it. TOML allows any text as a key, so an unusual one is quoted and
/// escaped.
fn quote_key(key: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !key.is_empty() && key.chars().all(plain) {
        key.to_owned()
    } else {
        format!("{key:?}")
    }
}

/// The text of a value in the file. It is the one that the chart writes for the same value.
fn as_text(value: toml::Value, kind: Kind) -> Result<String, String> {
    match value {
        toml::Value::String(text) => Ok(text),
        toml::Value::Integer(number) => Ok(number.to_string()),
        toml::Value::Float(number) => Ok(number.to_string()),
        toml::Value::Boolean(is_on) if kind.has_off() => Ok(if is_on { "on" } else { "off" }.to_owned()),
        toml::Value::Boolean(flag) => Ok(flag.to_string()),
        toml::Value::Array(items) if kind.is_list() => {
            let words = items.iter().map(|item| {
                item.as_str()
                    .ok_or_else(|| format!("{item} in the list is no text; allowed: texts in quotes"))
            });
            Ok(words.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        toml::Value::Array(_) => Err("this option takes no list; allowed: one value".to_owned()),
        other => Err(format!(
            "a {} is not allowed; allowed: text, number, true, false, or a list of texts",
            other.type_str()
        )),
    }
}

fn parse(options: &[OptionSpec], path: &Path, text: &str) -> Result<BTreeMap<String, String>, ConfigError> {
    let invalid = |field: &str, problem: String| ConfigError {
        field: field.to_owned(),
        problem,
        origin: ValueSource::File(path.display().to_string()),
    };
    let table: toml::Table = text
        .parse()
        .map_err(|error| invalid("config", explain_syntax_error(text, &error)))?;
    let mut values = BTreeMap::new();
    for (key, value) in table {
        let name = key.replace('_', "-");
        let option = options.iter().find(|option| option.name == name);
        let text = as_text(value, option.map_or(Kind::Text, |option| option.kind))
            .map_err(|problem| invalid(&quote_key(&key), problem))?;
        if values.contains_key(&name) {
            let problem = "the file has this option twice, with '-' and with '_'; allowed: once".to_owned();
            return Err(invalid(&quote_key(&name), problem));
        }
        values.insert(name, text);
    }
    Ok(values)
}

/// The error of the TOML parser, with the line of the file. Control characters could change what a terminal shows.
/// A character outside ASCII is named, as a no-break space or a curly quote looks right.
fn explain_syntax_error(text: &str, error: &toml::de::Error) -> String {
    let message = detector_support::text::clean(&error.to_string());
    let at_error = error
        .span()
        .and_then(|span| text.get(span.start..)?.chars().next());
    let hint = match at_error {
        Some(c) if !c.is_ascii() => {
            format!(
                "\nThe character U+{:04X} is there. Replace it with a plain space or quote.",
                u32::from(c)
            )
        }
        _ => String::new(),
    };
    format!("not TOML: {}{hint}", message.trim_end())
}

#[cfg(test)]
mod tests {
    use super::{RawOptions, Role, ValueSource};
    use crate::table::{PORT, TABLE};
    use std::collections::BTreeMap;
    use std::path::Path;

    fn text(raw: &RawOptions, name: &'static str) -> String {
        let option = TABLE.iter().find(|option| option.name == name).unwrap();
        raw.get_with(option, |text| Ok(text.to_owned())).unwrap()
    }

    #[test]
    fn first_source_with_a_value_wins() {
        let file = Some((
            Path::new("f.toml"),
            "port = 3\nprofile = \"c\"\nmode = \"d\"\nsteward_port = 9\n",
        ));
        let flags = BTreeMap::from([("port".to_owned(), "1".to_owned())]);
        let env = |name: &str| {
            ["DETECTOR_PORT", "DETECTOR_PROFILE"]
                .contains(&name)
                .then(|| "2".to_owned())
        };
        let raw = RawOptions::collect(TABLE, Role::Steward, &flags, env, file).unwrap();
        assert_eq!(
            [text(&raw, "port"), text(&raw, "profile"), text(&raw, "mode")],
            ["1", "2", "d"]
        );
        assert_eq!([text(&raw, "steward-port"), text(&raw, "log")], ["9", "info"]);
    }

    #[test]
    fn file_takes_the_values_of_the_chart() {
        for (name, value, expected) in [
            ("force-after", "3.5", "3.5"),
            ("force-after", "4.0", "4"),
            (
                "force-drivers",
                "['a.example', 'b.example']",
                "a.example,b.example",
            ),
            ("force-drivers", "[]", ""),
            ("force", "true", "on"),
            ("rebalance", "false", "off"),
            ("metrics", "false", "off"),
        ] {
            let line = format!("{name} = {value}");
            let file = Some((Path::new("f.toml"), line.as_str()));
            let raw = RawOptions::collect(TABLE, Role::Steward, &BTreeMap::new(), |_| None, file).unwrap();
            assert_eq!(text(&raw, name), expected, "{line}");
        }
    }

    #[test]
    fn error_names_option_value_and_source() {
        let file = Some((Path::new("f.toml"), "port = 70000"));
        let raw = RawOptions::collect(TABLE, Role::Agent, &BTreeMap::new(), |_| None, file).unwrap();
        let error = raw.get(PORT).unwrap_err();
        assert_eq!(
            error.to_string(),
            "port: \"70000\" is not a port; allowed: 1-65535 (in f.toml)"
        );
        assert_eq!(error.origin, ValueSource::File("f.toml".to_owned()));
    }

    #[test]
    fn file_with_unknown_key_or_invalid_value_is_refused() {
        for (text, field) in [
            ("prot = 1", "prot"),
            ("port = [1]", "port"),
            ("force-drivers = [1]", "force-drivers"),
            ("port =", "config"),
            ("'' = 1", "\"\""),
            ("\"a\\nb\" = []", "\"a\\nb\""),
            ("state-dir = '/a'\nstate_dir = '/b'", "state-dir"),
        ] {
            let file = Some((Path::new("f.toml"), text));
            let error =
                RawOptions::collect(TABLE, Role::Agent, &BTreeMap::new(), |_| None, file).unwrap_err();
            assert_eq!(error.field, field, "{error}");
        }
    }
}
