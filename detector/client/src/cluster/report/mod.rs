//! `detector cluster report`: one HTML file about the mesh and its incidents. It needs no other file and no script, so it
//! can be attached to a mail or a ticket.

mod heat_map;
mod html;
mod incident;
mod mesh;
mod windows;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use clap::{Arg, ArgMatches, Command};

use super::score::{Score, totals};
use crate::read::api::ClusterApi;
use crate::read::incident_list::{IncidentList, from};
use crate::read::incident_parts;
use crate::tell::outage;
use crate::tell::story::{date, duration};
use crate::terminal::print;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use html::Html;

const STYLE: &str = include_str!("style.css");

/// Defines the subcommand.
pub(super) fn command() -> Command {
    Command::new("report")
        .about("Write one HTML file about the mesh, all incidents and their score")
        .arg(
            Arg::new("html")
                .long("html")
                .value_name("FILE")
                .required(true)
                .value_parser(clap::value_parser!(PathBuf))
                .help("File to write. An existing one is replaced."),
        )
        .arg(from())
}

/// Runs the subcommand.
///
/// # Errors
/// The cluster cannot be read, or the file cannot be written.
pub(super) async fn run(api: anyhow::Result<ClusterApi>, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    let mesh = match (&api, matches.contains_id("from")) {
        (Ok(api), false) => api.mesh_status().await?,
        _ => None,
    };
    let (mut list, score) = Score::read(api, matches).await?;
    list.mesh = list.mesh.or(mesh);
    let path = matches.get_one::<PathBuf>("html").cloned().unwrap_or_default();
    std::fs::write(&path, page(&list, &score)).with_context(|| format!("--html {}", path.display()))?;
    print(&format!("wrote {}\n", path.display()))?;
    Ok(ExitCode::SUCCESS)
}

/// Writes the whole page.
fn page(list: &IncidentList, score: &Score) -> String {
    let mut html = Html::default();
    html.add(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n",
        &[],
    );
    // A browser then loads and runs nothing, whatever the names in the page are.
    html.add(
        "<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Dead nodes: report</title>\n<style>\n",
        &[],
    );
    html.add(STYLE, &[]);
    html.add(
        "</style>\n</head>\n<body>\n<header>\n<h1>How fast does this cluster notice a dead node?</h1>\n",
        &[],
    );
    if let Some(mesh) = &list.mesh {
        let mode = match mesh.mode {
            _ if mesh.paused => "The stewards are paused: they decide, but only undo their earlier steps.",
            Mode::Observe => "The stewards only observe: they decide, but move no pod.",
            Mode::Enforce => "The stewards move the pods of dead nodes.",
        };
        html.add("<p>State of {}. {}</p>\n", &[&date(mesh.written_ms), &mode]);
        if let Some(outage) = outage::tell(mesh, &list.incidents) {
            html.add("<p><b>Now:</b> {}</p>\n", &[&outage]);
        }
    }
    html.add("</header>\n", &[]);
    add_tiles(&mut html, list, score);
    add_score(&mut html, score);
    html.append(&windows::write(score));
    html.append(&mesh::write(list.mesh.as_ref()));
    add_incidents(&mut html, list);
    add_words(&mut html);
    html.add("</body>\n</html>\n", &[]);
    html.into_text()
}

