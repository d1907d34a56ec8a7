//! The simulated API server behaves as a real control plane did in our measurements.

use detector_controller::api::ApiEvent;
use detector_k8s::call::Call;
use detector_k8s::objects::Taint;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
use detector_sim::api::{Api, NodeWrites, Workload};
use detector_sim::cluster::MS;

fn api() -> Api {
    let nodes: Vec<(String, String)> = (0..3).map(|n| (format!("n{n}"), format!("uid-{n}"))).collect();
    let mut api = Api::new(&nodes);
    api.deploy(&Workload::new("web", 6));
    api
}

fn run(api: &mut Api, until: u64) {
    while api.poll_timeout() <= until {
        let at = api.poll_timeout();
        api.handle_timeout(at);
    }
}

fn taint(api: &mut Api, node: &str) -> Outcome {
    let object = api.node(node).expect("a Node");
    let call = Call::Taints {
        node: node.to_owned(),
        uid: object.uid.clone(),
        resource_version: object.resource_version.clone(),
        taints: vec![Taint {
            key: detector_core::names::DEAD_TAINT.to_owned(),
            value: Some("1".to_owned()),
            effect: detector_core::names::NO_SCHEDULE.to_owned(),
            time_added: None,
        }],
    };
    api.call(&call, 0)
}

#[test]
fn kubernetes_alone_replaces_pods_after_350_s() {
    let mut api = api();
    assert_eq!(api.serving("web"), 6);
    api.set_kubelet("n1", false, 0);
    run(&mut api, 39_000 * MS);
    assert_eq!(api.endpoints("web"), (4, 2));
    run(&mut api, 51_000 * MS);
    assert_eq!(
        api.endpoints("web"),
        (4, 0),
        "the endpoints are gone after 43–50 s"
    );
    run(&mut api, 339_000 * MS);
    assert_eq!(api.serving("web"), 4);
    run(&mut api, 352_000 * MS);
    assert_eq!(api.serving("web"), 6, "the pods are replaced after 343–350 s");
}

#[test]
fn pods_return_to_the_dead_node_without_a_taint() {
    let mut api = api();
    api.set_kubelet("n1", false, 0);
    for pod in api.pods().cloned().collect::<Vec<_>>() {
        if pod.node == "n1" {
            let call = Call::Delete {
                pod: pod.id,
                resource_version: pod.resource_version,
                has_no_grace: false,
                may_be_late: false,
            };
            assert_eq!(api.call(&call, 0), Outcome::Done(Answer::Nothing));
        }
    }
    run(&mut api, 2_000 * MS);
    assert_eq!(api.serving("web"), 4);
}

#[test]
fn endpoints_stay_not_ready_only_when_pods_are_marked() {
    for marked in [false, true] {
        let mut api = api();
        api.set_kubelet("n1", false, 0);
        assert!(matches!(taint(&mut api, "n1"), Outcome::Done(Answer::Node(_))));
        let slices = api.snapshot().into_iter().find_map(|event| match event {
            ApiEvent::Slice(slice) => Some(slice),
            _ => None,
        });
        let slice = slices.expect("a slice");
        let endpoints = slice
            .endpoints
            .iter()
            .enumerate()
            .filter(|(_, endpoint)| endpoint.as_ref().is_some_and(|endpoint| endpoint.node == "n1"))
            .map(|(position, _)| (position, "n1".to_owned()))
            .collect();
        let patch = Call::Slice {
            namespace: slice.namespace,
            name: slice.name,
            endpoints,
        };
        assert!(matches!(api.call(&patch, 0), Outcome::Done(Answer::Slice(_))));
        assert_eq!(api.endpoints("web"), (4, 0));
        if marked {
            for pod in api.pods_of_node("n1") {
                assert!(matches!(
                    api.call(
                        &Call::Mark {
                            pod,
                            at_ms: 0,
                            ready_in: None,
                            with_containers: false
                        },
                        0
                    ),
                    Outcome::Done(Answer::Pod(_))
                ));
            }
        }
        run(&mut api, 1_100 * MS);
        assert_eq!(api.endpoints("web"), (4, if marked { 0 } else { 2 }));
    }
}

#[test]
fn living_kubelet_undoes_marks_and_stops_late_deletes() {
    let mut api = api();
    let pod = api.pods_of_node("n1").remove(0);
    let Outcome::Done(Answer::Pod(marked)) = api.call(
        &Call::Mark {
            pod: pod.clone(),
            at_ms: 0,
            ready_in: None,
            with_containers: false,
        },
        0,
    ) else {
        panic!("the mark was refused");
    };
    run(&mut api, 500 * MS);
    assert_eq!(
        api.endpoints("web"),
        (5, 0),
        "the kubelet repairs it only at its next round"
    );
    run(&mut api, 10_000 * MS);
    assert_eq!(api.serving("web"), 6);
    let late = Call::Delete {
        pod,
        resource_version: marked.resource_version,
        has_no_grace: false,
        may_be_late: false,
    };
    assert_eq!(api.call(&late, 10_000 * MS), Outcome::Conflict);
    assert!(api.deletions().is_empty());
}

#[test]
fn stale_versions_and_other_uids_are_refused() {
    let mut api = api();
    let stale = Call::Ledger {
        history: None,
        resource_version: "0".to_owned(),
        ledger: detector_k8s::objects::ledger::Ledger::default(),
    };
    assert_eq!(api.call(&stale, 0), Outcome::Conflict);
    let object = api.node("n1").expect("a Node").clone();
    let other = Call::Taints {
        node: "n1".to_owned(),
        uid: "another".to_owned(),
        resource_version: object.resource_version,
        taints: Vec::new(),
    };
    assert_eq!(api.call(&other, 0), Outcome::Conflict);
}

#[test]
fn writes_are_counted_for_each_node() {
    let mut api = api();
    assert!(matches!(taint(&mut api, "n1"), Outcome::Done(Answer::Node(_))));
    for pod in api.pods_of_node("n1") {
        api.call(
            &Call::Mark {
                pod,
                at_ms: 0,
                ready_in: None,
                with_containers: false,
            },
            0,
        );
    }
    api.call(&Call::Read(Read::Ledger), 0);
    let expected = NodeWrites {
        taints: 1,
        marked: 2,
        ..NodeWrites::default()
    };
    assert_eq!(api.node_writes("n1"), expected);
    assert_eq!(api.node_writes("n2"), NodeWrites::default());
    assert_eq!((api.requests(), api.writes()), (4, 3));
}
