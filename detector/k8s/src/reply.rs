//! The meaning of the API server's answer to a call: the call has ended, or it is tried again.

use detector_core::limit::is_transient;
use serde::Deserialize;

use crate::call::Call;
use crate::read::Answer;
use crate::scope::Scope;

/// How a call ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The call succeeded.
    Done(Answer),
    /// The object has changed: the API server answered 409, or a test in a JSON patch failed.
    Conflict,
    /// The object does not exist: the API server answered 404.
    Missing,
    /// The API server refused the call, and would refuse it again.
    Refused(String),
    /// The writer gave up after several tries. The write may have been done or not.
    GaveUp(String),
    /// The precondition did not hold or the call was cancelled, so there was no further try.
    Stale,
}

impl Outcome {
    /// The answer, if the call succeeded.
    #[must_use]
    pub const fn answer(&self) -> Option<&Answer> {
        match self {
            Self::Done(answer) => Some(answer),
            _ => None,
        }
    }

    /// Describes the outcome for the incident log.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Done(_) => String::from("done"),
            Self::Conflict => String::from("the object has changed"),
            Self::Missing => String::from("the object does not exist any more"),
            Self::Refused(reason) => format!("refused: {reason}"),
            Self::GaveUp(reason) => format!("given up after several tries: {reason}"),
            Self::Stale => String::from("not tried: the precondition does not hold any more"),
        }
    }
}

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
        200..=299 => match call.decode(body, scope) {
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
        // The API server evicts no pod that two budgets select, however often it is asked.
        500 if reason(code, body).contains("more than one PodDisruptionBudget") => {
            TryResult::Final(Outcome::Refused(reason(code, body)))
        }
        _ if is_transient(code) => TryResult::Again(reason(code, body)),
        _ => TryResult::Final(Outcome::Refused(reason(code, body))),
    }
}

/// Status code and message of the API server. The message is cut at a maximum length.
fn reason(code: u16, body: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Status {
        message: String,
    }
    const LONGEST: usize = 300;
    let status: Option<Status> = serde_json::from_slice(body).ok();
    let message = status.map(|status| status.message).unwrap_or_default();
    format!("{code} {}", message.chars().take(LONGEST).collect::<String>())
}

/// The admission step that refused a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refuser<'a> {
    /// The webhook with this name denied the write, or could not be called.
    Webhook(&'a str),
    /// The ValidatingAdmissionPolicy with this name.
    Policy(&'a str),
}

impl<'a> Refuser<'a> {
    /// Finds the name in a message of the API server, which has no field for it. The first name counts, because the rest
    /// is the refuser's own text.
    #[must_use]
    pub fn of(message: &'a str) -> Option<Self> {
        let quoted = |start: &str, end: char| {
            let (before, rest) = message.split_once(start)?;
            Some((before.len(), rest.split_once(end)?.0))
        };
        let webhook = quoted("webhook \"", '"').map(|(at, name)| (at, Self::Webhook(name)));
        let policy = quoted("ValidatingAdmissionPolicy '", '\'').map(|(at, name)| (at, Self::Policy(name)));
        let first = webhook.into_iter().chain(policy).min_by_key(|(at, _)| *at);
        first.map(|(_, refuser)| refuser)
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use super::*;
    use crate::call::build_request;
    use crate::objects::{EventObject, Pod, PodRef};

    fn read_reply(call: &Call, code: u16, body: &[u8]) -> TryResult {
        read(call, code, body, &Scope::default())
    }

    #[test]
    fn eviction_of_a_pod_with_two_budgets_is_refused() {
        let evict = Call::Evict {
            pod: PodRef::default(),
        };
        let answer = read_reply(
            &evict,
            500,
            br#"{"message": "This pod has more than one PodDisruptionBudget"}"#,
        );
        assert!(matches!(answer, TryResult::Final(Outcome::Refused(_))));
        assert!(matches!(read_reply(&evict, 500, b"{}"), TryResult::Again(_)));
    }

    #[test]
    fn pod_that_a_steward_has_failed_is_told_from_one_that_has_failed_by_itself() {
        let call = Call::FailPod {
            is_released: false,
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
            endpoints: [(0, String::new())].into(),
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
            (mark(), 408, TryResult::Again("408 no".into())),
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
