//! Tests of the order and the number of the requests for a node's pods.

use super::webhooks::{add_backend, add_webhook};
use super::world::{RemediationHarness, START, kind, ms, uid};
use crate::double::{ApiFault, Effect, Resource, Verb};
use crate::model::api::{ApiEvent, Command};
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::objects::webhook::Phase;
use detector_k8s::read::Read;

/// Beside its two pods of `shop`, `n0` has one in each of these namespaces, behind a Service that has another pod.
fn cluster(namespaces: &[impl AsRef<str>], move_after: u64, stewards: usize) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.move_after = ms(move_after);
    harness.set_deployment();
    for name in namespaces.iter().map(AsRef::as_ref) {
        harness.add_workload(name, "n0", 1);
        harness.add_slice(name, name, &[&format!("n0-{name}-0"), "n1-web-a"]);
    }
    for _ in 0..stewards {
        harness.add_steward();
    }
    harness
}

fn full(move_after: u64, stewards: usize) -> RemediationHarness {
    let teams = Vec::from_iter((0..20).map(|team| format!("team-{team}")));
    cluster(&teams, move_after, stewards)
}

/// The tries after the death of a node, each with its time in ms from the verdict.
struct Tries(Vec<(u128, Call)>);

impl Tries {
    fn of_death(harness: &mut RemediationHarness, within: u64) -> Self {
        harness.run(ms(100));
        harness.tries.clear();
        harness.kill_node("n0");
        let verdict = harness.now - START;
        harness.run(ms(within));
        let tries = harness.tries.iter();
        Self(
            tries
                .map(|(at, _, call)| (at.saturating_sub(verdict).as_millis(), call.clone()))
                .collect(),
        )
    }

    fn times(&self, selects: impl Fn(&Call) -> bool) -> Vec<u128> {
        let selected = self.0.iter().filter(|(_, call)| selects(call));
        selected.map(|(at, _)| *at).collect()
    }

    /// The times of the writes of this kind to the objects whose names have this part.
    fn writes(&self, wanted: &str, name: &str) -> Vec<u128> {
        self.times(|call| kind(call) == Some(wanted) && call.object_name().contains(name))
    }

    fn owners(&self) -> Vec<u128> {
        self.times(|call| {
            matches!(
                call,
                Call::Read(Read::ReplicaSet { .. } | Read::Deployment { .. })
            )
        })
    }
}

fn add_fault(harness: &mut RemediationHarness, resource: Resource, effect: Effect, namespace: &str) {
    harness
        .api
        .faults
        .add(ApiFault::new(resource, effect).in_namespace(namespace));
}

/// A webhook for updates of pods has one backend on `n0`, and one on `n1`.
fn add_injector(harness: &mut RemediationHarness) {
    for node in ["n0", "n1"] {
        harness.add_workload("tools", node, 1);
        add_backend(harness, node);
    }
    add_webhook(harness, Phase::Validating, "UPDATE", "Fail");
}

#[test]
fn pods_are_marked_while_no_owner_can_be_read() {
    let mut harness = cluster(&["blog"], 1_000, 1);
    let hang = ApiFault::new(Resource::ReplicaSets, Effect::Hang);
    harness.api.faults.add(hang.on(Verb::Read));
    let tries = Tries::of_death(&mut harness, 900);
    assert!(matches!(tries.writes("mark", "")[..], [..20, ..20, ..20]));
    assert_eq!(harness.count("hand over"), 0);
}

#[test]
fn handover_waits_only_for_its_own_mark_and_briefly_for_one_that_hangs() {
    let mut harness = cluster(&["slow", "stuck"], 0, 1);
    add_fault(&mut harness, Resource::PodStatus, Effect::Slow(ms(200)), "slow");
    add_fault(&mut harness, Resource::PodStatus, Effect::Hang, "stuck");
    let tries = Tries::of_death(&mut harness, 900);
    let times = ["web-a", "slow", "stuck"].map(|pod| tries.writes("hand over", pod)[0]);
    assert!(matches!(times, [..30, 200..230, 500..540]), "{times:?}");
}

#[test]
fn last_endpoint_of_a_service_is_handed_over_without_a_mark() {
    let mut harness = cluster(&["single"], 0, 1);
    harness.add_slice("single", "single", &["n0-single-0"]);
    let tries = Tries::of_death(&mut harness, 900);
    assert!(matches!(tries.writes("hand over", "single")[..], [..30]));
    assert_eq!(
        tries.writes("mark", "single"),
        [],
        "it keeps its endpoint until the confirmation"
    );
}

#[test]
fn patch_follows_the_marks_of_both_pods_in_its_slice() {
    let mut harness = cluster(&["blog"], 1_000, 1);
    add_fault(&mut harness, Resource::PodStatus, Effect::Slow(ms(100)), "shop");
    let tries = Tries::of_death(&mut harness, 800);
    let patches = ["blog", "web-n0"].map(|slice| tries.writes("slice", slice)[0]);
    assert!(matches!(patches, [10..30, 100..130]), "{patches:?}");
}

