//! Tests of how many reads the rules cause together.

use std::collections::BTreeMap;

use super::world::{RemediationHarness, ms};
use crate::double::key;
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::objects::Volume;
use detector_k8s::read::Read;

#[test]
fn ten_dead_nodes_cause_one_read_of_each_namespace_owner_and_claim() {
    const NAMESPACES: [&str; 3] = ["blog", "mail", "wiki"];
    let mut harness = RemediationHarness::new(120, 0, Mode::Enforce);
    harness.set_deployment();
    let dead: Vec<String> = (0..10).map(|node| format!("n{node}")).collect();
    for namespace in NAMESPACES {
        dead.iter()
            .for_each(|node| harness.add_workload(namespace, node, 10));
        harness.api.claims.insert(key(namespace, "files"), true);
        harness
            .api
            .volumes
            .insert(key(namespace, "files"), Volume::default());
    }
    for pod in harness
        .api
        .pods
        .values_mut()
        .filter(|pod| pod.id.namespace != "shop")
    {
        pod.claims = vec!["files".into()];
    }
    harness.add_steward();
    harness.run(ms(100));
    dead.iter().for_each(|node| harness.kill_node(node));
    harness.run(ms(2_000));

    let handed_over = harness.api.pods.values().filter(|pod| pod.handover.is_some());
    assert_eq!(handed_over.count(), 10 * (30 + 2));
    let mut reads: BTreeMap<&Read, usize> = BTreeMap::new();
    for (.., call) in &harness.tries {
        match call {
            Call::Read(Read::Ledger | Read::Node { .. } | Read::PodsOn { .. } | Read::Heartbeat { .. }) => {}
            Call::Read(read) => *reads.entry(read).or_default() += 1,
            _ => {}
        }
    }
    let tries = harness.tries.iter();
    let leases = tries.filter(|(.., call)| matches!(call, Call::Read(Read::Heartbeat { .. })));
    assert!((1..=8).contains(&leases.count()), "at most four a second");
    // Each has a namespace, a ReplicaSet, a Deployment, a claim and its volume. `shop` has no claim.
    assert_eq!(reads.len(), NAMESPACES.len() * 5 + 3, "{reads:?}");
    assert!(reads.values().all(|&count| count == 1), "{reads:?}");
}
