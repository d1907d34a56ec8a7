//! Tests of the chart `deploy/chart`: it gives the manifests of `deploy/base`, `deploy/openshift`,
//! `deploy/rebalance` and `deploy/force`, helm refuses wrong values, and an API server accepts all objects.
#![expect(clippy::indexing_slicing, reason = "a missing field of an object is null")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::helm::{self, CHART};
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::pods::agent_status;
use detector_lab::wait::until;
use serde_json::{Value, json};

use crate::{LIMIT, agents_and_stewards, up};

const NAME: &str = "node-failure-detector";

/// Kinds that the Prometheus operator and OpenShift bring, with their groups, scopes and plural names.
const FOREIGN_KINDS: [(&str, &str, &str, &str); 3] = [
    ("PodMonitor", "monitoring.coreos.com", "Namespaced", "podmonitors"),
    (
        "PrometheusRule",
        "monitoring.coreos.com",
        "Namespaced",
        "prometheusrules",
    ),
    (
        "SecurityContextConstraints",
        "security.openshift.io",
        "Cluster",
        "securitycontextconstraints",
    ),
];

/// In a lab without nodes, the hook of an uninstall cannot start.
const NO_NODE: &str = "--no-hooks";

/// Runs a helm command with these values. Returns its output, or its error as text.
fn run(mut command: Command, words: &[&str], values: &[&str]) -> Result<Result<String, String>> {
    command.args(words);
    for value in values {
        command.args(["--set", value]);
    }
    let output = command.output().context("starting helm")?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err(text(output.stderr))
    })
}

fn render(values: &[&str]) -> Result<Result<String, String>> {
    run(helm::command()?, &["template", NAME, CHART], values)
}

/// The rendered text of each template. Helm sorts the objects by kind.
fn files(rendered: &str) -> BTreeMap<&str, String> {
    let mut files = BTreeMap::new();
    let mut parts = rendered.split("---\n# Source: node-failure-detector/templates/");
    // Nothing comes before the first object.
    parts.next();
    for (name, object) in parts.filter_map(|part| part.split_once('\n')) {
        let object = object.trim();
        files
            .entry(name)
            .and_modify(|file| *file = format!("{file}---\n{object}\n"))
            .or_insert_with(|| {
                format!(
                    "# `cargo xtask docs` renders this file from deploy/chart/templates/{name}.\n\n{object}\n"
                )
            });
    }
    files
}

/// The objects of one template with these values.
pub(crate) fn rendered_file(name: &str, values: &[&str]) -> Result<String> {
    let rendered = render(values)?.map_err(anyhow::Error::msg)?;
    let file = files(&rendered).remove(name);
    file.with_context(|| format!("{name} has no objects with {values:?}"))
}

const FORCE: &str = "steward.options.force=on";

/// The templates whose objects these values change, add or remove.
fn changed_files(values: &[&str]) -> Result<Vec<String>> {
    let default = render(&[])?.map_err(anyhow::Error::msg)?;
    let rendered = render(values)?.map_err(anyhow::Error::msg)?;
    let (default, rendered) = (files(&default), files(&rendered));
    let names: BTreeSet<_> = default.keys().chain(rendered.keys()).collect();
    let changed = names
        .into_iter()
        .filter(|name| default.get(*name) != rendered.get(*name));
    Ok(changed.map(|name| (*name).to_owned()).collect())
}

#[test]
fn only_the_switch_force_changes_roles_and_policies() -> Result<()> {
    let drivers = "steward.options.force-drivers=ebs.csi.aws.com";
    let namespaces = "steward.options.force-lease-namespaces={a,b}";
    for switch in [
        "mode=enforce",
        "steward.options.force=off",
        "steward.options.force=false",
    ] {
        assert_eq!(
            changed_files(&[switch, drivers, namespaces])?,
            ["steward.yaml"],
            "{switch}"
        );
    }
    for switch in [FORCE, "steward.options.force=true"] {
        let expected = ["admission.yaml", "force.yaml", "steward.yaml"];
        assert_eq!(changed_files(&[switch, drivers])?, expected, "{switch}");
    }
    let leases = rendered_file("leases.yaml", &[FORCE, namespaces])?;
    assert_eq!(
        leases.matches("resources: [leases], verbs: [patch]}").count(),
        2,
        "{leases}"
    );
    ensure!(leases.contains("request.namespace in ['a', 'b']"), "{leases}");
    Ok(())
}

