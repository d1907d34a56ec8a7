//! Tests of the writer with a server that answers, fails or stays silent.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use super::*;
use crate::kube::fake_api::{FakeApiServer, Scenario};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::profile::{Profile, WRITE_TIMEOUT};
use detector_core::remediation::api::objects::PodRef;
use detector_core::remediation::api::{Answer, Precondition, RequestId, RequiredVerdict};
use detector_core::remediation::{Config, Mode, Remediator, Settings};
use detector_core::time::Instant;
use detector_core::verdict::{Causes, Evidence, JudgeEvent, Verdict};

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
        guard: Some(Precondition {
            subject: SUBJECT,
            boot: BOOT,
            standing: RequiredVerdict::Dead,
            not_after,
        }),
        call: Call::Mark {
            pod: PodRef {
                namespace: "d".into(),
                name: "p".into(),
                uid: "u".into(),
            },
            at_ms: 0,
        },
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
    Outcome::Done(Answer::Version("9".into()))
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
async fn slow_server_answers_a_read_at_last_but_no_write() {
    let slow = Scenario::Late(
        WRITE_TIMEOUT * 3,
        200,
        "{\"metadata\":{\"resourceVersion\":\"9\"}}".into(),
    );
    let mut bench = bench(vec![slow]).await;
    let read = Request {
        guard: None,
        call: Call::ReadLedger,
        ..mark(Instant::NEVER)
    };
    let (tries, outcome) = bench.outcome(read).await;
    assert!(
        tries == 3 && matches!(outcome, Outcome::Done(_)),
        "{tries} {outcome:?}"
    );
    let time_limit = clock::now() + WRITE_TIMEOUT * 5;
    let (_, outcome) = bench.outcome(mark(time_limit)).await;
    assert_eq!(outcome, Outcome::Stale);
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
    tokio::time::sleep(WRITE_TIMEOUT / 2).await;
    bench
        .remediator
        .handle_judge_event(&changed(Verdict::Alive), clock::now());
    assert_eq!(bench.next_outcome().await, (1, Outcome::Stale));
    assert_eq!(bench.double.requests().len(), 1);
    // The verdict is also checked before the first try.
    assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (0, Outcome::Stale));
    assert_eq!(bench.double.requests().len(), 1);
}

#[tokio::test]
async fn verdict_is_checked_after_a_connection_was_opened() {
    let slow = Scenario::Late(Duration::from_secs(1), 200, String::new());
    let mut bench = bench(vec![Scenario::Silence, slow]).await;
    bench.writer.execute(mark(Instant::NEVER));
    while bench.double.requests().len() < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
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
    assert_eq!(bench.double.requests().len(), 1);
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
    let requests = bench.double.requests();
    assert_eq!(requests.iter().filter(|request| *request == MARK).count(), 6);
}

#[tokio::test]
async fn call_is_not_tried_again_after_a_final_answer() {
    for (code, wanted) in [(404, Outcome::Missing), (409, Outcome::Conflict)] {
        let mut bench = bench(vec![Scenario::Answer(code, String::new())]).await;
        assert_eq!(bench.outcome(mark(Instant::NEVER)).await, (1, wanted));
        assert_eq!(bench.double.requests().len(), 1);
    }
}

#[test]
fn pauses_grow_up_to_the_maximum() {
    for n in 1..40 {
        let (least, most) = (pause(n, 0), pause(n, u64::MAX - 1));
        assert!(least <= most && most <= MAX_PAUSE, "{n}: {least:?} {most:?}");
    }
    assert_eq!(pause(1, 0), PAUSE);
    assert!(pause(5, 0) > pause(4, 0));
}
