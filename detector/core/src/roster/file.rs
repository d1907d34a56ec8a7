//! A static roster: a TOML file for meshes without Kubernetes.
//!
//! ```toml
//! [[members]]
//! name = "n1"
//! addresses = ["10.0.0.1"]
//! zone = "a"                      # optional
//! public_key = "64 hexadecimal digits, as `detector keygen` prints them"
//!
//! [[stewards]]
//! name = "s1"
//! node = "n1"
//! address = "10.0.0.1:274"
//! public_key = "…"
//! ```

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;
use thiserror::Error;

use super::{MAX_ADDRESSES, MAX_MEMBERS, MAX_NAME, MAX_STEWARDS, Member, PublicKey, Roster, StewardEntry};
use crate::identity::MemberId;

/// Largest file that is read, in bytes. It has room for [`MAX_MEMBERS`] and comments.
pub const MAX_FILE: usize = 4 * 1024 * 1024;

/// The reason why a file is not a roster.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RosterFileError {
    /// The file has more bytes than [`MAX_FILE`].
    #[error("the file has {0} bytes; allowed: at most {MAX_FILE}")]
    TooLarge(usize),
    /// The text is not TOML. Or a field is missing, unknown or of another type.
    #[error("{0}")]
    Toml(String),
    /// A value is not allowed.
    #[error("{field}: {problem}")]
    Value {
        /// The path of the field in the file.
        field: String,
        /// The value, and what is allowed.
        problem: String,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRoster {
    #[serde(default)]
    members: Vec<RawMember>,
    #[serde(default)]
    stewards: Vec<RawSteward>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawMember {
    name: String,
    addresses: Vec<String>,
    #[serde(default)]
    zone: String,
    public_key: String,
    #[serde(default)]
    control_plane: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawSteward {
    name: String,
    node: String,
    address: String,
    public_key: String,
}

/// Reads a static roster. The UID of each member is its name.
///
/// # Errors
/// The error names the first wrong field, its value, and what is allowed.
pub fn parse(text: &str) -> Result<Roster, RosterFileError> {
    if text.len() > MAX_FILE {
        return Err(RosterFileError::TooLarge(text.len()));
    }
    let raw: RawRoster = toml::from_str(text)
        .map_err(|error| RosterFileError::Toml(error.to_string().trim_end().to_owned()))?;
    check_count("members", raw.members.len(), 1..=MAX_MEMBERS)?;
    check_count("stewards", raw.stewards.len(), 0..=MAX_STEWARDS)?;
    let mut used = UsedValues::default();
    let mut members = Vec::with_capacity(raw.members.len());
    for (index, member) in raw.members.into_iter().enumerate() {
        members.push(member.validate(&format!("members[{index}]"), &mut used)?);
    }
    let mut stewards = Vec::with_capacity(raw.stewards.len());
    for (index, steward) in raw.stewards.into_iter().enumerate() {
        stewards.push(steward.validate(&format!("stewards[{index}]"), &mut used)?);
    }
    Ok(Roster::new(members, stewards))
}

/// The entry of a member for such a file, as `detector keygen` prints it. The user fills in the addresses.
#[must_use]
pub fn entry(name: &str, key: &PublicKey) -> String {
    format!("[[members]]\nname = {name:?}\naddresses = [\"ADDRESS\"]\npublic_key = \"{key}\"\n")
}

impl RawMember {
    fn validate(self, at: &str, used: &mut UsedValues) -> Result<Member, RosterFileError> {
        let field = |name: &str| format!("{at}.{name}");
        let name = parse_name(&field("name"), &self.name, 1..=MAX_NAME)?;
        used.claim("member name", &field("name"), &name)?;
        check_count(&field("addresses"), self.addresses.len(), 1..=MAX_ADDRESSES)?;
        let mut addresses = Vec::with_capacity(self.addresses.len());
        for address in &self.addresses {
            let address = parse_host(&field("addresses"), address)?;
            used.claim("address", &field("addresses"), &address)?;
            addresses.push(address);
        }
        Ok(Member {
            uid: name.clone(),
            name,
            addresses,
            zone: parse_name(&field("zone"), &self.zone, 0..=MAX_NAME)?,
            key: Some(used.claim_key(&field("public_key"), &self.public_key)?),
            control_plane: self.control_plane,
            leaving: false,
        })
    }
}

impl RawSteward {
    fn validate(self, at: &str, used: &mut UsedValues) -> Result<StewardEntry, RosterFileError> {
        let field = |name: &str| format!("{at}.{name}");
        let name = parse_name(&field("name"), &self.name, 1..=MAX_NAME)?;
        used.claim("steward name", &field("name"), &name)?;
        let address = parse_socket(&field("address"), &self.address)?;
        used.claim("steward address", &field("address"), &address)?;
        Ok(StewardEntry {
            id: MemberId::of_steward(&name),
            node: parse_name(&field("node"), &self.node, 1..=MAX_NAME)?,
            address,
            key: used.claim_key(&field("public_key"), &self.public_key)?,
        })
    }
}

/// The values that were already used, and their fields. No name, address or key may be used twice.
#[derive(Default)]
struct UsedValues(BTreeMap<(&'static str, String), String>);

impl UsedValues {
    fn claim(
        &mut self,
        kind: &'static str,
        field: &str,
        value: &impl Display,
    ) -> Result<(), RosterFileError> {
        match self.0.insert((kind, value.to_string()), field.to_owned()) {
            None => Ok(()),
            Some(first) => Err(value_error(
                field,
                &format!("{value} is already used in {first}; each {kind} must be unique"),
            )),
        }
    }

    fn claim_key(&mut self, field: &str, value: &str) -> Result<PublicKey, RosterFileError> {
        let key: PublicKey = value
            .parse()
            .map_err(|problem: String| value_error(field, &problem))?;
        self.claim("key", field, &key)?;
        Ok(key)
    }
}

fn value_error(field: &str, problem: &str) -> RosterFileError {
    RosterFileError::Value {
        field: field.to_owned(),
        problem: problem.to_owned(),
    }
}

fn check_count(
    field: &str,
    value: usize,
    allowed: std::ops::RangeInclusive<usize>,
) -> Result<(), RosterFileError> {
    if allowed.contains(&value) {
        return Ok(());
    }
    let (least, most) = allowed.into_inner();
    Err(value_error(
        field,
        &format!("{value} entries; allowed: {least}-{most}"),
    ))
}

fn parse_name(
    field: &str,
    value: &str,
    allowed: std::ops::RangeInclusive<usize>,
) -> Result<String, RosterFileError> {
    let plain = value
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    if plain && allowed.contains(&value.len()) {
        return Ok(value.to_owned());
    }
    let (least, most) = allowed.into_inner();
    Err(value_error(
        field,
        &format!("{value:?} is not a name; allowed: {least}-{most} letters, digits, '-', '.' or '_'"),
    ))
}

fn parse_host(field: &str, value: &str) -> Result<IpAddr, RosterFileError> {
    let address: Option<IpAddr> = value.parse().ok();
    let one_host = |address: &IpAddr| !address.is_unspecified() && !address.is_multicast();
    address.filter(one_host).ok_or_else(|| {
        value_error(
            field,
            &format!("{value:?} is not the address of a host; allowed: IPv4 or IPv6, without port"),
        )
    })
}

fn parse_socket(field: &str, value: &str) -> Result<SocketAddr, RosterFileError> {
    let address: Option<SocketAddr> = value.parse().ok();
    let one_host = |address: &SocketAddr| {
        address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast()
    };
    address.filter(one_host).ok_or_else(|| {
        value_error(
            field,
            &format!("{value:?} is not an address; allowed: IP:PORT or [IPv6]:PORT"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::{MAX_FILE, RosterFileError, parse};
    use crate::identity::MemberId;

    fn key(byte: u8) -> String {
        format!("{byte:02x}").repeat(32)
    }

    fn two_members_and_a_steward() -> String {
        let [a, b, s] = [1, 2, 3].map(key);
        format!(
            r#"
            [[members]]
            name = "n1"
            addresses = ["10.0.0.1", "fd00::1"]
            zone = "a"
            public_key = "{a}"

            [[members]]
            name = "n2"
            addresses = ["10.0.0.2"]
            public_key = "{b}"
            control_plane = true

            [[stewards]]
            name = "s1"
            node = "n1"
            address = "[fd00::1]:274"
            public_key = "{s}"
            "#
        )
    }

    #[test]
    fn parse_reads_members_and_stewards() {
        let roster = parse(&two_members_and_a_steward()).unwrap();
        assert_eq!(roster.members.len(), 2);
        let (id, first) = roster.named("n1").unwrap();
        assert_eq!(id, MemberId::of_node("n1"));
        assert_eq!(first.socket(273).unwrap().to_string(), "10.0.0.1:273");
        assert_eq!(
            (first.addresses.len(), first.zone.as_str(), first.control_plane),
            (2, "a", false)
        );
        let (_, second) = roster.named("n2").unwrap();
        assert_eq!((second.zone.as_str(), second.control_plane), ("", true));
        let steward = roster.steward(MemberId::of_steward("s1")).unwrap();
        assert_eq!((steward.node.as_str(), steward.address.port()), ("n1", 274));
    }

    #[test]
    fn errors_name_field_value_and_allowed_values() {
        let cases = [
            (
                "name = \"n2\"",
                "name = \"\"",
                "members[1].name: \"\" is not a name; allowed: 1-253",
            ),
            (
                "name = \"n2\"",
                "name = \"n 2\"",
                "members[1].name: \"n 2\" is not a name",
            ),
            (
                "name = \"n2\"",
                "name = \"n1\"",
                "members[1].name: n1 is already used in members[0].name",
            ),
            (
                "\"10.0.0.2\"",
                "\"10.0.0\"",
                "members[1].addresses: \"10.0.0\" is not the address of a host",
            ),
            (
                "\"10.0.0.2\"",
                "\"0.0.0.0\"",
                "members[1].addresses: \"0.0.0.0\" is not the address of a host",
            ),
            (
                "\"10.0.0.2\"",
                "\"fd00::1\"",
                "members[1].addresses: fd00::1 is already used in members[0].addresses",
            ),
            (
                "[\"10.0.0.2\"]",
                "[]",
                "members[1].addresses: 0 entries; allowed: 1-8",
            ),
            (
                "zone = \"a\"",
                "zone = \"a/b\"",
                "members[0].zone: \"a/b\" is not a name; allowed: 0-253",
            ),
            ("0202", "02zz", "members[1].public_key: \"02zz"),
            (
                "[fd00::1]:274",
                "[fd00::1]:0",
                "stewards[0].address: \"[fd00::1]:0\" is not an address",
            ),
            (
                "[fd00::1]:274",
                "10.0.0.1",
                "stewards[0].address: \"10.0.0.1\" is not an address; allowed: IP:PORT",
            ),
            (
                "node = \"n1\"",
                "node = \"\"",
                "stewards[0].node: \"\" is not a name",
            ),
            ("zone = \"a\"", "zoen = \"a\"", "unknown field `zoen`"),
            ("control_plane = true", "control_plane = 1", "expected a boolean"),
            ("addresses = [\"10.0.0.2\"]", "", "missing field `addresses`"),
        ];
        for (from, to, says) in cases {
            let text = two_members_and_a_steward();
            assert!(text.contains(from), "{from}");
            let error = parse(&text.replacen(from, to, 1)).unwrap_err().to_string();
            assert!(error.contains(says), "{to}: {error}");
        }
    }

    #[test]
    fn parse_refuses_a_key_that_is_used_twice() {
        let text = two_members_and_a_steward().replace(&key(3), &key(1));
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.starts_with("stewards[0].public_key: 0101"), "{error}");
        assert!(error.contains("already used in members[0].public_key"), "{error}");
    }

    #[test]
    fn parse_refuses_empty_and_oversized_files() {
        assert!(
            parse("")
                .unwrap_err()
                .to_string()
                .starts_with("members: 0 entries")
        );
        let large = " ".repeat(MAX_FILE + 1);
        assert_eq!(parse(&large), Err(RosterFileError::TooLarge(MAX_FILE + 1)));
    }
}