#[test]
fn leases_are_a_list_or_a_text_and_need_the_option() -> Result<()> {
    let lease_objects = |leases| {
        rendered_file(
            "leases.yaml",
            &[&format!("steward.options.release-leases={leases}")],
        )
    };
    assert_eq!(
        lease_objects("{a/x,b/y,a/z}")?,
        lease_objects(r"a/x\, b/y\,a/z\,a/x")?
    );
    for values in [&[][..], &["steward.options.release-leases="]] {
        let rendered = render(values)?.map_err(anyhow::Error::msg)?;
        ensure!(!rendered.contains("steward-leases"), "{values:?}");
    }
    Ok(())
}

#[test]
fn only_rebalance_and_evacuate_grant_evictions() -> Result<()> {
    for (value, is_granted) in [
        ("mode=enforce", false),
        ("steward.options.rebalance=off", false),
        ("steward.options.rebalance=false", false),
        ("steward.options.rebalance=on", true),
        ("steward.options.rebalance=true", true),
        ("options.evacuate=", false),
        ("options.evacuate=all", true),
        ("options.evacuate={kubelet,example.com/GPUHealthy=False:30}", true),
    ] {
        let rendered = render(&[value])?.map_err(anyhow::Error::msg)?;
        assert_eq!(rendered.contains("[pods/eviction]"), is_granted, "{value}");
    }
    Ok(())
}

#[test]
fn move_after_restarts_only_the_stewards() -> Result<()> {
    for place in ["options", "steward.options"] {
        for seconds in ["0", "0.5"] {
            let value = format!("{place}.move-after={seconds}");
            ensure!(changed_files(&[&value])? == ["steward.yaml"], "{value}");
            let variable = format!("{{name: DETECTOR_MOVE_AFTER, value: \"{seconds}\"}}");
            ensure!(
                rendered_file("steward.yaml", &[&value])?.contains(&variable),
                "{value}"
            );
        }
    }
    Ok(())
}

/// A user who adds an `emptyDir` volume must add it to the list for Cluster Autoscaler.
#[test]
fn annotations_of_stewards_can_be_added_and_replaced() -> Result<()> {
    let rendered = render(&[
        r"steward.annotations.cluster-autoscaler\.kubernetes\.io/safe-to-evict-local-volumes=state\,run\,mine",
        "metrics.enabled=true",
        "metrics.scrapeAnnotations=true",
    ])?
    .map_err(anyhow::Error::msg)?;
    let steward = files(&rendered).remove("steward.yaml").context("no stewards")?;
    for annotation in [
        "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: state,run,mine",
        r#"node-failure-detector.io/move-early: "true""#,
        r#"prometheus.io/port: "9274""#,
    ] {
        ensure!(steward.contains(annotation), "no {annotation}:\n{steward}");
    }
    Ok(())
}

#[test]
fn values_add_tolerations_and_tighten_the_budget_of_stewards() -> Result<()> {
    let steward = rendered_file(
        "steward.yaml",
        &["steward.tolerations[0].key=pool", "steward.maxUnavailable=1"],
    )?;
    for text in [
        "tolerations:\n      - {\"key\":\"pool\"}\n",
        detector_core::names::DEAD_TAINT,
    ] {
        ensure!(steward.contains(text), "no {text}:\n{steward}");
    }
    assert_eq!(fields(&steward, "maxUnavailable"), ["1"]);
    assert_eq!(
        fields(&rendered_file("steward.yaml", &[])?, "maxUnavailable"),
        ["100%"]
    );
    Ok(())
}

