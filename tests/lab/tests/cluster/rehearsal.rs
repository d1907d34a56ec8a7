//! Stewards in mode `observe` rehearse their writes, and `detector cluster check` names who refuses or delays them.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::wait::until;
use detector_lab::workload::deploy_nginx;

use crate::{LIMIT, agents_and_stewards, eventually, up};

/// A slow webhook for pods, a broken one for Nodes, and a policy for slices. They hinder only the stewards.
const OBSTACLES: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: slow}
webhooks:
- name: slow.lab.local
  admissionReviewVersions: [v1]
  sideEffects: None
  failurePolicy: Ignore
  timeoutSeconds: 1
  clientConfig: {url: "https://MUTE/"}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods]}]
  matchConditions: [{name: steward, expression: "request.userInfo.username.endsWith(':steward')"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: broken}
webhooks:
- name: broken.lab.local
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: default, name: missing}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]
  matchConditions: [{name: steward, expression: "request.userInfo.username.endsWith(':steward')"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: strict}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [discovery.k8s.io], apiVersions: [v1], operations: [UPDATE], resources: [endpointslices]}]}
  validations: [{expression: "!request.userInfo.username.endsWith(':steward')"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: strict}
spec: {policyName: strict, validationActions: [Deny]}
"#;

/// The output of `check`. Its exit code is 1 after a problem.
fn check(lab: &Lab) -> String {
    lab.detector_cluster(&["check"])
        .unwrap_or_else(|error| format!("{error:#}"))
}

/// Restarts the stewards, so that they rehearse soon. Returns the first output of `check` that has all these texts.
fn await_check(lab: &Lab, texts: &[&str]) -> Result<String> {
    lab.restart_stewards()?;
    let mut output = String::new();
    until("check shows the rehearsal", LIMIT * 2, || {
        output = check(lab);
        Ok(texts.iter().all(|text| output.contains(text)))
    })
    .with_context(|| format!("{texts:#?}\n{output}"))?;
    eprintln!("{output}");
    Ok(output)
}

/// All that a remediation would change.
fn state(lab: &Lab) -> Result<String> {
    let fields = "jsonpath={range .items[*]}{.metadata.name} {.metadata.ownerReferences} {.spec.taints} {.endpoints[*].conditions} \
                  {.status.conditions[?(@.type==\"DisruptionTarget\")]}{end}";
    lab.kubectl(&["get", "nodes,pods,endpointslices", "-o", fields])
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn check_names_who_refuses_or_delays_a_remediation() -> Result<()> {
    let lab = up(&Options::unique("rehearsal").with_detector(agents_and_stewards("observe")))?;
    deploy_nginx(&lab, LIMIT)?;
    // It accepts connections in the network of the API server, and never answers.
    let mute = lab.with_cluster(|_| Ok(TcpListener::bind("127.0.0.1:0")?))?;
    lab.apply(&OBSTACLES.replace("MUTE", &mute.local_addr()?.to_string()))?;
    let before = state(&lab)?;

    let output = await_check(
        &lab,
        &[
            "failed at the webhook broken.lab.local (in mutatingwebhookconfigurations/broken)",
            "was refused by the policy strict",
            "the handover of default/nginx-",
            "webhooks that match it: slow.lab.local (in validatingwebhookconfigurations/slow)",
        ],
    )?;
    ensure!(!output.contains("the mark of"), "{output}");

    let (_, rest) = output.split_once("matchConditions: ").context("no exemption")?;
    let exemption = rest.lines().next().unwrap_or_default();
    for (object, place) in [
        ("validatingwebhookconfiguration/slow", "/webhooks/0"),
        ("mutatingwebhookconfiguration/broken", "/webhooks/0"),
        ("validatingadmissionpolicy/strict", "/spec"),
    ] {
        let patch = format!("- {{op: add, path: {place}/matchConditions, value: {exemption}}}");
        lab.kubectl(&["patch", object, "--type=json", "-p", &patch])?;
    }
    await_check(
        &lab,
        &[
            "all dry runs for node-1, node-2, node-3 passed (taint: 3, EndpointSlice patch: ",
            ", handover: ",
            ", mark: ",
        ],
    )?;
    assert_eq!(state(&lab)?, before);

    // These stewards have the option `rebalance`.
    let no_evictions = "stewards may not evict pods";
    ensure!(!output.contains(no_evictions), "{output}");
    lab.kubectl(&[
        "delete",
        "clusterrolebinding",
        "node-failure-detector-steward-rebalance",
    ])?;
    eventually(|| {
        let output = check(&lab);
        ensure!(output.contains(no_evictions), "{output}");
        Ok(())
    })?;
    lab.down()
}
