//! Servers, tokens and credential plugins in a kubeconfig.

use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::servers::Server;
use crate::{Laptop, run};

/// A plugin that prints this status, and ends with this exit code.
pub(crate) fn plugin(status: &Value, code: u8) -> Value {
    let version = "client.authentication.k8s.io/v1";
    let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": status});
    json!({"apiVersion": version, "interactiveMode": "Never", "command": "/bin/sh",
        "args": ["-c", format!("printf %s \"$CREDENTIAL\"; echo log in first >&2; exit {code}")],
        "env": [{"name": "CREDENTIAL", "value": credential.to_string()}]})
}

#[test]
fn failed_plugin_is_named_and_shows_no_secret() {
    let api = Server::api();
    let missing = json!({"command": "/gone/plugin", "installHint": "install it with apt"});
    for (exec, causes) in [
        (
            plugin(&json!({"token": "secret"}), 3),
            ["/bin/sh", "log in first"],
        ),
        (
            plugin(&json!({"token": ["secret"]}), 0),
            ["/bin/sh", "ExecCredential"],
        ),
        (
            plugin(&json!({"token": "secret\n"}), 0),
            ["/bin/sh", "line break"],
        ),
        (plugin(&json!({}), 0), ["/bin/sh", "neither a token nor"]),
        (
            plugin(&json!({"clientKeyData": "secret"}), 0),
            ["/bin/sh", "clientCertificateData has no certificate"],
        ),
        (
            plugin(&json!({"token": "t", "expirationTimestamp": "secret"}), 0),
            ["/bin/sh", "RFC 3339"],
        ),
        (missing, ["/gone/plugin", "install it with apt"]),
    ] {
        let error = run(&mut Laptop::new(&api, json!({}), &json!({"exec": exec})).status()).unwrap_err();
        assert!(!error.contains("secret"), "{error}");
        for cause in causes {
            assert_eq!(error.matches(cause).count(), 1, "{error}");
        }
    }
}

#[test]
fn certificate_in_the_file_wins_over_a_plugin() {
    let api = Server::api();
    let pair = rcgen::generate_simple_self_signed(["jane".to_owned()]).unwrap();
    let user = json!({
        "exec": plugin(&json!({"token": "other"}), 0),
        "client-certificate-data": BASE64_STANDARD.encode(pair.cert.pem()),
        "client-key-data": BASE64_STANDARD.encode(pair.signing_key.serialize_pem()),
    });
    run(&mut Laptop::new(&api, json!({}), &user).status()).unwrap();
    assert_eq!(api.common(|request| request.header("authorization")), "");
}

#[test]
fn server_needs_no_scheme() {
    let api = Server::api();
    for host in ["127.0.0.1", "localhost"] {
        let cluster = json!({"server": format!("{host}:{}", api.port)});
        run(&mut Laptop::new(&api, cluster, &json!({"token": "t"})).status()).unwrap();
        assert_eq!(api.common(|request| request.header("authorization")), "Bearer t");
    }
}

#[test]
fn empty_token_file_does_not_hide_the_token() {
    let (api, file) = (Server::api(), tempfile::NamedTempFile::new().unwrap());
    let user = json!({"token": "t", "tokenFile": file.path()});
    run(&mut Laptop::new(&api, json!({}), &user).status()).unwrap();
    assert_eq!(api.common(|request| request.header("authorization")), "Bearer t");
}

/// A plugin that runs this script, in which `answer` prints the status, and `$RUNS` is the number of this run.
pub(crate) fn counting_plugin(status: &Value, script: &str) -> (Value, tempfile::NamedTempFile) {
    let (mut exec, runs) = (plugin(status, 0), tempfile::NamedTempFile::new().unwrap());
    let start = r#"echo >> "$0"; RUNS=$(wc -l < "$0"); answer() { printf %s "$CREDENTIAL" | sed "s/NUMBER/$((RUNS))/"; }"#;
    *exec.get_mut("args").unwrap() = json!(["-c", format!("{start}; {script}"), runs.path()]);
    (json!({"exec": exec}), runs)
}

