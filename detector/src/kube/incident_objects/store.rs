//! IO: reads, writes and removes `NodeIncident` objects. Each write names the version that it is based on, so stewards
//! cannot overwrite each other.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::TIMEOUT;
use crate::kube::client::Servers;
use crate::kube::error::{RequestError, accepted};
use detector_controller::node_incident::{API_VERSION, Draft, NodeIncident, PATH, StoredIncident, WritePlan};
use detector_k8s::http::{self, Http, MERGE, with_body};
use detector_k8s::view::Page;

/// Maximum number of objects besides the short pauses. The oldest ones are removed.
const MAX_OBJECTS: usize = 200;

/// Maximum number of these for one node, so that a flapping node does not push out the deaths of the others.
const MAX_OF_NODE: usize = 50;

/// Maximum number of short pauses. They have their own limit, so that they push out no death.
const MAX_PAUSES: usize = 50;

/// For this time, in ms, a silence counts for neither limit. It covers the longest `move-after`, and the next write.
const UNDECIDED_MS: u64 = 90_000;

/// Maximum number of rounds of reading and writing. Each conflict needs another one, and so does a new object.
const MAX_ROUNDS: usize = 4;

/// One object after the other is decoded, because a whole list takes many times its size as plain JSON values.
#[derive(Deserialize)]
#[serde(from = "Value")]
struct ListedObject {
    metadata: ListedMeta,
    /// None: a later version has written it.
    report: Option<NodeIncident>,
}

