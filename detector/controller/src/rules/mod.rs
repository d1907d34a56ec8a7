//! The rules. Each [`rule`] compares what it wants with what it sees, and the [`table`] says when it runs.
//!
//! | Module | Subject |
//! |---|---|
//! | [`remediation`] | The steps that need a node's ledger entry: taint, endpoints, pods, Leases and recovery. [`remediations`] starts and ends them. |
//! | [`returns`] | Marks and handovers are undone. |
//! | [`force`] | Pods that must run only once move on a proof, or on request. |
//! | [`evacuation`] | The pods of a node that is sick but alive move. |
//! | [`group`] | Several nodes fail together. |
//! | [`health`] | The condition, the taint `degraded`, and the word of a kubelet |
//! | [`cold_start`] | Our taints go before the last steward does. |
//! | [`withdrawal`] | The label that moves the addresses of a load balancer |
//! | [`alerts`] | Pods that do not end, or get no replacement |
//! | [`shared`] | What several rules use |

pub(crate) mod alerts;
pub(crate) mod cold_start;
pub(crate) mod evacuation;
pub(crate) mod force;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod remediation;
pub(crate) mod remediations;
pub(crate) mod returns;
pub(crate) mod rule;
pub(crate) mod shared;
pub(crate) mod table;
pub(crate) mod withdrawal;
