use super::*;
use crate::tests::fixture::stewards;
use detector_core::identity::BootId;
use detector_k8s::objects::fence::BootTaint;
use detector_k8s::objects::lease::LeaseName;

pub(super) fn switch_on(facts: &mut Facts) {
    let options = [
        ("force", "on"),
        ("force-drivers", "a.example"),
        ("force-lease-namespaces", "ceph"),
    ];
    facts.installation.stewards = Some(stewards(&options));
    facts
        .policies
        .get_or_insert_default()
        .insert("node-failure-detector-steward-leases".to_owned());
    facts.force.drivers = Some(BTreeMap::from([("a.example".to_owned(), true)]));
}

/// A Node in the boot `second` that was fenced in this boot.
pub(super) fn add_fenced_node(facts: &mut Facts, boot: &str) {
    let mut fenced = read(node(3));
    let fence = format!("{}/off", BootId::of(boot));
    fenced
        .metadata
        .annotations
        .insert(names::FENCED.to_owned(), fence);
    fenced.status.node_info.boot_id = "second".to_owned();
    facts.nodes.push(fenced);
}

fn add_waiting_node(facts: &mut Facts) {
    add_node(facts, "/status/conditions/0/type", json!(names::FENCE_WANTED));
}

#[test]
fn nothing_is_said_about_force_without_the_switch() {
    assert!(!render(&diagnose(&healthy())).contains("force"));
    assert_eq!(problems(switch_on), []);
}

#[test]
fn each_obstacle_of_a_forced_move_is_found() {
    type Change = fn(&mut Facts);
    let cases: [(&str, &str, Change); 9] = [
        ("force-drivers", "driver.longhorn.io attaches", |facts| {
            let name = "driver.longhorn.io";
            let options = [("force", "on"), ("force-drivers", name)];
            facts.installation.stewards = Some(stewards(&options));
            facts.force.drivers = Some(BTreeMap::from([(name.to_owned(), true)]));
        }),
        ("force-drivers", "rook-ceph.rbd.csi.ceph.com attaches", |facts| {
            let name = "rook-ceph.rbd.csi.ceph.com";
            let options = [("force", "on"), ("force-drivers", name)];
            facts.installation.stewards = Some(stewards(&options));
            facts.force.drivers = Some(BTreeMap::from([(name.to_owned(), true)]));
        }),
        ("force-drivers", "a.example is not installed", |facts| {
            facts.force.drivers = Some(BTreeMap::new());
        }),
        ("force-drivers", "a.example needs no attach", |facts| {
            facts.force.drivers = Some(BTreeMap::from([("a.example".to_owned(), false)]));
        }),
        ("force", "may not get csidrivers", |facts| {
            facts.force.missing_rights.push("get csidrivers".to_owned());
        }),
        ("force", "the policy p forbids", |facts| {
            facts.force.strict_policies.push("p".to_owned());
        }),
        ("fences", "not rebooted yet: n3", |facts| {
            add_fenced_node(facts, "second");
        }),
        ("fences", "wait for a proof on n3", add_waiting_node),
        ("options", "DETECTOR_FORCE_AFTER", |facts| {
            facts.installation.stewards = Some(stewards(&[("force-after", "0")]));
        }),
    ];
    for (check, found, change) in cases {
        assert_problem(check, Level::Degraded, found, |facts| {
            switch_on(facts);
            change(facts);
        });
    }
    let rebooted = problems(|facts| {
        switch_on(facts);
        add_fenced_node(facts, "first");
    });
    assert_eq!(rebooted, []);
}

#[test]
fn records_that_nobody_removes_are_found() {
    let found = "force is off";
    assert_problem("fences", Level::Degraded, found, |facts| {
        add_fenced_node(facts, "first");
    });
    assert_problem("fences", Level::Degraded, found, add_waiting_node);
    assert_problem("fences", Level::Degraded, found, |facts| {
        let mut tainted = read(node(3));
        tainted.spec.taints.push(BootTaint::Operator(BootId(1)).taint());
        facts.nodes.push(tainted);
    });
}

#[test]
fn long_leases_of_attachers_get_advice() {
    let mut facts = healthy();
    switch_on(&mut facts);
    let leases = [
        ("ceph", "external-attacher-leader-rbd", 137),
        ("ceph", "operator", 137),
        ("ebs", "external-attacher-leader-ebs", 15),
        ("vsphere", "external-attacher-leader-csi", 120),
    ];
    facts.force.leases = Vec::from(leases.map(|(namespace, name, seconds)| {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        (LeaseName { namespace, name }, seconds)
    }));
    let findings = diagnose(&facts);
    let finding = findings
        .iter()
        .find(|finding| finding.check == "CSI leaders")
        .unwrap();
    assert!(
        finding.found.ends_with(
            ": ceph/external-attacher-leader-rbd (137 s), vsphere/external-attacher-leader-csi (120 s)"
        ),
        "{finding:?}"
    );
    assert!(
        finding.cure.contains("With vsphere in force-lease-namespaces"),
        "{finding:?}"
    );
    assert_eq!(worst(&findings), Level::Fine);
}

#[test]
fn advice_counts_the_gate_as_a_proof() {
    let mut facts = healthy();
    facts.installation.stewards = Some(stewards(&[("force", "on")]));
    let (namespace, name) = ("ceph".to_owned(), "external-attacher-leader-rbd".to_owned());
    facts.force.leases.push((LeaseName { namespace, name }, 137));
    let text = render(&diagnose(&facts));
    for part in [
        "none is listed, so pods need an armed gate or a fence",
        "stewards release it after the proof Off or Gate",
    ] {
        assert!(text.contains(part), "{part} is not in\n{text}");
    }
}