impl From<Value> for ListedObject {
    fn from(mut object: Value) -> Self {
        let metadata = object
            .as_object_mut()
            .and_then(|fields| fields.remove("metadata"));
        Self {
            metadata: metadata
                .and_then(|metadata| serde_json::from_value(metadata).ok())
                .unwrap_or_default(),
            report: serde_json::from_value(object).ok(),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListedMeta {
    name: String,
    resource_version: String,
    /// The text sorts by time.
    creation_timestamp: String,
}

/// Merges a draft into its object. Returns the name and the content of this object, or None if there is none.
///
/// # Errors
/// Why the API server has not accepted it.
pub(super) async fn write(
    servers: &Servers,
    draft: &Draft,
) -> Result<Option<(String, NodeIncident)>, RequestError> {
    let mut known_name = draft.known_name.as_deref();
    let mut is_created = false;
    for _ in 0..MAX_ROUNDS {
        let Some(listed) = list(servers, known_name).await? else {
            tracing::info!("the resource NodeIncident is not installed; the incident is in this log only");
            return Ok(None);
        };
        if listed.is_empty() && known_name.take().is_some() {
            // Another steward has merged it into an older one.
            continue;
        }
        if is_created {
            remove_old(servers, &listed).await;
        }
        let stored: Vec<StoredIncident> = listed.into_iter().filter_map(ListedObject::read).collect();
        let Some(plan) = draft.plan(&stored) else {
            return Ok(None);
        };
        let is_done = execute(servers, &plan).await?;
        // The next round finds an object that another steward has created at the same time.
        is_created = is_done && plan.stored.is_none();
        if is_done && !is_created {
            // A silence counts for a limit only once it is known to be a pause or a death.
            let is_decided = plan.stored.is_some_and(|old| old.report.may_become_short_pause())
                && !plan.report.may_become_short_pause();
            // After a failed list, the next incident removes them.
            if is_decided && let Ok(Some(all)) = list(servers, None).await {
                remove_old(servers, &all).await;
            }
            return Ok(Some((plan.name.to_owned(), plan.report)));
        }
    }
    Err(RequestError::Conflicts(MAX_ROUNDS))
}

impl ListedObject {
    fn read(self) -> Option<StoredIncident> {
        Some(StoredIncident {
            name: self.metadata.name,
            version: self.metadata.resource_version,
            report: self.report?,
        })
    }
}

/// Lists the object with this name, or all. None: the resource is not installed.
async fn list(servers: &Servers, name: Option<&str>) -> Result<Option<Vec<ListedObject>>, RequestError> {
    let selector = name.map(|name| format!("?fieldSelector=metadata.name%3D{name}"));
    let request = http::get(format!("{PATH}{}", selector.unwrap_or_default()));
    let reply = servers.pick(0).send_within(&request, TIMEOUT).await?;
    if reply.code == 404 {
        return Ok(None);
    }
    let page: Page<ListedObject> = serde_json::from_slice(&accepted(&request, reply)?)?;
    Ok(Some(page.items))
}

/// Returns false if an object has changed since it was read.
async fn execute(servers: &Servers, plan: &WritePlan<'_>) -> Result<bool, RequestError> {
    let deletes = plan.duplicates.iter().map(|duplicate| {
        let body = json!({"preconditions": {"resourceVersion": duplicate.version}});
        with_body("DELETE", format!("{PATH}/{}", duplicate.name), body)
    });
    for request in write_request(plan).into_iter().chain(deletes).collect::<Vec<_>>() {
        let reply = servers.pick(0).send_within(&request, TIMEOUT).await?;
        if matches!(reply.code, 404 | 409) {
            return Ok(false);
        }
        accepted(&request, reply)?;
    }
    Ok(true)
}

/// None: the object is up to date.
fn write_request(plan: &WritePlan<'_>) -> Option<Http> {
    let Some(stored) = plan.stored else {
        let mut object = json!(plan.report);
        let fields = object.as_object_mut()?;
        fields.insert("apiVersion".into(), json!(API_VERSION));
        fields.insert("kind".into(), json!("NodeIncident"));
        fields.insert("metadata".into(), json!({"name": plan.name}));
        return Some(with_body("POST", PATH.to_owned(), object));
    };
    let mut patch = merge_patch(&json!(stored.report), json!(plan.report))?;
    let version = json!({"resourceVersion": stored.version});
    patch.as_object_mut()?.insert("metadata".into(), version);
    Some(http::patch(format!("{PATH}/{}", plan.name), MERGE, patch))
}

/// The JSON merge patch (RFC 7386) between two documents. None: they are equal. Fields that this version does not know
/// are in neither, so they stay.
fn merge_patch(old: &Value, new: Value) -> Option<Value> {
    match (old, new) {
        (old, new) if *old == new => None,
        (Value::Object(old), Value::Object(new)) => {
            let removed = old.keys().filter(|key| !new.contains_key(*key));
            let mut patch: Map<String, Value> = removed.map(|key| (key.clone(), Value::Null)).collect();
            patch.extend(new.into_iter().filter_map(|(key, value)| {
                let change = merge_patch(old.get(&key).unwrap_or(&Value::Null), value)?;
                Some((key, change))
            }));
            Some(Value::Object(patch))
        }
        (_, new) => Some(new),
    }
}

/// The names of the oldest objects, if there are too many.
fn surplus(listed: &[ListedObject]) -> Vec<&str> {
    let unknown = NodeIncident::default();
    let objects = listed.iter();
    let mut all =
        Vec::from_iter(objects.map(|object| (&object.metadata, object.report.as_ref().unwrap_or(&unknown))));
    all.sort_unstable_by(|(a, _), (b, _)| b.creation_timestamp.cmp(&a.creation_timestamp));
    let newest_ms = all.first().map_or(0, |(_, report)| report.started_ms);
    all.retain(|(_, report)| {
        !report.may_become_short_pause() || report.started_ms.abs_diff(newest_ms) > UNDECIDED_MS
    });
    let (pauses, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|(_, report)| report.is_short_pause());
    let mut counts = BTreeMap::new();
    let (others, repeated): (Vec<_>, Vec<_>) = others.into_iter().partition(|(_, report)| {
        let count = counts.entry(&report.node).or_insert(0);
        *count += 1;
        *count <= MAX_OF_NODE || report.node.is_empty()
    });
    let old = pauses.into_iter().skip(MAX_PAUSES).chain(repeated);
    let old = old.chain(others.into_iter().skip(MAX_OBJECTS));
    old.map(|(meta, _)| meta.name.as_str()).collect()
}

async fn remove_old(servers: &Servers, listed: &[ListedObject]) {
    for name in surplus(listed) {
        let delete = Http {
            method: "DELETE",
            ..http::get(format!("{PATH}/{name}"))
        };
        if let Err(reason) = servers.pick(0).send_within(&delete, TIMEOUT).await {
            tracing::warn!(
                name,
                reason = reason.to_string(),
                "cannot delete an old NodeIncident"
            );
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use detector_controller::incident::IncidentRecord;
    use detector_controller::node_incident::{IncidentReporter, ReportCommand};
    use detector_core::time::Instant;

    use super::*;
    use crate::kube::fake_api::{FakeApiServer, Scenario};

    const NAME: &str = "n1.0000000000000007";

    /// The draft of a node whose verdict is on hold.
    fn draft() -> Draft {
        let record = json!({"v": 2, "incident": "0000000000000007", "node": "n1", "boot": "0000000000000001",
            "steward": "n2", "at_us": 0, "wall_ms": 9_000, "step": "held", "hold": "storm"});
        let record: IncidentRecord = serde_json::from_value(record).unwrap();
        let mut reporter = IncidentReporter::default();
        reporter.handle_record(&record, true, Instant(0));
        match reporter.poll(reporter.poll_timeout()) {
            Some(ReportCommand::Write(draft)) => *draft,
            other => panic!("{other:?}"),
        }
    }

    fn listed(items: &[Value]) -> Scenario {
        Scenario::Answer(200, json!({"items": items}).to_string())
    }

    fn status(code: u16) -> Scenario {
        Scenario::Answer(code, "{}".into())
    }

    /// An object of the same incident.
    fn object(name: &str, started_ms: u64) -> Value {
        json!({"metadata": {"name": name, "resourceVersion": "5", "creationTimestamp": "9999"},
            "node": "n1", "boot": "0000000000000001", "startedMs": started_ms})
    }

    #[tokio::test]
    async fn new_object_takes_the_place_of_the_oldest_ones() {
        let old = |number: usize| json!({"metadata": {"name": format!("n{number}"), "creationTimestamp": format!("{:04}", 9_998 - number)}});
        let mut items: Vec<Value> = (0..=MAX_OBJECTS).map(old).collect();
        let before = listed(&items);
        items.push(object(NAME, 9_000));
        let server = FakeApiServer::start(vec![before, status(201), listed(&items), status(200)]).await;
        assert_eq!(write(&server.servers, &draft()).await.unwrap().unwrap().0, NAME);
        let wanted = [
            format!("GET {PATH}"),
            format!("POST {PATH}"),
            format!("GET {PATH}"),
            format!("DELETE {PATH}/n199"),
            format!("DELETE {PATH}/n200"),
            format!("PATCH {PATH}/{NAME}"),
        ];
        assert_eq!(server.requests(), wanted);
    }

    #[test]
    fn pauses_push_out_only_pauses_even_before_they_end() {
        let last = MAX_OBJECTS + MAX_PAUSES + 1;
        let object = |number: usize| {
            let is_pause = (MAX_OBJECTS..last).contains(&number);
            let object = json!({"metadata": {"name": format!("n{number}"), "creationTimestamp": format!("{number:04}")},
                "verdict": "Dead", "startedMs": number * 100_000, "shortPause": is_pause.then_some(true), "heardAgainMs": is_pause.then_some(700)});
            serde_json::from_value(object).unwrap()
        };
        assert_eq!(surplus(&Vec::from_iter((0..=last).map(object))), ["n200"]);
        assert_eq!(
            surplus(&Vec::from_iter((0..=last + 1).map(object))),
            ["n200", "n0"]
        );
    }

    #[test]
    fn flapping_node_pushes_out_only_its_own_incidents() {
        let object = |number: usize| {
            let object = json!({"metadata": {"name": format!("n{number}"), "creationTimestamp": format!("{number:04}")},
                "node": if number == 0 { "calm" } else { "flapping" }, "verdict": "Dead", "startedMs": number * 100_000,
                "heardAgainMs": 5_000});
            serde_json::from_value(object).unwrap()
        };
        assert_eq!(
            surplus(&Vec::from_iter((0..=MAX_OF_NODE + 2).map(object))),
            ["n2", "n1"]
        );
    }

    #[tokio::test]
    async fn objects_that_were_created_at_once_become_one_also_after_a_conflict() {
        let both = || listed(&[object(NAME, 9_000), object("n1.other", 8_990)]);
        let answers = vec![listed(&[]), status(201), both(), status(409), both(), status(200)];
        let server = FakeApiServer::start(answers).await;
        assert_eq!(
            write(&server.servers, &draft()).await.unwrap().unwrap().0,
            "n1.other"
        );
        let wanted = [
            format!("PATCH {PATH}/n1.other"),
            format!("GET {PATH}"),
            format!("PATCH {PATH}/n1.other"),
            format!("DELETE {PATH}/{NAME}"),
        ];
        assert_eq!(server.requests().split_off(3), wanted);
    }

    #[tokio::test]
    async fn missing_resource_is_no_failure_and_a_refusal_is_one() {
        let server = FakeApiServer::start(vec![status(404)]).await;
        assert_eq!(write(&server.servers, &draft()).await, Ok(None));
        for code in [403, 409, 429] {
            let server = FakeApiServer::start(vec![listed(&[]), status(code)]).await;
            assert!(write(&server.servers, &draft()).await.is_err(), "{code}");
        }
    }

    #[test]
    fn patch_names_its_version_and_only_what_has_changed() {
        let report = |fields: Value| serde_json::from_value::<NodeIncident>(fields).unwrap();
        let stored = StoredIncident {
            name: NAME.to_owned(),
            version: "5".to_owned(),
            report: report(json!({"node": "n1", "heardAgainMs": 900, "leases": {"a/b": {"why": "no"}}})),
        };
        let patch = |report| {
            let plan = WritePlan {
                name: NAME,
                stored: Some(&stored),
                report,
                duplicates: Vec::new(),
            };
            write_request(&plan).map(|request| request.body)
        };
        assert_eq!(patch(stored.report.clone()), None);
        assert_eq!(
            patch(report(
                json!({"node": "n1", "leases": {"a/b": {"releasedMs": 7}}})
            )),
            Some(json!({"metadata": {"resourceVersion": "5"}, "heardAgainMs": null,
                "leases": {"a/b": {"why": null, "releasedMs": 7}}}))
        );
    }
}
