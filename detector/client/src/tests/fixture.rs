//! A state of the mesh, and the Deployment of the stewards, for tests.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::read::installation::Workload;
use detector_core::mesh_status::{LinkStatus, MemberStatus, MeshStatus, VERSION};
use detector_core::mode::Mode;
use detector_core::verdict::{Causes, Verdict};
use detector_options::raw::variable;

/// When the state was written, in ms since the epoch.
pub(crate) const WRITTEN_MS: u64 = 1_800_000_000_000;

/// Three stewards that are ready, and have these options.
pub(crate) fn stewards(options: &[(&str, &str)]) -> Workload {
    let entry = |(name, value): &(&str, &str)| json!({"name": variable(name), "value": value});
    let env: Vec<Value> = options.iter().map(entry).collect();
    let spec = json!({"replicas": 3, "template": {"spec": {"containers": [{"env": env}]}}});
    serde_json::from_value(json!({"spec": spec, "status": {"readyReplicas": 3}})).unwrap()
}

/// A healthy member that `other` observes.
pub(crate) fn member(other: &str) -> MemberStatus {
    let link = LinkStatus {
        rtt_us: Some(210),
        loss: 3,
    };
    MemberStatus {
        verdict: Verdict::Alive,
        causes: Causes::NONE,
        hold: None,
        silent: false,
        blocked: None,
        observers: 2,
        heard_by: 2,
        message_ms: Some(7),
        other_profile: false,
        long_window: None,
        move_after: None,
        gate: None,
        version: "0.1.0".to_owned(),
        echo: "tcx".to_owned(),
        links: BTreeMap::from([(other.to_owned(), link)]),
    }
}

/// A healthy mesh with the members `n0` to `n{count - 1}`.
pub(crate) fn mesh(count: usize) -> MeshStatus {
    let node = |number: usize| {
        (
            format!("n{number}"),
            member(&format!("n{}", (number + 1) % count)),
        )
    };
    MeshStatus {
        v: VERSION,
        steward: "n0".to_owned(),
        written_ms: WRITTEN_MS,
        mode: Mode::Observe,
        paused: false,
        move_after_ms: Some(1_000),
        learns_pauses: false,
        hold: None,
        lost_zones: Vec::new(),
        stewards: vec!["n0".to_owned(), "n1".to_owned()],
        members: count,
        nodes: (0..count).map(node).collect(),
        left_nodes: Vec::new(),
        omitted_nodes: 0,
        omitted_links: 0,
        lost_paths: Vec::new(),
        refusing_partly: 0,
        without_realtime: 0,
        first_without_realtime: Vec::new(),
        long_windows: 0,
    }
}
