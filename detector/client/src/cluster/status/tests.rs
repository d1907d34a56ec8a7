mod manual;

use serde_json::json;

use super::{StatusReport, are_on_dead_nodes, installation_problems, mesh_problems, missing_pods};
use crate::read::installation::{Component, Installation, Workload};
use crate::tell::impact::Impact;
use crate::tests::fixture::{WRITTEN_MS, mesh};
use detector_core::long_window::{LongWindow, WindowReason};
use detector_core::mesh_status::MeshStatus;
use detector_core::verdict::{Cause, Causes, Hold, Verdict};

fn report(mesh: MeshStatus) -> StatusReport {
    StatusReport {
        problems: Vec::new(),
        outage: None,
        unobserved: Vec::new(),
        taints: Vec::new(),
        impact: Impact::default(),
        now_ms: WRITTEN_MS,
        is_switch_on: false,
        age_s: Some(4),
        mesh: Some(mesh),
    }
}

#[test]
fn healthy_cluster_is_a_table_without_a_problem() {
    let report = report(mesh(3));
    assert!(!report.has_problem());
    assert_eq!(
        report.text(),
        "mode observe, 3 members, stewards on n0, n1, 4 s ago\n\n\
         NODE  VERDICT  ROUND TRIP  LOSS   ECHO  AGENT  REMARK\n\
         n0    Alive    0.21 ms     < 2 %  tcx   0.1.0\n\
         n1    Alive    0.21 ms     < 2 %  tcx   0.1.0\n\
         n2    Alive    0.21 ms     < 2 %  tcx   0.1.0\n"
    );
}

#[test]
fn partial_refusals_are_noted_but_are_no_problem() {
    let mut mesh = mesh(3);
    mesh.refusing_partly = 2;
    let report = report(mesh);
    let text = report.text();
    assert!(
        text.contains("\n2 of 3 nodes reject connections to dead pods only partly"),
        "{text}"
    );
    assert!(!report.has_problem());
}

#[test]
fn longer_windows_are_named_with_reason_and_fix_but_are_no_problem() {
    let mut mesh = mesh(3);
    for (name, ms, reason) in [
        ("n0", 900, WindowReason::Stalled),
        ("n2", 3_000, WindowReason::MayStall),
    ] {
        mesh.nodes.get_mut(name).unwrap().long_window = Some(LongWindow { ms, reason });
    }
    mesh.long_windows = 2;
    let mut report = report(mesh);
    let text = report.text();
    for part in [
        "0.1.0  its window is 3000 ms\n",
        "on n2 (3000 ms), because the kernel may delay received packets while CPUs are busy\n  fix: use the agents' option",
        "on n0 (900 ms), because received packets were delayed in the last 10 minutes\n  fix: ",
    ] {
        assert!(text.contains(part), "{part} is not in\n{text}");
    }
    assert!(!report.has_problem());
    report.mesh.as_mut().unwrap().long_windows = 4_000;
    assert!(report.text().contains("In all, 4000 nodes have a longer window"));
}

#[test]
fn large_cluster_shows_only_nodes_with_a_problem() {
    let mut mesh = mesh(2_000);
    mesh.omitted_nodes = 3_000;
    let node = mesh.nodes.get_mut("n7").unwrap();
    (node.verdict, node.causes) = (Verdict::Degraded, Causes::NONE.with(Cause::Kubelet));
    let mut report = report(mesh);
    report.unobserved = vec!["fargate-1".to_owned()];
    assert!(report.has_problem());
    let text = report.text();
    let lines: Vec<&str> = text.lines().skip(3).collect();
    assert_eq!(
        lines,
        [
            "n7    Degraded  0.21 ms     < 2 %  tcx   0.1.0  the kubelet is down",
            "4999 healthy nodes are not shown",
            "no agent, so no verdict: fargate-1",
        ]
    );
}

#[test]
fn nodes_with_a_problem_come_first() {
    let mut mesh = mesh(3);
    let node = mesh.nodes.get_mut("n2").unwrap();
    (node.verdict, node.heard_by, node.hold) = (Verdict::Partial, 1, Some(Hold::Budget));
    let text = report(mesh).text();
    let first = text.lines().nth(3).unwrap();
    assert!(first.starts_with("n2    Partial"), "{text}");
    assert!(
        first.ends_with("on hold: as many nodes as allowed are in remediation; 1 of 2 observers hear it"),
        "{text}"
    );
}

