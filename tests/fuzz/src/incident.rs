//! Target `incident`: the lines of an incident file.

use detector_controller::incident::{IncidentRecord, SCHEMA, Step};
use detector_controller::{Sickness, Stop};
use detector_core::identity::{BootId, IncidentId};
use detector_core::verdict::{Cause, Causes, Evidence, Hold, Verdict};
use detector_k8s::call::WriteKind;

/// Runs the target. Each line is a record or is refused. A record must stay the same when it is written and
/// read again.
pub fn run(bytes: &[u8]) {
    for line in bytes.split(|byte| *byte == b'\n') {
        match IncidentRecord::decode(line) {
            Ok(entry) => {
                assert_eq!(entry.v, SCHEMA);
                let again = entry.encode().expect("a record that was read can be written");
                assert!(!again.contains(&b'\n'), "a record must be one line");
                assert_eq!(IncidentRecord::decode(&again).map(rounded), Ok(rounded(entry)));
            }
            Err(unreadable) => assert!(!unreadable.to_string().is_empty()),
        }
    }
}

/// Rounds the weight, as its last digits can change: `serde_json` does not read each number exactly to the
/// last bit.
#[expect(clippy::cast_possible_truncation, reason = "the cast does the rounding")]
fn rounded(mut entry: IncidentRecord) -> IncidentRecord {
    if let Step::Verdict { evidence, .. } | Step::Looked { evidence, .. } = &mut entry.step {
        evidence.weight = f64::from(evidence.weight as f32);
    }
    entry
}

/// Seeds: a record for each kind of step.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let evidence = || Evidence {
        observers: 8,
        quorum: 5,
        silent: 6,
        unable: 1,
        losses: 40,
        window_us: 120_000,
        span_us: 121_000,
        weight: 35.5,
        last_echo_us: Some(140_000),
        first_loss_us: None,
    };
    let object = || "kube-system/node-1".to_owned();
    let steps = [
        Step::Suspected,
        Step::Verdict {
            verdict: Verdict::Dead,
            causes: Causes::NONE,
            evidence: evidence(),
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        },
        Step::Verdict {
            verdict: Verdict::Degraded,
            causes: Causes::NONE.with(Cause::Kubelet),
            evidence: Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        },
        Step::Held { hold: Hold::Storm },
        Step::Decided {
            write: WriteKind::Taint,
            object: object(),
            enforced: true,
        },
        Step::Written {
            write: WriteKind::Slice,
            object: object(),
            tries: 2,
        },
        Step::Failed {
            write: WriteKind::Delete,
            object: object(),
            reason: "409".to_owned(),
        },
        Step::Looked {
            dead: true,
            evidence: evidence(),
        },
        Step::Spared {
            pod: object(),
            reason: "a StatefulSet's".to_owned(),
        },
        Step::Connections {
            refused: 12,
            ended: 3,
            ports: None,
            enforced: true,
        },
        Step::Sick {
            cause: Sickness::Kubelet,
            evidence: "the kubelet is down".to_owned(),
            stop: Some(Stop::Turn),
        },
        Step::Paused,
        Step::Revoked,
        Step::Returned,
        Step::Closed,
    ];
    let entry = |step| IncidentRecord {
        v: SCHEMA,
        incident: IncidentId(1),
        node: "node-1".to_owned(),
        boot: BootId(2),
        steward: "node-2".to_owned(),
        at_us: 7,
        wall_ms: 8,
        step,
    };
    steps
        .into_iter()
        .filter_map(|step| entry(step).encode().ok())
        .collect()
}
