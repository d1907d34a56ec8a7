//! The limits of `deploy/docs/reference/files.md`, and the text of errors and warnings about a user's files.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

/// The client's way to a cluster, and that of agents and stewards.
const WITH_KUBECONFIG: [&str; 2] = [
    "cluster --kubeconfig file status",
    "plan n1 --kubeconfig \"$PWD/file\"",
];

/// Runs the program with 1 GB of memory, beside a `file` with this text. Returns its exit code and its standard error.
fn run(words: &str, text: &str) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("file"), text).unwrap();
    let script = format!("ulimit -v 1000000; exec \"$0\" {words}");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_detector")]);
    let output = shell.env_clear().current_dir(&directory).output().unwrap();
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

fn assert_refused(words: &str, text: &str, cause: &str) {
    let (code, error) = run(words, text);
    let is_one_line = error.lines().count() == 1 && error.len() < 5_000;
    assert!(
        matches!(code, Some(1 | 2)) && is_one_line && error.contains(cause),
        "{words}, {text:.400}: {code:?} {error:.400}"
    );
}

/// No server can have the port 0.
fn kubeconfig(authority: &str, user: &Value) -> String {
    let config = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:0", "certificate-authority": authority}}],
        "users": [{"name": "u", "user": user}],
    });
    config.to_string()
}

#[test]
fn endless_file_is_refused_with_its_limit() {
    for (words, limit) in [
        ("check-config agent --config", "65536"),
        ("check-config agent --kernel-log-rules", "65536"),
        ("cluster status --kubeconfig", "16777216"),
        ("plan n1 --kubeconfig", "16777216"),
        ("cluster explain n1 --from", "134217728"),
        ("cluster score --from", "134217728"),
        ("plan n1 --from", "2147483648"),
    ] {
        assert_refused(&format!("{words} /dev/zero"), "", &format!("up to {limit}"));
    }
}

#[test]
fn endless_credential_is_refused_with_its_limit() {
    let plugin =
        |script| json!({"exec": {"command": "/bin/sh", "args": ["-c", script], "interactiveMode": "Never"}});
    for (authority, user) in [
        ("/dev/zero", json!({})),
        ("", json!({"tokenFile": "/dev/zero"})),
        (
            "",
            json!({"client-certificate": "/dev/zero", "client-key": "file"}),
        ),
        (
            "",
            json!({"client-certificate": "file", "client-key": "/dev/zero"}),
        ),
        ("", plugin("/bin/cat /dev/zero")),
        ("", plugin("/bin/cat /dev/zero >&2")),
    ] {
        for words in WITH_KUBECONFIG {
            assert_refused(words, &kubeconfig(authority, &user), "up to 4194304");
        }
    }
}

#[test]
fn yaml_that_expands_is_refused() {
    let level = |n: u8| format!("a{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(9));
    let levels: String = (1..10).map(level).collect();
    let yaml = format!("a0: &a0 {}\n{levels}", "x".repeat(10_000));
    for words in WITH_KUBECONFIG.into_iter().chain(["plan n1 --from file"]) {
        assert_refused(words, &yaml, "exceeds a limit");
    }
}

#[test]
fn json_that_outgrows_the_memory_is_refused() {
    let list = format!(r#"{{"items":[{}0]}}"#, r#"{"":0},"#.repeat(2_000_000));
    assert_refused("cluster score --from file", &list, "too large for the memory");
}

#[test]
fn text_of_a_kubeconfig_stays_in_the_line_of_the_error() {
    let name = "lab\nmade-up line";
    for text in [
        json!({"current-context": name}).to_string(),
        json!({"current-context": name.repeat(1_000)}).to_string(),
        json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": name}}]})
            .to_string(),
        kubeconfig(name, &json!({})),
        kubeconfig("", &json!({"tokenFile": name})),
        kubeconfig("", &json!({"client-certificate": name})),
        kubeconfig("", &json!({"auth-provider": {"name": name}})),
        kubeconfig("", &json!({"exec": {"command": "/gone", "installHint": name}})),
    ] {
        for words in WITH_KUBECONFIG {
            assert_refused(words, &text, "made-up line");
        }
    }
    for command in ["cluster status", "plan n1"] {
        assert_refused(&format!("{command} --kubeconfig '/{name}'"), "", "made-up line");
    }
    let oidc =
        json!({"name": "oidc", "config": {"idp-issuer-url": name, "client-id": "c", "refresh-token": "r"}});
    assert_refused(
        WITH_KUBECONFIG[0],
        &kubeconfig("", &json!({"auth-provider": oidc})),
        "made-up line",
    );
}

#[test]
fn option_that_calls_healthy_nodes_sick_loads_with_a_warning() {
    let check = |role, text: &str| run(&format!("check-config {role} --node-name n1 --config file"), text);
    for value in [
        "Ready=True",
        "DiskPressure=False",
        "NetworkUnavailable=False",
        "KernelDeadlock=False",
        "FrequentKubeletRestart=False",
        "ContainerRuntimeUnhealthy=False",
        "DriverNotReady=False",
        "example.com/GPUHealthy=True",
        "node-failure-detector.io/StorageReady=True",
        "node-failure-detector.io/Reachable=True",
    ] {
        let (code, warning) = check("steward", &format!("evacuate = ['all', '{value}:30']"));
        assert!(
            code == Some(0) && warning.starts_with(&format!("warning: evacuate: {value} ")),
            "{value}: {warning}"
        );
    }
    let (code, warning) = check("agent", "kernel-log-rules = 'KernelReady/Anything=.'");
    assert!(
        code == Some(0) && warning.matches("the rule Anything").count() == 1,
        "{warning}"
    );
    let right = "evacuate = 'Ready=False,Ready=Unknown,DiskPressure=True,DriverNotReady=True,Mine=True,Mine=False'\n\
                 kernel-log-rules = \"OnlyAnEvent=.\\nStorageReady/PathLost=Failing path\"";
    assert_eq!(check("agent", right), (Some(0), String::new()));
    // The start fails after the warning, because the state directory is a file.
    let (_, log) = run(
        "steward --node-name n1 --roster file --state-dir \"$PWD/file\" --evacuate Ready=True",
        "",
    );
    assert!(log.contains("evacuate: Ready=True "), "{log}");
}
