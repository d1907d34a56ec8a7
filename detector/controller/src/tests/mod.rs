//! Tests of the whole remediation against a fake API server, in virtual time.

#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod api;
mod api_server;
mod budget;
mod cold_start;
mod conflicts;
mod control_plane;
mod death;
mod degraded;
mod effects;
mod evacuation;
mod force;
mod full_node;
mod gaps;
mod groups;
mod handover;
mod judge;
mod kubelets;
mod leases;
mod limits;
mod living_kubelet;
mod maintenance;
mod node_plan;
mod old_pods;
mod overdue_deletes;
mod pauses;
mod placement;
mod preemption;
mod reads;
mod redraws;
mod rejections;
mod resets;
mod scope;
mod signs_of_life;
mod slow_api;
mod surplus;
mod suspects;
mod takeover;
mod traffic;
mod undoing;
mod webhooks;
mod withdrawal;
mod world;
