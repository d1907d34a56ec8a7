//! The double gives the answers of a real API server, and its faults select requests as webhooks do.

#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::time::Duration;

use super::*;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::{Node, Owner, Pod, PodRef, ReplicaSet};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;
use detector_k8s::reply::TryResult;

fn id(namespace: &str, name: &str) -> PodRef {
    PodRef {
        namespace: namespace.into(),
        name: name.into(),
        uid: key(namespace, name),
    }
}

/// Two namespaces, each with two ready pods of a ReplicaSet `web`.
fn server() -> ApiServer {
    let mut server = ApiServer::default();
    for (namespace, name) in [("shop", "a"), ("shop", "b"), ("blog", "a"), ("blog", "b")] {
        let pod = Pod {
            id: id(namespace, name),
            owner: Some(Owner {
                name: "web".into(),
                ..Owner::default()
            }),
            ready: true,
            ..Pod::default()
        };
        server.pods.insert(pod.id.uid.clone(), pod);
    }
    server
}

fn mark(pod: PodRef) -> Call {
    Call::Mark {
        pod,
        at_ms: 0,
        ready_in: None,
        with_containers: false,
    }
}

fn delete(pod: PodRef) -> Call {
    Call::Delete {
        pod,
        resource_version: String::new(),
        has_no_grace: false,
        may_be_late: false,
    }
}

#[test]
fn object_with_the_same_name_and_another_uid_is_not_changed() {
    let mut server = server();
    server.nodes.insert("n0".into(), Node::default());
    let former = PodRef {
        uid: "former".into(),
        ..id("shop", "a")
    };
    let condition = Call::Condition {
        node: "n0".into(),
        uid: "former".into(),
        verdict: Verdict::Dead,
        at_ms: 0,
    };
    assert!(matches!(server.execute(&condition), Outcome::Refused(_)));
    assert!(matches!(
        server.execute(&mark(former.clone())),
        Outcome::Refused(_)
    ));
    assert_eq!(server.execute(&delete(former)), Outcome::Conflict);
    assert_eq!(server.execute(&mark(id("shop", "gone"))), Outcome::Missing);
    assert_eq!(server.version, 0, "nothing was written");
}

#[test]
fn objects_are_found_in_their_own_namespace_only() {
    let mut server = server();
    server
        .replica_sets
        .insert(key("shop", "web"), ReplicaSet::default());
    for (namespace, name, exists) in [
        ("shop", "web", true),
        ("blog", "web", false),
        ("shop", "other", false),
    ] {
        let (namespace, name) = (namespace.into(), name.into());
        let outcome = server.execute(&Call::Read(Read::ReplicaSet { namespace, name }));
        assert_eq!(outcome != Outcome::Missing, exists, "{outcome:?}");
    }
    let of_blog = ["blog/a", "blog/b"].map(|uid| server.pods[uid].clone());
    assert_eq!(
        server.execute(&Call::Read(Read::pods_in("blog"))),
        Outcome::Done(Answer::Pods(of_blog.to_vec()))
    );
}

#[test]
fn eviction_respects_the_disruption_budget() {
    let mut server = server();
    server.disruption_budgets.insert(key("shop", "web"), 1);
    for (pod, is_evicted) in [
        (id("shop", "a"), true),
        (id("shop", "b"), false),
        (id("blog", "a"), true),
        (id("blog", "b"), true),
    ] {
        let outcome = server.execute(&Call::Evict { pod: pod.clone() });
        assert_eq!(outcome != Outcome::Conflict, is_evicted, "{pod}");
        assert_eq!(server.pods[&pod.uid].terminating, is_evicted, "{pod}");
    }
}

#[test]
fn fault_selects_by_resource_verb_namespace_and_name() {
    let list = Call::Read(Read::PodsOn { node: "n0".into() });
    let calls = [
        delete(id("shop", "a")),
        delete(id("shop", "b")),
        delete(id("blog", "a")),
        mark(id("shop", "a")),
        list,
    ];
    let pods = || ApiFault::new(Resource::Pods, Effect::Hang);
    for (fault, selected) in [
        (pods(), [true, true, true, false, false]),
        (pods().in_namespace("shop"), [true, true, false, false, false]),
        (pods().named("a"), [true, false, true, false, false]),
        (pods().on(Verb::Update), [false; 5]),
        (pods().on(Verb::Read), [false, false, false, false, true]),
    ] {
        let found = calls.each_ref().map(|call| {
            let mut faults = Faults::default();
            faults.add(fault.clone());
            faults.effect(&Access::of(call)).is_some()
        });
        assert_eq!(found, selected, "{fault:?}");
    }
}

#[test]
fn write_after_the_time_limit_is_executed_only_if_it_is_late() {
    let (short, long) = (Duration::from_millis(100), Duration::from_secs(60));
    let again = |reason: &str| Some(TryResult::Again(reason.to_owned()));
    for (effect, result, late) in [
        (Effect::Slow(short), None, None),
        (Effect::Late(short), None, None),
        (Effect::Slow(long), again("no answer"), None),
        (Effect::Late(long), again("no answer"), Some(long)),
        (Effect::Hang, again("no answer"), None),
        (Effect::Fail, again("500 failed calling webhook"), None),
    ] {
        let found = TryEnd::of(&delete(id("shop", "a")), 0, Duration::ZERO, Some(&effect));
        assert!(found.takes < long);
        assert_eq!((found.result, found.late), (result, late), "{effect:?}");
    }
}
