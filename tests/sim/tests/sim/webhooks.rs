//! Deaths and mistaken verdicts while admission webhooks are slow, hang or fail.

use std::time::Duration;

use detector_controller::double::{ApiFault, Effect, Resource, Verb};
use detector_controller::incident::Step;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::OwnTaint;
use detector_sim::api::{Controller, Workload};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, run_until_done, settled};
use detector_sim::seeds;

const VICTIM: u32 = 3;
const NODE: &str = "n3";

/// Pods of `web`, and of `blog` in another namespace. Each node has more pods of `blog` than fit into one lane.
const WORKLOADS: [(&str, usize); 2] = [("web", 10), ("blog", 100)];

fn cluster(seed: u64) -> Cluster {
    cluster_with(seed, Controller::Deployment)
}

/// A cluster in which `web` has this controller.
fn cluster_with(seed: u64, controller: Controller) -> Cluster {
    let [(_, web), (name, replicas)] = WORKLOADS;
    let setup = Setup {
        replicas: Some(web),
        controller,
        other_workloads: vec![Workload::new(name, replicas)],
        ..Setup::with_separate_stewards(seed, 5)
    };
    settled(setup, 0.0)
}

fn start(cluster: &mut Cluster, fault: ApiFault) {
    cluster.at(cluster.world().now(), Fault::ApiFault(Box::new(fault)));
}

fn slow(resource: Resource, ms: u64) -> ApiFault {
    ApiFault::new(resource, Effect::Slow(Duration::from_millis(ms)))
}

/// Whether all workloads have their number of serving pods.
fn serves(cluster: &Cluster) -> bool {
    WORKLOADS
        .iter()
        .all(|(name, replicas)| cluster.api().serving(name) == *replicas)
}

fn is_tainted(cluster: &Cluster) -> bool {
    let node = cluster.api().node(NODE).expect("a Node");
    node.own_taint(OwnTaint::Dead).is_some()
}

/// Whether nothing is left of a remediation.
fn is_undone(cluster: &Cluster) -> bool {
    let mut pods = cluster.api().pods();
    !is_tainted(cluster) && serves(cluster) && pods.all(|pod| pod.handover.is_none() && !pod.has_our_cost())
}

/// Runs until the condition holds. Panics if it does not hold at this time after [`SETTLED`].
#[track_caller]
fn run_until(cluster: &mut Cluster, limit: u64, what: &str, holds: impl Fn(&Cluster) -> bool) {
    while !holds(cluster) {
        let now = cluster.world().now();
        assert!(now < SETTLED + limit, "not within {} ms: {what}", limit / MS);
        cluster.run(now + 10 * MS);
    }
}

/// Runs until this time after [`SETTLED`], and checks all the while that no client is sent to the dead node.
#[track_caller]
fn run_without_traffic(cluster: &mut Cluster, time: u64) {
    while cluster.world().now() < SETTLED + time {
        let now = cluster.world().now();
        for (name, _) in WORKLOADS {
            assert_eq!(
                cluster.api().endpoints(name).1,
                0,
                "{name} after {} ms",
                (now - SETTLED) / MS
            );
        }
        cluster.run(now + 50 * MS);
    }
}

/// Checks that the first steward did all the work, and that it deleted no pod that can be handed over.
#[track_caller]
fn assert_orderly(cluster: &Cluster) {
    assert_eq!(cluster.api().takeovers(), 0, "takeovers");
    assert_eq!(cluster.api().deletions(), []);
}

#[test]
fn webhook_of_600_ms_costs_at_most_three_seconds() {
    seeds::each(8, |seed| {
        for resource in [
            Resource::Pods,
            Resource::Nodes,
            Resource::Slices,
            Resource::ConfigMaps,
        ] {
            let mut cluster = cluster(seed);
            start(&mut cluster, slow(resource, 600));
            cluster.at(SETTLED, Fault::Crash(VICTIM));
            cluster.run(SETTLED + SECOND / 2);
            // Without a webhook, it takes 1 s.
            run_until(&mut cluster, 4 * SECOND, &format!("slow {resource:?}"), serves);
            cluster.run(SETTLED + 12 * SECOND);
            assert_eq!(cluster.api().deletions(), [], "{resource:?}");
            // A steward cannot keep its place by a ledger that it cannot write in time.
            if resource != Resource::ConfigMaps {
                assert_eq!(cluster.api().takeovers(), 0, "{resource:?}");
            }
        }
    });
}

