//! Tests of the limiter with a clock that the test moves.

use super::*;

const START: Instant = Instant(1_000_000_000_000);
const SECOND: Duration = Duration::from_secs(1);
const FAILED: End = End::Overloaded(None);

fn normal(name: &str) -> Flow {
    Flow::named(Priority::Normal, name)
}

fn urgent(name: &str) -> Flow {
    Flow::named(Priority::Urgent, name)
}

struct Bench {
    limiter: Limiter,
    now: Instant,
    random: u64,
}

impl Bench {
    fn new(limit: Limit) -> Self {
        Self {
            limiter: Limiter::new(limit),
            now: START,
            random: 0,
        }
    }

    fn enqueue(&mut self, flow: &Flow) -> Ticket {
        self.limiter.enqueue(flow.clone(), self.now).expect("room")
    }

    fn start_all(&mut self) -> Vec<Ticket> {
        std::iter::from_fn(|| self.limiter.poll_start(self.now)).collect()
    }

    fn start_next(&mut self) -> Ticket {
        self.now = self.now.max(self.limiter.poll_timeout());
        assert_ne!(self.now, Instant::NEVER, "no request can start");
        self.limiter.poll_start(self.now).expect("a request is due")
    }

    fn end(&mut self, ticket: Ticket, end: End) {
        self.limiter.handle_end(ticket, end, self.now, self.random);
    }

    /// Sends a request that ends after this time. Returns how long it has waited.
    fn send_taking(&mut self, flow: &Flow, takes: Duration, end: End) -> Duration {
        let (ticket, began) = (self.enqueue(flow), self.now);
        assert_eq!(self.start_next(), ticket);
        let waited = self.now - began;
        self.now = self.now + takes;
        self.end(ticket, end);
        waited
    }

    fn send(&mut self, flow: &Flow, end: End) -> Duration {
        self.send_taking(flow, Duration::ZERO, end)
    }
}

#[test]
fn requests_stay_within_burst_and_rate() {
    for limit in [Limit::AGENT, Limit::STEWARD] {
        let mut bench = Bench::new(limit);
        for sent in 1..=limit.burst + 20 * limit.per_second {
            bench.send(&urgent("a"), End::Answered);
            let expected = SECOND * sent.saturating_sub(limit.burst) / limit.per_second;
            assert_eq!(bench.now - START, expected, "request {sent}");
        }
    }
}

#[test]
fn urgent_request_waits_for_no_place_and_no_token_of_others() {
    for limit in [Limit::AGENT, Limit::STEWARD] {
        let mut bench = Bench::new(limit);
        for _ in 0..MAX_WAITING {
            bench.enqueue(&normal("hangs"));
        }
        assert_eq!(
            bench.start_all().len(),
            (limit.in_flight - limit.reserved) as usize
        );
        for _ in 0..limit.in_flight {
            bench.enqueue(&urgent("hangs"));
        }
        assert_eq!(bench.start_all().len(), limit.reserved as usize);
        assert_eq!(bench.limiter.poll_timeout(), Instant::NEVER);

        let mut bench = Bench::new(limit);
        let has_to_wait = (0..=limit.burst).any(|_| !bench.send(&normal("many"), End::Answered).is_zero());
        assert!(has_to_wait, "a burst has not used up the tokens");
        bench.enqueue(&normal("many"));
        for _ in 0..limit.reserved {
            assert_eq!(bench.send(&urgent("a"), End::Answered), Duration::ZERO);
        }
    }
}

#[test]
fn queue_is_bounded_and_keeps_room_for_urgent_requests() {
    let mut bench = Bench::new(Limit::AGENT);
    let tickets: Vec<Ticket> = (0..MAX_WAITING).map(|_| bench.enqueue(&normal("a"))).collect();
    assert_eq!(bench.limiter.enqueue(normal("b"), START), None);
    bench.enqueue(&urgent("a"));
    bench.end(*tickets.first().expect("a ticket"), End::Abandoned);
    bench.enqueue(&normal("b"));
}

#[test]
fn pause_grows_with_failures_and_slow_answers_and_shrinks_with_successes() {
    for (takes, end) in [(Duration::ZERO, FAILED), (SLOW * 2, End::Answered)] {
        let (mut bench, flow) = (Bench::new(Limit::AGENT), urgent("a"));
        let mut waits = |takes, end, count| -> Vec<u128> {
            let waits = (0..count).map(|_| bench.send_taking(&flow, takes, end));
            waits.map(|wait| wait.as_millis()).collect()
        };
        assert_eq!(waits(takes, end, 7), [0, 10, 40, 160, 640, 1_000, 1_000]);
        assert_eq!(
            waits(Duration::ZERO, End::Answered, 7),
            [1_000, 500, 250, 125, 62, 31, 0]
        );
    }
}

#[test]
fn only_an_overloaded_server_makes_many_agents_pause_longer() {
    for (members, end, seconds) in [
        (400, FAILED, 2),
        (5_000, FAILED, 25),
        (5_000, End::Unreachable, 2),
    ] {
        let (mut bench, flow) = (Bench::new(Limit::AGENT), urgent("a"));
        bench.limiter.set_members(members);
        for _ in 0..10 {
            bench.send(&flow, end);
        }
        assert_eq!(bench.limiter.pause(&flow), SECOND * seconds, "{members} {end:?}");
    }
}

