//! The forced move of an incident: its proof or what is missing, and what the host needs afterwards.

use detector_controller::incident::Step;
use detector_controller::node_incident::{ForceReport, NodeIncident, WriteReport};
use detector_core::mode::Mode;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::fence::Proof;

use super::{Advice, duration};
use detector_support::text::list;

/// The fix for a write that the API server has not accepted.
pub(super) const REFUSED: &str =
    "`kubectl detector check` shows missing rights and policies of the option force.";

const fn describe(proof: Proof) -> &'static str {
    match proof {
        Proof::Off => "the proof Off (a taint says that the machine is off)",
        Proof::Storage => "the proof Storage (each volume's driver takes the host's access away)",
        Proof::Gate => "the proof Gate (the host's own kernel has stopped its traffic)",
        Proof::Unknown => "a proof that this version of the program does not know",
    }
}

/// The writes about the Node.
fn writes(force: &ForceReport) -> impl Iterator<Item = (WriteKind, &WriteReport)> {
    let writes = [
        (WriteKind::FenceWanted, &force.request),
        (WriteKind::Fence, &force.fence),
        (WriteKind::NodeLost, &force.not_ready),
    ];
    writes
        .into_iter()
        .filter_map(|(kind, write)| Some((kind, write.as_ref()?)))
}

/// The pods that wait, and were not forced.
fn waiting<'a>(report: &NodeIncident, force: &'a ForceReport) -> Vec<&'a String> {
    let is_forced = |name: &String| report.pods.get(name).is_some_and(|pod| pod.force.is_some());
    force.waiting.iter().filter(|name| !is_forced(name)).collect()
}

/// Says whether the node is fenced. None: there is nothing to say.
pub(super) fn summary(report: &NodeIncident, is_back: bool) -> Option<String> {
    let (node, force) = (&report.node, report.force.as_ref()?);
    let proof = force.proof.map_or("a proof", describe);
    let has_returned = report.timeline.iter().any(|step| step.step == Step::Returned);
    let has_rebooted = has_returned || (is_back && !report.mistaken);
    match (force.fenced_ms().map(duration), &force.fence) {
        (Some(after), _) if has_rebooted => Some(format!("{node} was fenced after {after}, on {proof}.")),
        (Some(after), _) => Some(format!(
            "{node} was fenced after {after}, on {proof}. It needs a reboot before it gets pods again: reset it, as a clean shutdown could write to its old volumes."
        )),
        (None, Some(fence)) if report.mode == Some(Mode::Observe) => Some(format!(
            "They would have fenced {node} after {}, on {proof}. It would then need a reboot.",
            duration(fence.decided_ms)
        )),
        (None, _) => {
            let waiting = waiting(report, force);
            (!waiting.is_empty()).then(|| format!("No pod was forced, so these stayed: {}.", list(&waiting)))
        }
    }
}

/// The lines of the timeline, but for those about single pods.
pub(super) fn moments(report: &NodeIncident) -> Vec<(u64, String)> {
    let Some(force) = &report.force else {
        return Vec::new();
    };
    let proof = force
        .proof
        .zip(force.checked_ms)
        .map(|(proof, ms)| (ms, format!("Found {}.", describe(proof))));
    let writes = writes(force).map(|(kind, write)| {
        let what = kind.describe(&report.node);
        let text = match (write.written_ms, &write.why) {
            (Some(ms), _) => format!("Asked Kubernetes to {what}: done at {}.", duration(ms)),
            (None, Some(why)) => format!("Asked Kubernetes to {what}: failed: {why}."),
            (None, None) if report.mode == Some(Mode::Observe) => format!("Would {what}."),
            (None, None) => format!("Asked Kubernetes to {what}: no answer is recorded."),
        };
        (write.decided_ms, text)
    });
    proof.into_iter().chain(writes).collect()
}

