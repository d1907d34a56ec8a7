//! The part of the score that says which window is safe.

use std::cmp::Reverse;

use serde_json::Value;

use super::{Score, move_after};
use crate::read::api::ClusterApi;
use crate::read::incident_list::IncidentList;
use crate::tell::story::{count, date, duration};
use crate::terminal::paragraph::hang;
use detector_core::names;
use detector_core::steward::silences::{KEY, MARGIN, OUTAGE_MS, SilenceHistory, WindowAdvice, WindowScore};
use detector_k8s::http::config_map;
use detector_support::text::printable;

/// Number of nodes that are named for each window.
const NAMED_NODES: usize = 3;

/// Advice from a shorter time is provisional, because backups and maintenance often run once a week.
const WEEK_MS: u64 = 7 * 24 * 3_600_000;

/// Reads the history from the cluster, or without one from the saved list. None: there is none. The error is the name of
/// its ConfigMap, and why it cannot be read.
pub(in crate::cluster) async fn read(
    api: Option<&ClusterApi>,
    saved: &IncidentList,
) -> Result<Option<WindowAdvice>, (String, String)> {
    let history = read_key(api, saved, (names::SILENCES, KEY), SilenceHistory::decode).await?;
    Ok(history.as_ref().and_then(WindowAdvice::new))
}

