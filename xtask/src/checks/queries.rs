//! Checks the alert rules and the dashboard in `deploy/` with promtool, the tool of Prometheus. It starts no server.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use xtask_ebpf::cache::Entry;

use crate::command::{run, succeeds, tool, with_time_limit};
use crate::host::debian;
use crate::host::stages::Deadline;
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;

/// Debian's package with promtool.
const PACKAGE: &str = "prometheus";
/// Path of promtool in the package.
const PROGRAM: &str = "usr/bin/promtool";
const EXPECTED: Duration = Duration::from_secs(10);
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// The output of `--metrics`. Tests of the detector compare these files with the real output.
const SAMPLES: &str = "detector/src/metrics/samples";
/// Series of the kubelets that the dashboard uses.
const KUBELET: &str = r#"# TYPE container_cpu_usage_seconds_total counter
container_cpu_usage_seconds_total{namespace="node-failure-detector",container="agent"} 1
# TYPE container_memory_working_set_bytes gauge
container_memory_working_set_bytes{namespace="node-failure-detector",container="agent"} 20000000
"#;

/// Grafana replaces these words in queries.
const VARIABLES: [(&str, &str); 2] = [("$__rate_interval", "5m"), ("$__range", "30m")];

/// Checks the alert rules, runs their tests, and runs each query of the dashboard on real metrics.
pub(crate) fn check(workspace: &Workspace, steps: &Steps, deadline: Deadline) -> Result<()> {
    let promtool = find_or_unpack(workspace, steps)?;
    let read = |name: &str| {
        let path = workspace.root.join(name);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    };
    let mut metrics = series(KUBELET, "kubelet")?;
    for role in ["agent", "steward"] {
        metrics.extend(series(&read(&format!("{SAMPLES}/{role}.txt"))?, role)?);
    }
    let dashboard = serde_json::from_str(&read("deploy/dashboard.json")?).context("deploy/dashboard.json")?;
    let tests = workspace.target.join("dashboard-queries.json");
    fs::write(&tests, tests_of(&dashboard, &metrics)?.to_string())
        .with_context(|| format!("cannot write {}", tests.display()))?;

    let deploy = workspace.root.join("deploy");
    for arguments in [
        [
            Path::new("check"),
            Path::new("rules"),
            &deploy.join("alerts.yaml"),
        ],
        [
            Path::new("test"),
            Path::new("rules"),
            &deploy.join("alerts-test.yaml"),
        ],
        [Path::new("test"), Path::new("rules"), &tests],
    ] {
        let mut command = tool(&promtool);
        command.args(arguments);
        run(&mut with_time_limit(&command, deadline.at_most(TIME_LIMIT)))?;
    }
    Ok(())
}

/// Finds promtool on PATH or in the cache. Otherwise takes it out of Debian's package. An installation of the package
/// would start a server.
fn find_or_unpack(workspace: &Workspace, steps: &Steps) -> Result<PathBuf> {
    let on_path = PathBuf::from("promtool");
    if succeeds(tool(&on_path).arg("--version")) {
        return Ok(on_path);
    }
    let entry = Entry::new(&workspace.cache, "promtool", &[]);
    let folder = entry.find_or_build(|folder| {
        if !debian::is_supported() {
            bail!("promtool is missing: install the tools of Prometheus, so that it is on PATH");
        }
        steps.run("promtool", EXPECTED, |log| {
            debian::unpack(PACKAGE, PROGRAM, folder, log)
        })
    })?;
    Ok(folder.join(PROGRAM))
}

/// A file of tests for promtool, in JSON, which is also YAML. Each query of the dashboard must give a result.
fn tests_of(dashboard: &Value, metrics: &[Value]) -> Result<Value> {
    let panels = dashboard["panels"]
        .as_array()
        .context("the dashboard has no panels")?;
    let mut queries = Vec::new();
    for panel in panels {
        let title = panel["title"].as_str().unwrap_or_default();
        let is_explained = panel["description"].as_str().is_some_and(|text| !text.is_empty());
        ensure!(
            !title.is_empty() && is_explained,
            "panel {} has no title or no description",
            panel["id"]
        );
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"]
                .as_str()
                .with_context(|| format!("panel {title:?} has no query"))?;
            let query = VARIABLES.iter().fold(query.to_owned(), |query, (name, value)| {
                query.replace(name, value)
            });
            queries.push(json!({
                "expr": format!("count({query}) > bool 0"),
                "eval_time": "30m",
                "exp_samples": [{"value": 1}],
            }));
        }
    }
    Ok(json!({
        "evaluation_interval": "1m",
        "tests": [{"interval": "1m", "input_series": metrics, "promql_expr_test": queries}],
    }))
}

/// Makes series of half an hour from the output of `--metrics`. Counters and histograms grow, and gauges stay the same.
/// Prometheus adds the label `instance`.
fn series(metrics: &str, instance: &str) -> Result<Vec<Value>> {
    let mut growing = Vec::new();
    let mut series = Vec::new();
    for line in metrics.lines() {
        if let Some(kind) = line.strip_prefix("# TYPE ") {
            growing.extend(
                kind.strip_suffix(" counter")
                    .or_else(|| kind.strip_suffix(" histogram")),
            );
        } else if !line.starts_with('#') {
            let (name, value) = line
                .rsplit_once(' ')
                .with_context(|| format!("no metric: {line}"))?;
            let grows = growing.iter().any(|growing| name.starts_with(growing));
            let step = u8::from(grows);
            let (name, labels) = name.split_once('{').unwrap_or((name, "}"));
            series.push(json!({
                "series": format!("{name}{{instance=\"{instance}\",{labels}"),
                "values": format!("{value}+{step}x30"),
            }));
        }
    }
    Ok(series)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{series, tests_of};

    #[test]
    fn counters_grow_and_gauges_stay() {
        let metrics = "# EOF\n# TYPE a_total counter\n# TYPE b gauge\na_total{x=\"y z\"} 3\nb 0.5\n";
        assert_eq!(
            series(metrics, "i").unwrap(),
            [
                json!({"series": "a_total{instance=\"i\",x=\"y z\"}", "values": "3+1x30"}),
                json!({"series": "b{instance=\"i\",}", "values": "0.5+0x30"}),
            ]
        );
        assert!(series("one-word", "i").is_err());
    }

    #[test]
    fn each_query_becomes_a_test_without_variables() {
        let dashboard = |description: &str| {
            let targets = json!([{"expr": "rate(a[$__rate_interval])"}, {"expr": "b"}]);
            json!({"panels": [{"title": "t", "description": description, "targets": targets}]})
        };
        let tests = tests_of(&dashboard("d"), &[]).unwrap();
        let queries = tests.pointer("/tests/0/promql_expr_test").unwrap();
        assert_eq!(queries.as_array().unwrap().len(), 2);
        assert_eq!(queries.pointer("/0/expr").unwrap(), "count(rate(a[5m])) > bool 0");

        let error = tests_of(&dashboard(""), &[]).unwrap_err().to_string();
        assert!(error.contains("no description"), "{error}");
    }
}
