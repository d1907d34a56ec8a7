//! The plugin of 0.5.0 leaves out each part of an incident that has a word which it does not know, and a steward of 0.5.0 cannot read
//! such an object at all. A new verdict, hold, cause, step or write must therefore go into a new field of the object.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]

use detector_controller::incident::Step;
use detector_controller::node_incident::{IncidentReporter, PodOutcome, ReportCommand};
use detector_controller::{Sickness, Stop};
use detector_core::message::Ability;
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Evidence, Hold, Verdict};
use detector_k8s::call::WriteKind;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The places in which 0.5.0 takes only certain words. Add a word only when this test moves to a release that knows it.
#[rustfmt::skip]
const KNOWN: [(&[&str], &str); 10] = [
    (&["/verdict", "/timeline/verdict"], "Unknown Alive Degraded Away Partial Deaf Leaving Dead"),
    (&["/mode"], "observe enforce"),
    (&["/pods/a/outcome"], "moved deleted stayed"),
    (&["/timeline/step"], "suspected verdict held decided written failed looked spared connections stalled proof sick paused \
        revoked returned closed"),
    (&["/timeline/causes"], "agent kubelet runtime kernel network storage key control_path shared_identity"),
    (&["/timeline/reports/ability"], "able late_tick link_down never_heard most_silent not_observer starved"),
    (&["/timeline/hold"], "storm minority late_tick too_few_observers answered budget control_plane opted_out own_node ledger shared_identity"),
    (&["/timeline/write"], "ledger taint slice hand_over mark delete give_back untaint evict degraded_taint degraded_untaint condition event \
        lease restore fence_wanted fence node_lost force fail_pod unfence withdraw reinstate"),
    (&["/timeline/cause"], "kubelet runtime kernel storage network link pods condition"),
    (&["/timeline/stop"], "left_alone same_cause spreading outage older_steward turn budget"),
];

fn unknown_words(place: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(key, value)| unknown_words(&format!("{place}/{key}"), value))
            .collect(),
        Value::Array(items) => items.iter().flat_map(|item| unknown_words(place, item)).collect(),
        word => KNOWN
            .iter()
            .filter(|(places, words)| places.contains(&place) && !words.split(' ').any(|known| word == known))
            .map(|_| format!("{place}: {word}"))
            .collect(),
    }
}

/// All words of an enum of today. serde lists them in its error about a wrong one, so none can be forgotten here.
fn words<T: DeserializeOwned>(wrong: &Value) -> Vec<String> {
    let error = T::deserialize(wrong).err().unwrap().to_string();
    let words: Vec<String> = error.split('`').skip(3).step_by(2).map(str::to_owned).collect();
    assert!(words.len() > 1, "{error}");
    words
}

/// The object that a steward writes after a hold and this step. The record has the fields of all steps.
fn object_after(step: &str, field: &str, value: &Value) -> Value {
    let hold = json!({"v": 2, "incident": "00000000000000ab", "node": "n1", "boot": "00000000000000b0", "steward": "n9",
        "at_us": 0, "wall_ms": 0, "step": "held", "hold": "storm", "verdict": "Dead", "evidence": Evidence::default(),
        "write": "slice", "object": "a", "pod": "a", "enforced": true, "tries": 1, "reason": "b", "dead": true,
        "refused": 1, "ended": 1, "waiting": [], "cause": "link"});
    let mut record = hold.clone();
    record["step"] = json!(step);
    record[field] = value.clone();
    if step == "sick" {
        record["evidence"] = json!("c");
    }
    let mut reporter = IncidentReporter::default();
    for record in [hold, record] {
        reporter.handle_record(&serde_json::from_value(record).unwrap(), true, Instant(0));
    }
    let report = (0..20).find_map(|_| match reporter.poll(reporter.poll_timeout())? {
        ReportCommand::Write(draft) => Some(json!(draft.plan(&[])?.report)),
        _ => None,
    });
    report.unwrap_or_else(|| panic!("no object after {step} with {value}"))
}

#[test]
fn stewards_write_no_word_that_hides_an_incident() {
    let wrong = json!("?");
    let mut values = Vec::new();
    values.extend(
        words::<Verdict>(&wrong)
            .iter()
            .map(|word| ("verdict", json!(word))),
    );
    values.extend(words::<Hold>(&wrong).iter().map(|word| ("hold", json!(word))));
    values.extend(
        words::<WriteKind>(&wrong)
            .iter()
            .map(|word| ("write", json!(word))),
    );
    values.extend(
        words::<Sickness>(&wrong)
            .iter()
            .map(|word| ("cause", json!(word))),
    );
    values.extend(words::<Stop>(&wrong).iter().map(|word| ("stop", json!(word))));
    values.push(("causes", json!(words::<Cause>(&wrong))));
    let vote = |word| json!({"observer": "n2", "losses": 1, "ability": word});
    values.push((
        "reports",
        words::<Ability>(&wrong).into_iter().map(vote).collect(),
    ));

    let mut objects =
        vec![json!({"mode": words::<Mode>(&wrong), "pods": {"a": {"outcome": words::<PodOutcome>(&wrong)}}})];
    for step in words::<Step>(&json!({"step": wrong})) {
        objects.extend(
            values
                .iter()
                .map(|(field, value)| object_after(&step, field, value)),
        );
    }
    assert_eq!(unknown_words("", &json!(objects)), [""; 0]);
}
