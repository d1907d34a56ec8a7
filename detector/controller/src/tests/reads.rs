//! Tests of how many reads the rules cause together.

use std::collections::BTreeMap;

use super::judge::{BOOT, INCIDENT};
use super::world::{RemediationHarness, id, ms};
use crate::double::key;
use detector_core::judge::JudgeEvent;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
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

#[test]
fn suspicion_of_a_full_node_costs_few_reads_and_namespaces_come_first() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    (0..50).for_each(|team| harness.add_workload(&format!("team{team}"), "n0", 2));
    harness.run(ms(100));
    harness.tries.clear();
    harness.judge(&JudgeEvent::Suspected {
        subject: id("n0"),
        boot: BOOT,
        incident: INCIDENT,
        at: harness.now,
    });
    harness.run(ms(1_000));
    assert_eq!(harness.tries.len(), 48);

    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(100));
    assert_eq!(harness.count("hand over"), 100);
    let of_first = harness.tries.iter().filter(|(_, steward, _)| *steward == 0);
    let calls: Vec<_> = of_first.map(|(.., call)| call).collect();
    let namespace = calls
        .iter()
        .rposition(|call| matches!(call, Call::Read(Read::Namespace { .. })));
    let owner = calls
        .iter()
        .position(|call| matches!(call, Call::Read(Read::ReplicaSet { .. })));
    let (namespace, owner) = (namespace.unwrap(), owner.unwrap());
    assert!(namespace < owner);
    assert_ne!(
        calls[namespace].lane(),
        calls[owner].lane(),
        "the next node would wait"
    );
}

#[test]
fn only_the_working_steward_reads_all_owners_and_its_taint_comes_first() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    for number in 0..40 {
        harness.add_workload(&format!("team-{number}"), "n0", 1);
    }
    harness.run(ms(100));
    harness.kill_node("n0");
    harness.run(ms(100));
    let is_owner = |call: &Call| {
        matches!(
            call,
            Call::Read(Read::ReplicaSet { .. } | Read::Deployment { .. })
        )
    };
    // All stewards follow the pods that are handed over.
    let before_handovers = harness
        .tries
        .iter()
        .take_while(|(.., call)| !matches!(call, Call::ChangePod { .. }));
    let mut owners = before_handovers.filter(|(.., call)| is_owner(call));
    let (tainted_at, ..) = harness
        .writes
        .iter()
        .find(|(.., call)| matches!(call, Call::Taints { .. }))
        .unwrap();
    assert!(owners.all(|(at, steward, _)| *steward == 0 && at > tainted_at));
    assert_eq!(harness.count("hand over"), 40);
}
