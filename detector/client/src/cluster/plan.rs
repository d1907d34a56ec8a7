//! `detector cluster plan`: `detector plan` with kubectl's configuration, and with the installed stewards' scope and
//! options of the forced move.

use std::process::ExitCode;

use clap::{ArgMatches, Command};

use super::api::{ClusterApi, has_code};
use super::installation::{Component, Workload};
use super::{print, print_error};
use crate::kube::plan;
use detector_options::environment;
use detector_options::plan::{cluster_command, config};
use detector_options::raw::variable;

/// The options that say which nodes and pods the stewards may touch.
const SCOPE: [&str; 3] = ["enforce-nodes", "enforce-namespaces", "protect-nodes"];

pub(super) fn command() -> Command {
    cluster_command()
}

/// Makes the plan from saved lists. None: the user gave none.
pub(super) fn from_files(options: &ArgMatches) -> anyhow::Result<Option<(String, String)>> {
    let config = config(options, environment)?;
    (!config.files.is_empty())
        .then(|| plan::texts_from_files(&config))
        .transpose()
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    // A file with options is meant to replace those of the installation.
    let stewards: Vec<Workload> = if options.contains_id("config") {
        Vec::new()
    } else {
        match api.list(&Component::Steward.workloads_path()).await {
            Err(error) if has_code(&error, 403) => Vec::new(),
            listed => listed?,
        }
    };
    let installed = |name: &str| {
        let value = stewards.first()?.variable(name)?;
        // All other options keep their defaults, as a later version may allow other values.
        let is_scope = SCOPE.iter().any(|option| variable(option) == name);
        (is_scope || name.starts_with(&variable("force"))).then(|| value.to_owned())
    };
    let config = config(options, |name| environment(name).or_else(|| installed(name)))?;
    show(&plan::texts_from_cluster(&config, api).await?)
}

pub(super) fn show((output, errors): &(String, String)) -> anyhow::Result<ExitCode> {
    if !output.is_empty() {
        print(&format!("{}\n", output.trim_end()))?;
    }
    if !errors.is_empty() {
        print_error(errors);
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::cluster::manual::assert_shown;
    use detector_core::identity::BootId;
    use detector_core::names;

    const SHOP: &str = include_str!("testdata/shop.yaml");

    /// The output of `plan` for these saved objects.
    fn plan(objects: &str, flags: &str) -> anyhow::Result<String> {
        let file = tempfile::NamedTempFile::with_suffix(".yaml")?;
        std::fs::write(&file, objects)?;
        let saved = format!("--from={}", file.path().display());
        let options =
            super::command().try_get_matches_from(["plan", &saved].into_iter().chain(flags.split(' ')))?;
        let (output, _) = super::from_files(&options)?.ok_or(anyhow::anyhow!("no files"))?;
        Ok(output)
    }

    #[test]
    fn manual_shows_the_plan_for_longhorn_behind_a_gate() -> anyhow::Result<()> {
        let guards = [1, 3].map(|member| format!("{member:016x}/0000000000000001"));
        let record = json!({"boot": BootId::of("boot"), "epoch": 5, "mode": "enforce", "pauseMs": 0, "guards": guards});
        let gate = format!(
            "labels: {{{0}: 'on'}}, annotations: {{{0}: '{record}', ",
            names::GATE
        );
        let objects = SHOP
            .replace("ebs.csi.aws.com", "driver.longhorn.io")
            .replace("annotations: {", &gate)
            .replace(
                "status: {conditions:",
                "status: {nodeInfo: {bootID: boot}, conditions:",
            );
        assert_shown("plan with Gate", &plan(&objects, "node-2 --force=on")?);
        Ok(())
    }

    #[test]
    fn manual_shows_the_plans_for_a_shop() -> anyhow::Result<()> {
        for (name, flags) in [
            ("plan", "node-2"),
            ("plan without a proof", "node-2 --force=on"),
            (
                "plan with Storage",
                "node-2 --force=on --force-drivers=ebs.csi.aws.com",
            ),
            ("plan of all nodes", "--all-nodes --force=on"),
        ] {
            assert_shown(name, &plan(SHOP, flags)?);
        }
        Ok(())
    }
}
