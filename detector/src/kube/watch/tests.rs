//! Tests of lists and watches with a server that sends pages, ends watches, and drops old versions.

use super::*;
use crate::kube::fake_api::{FakeApiServer, Scenario};
use detector_k8s::view::ConfigMapView;
use std::sync::Mutex;

fn page(next: &str, names: &[&str]) -> Scenario {
    let items: Vec<String> = names
        .iter()
        .map(|name| format!("{{\"metadata\":{{\"name\":\"{name}\",\"resourceVersion\":\"5\"}}}}"))
        .collect();
    Scenario::Answer(
        200,
        format!(
            "{{\"metadata\":{{\"resourceVersion\":\"10\",\"continue\":\"{next}\"}},\"items\":[{}]}}",
            items.join(",")
        ),
    )
}

fn event(r#type: &str, name: &str, version: u32) -> String {
    format!(
        "{{\"type\":\"{type}\",\"object\":{{\"kind\":\"ConfigMap\",\"apiVersion\":\"v1\",\
         \"metadata\":{{\"name\":\"{name}\",\"resourceVersion\":\"{version}\"}}}}}}"
    )
}

fn target() -> WatchTarget {
    WatchTarget {
        path: "/api/v1/configmaps".into(),
        selectors: "fieldSelector=x".into(),
        ..WatchTarget::default()
    }
}

/// Follows a collection until this number of changes was seen. Returns the changes in words, and the
/// requests.
async fn seen(scenarios: Vec<Scenario>, changes: usize) -> (Vec<String>, Vec<String>) {
    follow_target(target(), scenarios, changes).await
}

async fn follow_target(
    target: WatchTarget,
    scenarios: Vec<Scenario>,
    changes: usize,
) -> (Vec<String>, Vec<String>) {
    let double = FakeApiServer::start(scenarios).await;
    let words: Arc<Mutex<Vec<String>>> = Arc::default();
    let sink = |change: WatchEvent<ConfigMapView>| {
        let word = match change {
            WatchEvent::Restored => String::from("restored"),
            WatchEvent::All(maps) => {
                let names: Vec<String> = maps.into_iter().map(|map| map.metadata.name).collect();
                format!("all {}", names.join(" "))
            }
            WatchEvent::Applied(map) => format!("applied {}", map.metadata.name),
            WatchEvent::Gone(map) => format!("gone {}", map.metadata.name),
            WatchEvent::Running(_) | WatchEvent::Complete(_) => String::new(),
        };
        let words = Arc::clone(&words);
        async move {
            let mut words = words.lock().unwrap();
            words.extend(Some(word).filter(|word| !word.is_empty()));
            words.len() < changes
        }
    };
    let following = follow(Arc::clone(&double.servers), target, sink);
    tokio::time::timeout(Duration::from_secs(20), following)
        .await
        .unwrap();
    let requests = double.requests();
    let words = words.lock().unwrap().clone();
    (words, requests)
}

#[tokio::test]
async fn watch_continues_at_the_version_of_the_whole_list() {
    let (words, requests) = seen(
        vec![
            page("next", &["a"]),
            page("", &["b"]),
            Scenario::Lines(vec![
                event("ADDED", "c", 11),
                event("BOOKMARK", "", 20),
                event("MODIFIED", "a", 21),
            ]),
            Scenario::Lines(vec![event("DELETED", "b", 22)]),
        ],
        4,
    )
    .await;
    assert_eq!(words, ["all a b", "applied c", "applied a", "gone b"]);
    assert_eq!(
        requests.first().unwrap(),
        "GET /api/v1/configmaps?limit=500&fieldSelector=x"
    );
    assert!(
        requests
            .get(1)
            .unwrap()
            .ends_with("&continue=next&fieldSelector=x"),
        "{requests:?}"
    );
    assert!(
        requests.get(2).unwrap().contains("resourceVersion=10&"),
        "{requests:?}"
    );
    assert!(
        requests.get(3).unwrap().contains("resourceVersion=21&"),
        "{requests:?}"
    );
}

#[tokio::test]
async fn collection_is_listed_again_when_version_is_too_old() {
    let gone = "{\"type\":\"ERROR\",\"object\":{\"kind\":\"Status\",\"code\":410,\"reason\":\"Expired\"}}";
    for forgotten in [
        Scenario::Lines(vec![gone.into()]),
        Scenario::Answer(
            410,
            "{\"kind\":\"Status\",\"code\":410,\"reason\":\"Expired\"}".into(),
        ),
    ] {
        let (words, _) = seen(vec![page("", &["a"]), forgotten, page("", &["b"])], 2).await;
        assert_eq!(words, ["all a", "all b"]);
    }
}

