//! Tests of the writer with a server that answers, fails or stays silent.

use std::time::Duration;

use super::*;
use crate::kube::fake_api::{FakeApiServer, Scenario};
use detector_controller::api::{Precondition, RequestId, RequiredVerdict};
use detector_controller::{Config, Remediator, Settings};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeEvent;
use detector_core::limit::{Limit, Priority};
use detector_core::mode::Mode;
use detector_core::profile::{Profile, WRITE_TIMEOUT};
use detector_core::time::Instant;
use detector_core::verdict::{Causes, Evidence, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::{Pod, PodRef};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;

const SUBJECT: MemberId = MemberId(7);
const BOOT: BootId = BootId(1);
/// The request of [`mark`].
const MARK: &str = "PATCH /api/v1/namespaces/d/pods/p/status";
/// The request that opens a connection.
const PING: &str = "GET /version";

fn changed(verdict: Verdict) -> JudgeEvent {
    JudgeEvent::Changed {
        subject: SUBJECT,
        boot: BOOT,
        incident: None,
        verdict,
        causes: Causes::NONE,
        lasting: Causes::NONE,
        evidence: Evidence::default(),
        heard_by: None,
        reports: Vec::new(),
        farewell: None,
        longest_silence: Duration::ZERO,
        at: Instant(1),
    }
}

fn mark(not_after: Instant) -> Request {
    Request {
        id: RequestId(3),
        incident: IncidentId(1),
        precondition: Some(Precondition {
            subject: SUBJECT,
            boot: BOOT,
            required: RequiredVerdict::Dead,
            not_after,
        }),
        undoes: false,
        call: Call::Mark {
            pod: PodRef {
                namespace: "d".into(),
                name: "p".into(),
                uid: "u".into(),
            },
            at_ms: 0,
            ready_in: None,
            with_containers: false,
        },
    }
}

fn delete(may_be_late: bool) -> Request {
    let call = Call::Delete {
        pod: PodRef::default(),
        resource_version: "1".into(),
        has_no_grace: false,
        may_be_late,
    };
    Request {
        call,
        ..mark(Instant::NEVER)
    }
}

fn read_of_ledger(id: RequestId) -> Request {
    Request {
        id,
        precondition: None,
        call: Call::Read(Read::Ledger),
        ..mark(Instant::NEVER)
    }
}

struct Bench {
    double: FakeApiServer,
    remediator: Remediator,
    writer: Arc<Writer>,
    answers: mpsc::Receiver<ApiEvent>,
}

async fn bench(scenarios: Vec<Scenario>) -> Bench {
    bench_with(FakeApiServer::start(scenarios).await)
}

fn bench_with(double: FakeApiServer) -> Bench {
    let config = Config {
        own: MemberId(1),
        own_node: "n".into(),
        profile: Profile::LAN,
        settings: Settings {
            mode: Mode::Enforce,
            ..Settings::default()
        },
        seed: 1,
    };
    let mut remediator = Remediator::new(config, clock::wall());
    remediator.handle_judge_event(&changed(Verdict::Dead), clock::now());
    remediator.handle_api(ApiEvent::Paused(None), clock::now());
    let (sender, answers) = mpsc::channel(8);
    let writer = Writer::new(
        Arc::clone(&double.servers),
        remediator.verdicts().clone(),
        "i".into(),
        Scope::default(),
        sender,
    );
    Bench {
        double,
        remediator,
        writer,
        answers,
    }
}

impl Bench {
    async fn outcome(&mut self, request: Request) -> (u32, Outcome) {
        self.writer.execute(request);
        self.next_outcome().await
    }

    async fn await_requests(&self, count: usize) {
        self.double.await_requests(count).await;
    }

    /// Number of marks that have arrived. Pings accompany those that take long.
    fn marks(&self) -> usize {
        self.double
            .requests()
            .iter()
            .filter(|request| *request == MARK)
            .count()
    }

    async fn next_outcome(&mut self) -> (u32, Outcome) {
        match self.answers.recv().await.unwrap() {
            ApiEvent::Answered { tries, outcome, .. } => (tries, outcome),
            other => panic!("{other:?}"),
        }
    }
}

fn ok() -> Scenario {
    Scenario::Answer(200, "{\"metadata\":{\"resourceVersion\":\"9\"}}".into())
}

fn done() -> Outcome {
    Outcome::Done(Answer::Pod(Box::new(Pod {
        resource_version: "9".into(),
        ..Pod::default()
    })))
}

#[tokio::test]
async fn answered_call_needs_one_try() {
    let mut bench = bench(vec![ok()]).await;
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (1, done()));
    assert_eq!(bench.double.requests(), [MARK]);
}