/// Why pods were not forced.
pub(super) fn limits(report: &NodeIncident, is_back: bool) -> Vec<Advice> {
    let Some(force) = &report.force else {
        return Vec::new();
    };
    let node = &report.node;
    let failures = writes(force).filter_map(|(kind, write)| {
        let (what, why) = (kind.describe(node), write.why.as_ref()?);
        Some(Advice::new(
            format!("The API server did not {what}. Its answer: {why}."),
            REFUSED,
        ))
    });
    let missing = (!force.missing.is_empty()).then(|| {
        let plan = format!("`kubectl detector plan {node}` says which proof would move each pod.");
        let may_fence = force.proof.is_none() && !is_back && report.mode == Some(Mode::Enforce);
        Advice::new(
            format!("Not all pods could be forced: {}.", force.missing.join("; ")),
            if may_fence {
                format!("Make sure that the machine is off, then run `kubectl detector fence {node}`. {plan}")
            } else {
                plan
            },
        )
    });
    missing.into_iter().chain(failures).collect()
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use serde_json::{Value, json};

    use crate::read::incident_list::tests::incident;
    use crate::tell::story::{Story, is_back};

    /// A death in which `db-0` was forced, and `web` after its handover.
    fn fenced() -> Value {
        let write = |ms: u64| json!({"decidedMs": ms, "writtenMs": ms + 100});
        json!({
            "node": "n1", "verdict": "Dead", "mode": "enforce", "podsMoved": 2,
            "force": {"proof": "storage", "checkedMs": 3_400, "waiting": ["shop/db-0"], "fence": write(3_500)},
            "pods": {
                "shop/db-0": {"outcome": "deleted", "decidedMs": 3_700, "writtenMs": 3_800, "force": write(3_700)},
                "shop/web": {"outcome": "moved", "decidedMs": 150, "writtenMs": 160, "force": write(3_700)},
            },
            "workloads": {"shop/db-0": {"pods": 1, "forced": true, "state": "starting", "sinceMs": 3_900}},
        })
    }

    fn story(report: Value) -> Story {
        let report = incident(report).report;
        Story::new(&report, is_back(&report, None, None), true)
    }

    #[test]
    fn fenced_host_needs_a_reboot_until_it_has_had_one() {
        let mut report = fenced();
        let told = story(report.clone());
        let lines = told.timeline.iter().map(|moment| moment.text.as_str());
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [
                "Asked Kubernetes to replace 1 pod at once.",
                "Found the proof Storage (each volume's driver takes the host's access away).",
                "Asked Kubernetes to fence n1 until its next boot (taint out-of-service): done at 3.6 s.",
                "Asked Kubernetes to replace 2 pods by a forced delete.",
            ]
        );
        assert!(told.pods[0].title.starts_with("Deleted by force") && told.pods.len() == 1);
        assert!(told.workloads[0].contains("may wait for its volume"));
        assert!(
            told.summary
                .join(" ")
                .contains("n1 was fenced after 3.6 s, on the proof Storage")
        );
        report["heardAgainMs"] = json!(60_000);
        for is_same_boot in [true, false] {
            report["mistaken"] = json!(is_same_boot);
            let summary = story(report.clone()).summary.join(" ");
            assert_eq!(summary.contains("needs a reboot"), is_same_boot, "{summary}");
        }
    }

    #[test]
    fn observed_move_is_what_would_have_been() {
        let told = story(json!({
            "node": "n1", "verdict": "Dead", "mode": "observe",
            "force": {"proof": "off", "checkedMs": 3_400, "fence": {"decidedMs": 3_500}},
            "pods": {"shop/db-0": {"outcome": "deleted", "decidedMs": 3_700, "force": {"decidedMs": 3_700}}},
        }));
        assert!(
            told.summary
                .join(" ")
                .contains("would have fenced n1 after 3.5 s")
        );
        assert!(
            told.timeline
                .iter()
                .skip(1)
                .all(|moment| moment.text.starts_with("Would "))
        );
        assert_eq!(told.timeline.len(), 3);
        assert!(told.pods[0].title.starts_with("Would have been deleted by force"));
    }

    #[test]
    fn missing_proof_and_refused_writes_come_with_advice() {
        let told = story(json!({
            "node": "n1", "verdict": "Dead", "mode": "enforce",
            "force": {"waiting": ["shop/db-0"], "missing": ["no driver"], "request": {"decidedMs": 1, "why": "403"}},
        }));
        assert!(told.summary.join(" ").ends_with("these stayed: shop/db-0."));
        assert!(
            told.limits[0].why.contains("no driver") && told.limits[0].cure.contains("detector fence n1")
        );
        assert!(told.limits[1].why.contains("FenceWanted). Its answer: 403"));
        let mut report = fenced();
        report["pods"]["shop/web"]["force"] = json!({"decidedMs": 3_700, "why": "409"});
        assert!(
            story(report).pods[1]
                .title
                .ends_with("not confirmed their forced delete")
        );
    }
}
