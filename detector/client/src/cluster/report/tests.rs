use std::collections::BTreeMap;

use detector_core::mesh_status::{LinkStatus, MemberStatus, MeshStatus, VERSION};
use detector_core::steward::silences::WindowAdvice;
use detector_core::verdict::Verdict;
use serde_json::json;

use super::*;
use crate::cluster::score::windows::tests::history;
use crate::read::incident_list::tests::{incident, observed};
use crate::tests::fixture;

/// Text that is markup if it is not escaped.
const HOSTILE: &str = "</title></style><script>alert(1)</script>\"'><img src=x onerror=y>";

fn page(list: &IncidentList) -> String {
    super::page(list, &Score::new(list))
}

/// A mesh in which each host has up to eight observers.
fn mesh(names: &[String]) -> MeshStatus {
    let member = |index: usize| MemberStatus {
        verdict: if index == 1 { Verdict::Dead } else { Verdict::Alive },
        observers: 8,
        heard_by: 8,
        version: HOSTILE.to_owned(),
        echo: HOSTILE.to_owned(),
        links: names
            .iter()
            .cycle()
            .skip(index + 1)
            .take(names.len().saturating_sub(1).min(8))
            .enumerate()
            .map(|(place, name)| {
                let link = LinkStatus {
                    rtt_us: Some(100 << (place + index % 5)),
                    loss: if index % 50 == 7 { 60 } else { 0 },
                };
                (name.clone(), link)
            })
            .collect(),
        ..fixture::member("")
    };
    MeshStatus {
        v: VERSION,
        steward: HOSTILE.to_owned(),
        written_ms: 1_798_000_000_000,
        mode: Mode::Observe,
        paused: false,
        move_after_ms: None,
        learns_pauses: false,
        hold: None,
        lost_zones: Vec::new(),
        stewards: Vec::new(),
        members: names.len(),
        nodes: names
            .iter()
            .cloned()
            .enumerate()
            .map(|(index, name)| (name, member(index)))
            .collect::<BTreeMap<_, _>>(),
        left_nodes: Vec::new(),
        omitted_nodes: 0,
        omitted_links: 0,
        lost_paths: Vec::new(),
        refusing_partly: 0,
        without_realtime: 0,
        first_without_realtime: Vec::new(),
        long_windows: 0,
    }
}

fn names(number: usize) -> Vec<String> {
    (1..=number).map(|index| format!("node-{index}")).collect()
}

/// The names of all elements, in their order. Fails if one is not closed, or if an attribute is not in quotes.
fn elements(page: &str) -> Vec<String> {
    /// Elements that need no end tag.
    const OPEN: [&str; 6] = ["!doctype", "meta", "td", "th", "dt", "dd"];
    let mut all = Vec::new();
    let mut open: Vec<String> = Vec::new();
    for part in page.split('<').skip(1) {
        let (tag, _) = part.split_once('>').unwrap();
        let name = tag.split_whitespace().next().unwrap_or_default().to_owned();
        assert_eq!(tag.matches('"').count() % 2, 0, "<{tag}>");
        if let Some(name) = name.strip_prefix('/') {
            if !OPEN.contains(&name) {
                assert_eq!(open.pop().as_deref(), Some(name));
            }
        } else {
            if !OPEN.contains(&name.as_str()) {
                open.push(name.clone());
            }
            all.push(name);
        }
    }
    assert_eq!(open, Vec::<String>::new());
    all
}

fn number(elements: &[String], name: &str) -> usize {
    elements.iter().filter(|element| *element == name).count()
}

#[test]
fn page_has_a_cell_for_each_link_and_all_incidents() {
    for (hosts, links) in [(3, 6), (9, 72), (200, 1_600)] {
        let mut list = observed();
        list.mesh = Some(mesh(&names(hosts)));
        let page = page(&list);
        let elements = elements(&page);
        assert_eq!(number(&elements, "rect"), links + hosts);
        assert_eq!(number(&elements, "details"), list.incidents.len());
        assert!(page.len() < 1_000_000, "{}", page.len());
    }
}

