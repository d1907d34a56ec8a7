//! `detector cluster plan`: `detector plan` with kubectl's configuration, and with the installed stewards' scope and
//! options of the forced move.

use std::process::ExitCode;

use clap::{ArgMatches, Command};

use super::{texts_from_cluster, texts_from_files};
use crate::read::api::{ClusterApi, has_code};
use crate::read::installation::{Component, Workload};
use crate::terminal::{print, print_error};
use detector_options::plan::{cluster_command, config};
use detector_options::raw::variable;
use detector_options::{environment, table};

/// The options that say which nodes and pods the stewards may touch, and when.
const SCOPE: [&str; 7] = [
    table::MOVE_AFTER.name,
    table::ENFORCE_NODES.name,
    table::ENFORCE_NAMESPACES.name,
    table::PROTECT_NODES.name,
    table::PROTECT_REMOVED_NODES.name,
    table::RELEASE_PODS.name,
    table::RELEASE_LEASES.name,
];

pub(in crate::cluster) fn command() -> Command {
    cluster_command()
}

/// Makes the plan from saved lists. None: the user gave none.
pub(in crate::cluster) fn from_files(options: &ArgMatches) -> anyhow::Result<Option<(String, String)>> {
    let config = config(options, environment)?;
    (!config.files.is_empty())
        .then(|| texts_from_files(&config))
        .transpose()
}

pub(in crate::cluster) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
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
        (is_scope || name.starts_with(&variable(table::FORCE.name))).then(|| value.to_owned())
    };
    let config = config(options, |name| environment(name).or_else(|| installed(name)))?;
    show(&texts_from_cluster(&config, api).await?)
}

pub(in crate::cluster) fn show((output, errors): &(String, String)) -> anyhow::Result<ExitCode> {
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

    use crate::tests::manual::assert_shown;
    use detector_core::identity::BootId;
    use detector_core::names;

    const SHOP: &str = include_str!("../../tests/testdata/shop.yaml");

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

    /// The shop, whose Job has this spec, and whose pod may ask for its release.
    fn job(spec: &str, asks: bool) -> String {
        let annotation = format!("uid: p2\n    annotations: {{{}: '{asks}'}}", names::RELEASE);
        SHOP.replace("uid: j}}", &format!("uid: j}}, spec: {{{spec}}}}}"))
            .replace("uid: p2", &annotation)
    }

    #[test]
    fn manual_shows_the_plans_for_a_job() -> anyhow::Result<()> {
        let hanging = job("podReplacementPolicy: Failed", false);
        assert_shown("plan of a Job that hangs", &plan(&hanging, "node-2")?);
        let forced = plan(&hanging, "node-2 --force=on")?;
        assert!(forced.contains("shop/report-x7k2p  off"), "{forced}");
        assert!(!forced.contains("asks for no fence"), "{forced}");

        let last_try = job("backoffLimit: 0", true);
        let off = plan(&last_try, "node-2")?;
        assert!(off.contains("the option release-pods is off"), "{off}");
        let on = plan(&last_try, "node-2 --release-pods=on")?;
        assert_shown("plan of a Job without retries", &on);

        let policy = "backoffLimit: 0, podFailurePolicy: {rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget}]}]}";
        let safe = plan(&job(policy, true), "node-2 --release-pods=on")?;
        assert!(safe.contains("released") && !safe.contains("WARNING"), "{safe}");
        Ok(())
    }

    /// Six nodes in three zones, with room for two cores each. Zone `b` has `node-2` and `node-5`.
    fn zones(steward_nodes: [u8; 3]) -> String {
        let node = |number: u8| {
            let zone = ["c", "a", "b"].get(usize::from(number % 3));
            json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": format!("node-{number}"), "uid": format!("n{number}"), "labels": {"topology.kubernetes.io/zone": zone}},
                "status": {"conditions": [{"type": "Ready", "status": "True"}], "allocatable": {"cpu": "2", "pods": "110"}}})
        };
        let pod = |namespace: &str, name: &str, node: u8, cpu: &str, labels| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-578c958dbb", "uid": "r", "controller": true});
            let owners = Vec::from_iter((namespace == "shop").then_some(owner));
            let spread = json!({"topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}});
            json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"namespace": namespace, "name": name, "uid": name, "labels": labels, "ownerReferences": owners},
                "spec": {"nodeName": format!("node-{node}"), "containers": [{"resources": {"requests": {"cpu": cpu}}}],
                    "topologySpreadConstraints": Vec::from_iter(name.contains("spread").then_some(spread))},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}})
        };
        let slice = |service: &str, nodes: [&str; 2]| {
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "endpoints": nodes.map(|node| json!({"nodeName": node})),
                "metadata": {"namespace": "shop", "name": service, "labels": {"kubernetes.io/service-name": service}}})
        };
        let mut items: Vec<_> = (1..=6).map(node).collect();
        for (number, node) in (1..).zip(steward_nodes) {
            let steward = json!({"app.kubernetes.io/component": "steward"});
            items.push(pod(
                names::NAMESPACE,
                &format!("steward-{number}"),
                node,
                "0",
                steward,
            ));
            items.push(pod(
                "kube-system",
                &format!("etcd-{number}"),
                node,
                "0",
                json!({"component": "etcd"}),
            ));
        }
        items.extend([1, 3, 4, 6].map(|node| pod("shop", &format!("web-{node}"), node, "900m", json!({}))));
        items.extend(
            [
                ("web-small", "1100m"),
                ("web-large", "1200m"),
                ("web-spread", "100m"),
            ]
            .map(|(name, cpu)| pod("shop", name, 5, cpu, json!({}))),
        );
        items.extend([
            slice("web", ["node-1", "node-2"]),
            slice("search", ["node-2", "node-5"]),
        ]);
        items.extend(
            ["kube-system", names::NAMESPACE]
                .map(|name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})),
        );
        format!(
            "{SHOP}---\n{}\n",
            json!({"apiVersion": "v1", "kind": "List", "items": items})
        )
    }

    #[test]
    fn manual_shows_the_plan_for_a_zone() -> anyhow::Result<()> {
        assert_shown("plan of a zone", &plan(&zones([1, 2, 3]), "--zone=b")?);
        let error = plan(&zones([1, 2, 3]), "--zone=d")
            .err()
            .map(|error| error.to_string());
        assert_eq!(
            error.as_deref(),
            Some("--zone: no Node is in zone \"d\"; allowed: a, b, c")
        );
        Ok(())
    }

    #[test]
    fn plan_for_several_nodes_depends_on_their_share_and_on_the_stewards() -> anyhow::Result<()> {
        for (stewards, nodes, reaction, moved, left) in [
            ([1, 2, 3], "node-2 node-5", "at_once", 4, 2),
            ([1, 3, 5], "node-2 node-5 node-6", "after_leases", 5, 2),
            ([1, 2, 5], "node-2 node-5", "none", 0, 1),
            ([2, 5, 6], "node-2 node-5 node-6", "none", 0, 0),
            ([1, 2, 3], "node-2 node-4 node-5 node-6", "after_leases", 6, 2),
        ] {
            let plan: serde_json::Value =
                serde_json::from_str(&plan(&zones(stewards), &format!("{nodes} --output=json"))?)?;
            let found = ["/reaction", "/moved_pods", "/stewards/left", "/etcd/left"]
                .map(|path| plan.pointer(path).cloned());
            assert_eq!(json!(found), json!([reaction, moved, left, left]), "{nodes}");
        }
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
