//! The program `kubectl-detector`, with an API server, proxies and an identity provider on loopback.
#![cfg(unix)]
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests have threads and read the clock, and they fail by panicking"
)]

mod authorities;
mod completion;
mod credentials;
mod impact;
mod impersonation;
#[path = "../../src/tests/manual.rs"]
mod manual;
mod oidc;
mod old_state;
mod plan;
mod proxy;
mod repairs;
mod servers;
mod spellings;
mod uninstall;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use servers::Server;

const PROGRAM: &str = env!("CARGO_BIN_EXE_kubectl-detector");

/// A home directory with a kubeconfig.
struct Laptop(TempDir);

impl Laptop {
    /// `cluster` and `user` are fields of these entries.
    fn new(api: &Server, mut cluster: Value, user: &Value) -> Self {
        let fields = cluster.as_object_mut().unwrap();
        fields.entry("server").or_insert(api.url().into());
        fields
            .entry("certificate-authority-data")
            .or_insert(servers::authority().into());
        let laptop = Self(tempfile::tempdir().unwrap());
        fs::create_dir(laptop.0.path().join(".kube")).unwrap();
        let config = json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": user}],
        });
        fs::write(laptop.kubeconfig(), format!("# a comment\n{config:#}\n")).unwrap();
        laptop
    }

    fn kubeconfig(&self) -> PathBuf {
        self.0.path().join(".kube/config")
    }

    /// The program, without a subcommand.
    fn program(&self) -> Command {
        let mut command = Command::new(PROGRAM);
        command.env_clear().env("HOME", self.0.path());
        command
    }

    /// The command `status`.
    fn status(&self) -> Command {
        let mut command = self.program();
        command.args(["status", "--output=json"]);
        command
    }
}

/// Runs `status`. Returns its standard error, as `Ok` if the API server has answered.
fn run(status: &mut Command) -> Result<String, String> {
    let output = status.output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    if output.stdout.starts_with(b"{\"problems\":") {
        return Ok(errors);
    }
    assert!(!output.status.success(), "{errors}");
    Err(errors)
}

#[test]
fn version_is_printed() {
    let output = Command::new(PROGRAM).arg("--version").output().unwrap();
    let expected = format!("kubectl-detector {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
}

#[test]
fn lack_of_descriptors_is_an_error() {
    for descriptors in 4..=12 {
        let script = format!("ulimit -n {descriptors}; exec \"$0\" status --kubeconfig /gone");
        let mut shell = Command::new("/bin/sh");
        let error = run(shell.args(["-c", &script, PROGRAM]).env_clear()).unwrap_err();
        assert!(error.starts_with("error: "), "with {descriptors}: {error}");
    }
}

#[test]
fn wrong_argument_is_quoted_as_text() {
    for words in [
        &["a\u{202e}\nerror: b"][..],
        &["status", "--a\u{202e}\nerror: b"],
        &["plan", "--a\u{202e}\nerror: b"],
        &["status", "--output", "a\u{202e}\nerror: b"],
    ] {
        let output = Command::new(PROGRAM).args(words).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(error.contains("a\u{fffd}\u{fffd}error: b"), "{error}");
        assert!(
            !error.contains('\u{202e}') && !error.contains("\nerror"),
            "{error}"
        );
    }
}

#[test]
fn syntax_error_is_named_by_its_place_and_shows_no_token() {
    let laptop = Laptop::new(&Server::api(), json!({}), &json!({}));
    let config = "users:\n- name: u\n  user:\n    token: secret\n   username: jane\n";
    fs::write(laptop.kubeconfig(), config).unwrap();
    let error = run(&mut laptop.status()).unwrap_err();
    assert!(error.contains("line 5") && !error.contains("secret"), "{error}");
}

#[test]
fn status_is_printed_although_the_taints_cannot_be_read() {
    let api = Server::https(|request| {
        if request.target.starts_with("/api/v1/nodes") {
            (500, json!({"kind": "Status", "status": "Failure", "code": 500}))
        } else {
            servers::not_found()
        }
    });
    let warning = run(&mut Laptop::new(&api, json!({}), &json!({})).status()).unwrap();
    assert!(warning.contains("taints could not be read"), "{warning}");
}

#[test]
fn list_is_read_in_pages() {
    let api = Server::https(|request| {
        let page = |next: &str| (200, json!({"metadata": {"continue": next}, "items": []}));
        match request.target.split_once("/nodeincidents") {
            Some((_, "?limit=500")) => page("a/b"),
            Some((_, "?limit=500&continue=a%2Fb")) => page(""),
            _ => servers::not_found(),
        }
    });
    let laptop = Laptop::new(&api, json!({}), &json!({}));
    let output = laptop.program().arg("score").output().unwrap();
    let pages = api
        .take()
        .into_iter()
        .filter(|page| page.target.contains("/nodeincidents"));
    assert_eq!(pages.count(), 2, "{output:?}");
}
