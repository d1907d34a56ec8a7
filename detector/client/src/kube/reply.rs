//! The meaning of the API server's answer to a call: the call has ended, or it is tried again.

use std::time::Duration;

use hyper::header::{HeaderMap, RETRY_AFTER};
use kube::core::Status;
use serde::de::DeserializeOwned;

use crate::kube::view::{
    AttachmentView, ClaimView, ConfigMapView, DeploymentView, LeaseView, NamespaceView, NodeView, Page,
    PodView, ReplicaSetView, SliceView, VolumeView,
};
use detector_core::rehearsal::report::Refuser;
use detector_core::remediation::api::{Answer, Call, Outcome};
use detector_core::remediation::scope::Scope;

/// Result of one try of a call.
#[derive(Clone, Debug, PartialEq)]
pub enum TryResult {
    /// The call has ended with this outcome.
    Final(Outcome),
    /// This try failed for the given reason, and another one may succeed.
    Again(String),
}

/// Finds the result of a try from status code and body of the answer. `scope` has the options that limit
/// the remediation.
#[must_use]
pub fn read(call: &Call, code: u16, body: &[u8], scope: &Scope) -> TryResult {
    match code {
        200..=299 => match answer(call, body, scope) {
            Ok(answer) => TryResult::Final(Outcome::Done(answer)),
            Err(reason) => TryResult::Again(reason),
        },
        404 => TryResult::Final(Outcome::Missing),
        // An earlier try has created this Event.
        409 if matches!(call, Call::Event { .. }) => TryResult::Final(Outcome::Done(Answer::Nothing)),
        409 => TryResult::Final(Outcome::Conflict),
        // A `test` in the JSON patch failed, as an endpoint has another position now. A refusal by an
        // admission policy has the same code, but names the policy.
        422 if matches!(call, Call::Slice { .. }) && Refuser::of(&reason(code, body)).is_none() => {
            TryResult::Final(Outcome::Conflict)
        }
        // A PodDisruptionBudget allows no eviction now.
        429 if matches!(call, Call::Evict { .. }) => TryResult::Final(Outcome::Conflict),
        // 401 (Unauthorized) can occur while the token is being replaced.
        401 | 408 | 429 | 500..=599 => TryResult::Again(reason(code, body)),
        _ => TryResult::Final(Outcome::Refused(reason(code, body))),
    }
}

/// Longest pause that a server gets. An overloaded API server asks for no more, but a proxy may.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(32);

/// Pause for a busy server that does not say how long it needs. The API server starts with the same value.
const BUSY: Duration = Duration::from_secs(1);

/// How long the server asks to wait before the next try. `None` if it does not ask.
#[must_use]
pub fn retry_after(code: u16, headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    // The API server never sends a date here.
    let seconds = value.and_then(|value| value.trim().parse().ok());
    let asked = seconds.map(Duration::from_secs);
    asked
        .or((code == 429).then_some(BUSY))
        .map(|asked| asked.min(MAX_RETRY_AFTER))
}

/// Status code and message of the API server. The message is cut at a maximum length.
fn reason(code: u16, body: &[u8]) -> String {
    const LONGEST: usize = 300;
    let status: Option<Status> = serde_json::from_slice(body).ok();
    let message = status.map(|status| status.message).unwrap_or_default();
    format!("{code} {}", message.chars().take(LONGEST).collect::<String>())
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("invalid object: {error}"))
}

