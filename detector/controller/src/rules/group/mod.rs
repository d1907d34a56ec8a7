//! The rules about several nodes that fail together, as with a rack or a zone.
//!
//! | Silent members | Verdict | Taint, endpoints, marks | Handovers | Deletes, forced moves, Leases |
//! |---|---|---|---|---|
//! | Up to a third | By the observers | At once | At the [`pace`] of the cluster | Within the budget. Deletes also wait for the [`kubelets`]. |
//! | Up to half | Also by the [`kubelets`] | The same | The same | None |
//! | More | None | None | None | None |

pub(crate) mod kubelets;
pub(crate) mod pace;
