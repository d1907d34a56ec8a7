//! The reason for each repair of kube: kube alone fails where the program works. If a later kube passes one of these
//! cases, delete the repair.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kube::config::Kubeconfig;
use serde_json::{Value, json};

use crate::authorities::self_signed;
use crate::credentials::{as_version_1, counting_plugin, plugin};
use crate::servers::{Server, authority, not_found};
use crate::{Laptop, run};

/// Sends one request with kube alone. Returns its error, because the server has no objects.
fn ask_with_kube(laptop: &Laptop) -> String {
    let ask = async {
        let mut config = kube::Config::try_from(Kubeconfig::read_from(laptop.kubeconfig())?)?;
        // kube takes it from the environment of the test.
        config.proxy_url = None;
        anyhow::Ok(kube::Client::try_from(config)?.apiserver_version().await?)
    };
    let runtime = detector_support::runtime::small_runtime().unwrap();
    match catch_unwind(AssertUnwindSafe(|| runtime.block_on(ask))) {
        Ok(answer) => format!("{:#}", answer.unwrap_err()),
        Err(_) => "kube has panicked".to_owned(),
    }
}

/// Whether the server has seen a request, with this authorization and without an impersonation.
fn has_seen(api: &Server, authorization: &str) -> bool {
    api.take().last().is_some_and(|request| {
        request.header("authorization") == authorization && !format!("{request:?}").contains("impersonate")
    })
}

fn assert_repaired(api: &Server, laptop: &Laptop, authorization: &str) {
    let config = fs::read_to_string(laptop.kubeconfig()).unwrap();
    ask_with_kube(laptop);
    assert!(!has_seen(api, authorization), "kube needs no repair for {config}");
    let result = run(&mut laptop.status());
    assert!(has_seen(api, authorization), "{result:?} for {config}");
}

#[test]
fn kube_alone_takes_a_usual_kubeconfig() {
    let api = Server::api();
    let error = ask_with_kube(&Laptop::new(&api, json!({}), &json!({"token": "t"})));
    assert!(has_seen(&api, "Bearer t"), "{error}");
}

#[test]
fn kube_alone_fails_on_these_clusters() {
    let api = Server::api();
    let mut bundle = BASE64_STANDARD.decode(authority()).unwrap();
    bundle.extend(b"-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n");
    for cluster in [
        json!({"server": format!("127.0.0.1:{}", api.port)}),
        json!({"tls-server-name": ""}),
        json!({"certificate-authority-data": authority() + "\n"}),
        json!({"certificate-authority-data": BASE64_STANDARD.encode(bundle)}),
    ] {
        assert_repaired(&api, &Laptop::new(&api, cluster, &json!({})), "");
    }
}

#[test]
fn kube_alone_refuses_a_server_that_is_its_own_authority() {
    let pair = self_signed(|_| ());
    let api = Server::with_certificate(&pair, |_| not_found());
    let cluster = json!({"certificate-authority-data": BASE64_STANDARD.encode(pair.cert.pem())});
    assert_repaired(&api, &Laptop::new(&api, cluster, &json!({})), "");
}

#[test]
fn kube_alone_fails_on_these_users() {
    let api = Server::api();
    let file = |text: &str| json!({"tokenFile": "token", "text": text});
    for mut user in [
        json!({"token": "t\n"}),
        json!({"token": "t", "username": "", "password": ""}),
        json!({"token": "t", "as": "", "as-uid": ""}),
        json!({"token": "t", "extensions": [{}]}),
        json!({"tokenFile": "", "exec": plugin(&json!({"token": "t"}), 0)}),
        json!({"tokenFile": "token", "text": "t", "token": "old"}),
        file("t\n"),
        file("\u{feff}t"),
    ] {
        let text = user.as_object_mut().unwrap().remove("text").unwrap_or_default();
        let laptop = Laptop::new(&api, json!({}), &user);
        let path = laptop.kubeconfig().with_file_name("token");
        fs::write(path, text.as_str().unwrap_or_default()).unwrap();
        assert_repaired(&api, &laptop, "Bearer t");
    }
}

#[test]
fn kube_alone_fails_on_these_client_certificates() {
    let api = Server::api();
    let pair = rcgen::generate_simple_self_signed(["jane".to_owned()]).unwrap();
    let (certificate, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
    let version_1 = pem::encode(&pem::Pem::new("CERTIFICATE", as_version_1(pair.cert.der())));
    for (certificate, key, exec) in [
        (&version_1, &key, Value::Null),
        (&certificate, &key.replace("PRIVATE", "RSA PRIVATE"), Value::Null),
        (&certificate, &key, plugin(&json!({"token": "other"}), 0)),
    ] {
        let [certificate, key] = [certificate, key].map(|text| BASE64_STANDARD.encode(text));
        let user = json!({"client-certificate-data": certificate, "client-key-data": key, "exec": exec});
        assert_repaired(&api, &Laptop::new(&api, json!({}), &user), "");
    }
}

#[test]
fn kube_alone_takes_an_empty_text_for_a_value_when_it_merges() {
    let merge = |first, second| {
        let [first, second] = [first, second].map(|text| Kubeconfig::from_yaml(text).unwrap());
        first.merge(second)
    };
    assert!(merge("kind: ''", "kind: Config").is_err());
    let merged = merge("current-context: ''", "current-context: c").unwrap();
    assert_eq!(merged.current_context.as_deref(), Some(""));
}

#[test]
fn kube_alone_runs_a_plugin_more_than_once() {
    let (user, runs) = counting_plugin(&json!({"token": "t"}), "answer");
    ask_with_kube(&Laptop::new(&Server::api(), json!({}), &user));
    assert!(fs::read_to_string(runs).unwrap().len() > 1);
}

#[test]
fn kube_alone_shows_secrets_or_panics() {
    let provider = |name, config| json!({"auth-provider": {"name": name, "config": config}});
    for (user, shown) in [
        (json!({"exec": plugin(&json!({"token": "secret"}), 3)}), "secret"),
        (json!({"token": ["secret"]}), "secret"),
        (provider("oidc", json!({"id-token": "t\n"})), "panicked"),
        (
            provider("gcp", json!({"cmd-path": "/bin/cat", "cmd-args": "/gone/secret"})),
            "secret",
        ),
    ] {
        let error = ask_with_kube(&Laptop::new(&Server::api(), json!({}), &user));
        assert!(error.contains(shown), "{user}: {error}");
    }
}
