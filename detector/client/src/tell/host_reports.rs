//! The part of `explain` that tells why a host died: what its agent reported before, and the crash that it found after the
//! reboot.

use jiff::Timestamp;
use serde_json::Value;

use super::story::duration;
use crate::read::api::ClusterApi;
use crate::terminal::paragraph::hang;
use detector_controller::node_incident::NodeIncident;
use detector_core::names;
use detector_k8s::view::NodeView;
use detector_support::crash::Crash;
use detector_support::text::printable;

/// Reports of this time before the silence are shown, in ms. An agent repeats an Event after 10 minutes.
const BEFORE_MS: u64 = 15 * 60_000;

/// The clocks of the host and of the steward may differ by this time, in ms.
const SKEW_MS: u64 = 60_000;

/// Reads the Events of the node, and returns the sections for them and for its conditions. An error becomes a remark, as the
/// rest of the incident can still be told.
pub(crate) async fn read(
    api: &ClusterApi,
    incident: &NodeIncident,
    node: &NodeView,
    is_whole: bool,
) -> String {
    let name = &incident.node;
    // The name becomes part of a query.
    if !name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte))
    {
        return String::new();
    }
    let path = format!(
        "/api/v1/namespaces/default/events?fieldSelector=involvedObject.kind%3DNode,involvedObject.name%3D{name}"
    );
    let newest = if is_whole { 20 } else { 3 };
    match api.list(&path).await {
        Ok(events) => sections(incident, &events, node, newest),
        Err(error) => {
            let remark = printable(&format!("The Events of the host cannot be read: {error:#}"));
            format!("{}\n{}", sections(incident, &[], node, newest), hang("", &remark))
        }
    }
}

fn sections(incident: &NodeIncident, events: &[Value], node: &NodeView, newest: usize) -> String {
    let started = incident.started_ms;
    let since = started.saturating_sub(BEFORE_MS);
    let events = events
        .iter()
        .filter(|event| text(event, "reportingComponent") == names::AGENT);
    let (crashes, reports): (Vec<_>, Vec<_>) =
        events.partition(|event| Crash::from_note(text(event, "message")).is_some());

    // A host that is back sooner has other things to report.
    let until = started.saturating_add(incident.heard_again_ms.map_or(SKEW_MS, |back| back.min(SKEW_MS)));
    let mut reports: Vec<_> = reports
        .into_iter()
        .filter_map(|event| Some((ms(text(event, "eventTime").parse().ok()?), event)))
        .filter(|(at, _)| (since..=until).contains(at))
        .collect();
    reports.sort_by_key(|(at, _)| *at);
    let mut output = String::new();
    if !reports.is_empty() {
        output.push_str(match incident.sick {
            Some(_) => "\nWHAT THE HOST REPORTED AROUND THE DIAGNOSIS\n",
            None => "\nWHAT THE HOST REPORTED BEFORE IT FELL SILENT\n",
        });
    }
    let omitted = reports.len().saturating_sub(newest);
    if omitted > 0 {
        output.push_str(&format!(
            "  `kubectl get events` lists {omitted} earlier reports.\n"
        ));
    }
    for (at, event) in reports.into_iter().skip(omitted) {
        let side = if at <= started { "before" } else { "after" };
        let time = format!("{} {side}", duration(started.abs_diff(at)));
        let report = format!("{}: {}", text(event, "reason"), text(event, "message"));
        output.push_str(&hang(&format!("{time:>20}  "), &printable(&report)));
    }

    // The condition has the crash for the whole boot, and Kubernetes keeps the Event for an hour.
    let notes = (node.status.conditions.iter()).map(|condition| condition.message.as_str());
    let back = started.saturating_add(incident.heard_again_ms.unwrap_or(BEFORE_MS));
    let crash = (notes.chain(crashes.into_iter().map(|event| text(event, "message"))))
        .filter_map(Crash::from_note)
        .filter(|crash| !incident.mistaken && (since..=back.saturating_add(SKEW_MS)).contains(&ms(crash.at)))
        .min_by_key(|crash| ms(crash.at).abs_diff(started));
    if let Some(crash) = crash {
        output.push_str("\nTHE KERNEL CRASHED\n");
        output.push_str(&hang("  ", &printable(&crash.cause)));
        output.push_str("  The host has the whole log in /sys/fs/pstore or /var/lib/systemd/pstore.\n");
    }
    output
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn ms(time: Timestamp) -> u64 {
    time.as_millisecond().try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{NodeIncident, NodeView, names};

    fn sections(incident: &NodeIncident, events: &[Value], node: &NodeView) -> String {
        super::sections(incident, events, node, 20)
    }

    /// It starts at 2026-01-01T12:00:00Z.
    fn incident() -> NodeIncident {
        NodeIncident {
            started_ms: 1_767_268_800_000,
            heard_again_ms: Some(90_000),
            ..NodeIncident::default()
        }
    }

    fn event(time: &str, reason: &str, message: &str) -> Value {
        json!({"reportingComponent": names::AGENT, "eventTime": format!("2026-01-01T{time}.000000Z"),
            "reason": reason, "message": message})
    }

    #[test]
    fn reports_of_the_last_minutes_are_shown_in_order() {
        let events = [
            event("11:59:52", "SoftLockup", "stuck \u{1b}[2J"),
            event("11:57:00", "HardwareError", "EDAC"),
            event("11:44:00", "TooEarly", ""),
            event("12:01:40", "TooLate", ""),
            json!({"reportingComponent": "kubelet", "eventTime": "2026-01-01T11:59:00Z", "reason": "NotOurs"}),
        ];
        let text = sections(&incident(), &events, &NodeView::default());
        let expected = [
            "",
            "WHAT THE HOST REPORTED BEFORE IT FELL SILENT",
            "    3 min 0 s before  HardwareError: EDAC",
            "        8.0 s before  SoftLockup: stuck \u{fffd}[2J",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
        assert_eq!(sections(&incident(), &[], &NodeView::default()), "");
    }

    #[test]
    fn only_the_crash_of_this_incident_is_shown() {
        let note = |time| format!("an earlier boot crashed at 2026-01-01T{time}Z: panic: Fatal exception");
        let node = |time| {
            let node =
                json!({"status": {"conditions": [{"message": format!("all is well; {}", note(time))}]}});
            serde_json::from_value(node).unwrap()
        };
        let from_node = sections(&incident(), &[], &node("12:00:00"));
        assert!(
            from_node.starts_with("\nTHE KERNEL CRASHED\n  panic: Fatal exception\n"),
            "{from_node}"
        );
        let events = [event("12:00:50", "KernelOops", &note("12:00:00"))];
        assert_eq!(sections(&incident(), &events, &NodeView::default()), from_node);
        for other in ["09:00:00", "12:10:00"] {
            assert_eq!(sections(&incident(), &[], &node(other)), "", "{other}");
        }
    }
}
