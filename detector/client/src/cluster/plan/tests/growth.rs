//! How the time of a plan grows with the cluster.

use super::shop::{HOSTNAME, Shop};
use super::*;

/// Two pools of nodes. Each node has one pod of two teams, and each team a namespace, a Service, a Lease and an anti-affinity.
fn cluster(nodes: usize) -> Shop {
    let mut all = Vec::new();
    for n in 0..nodes {
        let (node, team, pool) = (
            |n| format!("n{n:05}"),
            format!("team-{n}"),
            (2 * n / nodes).to_string(),
        );
        all.push(json!({"apiVersion": "v1", "kind": "Node",
            "metadata": {"name": node(n), "labels": {HOSTNAME: node(n), "pool": pool},
                "annotations": {"node-failure-detector.io/public-key": "ab".repeat(32)}},
            "status": {"allocatable": {"cpu": "4", "pods": "110"}}}));
        let apart = json!([{"topologyKey": HOSTNAME, "labelSelector": {"matchLabels": {"app": "shop"}}}]);
        let mut own = Vec::from_iter(objects().drain(3..5));
        for host in [node(n), node(n ^ 1)] {
            let mut pod = pod(
                &format!("{team}-{host}"),
                &host,
                &owner("ReplicaSet", "web-5d9c"),
                &json!([]),
            );
            pod["spec"]["nodeSelector"] = json!({"pool": pool});
            pod["spec"]["affinity"] =
                json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": apart}});
            own.push(pod);
        }
        own.push(
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
            "endpoints": [{"addresses": ["10.244.1.7"], "nodeName": node(n)}]}),
        );
        own.push(
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "leader"},
            "spec": {"holderIdentity": node(n)}}),
        );
        for mut object in own {
            object["metadata"]["namespace"] = json!(team);
            all.push(object);
        }
    }
    Shop(all)
}

/// The time for which this thread has run, in ns. Other tests do not lengthen it.
fn cpu_time() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    text.split(' ').next().unwrap().parse().unwrap()
}

#[test]
#[ignore = "required: .ci/run"]
fn plan_for_all_nodes_is_not_quadratic() {
    let [small, large] = [100, 2_000].map(|nodes| {
        let (shop, before) = (cluster(nodes), cpu_time());
        let (text, _) = shop.texts("--all-nodes");
        let rows = text.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        let complete = rows.filter(|row| row.get(1..6) == Some(&["2", "2", "0", "0", "outages:"]));
        assert_eq!(complete.count(), nodes, "{text}");
        (cpu_time() - before) / nodes as u64
    });
    assert!(
        large < 3 * small,
        "a node costs {small} ns among 100, and {large} ns among 2,000"
    );
}