#[test]
fn dead_node_shows_no_old_figures_and_explains_its_own_pods() {
    let mut mesh = mesh(3);
    mesh.nodes.get_mut("n2").unwrap().verdict = Verdict::Dead;
    for (waiting, expected) in [(&["n2"][..], true), (&["n2", "n1"], false), (&[], false)] {
        let waiting: Vec<_> = waiting.iter().map(|&name| name.to_owned()).collect();
        assert_eq!(are_on_dead_nodes(&waiting, Some(&mesh)), expected);
    }
    let text = report(mesh).text();
    assert!(text.contains("\nn2    Dead     -           -      tcx"), "{text}");
}

#[test]
fn missing_pods_are_named_with_their_nodes() {
    let workload = |ready: usize| -> Workload {
        let status = json!({"desiredNumberScheduled": 3, "numberReady": ready});
        serde_json::from_value(json!({"status": status})).unwrap()
    };
    let agents = |ready, waiting: &[String]| missing_pods(Component::Agent, Some(&workload(ready)), waiting);
    assert_eq!(agents(3, &[]), None);
    let problem = agents(2, &["n2".to_owned()]).unwrap();
    assert!(
        problem.starts_with("2 of 3 agents are ready, and not those on n2: "),
        "{problem}"
    );
    let problem = missing_pods(Component::Steward, None, &[]).unwrap();
    assert!(problem.starts_with("there are no stewards"), "{problem}");
}

#[test]
fn pause_and_missing_resource_are_problems() {
    let mut installation = Installation {
        stewards: Some(Workload::default()),
        has_incidents: true,
        ..Installation::default()
    };
    assert_eq!(installation_problems(&installation, None), [""; 0]);
    installation.paused = Some("upgrade".to_owned());
    installation.has_incidents = false;
    let problems = installation_problems(&installation, None);
    assert!(
        matches!(&problems[..], [paused, missing]
        if paused.contains("\"upgrade\"") && missing.contains("NodeIncident is missing")),
        "{problems:#?}"
    );
}

#[test]
fn pause_counts_only_when_the_stewards_have_confirmed_it() {
    let installation = Installation {
        paused: Some("upgrade".to_owned()),
        ..Installation::default()
    };
    for (paused, words) in [(false, "pods may still move"), (true, "no pod is moved")] {
        let mesh = MeshStatus { paused, ..mesh(3) };
        let problems = installation_problems(&installation, Some(&mesh)).concat();
        assert!(problems.contains(words), "{problems}");
    }
}

#[test]
fn problems_of_the_mesh_are_found() {
    let problems = |mesh: &MeshStatus, age_s: u64| mesh_problems(Some(mesh), WRITTEN_MS + age_s * 1_000);
    assert_eq!(problems(&mesh(3), 25), [""; 0]);
    // In a large cluster, the state is written less often.
    assert_eq!(problems(&mesh(5_000), 110), [""; 0]);
    assert_eq!(mesh_problems(None, 0).len(), 1);
    assert_eq!(problems(&mesh(2), 25), [""; 0]);
    assert!(problems(&mesh(1), 25).concat().contains("fewer than two members"));
    let mut mesh = mesh(2);
    mesh.hold = Some(Hold::Storm);
    mesh.nodes.get_mut("n1").unwrap().version = "0.2.0".to_owned();
    let found = problems(&mesh, 300).join("\n");
    for part in [
        "300 s old",
        "on hold: more than a third",
        "0.1.0 on 1, 0.2.0 on 1",
    ] {
        assert!(found.contains(part), "{part} is not in\n{found}");
    }
}

#[test]
fn silent_node_of_a_storm_explains_its_own_pods() {
    for (hold, heard_by, expected) in [
        (Some(Hold::Storm), 0, true),
        (Some(Hold::Storm), 1, false),
        (None, 0, false),
    ] {
        let mut mesh = mesh(5);
        mesh.hold = hold;
        let node = mesh.nodes.get_mut("n2").unwrap();
        (node.verdict, node.heard_by) = (Verdict::Partial, heard_by);
        let is_explained = are_on_dead_nodes(&["n2".to_owned()], Some(&mesh));
        assert_eq!(is_explained, expected, "{hold:?} {heard_by}");
    }
}

#[test]
fn node_that_has_left_is_named_explains_its_pods_and_does_not_count() {
    let mut mesh = mesh(2);
    mesh.nodes.remove("n1");
    mesh.left_nodes = vec!["n1".to_owned()];
    let problems = mesh_problems(Some(&mesh), WRITTEN_MS).concat();
    assert!(problems.contains("fewer than two members"), "{problems}");
    assert!(are_on_dead_nodes(&mesh.left_nodes, Some(&mesh)));
    let report = report(mesh);
    assert!(report.text().contains("\nleft the mesh, so no verdict: n1\n"));
    assert_eq!(json!(report).pointer("/mesh/left_nodes"), Some(&json!(["n1"])));
}
