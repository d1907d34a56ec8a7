//! A gap costs a healthy host nothing. If it is silent for less than the confirmation's wait, it loses no pod unless it flaps, and no
//! Service loses its last ready endpoint. After a longer gap, its pods serve again within a second. A silence that is shorter than
//! `move-after` moves no pod at all.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use detector_controller::double::{ApiFault, Effect, Resource, Verb};
use detector_core::message::GoodbyeReason;
use detector_core::message::refusal_list::RefusalScope;
use detector_core::profile::Profile;
use detector_core::time::nanos;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{OwnTaint, Pod, PodRef, TaintEffect, Tie};
use detector_sim::api::{Controller, Workload};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use detector_sim::members::name;
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, assert_keeps_pods, run_until_undone, settled};
use detector_sim::seeds;

/// Two of them can be in remediation at once.
const NODES: u32 = 20;

const A: u32 = 3;
const B: u32 = 4;
const C: u32 = 5;

/// The hosts that have gaps. The last one gets the first replacement, and may run a steward.
const VICTIMS: [u32; 4] = [A, B, C, 0];

/// A host that never has a gap.
const CLIENT: u32 = 9;

/// The workloads beside `web`, which has two pods on each host.
const WORKLOADS: [Workload; 10] = [
    on(&[A], "single", Controller::Deployment),
    on(&[A, A, A], "packed", Controller::Deployment),
    on(&[A, B], "pair", Controller::Deployment),
    on(&[A], "database", Controller::StatefulSet),
    on(&[A, B], "quorum", Controller::StatefulSet),
    on(&[B], "primary", Controller::CustomResource),
    on(&[A, C], "operated", Controller::CustomResource),
    on(&[B, C], "recreated", Controller::Recreate),
    on(&[B, C], "hurried", Controller::MovedEarly),
    on(&[A, C], "rollout", Controller::ReplicaSet),
];

/// Workloads whose clients would lose state with an endpoint.
const TIED: [Workload; 4] = [
    tied("calls", Controller::Deployment, Tie::Flows),
    tied("sessions", Controller::Deployment, Tie::Affinity),
    tied("ingress", Controller::Deployment, Tie::LocalAddress),
    tied("named", Controller::StatefulSet, Tie::Hostname),
];

const fn tied(name: &'static str, controller: Controller, tie: Tie) -> Workload {
    Workload {
        tie: Some(tie),
        ..on(&[A, B, CLIENT], name, controller)
    }
}

/// A workload with one pod for each of these hosts.
const fn on(hosts: &'static [u32], name: &'static str, controller: Controller) -> Workload {
    Workload {
        controller,
        hosts,
        ..Workload::new(name, hosts.len())
    }
}

fn cluster(seed: u64) -> Cluster {
    cluster_with(seed, 0, &[])
}

/// With an even seed, the stewards run on nodes.
fn cluster_with(seed: u64, move_after: u64, more: &[Workload]) -> Cluster {
    let setup = if seed.is_multiple_of(2) {
        Setup::new(seed, NODES)
    } else {
        Setup::with_separate_stewards(seed, NODES)
    };
    let setup = Setup {
        replicas: Some(2 * NODES as usize),
        move_after: Duration::from_nanos(move_after),
        other_workloads: [&WORKLOADS, more].concat(),
        ..setup
    };
    settled(setup, 0.0)
}

fn pods(cluster: &Cluster) -> Vec<PodRef> {
    cluster.api().pods().map(|pod| pod.id.clone()).collect()
}

fn handovers(cluster: &Cluster) -> usize {
    let writes = VICTIMS.map(|host| cluster.api().node_writes(&name(host)));
    writes.iter().map(|writes| writes.handed_over).sum()
}

/// The faults of a gap: the network loses the host, or its hypervisor stops it.
fn gap(host: u32, at: u64, length: u64, is_pause: bool) -> Vec<(u64, Fault)> {
    if is_pause {
        vec![(at, Fault::Pause(host, length))]
    } else {
        vec![
            (at, Fault::CutUplink(host, true)),
            (at + length, Fault::CutUplink(host, false)),
        ]
    }
}

fn schedule(cluster: &mut Cluster, faults: Vec<(u64, Fault)>) {
    for (at, fault) in faults {
        eprintln!("{} ms: {fault:?}", at / MS);
        cluster.at(at, fault);
    }
}