#[tokio::test]
async fn call_is_tried_again_on_new_connection_after_timeout() {
    let mut bench = bench(vec![Scenario::Silence, ok()]).await;
    let begin = clock::now();
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (2, done()));
    let took = clock::now() - begin;
    assert!(took >= WRITE_TIMEOUT && took < WRITE_TIMEOUT * 4, "{took:?}");
    assert_eq!(bench.double.requests(), [MARK, PING, MARK]);
    // The first try cannot arrive late, as its connection is closed.
    for _ in 0..200 {
        if bench.double.seen.lock().unwrap().abandoned == 1 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the silent connection is still open");
}

#[tokio::test]
async fn busy_server_gets_the_next_try_after_the_time_it_asks_for() {
    let mut bench = bench(vec![Scenario::Header(429, "retry-after: 1"), ok()]).await;
    let begin = clock::now();
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (2, done()));
    assert!(clock::now() - begin >= Duration::from_secs(1));
    // The connection works, so it stays, and needs no ping.
    assert_eq!(bench.double.requests(), [MARK, MARK]);
    assert_eq!(bench.double.seen.lock().unwrap().connections, 1);
}

#[tokio::test]
#[ignore = "required: .ci/run"]
async fn slow_server_answers_a_read_and_a_mark_at_last_but_no_delete() {
    let slow = Scenario::Late(
        WRITE_TIMEOUT * 3,
        200,
        "{\"metadata\":{\"resourceVersion\":\"9\"}}".into(),
    );
    let mut bench = bench(vec![slow]).await;
    let read = Request {
        precondition: None,
        call: Call::Read(Read::Ledger),
        ..mark(Instant::NEVER)
    };
    // The ping after the first try shows the latency, and the time limits follow it.
    let (tries, outcome) = bench.outcome(read).await;
    assert!(
        tries == 2 && matches!(outcome, Outcome::Done(_)),
        "{tries} {outcome:?}"
    );
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (1, done()));
    let precondition = mark(clock::now() + WRITE_TIMEOUT * 5).precondition;
    let (_, outcome) = bench
        .outcome(Request {
            precondition,
            ..delete(false)
        })
        .await;
    assert_eq!(outcome, Outcome::Stale);
    assert_eq!(
        bench.outcome(delete(true)).await,
        (1, Outcome::Done(Answer::Nothing))
    );
}

#[tokio::test]
async fn slow_answer_gives_more_time_to_the_tries_that_already_run() {
    let late = |time| Scenario::Late(time, 404, String::new());
    let mut bench = bench(vec![late(WRITE_TIMEOUT * 3 / 5), late(WRITE_TIMEOUT * 6 / 5)]).await;
    for id in [RequestId(1), RequestId(2)] {
        bench.writer.execute(read_of_ledger(id));
    }
    for _ in 0..2 {
        assert_eq!(bench.next_outcome().await, (1, Outcome::Missing));
    }
}

#[tokio::test]
async fn slow_answer_gives_no_more_time_to_a_second_try() {
    let late = |time| Scenario::Late(time, 404, String::new());
    let failure = Scenario::Answer(500, String::new());
    let mut bench = bench(vec![
        failure,
        late(WRITE_TIMEOUT * 3),
        late(WRITE_TIMEOUT * 3 / 5),
    ])
    .await;
    bench.writer.execute(read_of_ledger(RequestId(1)));
    bench.await_requests(2).await;
    assert_eq!(
        bench.outcome(read_of_ledger(RequestId(2))).await,
        (1, Outcome::Missing)
    );
    assert_eq!(bench.next_outcome().await, (3, Outcome::Missing));
}