/// The values of this field in all objects, sorted.
fn fields(rendered: &str, name: &str) -> Vec<String> {
    let prefix = format!("{name}: ");
    let values = rendered
        .lines()
        .filter_map(|line| line.trim().strip_prefix(&prefix));
    let mut values: Vec<_> = values.map(str::to_owned).collect();
    values.sort();
    values
}

#[test]
fn image_is_a_text_or_a_map() -> Result<()> {
    let [old, new] = ["a", "b"].map(|digit| format!("sha256:{}", digit.repeat(64)));
    // The release workflow writes a tag of this form.
    let (pinned, digest) = (format!("image.tag=v1@{old}"), format!("image.digest={new}"));
    let text = format!("image=host:5000/a@{old}");
    let repository = "image.repository=host:5000/a";
    for (values, image, policy) in [
        (&[][..], "node-failure-detector:dev".to_owned(), None),
        (&[text.as_str()], format!("host:5000/a@{old}"), None),
        (&[repository, "image.tag=v1"], "host:5000/a:v1".to_owned(), None),
        (
            &[repository, "image.tag=", &digest],
            format!("host:5000/a@{new}"),
            None,
        ),
        (&[repository, &pinned], format!("host:5000/a:v1@{old}"), None),
        (
            &[repository, &pinned, &digest],
            format!("host:5000/a:v1@{new}"),
            None,
        ),
        (
            &["image.pullPolicy=Always"],
            "node-failure-detector:dev".to_owned(),
            Some("Always"),
        ),
    ] {
        // The third container is the init container of the agent.
        let rendered =
            render(&[values, &["agent.privileged=false"]].concat())?.map_err(anyhow::Error::msg)?;
        assert_eq!(fields(&rendered, "image"), [image.as_str(); 3], "{values:?}");
        let policies: Vec<_> = [policy; 3].into_iter().flatten().collect();
        assert_eq!(fields(&rendered, "imagePullPolicy"), policies, "{values:?}");
    }
    Ok(())
}

#[test]
fn every_object_has_the_common_labels() -> Result<()> {
    let rendered = render(&[
        "commonLabels.team=platform-7",
        FORCE,
        "steward.options.rebalance=on",
        "steward.options.release-leases=a/b",
        "openshift=true",
        "metrics.enabled=true",
        "metrics.podMonitor=true",
        "metrics.alerts=true",
        "metrics.dashboard=true",
    ])?
    .map_err(anyhow::Error::msg)?;
    assert_eq!(
        files(&rendered).len(),
        13,
        "these values must render all templates"
    );
    for object in rendered.split("---\n# Source: ").skip(1) {
        let metadata = object.split("\nspec:").next().unwrap_or_default();
        ensure!(metadata.contains("\"platform-7\""), "{object}");
    }
    Ok(())
}

#[test]
fn each_alert_links_to_its_steps() -> Result<()> {
    for (base, page) in [
        ("null", "deploy/docs/runbook.md"),
        (
            "https://git.example/deploy/",
            "https://git.example/deploy/docs/runbook.md",
        ),
    ] {
        let values = format!("metrics.enabled=true,metrics.alerts=true,metrics.runbookBase={base}");
        let rules = rendered_file("metrics.yaml", &[&values])?;
        ensure!(rules.contains("- alert: "), "{rules}");
        for rule in rules.split("- alert: ").skip(1) {
            let anchor = rule.lines().next().unwrap_or_default().to_lowercase();
            assert_eq!(fields(rule, "runbook_url"), [format!("{page}#{anchor}")]);
        }
    }
    Ok(())
}

/// Argo CD runs `helm template`, with the release in our namespace.
#[test]
fn namespace_is_rendered_for_a_release_in_it() -> Result<()> {
    let label = "pod-security.kubernetes.io/enforce: privileged";
    let annotations = r#"annotations: {helm.sh/resource-policy: keep, openshift.io/node-selector: ""}"#;
    for (value, expected) in [("auto", true), ("true", true), ("false", false)] {
        let values = ["openshift=true", &format!("namespace.create={value}")];
        let rendered = run(helm::command()?, &["template", NAME, CHART, "-n", NAME], &values)?;
        let rendered = rendered.map_err(anyhow::Error::msg)?;
        let found = ["kind: Namespace\n", label, annotations].map(|text| rendered.contains(text));
        assert_eq!(found, [expected; 3], "{value}");
    }
    Ok(())
}