/// The same for one key of any ConfigMap.
pub(super) async fn read_key<T>(
    api: Option<&ClusterApi>,
    saved: &IncidentList,
    (name, key): (&str, &str),
    decode: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, (String, String)> {
    let is_it = |map: &&Value| map.pointer("/metadata/name").and_then(Value::as_str) == Some(name);
    let map = match api {
        Some(api) => api.get(&config_map(name)).await,
        None => Ok(saved.config_maps.iter().find(is_it).cloned()),
    };
    let value = map.map_err(|error| format!("{error:#}")).and_then(|map| {
        let text = map.as_ref().and_then(|map| map.get("data")?.get(key)?.as_str());
        text.map(decode).transpose()
    });
    value.map_err(|problem| (name.to_owned(), printable(&problem)))
}

/// A window as the option `profile` takes it.
pub(in crate::cluster) fn option_value(window_ms: u64) -> String {
    if window_ms.is_multiple_of(1_000) {
        format!("{}s", window_ms / 1_000)
    } else {
        format!("{window_ms}ms")
    }
}

/// The windows that are worth a row: up to the safe one.
pub(in crate::cluster) fn rows(advice: &WindowAdvice) -> impl Iterator<Item = &WindowScore> {
    let last_ms = advice.safe_window_ms.unwrap_or(u64::MAX);
    advice.windows.iter().filter(move |row| row.window_ms <= last_ms)
}

/// The nodes with the most mistaken verdicts.
pub(in crate::cluster) fn nodes(row: &WindowScore) -> String {
    let mut nodes: Vec<_> = row.nodes.iter().collect();
    nodes.sort_by_key(|(_, verdicts)| Reverse(**verdicts));
    let (mut parts, mut rest) = (Vec::new(), row.mistaken_verdicts);
    for (name, verdicts) in nodes.into_iter().take(NAMED_NODES) {
        parts.push(format!("{} ({verdicts})", printable(name)));
        rest = rest.saturating_sub(*verdicts);
    }
    parts.extend((rest > 0).then(|| format!("others ({rest})")));
    parts.join(", ")
}

/// The advice as sentences. `report` has them too.
pub(in crate::cluster) fn sentences(advice: Option<&WindowAdvice>) -> Vec<String> {
    let Some(advice) = advice else {
        return vec![format!(
            "There is no history of silences. Stewards begin one in the ConfigMap {} within a minute of their start.",
            names::SILENCES
        )];
    };
    let longest = advice.longest.as_ref().map_or_else(
        || "They saw no silence from which a node came back.".to_owned(),
        |longest| {
            format!(
                "The longest silence below {} from which a node came back lasted {}: {}, on {}.",
                duration(OUTAGE_MS),
                duration(longest.length_ms),
                longest
                    .node
                    .as_deref()
                    .map_or_else(|| "an unlisted node".to_owned(), printable),
                date(longest.began_ms)
            )
        },
    );
    let mut lines = vec![format!(
        "The stewards have watched for {}, since {}. {longest}",
        duration(advice.watched_ms),
        date(advice.since_ms)
    )];
    let present = option_value(advice.window_ms);
    let mut windows = advice.windows.iter();
    match windows.find(|row| Some(row.window_ms) == advice.safe_window_ms) {
        Some(safe) => {
            let value = option_value(safe.window_ms);
            lines.push(format!(
                "The shortest safe window is {value}: at least {MARGIN} times each silence that was seen. The window is \
                 {present} now; the chart's value options.profile={value} sets it. Unlike move-after, a longer window also \
                 delays the help for clients."
            ));
            lines.extend((safe.watched_ms < WEEK_MS).then(|| {
                format!(
                    "This is provisional after {}. Watch for a week, to include backups and maintenance.",
                    duration(safe.watched_ms)
                )
            }));
        }
        None => lines.push(format!(
            "No window is safe, because none is {MARGIN} times as long as that silence. The window is {present} now."
        )),
    }
    lines.push(format!(
        "At the present rate of probes, a silence below {} can go unseen. A window is rated only for the time in which \
         its silences could be seen. Observe with a shorter window to see more.",
        duration(advice.resolution_ms)
    ));
    lines.extend((advice.outages > 0).then(|| {
        format!(
            "The windows leave out {} of {} or more, as every window would have caused a verdict.",
            count(usize::try_from(advice.outages).unwrap_or(usize::MAX), "outage"),
            duration(OUTAGE_MS)
        )
    }));
    lines.extend(advice.longest.is_some().then(|| {
        format!(
            "To start again after you have fixed a cause: kubectl -n {} delete configmap {}",
            names::NAMESPACE,
            names::SILENCES
        )
    }));
    lines
}

/// The table and the sentences, for a terminal.
pub(super) fn render(score: &Score) -> String {
    let advice = score.advice.as_ref();
    let line = |window: &str, watched: &str, verdicts: &str, nodes: &str| {
        let line = format!("{window:<6}  {watched:>12}  {verdicts:>17}  {nodes}");
        format!("{}\n", line.trim_end())
    };
    let mut text = String::new();
    if let Some(advice) = advice {
        text.push_str(&line("WINDOW", "WATCHED", "MISTAKEN VERDICTS", "NODES"));
        for row in rows(advice) {
            let (window, verdicts) = (option_value(row.window_ms), row.mistaken_verdicts.to_string());
            text.push_str(&line(&window, &duration(row.watched_ms), &verdicts, &nodes(row)));
        }
        text.push('\n');
    }
    text.push_str("ADVICE\n");
    if let Some((sentence, command)) = move_after::advice(score) {
        text.push_str(&hang("- ", &sentence));
        text.extend(command.map(|command| format!("    {command}\n")));
    }
    text.extend(sentences(advice).iter().map(|sentence| hang("- ", sentence)));
    text
}

#[cfg(test)]
pub(in crate::cluster) mod tests {
    use std::time::Duration;

    use detector_core::identity::MemberId;
    use detector_core::judge::Silence;
    use detector_core::profile::Profile;
    use detector_core::steward::silences::{SeenSilences, SilenceRecorder};
    use detector_core::time::{Instant, Wall};
    use serde_json::json;

    use super::*;

    /// The history of ten seconds in `lan`, with these silences: name of the Node, and length in ms.
    pub(in crate::cluster) fn history(silences: &[(&str, u64)]) -> SilenceHistory {
        let name = |id: MemberId| Some(silences.get(usize::try_from(id.0).ok()?)?.0.to_owned());
        let silence = |(id, (_, length_ms)): (u64, &(&str, u64))| Silence {
            is_own: true,
            length: Duration::from_millis(*length_ms),
            began_at: Instant(0),
            subject: MemberId(id),
        };
        let mut seen = SeenSilences {
            silences: (0..).zip(silences).map(silence).collect(),
            is_watching: true,
            members: 9,
        };
        let mut recorder = SilenceRecorder::new(Profile::LAN);
        let mut now = Wall::default();
        for second in [0, 10] {
            now.at = Instant(second * 1_000_000_000);
            now.ms = 1_800_000_000_000 + second * 1_000;
            recorder.handle_seen(&seen, name, now);
            seen.silences.clear();
        }
        recorder.merge(&SilenceHistory::default(), now.ms)
    }

    fn assert_says(silences: &[(&str, u64)], parts: &[&str]) {
        let text = render(&Score {
            advice: WindowAdvice::new(&history(silences)),
            ..Score::default()
        });
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in parts {
            assert!(words.contains(part), "{part:?} is not in\n{text}");
        }
    }

    #[test]
    fn text_names_the_cost_of_each_window_and_the_safe_one() {
        assert_says(
            &[
                ("a", 70),
                ("b", 130),
                ("b", 70),
                ("c", 700),
                ("d", 70),
                ("e", 30_000),
            ],
            &[
                "NODES 60ms 10 s 5 b (2), a (1), c (1), others (1) 80ms 10 s 2 b (1), c (1) 120ms",
                "750ms 10 s 0 1s 10 s 0 1500ms 10 s 0 ADVICE",
                "watched for 10 s, since 2027-01-15 08:00:00 UTC",
                "lasted 700 ms: c, on",
                "The window is 120ms now; the chart's value options.profile=1500ms",
                "provisional after 10 s",
                "below 60 ms can go unseen",
                "1 outage of 10 s or more",
            ],
        );
        assert_says(&[], &["saw no silence", "safe window is 60ms"]);
        assert_says(
            &[("a\u{1b}[2J", 6_000)],
            &["No window is safe", "ms 10 s 1 a\u{fffd}[2J", "s: a\u{fffd}"],
        );
    }

    #[tokio::test]
    async fn saved_file_gives_the_advice_or_the_reason() {
        let from_file = async |text: String| {
            let map = json!({"metadata": {"name": names::SILENCES}, "data": {KEY: text}});
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), json!({"items": [{}, map]}).to_string()).unwrap();
            let arguments = ["score", "--from", file.path().to_str().unwrap()];
            let matches = crate::cluster::score::command().get_matches_from(arguments);
            let saved = IncidentList::read(Err(anyhow::anyhow!("no cluster")), &matches).await;
            read(None, &saved.unwrap()).await
        };
        let advice = from_file(history(&[("a", 70)]).encode().unwrap()).await;
        assert_eq!(advice.unwrap().unwrap().safe_window_ms, Some(160));
        let (name, problem) = from_file(r#"{"v":7}"#.to_owned()).await.unwrap_err();
        assert!(
            name == names::SILENCES && problem.contains("version 7"),
            "{problem}"
        );
    }
}
