use super::*;

const SUBJECT: MemberId = MemberId(99);

fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 80))
}

/// A host with some pods, whose controls are on the hosts of the first two observers.
struct Host {
    network: PodNetwork,
    observers: Vec<MemberId>,
    now: Instant,
    answers_locally: bool,
    pings: Vec<(MemberId, PodPing)>,
}

impl Host {
    fn new(observers: u64, pods: &[u8]) -> Self {
        let mut host = Self {
            network: PodNetwork::default(),
            observers: (1..=observers).map(MemberId).collect(),
            now: Instant(1_000_000_000_000),
            answers_locally: true,
            pings: Vec::new(),
        };
        host.set_pods(pods, false);
        host
    }

    /// The same after each observer has reached the pods.
    fn healthy(observers: u64, pods: &[u8]) -> Self {
        let mut host = Self::new(observers, pods);
        assert_eq!(host.found_after(30, |_, _| PodAnswer::Pod), None);
        host
    }

    fn set_pods(&mut self, pods: &[u8], is_evacuated: bool) {
        let target = |pod: &u8| PingTarget {
            pod: address(*pod),
            controls: vec![(MemberId(1), address(101)), (MemberId(2), address(102))],
        };
        let pods = pods.iter().map(target).collect();
        self.network
            .set_targets(&PodTargets { pods, is_evacuated }, self.now);
    }

    /// Lets one second pass. Returns whether the pods are unreachable.
    fn tick(&mut self, answer: impl Fn(MemberId, SocketAddr) -> PodAnswer) -> bool {
        self.now = self.now + Duration::from_secs(1);
        let (network, now) = (&mut self.network, self.now);
        if let Some((observer, ping)) = network.next_ping(SUBJECT, &self.observers, now) {
            self.pings.push((observer, ping));
            if network.handle_result(
                observer,
                ping.pod,
                answer(observer, ping.pod),
                &self.observers,
                now,
            ) {
                let own = if self.answers_locally {
                    PodAnswer::Pod
                } else {
                    PodAnswer::Nobody
                };
                network.handle_own_result(ping.pod, own, self.observers.len(), now);
            }
        }
        network.silence(now).is_some()
    }

    fn found_after(
        &mut self,
        seconds: u32,
        answer: impl Fn(MemberId, SocketAddr) -> PodAnswer,
    ) -> Option<u32> {
        (1..=seconds).find(|_| self.tick(&answer))
    }

    fn over_after(
        &mut self,
        seconds: u32,
        answer: impl Fn(MemberId, SocketAddr) -> PodAnswer,
    ) -> Option<u32> {
        (1..=seconds).find(|_| !self.tick(&answer))
    }
}

const fn broken(_: MemberId, _: SocketAddr) -> PodAnswer {
    PodAnswer::OnlyControl
}

#[test]
fn broken_network_is_found_with_five_pings_and_ends_with_the_quorum() {
    for (observers, answers) in [(2, 1), (3, 2), (8, 4)] {
        for pods in [&[1, 2][..], &[1, 2, 3], &[1, 2, 3, 4, 5]] {
            let mut host = Host::healthy(observers, pods);
            assert_eq!(host.found_after(60, broken), Some(5), "{observers} {pods:?}");
            assert_eq!(host.over_after(60, broken), None);
            assert_eq!(host.over_after(60, |_, _| PodAnswer::Pod), Some(answers));
        }
    }
}

#[test]
fn each_condition_is_needed() {
    assert_eq!(
        Host::new(8, &[1, 2]).found_after(99, broken),
        None,
        "no observer has reached a pod"
    );
    let mut host = Host::healthy(8, &[1, 2]);
    host.set_pods(&[3, 4], false);
    assert_eq!(host.found_after(99, broken), None, "this pod has never answered");
    let policy = |_, _| PodAnswer::Nobody;
    assert_eq!(Host::healthy(8, &[1, 2]).found_after(99, policy), None);
    let mut host = Host::healthy(8, &[1, 2]);
    host.answers_locally = false;
    assert_eq!(host.found_after(99, broken), None, "the pods are overloaded");
}

#[test]
fn observers_that_never_reached_the_host_do_not_count() {
    let firewall = |observer: MemberId, _| {
        if observer.0 <= 2 {
            PodAnswer::Pod
        } else {
            PodAnswer::OnlyControl
        }
    };
    assert_eq!(Host::new(8, &[1, 2]).found_after(99, firewall), None);
    let mut host = Host::healthy(8, &[1, 2]);
    assert!(
        host.found_after(16, firewall).is_some(),
        "six of eight have lost their route"
    );
    assert_eq!(host.over_after(99, firewall), None);
}

