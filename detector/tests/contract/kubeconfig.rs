//! Agents and stewards use a kubeconfig as kubectl does. `detector plan` has their connections.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the server is a thread, and a test may panic"
)]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;

use serde_json::{Value, json};

/// Runs `detector plan` as this user, against a server that forbids everything. Returns the error, and the lines of
/// all requests.
fn plan(user: &Value) -> (String, Vec<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("http://{}", listener.local_addr().unwrap());
    let (seen, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let head = BufReader::new(&stream).lines().map_while(Result::ok);
            for line in head.take_while(|line| !line.is_empty()) {
                let _test_has_ended = seen.send(line);
            }
            let _closed = stream.write_all(b"HTTP/1.1 403 x\r\nconnection: close\r\n\r\n");
        }
    });
    let config = json!({
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": server}}],
        "users": [{"name": "u", "user": user}],
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, config.to_string()).unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_detector"));
    program.args(["plan", "n1", "--kubeconfig"]).arg(file.path());
    let output = program.env_clear().output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    (
        String::from_utf8(output.stderr).unwrap(),
        lines.try_iter().collect(),
    )
}

/// A user whose plugin prints this token, and then runs `rest`.
fn with_plugin(token: &str, rest: &str) -> Value {
    let credential = json!({"status": {"token": token}}).to_string();
    json!({"exec": {"command": "/bin/sh", "args": ["-c", format!("printf %s \"$OUTPUT\"; {rest}")],
        "env": [{"name": "OUTPUT", "value": credential}]}})
}

#[test]
fn bad_credentials_are_an_error_without_secrets() {
    let oidc = json!({"auth-provider": {"name": "oidc", "config": {"id-token": "secret\n"}}});
    let gcp = |path, args| json!({"auth-provider": {"name": "gcp", "config": {"cmd-path": path, "cmd-args": args}}});
    for (user, cause) in [
        (with_plugin("secret", "exit 3"), "\"/bin/sh\" failed"),
        (with_plugin("secret\n", ""), "line break"),
        (oidc, "line break"),
        (gcp("/bin/cat", "/gone/secret"), "gke-gcloud-auth-plugin"),
        (gcp("/bin/echo", "secret"), "gcp is not supported"),
    ] {
        let (error, lines) = plan(&user);
        assert!(error.contains(cause) && !error.contains("secret"), "{error}");
        assert_eq!(lines, [""; 0]);
    }
}

#[test]
fn all_connections_share_one_run_of_the_plugin() {
    let runs = tempfile::NamedTempFile::new().unwrap();
    let (_, lines) = plan(&with_plugin("t", &format!("echo >> {}", runs.path().display())));
    assert!(lines.contains(&"authorization: Bearer t".to_owned()), "{lines:?}");
    assert_eq!(fs::read_to_string(runs).unwrap(), "\n");
}

#[test]
fn user_of_the_field_as_is_impersonated() {
    for (user, expected) in [
        (
            json!({"as": "joe", "as-groups": ["dev"]}),
            &["impersonate-group: dev", "impersonate-user: joe"][..],
        ),
        (json!({"as": "", "as-uid": ""}), &[]),
    ] {
        let (_, mut lines) = plan(&user);
        assert!(!lines.is_empty());
        lines.retain(|line| line.starts_with("impersonate-"));
        lines.sort();
        lines.dedup();
        assert_eq!(lines, expected);
    }
}
