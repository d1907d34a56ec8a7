//! Tests the admission policies of `deploy/` on a real API server. They must allow what agents and stewards
//! do, and refuse each thing that they name. The accounts have all rights, so that only a policy can refuse a
//! request. At the end they lose them, and the roles of `deploy/` must forbid the rest.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod account;
mod agent;
mod force;
mod leases;
mod objects;
mod release;
mod restore;
mod roles;
mod steward;

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use detector_lab::detector::NAMESPACE;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use serde_json::json;

use account::{Account, MERGE, metadata};
use objects::{OBJECTS, Pods};

use crate::chart::{environment, rendered_file};
use crate::{REBALANCE_RIGHTS, eventually, up};

/// Rules that no request can reach here.
const UNREACHABLE: &[(&str, &str)] = &[
    // The API server compares the UID itself, before any policy.
    ("steward-pod-status", "by UID"),
    // Without the feature gate `CoordinatedLeaderElection`, the API server drops these fields.
    ("steward-leases", "a Lease with coordinated leader election"),
];

/// The roles and the policy that the chart adds for Leases.
fn lease_objects(force: bool) -> Result<String> {
    let values = [
        format!("steward.options.release-leases={}", leases::LISTED),
        format!("steward.options.force={force}"),
        format!("steward.options.force-lease-namespaces={}", force::NAMESPACES),
    ];
    rendered_file("leases.yaml", &values.each_ref().map(String::as_str))
}

/// All policies, with or without the option `force`.
pub(crate) fn policies(force: bool) -> Result<String> {
    let policies = rendered_file("admission.yaml", &[&format!("steward.options.force={force}")])?;
    Ok(format!("{policies}---\n{}", lease_objects(force)?))
}

/// Applies `deploy/base` with the component `deploy/force`.
fn apply_with_force(lab: &Lab) -> Result<()> {
    let folder = tempfile::tempdir()?;
    // kustomize takes only relative paths.
    let up = "../".repeat(folder.path().canonicalize()?.components().count());
    let deploy = format!("{up}{}/../../deploy", env!("CARGO_MANIFEST_DIR"));
    let kustomization =
        json!({"resources": [format!("{deploy}/base")], "components": [format!("{deploy}/force")]});
    std::fs::write(
        folder.path().join("kustomization.yaml"),
        kustomization.to_string(),
    )?;
    lab.kubectl(&["apply", "-k", &folder.path().display().to_string()])?;
    let variables = environment(lab, "deployment/steward")?;
    ensure!(
        variables.get("DETECTOR_FORCE").is_some_and(|value| value == "on"),
        "{variables:?}"
    );
    Ok(())
}

/// Name and message of each rule of these policies.
fn validations(policies: &str) -> BTreeSet<(String, String)> {
    let mut policy = "";
    let mut all = BTreeSet::new();
    for line in policies.lines() {
        if let Some(name) = line.strip_prefix("metadata: {name: node-failure-detector-") {
            policy = name.trim_end_matches('}');
        }
        if let Some((_, rest)) = line.split_once("message: \"") {
            all.insert((policy.to_owned(), rest.trim_end_matches("\"}").to_owned()));
        }
    }
    all
}

#[test]
#[ignore = "required: .ci/run"]
fn policies_allow_our_writes_and_refuse_what_they_name() -> Result<()> {
    try_all(false)
}

#[test]
#[ignore = "required: .ci/run"]
fn force_allows_the_forced_move_and_nothing_else() -> Result<()> {
    try_all(true)
}

fn try_all(force: bool) -> Result<()> {
    let options = Options::unique(&format!("admission-{}", u8::from(force))).with_nodes(0);
    let lab = up(&options)?;
    if force {
        apply_with_force(&lab)?;
    } else {
        lab.apply_deploy()?;
    }
    lab.apply(&lease_objects(force)?)?;
    lab.apply(OBJECTS)?;
    lab.apply(leases::OBJECTS)?;
    let (pods, forced, bound, fenced, unbound, steward) = lab.with_cluster(|admin| {
        restore::prepare(admin)?;
        let forced = force::prepare(admin)?;
        let nodes = admin.nodes()?;
        let agent_of = |name| {
            let node = nodes
                .iter()
                .find(|node| node.metadata.name.as_deref() == Some(name));
            admin.token(NAMESPACE, "agent", node)
        };
        Ok((
            Pods::prepare(admin)?,
            forced,
            agent_of("own")?,
            agent_of("fenced")?,
            admin.token(NAMESPACE, "agent", None)?,
            admin.token(NAMESPACE, "steward", None)?,
        ))
    })?;
    let (mut refused, mut wrong) = lab.with_token(&bound, |cluster| {
        let mut account = Account::new(cluster);
        agent::tries(&mut account);
        Ok((account.refused, account.wrong))
    })?;
    let without_a_node = lab.with_token(&unbound, |cluster| {
        let mut account = Account::new(cluster);
        let body = metadata("annotations", json!({"node-failure-detector.io/alive": "a"}));
        let message = "an agent writes about its own Node only, with a bound token";
        account.refused("agent", message, ("PATCH", "/api/v1/nodes/own"), MERGE, &body);
        Ok(account.wrong)
    })?;
    wrong.extend(lab.with_token(&fenced, |cluster| {
        let mut account = Account::new(cluster);
        force::tries_of_an_agent(&mut account);
        Ok(account.wrong)
    })?);
    let by_steward = lab.with_token(&steward, |cluster| {
        let mut account = Account::new(cluster);
        steward::tries(&mut account, &pods)?;
        restore::tries(&mut account);
        leases::tries(&mut account);
        let tries = if force {
            force::tries_with
        } else {
            force::tries_without
        };
        tries(&mut account, &pods, &forced)?;
        Ok((account.refused, account.wrong))
    })?;
    refused.extend(by_steward.0);
    wrong.extend(without_a_node.into_iter().chain(by_steward.1));
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));

    refused.extend(
        UNREACHABLE
            .iter()
            .map(|(policy, message)| ((*policy).to_owned(), (*message).to_owned())),
    );
    let untested: Vec<_> = validations(&policies(force)?)
        .difference(&refused)
        .cloned()
        .collect();
    ensure!(
        untested.is_empty(),
        "no request tested these rules: {untested:#?}"
    );

    try_roles(&lab, &bound, &steward, force)?;
    lab.down()
}

/// Takes all rights away that `deploy/` does not grant, and tries the tokens of an agent and a steward.
fn try_roles(lab: &Lab, agent: &str, steward: &str, force: bool) -> Result<()> {
    lab.kubectl(&["delete", "clusterrolebinding", "too-wide"])?;
    let mut allowed = lab.with_token(agent, |cluster| {
        let mut account = Account::new(cluster);
        roles::tries_of_an_agent(&mut account);
        force::tries_with_roles(&mut account, false);
        Ok(account.wrong)
    })?;
    allowed.extend(lab.with_token(steward, |cluster| {
        let mut account = Account::new(cluster);
        roles::tries_of_a_steward(&mut account);
        leases::tries_with_roles(&mut account);
        force::tries_with_roles(&mut account, force);
        Ok(account.wrong)
    })?);
    ensure!(allowed.is_empty(), "{}", allowed.join("\n"));

    lab.apply(REBALANCE_RIGHTS)?;
    eventually(|| lab.with_token(steward, roles::evict))
}
