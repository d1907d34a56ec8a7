//! The table of all metrics. `cargo xtask docs` generates `deploy/docs/reference/metrics.md` from it.

use crate::cli::raw::Role;

/// The type of a metric, as Prometheus knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A number that only grows, until the process starts again.
    Counter,
    /// A number that can also fall.
    Gauge,
    /// The distribution of durations.
    Histogram,
}

impl Kind {
    /// The word for this type in the text format.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// The whole name, also the suffix `_total` of a counter.
    pub name: &'static str,
    /// The type.
    pub kind: Kind,
    /// The role that offers this metric.
    pub role: Role,
    /// Names of the labels. Each label has a limited number of values.
    pub labels: &'static [&'static str],
    /// Help text without the last full stop, as the encoder adds one.
    pub help: &'static str,
}

const fn metric(
    name: &'static str,
    kind: Kind,
    role: Role,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric {
        name,
        kind,
        role,
        labels,
        help,
    }
}

pub(super) const BUILD: Metric = metric(
    "node_failure_detector_build_info",
    Kind::Gauge,
    Role::Both,
    &["role", "version"],
    "Always 1. The labels are the role of this process and its version",
);
pub(super) const ALARMS: Metric = metric(
    "node_failure_detector_alarms_total",
    Kind::Counter,
    Role::Steward,
    &[],
    "Problems that an operator must solve. The log describes each one",
);
pub(super) const CAPS: Metric = metric(
    "node_failure_detector_capped_total",
    Kind::Counter,
    Role::Both,
    &["cap"],
    "Times that a cap has left out a node, an address or a request, because too many came at once",
);
pub(super) const KEY_ALARM: Metric = metric(
    "node_failure_detector_key_alarm",
    Kind::Gauge,
    Role::Agent,
    &[],
    "1 if this agent has raised an alarm about its key whose cause lasts or has ended within the last hour, otherwise 0. `detector status` shows the alarm",
);
pub(super) const ECHO: Metric = metric(
    "node_failure_detector_echo_info",
    Kind::Gauge,
    Role::Agent,
    &["mode"],
    "Always 1. The label is the part that answers probes: xdp, xdp-generic, tcx, clsact or user (the agent's socket)",
);
pub(super) const ROUND_TRIP: Metric = metric(
    "node_failure_detector_round_trip_seconds",
    Kind::Gauge,
    Role::Agent,
    &["node"],
    "Smoothed round trip between a probe to this subject and its echo",
);
pub(super) const PROBE_LOSS: Metric = metric(
    "node_failure_detector_probe_loss_ratio",
    Kind::Gauge,
    Role::Agent,
    &["node"],
    "Estimated share of lost probes on the link to this subject, from 0 to 1. A silent host keeps its last value",
);
pub(super) const CLOSED_PORTS: Metric = metric(
    "node_failure_detector_unreachable_agents",
    Kind::Gauge,
    Role::Agent,
    &[],
    "Subjects whose kernel answers probes, but whose running agent answers no message. Usually, a firewall drops the port",
);
pub(super) const STALLS: Metric = metric(
    "node_failure_detector_receive_stalls_total",
    Kind::Counter,
    Role::Agent,
    &[],
    "Stalls of the receive path of this host. Each time, the agent ignores its lost probes",
);
pub(super) const REDRAWS: Metric = metric(
    "node_failure_detector_redraws_total",
    Kind::Counter,
    Role::Agent,
    &["result"],
    "First packets that a Service has sent to a dead or surplus pod: redrawn (a packet can count several times), exhausted (it found no other pod), or failed",
);
pub(super) const REDRAW_OVERLOADS: Metric = metric(
    "node_failure_detector_redraw_overloads_total",
    Kind::Counter,
    Role::Agent,
    &[],
    "Times that packets got no redraw, because too many came at once or within a second",
);
pub(super) const LONGEST_STALL: Metric = metric(
    "node_failure_detector_longest_receive_stall_seconds",
    Kind::Gauge,
    Role::Agent,
    &[],
    "The longest stall of the receive path of this host in the last minutes",
);
pub(super) const MEMBERS: Metric = metric(
    "node_failure_detector_members",
    Kind::Gauge,
    Role::Both,
    &[],
    "Members in the roster of this process",
);
pub(super) const VERDICTS: Metric = metric(
    "node_failure_detector_verdicts_total",
    Kind::Counter,
    Role::Steward,
    &["verdict"],
    "Verdicts in incidents, by kind",
);
pub(super) const DETECTION: Metric = metric(
    "node_failure_detector_detection_seconds",
    Kind::Histogram,
    Role::Steward,
    &[],
    "Time from the last sign of life of a host to its verdict Dead. If this steward never heard the host, the time \
     starts with the first lost probe",
);
pub(super) const MISTAKEN: Metric = metric(
    "node_failure_detector_mistaken_verdicts_total",
    Kind::Counter,
    Role::Steward,
    &[],
    "Verdicts Dead that were revoked because the same boot of the host was heard again",
);
pub(super) const MISTAKEN_MOVES: Metric = metric(
    "node_failure_detector_mistaken_moves_total",
    Kind::Counter,
    Role::Steward,
    &[],
    "Mistaken verdicts that outlasted move-after, so that the pods of a living node were given up, or would have been",
);
pub(super) const MOVE_AFTER: Metric = metric(
    "node_failure_detector_move_after_seconds",
    Kind::Gauge,
    Role::Steward,
    &[],
    "The longest move-after of a node, or the value of that option if it is set",
);
pub(super) const SILENCES: Metric = metric(
    "node_failure_detector_silence_seconds",
    Kind::Histogram,
    Role::Steward,
    &[],
    "Silences from which a host came back without a reboot. Stewards share this histogram, and it survives their \
     restarts. It can be 10 minutes old",
);
pub(super) const HOLDS: Metric = metric(
    "node_failure_detector_holds_total",
    Kind::Counter,
    Role::Steward,
    &["reason"],
    "How often this steward had a reason not to act",
);
pub(super) const BUDGET_USED: Metric = metric(
    "node_failure_detector_budget_used",
    Kind::Gauge,
    Role::Steward,
    &[],
    "Dead Nodes that use the budget now, according to the ledger. In mode observe, these are the Nodes that would use it",
);
pub(super) const BUDGET_LIMIT: Metric = metric(
    "node_failure_detector_budget_limit",
    Kind::Gauge,
    Role::Steward,
    &[],
    "Dead Nodes that may use the budget at once in the whole cluster. Each zone has its own limit, too",
);
pub(super) const FENCED: Metric = metric(
    "node_failure_detector_fenced_nodes",
    Kind::Gauge,
    Role::Steward,
    &[],
    "Nodes that are fenced until their next boot",
);
pub(super) const FENCE_WANTED: Metric = metric(
    "node_failure_detector_fence_wanted_nodes",
    Kind::Gauge,
    Role::Steward,
    &[],
    "Nodes that wait for a proof, or for a reset after one",
);
pub(super) const STRANDED: Metric = metric(
    "node_failure_detector_stranded_pods",
    Kind::Gauge,
    Role::Steward,
    &[],
    "Pods on dead nodes whose controllers create no replacement while they exist. After `shutdown-grace`, any node that is down counts as dead. Only the first steward counts them, every 30 s",
);
pub(super) const OUTAGE: Metric = metric(
    "node_failure_detector_outage_nodes",
    Kind::Gauge,
    Role::Steward,
    &["lost_zones"],
    "Nodes that are silent, while there are several, with the zones that have no other node. Those whose end was planned do not count",
);
pub(super) const SUSPECTS: Metric = metric(
    "node_failure_detector_suspect_workload",
    Kind::Gauge,
    Role::Steward,
    &["workload", "hosts"],
    "1 for each workload whose young pods are not moved, because they may kill their hosts",
);
pub(super) const WRITES: Metric = metric(
    "node_failure_detector_writes_total",
    Kind::Counter,
    Role::Steward,
    &["write", "result"],
    "Writes to the API server, by kind and result: written, failed, outdated (the object or the verdict had changed), or dry_run (only recorded)",
);
pub(super) const WRITE_TIME: Metric = metric(
    "node_failure_detector_write_duration_seconds",
    Kind::Histogram,
    Role::Steward,
    &["write"],
    "Time from the decision to write until the last answer of the API server, with all tries",
);
pub(super) const RECOVERY: Metric = metric(
    "node_failure_detector_recovery_seconds",
    Kind::Histogram,
    Role::Steward,
    &[],
    "Time from the first lost probe until all replacements of a workload were Ready. The stewards that write the \
     NodeIncident measure it, so a workload can count twice after a takeover",
);
pub(super) const STALLED: Metric = metric(
    "node_failure_detector_stalled_nodes",
    Kind::Gauge,
    Role::Steward,
    &["write"],
    "Nodes whose remediation or return makes no progress, by the kind of write that does not succeed",
);