#[tokio::test]
async fn slow_handshake_is_not_part_of_a_try() {
    let handshake = WRITE_TIMEOUT + Duration::from_millis(100);
    let mut bench = bench_with(FakeApiServer::start_slow(handshake, vec![ok()]).await);
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (2, done()));
}

#[tokio::test]
async fn verdict_is_checked_before_every_try() {
    let mut bench = bench(vec![Scenario::Silence]).await;
    bench.writer.execute(mark(Instant::NEVER));
    bench.await_requests(1).await;
    bench
        .remediator
        .handle_judge_event(&changed(Verdict::Alive), clock::now());
    assert_eq!(bench.next_outcome().await, (1, Outcome::Stale));
    assert_eq!(bench.marks(), 1);
    // The verdict is also checked before the first try.
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (0, Outcome::Stale));
    assert_eq!(bench.marks(), 1);
}

#[tokio::test]
async fn verdict_is_checked_after_a_connection_was_opened() {
    let slow = Scenario::Late(Duration::from_secs(1), 200, String::new());
    let mut bench = bench(vec![Scenario::Close, slow]).await;
    bench.writer.execute(mark(Instant::NEVER));
    bench.await_requests(2).await;
    bench
        .remediator
        .handle_judge_event(&changed(Verdict::Alive), clock::now());
    assert_eq!(bench.next_outcome().await, (1, Outcome::Stale));
    assert_eq!(bench.double.requests(), [MARK, PING]);
}

#[tokio::test]
async fn no_try_starts_after_the_time_limit() {
    let mut bench = bench(vec![Scenario::Silence]).await;
    let time_limit = clock::now() + Duration::from_millis(250);
    assert_eq!(bench.outcome(mark(time_limit)).await, (1, Outcome::Stale));
    assert_eq!(bench.marks(), 1);
}

#[tokio::test]
async fn call_fails_after_six_tries() {
    let mut bench = bench(vec![
        Scenario::Close,
        Scenario::Answer(503, "{\"message\":\"etcd\"}".into()),
    ])
    .await;
    let (tries, outcome) = bench.outcome(mark(Instant::NEVER)).await;
    assert_eq!((tries, outcome), (6, Outcome::GaveUp("503 etcd".into())));
    assert_eq!(bench.marks(), 6);
}

#[tokio::test]
async fn call_is_not_tried_again_after_a_final_answer() {
    for (code, wanted) in [(404, Outcome::Missing), (409, Outcome::Conflict)] {
        let mut bench = bench(vec![Scenario::Answer(code, String::new())]).await;
        assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (1, wanted));
        assert_eq!(bench.double.requests().len(), 1);
    }
}

#[tokio::test]
async fn cancelled_call_ends_at_once() {
    let mut bench = bench(vec![Scenario::Silence]).await;
    bench.writer.execute(mark(Instant::NEVER));
    bench.await_requests(1).await;
    bench.writer.cancel(RequestId(3));
    assert_eq!(bench.next_outcome().await, (1, Outcome::Stale));
}

#[tokio::test]
async fn long_try_ends_with_its_verdict() {
    let mut bench = bench(vec![Scenario::Silence, ok()]).await;
    bench.writer.execute(delete(true));
    bench.await_requests(1).await;
    let begin = clock::now();
    bench
        .remediator
        .handle_judge_event(&changed(Verdict::Alive), begin);
    assert_eq!(bench.next_outcome().await, (1, Outcome::Stale));
    assert!(clock::now() - begin < detector_core::profile::LONGEST_TRY / 2);
}

#[tokio::test]
async fn slow_webhook_replaces_no_connection() {
    let mut bench = bench(vec![Scenario::Silence, ok()]).await;
    let renewed = bench.double.servers.pick(0).renewed();
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (2, done()));
    assert_eq!(*renewed.borrow(), 0, "the server has answered a ping");
}

#[tokio::test]
async fn silent_server_loses_its_connections() {
    let mut bench = bench(vec![Scenario::Silence, Scenario::Silence, ok()]).await;
    let renewed = bench.double.servers.pick(0).renewed();
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (2, done()));
    assert_eq!(*renewed.borrow(), 1);
}