#[test]
fn pauses_have_jitter() {
    for (end, shortest, longest) in [
        (FAILED, FIRST_PAUSE / 2, FIRST_PAUSE),
        (End::Overloaded(Some(SECOND * 4)), SECOND * 4, SECOND * 6),
    ] {
        // Each range of the jitter divides 2 s.
        let [least, most] = [0, 1_999_999_999].map(|random| {
            let mut bench = Bench::new(Limit::STEWARD);
            bench.random = random;
            bench.send(&normal("a"), end);
            bench.send(&normal("a"), end)
        });
        assert_eq!((least, most + Duration::from_nanos(1)), (shortest, longest));
    }
}

#[test]
fn retry_after_holds_its_flow_despite_a_success_and_no_other_flow() {
    let mut bench = Bench::new(Limit::STEWARD);
    let [refused, answered] = [(); 2].map(|()| bench.enqueue(&urgent("a")));
    bench.start_all();
    bench.end(refused, End::of_answer(429, Some(SECOND * 8)));
    bench.end(answered, End::Answered);
    assert_eq!(bench.send(&urgent("b"), End::Answered), Duration::ZERO);
    assert_eq!(bench.send(&urgent("a"), End::Answered), SECOND * 8);
}

#[test]
fn requests_that_fail_together_count_once_and_one_success_frees_a_steward() {
    let (mut bench, flow) = (Bench::new(Limit::STEWARD), normal("a"));
    let tickets = [(); 16].map(|()| bench.enqueue(&flow));
    bench.start_all();
    bench.now = bench.now + SECOND;
    for ticket in tickets {
        bench.end(ticket, FAILED);
    }
    assert_eq!(bench.limiter.pause(&flow), FIRST_PAUSE);
    for _ in 0..10 {
        bench.send(&flow, FAILED);
    }
    for _ in 0..16 {
        bench.enqueue(&flow);
    }
    let first = bench.start_next();
    assert_eq!(bench.start_all(), []);
    bench.end(first, End::Answered);
    assert_eq!(bench.start_all().len(), 15);
}

#[test]
fn failing_flows_share_a_small_part_of_the_limit() {
    let limit = Limit::STEWARD;
    let mut bench = Bench::new(limit);
    let flows: Vec<Flow> = (0..200).map(|number| normal(&number.to_string())).collect();
    let mut sent = 0;
    for flow in flows.iter().cycle() {
        if bench.now >= START + SECOND * 60 {
            break;
        }
        bench.send(flow, FAILED);
        sent += 1;
    }
    assert!(
        sent <= 200 + limit.burst / 4 + 60 * limit.failing_per_second,
        "{sent}"
    );

    // Now they hang.
    bench.now = bench.now + SECOND * 20;
    for flow in &flows {
        bench.enqueue(flow);
    }
    assert_eq!(bench.start_all().len(), 72);
    assert_eq!(bench.send(&normal("healthy"), End::Answered), Duration::ZERO);
}

#[test]
fn idle_flows_are_forgotten() {
    let mut bench = Bench::new(Limit::STEWARD);
    for name in ["a", "b", "c"] {
        bench.send(&normal(name), FAILED);
    }
    bench.now = bench.now + SECOND * 60;
    bench.send(&normal("a"), FAILED);
    assert_eq!(bench.limiter.pause(&normal("a")), FIRST_PAUSE);
    assert_eq!(bench.limiter.backoffs.len(), 1);
}

#[test]
fn refusal_of_the_content_is_no_overload() {
    for code in [200, 403, 404, 409, 422] {
        assert_eq!(End::of_answer(code, None), End::Answered);
    }
    for code in [429, 500, 504] {
        assert_eq!(End::of_answer(code, None), FAILED);
    }
}

#[test]
fn flow_selects_like_a_webhook() {
    for (path, selected) in [
        ("/version", "/version"),
        ("/api/v1/nodes/n/status?x=a/b", "/api/v1/nodes/*/status"),
        ("/api/v1/namespaces/d", "/api/v1/namespaces/*"),
        ("/api/v1/namespaces/d/pods", "/api/v1/namespaces/d/pods"),
        ("/api/v1/namespaces/d/pods/p", "/api/v1/namespaces/d/pods/*"),
        ("/apis/g/v1/drivers/x", "/apis/g/v1/drivers/*"),
        (
            "/apis/g/v1/namespaces/d/leases/x",
            "/apis/g/v1/namespaces/d/leases/*",
        ),
    ] {
        let flow = Flow::of(Priority::Normal, "s", "GET", path);
        assert_eq!(flow, normal(&format!("s GET {selected}")));
    }
}

#[test]
fn refused_eviction_delays_neither_the_ledger_nor_a_delete() {
    let mut bench = Bench::new(Limit::STEWARD);
    let eviction = Flow::of(
        Priority::Normal,
        "s",
        "POST",
        "/api/v1/namespaces/d/pods/p/eviction",
    );
    bench.send(&eviction, End::of_answer(429, Some(SECOND * 10)));
    bench.enqueue(&eviction);
    for (priority, method, path) in [
        (Priority::Urgent, "GET", "/api/v1/namespaces/d/configmaps/ledger"),
        (Priority::Normal, "DELETE", "/api/v1/namespaces/d/pods/p"),
    ] {
        let flow = Flow::of(priority, "s", method, path);
        assert_eq!(bench.send(&flow, End::Answered), Duration::ZERO);
    }
}