#[test]
fn chart_accepts_the_values_of_the_examples() -> Result<()> {
    for (example, start) in [
        (
            include_str!("../../../../deploy/examples/argocd.yaml"),
            "valuesObject:\n",
        ),
        (include_str!("../../../../deploy/examples/flux.yaml"), "values:\n"),
    ] {
        // The values are the end of each example.
        let (_, values) = example.split_once(start).context(start)?;
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, values)?;
        let path = file.path().display().to_string();
        let rendered = run(
            helm::command()?,
            &["template", NAME, CHART, "-n", NAME, "-f", &path],
            &[],
        )?;
        let images = fields(&rendered.map_err(anyhow::Error::msg)?, "image");
        assert_eq!(images, ["registry.example/node-failure-detector:1"; 2]);
    }
    Ok(())
}

#[test]
#[ignore = "required: .ci/run"]
fn openshift_is_found_and_only_a_first_install_gets_its_ports() -> Result<()> {
    let lab = up(&Options::unique("openshift").with_nodes(0))?;
    let helm = |words: &[&str], values: &[&str]| {
        run(lab.helm_command()?, words, values)?.map_err(anyhow::Error::msg)
    };
    let state = || -> Result<_> {
        let (agent, steward) = (
            environment(&lab, "daemonset/agent")?,
            environment(&lab, "deployment/steward")?,
        );
        let ports = [
            agent.get("DETECTOR_PORT"),
            steward.get("DETECTOR_PORT"),
            steward.get("DETECTOR_STEWARD_PORT"),
        ];
        let has_rights = lab
            .kubectl(&["get", "clusterroles", "-o=name"])?
            .contains("steward-openshift");
        Ok((
            ports.map(|port| port.map_or("", String::as_str)).join(" "),
            has_rights,
        ))
    };
    lab.kubectl(&["create", "namespace", NAME])?;
    helm(&["install", NAME, CHART], &[])?;
    assert_eq!(state()?, ("  ".to_owned(), false));
    lab.apply(&foreign_kinds())?;
    lab.kubectl(&["wait", "--for=condition=Established", "crd", "--all"])?;
    helm(&["upgrade", NAME, CHART], &[])?;
    assert_eq!(state()?, ("  ".to_owned(), true));

    helm(&["uninstall", NAME, NO_NODE], &[])?;
    for (command, values, ports) in [
        ("install", &[][..], "9273 9273 9274"),
        ("upgrade", &["mode=enforce"], "9273 9273 9274"),
        ("upgrade", &["options.port=9000"], "9000 9000 9274"),
    ] {
        helm(&[command, NAME, CHART], values)?;
        assert_eq!(state()?, (ports.to_owned(), true), "{command} {values:?}");
    }
    lab.down()
}

#[test]
fn generated_manifests_are_those_of_the_chart() -> Result<()> {
    let deploy = Path::new(CHART).with_file_name("");
    let compare = |name: String, text: &str| detector_bench::pages::compare(&deploy.join(name), text);
    // The manifests leave the mode to `kubectl set env`, and need no annotation for Helm.
    let rendered = render(&["mode=null", "crds.keep=false"])?.map_err(anyhow::Error::msg)?;
    for (name, text) in files(&rendered) {
        compare(format!("base/{name}"), &text)?;
    }
    for (name, value) in [
        ("openshift", "openshift=true"),
        ("rebalance", "steward.options.rebalance=on"),
        ("force", FORCE),
    ] {
        let rights = rendered_file(&format!("{name}.yaml"), &[value])?;
        compare(format!("{name}/rights.yaml"), &rights)?;
    }
    let (without, with) = (
        rendered_file("admission.yaml", &[])?,
        rendered_file("admission.yaml", &[FORCE])?,
    );
    let header = with.lines().next().unwrap_or_default();
    for policy in with.split("---\n").filter(|policy| !without.contains(policy)) {
        let name = policy.lines().find_map(|line| {
            line.strip_prefix("metadata: {name: node-failure-detector-")?
                .strip_suffix('}')
        });
        let name = name.context("a policy without a name")?;
        compare(format!("force/{name}.yaml"), &format!("{header}\n\n{policy}"))?;
    }
    Ok(())
}

