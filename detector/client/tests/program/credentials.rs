//! Servers, tokens and credential plugins in a kubeconfig.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::servers::Server;
use crate::{Laptop, run};

/// A plugin that prints this status, and ends with this exit code.
fn plugin(status: &Value, code: u8) -> Value {
    let version = "client.authentication.k8s.io/v1";
    let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": status});
    json!({"apiVersion": version, "interactiveMode": "Never", "command": "/bin/sh",
        "args": ["-c", format!("echo \"$CREDENTIAL\"; echo log in first >&2; exit {code}")],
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
