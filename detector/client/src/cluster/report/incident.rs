//! One incident in the page: a drawing with the times of stewards and Kubernetes, and the same text as `explain --all`.

use detector_controller::node_incident::NodeIncident;
use detector_core::mesh_status::MeshStatus;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;

use super::html::Html;
use crate::cluster::score::{Comparison, Death, PodState};
use crate::read::api::NamedIncident;
use crate::tell::story::{Advice, Story, count, date, duration, is_back};

/// Left and right edge of the drawing, as powers of ten in ms: 10 ms and 1,000 s.
const EDGES: (f64, f64) = (1.0, 6.0);

/// Marks of its scale, in ms.
const MARKS: [(u64, &str); 6] = [
    (10, "10 ms"),
    (100, "0.1 s"),
    (1_000, "1 s"),
    (10_000, "10 s"),
    (100_000, "100 s"),
    (1_000_000, "1000 s"),
];

/// Maximum number of pods in the drawing.
const MAX_PODS: usize = 12;

/// Writes an incident. Only its first line is visible until a reader opens it.
pub(super) fn write(incident: &NamedIncident, mesh: Option<&MeshStatus>, is_open: bool) -> Html {
    let report = &incident.report;
    let story = Story::new(report, is_back(report, mesh, None), true);
    let (class, word) = label(report);
    let mut html = Html::default();
    html.add(if is_open { "<details open>" } else { "<details>" }, &[]);
    html.add(
        "<summary><b>{}</b> <span class=\"tag {}\">{}</span> <time>{}</time> <span class=\"dim\">{}</span></summary>\n",
        &[&report.node, &class, &word, &date(report.started_ms), &incident.name()],
    );
    html.add("<p>{}</p>\n", &[&story.summary.join(" ")]);
    for (title, lines) in [
        ("Workloads", &story.workloads),
        ("Leases that the node held", &story.leases),
    ] {
        if !lines.is_empty() {
            html.add("<h4>{}</h4>\n<ul>\n", &[&title]);
            lines.iter().for_each(|line| html.add("<li>{}</li>\n", &[line]));
            html.add("</ul>\n", &[]);
        }
    }
    draw_times(&mut html, &Death::new(incident), report);
    if !story.observers.is_empty() {
        html.add("<h4>What the other hosts reported before the verdict</h4>\n<div class=\"scroll\"><table><tr><th>Host<th class=\"n\">Lost probes<th>Last heard it<th>This report</tr>\n", &[]);
        for [name, losses, heard, silence] in &story.observers {
            html.add(
                "<tr><td>{}<td class=\"n\">{}<td>{}<td>{}</tr>\n",
                &[name, losses, heard, silence],
            );
        }
        html.add("</table></div>\n", &[]);
    }
    html.add(
        "<h4>What happened, since {}</h4>\n<table class=\"steps\">\n",
        &[&story.start],
    );
    for moment in &story.timeline {
        let class = if moment.is_kubernetes { "kubernetes" } else { "" };
        html.add(
            "<tr class=\"{}\"><td class=\"n\">{}<td>{}</tr>\n",
            &[&class, &duration(moment.at_ms), &moment.text],
        );
    }
    html.add("</table>\n", &[]);
    if !story.pods.is_empty() {
        html.add("<h4>Pods</h4>\n", &[]);
    }
    for group in &story.pods {
        html.add(
            "<p>{}: {}</p>\n",
            &[&group.title, &advice_text(group.advice.as_ref())],
        );
        html.add("<ul>\n", &[]);
        for (pod, times) in &group.pods {
            html.add("<li><code>{}</code> {}</li>\n", &[pod, times]);
        }
        html.add("</ul>\n", &[]);
    }
    if !story.limits.is_empty() {
        html.add("<h4>Why not more was done</h4>\n<ul>\n", &[]);
        for advice in &story.limits {
            html.add("<li>{}</li>\n", &[&advice_text(Some(advice))]);
        }
        html.add("</ul>\n", &[]);
    }
    html.add("</details>\n", &[]);
    html
}

fn advice_text(advice: Option<&Advice>) -> String {
    advice.map_or_else(String::new, |advice| format!("{} {}", advice.why, advice.cure))
}