#[test]
fn helm_refuses_wrong_names_and_values() -> Result<()> {
    for (value, named) in [
        ("agent.options.softirqs=fifo", "softirqs"),
        ("agent.options.softirq=rt", "softirq"),
        // Agents and stewards need the same profile.
        ("agent.options.profile=cloud", "profile"),
        ("options.port=0", "port"),
        ("agent.options.kubelet-port=on", "kubelet-port"),
        ("agent.options.kubelet-healthz=10248", "kubelet-healthz"),
        (
            "agent.options.problem-rules=TaskHung.severity=high",
            "problem-rules",
        ),
        ("steward.options.echo=xdp", "echo"),
        ("steward.options.release-leases=kube-scheduler", "release-leases"),
        (
            "steward.options.release-leases=kube-node-lease/node-1",
            "release-leases",
        ),
        (
            "steward.options.release-leases={a/b,kube-system/apiserver-x}",
            "release-leases",
        ),
        (
            "steward.options.release-leases=a/b\\,kube-node-lease/node-1",
            "release-leases",
        ),
        ("steward.options.force=yes", "force"),
        ("options.force=on", "force"),
        (
            "steward.options.force-lease-namespaces=a/b",
            "force-lease-namespaces",
        ),
        (
            "steward.options.force-lease-namespaces={a,kube-node-lease}",
            "force-lease-namespaces",
        ),
        (
            "steward.options.force-lease-namespaces=a\\, kube-node-lease",
            "force-lease-namespaces",
        ),
        ("steward.options.force-after=1.5", "force-after"),
        ("steward.maxUnavailable=0", "maxUnavailable"),
        ("image=", "image"),
        ("image.name=a", "name"),
        ("image.repository=a:v1", "repository"),
        ("image.tag=1", "tag"),
        ("image.digest=abc", "digest"),
        ("image.pullPolicy=always", "pullPolicy"),
        ("namespace.create=yes", "create"),
        ("commonLabels.a=1", "commonLabels"),
        (r"commonLabels.app\.kubernetes\.io/name=a", "use other keys"),
        (
            r"agent.podLabels.app\.kubernetes\.io/component=a",
            "use other keys",
        ),
        ("mode=kill", "mode"),
        ("metric.enabled=true", "metric"),
        ("metrics.alerts=true", "set metrics.enabled to true"),
    ] {
        let refused = render(&[value])?;
        ensure!(
            refused.as_ref().is_err_and(|error| error.contains(named)),
            "{value}: {refused:?}"
        );
    }
    Ok(())
}

/// Custom resources that stand for the kinds of other projects. They accept all fields.
fn foreign_kinds() -> String {
    let definitions = FOREIGN_KINDS.map(|(kind, group, scope, plural)| {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{group}")},
            "spec": {
                "group": group,
                "scope": scope,
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
            },
        })
    });
    json!({"apiVersion": "v1", "kind": "List", "items": definitions}).to_string()
}

/// The environment of the container in a workload, without the name of the Node.
pub(crate) fn environment(lab: &Lab, workload: &str) -> Result<BTreeMap<String, String>> {
    let object: Value = serde_json::from_str(&lab.kubectl(&["-n", NAME, "get", workload, "-o", "json"])?)?;
    let variables = object["spec"]["template"]["spec"]["containers"][0]["env"]
        .as_array()
        .cloned();
    let text = |variable: &Value, field: &str| variable[field].as_str().map(str::to_owned);
    let pairs = variables.into_iter().flatten();
    Ok(pairs
        .filter_map(|variable| Some((text(&variable, "name")?, text(&variable, "value")?)))
        .collect())
}

fn owned<const N: usize>(variables: [(&str, &str); N]) -> BTreeMap<String, String> {
    let pairs = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pairs.into()
}

