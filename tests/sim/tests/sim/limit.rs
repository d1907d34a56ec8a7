//! The limit on requests: agents do not flood a slow API server, and a steward does not wait for a healthy one.

use std::ops::Range;
use std::time::Duration;

use detector_controller::double::{ApiFault, Effect, Resource};
use detector_core::limit::Limit;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::flood::{Flood, Load};
use detector_sim::scenario::{SETTLED, settled};

/// Writes in a second of 5,000 agents without probes, if the server keeps up.
const FULL_LOAD: u64 = 2_500;

/// Writes in a second that the slow server can handle.
const SLOW_CAPACITY: u64 = 400;

fn flood(longest_queue: Option<u64>) -> Flood {
    Flood {
        agents: 5_000,
        limit: Limit::AGENT,
        isolated: 1..170,
        capacity: 12_000,
        slow: (10..110, SLOW_CAPACITY),
        longest_queue,
        length: 180,
    }
}

fn seconds(loads: &[Load], time: Range<usize>) -> &[Load] {
    loads.get(time).expect("a part of the run")
}

fn rate(loads: &[Load], time: Range<usize>) -> u64 {
    let loads = seconds(loads, time);
    loads.iter().map(|load| load.requests).sum::<u64>() / loads.len() as u64
}

fn longest_queue_ms(loads: &[Load], time: Range<usize>) -> u64 {
    let queues = seconds(loads, time).iter().map(|load| load.queue);
    queues.max().unwrap_or(0) / MS
}

/// A kubelet gives up the renewal of its Lease after this time.
const KUBELET_TIMEOUT_MS: u64 = 10_000;

#[test]
fn load_of_5000_isolated_agents_falls_when_the_server_slows_down() {
    // A server with flow control refuses what it cannot handle, so the agents keep it about full.
    for (longest_queue, highest_rate) in [(None, SLOW_CAPACITY), (Some(2), SLOW_CAPACITY * 3 / 2)] {
        let loads = flood(longest_queue).run(1);
        let every_ten: Vec<_> = (0..18)
            .map(|tens| tens * 10..tens * 10 + 10)
            .map(|time| (rate(&loads, time.clone()), longest_queue_ms(&loads, time)))
            .collect();
        let story = format!("{longest_queue:?}: requests in a second, and queue in ms: {every_ten:?}");
        let is_full = |time| (FULL_LOAD * 9 / 10..FULL_LOAD * 11 / 10).contains(&rate(&loads, time));
        assert!(is_full(2..10), "a healthy server gets each write; {story}");
        assert!(rate(&loads, 20..110) < highest_rate, "{story}");
        assert!(
            longest_queue_ms(&loads, 90..110) < KUBELET_TIMEOUT_MS,
            "the server catches up while it is still slow; {story}"
        );
        assert!(
            longest_queue_ms(&loads, 120..180) < 500,
            "the server recovers; {story}"
        );
        assert!(is_full(160..170), "the agents recover; {story}");
        assert_eq!(rate(&loads, 171..180), 0, "{story}");
    }
}

/// The control for the test above, at a tenth of its size.
#[test]
fn agents_that_do_not_back_off_keep_the_server_overloaded() {
    let whole = flood(None);
    let control = Flood {
        agents: whole.agents / 10,
        limit: Limit {
            longest_pause: Duration::ZERO,
            pause_per_member: Duration::ZERO,
            ..whole.limit
        },
        capacity: whole.capacity / 10,
        slow: (whole.slow.0.clone(), SLOW_CAPACITY / 10),
        ..whole
    };
    assert!(longest_queue_ms(&control.run(1), 120..180) > KUBELET_TIMEOUT_MS);
}

/// The smallest cluster whose budget allows two dead nodes at once.
fn cluster(pods_per_node: usize) -> Cluster {
    let setup = Setup {
        replicas: Some(20 * pods_per_node),
        ..Setup::with_separate_stewards(1, 20)
    };
    settled(setup, 0.0)
}

#[test]
#[ignore = "required: .ci/run"]
fn no_call_for_dead_nodes_with_110_pods_waits_for_the_limit() {
    let mut cluster = cluster(110);
    for host in [3, 4] {
        cluster.at(SETTLED, Fault::Crash(host));
    }
    cluster.run(SETTLED + 2 * SECOND);
    let handed_over = cluster.api().pods().filter(|pod| pod.handover.is_some());
    assert_eq!(handed_over.count(), 220);
    assert_eq!(cluster.results().held_tries, []);
}

#[test]
fn failing_webhook_for_pods_holds_back_no_other_write() {
    let mut cluster = cluster(30);
    let fault = ApiFault::new(Resource::Pods, Effect::Fail);
    cluster.at(SETTLED, Fault::ApiFault(Box::new(fault)));
    cluster.at(SETTLED, Fault::Crash(3));
    cluster.at(SETTLED + 2 * SECOND, Fault::Crash(4));
    cluster.run(SETTLED + 5 * SECOND / 2);
    assert!(!cluster.api().node("n4").expect("a Node").taints.is_empty());
    assert_eq!(cluster.api().endpoints("web").1, 0);
    let held = &cluster.results().held_tries;
    assert!(
        !held.is_empty() && held.iter().all(|resource| *resource == Resource::Pods),
        "{held:?}"
    );
}
