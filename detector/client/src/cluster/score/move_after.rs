//! The part of the score that says which `move-after` covers the pauses of a cluster.

use super::Score;
use crate::read::api::NamedIncident;
use crate::tell::story::duration;
use detector_core::steward::silences::{MARGIN, OUTAGE_MS, WindowAdvice};
use detector_options::MAX_MOVE_AFTER;

/// Sets the option, and keeps all other values of the release.
pub(in crate::cluster) const COMMAND: &str = "helm upgrade node-failure-detector deploy/chart --reset-then-reuse-values --set steward.options.move-after";

const LIMIT_MS: u64 = MAX_MOVE_AFTER.as_secs() * 1_000;

/// The longest outage that `move-after` can cover, and after which the same boot returned. 0: there was none.
///
/// The history only counts its outages, but each has caused an incident. Those from before the history are left out, so that
/// its reset forgets them too.
pub(super) fn longest_outage_ms(advice: &WindowAdvice, incidents: &[NamedIncident]) -> u64 {
    let reports = incidents.iter().map(|incident| &incident.report);
    let pauses = reports.filter(|report| {
        (report.mistaken || report.is_short_pause()) && !report.drill && report.started_ms >= advice.since_ms
    });
    let lengths = pauses.filter_map(|report| report.heard_again_ms);
    let outages = lengths.filter(|ms| advice.outages > 0 && (OUTAGE_MS..LIMIT_MS).contains(ms));
    outages.max().unwrap_or_default()
}

fn longest_ms(advice: &WindowAdvice, outage_ms: u64) -> u64 {
    let silence_ms = advice.longest.as_ref().map_or(0, |longest| longest.length_ms);
    silence_ms.max(outage_ms).min(LIMIT_MS)
}

/// The longest silence, with a margin. That stops growing at 10 s, because each real death costs it too.
fn needed_ms(advice: &WindowAdvice, outage_ms: u64) -> u64 {
    let ms = longest_ms(advice, outage_ms);
    (ms * MARGIN).min(ms + OUTAGE_MS).min(LIMIT_MS)
}

/// The shortest value in whole seconds that covers each silence.
pub(super) fn safe_seconds(advice: &WindowAdvice, outage_ms: u64) -> u64 {
    needed_ms(advice, outage_ms).div_ceil(1_000).max(1)
}

/// Whether the longer of this `move-after` and the window covers each silence.
fn covers(advice: &WindowAdvice, outage_ms: u64, move_after_ms: u64) -> bool {
    needed_ms(advice, outage_ms) <= move_after_ms.max(advice.window_ms)
}

/// A sentence, and the command if the option should change. None: there is no history, or each node learns its own time.
pub(in crate::cluster) fn advice(score: &Score) -> Option<(String, Option<String>)> {
    let (advice, outage_ms) = (
        score.advice.as_ref().filter(|_| !score.learns_pauses)?,
        score.longest_outage_ms,
    );
    let present = score.move_after_ms.map_or_else(
        || "The present value of the option move-after is not known.".to_owned(),
        |ms| format!("The option move-after is {} now.", duration(ms)),
    );
    let pauses = format!("each pause below {} that was seen", duration(LIMIT_MS));
    if covers(advice, outage_ms, score.move_after_ms.unwrap_or_default()) {
        return Some((
            format!("{present} Pods already wait long enough for {pauses}, so nothing needs to change."),
            None,
        ));
    }
    let seconds = safe_seconds(advice, outage_ms);
    let sentence = format!(
        "{present} A value of {seconds} s leaves a margin for {pauses}; the longest lasted {}. Pods then wait for {seconds} s after a real \
         death. To set it:",
        duration(longest_ms(advice, outage_ms))
    );
    Some((sentence, Some(format!("{COMMAND}={seconds}"))))
}