#[test]
#[ignore = "required: .ci/run"]
fn api_server_accepts_the_chart() -> Result<()> {
    let lab = up(&Options::unique("chart").with_nodes(0))?;
    lab.apply(&foreign_kinds())?;
    lab.kubectl(&["wait", "--for=condition=Established", "crd", "--all"])?;
    let helm = |words: &[&str], values: &[&str]| {
        run(lab.helm_command()?, words, values)?.map_err(anyhow::Error::msg)
    };
    // The objects of the manifests become those of the release.
    lab.apply_deploy()?;
    let in_namespace = |words: &[&str]| lab.kubectl(&[&["-n", NAME], words].concat());
    in_namespace(&[
        "set",
        "env",
        "deployment/steward",
        "DETECTOR_MODE=enforce",
        "DETECTOR_LOG=warn",
    ])?;
    in_namespace(&[
        "patch",
        "configmap",
        NAME,
        "--type=merge",
        "-p",
        r#"{"data":{"paused":"upgrade"}}"#,
    ])?;
    helm(
        &["install", NAME, CHART, "--take-ownership", "--force-conflicts"],
        &["namespace.create=true"],
    )?;
    let variables = [("DETECTOR_LOG", "warn"), ("DETECTOR_MODE", "observe")];
    assert_eq!(environment(&lab, "deployment/steward")?, owned(variables));
    for values in [
        &["agent.privileged=false", "imagePullSecrets[0].name=registry"][..],
        &["openshift=true", "metrics.enabled=true"],
        &[
            "metrics.enabled=true",
            "metrics.podMonitor=true",
            "metrics.scrapeAnnotations=true",
            "metrics.alerts=true",
            "metrics.dashboard=true",
        ],
        &[
            "mode=enforce",
            "options.profile=cloud",
            "options.refuse-connections=on",
            "steward.options.refuse-connections=false",
            "steward.options.end-connections-after=60",
            "steward.options.rebalance=on",
            "steward.options.release-leases={kube-system/kube-scheduler,default/operator}",
            "steward.tolerations[0].operator=Exists",
            "agent.nodeExpressions[0].key=pool",
            "agent.nodeExpressions[0].operator=Exists",
        ],
    ] {
        // The API server still counts kubectl as an owner of the fields.
        helm(&["upgrade", NAME, CHART, "--force-conflicts"], values)
            .with_context(|| format!("{values:?}"))?;
    }
    let variables = [
        ("DETECTOR_END_CONNECTIONS_AFTER", "60"),
        ("DETECTOR_LOG", "warn"),
        ("DETECTOR_MODE", "enforce"),
        ("DETECTOR_PROFILE", "cloud"),
        ("DETECTOR_REBALANCE", "on"),
        ("DETECTOR_REFUSE_CONNECTIONS", "off"),
        (
            "DETECTOR_RELEASE_LEASES",
            "kube-system/kube-scheduler,default/operator",
        ),
    ];
    assert_eq!(environment(&lab, "deployment/steward")?, owned(variables));
    let paused = in_namespace(&["get", "configmap", NAME, "-o", "jsonpath={.data.paused}"])?;
    ensure!(
        paused == "upgrade",
        "an upgrade must not end the pause: {paused:?}"
    );

    // A release keeps a namespace that it has created. Otherwise this upgrade would delete all that is in it.
    helm(
        &["upgrade", NAME, CHART, "--force-conflicts"],
        &["namespace.create=false", "crds.keep=false"],
    )?;
    let phase = lab.kubectl(&["get", "namespace", NAME, "-o", "jsonpath={.status.phase}"])?;
    assert_eq!(phase, "Active");

    helm(&["uninstall", NAME, NO_NODE], &[])?;
    let kinds = "crd,poddisruptionbudget,role,rolebinding,clusterrole,clusterrolebinding,flowschema,prioritylevelconfiguration,validatingadmissionpolicy,validatingadmissionpolicybinding";
    until("helm uninstall has left nothing", LIMIT, || {
        let left = lab.kubectl(&["get", kinds, "-A", "-o", "name"])?;
        Ok(!left.contains(NAME))
    })?;
    lab.down()
}

