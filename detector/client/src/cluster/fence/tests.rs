#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use super::*;
use crate::read::incident_list::tests::incident;
use crate::tests::answers::Answers;
use crate::tests::fixture::{WRITTEN_MS, mesh, stewards};
use crate::tests::manual::assert_shown;
use detector_core::verdict::Hold;
use detector_k8s::scope::Labels;

/// A Node that was declared dead at second 10, and its host at second 12. The kubelet was last heard at second 5.
fn host(change: impl FnOnce(&mut Value)) -> Host {
    let mut node = json!({
        "metadata": {"name": "n1", "resourceVersion": "7", "labels": {"pool": "db"},
            "annotations": {names::PUBLIC_KEY: "ab".repeat(32)}},
        "spec": {"taints": [{"key": "a", "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:01Z"}]},
        "status": {"nodeInfo": {"bootID": "first"}, "conditions": [
            {"type": names::REACHABLE, "status": "False", "reason": names::REASON, "lastTransitionTime": "1970-01-01T00:00:10Z"},
        ]},
    });
    change(&mut node);
    let lease = json!({"spec": {"renewTime": "1970-01-01T00:00:05.123456Z"}});
    let lease = serde_json::from_value(lease).unwrap();
    Host::new(serde_json::from_value(node).unwrap(), Some(&lease), 12_000)
}

fn check(host: &Host) -> Result<BootId, String> {
    host.check(&Scope::default(), &Force::default())
}

#[test]
fn taint_names_the_boot_and_keeps_the_others() {
    let host = host(|_| ());
    let boot = check(&host).unwrap();
    assert_eq!((boot, host.renewed_ms), (BootId::of("first"), Some(5_123)));
    let request = host.taint(boot);
    assert_eq!(request.path, "/api/v1/nodes/n1");
    assert_eq!(
        request.body,
        json!({"metadata": {"resourceVersion": "7"}, "spec": {"taints": [
            {"key": "a", "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:01Z"},
            {"key": "node.kubernetes.io/out-of-service", "value": format!("operator.{boot}"), "effect": "NoSchedule"},
        ]}})
    );
}

#[test]
fn host_that_may_live_or_is_left_alone_is_refused() {
    let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
    for (pointer, value, reason) in [
        ("/status/conditions", json!([]), "not declared it dead"),
        (
            "/status/conditions/0/reason",
            json!("PartlyHeard"),
            "not declared it dead",
        ),
        (
            "/status/conditions/0/reason",
            json!("HearsNobody"),
            "not declared it dead",
        ),
        ("/status/conditions/0/reason", json!("Leaving"), "shutting down"),
        ("/status/nodeInfo/bootID", json!(""), "no bootID"),
        (
            "/metadata/annotations",
            json!({names::REMEDIATION: "off"}),
            "opted out",
        ),
        (
            "/metadata/labels",
            json!({"node-role.kubernetes.io/control-plane": ""}),
            "control plane",
        ),
        (
            "/spec/taints",
            taint("node.cloudprovider.kubernetes.io/shutdown", "NoSchedule"),
            "an autoscaler",
        ),
        (
            "/spec/taints",
            taint(names::OUT_OF_SERVICE, "NoSchedule"),
            "n1 node.kubernetes.io/out-of-service:NoSchedule-",
        ),
    ] {
        let refusal = check(&host(|node| *node.pointer_mut(pointer).unwrap() = value));
        assert!(
            refusal.as_ref().is_err_and(|why| why.contains(reason)),
            "{reason}: {refusal:?}"
        );
    }
    for (key, effect) in [
        (names::OUT_OF_SERVICE, "NoExecute"),
        ("karpenter.sh/disrupted", "NoSchedule"),
    ] {
        assert!(
            check(&host(|node| node["spec"]["taints"] = taint(key, effect))).is_ok(),
            "{key}"
        );
    }

    let (mut protected, mut observed) = (Scope::default(), Scope::default());
    protected.protected_nodes = Labels::parse("pool=db").unwrap();
    observed.enforced_nodes = Labels::parse("pool=web").unwrap();
    for (scope, option) in [(protected, "protect-nodes"), (observed, "enforce-nodes")] {
        assert!(
            host(|_| ())
                .check(&scope, &Force::default())
                .unwrap_err()
                .contains(option)
        );
    }
}

#[test]
fn lease_shows_life_only_if_it_is_fresh_and_younger_than_the_verdict() {
    for (renewed_ms, now_ms, runs) in [
        (10_900, 12_000, false),
        (11_000, 12_000, true),
        (60_000, 79_000, true),
        (60_000, 80_000, false),
    ] {
        let mut host = host(|_| ());
        (host.renewed_ms, host.now_ms) = (Some(renewed_ms), now_ms);
        assert_eq!(check(&host).is_err(), runs, "{renewed_ms} {now_ms}");
    }
}

#[test]
fn fence_of_an_earlier_boot_does_not_count() {
    for (boot, is_fenced) in [("first", true), ("earlier", false)] {
        let host = host(|node| {
            node["metadata"]["annotations"][names::FENCED] = json!(format!("{}/storage", BootId::of(boot)));
        });
        assert_eq!(host.fence().is_some(), is_fenced);
    }
}

#[test]
fn fence_counts_while_the_node_shows_no_boot() {
    let host = host(|node| {
        node["metadata"]["annotations"][names::FENCED] = json!(format!("{}/off", BootId::of("first")));
        node["status"]["nodeInfo"]["bootID"] = json!("");
    });
    assert!(host.view.node(&Scope::default()).is_fenced() && host.fence().is_some());
}