/// Class and text of the label beside the name.
fn label(report: &NodeIncident) -> (&'static str, String) {
    match report.verdict {
        _ if report.drill => ("calm", "drill".to_owned()),
        _ if report.sick.is_some() => ("warn", "sick".to_owned()),
        _ if report.is_short_pause() => ("calm", "a pause that moved nothing".to_owned()),
        _ if report.mistaken => ("warn", "mistaken".to_owned()),
        Some(verdict @ (Verdict::Dead | Verdict::Deaf)) => ("bad", format!("{verdict:?}")),
        Some(verdict) => ("calm", format!("{verdict:?}")),
        None => ("calm", "on hold".to_owned()),
    }
}

/// Draws when the stewards acted, and when Kubernetes did, on a logarithmic scale.
fn draw_times(html: &mut Html, death: &Death, report: &NodeIncident) {
    let is_observed = report.mode == Some(Mode::Observe);
    let recovery = Comparison {
        stewards_ms: report.recovered_ms,
        kubernetes_ms: None,
    };
    let clients = [("No new clients for its pods", death.clients, false)];
    let pods = death.pods.iter().take(MAX_PODS).map(|pod| {
        let is_waiting = is_observed && pod.state == PodState::Waiting;
        (pod.pod.as_str(), pod.times, is_waiting)
    });
    let rows: Vec<_> = clients
        .into_iter()
        .chain(pods)
        .chain([("All replacements Ready", recovery, false)])
        .filter_map(|(label, times, is_waiting)| {
            Some((label, times.stewards_ms?, times.kubernetes_ms, is_waiting))
        })
        .collect();
    if rows.is_empty() {
        return;
    }
    html.add(
        "<div class=\"times\">\n<div class=\"time\"><span></span><div class=\"scale\">",
        &[],
    );
    for (ms, text) in MARKS {
        html.add("<i style=\"left:{}%\">{}</i>", &[&percent(ms), &text]);
    }
    html.add("</div></div>\n", &[]);
    for (label, ours, kubernetes, is_waiting) in rows {
        html.add(
            "<div class=\"time\"><span title=\"{}\">{}</span><div class=\"track\">",
            &[&label, &label],
        );
        let from = percent(ours);
        if is_waiting {
            let width = 100.0 - from;
            html.add(
                "<i class=\"gap open\" style=\"left:{}%;width:{}%\"></i>",
                &[&from, &width],
            );
        }
        if let Some(ms) = kubernetes {
            let (to, title) = (percent(ms), format!("Kubernetes: {}", duration(ms)));
            let width = (to - from).max(0.0);
            html.add(
                "<i class=\"gap\" style=\"left:{}%;width:{}%\"></i>",
                &[&from, &width],
            );
            html.add(
                "<i class=\"dot theirs\" style=\"left:{}%\" title=\"{}\"></i>",
                &[&to, &title],
            );
        }
        let title = format!("Stewards: {}", duration(ours));
        html.add(
            "<i class=\"dot ours\" style=\"left:{}%\" title=\"{}\"></i></div></div>\n",
            &[&from, &title],
        );
    }
    let more = death.pods.len().saturating_sub(MAX_PODS);
    if more > 0 {
        html.add(
            "<p class=\"dim\">{} are in the list below.</p>\n",
            &[&count(more, "more pod")],
        );
    }
    html.add("<p class=\"dim\"><i class=\"dot ours\"></i> stewards", &[]);
    if is_observed {
        html.add(
            " <i class=\"dot theirs\"></i> Kubernetes by itself. A dashed line means that Kubernetes had not evicted the pod when a \
             steward last looked",
            &[],
        );
    }
    html.add(". Each mark is ten times the one before.</p>\n</div>\n", &[]);
}

/// Place of a time in the drawing.
fn percent(ms: u64) -> f64 {
    let (first, last) = EDGES;
    let place = ((ms.max(1) as f64).log10() - first) / (last - first);
    (place.clamp(0.0, 1.0) * 1_000.0).round() / 10.0
}

#[cfg(test)]
mod tests {
    use super::percent;

    #[test]
    fn scale_is_logarithmic_and_has_edges() {
        assert_eq!(
            [0, 10, 1_000, 1_000_000, u64::MAX].map(percent),
            [0.0, 0.0, 40.0, 100.0, 100.0]
        );
    }
}
