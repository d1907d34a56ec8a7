//! Turns the text of an option into its value. Each error has the text and the allowed values.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use detector_core::names;
use detector_k8s::objects::lease::{LeaseName, NODE_LEASES};

/// Finds the value with this name, in capital or small letters.
pub fn one_of<T: Copy>(text: &str, allowed: &[(&str, T)]) -> Result<T, String> {
    let names: Vec<_> = allowed.iter().map(|(name, _)| *name).collect();
    let found = allowed
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(text))
        .map(|(_, value)| *value);
    found.ok_or_else(|| format!("{text:?} is unknown; allowed: {}", names.join(", ")))
}

/// Parses the name of a member in a static roster.
pub fn member_name(name: &str) -> Result<String, String> {
    if name.is_empty() || name.len() > 253 {
        return Err(format!("{name:?} is not a name; allowed: 1-253 characters"));
    }
    Ok(name.to_owned())
}

/// Parses the name of a Node. It is a DNS subdomain (RFC 1123). Like Kubernetes, this function does not limit the
/// length of the parts between dots.
pub fn node_name(text: &str) -> Result<String, String> {
    let name = member_name(text)?;
    let lower = name.to_ascii_lowercase();
    let is_allowed = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(*c);
    let problem = if let Some(wrong) = lower.chars().find(|c| !is_allowed(c)) {
        format!("has the character {wrong:?}; allowed: a-z, 0-9, '-' and '.'")
    } else if lower != name {
        format!("has capital letters; allowed: the name of the Node, such as {lower:?}")
    } else if name
        .split('.')
        .any(|part| part.is_empty() || part.starts_with('-') || part.ends_with('-'))
    {
        "has a '-' or '.' in a wrong place; allowed: a letter or digit at both ends, and on both sides of each '.'".to_owned()
    } else {
        return Ok(name);
    };
    Err(format!("{name:?} cannot be the name of a Node: it {problem}"))
}

/// Parses an absolute path.
pub(crate) fn path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    // On Windows, the path of a Linux host has a root, but is not absolute.
    if !path.has_root() {
        return Err(format!(
            "{text:?} is not an absolute path; allowed: a path that begins with /"
        ));
    }
    Ok(path)
}

/// Parses a text that may be empty.
pub fn optional<T>(text: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<Option<T>, String> {
    if text.is_empty() {
        Ok(None)
    } else {
        parse(text).map(Some)
    }
}

/// Parses the words between commas. An empty text has no words.
pub fn list<'a, T>(text: &'a str, parse: impl Fn(&'a str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    words.map(parse).collect()
}

/// Parses the option `force-after`.
pub(crate) fn force_delay(text: &str) -> Result<Duration, String> {
    seconds_between(text, 2.0, 3_600.0)
}

/// Parses the silence after which pods move, in seconds with a fraction.
pub(crate) fn move_delay(text: &str) -> Result<Duration, String> {
    seconds_between(text, 0.0, crate::MAX_MOVE_AFTER.as_secs_f64())
}

fn seconds_between(text: &str, min: f64, max: f64) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| (min..=max).contains(seconds));
    let time = seconds.map(Duration::from_secs_f64);
    time.ok_or_else(|| format!("{text:?} is not a number of seconds; allowed: {min}-{max}, such as 3.5"))
}

/// Maximum number of names in each list of the forced move, and in the option `evacuate`.
pub const MAX_SHORT_LIST: usize = 16;

/// Parses such a list. `problem` says what is wrong with a name.
pub(crate) fn short_list(
    text: &str,
    problem: impl Fn(&str) -> Option<&'static str>,
) -> Result<Vec<String>, String> {
    let names = list(text, |name| match problem(name) {
        None => Ok(name.to_owned()),
        Some(problem) => Err(format!("{name:?} {problem}")),
    })?;
    if names.len() > MAX_SHORT_LIST {
        return Err(format!(
            "{text:?} has {} names; allowed: up to {MAX_SHORT_LIST}",
            names.len()
        ));
    }
    Ok(names)
}

/// Drivers that have no detach, or one that is known to revoke nothing.
const NEVER_REVOKE: [&str; 3] = ["nfs.csi.k8s.io", "efs.csi.aws.com", "smb.csi.k8s.io"];

/// Parses names of CSI drivers.
pub(crate) fn drivers(text: &str) -> Result<Vec<String>, String> {
    short_list(text, |name| {
        if NEVER_REVOKE.contains(&name) {
            Some(
                "cannot take a host's access away; allowed: drivers whose detach does, such as ebs.csi.aws.com",
            )
        } else {
            (name.len() > 63 || node_name(&name.to_ascii_lowercase()).is_err())
                .then_some("is not the name of a driver; allowed: names from `kubectl get csidrivers`")
        }
    })
}

/// Parses the namespaces whose Leases stewards may release.
pub(crate) fn lease_namespaces(text: &str) -> Result<Vec<String>, String> {
    short_list(text, |name| {
        if name == NODE_LEASES {
            Some("has the heartbeats of the kubelets; allowed: namespaces with leader elections")
        } else {
            (name.contains('.') || node_name(name).is_err())
                .then_some("is not a namespace; allowed: a-z, 0-9 and '-'")
        }
    })
}

/// Parses the keys of taints that prove that a host is off.
pub(crate) fn off_taints(text: &str) -> Result<Vec<String>, String> {
    short_list(text, |key| {
        let is_key = |part: &str| node_name(&part.to_ascii_lowercase().replace('_', "-")).is_ok();
        let is_automatic = key.starts_with("node.kubernetes.io/") && key != names::OUT_OF_SERVICE;
        if is_automatic || key.contains("node-failure-detector") {
            Some("is also set on hosts that still run; allowed: taints that follow a power-off")
        } else {
            (!key.splitn(2, '/').all(is_key))
                .then_some("is not the key of a taint; allowed: PREFIX/NAME, without a value or an effect")
        }
    })
}

