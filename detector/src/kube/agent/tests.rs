//! Tests of an agent's calls with an API server that is slow, or refuses them.

use super::*;
use crate::host::rules::Problem;
use crate::kube::fake_api::{FakeApiServer, Scenario};
use detector_core::agent::alive::{Announcement, Blocked};
use detector_core::limit::{End, Limit};
use detector_core::profile::ALIVE_REPEAT;

fn node() -> Scenario {
    let node = json!({"metadata": {"name": "n", "uid": "u", "resourceVersion": "1"}});
    Scenario::Answer(200, node.to_string())
}

async fn agent(scenarios: Vec<Scenario>) -> (FakeApiServer, AgentApi) {
    let server = FakeApiServer::start_with_limit(Limit::AGENT, scenarios).await;
    let api = AgentApi::new(Arc::clone(&server.servers), String::from("n"));
    (server, api)
}

const ALIVE: Announcement = Announcement {
    boot: BootId(1),
    blocked: Blocked::Inbound,
};

/// Starts the task that writes the annotation `alive`.
fn announcements(api: AgentApi) -> watch::Sender<Announcement> {
    let (sender, receiver) = watch::channel(ALIVE);
    tokio::spawn(async move { api.write_announcements("u", receiver).await });
    sender
}

async fn write_alive(scenarios: Vec<Scenario>) -> (Result<(), RequestError>, usize) {
    let (server, api) = agent(scenarios).await;
    let result = api.write_alive("u", ALIVE, 7).await;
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
        api.publish_key(OLD_UID, &key, |_| true).await.unwrap_err(),
        api.write_conditions(OLD_UID, &conditions, ConditionNames::Own, wall)
            .await
            .unwrap_err(),
    ];
    assert!(
        refused.iter().all(|error| error.to_string().contains(NEW_UID)),
        "{refused:?}"
    );
    assert_eq!(
        server.requests(),
        ["GET /api/v1/nodes/worker-1"; 2],
        "nothing was written"
    );
    assert_eq!(api.publish_key(NEW_UID, &key, |_| true).await, Ok(None));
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
    // The first try is sent over two connections.
    assert_eq!(write_alive(vec![slow]).await, (Ok(()), 3));
}

#[tokio::test]
async fn alive_annotation_passes_a_frozen_connection_within_its_first_try() {
    let (server, api) = agent(vec![Scenario::Silence, node()]).await;
    assert_eq!(api.write_alive("u", ALIVE, 7).await, Ok(()));
    let (_, pause) = server.servers.turn_in(&alive::flow()).await.unwrap();
    assert_eq!(
        (server.requests().len(), pause),
        (2, Duration::ZERO),
        "no try has failed"
    );
}

#[tokio::test]
async fn agent_whose_annotation_is_refused_promises_no_answer_to_a_roll_call() {
    let (_server, api) = agent(vec![Scenario::Answer(403, String::new())]).await;
    assert!(api.can_write_alive());
    let (sender, receiver) = watch::channel(ALIVE);
    sender.send_replace(ALIVE);
    let refused = async {
        while api.can_write_alive() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = api.write_announcements("u", receiver) => panic!("the channel is open"),
        result = tokio::time::timeout(ALIVE_REPEAT, refused) => result.unwrap(),
    }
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
    assert!(quick.unwrap_err().to_string().contains("no answer within 500 ms"));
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
        assert!(result.unwrap_err().to_string().contains(&code.to_string()));
        assert_eq!(tries, 1);
    }
}

#[tokio::test]
#[ignore = "required: .ci/run"]
async fn tries_back_off_and_end_with_the_announcements() {
    let (server, api) = agent(vec![Scenario::Answer(503, String::from("away"))]).await;
    let announcements = announcements(api);
    announcements.send_replace(ALIVE);
    tokio::time::sleep(alive::GIVE_UP_AFTER + WRITE_TIMEOUT).await;
    let tries = server.requests().len();
    assert!((4..=9).contains(&tries), "{tries} tries");
    tokio::time::sleep(ALIVE_REPEAT + WRITE_TIMEOUT).await;
    assert_eq!(server.requests().len(), tries);
}