#[test]
#[ignore = "required: .ci/run"]
fn release_in_its_own_namespace_labels_it_and_keeps_the_incidents() -> Result<()> {
    let lab = up(&Options::unique("own").with_nodes(0))?;
    let helm = |words: &[&str], values: &[&str]| {
        run(lab.helm_command()?, &[words, &["-n", NAME]].concat(), values)?.map_err(anyhow::Error::msg)
    };
    let get = |object: &str| -> Result<Value> {
        Ok(serde_json::from_str(
            &lab.kubectl(&["-n", NAME, "get", object, "-o", "json"])?,
        )?)
    };
    let (namespace, label) = (format!("namespace/{NAME}"), "pod-security.kubernetes.io/enforce");
    let notes = helm(
        &["install", NAME, CHART, "--create-namespace"],
        &[
            FORCE,
            "steward.options.force-after=4.5",
            "commonLabels.a=common,commonLabels.b=common,commonLabels.c=common",
            "podLabels.b=pod,podLabels.c=pod,agent.podLabels.c=agent",
            "podAnnotations.a=pod,podAnnotations.b=pod,podAnnotations.c=pod",
            "steward.annotations.b=steward,steward.podAnnotations.c=steward",
            "priorityClassName=both,steward.priorityClassName=own",
        ],
    )?;
    assert_eq!(get(&namespace)?["metadata"]["labels"][label], "privileged");
    ensure!(!notes.contains("kubectl label"), "{notes}");
    assert_eq!(
        environment(&lab, "deployment/steward")?["DETECTOR_FORCE_AFTER"],
        "4.5"
    );
    for (workload, labels, annotations, priority) in [
        ("daemonset/agent", ["common", "pod", "agent"], ["pod"; 3], "both"),
        (
            "deployment/steward",
            ["common", "pod", "pod"],
            ["pod", "steward", "steward"],
            "own",
        ),
    ] {
        let pod = get(workload)?["spec"]["template"].take();
        let of =
            |map: &str| ["a", "b", "c"].map(|key| pod["metadata"][map][key].as_str().unwrap_or_default());
        assert_eq!(
            (of("labels"), of("annotations")),
            (labels, annotations),
            "{workload}"
        );
        assert_eq!(pod["spec"]["priorityClassName"], priority);
    }

    switch_force_off(&lab)?;

    lab.apply(
        r#"{apiVersion: node-failure-detector.io/v1, kind: NodeIncident, metadata: {name: kept}, node: a}"#,
    )?;
    helm(&["uninstall", NAME, NO_NODE], &[])?;
    assert_eq!(get(&namespace)?["status"]["phase"], "Active");
    let resource = get("crd/nodeincidents.node-failure-detector.io")?;
    assert_eq!(resource["metadata"]["deletionTimestamp"], Value::Null);

    // The next release finds the incident, and a namespace that is not its own.
    lab.kubectl(&["annotate", &namespace, "meta.helm.sh/release-name-"])?;
    lab.kubectl(&["label", &namespace, &format!("{label}-")])?;
    let notes = helm(&["install", NAME, CHART], &[])?;
    ensure!(
        notes.contains(&format!("kubectl label namespace {NAME} {label}=privileged")),
        "{notes}"
    );
    assert_eq!(get("nodeincident/kept")?["node"], "a");
    lab.down()
}

