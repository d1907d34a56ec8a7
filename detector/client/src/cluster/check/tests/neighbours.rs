//! Other programs, platforms and options that do not go well with the detector.

use super::*;

#[test]
fn agents_without_real_time_priority_are_a_problem_unless_it_is_wanted() {
    let refuse = |facts: &mut Facts| {
        let mesh = facts.mesh.as_mut().unwrap();
        (mesh.without_realtime, mesh.first_without_realtime) = (1, vec!["n1".to_owned()]);
    };
    assert_problem("real time", Level::Degraded, "n1", refuse);
    let mut facts = healthy();
    refuse(&mut facts);
    facts.installation.agents = Some(stewards(&[("realtime", "normal")]));
    assert_eq!(find(&facts, "real time").unwrap().level, Level::Fine);
}

#[test]
fn option_that_calls_healthy_nodes_sick_is_named() {
    let evacuate = |value: &'static str, with_condition: usize| {
        move |facts: &mut Facts| {
            facts.installation.stewards = Some(stewards(&[("evacuate", value)]));
            for node in facts.nodes.iter_mut().take(with_condition) {
                node.status
                    .conditions
                    .push(serde_json::from_value(json!({"type": "Mine", "status": "True"})).unwrap());
            }
        }
    };
    assert_problem(
        "options",
        Level::Degraded,
        "DiskPressure=False",
        evacuate("all,DiskPressure=false:5", 0),
    );
    assert_problem("options", Level::Degraded, "Mine=True", evacuate("Mine=True", 3));
    assert_eq!(problems(evacuate("Mine=True,Ready=False", 2)), []);
    assert_problem("options", Level::Degraded, "KernelReady/A=.", |facts| {
        facts.installation.agents = Some(stewards(&[("kernel-log-rules", "KernelReady/A=.")]));
        assert_eq!(find(facts, "options"), None);
        for node in facts.mesh.as_mut().unwrap().nodes.values_mut() {
            node.verdict = Verdict::Degraded;
        }
    });
}

#[test]
fn daemon_sets_without_our_toleration_are_listed() {
    let sets = [
        ("all", json!([{"operator": "Exists"}])),
        (
            "ours",
            json!([{"key": names::DEGRADED_TAINT, "operator": "Exists", "effect": "NoSchedule"}]),
        ),
        ("equal", json!([{"key": names::DEGRADED_TAINT}])),
        ("effect", json!([{"operator": "Exists", "effect": "NoExecute"}])),
        ("none", Value::Null),
    ];
    let sets = sets.map(|(name, tolerations)| {
        json!({
            "metadata": {"namespace": "a", "name": name},
            "spec": {"template": {"spec": {"tolerations": tolerations}}},
            "status": {"desiredNumberScheduled": 1},
        })
    });
    let facts = Facts {
        daemon_sets: serde_json::from_value(json!(sets)).unwrap(),
        ..healthy()
    };
    let found = find(&facts, "DaemonSets").unwrap().found;
    assert!(found.ends_with(": a/equal, a/effect, a/none"), "{found}");
}

#[test]
fn control_plane_is_a_place_for_a_steward() {
    let manifest = include_str!("../../../../../../deploy/base/steward.yaml");
    for key in crate::cluster::check::nodes::CONTROL_PLANE_TAINTS {
        assert!(
            manifest.contains(&format!("- {{operator: Exists, key: {key}}}")),
            "{key}"
        );
        let found = problems(|facts| {
            facts.installation = Installation::default();
            let taints = json!([{"key": key, "effect": "NoSchedule"}]);
            facts.nodes.first_mut().unwrap().spec.taints = serde_json::from_value(taints).unwrap();
        });
        assert_eq!(found, []);
    }
}
