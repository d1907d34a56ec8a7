//! Warnings about options that are valid, but would call each healthy node sick.

use super::raw::{ConfigError, RawOptions};
use crate::host::mounts::Owner;
use crate::host::rules::Severity;
use crate::host::user_rules::UserRules;
use detector_options::evacuate::{self, Evacuate};

/// Messages of healthy kernels, from a boot and from the start of a pod.
const HEALTHY_MESSAGES: [&str; 4] = [
    "Linux version 6.1.0",
    "IPv6: ADDRCONF(NETDEV_CHANGE): eth0: link becomes ready",
    "cni0: port 1(veth0) entered forwarding state",
    "device veth0 entered promiscuous mode",
];

/// The warnings about options of both roles.
pub(super) fn of_common(raw: &RawOptions) -> Result<Vec<String>, ConfigError> {
    let conditions = Evacuate::validate(raw)?.conditions;
    let healthy = conditions
        .iter()
        .filter(|condition| evacuate::is_healthy(condition));
    Ok(healthy
        .map(|condition| format!("{}; {}", evacuate::warning(condition), evacuate::FIX))
        .collect())
}

/// One warning for each rule that sets a condition for a message of a healthy kernel.
pub(super) fn of_log_rules(mut rules: UserRules) -> Vec<String> {
    let mut found: Vec<_> = HEALTHY_MESSAGES
        .iter()
        .flat_map(|message| rules.handle_message(message, None, |_| Owner::Node))
        .collect();
    found.retain(|event| event.problem.rule().severity == Severity::Condition);
    found.sort_by_key(|event| event.problem);
    found.dedup_by_key(|event| event.problem);
    let warnings = found.iter().map(|event| {
        format!(
            "kernel-log-rules: the rule {} matches {:?}, which healthy nodes log, so each would count as sick; narrow its pattern",
            event.problem.reason(),
            event.note
        )
    });
    warnings.collect()
}