/// The property. Kubernetes alone notices no short gap, so each loss is our fault.
fn assert_nothing_is_lost(cluster: &Cluster, pods: &[PodRef]) {
    assert_keeps_pods(cluster, pods);
    for Workload { name, .. } in WORKLOADS {
        let ready: Vec<_> = cluster.api().ready_endpoints(name).collect();
        assert!(
            ready.iter().any(|endpoint| cluster.may_connect(CLIENT, endpoint)),
            "{name} has no endpoint at {} ms; ready, but refused: {ready:?}",
            cluster.world().now() / MS
        );
    }
}

/// No open connection ends, and no tied client loses its pod. A redraw would move only flows and sticky clients.
fn assert_all_can_be_undone(cluster: &Cluster) {
    let at = cluster.world().now() / MS;
    assert!(!cluster.ends_connections(CLIENT), "connections end at {at} ms");
    let refused = cluster.refused_by(CLIENT);
    for Workload {
        name, replicas, tie, ..
    } in TIED
    {
        let allowed = (tie < Some(Tie::Affinity)).then_some(&RefusalScope::Redraw);
        let ready = cluster.api().ready_endpoints(name);
        let untouched = ready.filter(|endpoint| {
            endpoint
                .addresses
                .iter()
                .all(|address| refused.get(address) <= allowed)
        });
        assert_eq!(
            untouched.count(),
            replicas,
            "{name} at {at} ms; refused: {refused:?}"
        );
    }
}

/// The agent of this host ends a moment before `at`, and the next one starts after `until`.
fn restart_of_agent(host: u32, at: u64, until: u64) -> Vec<(u64, Fault)> {
    let ttl = Duration::from_mins(2);
    vec![
        (
            at - 200 * MS,
            Fault::Goodbye(host, GoodbyeReason::Restart { ttl }),
        ),
        (at - 100 * MS, Fault::KillAgent(host)),
        (until + 100 * MS, Fault::StartAgent(host)),
    ]
}

/// Gaps of one to four hosts that begin at about `at`. Returns when the last one ends. The first is long enough for a
/// verdict.
fn random_gaps(cluster: &mut Cluster, rng: &mut Rng, at: u64) -> u64 {
    let wait = nanos(Profile::LAN.delete_after);
    let spread = *rng.pick(&[1, 40 * MS, 200 * MS, wait]);
    let count = *rng.pick(&[1, 2, 2, 3, 4]);
    let (mut shortest, mut end) = (400 * MS, at);
    let hosts = rng.choose(count, 4).into_iter();
    for victim in hosts.filter_map(|index| VICTIMS.get(index as usize)) {
        let (begin, length) = (at + rng.below(spread), shortest + rng.below(wait - shortest));
        schedule(cluster, gap(*victim, begin, length, rng.chance(0.4)));
        (shortest, end) = (100 * MS, end.max(begin + length));
    }
    end
}

/// One steward dies or stops after one of its next writes.
fn random_steward_fault(cluster: &mut Cluster, rng: &mut Rng) {
    let faults = [StewardFault::Kill, StewardFault::Stop(rng.below(3_000) * MS)];
    let (steward, nth, fault) = (*rng.pick(&[0, 0, 1]), 1 + rng.below(20), *rng.pick(&faults));
    eprintln!("steward {steward}: {fault:?} after write {nth}");
    cluster.after_write(steward, nth, fault);
}

/// Some writes are slow, late or lost for a while after `at`. A fault may hit a single pod, so that only a part of a
/// node's pods is handed over.
fn random_api_faults(cluster: &mut Cluster, rng: &mut Rng, at: u64) {
    use Resource::{ConfigMaps, Nodes, PodStatus, Pods, Slices};
    let mut faults = Vec::new();
    for _ in 0..=rng.below(2) {
        let time = Duration::from_millis(rng.below(1_500));
        let effects = [Effect::Slow(time), Effect::Late(time), Effect::Hang, Effect::Fail];
        let effect = rng.pick(&effects).clone();
        let fault = if rng.chance(0.3) {
            let pods = cluster.api().pods_of_node(&name(*rng.pick(&VICTIMS)));
            ApiFault::new(Pods, effect)
                .on(Verb::Update)
                .named(&rng.pick(&pods).name)
        } else {
            ApiFault::new(
                *rng.pick(&[ConfigMaps, Nodes, Slices, Slices, Pods, PodStatus, PodStatus]),
                effect,
            )
        };
        faults.push((at + rng.below(400) * MS, Fault::ApiFault(Box::new(fault))));
    }
    faults.push((at + (400 + rng.below(3_000)) * MS, Fault::EndApiFaults));
    schedule(cluster, faults);
}