#[test]
fn pods_are_replaced_under_any_webhook_that_answers() {
    seeds::each(24, |seed| {
        let mut rng = Rng::new(seed, 0x7765);
        let mut cluster = cluster(seed);
        let (resource, ms) = (
            *rng.pick(&[Resource::Pods, Resource::Nodes]),
            400 + rng.below(4_600),
        );
        eprintln!("{resource:?} take {ms} ms");
        start(&mut cluster, slow(resource, ms));
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + SECOND / 2);
        run_until(&mut cluster, 38 * SECOND, "all pods are replaced", serves);
        assert_orderly(&cluster);
    });
}

#[test]
fn hanging_namespace_delays_no_other_and_causes_no_takeover() {
    seeds::each(8, |seed| {
        let mut cluster = cluster(seed);
        start(
            &mut cluster,
            ApiFault::new(Resource::Pods, Effect::Hang).in_namespace("blog"),
        );
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + SECOND / 2);
        run_without_traffic(&mut cluster, 1_200 * MS);
        assert_eq!(cluster.api().serving("web"), 10);
        let marked = cluster.api().pods().filter(|pod| pod.marked && !pod.ready);
        assert_eq!(marked.count(), 22);
        run_without_traffic(&mut cluster, 12 * SECOND);
        cluster.at(SETTLED + 12 * SECOND, Fault::EndApiFaults);
        run_until(&mut cluster, 25 * SECOND, "blog is replaced", serves);
        assert_orderly(&cluster);
    });
}

#[test]
fn remediation_outlasts_a_webhook_that_is_down_for_30_s() {
    seeds::each(8, |seed| {
        for (resource, effect) in [
            (Resource::Pods, Effect::Fail),
            (Resource::Pods, Effect::Hang),
            (Resource::Nodes, Effect::Fail),
            (Resource::Nodes, Effect::Hang),
        ] {
            eprintln!("{resource:?}: {effect:?}");
            let mut cluster = cluster(seed);
            start(&mut cluster, ApiFault::new(resource, effect));
            cluster.at(SETTLED, Fault::Crash(VICTIM));
            cluster.at(SETTLED + 30 * SECOND, Fault::EndApiFaults);
            cluster.run(SETTLED + 30 * SECOND);
            assert!(!serves(&cluster), "the webhook stops nothing");
            assert!(!cluster.results().alarms.is_empty(), "no alarm");
            // The longest pause is 10 s.
            run_until(&mut cluster, 43 * SECOND, "all pods are replaced", serves);
            assert_eq!(cluster.api().node_writes(NODE).handed_over, 22);
        }
    });
}

/// The host is paused and returns. The removal of its taint waits in the API server, and the host dies meanwhile.
#[test]
fn late_removal_of_the_taint_sends_no_pod_to_a_dead_node() {
    seeds::each(24, |seed| {
        let mut rng = Rng::new(seed, 0x6c61);
        let mut cluster = cluster(seed);
        let before = cluster.api().pods_of_node(NODE);
        // So the pods are still to be handed over at the death.
        start(
            &mut cluster,
            ApiFault::new(Resource::Pods, Effect::Fail).on(Verb::Update),
        );
        cluster.at(SETTLED, Fault::Pause(VICTIM, 600 * MS));
        run_until(&mut cluster, 500 * MS, "the taint is set", is_tainted);
        let late = Duration::from_millis(300 + rng.below(2_000));
        start(&mut cluster, ApiFault::new(Resource::Nodes, Effect::Late(late)));
        run_until(&mut cluster, 20 * SECOND, "the removal is sent", |cluster| {
            let mut records = cluster.results().incident_records.iter();
            records.any(|(.., record)| {
                matches!(
                    record.step,
                    Step::Decided {
                        write: WriteKind::Untaint,
                        ..
                    }
                )
            })
        });
        let death = cluster.world().now() + (10 + rng.below(300)) * MS;
        cluster.at(death, Fault::Crash(VICTIM));
        cluster.at(death, Fault::EndApiFaults);
        cluster.run(death + 5 * SECOND);
        assert!(is_tainted(&cluster), "{late:?}");
        assert_eq!(cluster.api().pods_of_node(NODE), before, "{late:?}");
        assert!(serves(&cluster), "{late:?}");
    });
}