fn answer(call: &Call, body: &[u8], scope: &Scope) -> Result<Answer, String> {
    Ok(match call {
        Call::ReadLedger | Call::Ledger { .. } => Answer::Ledger(parse::<ConfigMapView>(body)?.ledger()),
        Call::ReadNode { .. } | Call::Taints { .. } | Call::ChangeNode { .. } => {
            Answer::Node(Box::new(parse::<NodeView>(body)?.node(scope)))
        }
        Call::ListPods { .. } | Call::ListNamespace { .. } => {
            let page: Page<PodView> = parse(body)?;
            Answer::Pods(page.items.iter().map(PodView::pod).collect())
        }
        Call::ListLeases => {
            let page: Page<LeaseView> = parse(body)?;
            Answer::Leases(page.items.iter().map(LeaseView::lease).collect())
        }
        Call::ReadNamespace { .. } => {
            let namespace = parse::<NamespaceView>(body)?;
            Answer::Namespace {
                opted_out: namespace.opted_out(),
                is_observed: scope.observes_namespace(namespace.labels()),
                labels: namespace.metadata.labels,
            }
        }
        Call::ReadClaim { .. } => {
            let claim = parse::<ClaimView>(body)?;
            Answer::Claim {
                shared: claim.shared(),
                volume: claim.volume(),
            }
        }
        Call::ReadVolume { .. } => Answer::Volume(parse::<VolumeView>(body)?.volume()),
        Call::ListAttachments { node } => {
            let page: Page<AttachmentView> = parse(body)?;
            Answer::Attachments(page.items.into_iter().filter_map(|view| view.on(node)).collect())
        }
        Call::ReadHeartbeat { .. } => Answer::Heartbeat(parse::<LeaseView>(body)?.renewed_ms()),
        Call::ReadReplicaSet { .. } | Call::ReadReplicationController { .. } => {
            Answer::ReplicaSet(parse::<ReplicaSetView>(body)?.replica_set())
        }
        Call::ReadDeployment { .. } => Answer::Deployment(parse::<DeploymentView>(body)?.deployment()),
        Call::Slice { .. } => Answer::Slice(parse::<SliceView>(body)?.slice()),
        Call::Mark { .. } | Call::Restore { .. } | Call::ChangePod { .. } | Call::FailPod { .. } => {
            Answer::Pod(Box::new(parse::<PodView>(body)?.pod()))
        }
        Call::ReadDriver { .. }
        | Call::Delete { .. }
        | Call::Force { .. }
        | Call::ReleaseLease { .. }
        | Call::Evict { .. }
        | Call::Condition { .. }
        | Call::Event { .. } => Answer::Nothing,
    })
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use super::*;
    use detector_core::remediation::api::http::build_request;
    use detector_core::remediation::api::objects::{EventObject, Pod, PodRef};

    fn read_reply(call: &Call, code: u16, body: &[u8]) -> TryResult {
        read(call, code, body, &Scope::default())
    }

    #[test]
    fn pod_that_a_steward_has_failed_is_told_from_one_that_has_failed_by_itself() {
        let call = Call::FailPod {
            pod: PodRef::default(),
            resource_version: String::new(),
        };
        let mark = &build_request(&mark(), "").body["status"]["conditions"][1];
        let patch = &build_request(&call, "").body["status"];
        for (message, is_ours) in [
            (&patch["conditions"][0]["message"], true),
            (&mark["message"], false),
        ] {
            let mut condition = mark.clone();
            condition["message"] = message.clone();
            let pod = serde_json::json!({"status": {"phase": patch["phase"], "conditions": [condition]}});
            let result = read_reply(&call, 200, pod.to_string().as_bytes());
            assert!(
                matches!(&result, TryResult::Final(Outcome::Done(Answer::Pod(pod)))
                    if pod.finished && pod.marked && pod.is_failed_by_steward == is_ours),
                "{result:?}"
            );
        }
    }

    fn mark() -> Call {
        Call::Mark {
            pod: PodRef::default(),
            at_ms: 0,
            ready_in: None,
            with_containers: false,
        }
    }

    fn slice() -> Call {
        Call::Slice {
            namespace: String::new(),
            name: String::new(),
            node: String::new(),
            positions: vec![0],
            with_serving: true,
        }
    }

    fn event() -> Call {
        Call::Event {
            object: EventObject::default(),
            warning: false,
            reason: "X",
            note: String::new(),
            at_ms: 0,
        }
    }

    #[test]
    fn status_code_decides_whether_call_is_tried_again() {
        let status = br#"{"kind":"Status","message":"no"}"#;
        for (call, code, wanted) in [
            (mark(), 404, TryResult::Final(Outcome::Missing)),
            (mark(), 409, TryResult::Final(Outcome::Conflict)),
            (mark(), 422, TryResult::Final(Outcome::Refused("422 no".into()))),
            (mark(), 403, TryResult::Final(Outcome::Refused("403 no".into()))),
            (mark(), 401, TryResult::Again("401 no".into())),
            (mark(), 429, TryResult::Again("429 no".into())),
            (mark(), 503, TryResult::Again("503 no".into())),
            (slice(), 422, TryResult::Final(Outcome::Conflict)),
            (event(), 409, TryResult::Final(Outcome::Done(Answer::Nothing))),
        ] {
            assert_eq!(read_reply(&call, code, status), wanted, "{call:?} {code}");
        }
    }

    #[test]
    fn slice_patch_that_a_policy_denies_is_refused() {
        let status =
            br#"{"message":"ValidatingAdmissionPolicy 'slices' with binding 'slices' denied request"}"#;
        let result = read_reply(&slice(), 422, status);
        assert!(
            matches!(result, TryResult::Final(Outcome::Refused(_))),
            "{result:?}"
        );
    }

    #[test]
    fn server_decides_how_long_to_wait_within_a_limit() {
        for (code, value, seconds) in [
            (429, Some("2"), Some(2)),
            (429, None, Some(1)),
            (429, Some("Thu, 01 Jan 2026 00:02:00 GMT"), Some(1)),
            (429, Some("32"), Some(32)),
            (503, Some("18446744073709551615"), Some(32)),
            (503, Some("-1"), None),
            (503, None, None),
        ] {
            let value = value.map(|value| (RETRY_AFTER, value.parse().unwrap_or_else(|_| panic!("{value}"))));
            let headers: HeaderMap = value.into_iter().collect();
            let wanted = seconds.map(Duration::from_secs);
            assert_eq!(retry_after(code, &headers), wanted, "{code} {headers:?}");
        }
    }

    #[test]
    fn answer_to_mark_has_the_new_version() {
        let body = br#"{"metadata":{"resourceVersion":"17"}}"#;
        let pod = Pod {
            resource_version: "17".into(),
            ..Pod::default()
        };
        let done = TryResult::Final(Outcome::Done(Answer::Pod(Box::new(pod))));
        assert_eq!(read_reply(&mark(), 200, body), done);
    }

    #[test]
    fn call_is_tried_again_when_answer_is_incomplete() {
        assert!(matches!(
            read_reply(&mark(), 200, b"{\"meta"),
            TryResult::Again(_)
        ));
        let long = format!("{{\"message\":\"{}\"}}", "x".repeat(100_000));
        let TryResult::Again(reason) = read_reply(&mark(), 500, long.as_bytes()) else {
            panic!("a server error is tried again");
        };
        assert!(reason.len() < 400);
    }
}