#[test]
#[ignore = "required: .ci/run"]
fn chart_uses_an_existing_namespace_and_its_notes_keep_all_values() -> Result<()> {
    let lab = up(&Options::unique("notes").with_nodes(0))?;
    let helm = |words: &[&str], values: &[&str]| {
        let mut command = lab.helm_command()?;
        command.current_dir(Path::new(CHART).join("../.."));
        run(command, words, values)?.map_err(anyhow::Error::msg)
    };
    let get = |object, path| lab.kubectl(&["-n", NAME, "get", object, &format!("-o=jsonpath={{{path}}}")]);
    lab.kubectl(&["create", "namespace", NAME])?;
    let notes = helm(
        &["install", "mine", CHART, "--namespace=kube-system"],
        &[
            "image=registry.example/mine:1",
            "agent.updateStrategy.type=OnDelete,steward.updateStrategy.type=Recreate",
            "agent.serviceAccount.annotations.role=a,steward.serviceAccount.annotations.role=s",
        ],
    )?;
    let advice = notes.lines().find_map(|line| line.strip_prefix("  helm "));
    helm(&Vec::from_iter(advice.context(notes.clone())?.split(' ')), &[])?;
    assert_eq!(
        environment(&lab, "deployment/steward")?["DETECTOR_MODE"],
        "enforce"
    );
    for (object, path, value) in [
        (
            "deployment/steward",
            "..containers[0].image",
            "registry.example/mine:1",
        ),
        ("deployment/steward", ".spec.strategy.type", "Recreate"),
        ("daemonset/agent", ".spec.updateStrategy.type", "OnDelete"),
        ("serviceaccount/agent", ".metadata.annotations.role", "a"),
        ("serviceaccount/steward", ".metadata.annotations.role", "s"),
    ] {
        assert_eq!(get(object, path)?, value, "{object}");
    }
    helm(&["uninstall", "mine", "--namespace=kube-system", NO_NODE], &[])?;
    assert_eq!(get("namespace/node-failure-detector", ".status.phase")?, "Active");
    lab.down()
}

/// Switches `force` off while a Node is fenced, and runs the commands that helm prints. They leave the taints of others.
fn switch_force_off(lab: &Lab) -> Result<()> {
    let taint =
        |value, effect| json!({"key": "node.kubernetes.io/out-of-service", "value": value, "effect": effect});
    let taints = [
        taint("steward.00000000000000b0", "NoSchedule"),
        taint("nodeshutdown", "NoExecute"),
    ];
    let fenced = json!({
        "metadata": {"name": "fenced", "annotations": {"node-failure-detector.io/fenced": "00000000000000b0/off"}},
        "spec": {"taints": taints},
        "status": {"conditions": [{"type": "node-failure-detector.io/FenceWanted", "status": "True"}]},
    });
    for node in [fenced, json!({"metadata": {"name": "healthy"}})] {
        lab.with_cluster(|admin| admin.request("POST", "/api/v1/nodes", "application/json", &node))?;
    }
    let upgrade = ["upgrade", NAME, CHART, "-n", NAME];
    let notes =
        run(lab.helm_command()?, &upgrade, &["steward.options.force=off"])?.map_err(anyhow::Error::msg)?;
    let (_, warning) = notes.split_once("WARNING: fenced ").context(notes.clone())?;
    ensure!(!notes.contains("healthy"), "{notes}");
    for command in warning.lines().filter_map(|line| line.strip_prefix("  kubectl ")) {
        let words: Vec<_> = command.split(' ').map(|word| word.trim_matches('\'')).collect();
        lab.kubectl(&words)?;
    }
    let node = lab.kubectl(&["get", "node", "fenced", "-o", "json"])?;
    let left = ["node-failure-detector.io/", "steward.", "nodeshutdown"].map(|text| node.contains(text));
    assert_eq!(left, [false, false, true], "{node}");
    Ok(())
}

/// The capabilities of the chart are enough for all that an agent does for the detection.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agents_work_with_named_capabilities() -> Result<()> {
    let mut detector = agents_and_stewards("observe");
    detector.chart = Some(vec!["agent.privileged=false".to_owned()]);
    let lab = up(&Options::unique("capabilities").with_detector(detector))?;
    await_alive(&lab, LIMIT)?;
    for host in &lab.state()?.hosts {
        let status = agent_status(&lab, host)?;
        let text = |field: &str| status[field].as_str().unwrap_or_default();
        ensure!(
            ["tcx", "clsact"].contains(&text("echo_mode")) && text("scheduling").starts_with("SCHED_FIFO"),
            "{}: {status:#}",
            host.name
        );
        ensure!(status["refusals"]["works"] == true, "{}: {status:#}", host.name);
    }
    lab.down()
}