#[test]
fn one_isolated_pod_and_a_minority_of_observers_prove_nothing() {
    for observers in [2, 3, 8] {
        let isolated = |_, pod| {
            if pod == address(2) {
                PodAnswer::Pod
            } else {
                PodAnswer::OnlyControl
            }
        };
        assert_eq!(
            Host::healthy(observers, &[1, 2, 3]).found_after(99, isolated),
            None
        );
        let half = |observer: MemberId, _| {
            if observer.0 * 2 > observers {
                PodAnswer::Pod
            } else {
                PodAnswer::OnlyControl
            }
        };
        assert_eq!(Host::healthy(observers, &[1, 2]).found_after(99, half), None);
    }
}

#[test]
fn policy_may_reach_the_host_of_the_control_four_seconds_later() {
    let mut host = Host::healthy(3, &[1, 2]);
    for _ in 0..3 {
        assert_eq!(host.found_after(4, broken), None);
        assert!(!host.tick(|_, _| PodAnswer::Nobody));
    }
}

#[test]
fn pod_that_never_answers_makes_room_for_another() {
    let mut host = Host::new(8, &[1, 2, 3, 4, 5]);
    let is_open = |pod| pod == address(4) || pod == address(5);
    let forbidden = |_, pod| {
        if is_open(pod) {
            PodAnswer::Pod
        } else {
            PodAnswer::Nobody
        }
    };
    assert_eq!(host.found_after(1_000, forbidden), None);
    let pings = host.pings.iter().filter(|(_, ping)| !is_open(ping.pod));
    assert_eq!(pings.count(), 3 * OBSERVERS);
    assert_eq!(host.found_after(60, broken), Some(5));
}

#[test]
fn control_is_never_on_the_host_that_pings() {
    let host = Host::healthy(8, &[1, 2]);
    assert_eq!(host.pings.len(), 30);
    for (observer, ping) in host.pings {
        let own = u8::try_from(observer.0 + 100).ok().map(address);
        assert!(ping.control.is_some() && ping.control != own);
    }
}

#[test]
fn host_without_pods_stays_sick_for_a_time_and_its_new_pods_count_at_once() {
    for restarts in [false, true] {
        let mut host = Host::healthy(8, &[1, 2]);
        assert!(host.found_after(60, broken).is_some());
        host.set_pods(&[], true);
        if restarts {
            host.network.handle_new_agent(host.now);
        }
        assert_eq!(host.over_after(999, broken), Some(if restarts { 1 } else { 600 }));
        host.now = host.now + SILENCE_VALID;
        host.set_pods(&[3, 4], false);
        assert_eq!(host.found_after(60, broken), Some(5));
    }
}

#[test]
fn new_steward_finds_the_cause_of_an_evacuation_again() {
    let mut host = Host::new(8, &[1, 2]);
    host.set_pods(&[1, 2], true);
    assert_eq!(host.found_after(60, broken), Some(5));
}

#[test]
fn single_pod_proves_nothing_and_a_late_policy_ends_the_sickness() {
    assert_eq!(Host::healthy(8, &[1]).found_after(99, broken), None);
    let mut host = Host::healthy(8, &[1, 2]);
    assert!(host.found_after(60, broken).is_some());
    assert_eq!(host.over_after(60, |_, _| PodAnswer::Nobody), Some(5));
}

#[test]
fn pod_that_has_dropped_one_ping_of_its_own_host_is_not_trusted() {
    let mut host = Host::healthy(3, &[1, 2]);
    assert_eq!(host.found_after(4, broken), None);
    host.answers_locally = false;
    assert!(!host.tick(broken));
    host.answers_locally = true;
    assert_eq!(host.found_after(250, broken), None);
}

#[test]
fn later_evacuation_does_not_make_silent_pods_count() {
    let mut host = Host::new(8, &[]);
    host.now = host.now + STARTING;
    host.set_pods(&[1, 2], true);
    assert_eq!(host.found_after(99, broken), None);
    let mut host = Host::new(8, &[]);
    host.set_pods(&[], true);
    host.now = host.now + DOUBTFUL_FOR;
    host.set_pods(&[1, 2], true);
    assert_eq!(host.found_after(99, broken), None);
}