#[tokio::test]
async fn announcements_do_not_pile_up_at_a_silent_server() {
    let (server, api) = agent(vec![Scenario::Silence]).await;
    let announcements = announcements(api);
    for _ in 0..20 {
        announcements.send_replace(ALIVE);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    server.await_requests(3).await;
    assert_eq!(
        server.requests().len(),
        3,
        "a short try over two connections, and a long one"
    );
}

#[tokio::test]
async fn alive_annotation_obeys_retry_after() {
    let begin = clock::now();
    let busy = Scenario::Header(429, "retry-after: 1");
    assert_eq!(write_alive(vec![busy, node()]).await, (Ok(()), 2));
    assert!(clock::now() - begin >= Duration::from_secs(1));
}

#[tokio::test]
async fn alive_annotation_and_gate_pass_other_requests_that_hang() {
    let places = (Limit::AGENT.in_flight - Limit::AGENT.reserved) as usize;
    let mut scenarios = vec![Scenario::Silence; places];
    scenarios.push(node());
    let (server, api) = agent(scenarios).await;
    for _ in 0..20 {
        let (server, list) = (
            server.servers.pick(0),
            http::get(String::from("/api/v1/configmaps")),
        );
        tokio::spawn(async move { server.send_within(&list, Duration::from_secs(60)).await });
    }
    server.await_requests(places).await;
    assert_eq!(api.write_alive("u", ALIVE, 7).await, Ok(()));
    api.read_gate().await.unwrap();
    let requests = server.requests();
    let lists = requests.iter().filter(|request| request.ends_with("configmaps"));
    assert_eq!(lists.count(), places, "{requests:?}");
}

#[tokio::test]
async fn record_of_the_gate_gets_one_long_try() {
    let late = Scenario::Late(WRITE_TIMEOUT * 2, 200, String::from("{}"));
    let (server, api) = agent(vec![late, Scenario::Answer(409, String::new())]).await;
    let record =
        Record::parse(r#"{"boot":"00000000000000b0","epoch":7,"mode":"enforce","pauseMs":0,"guards":[]}"#)
            .unwrap();
    assert_eq!(api.write_gate(&record, "1").await, Ok(()));
    assert_eq!(server.requests().len(), 1);
}

/// Without a pause, the tries would use up the burst of the request limit while a token is being replaced.
#[tokio::test]
async fn expired_token_and_request_timeout_are_tried_again_after_a_pause() {
    for code in [401, 408] {
        let answers = vec![Scenario::Answer(code, String::new()), node()];
        assert_eq!(write_alive(answers.clone()).await, (Ok(()), 2), "{code}");
        let (_server, api) = agent(answers).await;
        assert_eq!(api.own_node().await.unwrap().uid, "u", "{code}");
        assert_eq!(End::of_answer(code, None), End::Overloaded(None), "{code}");
    }
}

#[tokio::test]
async fn incomplete_answer_is_read_again_and_a_refusal_names_its_request() {
    let answers = vec![
        Scenario::Answer(200, String::from("{")),
        Scenario::Answer(403, String::from("no")),
        node(),
    ];
    let (_server, api) = agent(answers).await;
    let error = api.own_node().await.unwrap_err();
    assert_eq!(error.to_string(), "GET /api/v1/nodes/n: 403 no");
}

fn disk_error() -> HostProblem {
    HostProblem {
        problem: Problem::DiskError,
        about: "sda".to_owned(),
        note: "I/O error".to_owned(),
    }
}

#[tokio::test]
async fn event_that_exists_counts_as_created() {
    let (_server, api) = agent(vec![Scenario::Answer(409, String::new())]).await;
    assert_eq!(api.create_event("u", &disk_error(), clock::wall()).await, Ok(()));
}

#[tokio::test]
async fn refused_event_is_not_repeated_and_the_next_one_is_sent() {
    let (server, api) = agent(vec![Scenario::Answer(403, String::new()), node()]).await;
    let (sender, problems) = mpsc::channel(2);
    sender.try_send(disk_error()).unwrap();
    sender.try_send(disk_error()).unwrap();
    drop(sender);
    api.create_events("u".to_owned(), problems).await;
    assert_eq!(server.requests().len(), 2);
}
