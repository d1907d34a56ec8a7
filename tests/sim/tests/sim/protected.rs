//! Pods that stewards must leave alone, under random faults. The simulated API server panics if a steward marks a pod
//! that has opted out, or gives a volume a second writer.

use std::time::Duration;

use detector_controller::double::{ApiFault, Effect, Resource, Verb};
use detector_k8s::reply::Outcome;
use detector_sim::api::{Controller, OptOut, Volume, Workload};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

/// One pod on each node.
const REPLICAS: usize = 5;

/// The first pod of each workload runs here.
const VICTIM: u32 = 0;

/// Pods are handed over with the first, and deleted with the second.
const CONTROLLERS: [Controller; 2] = [Controller::Deployment, Controller::MovedEarly];

fn workloads(controller: Controller) -> Vec<Workload> {
    let workload = |name, replicas, opt_out, volume| Workload {
        controller,
        opt_out,
        volume,
        ..Workload::new(name, replicas)
    };
    vec![
        workload("quiet-pods", REPLICAS, Some(OptOut::Pods), None),
        workload("quiet-namespace", REPLICAS, Some(OptOut::Namespace), None),
        workload("disk", 1, None, Some(Volume::ExclusiveClaim)),
        workload("database", 1, None, Some(Volume::SharedClaim)),
        workload("nfs", REPLICAS, None, Some(Volume::Share)),
        workload("uploads", REPLICAS, None, Some(Volume::SharedClaim)),
    ]
}

fn cluster(seed: u64, controller: Controller) -> Cluster {
    let setup = Setup {
        replicas: Some(REPLICAS),
        other_workloads: workloads(controller),
        ..Setup::with_separate_stewards(seed, 5)
    };
    settled(setup, 0.0)
}

#[test]
fn only_pods_that_may_move_are_replaced() {
    for controller in CONTROLLERS {
        let mut cluster = cluster(1, controller);
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + 15 * SECOND);
        let missing = workloads(controller)
            .into_iter()
            .filter(|workload| cluster.api().serving(workload.name) < workload.replicas);
        assert_eq!(
            missing.map(|workload| workload.name).collect::<Vec<_>>(),
            ["quiet-pods", "quiet-namespace", "disk", "database", "nfs"]
        );
    }
}

/// A delete cannot be undone, so it waits as long as the controller's kind asks for.
#[test]
fn pods_that_cannot_be_handed_over_wait_for_their_delete() {
    for (controller, seconds) in [(Controller::MovedEarly, 1..2), (Controller::ReplicaSet, 10..11)] {
        let setup = Setup {
            replicas: Some(REPLICAS),
            controller,
            ..Setup::with_separate_stewards(1, 5)
        };
        let mut cluster = settled(setup, 0.0);
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + (seconds.end + 1) * SECOND);
        let deleted: Vec<_> = cluster
            .api()
            .deletions()
            .iter()
            .map(|deletion| (deletion.at - SETTLED) / SECOND)
            .collect();
        assert!(
            matches!(deleted[..], [after] if seconds.contains(&after)),
            "{controller:?}: {deleted:?}"
        );
        assert_eq!(cluster.api().serving("web"), REPLICAS, "{controller:?}");
    }
}

/// Kubernetes alone starts no second pod in the first five minutes either.
#[test]
fn pod_of_a_deployment_with_recreate_gets_no_twin() {
    let setup = Setup {
        replicas: Some(REPLICAS),
        controller: Controller::Recreate,
        ..Setup::with_separate_stewards(1, 5)
    };
    let mut cluster = settled(setup, 0.0);
    cluster.at(SETTLED, Fault::Crash(VICTIM));
    cluster.run(SETTLED + 90 * SECOND);
    assert_eq!(cluster.api().deletions().len(), 0);
    assert_eq!(cluster.api().serving("web"), REPLICAS - 1);
}

/// The reads that decide about a pod are slow or fail, while a steward fails and the host dies or only pauses.
#[test]
fn no_fault_makes_a_steward_touch_a_protected_pod() {
    seeds::each(48, |seed| {
        let mut rng = Rng::new(seed, 0x7072);
        let mut cluster = cluster(seed, *rng.pick(&CONTROLLERS));
        let pause = Fault::Pause(VICTIM, (500 + rng.below(8_000)) * MS);
        cluster.at(SETTLED, rng.pick(&[Fault::Crash(VICTIM), pause]).clone());
        for resource in [
            Resource::Namespaces,
            Resource::Claims,
            Resource::ReplicaSets,
            Resource::Deployments,
        ] {
            let effects = [
                Effect::Slow(Duration::from_millis(rng.below(1_500))),
                Effect::Hang,
                Effect::Fail,
                Effect::Answer(Outcome::Refused("403".into())),
                Effect::Answer(Outcome::Missing),
            ];
            if rng.chance(0.4) {
                let fault = ApiFault::new(resource, rng.pick(&effects).clone()).on(Verb::Read);
                cluster.at(SETTLED + rng.below(200) * MS, Fault::ApiFault(Box::new(fault)));
            }
        }
        cluster.at(SETTLED + (200 + rng.below(6_000)) * MS, Fault::EndApiFaults);
        let faults = [StewardFault::Kill, StewardFault::Stop(rng.below(5_000) * MS)];
        cluster.after_write(0, 1 + rng.below(20), *rng.pick(&faults));
        cluster.run(SETTLED + 15 * SECOND);
        assert!(cluster.api().node_writes("n0").taints > 0, "no remediation began");
    });
}