/// The objects are known from elsewhere, also at a later version.
#[tokio::test]
async fn watch_continues_without_a_list_at_a_known_version() {
    let gone = Scenario::Answer(410, String::new());
    let (sender, newest) = watch::channel(30);
    let target = WatchTarget {
        known: Some(KnownVersion {
            newest,
            spread: Duration::ZERO,
        }),
        ..target()
    };
    let lines = Scenario::Lines(vec![event("MODIFIED", "a", 31)]);
    let (words, requests) = follow_target(target, vec![page("", &["a"]), gone, lines], 2).await;
    assert_eq!(words, ["all a", "applied a"]);
    assert!(
        requests.last().unwrap().contains("resourceVersion=30&"),
        "{requests:?}"
    );
    drop(sender);
}

#[tokio::test]
async fn lower_version_of_a_list_shows_that_the_server_was_restored() {
    let Scenario::Answer(code, list) = page("", &["b"]) else {
        panic!("an answer");
    };
    let older = Scenario::Answer(code, list.replace("\"10\"", "\"9\""));
    let gone = Scenario::Answer(410, String::new());
    let (words, _) = seen(
        vec![page("", &["a"]), gone.clone(), older, gone, page("", &["c"])],
        4,
    )
    .await;
    assert_eq!(words, ["all a", "restored", "all b", "all c"]);
}

/// Whether a witness of an object with version 5 in a list of version 10 reports a restore. Its watch ends once, and it then gets these answers.
async fn finds_restore(answers: Vec<Scenario>) -> bool {
    let mut scenarios = vec![
        page("", &["a"]),
        Scenario::Lines(Vec::new()),
        Scenario::Lines(Vec::new()),
    ];
    let requests = scenarios.len() + answers.len() + 1;
    scenarios.extend(answers.into_iter().chain([Scenario::Silence]));
    let (double, target) = (FakeApiServer::start(scenarios).await, target());
    let restores = target.restores.subscribe();
    let task = tokio::spawn(witness(Arc::clone(&double.servers), target));
    let next_request = async {
        while double.requests().len() < requests {
            tokio::time::sleep(PAUSE / 10).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), next_request)
        .await
        .unwrap();
    let is_found = restores.has_changed().unwrap();
    task.abort();
    is_found
}

#[tokio::test]
async fn witness_tells_a_restore_from_a_restart_and_from_a_server_that_lags() {
    let with = |from: &str, to: &str| match page("", &["a"]) {
        Scenario::Answer(code, list) => Scenario::Answer(code, list.replace(from, to)),
        other => other,
    };
    let (same, later) = (page("", &["a"]), with("\"10\"", "\"900\""));
    let status = |code| Scenario::Answer(code, String::new());
    for (case, answers, is_restored) in [
        ("restart", vec![later.clone(), same.clone()], false),
        (
            "lag",
            vec![later.clone(), status(504), later.clone(), same],
            false,
        ),
        ("lower versions", vec![with("\"10\"", "\"9\"")], true),
        ("caught up", vec![later.clone(), with("\"5\"", "\"4\"")], true),
        ("compacted", vec![later, status(410)], false),
        ("bumped", vec![with("\"5\"", "\"4\""), status(410)], true),
    ] {
        assert_eq!(finds_restore(answers).await, is_restored, "{case}");
    }
}

#[tokio::test]
async fn running_watch_lists_again_when_another_has_found_a_restore() {
    let held = Scenario::Held(vec![event("ADDED", "b", 11)]);
    let double = FakeApiServer::start(vec![page("", &["a"]), held, page("", &["c"])]).await;
    let (target, mut words) = (target(), Vec::new());
    let restores = target.restores.clone();
    let sink = |change: WatchEvent<ConfigMapView>| {
        match change {
            WatchEvent::Applied(_) => restores.send_replace(()),
            WatchEvent::Restored => words.push("restored"),
            WatchEvent::All(_) => words.push("all"),
            WatchEvent::Running(_) | WatchEvent::Complete(_) | WatchEvent::Gone(_) => {}
        }
        std::future::ready(words.len() < 3)
    };
    let following = follow(Arc::clone(&double.servers), target, sink);
    tokio::time::timeout(Duration::from_secs(20), following)
        .await
        .unwrap();
    assert_eq!(words, ["all", "restored", "all"]);
}

#[tokio::test]
async fn objects_are_doubted_only_while_no_steward_confirms_them() {
    let (sender, newest) = watch::channel(30);
    let spread = Duration::ZERO;
    let mut doubted = pin!(KnownVersion { newest, spread }.doubted(PAUSE));
    for version in [30, 40] {
        // The doubt begins, and the next word ends it.
        sender.send_replace(0);
        assert!(futures::poll!(&mut doubted).is_pending());
        sender.send_replace(version);
        assert!(tokio::time::timeout(PAUSE * 2, &mut doubted).await.is_err());
    }
    sender.send_replace(0);
    tokio::time::timeout(Duration::from_secs(20), doubted)
        .await
        .unwrap();
}