#[test]
fn plugin_runs_once_for_a_command() {
    let api = Server::api();
    for expiry in [None, Some("2999-01-01T00:00:00Z")] {
        let status = json!({"token": "t", "expirationTimestamp": expiry, "clientCertificateData": "", "clientKeyData": ""});
        let (user, runs) = counting_plugin(&status, "answer");
        run(&mut Laptop::new(&api, json!({}), &user).status()).unwrap();
        assert_eq!(api.common(|request| request.header("authorization")), "Bearer t");
        assert_eq!(fs::read_to_string(runs).unwrap(), "\n");
    }
}

#[test]
fn plugin_that_fails_later_shows_no_secret() {
    let status = json!({"token": "secret", "expirationTimestamp": "2020-01-01T00:00:00Z"});
    let (user, _runs) = counting_plugin(&status, "answer; [ $RUNS -lt 3 ]");
    let error = run(&mut Laptop::new(&Server::api(), json!({}), &user).status()).unwrap_err();
    assert!(
        error.contains("\"/bin/sh\" failed") && !error.contains("secret"),
        "{error}"
    );
}

#[test]
#[ignore = "required: .ci/run"]
fn plugin_is_asked_again_for_a_rejected_token() {
    let (first, is_renewed) = (OnceLock::new(), Arc::new(AtomicBool::new(false)));
    let of_server = Arc::clone(&is_renewed);
    let api = Server::https(move |request| {
        let token = request.header("authorization");
        of_server.fetch_or(*first.get_or_init(|| token.clone()) != token, Ordering::Relaxed);
        (401, json!({"kind": "Status", "status": "Failure", "code": 401}))
    });
    let (user, _runs) = counting_plugin(&json!({"token": "NUMBER"}), "answer");
    let laptop = Laptop::new(&api, json!({}), &user);
    let mut watch = laptop
        .status()
        .arg("--watch")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let is_renewed = (0..600).any(|_| {
        std::thread::sleep(Duration::from_millis(50));
        is_renewed.load(Ordering::Relaxed)
    });
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(is_renewed);
}

/// The certificate without its version and extensions, as X.509 version 1 has it. Its signature is then wrong.
pub(crate) fn as_version_1(der: &[u8]) -> Vec<u8> {
    let fields = |der: &[u8]| {
        yasna::parse_der(der, |reader| reader.collect_sequence_of(|field| field.read_der())).unwrap()
    };
    let sequence = |fields: Vec<Vec<u8>>| {
        yasna::construct_der(|writer| {
            writer.write_sequence(|writer| fields.iter().for_each(|field| writer.next().write_der(field)));
        })
    };
    let mut parts = fields(der);
    let mut signed = fields(&parts.remove(0));
    signed.retain(|field| !matches!(field.first(), Some(0xa0 | 0xa3)));
    parts.insert(0, sequence(signed));
    sequence(parts)
}

#[test]
fn certificate_of_a_plugin_is_sent_with_its_token() {
    let api = Server::api();
    let pair = rcgen::generate_simple_self_signed(["jane".to_owned()]).unwrap();
    for der in [pair.cert.der().to_vec(), as_version_1(pair.cert.der())] {
        for (token, header) in [("", ""), ("t", "Bearer t")] {
            let certificate = pem::encode(&pem::Pem::new("CERTIFICATE", der.clone()));
            let status = json!({"token": token, "clientCertificateData": certificate, "clientKeyData": pair.signing_key.serialize_pem()});
            run(&mut Laptop::new(&api, json!({}), &json!({"exec": plugin(&status, 0)})).status()).unwrap();
            let request = api.take().pop().unwrap();
            assert_eq!(request.header("authorization"), header);
            assert_eq!(request.certificate.as_ref(), Some(&der));
        }
    }
}

#[test]
fn plugin_learns_the_cluster_only_if_it_asks() {
    let api = Server::api();
    for asks in [false, true] {
        let (mut user, file) = counting_plugin(
            &json!({"token": "t"}),
            r#"printf %s "$KUBERNETES_EXEC_INFO" > "$0"; answer"#,
        );
        let exec = user.get_mut("exec").unwrap().as_object_mut().unwrap();
        exec.insert("provideClusterInfo".into(), asks.into());
        run(&mut Laptop::new(&api, json!({}), &user).status()).unwrap();
        let cluster = json!({"server": api.url(), "certificate-authority-data": crate::servers::authority()});
        let spec = if asks {
            json!({"interactive": false, "cluster": cluster})
        } else {
            json!({"interactive": false})
        };
        let info: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        assert_eq!(
            info,
            json!({"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential", "spec": spec})
        );
    }
}
