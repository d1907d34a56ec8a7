//! The parts of which several rules are made. None of them runs by itself.

pub(crate) mod confirmation;
pub(crate) mod deletes;
pub(crate) mod ending;
pub(crate) mod failure;
pub(crate) mod kubelet_lease;
pub(crate) mod planned;
pub(crate) mod pod_writes;
pub(crate) mod suspects;
pub(crate) mod taints;
