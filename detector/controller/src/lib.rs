//! Remediation: from a verdict to the writes that move work away from a failed node.
//!
//! ```text
//!  judge ──JudgeEvent──▶ Remediator ──Call, Precondition──▶ writer ──▶ Kubernetes
//!    ▲                    ▲  │  ▲                             │
//!    └──JudgeRequest──────│──┘  └───────────answer────────────┘
//!                         └──watches: Nodes, Services, EndpointSlices, ledger, pause switch
//! ```
//!
//! Reversible writes come first, deletes last:
//!
//! 1. Enter the Node in the [`ledger`], and set the taint. The API server refuses the entry if the ledger has changed.
//! 2. Set the endpoints to not ready, and let agents refuse connections ([`node`]).
//! 3. Mark the [`pods`] that get a replacement, so that their endpoints stay out.
//! 4. Hand them over to their Deployments, so that their ReplicaSets create replacements.
//! 5. After the confirmation, mark the others, and delete the pods that cannot be handed over.
//! 6. List the pods again, as Kubernetes assigns some of them late.
//!
//! Until the confirmation, the silence may be a short gap, which must cost nothing. So the last ready endpoints of a
//! Service are neither patched, marked nor refused before it.
//!
//! Handovers wait only briefly for the marks, and otherwise each pod takes steps 3 to 5 on its own.
//! A write that fails is repeated with growing pauses, until each pod has
//! its result or a named reason. Meanwhile the steward renews its ledger entry, and reports [stalls](queue::stalls).
//!
//! Pods that must run only once stay, unless there is a proof that their host writes no more ([`force`]).
//!
//! When the node is heard again, its pods lose our marks at once ([`rules`]). Its [`node::recovery`] removes the
//! taint and the ledger entry. Then its pods return to their ReplicaSets ([`pods::handovers`]).
//!
//! Each part has a step that compares what it wants with what it sees, as a [`rule`] does. Through the [`context`], it asks the [`cache`] for reads and the [`queue`] for writes, and it runs again when
//! they have ended.
//!
//! | Module | Subject |
//! |---|---|
//! | [`node`] | The remediation of one node: ledger entry, taint, endpoints, Leases and recovery |
//! | [`rules`] | The table of the rules that run beside it, and the small ones |
//! | [`failure`] | What all of them know about a failed node |
//! | [`planned`] | Whether a node is cordoned, tainted for removal, or shutting down |
//! | [`group`] | Several nodes that fail together: the Leases of their kubelets, and the pace of their handovers |
//! | [`pods`] | The writes about pods |
//! | [`force`] | The forced move of pods that must run only once |
//! | [`evacuation`] | The move of the pods of a node that is sick but alive |
//! | [`suspects`] | Workloads whose pods may kill their hosts, and are therefore not moved |
//! | [`decide`] | What becomes of each pod, by its namespace, owner and volumes |
//! | [`ledger`] | Which steward works on which node, and the budget |
//! | [`stores`] | What the watches and the judge have shown |
//! | [`writer`] | When each call is tried: lanes, retries, pages, and the last check of its verdict |
//!
//! A steward may be killed after any write. The result is never worse than Kubernetes without the detector:
//!
//! - All writes are idempotent and bound to UIDs.
//! - The next steward continues where the ledger stands still.
//! - A steward that starts later finds our taint on the Node, even if the ledger has no entry.
//!
//! The [`rules`] need no ledger entry. Nor do the return of pods ([`pods::handovers`], [`pods::rebalance`]) and the search for
//! pods that do not end ([`pods::stuck`]).
//!
//! In mode `observe`, each write comes out as [`api::Command::DryRun`]. It then counts as done at once.

mod confirmation;
mod context;
mod evacuation;
mod failure;
mod force;
mod group;
mod kubelet_lease;
mod node;
mod planned;
mod pods;
mod queue;
mod remediator;
mod rule;
mod rules;
mod settings;
mod taints;
mod task;

pub mod api;
pub mod cache;
pub mod decide;
pub mod incident;
pub mod ledger;
pub mod node_incident;
pub mod plan;
pub mod rehearsal;
pub mod schedule;
pub mod stores;
mod suspects;
pub mod writer;

#[cfg(any(test, feature = "double"))]
pub mod double;
#[cfg(test)]
mod tests;

pub use evacuation::sickness::Sickness;
pub use evacuation::stops::Stop;
pub use node::recovery::needed_rounds;
pub use remediator::Remediator;
pub use settings::{Config, Force, Settings};