/// Parses the number of a port.
pub(crate) fn port(text: &str) -> Result<u16, String> {
    let number = text.parse::<u16>().ok().filter(|number| *number != 0);
    number.ok_or_else(|| format!("{text:?} is not a port; allowed: 1-65535"))
}

/// Parses the port of a service that may be missing.
pub(crate) fn port_or_off(text: &str) -> Result<Option<u16>, String> {
    if is_off(text) {
        return Ok(None);
    }
    port(text).map(Some).map_err(|error| format!("{error}, or off"))
}

fn is_off(text: &str) -> bool {
    text.eq_ignore_ascii_case("off")
}

/// Parses a time of up to an hour.
pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let number = text.parse().ok().filter(|number| (1..=3_600).contains(number));
    let time = number.map(Duration::from_secs);
    time.ok_or_else(|| format!("{text:?} is not a number of seconds; allowed: 1-3600"))
}

/// Parses an IP address without a port.
pub(crate) fn ip_address(text: &str) -> Result<IpAddr, String> {
    let allowed = "allowed: an IPv4 or IPv6 address without a port, such as 10.0.0.7";
    text.parse()
        .map_err(|_| format!("{text:?} is not an IP address; {allowed}"))
}

/// Parses the address of a health check.
pub(crate) fn address_or_off(text: &str) -> Result<Option<SocketAddr>, String> {
    if is_off(text) {
        return Ok(None);
    }
    let address = text.parse().map(Some);
    address.map_err(|_| format!("{text:?} is not an address; allowed: IP:PORT, or off"))
}

/// Maximum number of names in one list of processes.
pub const MAX_NAMES: usize = 8;

/// Directories in which programs are installed, and the one of cgroups. No process would be found by such a path.
const FILES: [&str; 9] = ["bin", "home", "nix", "opt", "sbin", "snap", "sys", "usr", "var"];

/// Parses names of processes or systemd units, or paths of cgroups.
pub(crate) fn process_names(text: &str) -> Result<Vec<String>, String> {
    let names = list(text, |name| {
        let is_group = name
            .strip_prefix('/')
            .and_then(|path| path.split('/').next())
            .is_some_and(|first| !first.is_empty() && !FILES.contains(&first));
        let is_valid = name.bytes().all(|byte| byte.is_ascii_graphic()) && (is_group || !name.contains('/'));
        let allowed =
            "allowed: names without a path, such as containerd,crio, or cgroups, such as /podruntime/runtime";
        is_valid
            .then(|| name.to_owned())
            .ok_or_else(|| format!("{name:?} is not the name of a process; {allowed}"))
    })?;
    if names.len() > MAX_NAMES {
        return Err(format!(
            "{text:?} has {} names; allowed: up to {MAX_NAMES}",
            names.len()
        ));
    }
    Ok(names)
}

/// Maximum number of Leases in the option `release-leases`.
pub const MAX_LEASES: usize = 16;

/// Parses the names of Leases that stewards may release.
pub(crate) fn leases(text: &str) -> Result<Vec<LeaseName>, String> {
    let mut leases = list(text, |word| {
        let (namespace, name) = word.split_once('/').unwrap_or_default();
        // Namespaces and Leases are named like Nodes, but a namespace has no dots.
        if node_name(namespace).is_err() || node_name(name).is_err() || namespace.contains('.') {
            return Err(format!(
                "{word:?} is not a Lease; allowed: NAMESPACE/NAME in lower case, such as kube-system/kube-scheduler"
            ));
        }
        let lease = LeaseName {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        };
        if !lease.is_election() {
            return Err(format!(
                "{word:?} is the heartbeat of a kubelet or API server; allowed: Leases of leader elections, such as \
                 kube-system/kube-scheduler"
            ));
        }
        Ok(lease)
    })?;
    leases.sort_unstable();
    leases.dedup();
    if leases.len() > MAX_LEASES {
        return Err(format!(
            "{text:?} has {} Leases; allowed: up to {MAX_LEASES}",
            leases.len()
        ));
    }
    Ok(leases)
}

#[cfg(test)]
mod tests {
    use super::node_name;

    #[test]
    fn node_name_is_a_dns_subdomain() {
        let (longest, too_long) = ("a".repeat(253), "a".repeat(254));
        for valid in [
            "n1",
            "1",
            "ip-10-0-0-7.eu-west-1.compute.internal",
            "a--b",
            "0.0",
            &longest,
        ] {
            assert_eq!(node_name(valid).as_deref(), Ok(valid));
        }
        for (invalid, problem) in [
            ("", "1-253 characters"),
            (&too_long, "1-253 characters"),
            ("Node-1", "such as \"node-1\""),
            ("node_1", "the character '_'"),
            ("$(NODE_NAME)", "the character '$'"),
            ("node 1", "the character ' '"),
            ("zürich", "the character 'ü'"),
            ("n1\0", "the character '\\0'"),
            ("-n1", "'-' or '.' in a wrong place"),
            ("n1-", "'-' or '.' in a wrong place"),
            ("n1.", "'-' or '.' in a wrong place"),
            ("a..b", "'-' or '.' in a wrong place"),
            ("a-.b", "'-' or '.' in a wrong place"),
        ] {
            let error = node_name(invalid).unwrap_err();
            assert!(error.contains(problem), "{error}");
            assert!(error.contains("allowed: "), "{error}");
        }
    }
}