#[tokio::test]
async fn failed_list_is_tried_again() {
    let failing = vec![
        Scenario::Answer(500, String::new()),
        Scenario::Close,
        Scenario::Answer(200, "{\"items\":[{]".into()),
        page("", &["a"]),
    ];
    let (words, requests) = seen(failing, 1).await;
    assert_eq!((words.join(","), requests.len()), ("all a".to_owned(), 4));
}

#[tokio::test]
async fn refused_watch_waits_and_keeps_the_connections() {
    let busy = Scenario::Header(429, "retry-after: 1");
    let lines = Scenario::Lines(vec![event("ADDED", "b", 11)]);
    let double = FakeApiServer::start(vec![page("", &["a"]), busy.clone(), busy, lines]).await;
    let renewed = double.servers.pick(0).renewed();
    let sink = |change: WatchEvent<ConfigMapView>| async move { !matches!(change, WatchEvent::Applied(_)) };
    let begin = clock::now();
    let following = follow(Arc::clone(&double.servers), target(), sink);
    tokio::time::timeout(Duration::from_secs(20), following)
        .await
        .unwrap();
    assert!(clock::now() - begin >= Duration::from_secs(2));
    assert!(!renewed.has_changed().unwrap(), "the other watches go on");
    assert_eq!(double.requests().len(), 4);
}

/// The API server died with its host, so nothing ends the stream. Other calls notice this, and replace the
/// connections.
#[tokio::test]
async fn watch_continues_when_connections_are_replaced() {
    for stuck in [Scenario::Silence, Scenario::Held(vec![event("ADDED", "b", 11)])] {
        let opens = matches!(stuck, Scenario::Held(_));
        let lines = vec![event("ADDED", "c", 12)];
        let double = FakeApiServer::start(vec![page("", &["a"]), stuck, Scenario::Lines(lines)]).await;
        let (shown, mut shows) = tokio::sync::mpsc::unbounded_channel();
        let sink = |change: WatchEvent<ConfigMapView>| {
            if !matches!(change, WatchEvent::Running(_) | WatchEvent::Complete(_)) {
                shown.send(()).unwrap();
            }
            let goes_on = match change {
                WatchEvent::Applied(map) => map.metadata.name != "c",
                WatchEvent::Restored
                | WatchEvent::Running(_)
                | WatchEvent::Complete(_)
                | WatchEvent::All(_)
                | WatchEvent::Gone(_) => true,
            };
            async move { goes_on }
        };
        let following = follow(Arc::clone(&double.servers), target(), sink);
        let renewing = async {
            while double.requests().len() < 2 {
                tokio::task::yield_now().await;
            }
            for _ in 0..=usize::from(opens) {
                shows.recv().await.unwrap();
            }
            double.servers.pick(0).renew();
        };
        let both = async { tokio::join!(following, renewing) };
        tokio::time::timeout(Duration::from_secs(10), both).await.unwrap();
        let version = if opens {
            "resourceVersion=11&"
        } else {
            "resourceVersion=10&"
        };
        assert!(double.requests().get(2).unwrap().contains(version));
    }
}

#[tokio::test]
async fn watch_runs_only_between_its_start_and_its_end() {
    let refused = Scenario::Answer(403, String::new());
    let lines = Scenario::Lines(vec![event("ADDED", "a", 11)]);
    let double = FakeApiServer::start(vec![page("", &[]), refused, lines]).await;
    let mut states = Vec::new();
    let sink = |change: WatchEvent<ConfigMapView>| {
        if let WatchEvent::Running(is_running) = change {
            states.push(is_running);
        }
        std::future::ready(states.len() < 3)
    };
    let following = follow(Arc::clone(&double.servers), target(), sink);
    tokio::time::timeout(Duration::from_secs(20), following)
        .await
        .unwrap();
    assert_eq!(states, [false, true, false]);
}

#[tokio::test]
async fn watches_that_share_a_lock_list_one_at_a_time() {
    let Scenario::Answer(code, first) = page("next", &["a"]) else {
        panic!("a page is an answer");
    };
    let slow = Scenario::Late(Duration::from_millis(100), code, first);
    let double = FakeApiServer::start(vec![slow, page("", &["b"])]).await;
    let target = target();
    let list = || {
        follow(
            Arc::clone(&double.servers),
            target.clone(),
            |_: WatchEvent<ConfigMapView>| async { false },
        )
    };
    tokio::join!(list(), list());
    let continues = double
        .requests()
        .into_iter()
        .map(|request| request.contains("continue"));
    assert_eq!(Vec::from_iter(continues), [false, true, false]);
}
