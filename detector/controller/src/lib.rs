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
//! 2. Set the endpoints to not ready, and let agents refuse connections ([`rules::remediation`]).
//! 3. Mark the pods that get a replacement, so that their endpoints stay out.
//! 4. After [`move-after`](rules::shared::failure::silence), hand them over to their Deployments, so that their ReplicaSets create replacements.
//! 5. After the confirmation, mark the others, and delete the pods that cannot be handed over.
//! 6. List the pods again, as Kubernetes assigns some of them late.
//!
//! Until `move-after` and the confirmation, the silence may be a short gap, which must cost nothing. So no pod is deleted
//! before both, and the last ready endpoints of a Service are neither patched, marked nor refused.
//!
//! Handovers wait only briefly for the marks, and otherwise each pod takes steps 3 to 5 on its own.
//! A write that fails is repeated with growing pauses, until each pod has
//! its result or a named reason. Meanwhile the steward renews its ledger entry, and reports [stalls](write::queue::stalls).
//!
//! Pods that must run only once stay, unless there is a proof that their host writes no more ([`rules::force`]).
//!
//! When the node is heard again, its pods lose our marks and return to their ReplicaSets ([`rules::returns`]). Its
//! [recovery](rules::remediation::recovery) only keeps new pods away, and then removes the taint and the ledger entry.
//!
//! Each module uses only those above it in this table. The [`Remediator`] stores each input, and runs the rules.
//!
//! | Module | Subject |
//! |---|---|
//! | [`model`] | Plain data |
//! | [`know`] | What the roster, the judge, the watches and the reads have shown |
//! | [`decide`] | What becomes of each pod, by its namespace, owner and volumes |
//! | [`mod@write`] | When a write is sent, tried and repeated |
//! | [`context`] | What a rule sees, and the one layer through which it acts |
//! | [`rules`] | What is done, and when |
//! | [`report`] | Incidents, plans and rehearsals |
//!
//! A steward may be killed after any write. The result is never worse than Kubernetes without the detector:
//!
//! - All writes are idempotent and bound to UIDs.
//! - The next steward continues where the ledger stands still.
//! - A steward that starts later finds our taint on the Node, even if the ledger has no entry.

mod context;
pub mod decide;
mod know;
mod model;
mod remediator;
mod report;
mod rules;
mod write;

#[cfg(any(test, feature = "double"))]
pub mod double;
#[cfg(test)]
mod tests;

pub use know::{cache, ledger, verdicts};
pub use model::settings::{Config, Force, Settings};
pub use model::sickness::{Sickness, Stop};
pub use model::{api, incident, schedule};
pub use remediator::Remediator;
pub use report::{node_incident, plan, rehearsal};
pub use rules::remediation::recovery::needed_rounds;
pub use write::writer;