#[test]
fn page_needs_no_other_file_and_no_script() {
    let mut list = observed();
    list.mesh = Some(mesh(&names(9)));
    let page = page(&list);
    for part in [
        "<script", "<link", "<img", "<iframe", "href=", "src=", "url(", "@import", "http:", "https:",
    ] {
        assert!(!page.contains(part), "{part}");
    }
    assert!(page.contains("default-src 'none'") && page.contains("prefers-color-scheme: dark"));
}

#[test]
fn page_tells_of_a_lost_zone() {
    let mut mesh = mesh(&names(9));
    mesh.nodes
        .values_mut()
        .take(3)
        .for_each(|node| node.silent = true);
    mesh.lost_zones = vec!["b".to_owned()];
    let list = IncidentList {
        mesh: Some(mesh),
        ..IncidentList::default()
    };
    assert!(page(&list).contains("<b>Now:</b> zone b is lost: 3 of 9 nodes are silent"));
}

#[test]
fn hostile_names_are_only_text() {
    let name = HOSTILE.to_owned();
    let pods = json!({HOSTILE: {"outcome": "stayed", "decidedMs": 1, "why": HOSTILE}});
    let vote = json!([{"observer": HOSTILE, "losses": 3}]);
    let timeline = json!([{"at_ms": 1, "step": "verdict", "verdict": "Partial", "reports": vote, "heard_by": HOSTILE,
        "evidence": {"observers": 1, "quorum": 1, "silent": 1, "unable": 0, "losses": 1, "span_us": 1, "weight": 1.0}}]);
    let list = IncidentList {
        incidents: vec![incident(
            json!({"node": HOSTILE, "pods": pods, "timeline": timeline}),
        )],
        unreadable: vec![(name.clone(), name.clone())],
        config_maps: Vec::new(),
        warning: None,
        mesh: Some(mesh(&[name, "b".to_owned(), "c".to_owned()])),
    };
    let page = page(&list);
    let elements = elements(&page);
    assert_eq!((number(&elements, "script"), number(&elements, "img")), (0, 0));
    assert!(page.contains("&#60;script&#62;alert(1)"));
}

#[test]
fn page_shows_the_time_to_recovery_and_what_has_not_recovered() {
    let death = |state: &str, recovered_ms: Option<u64>| {
        let workloads = json!({"shop/web": {"pods": 2, "ready": 2, "state": state, "sinceMs": 1_040, "reason": "unschedulable", "message": HOSTILE}});
        incident(
            json!({"verdict": "Dead", "mode": "enforce", "replacements": state, "recoveredMs": recovered_ms,
            "workloads": workloads, "leases": {"kube-system/kube-scheduler": {"releasedMs": 1_200}}}),
        )
    };
    let page = page(&IncidentList {
        incidents: vec![death("ready", Some(1_040)), death("pending", None)],
        ..IncidentList::default()
    });
    assert_eq!(number(&elements(&page), "script"), 0);
    for part in [
        "<b>1.0 s</b><span>until all replacements were Ready",
        "<b>1 of 2</b><span>deaths left a workload",
        "Pending since 1.0 s",
        "kube-scheduler: a steward released it after 1.2 s",
    ] {
        assert!(page.contains(part), "{part}");
    }
}

#[test]
fn page_rates_each_window_up_to_the_safe_one() {
    let score = Score {
        advice: WindowAdvice::new(&history(&[(HOSTILE, 70)])),
        ..Score::default()
    };
    let page = super::page(&IncidentList::default(), &score);
    let elements = elements(&page);
    assert_eq!((number(&elements, "tr"), number(&elements, "script")), (5, 0));
    assert!(page.contains("The shortest safe window is 160ms"), "{page}");
}

#[test]
fn report_from_a_file_has_no_mesh_and_says_so() {
    let page = page(&IncidentList::default());
    elements(&page);
    assert!(page.contains("no state of the mesh") && page.contains("There is none: no host was silent."));
}