/// Checks the property at each change, through four rounds of gaps and until all is undone. `trouble` adds other faults
/// to the round that begins at the given time.
fn check_short_gaps(seed_count: u64, trouble: impl Fn(&mut Cluster, &mut Rng, u64)) {
    let (runs, runs_with_handover) = (Cell::new(0), Cell::new(0));
    seeds::each(seed_count, |seed| {
        let mut rng = Rng::new(seed, 0x6761);
        let mut cluster = cluster(seed);
        let before = RefCell::new(pods(&cluster));
        let check = |cluster: &Cluster| {
            // The handed-over pods of a host that flaps may give way to their replacements.
            let flaps = |pod: &&Pod| pod.handover.as_ref().is_some_and(|handover| handover.flaps);
            let nodes = Vec::from_iter(cluster.api().pods().filter(flaps).map(|pod| &pod.node));
            let may_go = |pod: &Pod| pod.handover.is_some() && nodes.contains(&&pod.node);
            let mut before = before.borrow_mut();
            before.retain(|id| !cluster.api().pod(id).is_some_and(may_go));
            assert_nothing_is_lost(cluster, &before);
        };
        for _ in 0..4 {
            let at = cluster.world().now();
            let end = random_gaps(&mut cluster, &mut rng, at);
            trouble(&mut cluster, &mut rng, at);
            // The next round meets the marks, the replacements, or the return of the pods.
            let rest = *rng.pick(&[500 * MS, 3 * SECOND, 12 * SECOND, 20 * SECOND]);
            cluster.run_checked(end + 50 * MS + rng.below(rest), check);
            for steward in 0..3 {
                if cluster
                    .stewards()
                    .get(steward)
                    .is_some_and(|steward| steward.remediator.is_none())
                {
                    let now = cluster.world().now();
                    schedule(&mut cluster, vec![(now, Fault::StartSteward(steward))]);
                }
            }
        }
        // Each death doubles the time of the recovery, up to 512 s.
        let limit = cluster.world().now() + 560 * SECOND;
        run_until_undone(&mut cluster, limit, check);
        for Workload { name, replicas, .. } in WORKLOADS {
            assert_eq!(cluster.api().serving(name), replicas, "{name}");
        }
        assert!(cluster.results().dead_count() > 0, "no verdict");
        runs.set(runs.get() + 1);
        runs_with_handover.set(runs_with_handover.get() + usize::from(handovers(&cluster) > 0));
    });
    assert!(
        runs_with_handover.get() >= runs.get() * 3 / 4,
        "{runs_with_handover:?} of {runs:?} runs had a handover"
    );
}

#[test]
fn short_gaps_cost_nothing() {
    check_short_gaps(16, |_, _, _| {});
}

#[test]
fn short_gaps_cost_nothing_while_stewards_fail() {
    check_short_gaps(16, |cluster, rng, _| random_steward_fault(cluster, rng));
}

#[test]
#[ignore = "required: .ci/run"]
fn short_gaps_cost_nothing_while_writes_and_stewards_fail() {
    check_short_gaps(24, |cluster, rng, at| {
        random_api_faults(cluster, rng, at);
        if rng.chance(0.5) {
            random_steward_fault(cluster, rng);
        }
    });
}

/// The ReplicaSet deletes its surplus from the node with most of its pods. That is the healthy host.
#[test]
fn host_keeps_the_pods_that_were_not_handed_over() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed);
        let before = pods(&cluster);
        let packed = before
            .iter()
            .find(|pod| pod.namespace == "packed")
            .expect("a pod");
        let fault = ApiFault::new(Resource::Pods, Effect::Fail).named(&packed.name);
        cluster.at(SETTLED, Fault::ApiFault(Box::new(fault)));
        cluster.at(SETTLED + SECOND, Fault::EndApiFaults);
        schedule(&mut cluster, gap(A, SETTLED, 600 * MS, false));
        let check = |cluster: &Cluster| assert_nothing_is_lost(cluster, &before);
        cluster.run_checked(SETTLED + 600 * MS, check);
        let handed_over = cluster.api().pods().filter(|pod| pod.handover.is_some());
        assert_eq!(handed_over.filter(|pod| pod.id.namespace == "packed").count(), 2);
        run_until_undone(&mut cluster, SETTLED + 40 * SECOND, check);
    });
}