#[tokio::test]
async fn hanging_namespace_delays_no_other() {
    let bench = bench(vec![Scenario::Silence]).await;
    let mark_in = |namespace: &str, id| {
        let mut request = mark(Instant::NEVER);
        request.id = RequestId(id);
        if let Call::Mark { pod, .. } = &mut request.call {
            pod.namespace = namespace.into();
        }
        request
    };
    for id in 0..100 {
        bench.writer.execute(mark_in("slow", id));
    }
    bench.writer.execute(mark_in("d", 100));
    while !bench.double.requests().iter().any(|request| request == MARK) {
        assert!(
            bench.answers.is_empty(),
            "it has waited for a call of the slow namespace"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn pause_stops_the_retries_of_a_write_without_a_precondition_but_no_read() {
    let mut bench = bench(vec![Scenario::Header(503, "retry-after: 1"), ok()]).await;
    let unguarded = |call| Request {
        precondition: None,
        call,
        ..mark(Instant::NEVER)
    };
    bench.writer.execute(unguarded(Call::Force {
        pod: PodRef::default(),
        resource_version: "1".into(),
    }));
    bench.await_requests(1).await;
    let paused = ApiEvent::Paused(Some("true".into()));
    bench.remediator.handle_api(paused, clock::now());
    assert_eq!(bench.next_outcome().await, (1, Outcome::Stale));
    let (_, outcome) = bench.outcome(unguarded(Call::Read(Read::Ledger))).await;
    assert!(matches!(outcome, Outcome::Done(_)), "{outcome:?}");
}

/// A bench whose limit has one place.
async fn narrow_bench() -> Bench {
    let limit = Limit {
        in_flight: 1,
        reserved: 0,
        ..Limit::STEWARD
    };
    bench_with(FakeApiServer::start_with_limit(limit, vec![ok()]).await)
}

#[tokio::test]
async fn verdict_pause_and_time_limit_are_checked_after_the_wait_for_the_limit() {
    const WAIT: Duration = Duration::from_millis(100);
    let changes: [fn(&mut Remediator); 3] = [
        |remediator| remediator.handle_judge_event(&changed(Verdict::Alive), clock::now()),
        |remediator| remediator.handle_api(ApiEvent::Paused(Some("true".into())), clock::now()),
        |_| {},
    ];
    for (change, time_limit) in changes.into_iter().zip([WAIT * 100, WAIT * 100, WAIT / 2]) {
        let mut bench = narrow_bench().await;
        let place = bench.double.servers.pick(0).ping_turn(Priority::Normal).await;
        bench.writer.execute(mark(clock::now() + time_limit));
        tokio::time::sleep(WAIT).await;
        change(&mut bench.remediator);
        drop(place);
        assert_eq!(bench.next_outcome().await, (0, Outcome::Stale));
        assert_eq!(bench.marks(), 0);
    }
}

#[tokio::test]
async fn wait_for_the_limit_is_not_part_of_a_try() {
    let mut bench = narrow_bench().await;
    let server = bench.double.servers.pick(0);
    let place = server.ping_turn(Priority::Normal).await;
    bench.writer.execute(mark(Instant::NEVER));
    tokio::time::sleep(WRITE_TIMEOUT * 2).await;
    assert_eq!(bench.marks(), 0);
    drop(place);
    assert_eq!(bench.next_outcome().await, (1, done()));
    assert_eq!(*server.renewed().borrow(), 0);
}

#[tokio::test]
async fn long_list_is_read_in_pages() {
    let page = |next: &str| {
        Scenario::Answer(
            200,
            format!(r#"{{"metadata":{{"continue":"{next}"}},"items":[{{}}]}}"#),
        )
    };
    let mut bench = bench(vec![page("more"), page("")]).await;
    let list = Request {
        precondition: None,
        call: Call::Read(Read::pods_in("d")),
        ..mark(Instant::NEVER)
    };
    let (_, outcome) = bench.outcome(list).await;
    assert!(
        matches!(&outcome, Outcome::Done(Answer::Pods(pods)) if pods.len() == 2),
        "{outcome:?}"
    );
    let first = "GET /api/v1/namespaces/d/pods?limit=250";
    assert_eq!(
        bench.double.requests(),
        [first, &format!("{first}&continue=more")]
    );
}
