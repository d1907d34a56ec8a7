//! Common parts of the scenarios: a settled cluster, and the time from a death to its verdicts.

use detector_core::verdict::Verdict;
use detector_k8s::objects::PodRef;

use crate::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use crate::rng::Rng;
use crate::seeds;
use crate::stats::Series;

/// From this time on, all members have heard each other, and the loss estimates cover their full two seconds.
pub const SETTLED: u64 = 6 * SECOND;

/// A cluster without faults, except for this packet loss in each direction.
#[must_use]
pub fn settled(setup: Setup, loss: f64) -> Cluster {
    let mut cluster = Cluster::new(setup);
    cluster.at(0, Fault::Loss(loss));
    cluster.run(SETTLED);
    cluster
}

/// Runs until this time, to show that a finished result stays. The quick tier ends one second after `is_done`
/// returns true.
pub fn run_until_done(cluster: &mut Cluster, until: u64, is_done: impl Fn(&Cluster) -> bool) {
    let mut end = until;
    if !seeds::is_whole() {
        while cluster.world().now() < until && !is_done(cluster) {
            let now = cluster.world().now();
            cluster.run(now + SECOND / 4);
        }
        end = until.min(cluster.world().now() + SECOND);
    }
    cluster.run(end);
}

/// Runs until no taint, mark, handover or deletion cost of ours is left, and calls `check` after each change.
///
/// # Panics
/// If something is left at `limit`.
pub fn run_until_undone(cluster: &mut Cluster, limit: u64, mut check: impl FnMut(&Cluster)) {
    loop {
        let (api, now) = (cluster.api(), cluster.world().now());
        let node = api.nodes().find(|node| !node.taints.is_empty());
        let pod = api
            .pods()
            .find(|pod| pod.marked || pod.handover.is_some() || pod.has_our_cost());
        if node.is_none() && pod.is_none() {
            return;
        }
        assert!(now < limit, "not undone at {} ms: {node:?}, {pod:?}", now / MS);
        cluster.run_checked(now + SECOND, &mut check);
    }
}

/// Panics if one of these pods was deleted, by a steward or by its controller.
#[track_caller]
pub fn assert_keeps_pods(cluster: &Cluster, pods: &[PodRef]) {
    for id in pods {
        let pod = cluster.api().pod(id);
        assert!(
            pod.is_some_and(|pod| !pod.terminating),
            "{id} of {:?} is lost at {} ms",
            pod.map(|pod| &pod.node),
            cluster.world().now() / MS
        );
    }
}

/// Repeats a scenario in which steward 0 fails right after one of its writes: after the first, then after the
/// second, and so on. The scenario also gets a text that describes the fault. It must have at least this number
/// of writes.
///
/// # Panics
/// If the scenario has fewer writes.
pub fn fail_after_each_write(
    writes: u64,
    create: impl Fn() -> Cluster,
    scenario: impl Fn(&mut Cluster, &str),
) {
    for fault in seeds::cases([
        StewardFault::Kill,
        StewardFault::Stop(3 * SECOND),
        StewardFault::Pause(3 * SECOND),
    ]) {
        for nth in 1.. {
            let mut cluster = create();
            cluster.after_write(0, nth, fault);
            scenario(&mut cluster, &format!("{fault:?} after write {nth}"));
            if cluster.has_pending_fault(0) {
                assert!(nth > writes, "the scenario has fewer than {nth} writes");
                break;
            }
        }
    }
}

/// Panics if any host was declared `Dead` or `Deaf`.
#[track_caller]
pub fn assert_none_dead_or_deaf(cluster: &Cluster) {
    assert_none_dead(cluster);
    let deaf = cluster.results().with_verdict(Verdict::Deaf).next();
    assert!(deaf.is_none(), "{deaf:?}");
}

/// Panics if any host was declared `Dead`. Hosts that receive nothing for long may be `Deaf`.
#[track_caller]
pub fn assert_none_dead(cluster: &Cluster) {
    let dead = cluster.results().with_verdict(Verdict::Dead).next();
    assert!(dead.is_none(), "{dead:?}");
}

/// Times from deaths to verdicts.
#[derive(Clone, Debug, Default)]
pub struct Deaths {
    /// Time until the first steward's `Dead`.
    pub first: Series,
    /// Time until the last steward's `Dead`.
    pub last: Series,
    /// Time from the first lost probe until the first steward's `Dead`.
    pub after_loss: Series,
    /// Number of deaths without a verdict after 0.4 s.
    pub missed: usize,
}

/// Turns hosts off at random times, one after the other, and starts each of them again.
#[must_use]
pub fn deaths(mut cluster: Cluster, seed: u64, kills: usize, nodes: u32) -> Deaths {
    let mut rng = Rng::new(seed, 0x6b69_6c6c);
    let mut deaths = Deaths::default();
    for _ in 0..kills {
        let victim = rng.below(u64::from(nodes)) as u32;
        let died = cluster.world().now() + rng.below(SECOND);
        cluster.at(died, Fault::Crash(victim));
        cluster.run(died + 400 * MS);
        let verdicts: Vec<u64> = (0..cluster.stewards().len())
            .filter_map(|steward| {
                let of_steward = cluster
                    .results()
                    .with_verdict(Verdict::Dead)
                    .filter(|record| record.steward == steward);
                of_steward
                    .filter(|record| record.subject == victim && record.at >= died)
                    .map(|record| record.at - died)
                    .next()
            })
            .collect();
        match (verdicts.iter().min(), verdicts.iter().max()) {
            (Some(first), Some(last)) => {
                deaths.first.push(*first);
                deaths.last.push(*last);
            }
            _ => deaths.missed += 1,
        }
        let first = cluster.results().first_dead(victim, died);
        if let Some(micros) = first.and_then(|record| record.evidence.first_loss_us) {
            deaths.after_loss.push(micros * 1_000);
        }
        let back = cluster.world().now() + MS;
        cluster.at(back, Fault::Boot(victim));
        for steward in 0..cluster.stewards().len() {
            if cluster.stewards()[steward].host == victim {
                cluster.at(back + 500 * MS, Fault::StartSteward(steward));
            }
        }
        cluster.run(back + 4 * SECOND);
    }
    deaths
}