#[test]
fn full_node_gets_its_marks_then_its_patches_and_then_the_reads_of_owners() {
    let mut harness = full(1_000, 1);
    add_fault(&mut harness, Resource::PodStatus, Effect::Slow(ms(100)), "team-7");
    let tries = Tries::of_death(&mut harness, 800);
    assert!(matches!(tries.writes("mark", "")[..], [.., ..20]));
    let patches = ["team-8", "team-7"].map(|slice| tries.writes("slice", slice)[0]);
    assert!(matches!(patches, [10..30, 100..130]), "{patches:?}");
    assert!(tries.owners().iter().all(|at| (patches[1]..140).contains(at)));
    assert_eq!(tries.owners().len(), 42);
}

#[test]
fn writes_that_hang_delay_the_patches_and_the_owners_only_briefly() {
    let mut harness = full(1_000, 1);
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::PodStatus, Effect::Hang));
    add_fault(&mut harness, Resource::Slices, Effect::Hang, "shop");
    add_injector(&mut harness);
    let tries = Tries::of_death(&mut harness, 900);
    let [webhook, other] = ["injector", "team"].map(|slice| tries.writes("slice", slice)[0]);
    let times = [webhook, other, tries.owners()[0]];
    assert!(matches!(times, [..20, 600..620, 360..390]), "{times:?}");
    assert_eq!(harness.count("hand over"), 23);
}

#[test]
fn patch_gives_kubernetes_time_to_see_a_mark_that_took_long() {
    let mut harness = full(5_000, 1);
    // No try is repeated, and the answers keep coming.
    harness.stewards[0].latency.note(ms(1_000), harness.now);
    for (team, time) in [("team-3", 400), ("team-4", 1_000), ("team-5", 1_500)] {
        add_fault(&mut harness, Resource::PodStatus, Effect::Slow(ms(time)), team);
    }
    let tries = Tries::of_death(&mut harness, 4_000);
    let patches = ["team-3", "team-4", "team-5"].map(|slice| tries.writes("slice", slice)[0]);
    assert!(
        matches!(patches, [400..440, 1_400..1_450, 2_900..2_950]),
        "{patches:?}"
    );
}

#[test]
fn pod_without_endpoints_gets_one_mark_after_its_handover() {
    let mut harness = cluster(&["blog"], 1_000, 1);
    harness.add_workload("worker", "n0", 1);
    let tries = Tries::of_death(&mut harness, 5_000);
    let (handovers, marks) = (
        tries.writes("hand over", "worker"),
        tries.writes("mark", "worker"),
    );
    assert!(
        matches!((&handovers[..], &marks[..]), ([..900], [1_000..1_100])),
        "{marks:?}"
    );
    assert!(harness.api.pods[&uid("n0-worker-0")].containers_marked);
}

#[test]
fn second_marks_follow_the_last_handover() {
    let mut harness = cluster(&["slow"], 1_000, 1);
    add_fault(&mut harness, Resource::Pods, Effect::Slow(ms(280)), "slow");
    let marks = Tries::of_death(&mut harness, 2_000).writes("mark", "web-a");
    assert!(matches!(marks[..], [..20, 1_140..1_200]), "{marks:?}");
}

#[test]
fn pods_that_others_need_are_handed_over_first() {
    let mut harness = full(1_000, 1);
    for (team, priority) in [(3, 10), (5, 1_000), (9, -5)] {
        harness
            .api
            .pods
            .get_mut(&uid(&format!("n0-team-{team}-0")))
            .unwrap()
            .priority = priority;
    }
    harness.add_slice("team-8", "team-8", &["n0-team-8-0"]);
    add_injector(&mut harness);
    let tries = Tries::of_death(&mut harness, 1_000);
    let handovers = tries.0.iter().filter(|(_, call)| kind(call) == Some("hand over"));
    let order = Vec::from_iter(handovers.filter_map(|(_, call)| Some(call.pod()?.namespace.as_str())));
    assert_eq!(order[..4], ["tools", "team-8", "team-5", "team-3"]);
    assert_eq!(order.last(), Some(&"team-9"));
}

#[test]
fn owners_of_a_dead_node_are_read_again_after_ten_seconds_by_one_steward_at_a_time() {
    let mut harness = full(1_000, 3);
    let owners = Tries::of_death(&mut harness, 20_000).owners();
    let count = |from, to| owners.iter().filter(|at| (from..to).contains(*at)).count();
    assert_eq!(
        [count(0, 1_000), count(1_000, 10_000), count(10_000, 20_000)],
        [42, 0, 42]
    );
}

#[test]
fn inputs_about_a_full_node_share_their_steps() {
    let mut harness = full(1_000, 1);
    Tries::of_death(&mut harness, 500);
    let (now, slices) = (harness.now, harness.api.slices.clone());
    let steward = &mut harness.stewards[0].remediator;
    steward.handle_timeout(now);
    // Kubernetes has undone all patches.
    for mut slice in slices
        .into_values()
        .filter(|slice| slice.name.starts_with("team"))
    {
        slice
            .endpoints
            .iter_mut()
            .flatten()
            .for_each(|endpoint| endpoint.ready = true);
        steward.handle_api(ApiEvent::Slice(slice), now);
    }
    assert!(steward.poll_command().is_none());
    assert!(steward.poll_timeout() < now + ms(2));
    steward.handle_timeout(steward.poll_timeout());
    let commands = std::iter::from_fn(|| steward.poll_command());
    assert_eq!(
        commands
            .filter(|command| matches!(command, Command::Call(_)))
            .count(),
        20
    );
}