/// The lengths lie around the steps of a remediation: the confirmation, and the marks after 10 s.
#[test]
fn pods_serve_within_a_second_after_a_long_gap() {
    seeds::each(8, |seed| {
        let mut rng = Rng::new(seed, 0x6c6f);
        for shortest in [1_100, 3_000, 10_000, 20_000] {
            let mut cluster = cluster(seed);
            let at = SETTLED + rng.below(10 * SECOND);
            let end = at + (shortest + rng.below(300)) * MS;
            schedule(&mut cluster, gap(A, at, end - at, rng.chance(0.5)));
            cluster.run(end);
            assert!(handovers(&cluster) > 0, "no handover");
            cluster.run(end + 100 * MS);
            let mut verdicts = cluster.results().verdicts.iter();
            let heard = verdicts
                .find(|record| record.subject == A && record.at >= end && record.verdict != Verdict::Dead)
                .expect("the host is heard")
                .at;
            // Only pods that cannot be handed over may have been deleted.
            let kept: Vec<_> = cluster
                .api()
                .pods()
                .filter(|pod| pod.node == name(A) && !pod.terminating)
                .map(|pod| pod.id.clone())
                .collect();
            let deleted = cluster.api().deletions();
            assert!(
                deleted.iter().all(|deletion| deletion.pod.namespace == "rollout"),
                "{deleted:?}"
            );
            let check = |cluster: &Cluster| {
                for pod in &kept {
                    let mut ready = cluster.api().ready_endpoints(&pod.namespace);
                    assert!(
                        ready.any(|endpoint| endpoint.pod.as_ref() == Some(&pod.uid)
                            && cluster.may_connect(CLIENT, endpoint)),
                        "{pod} does not serve {} ms after its host was heard",
                        (cluster.world().now() - heard) / MS
                    );
                }
            };
            cluster.run(heard + SECOND);
            check(&cluster);
            run_until_undone(&mut cluster, end + 40 * SECOND, check);
        }
    });
}

/// The invariant of `move-after`, at each change and for random values, while agents restart, and stewards and writes
/// fail. The death at the end shows that the pods do move, and on time.
#[test]
#[ignore = "required: .ci/run"]
fn shorter_silence_moves_no_pod() {
    /// The stewards need up to this time to learn that a host is back.
    const NEWS: u64 = 200 * MS;
    seeds::each(32, |seed| {
        let mut rng = Rng::new(seed, 0x6d6f);
        let range = *rng.pick(&[SECOND, 3 * SECOND, 12 * SECOND, 59 * SECOND]);
        let move_after = 700 * MS + rng.below(range);
        eprintln!("move-after: {} ms", move_after / MS);
        let mut cluster = cluster_with(seed, move_after, &TIED);
        let before = pods(&cluster);
        let check = |cluster: &Cluster| {
            assert_keeps_pods(cluster, &before);
            assert_eq!(
                (handovers(cluster), cluster.api().pods().count()),
                (0, before.len())
            );
            // Kubernetes itself takes the endpoints of a node that it has lost.
            if move_after < 30 * SECOND {
                assert_nothing_is_lost(cluster, &before);
                assert_all_can_be_undone(cluster);
            }
        };
        for _ in 0..2 {
            let (at, longest) = (cluster.world().now() + 200 * MS, move_after - NEWS);
            let count = *rng.pick(&[1, 1, 2, 4]);
            for victim in VICTIMS.into_iter().take(count) {
                let length = longest - rng.below(longest / 3) * rng.below(2);
                schedule(&mut cluster, gap(victim, at, length, rng.chance(0.4)));
                if rng.chance(0.3) {
                    schedule(&mut cluster, restart_of_agent(victim, at, at + length));
                }
            }
            match rng.below(3) {
                0 => random_api_faults(&mut cluster, &mut rng, at),
                1 => cluster.at(at + rng.below(longest), Fault::KillSteward(0)),
                _ => {}
            }
            cluster.run_checked(at + move_after + move_after.max(3 * SECOND) + SECOND, check);
            let limit = cluster.world().now() + 20 * SECOND;
            run_until_undone(&mut cluster, limit, check);
        }
        assert!(cluster.results().dead_count() > 0, "no verdict");
        let died = cluster.world().now();
        cluster.at(died, Fault::Crash(A));
        cluster.run_checked(died + move_after - 10 * MS, check);
        cluster.run(died + move_after + 400 * MS);
        assert!(handovers(&cluster) > 0, "no handover");
    });
}

