//! What several subcommands tell about incidents, nodes and workloads.

pub(crate) mod gates;
pub(crate) mod host_reports;
pub(crate) mod impact;
pub(crate) mod outage;
pub(crate) mod story;
pub(crate) mod taints;
