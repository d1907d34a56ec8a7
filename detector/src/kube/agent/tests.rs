//! Tests of an agent's calls with an API server that is slow, or refuses them.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking"
)]

use super::*;
use crate::kube::fake_api::{FakeApiServer, Scenario};

fn node() -> Scenario {
    let node = json!({"metadata": {"name": "n", "uid": "u", "resourceVersion": "1"}});
    Scenario::Answer(200, node.to_string())
}

async fn write_alive(scenarios: Vec<Scenario>) -> (Result<(), String>, usize) {
    let server = FakeApiServer::start(scenarios).await;
    let api = AgentApi::new(Arc::clone(&server.servers), String::from("n"));
    let result = api.write_alive("u", BootId(1), 7).await;
    let requests = server.requests();
    assert!(
        requests.iter().all(|request| request == "PATCH /api/v1/nodes/n"),
        "{requests:?}"
    );
    (result, requests.len())
}

/// The Node `worker-1` after it was deleted and made again. It has no key yet.
fn new_node(boot: Option<&str>) -> Scenario {
    let node = json!({
        "metadata": {"name": "worker-1", "uid": "22222222-0000-4000-8000-000000000002", "annotations": {}},
        "status": {"nodeInfo": {"bootID": boot.unwrap_or_default()}},
    });
    Scenario::Answer(200, node.to_string())
}

const OLD_UID: &str = "11111111-0000-4000-8000-000000000001";
const NEW_UID: &str = "22222222-0000-4000-8000-000000000002";

#[tokio::test]
async fn replaced_node_is_recognised_by_its_uid_and_boot() {
    for (uid, boot, is_replaced) in [
        (OLD_UID, None, true),
        (OLD_UID, Some("boot-1"), true),
        (OLD_UID, Some("boot-of-another-host"), false),
        (NEW_UID, Some("boot-1"), false),
    ] {
        let server = FakeApiServer::start(vec![new_node(boot)]).await;
        let api = AgentApi::new(Arc::clone(&server.servers), String::from("worker-1"));
        let found = api.is_node_replaced(uid, BootId::of("boot-1")).await;
        assert_eq!(found, Ok(is_replaced), "{uid} {boot:?}");
    }
}

#[tokio::test]
async fn key_and_conditions_are_not_written_to_another_node_with_the_same_name() {
    let server = FakeApiServer::start(vec![new_node(None)]).await;
    let api = AgentApi::new(Arc::clone(&server.servers), String::from("worker-1"));
    let key = PublicKey([0xab; 32]);
    let wall = Wall {
        at: clock::now(),
        ms: 1,
    };
    let conditions = crate::host::problems::Problems::default().conditions();
    let refused = [
        api.publish_key(OLD_UID, &key).await.unwrap_err(),
        api.write_conditions(OLD_UID, &conditions, ConditionNames::Own, wall)
            .await
            .unwrap_err(),
    ];
    assert!(refused.iter().all(|error| error.contains(NEW_UID)), "{refused:?}");
    assert_eq!(
        server.requests(),
        ["GET /api/v1/nodes/worker-1"; 2],
        "nothing was written"
    );
    assert_eq!(api.publish_key(NEW_UID, &key).await, Ok(()));
}

#[tokio::test]
async fn alive_annotation_is_written_after_api_outage() {
    let busy = Scenario::Answer(429, String::new());
    let failing = Scenario::Answer(503, String::new());
    let outage = vec![
        failing.clone(),
        Scenario::Close,
        busy,
        failing.clone(),
        failing,
        node(),
    ];
    assert_eq!(write_alive(outage).await, (Ok(()), 6));
}

#[tokio::test]
async fn alive_annotation_passes_a_slow_webhook() {
    let slow = Scenario::Late(ALIVE_REPEAT + WRITE_TIMEOUT, 200, String::from("{}"));
    assert_eq!(write_alive(vec![slow]).await, (Ok(()), 2));
}

#[tokio::test]
async fn slow_server_gets_more_time_with_each_try() {
    let Scenario::Answer(code, body) = node() else {
        panic!("an answer");
    };
    let late = WRITE_TIMEOUT + Duration::from_millis(100);
    let server = FakeApiServer::start(vec![Scenario::Late(late, code, body)]).await;
    let api = AgentApi::new(Arc::clone(&server.servers), String::from("n"));
    let quick = api.own_node_if_quick().await;
    assert!(quick.unwrap_err().contains("no answer within 500 ms"));
    assert_eq!(api.own_node().await.unwrap().uid, "u");
}

#[tokio::test]
async fn agent_waits_for_a_busy_server() {
    let server = FakeApiServer::start(vec![Scenario::Header(429, "retry-after: 1"), node()]).await;
    let api = AgentApi::new(Arc::clone(&server.servers), String::from("n"));
    let begin = clock::now();
    assert_eq!(api.own_node().await.unwrap().uid, "u");
    assert!(clock::now() - begin >= Duration::from_secs(1));
}

#[tokio::test]
async fn refused_annotation_is_not_written_again() {
    for code in [403, 404, 409, 422] {
        let (result, tries) = write_alive(vec![Scenario::Answer(code, String::from("no")), node()]).await;
        assert!(result.unwrap_err().contains(&code.to_string()));
        assert_eq!(tries, 1);
    }
}

#[tokio::test]
async fn tries_end_when_next_annotation_is_due() {
    let (result, tries) = write_alive(vec![Scenario::Answer(503, String::from("away"))]).await;
    assert!(result.unwrap_err().contains("503 away"));
    assert!((6..=12).contains(&tries), "{tries} tries");
}

/// Times of all tries if the API server always fails at once. `random` decides the length of each pause.
fn tries(random: u64) -> Vec<Duration> {
    let mut at = Duration::ZERO;
    let mut tries = vec![at];
    while let Some(pause) = pause_before_retry(tries.len() - 1, at, random) {
        at += pause;
        tries.push(at);
    }
    tries
}

#[test]
fn pauses_between_tries_grow_until_next_annotation_is_due() {
    // These numbers give the shortest and the longest pauses, as half of each pause divides 8 s.
    for random in [0, 7_999_999_999] {
        let tries = tries(random);
        let within = |time: u64| {
            tries
                .iter()
                .filter(|at| **at <= Duration::from_millis(time))
                .count()
        };
        assert!(within(100) >= 3 && within(700) >= 6, "{tries:?}");
        assert!((7..=10).contains(&tries.len()), "{tries:?}");
        assert!(*tries.last().unwrap() < ALIVE_REPEAT);
        let longest = tries.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
        assert!(longest <= Duration::from_millis(1_000), "{tries:?}");
    }
    // There is no other try if this one has taken too long.
    assert_eq!(pause_before_retry(0, ALIVE_REPEAT, 0), None);
    assert_eq!(
        pause_before_retry(usize::MAX, Duration::ZERO, 0),
        Some(Duration::from_millis(500))
    );
}