/// The descheduler would evict on a hard taint.
#[test]
fn clearly_shorter_silence_gets_no_hard_taint() {
    seeds::each(16, |seed| {
        let mut rng = Rng::new(seed, 0x736f);
        let move_after = *rng.pick(&[SECOND, SECOND, 3 * SECOND, 16 * SECOND]);
        let mut cluster = cluster_with(seed, move_after, &[]);
        let was_soft = Cell::new(false);
        let check = |cluster: &Cluster| {
            for node in cluster.api().nodes() {
                let effect = OwnTaint::Dead.effect_in(&node.taints);
                assert_ne!(effect, Some(TaintEffect::Hard), "{}", node.name);
                was_soft.set(was_soft.get() || effect.is_some());
            }
        };
        for _ in 0..2 {
            let (at, longest) = (cluster.world().now() + 200 * MS, move_after - 350 * MS);
            for victim in VICTIMS.into_iter().take(*rng.pick(&[1, 1, 2, 4])) {
                let length = longest - rng.below(longest / 3) * rng.below(2);
                schedule(&mut cluster, gap(victim, at, length, rng.chance(0.4)));
            }
            if rng.chance(0.3) {
                cluster.at(at + rng.below(longest), Fault::KillSteward(0));
            }
            cluster.run_checked(at + move_after + move_after.max(3 * SECOND) + SECOND, check);
            let limit = cluster.world().now() + 20 * SECOND;
            run_until_undone(&mut cluster, limit, check);
        }
        assert!(was_soft.get(), "no taint");
    });
}

/// The scheduler of the simulation checks that for each replacement. Here hosts die shortly after one another, and one of them may
/// be in the recovery from a pause.
#[test]
#[ignore = "required: .ci/run"]
fn no_replacement_can_reach_a_dead_node() {
    seeds::each(32, |seed| {
        let mut rng = Rng::new(seed, 0x6872);
        let move_after = *rng.pick(&[SECOND, SECOND, 3 * SECOND]);
        let mut cluster = cluster_with(seed, move_after, &[]);
        let length = 300 * MS + rng.below(2 * move_after);
        schedule(&mut cluster, gap(B, SETTLED, length, false));
        let died = SETTLED + length + rng.below(4 * SECOND);
        for victim in [A, B, C] {
            schedule(
                &mut cluster,
                vec![(died + rng.below(2 * move_after), Fault::Crash(victim))],
            );
        }
        if rng.chance(0.3) {
            cluster.at(died + rng.below(2 * move_after), Fault::KillSteward(0));
        }
        cluster.run(died + 3 * move_after + 10 * SECOND);
        for victim in [A, B, C] {
            assert!(
                cluster.api().node_writes(&name(victim)).handed_over > 0,
                "n{victim}"
            );
        }
    });
}

/// If its agent reaches the API server just before a gap, that gap gets no verdict and does not count. It writes only every 2 s.
#[test]
fn host_that_is_heard_now_and_then_loses_its_pods() {
    seeds::each(8, |seed| {
        let mut cluster = cluster_with(seed, seed * SECOND, &[]);
        let seconds = seed * 5 / 4 + 2;
        for second in 0..seconds * 2 {
            schedule(&mut cluster, gap(A, SETTLED + second * SECOND, 800 * MS, false));
        }
        cluster.run(SETTLED + seed * SECOND);
        assert_eq!(handovers(&cluster), 0);
        for second in seconds..=seconds * 2 {
            cluster.run(SETTLED + second * SECOND);
            let verdicts = cluster.results().with_verdict(Verdict::Dead);
            if verdicts.filter(|record| record.steward == 0).count() as u64 >= seconds {
                break;
            }
        }
        assert!(handovers(&cluster) > 0, "no handover");
    });
}
