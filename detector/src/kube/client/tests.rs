//! Tests of the connections with a server that answers, or is slow.

use super::*;
use crate::kube::fake_api::{FakeApiServer, Scenario};

#[tokio::test]
async fn date_of_an_answer_corrects_the_clock() {
    let date = Scenario::Header(200, "date: Thu, 01 Jan 2026 00:02:00 GMT");
    let double = FakeApiServer::start(vec![date]).await;
    let host = clock::wall();
    assert_eq!(double.servers.correct_clock(host), host);
    let ping = http::get(String::from(PING_PATH));
    let server = double.servers.pick(0);
    server.send_within(&ping, WRITE_TIMEOUT).await.unwrap();
    let seconds = double.servers.correct_clock(clock::wall()).ms / 1_000;
    assert!((1_767_225_720..1_767_225_730).contains(&seconds), "{seconds}");
}

#[tokio::test]
async fn slow_server_keeps_its_connections() {
    let late = Scenario::Late(WRITE_TIMEOUT + Duration::from_millis(50), 200, String::new());
    let double = FakeApiServer::start(vec![late, Scenario::Silence]).await;
    let server = double.servers.pick(0);
    let ping = http::get(String::from(PING_PATH));
    server.send_within(&ping, PING_INTERVAL).await.unwrap();
    for _ in 0..2 {
        let reason = server.send_within(&ping, Duration::from_millis(50)).await;
        assert!(reason.unwrap_err().to_string().contains("no answer within 50 ms"));
    }
    assert_eq!(*server.renewed().borrow(), 0);
    // Each request has closed its own connection all the same.
    for _ in 0..200 {
        if double.seen.lock().unwrap().abandoned == 2 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("a silent connection is still open");
}

#[tokio::test]
async fn wait_for_a_place_is_no_timeout_of_the_server() {
    let limit = Limit {
        in_flight: 2,
        reserved: 0,
        ..Limit::STEWARD
    };
    let answer = Scenario::Answer(200, String::new());
    let double =
        FakeApiServer::start_with_limit(limit, vec![Scenario::Silence, Scenario::Silence, answer]).await;
    let server = double.servers.pick(0);
    let hanging = [(); 2].map(|()| {
        // Connections of their own share the limit.
        let server = server.with_own_connections().unwrap();
        tokio::spawn(async move { server.send_within(&ping_request(), LIST_TIMEOUT).await })
    });
    double.await_requests(2).await;
    let reason = server
        .send_within(&ping_request(), Duration::from_millis(100))
        .await;
    let error = reason.unwrap_err();
    assert_eq!(error, RequestError::HeldBack(Duration::from_millis(100)));
    assert!(error.to_string().starts_with("not sent"));
    assert_eq!(double.requests().len(), 2);
    assert!(server.is_healthy());
    assert_eq!(*server.renewed().borrow(), 0);
    // A request that is cancelled frees its place.
    let [first, _] = hanging;
    first.abort();
    server.send_within(&ping_request(), LIST_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn watch_takes_a_token_and_holds_no_place() {
    let limit = Limit {
        per_second: 10,
        burst: 1,
        in_flight: 1,
        reserved: 0,
        ..Limit::STEWARD
    };
    let double = FakeApiServer::start_with_limit(limit, vec![Scenario::Held(Vec::new())]).await;
    let (server, http, begin) = (double.servers.pick(0), ping_request(), clock::now());
    let mut watches = Vec::new();
    for _ in 0..4 {
        let turn = server
            .turn_within(Priority::Normal, &http, LIST_TIMEOUT)
            .await
            .unwrap();
        watches.push(server.start_watch(turn, &http, LIST_TIMEOUT).await.unwrap());
    }
    assert!(
        watches
            .iter()
            .all(|watch| matches!(watch, WatchStart::Running(_)))
    );
    assert!(clock::now() - begin >= Duration::from_millis(300));
}

#[tokio::test]
async fn retry_after_holds_similar_requests_and_no_others() {
    let busy = Scenario::Header(429, "retry-after: 3");
    let double = FakeApiServer::start(vec![busy, Scenario::Answer(200, String::new())]).await;
    let (server, begin) = (double.servers.pick(0), clock::now());
    let send = async |path: &str| {
        let reply = server
            .send_within(&http::get(path.to_owned()), LIST_TIMEOUT)
            .await;
        (
            reply.unwrap().code,
            clock::now() - begin >= Duration::from_secs(3),
        )
    };
    assert_eq!(send("/api/v1/nodes/a").await, (429, false));
    assert_eq!(send("/api/v1/namespaces/a").await, (200, false));
    assert_eq!(send("/api/v1/nodes/b").await, (200, true));
}