#[tokio::test]
async fn slow_answers_do_not_prolong_a_wait() {
    let mut polls = 0;
    let slow = async || {
        polls += 1;
        pause(POLL * 3).await;
        Ok(None::<()>)
    };
    assert_eq!(poll_for(POLL * 2, slow).await.unwrap(), None);
    assert_eq!(polls, 1);
}

#[tokio::test]
async fn volume_whose_pod_is_gone_is_a_reason_for_a_fence() {
    let attachment = |node: &str, volume: &str| json!({"spec": {"nodeName": node, "source": {"persistentVolumeName": volume}}});
    let volume = |namespace: &str, claim: &str| json!({"spec": {"accessModes": ["ReadWriteOnce"], "claimRef": {"namespace": namespace, "name": claim}}});
    let daemon = json!({
        "metadata": {"namespace": "shop", "name": "daemon"},
        "spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "cache"}}]},
    });
    let attached = [("n2", "far"), ("n1", "db"), ("n1", "cache"), ("n1", "quiet")];
    let answers = [
        json!({"items": attached.map(|(node, volume)| attachment(node, volume))}),
        json!({"items": [daemon]}),
        volume("shop", "data-db-0"),
        json!({}),
        volume("shop", "cache"),
        volume("quiet", "data"),
        json!({"metadata": {"annotations": {names::REMEDIATION: "off"}}}),
    ];
    let api = Answers::new(answers.map(|answer| (200, answer.to_string())));
    let claims = volumes::waiting(&api, "n1", &Scope::default()).await.unwrap();
    assert_eq!(claims, ["shop/data-db-0"]);
    assert!(announce(&[], &claims).unwrap().contains("shop/data-db-0"));
    assert_eq!(announce(&[], &[]), None);

    let forbidden = Answers::new([(403, String::new())]);
    let error = volumes::waiting(&forbidden, "n1", &Scope::default()).await;
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("volumeattachments: refused")
    );
}

fn silence(mesh: &mut MeshStatus, nodes: usize) {
    for node in mesh.nodes.values_mut().take(nodes) {
        node.silent = true;
    }
}

#[test]
fn stewards_must_be_able_to_force() {
    type Change = fn(&mut Installation, &mut MeshStatus);
    let check = |change: Change| {
        let mut installation = Installation {
            stewards: Some(stewards(&[("force", "on"), ("force-after", "7")])),
            ..Installation::default()
        };
        let mut mesh = mesh(3);
        mesh.mode = Mode::Enforce;
        change(&mut installation, &mut mesh);
        check_stewards(&installation, Some(&mesh), WRITTEN_MS)
    };
    assert_eq!(check(|_, _| ()).unwrap().1.after, Duration::from_secs(7));
    check(|_, mesh| silence(mesh, 1)).unwrap();
    let changes: [(Change, &str); 8] = [
        (|own, _| own.stewards = None, "`force: on`"),
        (
            |own, _| own.stewards = Some(stewards(&[("force", "off")])),
            "`force: on`",
        ),
        (
            |own, _| own.stewards = Some(stewards(&[("force", "yes")])),
            "DETECTOR_FORCE",
        ),
        (|own, _| own.paused = Some("upgrade".to_owned()), "pause switch"),
        (|_, mesh| mesh.mode = Mode::Observe, "mode observe"),
        (|_, mesh| mesh.written_ms = 0, "no steward works"),
        (|_, mesh| mesh.hold = Some(Hold::Storm), "on hold"),
        (|_, mesh| silence(mesh, 2), "2 of 3 nodes are silent"),
    ];
    for (change, reason) in changes {
        let refusal = check(change).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

#[test]
fn result_is_what_came_of_the_forced_pods() {
    let told = |state: &str, pods: &[&str]| {
        let report = json!({
            "pods": {"shop/db-0": {"outcome": "deleted", "decidedMs": 1, "force": {"decidedMs": 1, "writtenMs": 2}}},
            "workloads": {
                "shop/db-0": {"pods": 1, "forced": true, "ready": 1, "state": state, "sinceMs": 9_000},
                "shop/web-5d": {"pods": 1, "state": "pending"},
            },
        });
        describe("n1", &incident(report).report, pods)
    };
    assert_eq!(
        told("ready", &["shop/db-0"]),
        "Counted from the node's death:\n- shop/db-0: 1 of 1 replacements Ready after 9.0 s.\n"
    );
    assert!(told("starting", &["shop/db-0"]).contains("detector explain n1"));
    assert!(told("ready", &["shop/db-0", "shop/db-1"]).contains("recorded for shop/db-1.\n"));
}

#[test]
fn wait_ends_although_pods_that_were_handed_over_are_forced_too() {
    let is_over = |workloads: Value| {
        let force = json!({"decidedMs": 1, "writtenMs": 2});
        let pods = json!({
            "shop/db-0": {"outcome": "deleted", "decidedMs": 1, "force": force},
            "shop/web-5d-a": {"outcome": "moved", "decidedMs": 0, "force": force},
        });
        let report = incident(json!({"pods": pods, "workloads": workloads})).report;
        has_recovered(&report, &["shop/db-0"])
    };
    let web = json!({"pods": 1, "ready": 1, "state": "ready"});
    let db = json!({"pods": 1, "forced": true, "ready": 1, "state": "ready"});
    assert!(!is_over(json!({"shop/web-5d": web})));
    assert!(is_over(json!({"shop/web-5d": web, "shop/db-0": db})));
}

#[test]
fn manual_shows_what_a_fence_would_force() {
    assert_shown("fence", &announce(&["shop/postgres-0"], &[]).unwrap());
}
