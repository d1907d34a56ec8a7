//! The mesh in the page: its heat map, and its hosts and links that need a look.

use detector_controller::decide::policy::describe_hold;
use detector_core::mesh_status::{LinkStatus, MeshStatus};
use detector_core::verdict::Verdict;

use super::heat_map::{self, LOSSY, loss, round_trip};
use super::html::Html;
use crate::tell::story::count;

/// Maximum number of hosts, and of links, in the tables.
const MAX_ROWS: usize = 20;

/// Writes the part about the mesh.
pub(super) fn write(mesh: Option<&MeshStatus>) -> Html {
    let mut html = Html::default();
    html.add("<section>\n<h2>Do the hosts hear each other?</h2>\n", &[]);
    let Some(mesh) = mesh else {
        html.add(
            "<p>This report has no state of the mesh: it was written from a file, or no steward runs.</p>\n</section>\n",
            &[],
        );
        return html;
    };
    html.add(
        "<p>Each row is a host, and each column is an observer that probes it. A blue cell shows how long an answer takes. \
         An orange or red cell shows that answers get lost. A red row is a problem of that host, and a red column is one of that \
         observer. Most cells of a large cluster are empty, as a host has eight observers.</p>\n",
        &[],
    );
    html.append(&heat_map::draw(mesh));
    html.add("<p class=\"legend\">", &[]);
    for (class, text) in [
        ("r1", "up to 0.3 ms"),
        ("r2", "1 ms"),
        ("r3", "5 ms"),
        ("r4", "20 ms"),
        ("r5", "more"),
        ("l1", "3 % lost or more"),
        ("l2", "10 % lost or more, or dead"),
        ("r0", "not measured"),
        ("self", "the host itself"),
    ] {
        html.add("<span><i class=\"{}\"></i>{}</span> ", &[&class, &text]);
    }
    html.add("</p>\n", &[]);
    add_hosts(&mut html, mesh);
    add_links(&mut html, mesh);
    if mesh.omitted_nodes + mesh.omitted_links > 0 {
        html.add(
            "<p class=\"dim\">The cluster is large, so {} and {} without a problem are left out.</p>\n",
            &[
                &count(mesh.omitted_nodes, "host"),
                &count(mesh.omitted_links, "link"),
            ],
        );
    }
    html.add("</section>\n", &[]);
    html
}

fn add_hosts(html: &mut Html, mesh: &MeshStatus) {
    let problems: Vec<_> = mesh
        .nodes
        .iter()
        .filter(|(_, member)| member.has_problem())
        .collect();
    if problems.is_empty() {
        html.add("<p>All hosts are healthy.</p>\n", &[]);
        return;
    }
    html.add("<h3>Hosts that need a look</h3>\n<div class=\"scroll\"><table><tr><th>Host<th>Verdict<th>Meaning</tr>\n", &[]);
    for (name, member) in problems.iter().take(MAX_ROWS) {
        let meaning = std::iter::once(meaning(member.verdict).to_owned());
        let causes = member.causes.iter().map(|cause| cause.to_string());
        let hold = member
            .hold
            .map(|hold| format!("on hold: {}", describe_hold(hold)));
        let profile = member
            .other_profile
            .then(|| "its agent has another profile than the stewards".to_owned());
        let reasons: Vec<String> = meaning.chain(causes).chain(hold).chain(profile).collect();
        let verdict = format!("{:?}", member.verdict);
        html.add(
            "<tr><td>{}<td>{}<td>{}</tr>\n",
            &[name, &verdict, &reasons.join("; ")],
        );
    }
    html.add("</table></div>\n", &[]);
    add_rest(html, problems.len(), "more host");
}

/// Explains a verdict in a few words.
const fn meaning(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Unknown => "too few hosts have heard it since its boot",
        Verdict::Alive => "it answers",
        Verdict::Degraded => "it answers, but a part of it has a problem",
        Verdict::Away => "its agent ended as planned",
        Verdict::Partial => "only some hosts hear it",
        Verdict::Deaf => "it sends, but receives nothing",
        Verdict::Leaving => "it shuts down or reboots",
        Verdict::Dead => "no other host hears it",
    }
}

fn add_links(html: &mut Html, mesh: &MeshStatus) {
    let is_alive = |name: &String| {
        mesh.nodes
            .get(name)
            .is_none_or(|member| member.verdict != Verdict::Dead)
    };
    let links = mesh.nodes.iter().flat_map(|(subject, member)| {
        let links = member.links.iter();
        links.map(move |(observer, link)| (observer, subject, *link))
    });
    let mut links: Vec<(&String, &String, LinkStatus)> = links
        .filter(|(observer, subject, link)| link.loss >= LOSSY && is_alive(observer) && is_alive(subject))
        .collect();
    if links.is_empty() {
        html.add("<p>No link loses 3 % of the answers or more.</p>\n", &[]);
        return;
    }
    links.sort_by_key(|(.., link)| std::cmp::Reverse(link.loss));
    html.add("<h3>Worst links</h3>\n<div class=\"scroll\"><table><tr><th>Observer<th>Host<th class=\"n\">Lost<th class=\"n\">Round trip</tr>\n", &[]);
    for (observer, subject, link) in links.iter().take(MAX_ROWS) {
        html.add(
            "<tr><td>{}<td>{}<td class=\"n\">{}<td class=\"n\">{}</tr>\n",
            &[observer, subject, &loss(link.loss), &round_trip(*link)],
        );
    }
    html.add("</table></div>\n", &[]);
    add_rest(html, links.len(), "more link");
}

/// Says how many rows have no room.
fn add_rest(html: &mut Html, rows: usize, noun: &str) {
    if rows > MAX_ROWS {
        html.add(
            "<p class=\"dim\">There are {} like these.</p>\n",
            &[&count(rows - MAX_ROWS, noun)],
        );
    }
}
