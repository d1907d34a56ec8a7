use serde_json::{Value, json};

use super::{Facts, Finding, Level, diagnose, healthy};
use crate::cluster::check::facts::Rehearsal;
use crate::cluster::check::webhooks::{ConfiguredWebhook, EXEMPTION, Target};
use detector_controller::rehearsal::report::{Fault, Problem, Report, Write};
use detector_k8s::objects::webhook::Phase;

/// A cluster whose last rehearsal has this problem with `shop/web`. Webhooks whose names start with `mutate` do so.
pub(super) fn with_problem(write: Write, fault: Fault, webhooks: &Value) -> Facts {
    let webhooks = webhooks.as_array().unwrap().iter().flat_map(|webhook| {
        let is_mutating = webhook["name"].as_str().unwrap().starts_with("mutate");
        let configuration = json!({"metadata": {"name": "policies"}, "webhooks": [webhook]});
        let phase = if is_mutating {
            Phase::Mutating
        } else {
            Phase::Validating
        };
        ConfiguredWebhook::all_of(serde_json::from_value(configuration).unwrap(), phase)
    });
    let labels = |key: &str, value: &str| Some([(key.to_owned(), value.to_owned())].into());
    let problem = Problem {
        write,
        node: "n1".to_owned(),
        namespace: "shop".to_owned(),
        name: "web".to_owned(),
        took_ms: 612,
        fault,
    };
    let rehearsal = Rehearsal {
        report: Report {
            problems: vec![problem],
            ..Report::default()
        },
        age_s: 9,
        targets: vec![Target {
            object: labels("app", "web"),
            namespace: labels("team", "a"),
        }],
        webhooks: Some(webhooks.collect()),
    };
    Facts {
        rehearsal: Some(Ok(rehearsal)),
        ..healthy()
    }
}

fn finding(facts: &Facts) -> Finding {
    let mut findings = diagnose(facts);
    findings.retain(|finding| finding.check == "rehearsal");
    let [finding] = findings.try_into().unwrap();
    finding
}

fn webhook(name: &str, resource: &str) -> Value {
    json!({"name": name, "rules": [{"operations": ["UPDATE"], "apiGroups": ["*"], "resources": [resource], "scope": "*"}]})
}

#[test]
fn slow_write_names_the_webhooks_that_match_it() {
    let with = |field: &str, value: Value| {
        let mut webhook = webhook("w", "pods");
        webhook.as_object_mut().unwrap().insert(field.to_owned(), value);
        webhook
    };
    let rule = |operation: &str, group: &str, scope: &str| {
        with(
            "rules",
            json!([{"operations": [operation], "apiGroups": [group], "resources": ["*"], "scope": scope}]),
        )
    };
    let team = |operator: &str| {
        with(
            "namespaceSelector",
            json!({"matchExpressions": [{"key": "team", "operator": operator, "values": ["a"]}]}),
        )
    };
    for (write, webhook, is_named) in [
        (Write::Handover, webhook("w", "pods"), true),
        (Write::Handover, webhook("w", "pods/*"), true),
        (Write::Handover, webhook("w", "pods/status"), false),
        (Write::Mark, webhook("w", "*"), false),
        (Write::Mark, webhook("w", "*/*"), true),
        (Write::Mark, webhook("w", "*/status"), true),
        (Write::Taint, webhook("w", "pods"), false),
        (Write::Taint, rule("*", "", "Cluster"), true),
        (Write::Taint, rule("*", "", "Namespaced"), false),
        (Write::Slice, rule("UPDATE", "", "*"), false),
        (Write::Handover, rule("CREATE", "", "*"), false),
        (Write::Handover, team("In"), true),
        (Write::Handover, team("NotIn"), false),
        (Write::Handover, team("Exists"), true),
        (Write::Handover, team("DoesNotExist"), false),
        (
            Write::Handover,
            with("objectSelector", json!({"matchLabels": {"app": "web"}})),
            true,
        ),
        (
            Write::Handover,
            with("objectSelector", json!({"matchLabels": {"app": "db"}})),
            false,
        ),
        (
            Write::Handover,
            with(
                "matchConditions",
                json!([{"expression": "object.spec.hostNetwork"}]),
            ),
            true,
        ),
        (
            Write::Handover,
            with("matchConditions", json!([{"expression": EXEMPTION}])),
            false,
        ),
    ] {
        let finding = finding(&with_problem(write, Fault::Slow, &json!([webhook])));
        assert_eq!(finding.level, Level::Degraded);
        assert!(finding.found.contains("of shop/web took 612 ms"), "{finding:#?}");
        let named = finding
            .found
            .contains("w (in validatingwebhookconfigurations/policies)");
        assert_eq!(
            (named, finding.cure.contains(EXEMPTION)),
            (is_named, is_named),
            "{write:?} {webhook}"
        );
    }
}

#[test]
fn refusal_names_who_is_responsible() {
    let webhooks = json!([webhook("check.a", "pods"), webhook("mutate.b", "pods")]);
    for (code, message, named, unnamed, cure) in [
        (
            400,
            "admission webhook \"check.a\" denied the request: no",
            "check.a (in validatingweb",
            "mutate.b",
            EXEMPTION,
        ),
        (
            500,
            "failed calling webhook \"gone.c\": timeout",
            "at the webhook gone.c",
            "check.a",
            EXEMPTION,
        ),
        (
            422,
            "ValidatingAdmissionPolicy 'labels' with binding 'b' denied",
            "by the policy labels",
            "check.a",
            EXEMPTION,
        ),
        (
            422,
            "ValidatingAdmissionPolicy 'node-failure-detector-steward-pod-owner' with binding 'b' denied",
            "mutate.b (in mutatingweb",
            "check.a",
            EXEMPTION,
        ),
        (
            403,
            "User \"steward\" cannot patch",
            "cannot patch",
            "check.a",
            "install the chart",
        ),
    ] {
        let message = message.to_owned();
        let finding = finding(&with_problem(
            Write::Handover,
            Fault::Refused { code, message },
            &webhooks,
        ));
        assert_eq!(finding.level, Level::Degraded);
        assert!(
            finding.found.contains(named) && !finding.found.contains(unnamed),
            "{finding:#?}"
        );
        assert!(finding.cure.contains(cure), "{finding:#?}");
    }
}

#[test]
fn missing_or_good_rehearsal_is_no_problem() {
    let mut facts = with_problem(Write::Taint, Fault::Slow, &json!([]));
    facts.rehearsal.as_mut().unwrap().as_mut().unwrap().report = Report {
        nodes: ["n1".to_owned()].into(),
        writes: [(Write::Taint, 1), (Write::Mark, 2)].into(),
        ..Report::default()
    };
    let good = finding(&facts);
    assert_eq!(
        good.found,
        "9 s ago, all dry runs for n1 passed (taint: 1, mark: 2)"
    );
    assert_eq!(
        (good.level, finding(&healthy()).level),
        (Level::Fine, Level::Fine)
    );
}