/// The most important figures.
fn add_tiles(html: &mut Html, list: &IncidentList, score: &Score) {
    html.add("<section class=\"tiles\">\n", &[]);
    let mut tile = |value: &str, label: &str| {
        html.add("<div><b>{}</b><span>{}</span></div>\n", &[&value, &label]);
    };
    if let Some(mesh) = &list.mesh {
        let bad = mesh.nodes.values().filter(|member| member.has_problem()).count();
        let healthy = mesh.active_members().saturating_sub(bad);
        tile(&format!("{healthy} of {}", mesh.members), "hosts are healthy");
    }
    let deaths = list.incidents.iter().map(|incident| &incident.report);
    let deaths = deaths.filter(|report| !report.drill && report.verdict == Some(Verdict::Dead));
    let detected: Vec<u64> = deaths.clone().filter_map(|report| report.detected_ms).collect();
    let recovered: Vec<u64> = deaths.clone().filter_map(|report| report.recovered_ms).collect();
    for (mut times, label) in [
        (
            detected,
            "from the first lost probe to the verdict, in the median",
        ),
        (recovered, "until all replacements were Ready, in the median"),
    ] {
        times.sort_unstable();
        if let Some(median) = times.get(times.len().saturating_sub(1) / 2) {
            tile(&duration(*median), label);
        }
    }
    let states = deaths
        .filter(|report| !report.mistaken)
        .filter_map(|report| report.replacements);
    let waiting = states.clone().filter(|state| !state.is_final()).count();
    if waiting > 0 {
        tile(
            &format!("{waiting} of {}", states.count()),
            "deaths left a workload without its replacements",
        );
    }
    if let Some(median) = score.median_saved_ms {
        tile(
            &duration(median),
            "earlier than Kubernetes: the median of all evicted pods",
        );
    }
    let mistaken = format!("{} of {}", score.mistakes().count(), score.dead_verdicts);
    tile(&mistaken, "verdicts were mistaken");
    html.add("</section>\n", &[]);
}

fn add_score(html: &mut Html, score: &Score) {
    html.add(
        "<section>\n<h2>What would it have saved?</h2>\n\
         <p>In mode observe, the stewards decide, but Kubernetes acts alone. So each death shows both times: when the stewards \
         would have replaced a pod, and when Kubernetes evicted it. Nothing here is an estimate.</p>\n<ul>\n",
        &[],
    );
    for line in totals(score) {
        html.add("<li>{}</li>\n", &[&line]);
    }
    html.add("</ul>\n</section>\n", &[]);
}

fn add_incidents(html: &mut Html, list: &IncidentList) {
    html.add(
        "<section>\n<h2>Incidents</h2>\n<p>An incident begins when several hosts get no answer from another one. All its times count \
         from the first lost probe. The newest one is first.</p>\n",
        &[],
    );
    if list.incidents.is_empty() && list.unreadable.is_empty() {
        html.add("<p>There is none: no host was silent.</p>\n", &[]);
    }
    for (index, incident) in list.incidents.iter().rev().enumerate() {
        html.append(&incident::write(incident, list.mesh.as_ref(), index == 0));
        if let Some(remark) = incident_parts::remark(incident) {
            html.add("<p class=\"dim\">{}</p>\n", &[&remark.trim_end()]);
        }
    }
    for (name, problem) in &list.unreadable {
        html.add(
            "<p class=\"dim\">{} is left out, as this program cannot read it: {}</p>\n",
            &[name, problem],
        );
    }
    html.add("</section>\n", &[]);
}

/// The words that a reader of Kubernetes' own pages does not know.
fn add_words(html: &mut Html) {
    html.add("<section>\n<h2>Words</h2>\n<dl>\n", &[]);
    for (word, meaning) in [
        (
            "Probe",
            "A small packet that asks whether a host lives. Its kernel answers at once, also if its processors are busy.",
        ),
        (
            "Observer",
            "A host that probes another one. Each host has up to eight observers, and more than half of them must agree.",
        ),
        (
            "Steward",
            "One of three processes that collect the reports of all observers and decide.",
        ),
        (
            "Dead",
            "Enough observers lost every probe for a while, by default for 0.12 s.",
        ),
        (
            "Window",
            "The shortest silence that leads to Dead. A shorter window finds a dead host sooner, but takes more pauses for deaths.",
        ),
        (
            "Mistaken",
            "The host answered again without a restart. It was paused or cut off, but it was not dead.",
        ),
        (
            "Evict",
            "Kubernetes deletes a pod on a lost node, so that its owner creates another one. By default, it waits for 5 minutes.",
        ),
    ] {
        html.add("<dt>{}<dd>{}\n", &[&word, &meaning]);
    }
    html.add("</dl>\n</section>\n", &[]);
}

#[cfg(test)]
mod tests;