/// All metrics.
pub const TABLE: [Metric; 31] = [
    BUILD,
    MEMBERS,
    CAPS,
    ECHO,
    ROUND_TRIP,
    PROBE_LOSS,
    STALLS,
    LONGEST_STALL,
    CLOSED_PORTS,
    KEY_ALARM,
    REDRAWS,
    REDRAW_OVERLOADS,
    VERDICTS,
    DETECTION,
    MISTAKEN,
    MISTAKEN_MOVES,
    MOVE_AFTER,
    SILENCES,
    HOLDS,
    BUDGET_USED,
    BUDGET_LIMIT,
    FENCED,
    FENCE_WANTED,
    STRANDED,
    OUTAGE,
    SUSPECTS,
    WRITES,
    WRITE_TIME,
    RECOVERY,
    STALLED,
    ALARMS,
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Kind, TABLE};

    #[test]
    fn names_follow_the_rules_of_prometheus() {
        let names: BTreeSet<_> = TABLE.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), TABLE.len());
        for metric in TABLE {
            let name = metric.name;
            assert!(name.starts_with("node_failure_detector_"), "{name}");
            assert_eq!(
                name.ends_with("_total"),
                metric.kind == Kind::Counter,
                "{name}: only counters end in _total"
            );
            assert!(
                metric.kind != Kind::Histogram || name.ends_with("_seconds"),
                "{name}"
            );
            assert!(
                !metric.help.ends_with('.'),
                "{name}: the encoder adds a full stop"
            );
        }
    }
}