#[test]
fn mistaken_verdict_under_a_slow_webhook_costs_no_pod() {
    seeds::each(24, |seed| {
        let mut rng = Rng::new(seed, 0x6d69);
        let mut cluster = cluster(seed);
        let before = cluster.api().pods_of_node(NODE);
        for resource in [Resource::Pods, Resource::Nodes] {
            if resource == Resource::Pods || rng.chance(0.5) {
                let ms = 400 + rng.below(2_600);
                eprintln!("{resource:?} take {ms} ms");
                start(&mut cluster, slow(resource, ms));
            }
        }
        let length = (300 + rng.below(12_000)) * MS;
        cluster.at(SETTLED, Fault::Pause(VICTIM, length));
        cluster.run(SETTLED + length + 5 * SECOND);
        assert!(cluster.results().first_dead(VICTIM, SETTLED).is_some());
        run_until_done(&mut cluster, SETTLED + length + 90 * SECOND, is_undone);
        assert_eq!(cluster.api().deletions(), []);
        assert_eq!(
            cluster.api().pods_of_node(NODE),
            before,
            "paused for {} ms",
            length / MS
        );
        assert!(is_undone(&cluster), "paused for {} ms", length / MS);
    });
}

/// A delete cannot be undone, so it gets too little time for this webhook until Kubernetes has noticed the death.
#[test]
fn pods_that_cannot_be_handed_over_are_deleted_at_last() {
    seeds::each(4, |seed| {
        let mut cluster = cluster_with(seed, Controller::MovedEarly);
        start(&mut cluster, slow(Resource::Pods, 600));
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + SECOND / 2);
        run_without_traffic(&mut cluster, 39 * SECOND);
        assert_eq!(cluster.api().deletions(), []);
        run_until(&mut cluster, 65 * SECOND, "all pods are replaced", serves);
    });
}

/// Random faults of the API server come and go, while a steward fails and the host dies or only pauses. When they have
/// ended, all comes to its end.
#[test]
fn no_sequence_of_api_faults_leaves_work_undone() {
    use Resource::{ConfigMaps, Deployments, Namespaces, Nodes, PodStatus, Pods, ReplicaSets, Slices};
    seeds::each(48, |seed| {
        let mut rng = Rng::new(seed, 0x6368);
        let mut cluster = cluster(seed);
        let before = cluster.api().pods_of_node(NODE);
        let dies = rng.chance(0.5);
        let pause = Fault::Pause(VICTIM, (300 + rng.below(8_000)) * MS);
        let mut faults = vec![(0, if dies { Fault::Crash(VICTIM) } else { pause })];
        let mut at = 0;
        for _ in 0..4 {
            for _ in 0..=rng.below(2) {
                let time = Duration::from_millis(rng.below(3_000));
                let effects = [Effect::Slow(time), Effect::Late(time), Effect::Hang, Effect::Fail];
                let effect = rng.pick(&effects).clone();
                let fault = if rng.chance(0.3) {
                    let resources = [ConfigMaps, Nodes, Pods, Namespaces, ReplicaSets, Deployments];
                    ApiFault::new(*rng.pick(&resources), effect).on(Verb::Read)
                } else {
                    ApiFault::new(*rng.pick(&[ConfigMaps, Nodes, Slices, Pods, PodStatus]), effect)
                };
                faults.push((at, Fault::ApiFault(Box::new(fault))));
            }
            at += rng.below(4_000) * MS;
            faults.push((at, Fault::EndApiFaults));
        }
        let steward_faults = [StewardFault::Kill, StewardFault::Stop(rng.below(5_000) * MS)];
        let (nth, steward_fault) = (1 + rng.below(80), *rng.pick(&steward_faults));
        eprintln!("{steward_fault:?} after write {nth}, {faults:?}");
        cluster.after_write(0, nth, steward_fault);
        for (at, fault) in faults {
            cluster.at(SETTLED + at, fault);
        }
        cluster.run(SETTLED + at.max(10 * SECOND));
        if dies {
            run_until(&mut cluster, at + 25 * SECOND, "all pods are replaced", serves);
            assert!(is_tainted(&cluster));
        } else {
            run_until(&mut cluster, at + 90 * SECOND, "all is undone", is_undone);
            assert_eq!(cluster.api().deletions(), []);
            assert_eq!(cluster.api().pods_of_node(NODE), before);
        }
    });
}
