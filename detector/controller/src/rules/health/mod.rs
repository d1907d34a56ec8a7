//! The small rules about the health of one node: what its kubelet says, and what its Node shows.

pub(crate) mod condition;
pub(crate) mod degraded;
pub(crate) mod living_kubelet;
pub(crate) mod ready_node;
pub(crate) mod retire;
pub(crate) mod shutdown;
pub(crate) mod unheard;
