//! The refresh of tokens: by the `auth-provider` named `oidc`, and by a plugin such as kubelogin.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::{Value, json};

use crate::servers::{Request, Server, authority, not_found};
use crate::{Laptop, proxy, run};

const HOUR: u64 = 3_600;

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// An ID token. Its number stands in the place of the signature.
fn id_token(number: u32, issued: u64, lifetime: u64) -> String {
    let claims = json!({"iat": issued, "exp": issued + lifetime});
    format!(
        "e30.{}.{number}",
        BASE64_URL_SAFE_NO_PAD.encode(claims.to_string())
    )
}

fn number_of_token(request: &Request) -> String {
    request
        .header("authorization")
        .rsplit('.')
        .next()
        .unwrap()
        .to_owned()
}

/// An identity provider that accepts each refresh token once.
struct Provider {
    server: Server,
    /// Number of the valid refresh token.
    current: Arc<AtomicU32>,
}

impl Provider {
    /// `login` is the header `Authorization` that it asks for, or a part of the form.
    fn new(login: &str, issued: u64, lifetime: u64) -> Self {
        let (login, current) = (login.to_owned(), Arc::new(AtomicU32::new(0)));
        let own = Arc::clone(&current);
        let server = Server::https(move |request| {
            if request.target == "/realm/.well-known/openid-configuration" {
                return (
                    200,
                    json!({"token_endpoint": format!("https://{}/token?p=1", request.header("host"))}),
                );
            }
            if request.header("authorization") != login && !request.body.ends_with(&login) {
                return (401, json!({"error": "invalid_client"}));
            }
            let number = own.load(Ordering::SeqCst);
            let grant = format!("grant_type=refresh_token&refresh_token=refresh%2B{number}");
            if request.target != "/token?p=1" || !request.body.starts_with(&grant) {
                return (
                    400,
                    json!({"error": "invalid_grant", "error_description": "it was used"}),
                );
            }
            own.store(number + 1, Ordering::SeqCst);
            let id = id_token(number + 1, issued, lifetime);
            (
                200,
                json!({"id_token": id, "refresh_token": format!("refresh+{}", number + 1)}),
            )
        });
        Self { server, current }
    }

    /// A provider for a client without a secret.
    fn public() -> Self {
        Self::new("&client_id=cli", now(), HOUR)
    }

    /// A user whose ID token has expired. `changes` replace settings.
    fn user(&self, changes: &[(&str, &str)]) -> Value {
        let mut config = json!({
            "idp-issuer-url": format!("{}/realm/", self.server.url()),
            "idp-certificate-authority-data": authority(),
            "client-id": "cli",
            "id-token": id_token(0, 1, 1),
            "refresh-token": "refresh+0",
        });
        let changes = changes
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.into()));
        config.as_object_mut().unwrap().extend(changes);
        json!({"auth-provider": {"name": "oidc", "config": config}})
    }

    fn refreshes(&self) -> u32 {
        self.current.load(Ordering::SeqCst)
    }
}

#[test]
fn expired_token_is_refreshed_once_through_the_proxy_and_saved() {
    let issued = now();
    let (api, proxy, provider) = (
        Server::api(),
        Server::proxy("http"),
        Provider::new("=cli", issued, HOUR),
    );
    let laptop = Laptop::new(&api, json!({}), &provider.user(&[]));
    let before = fs::read_to_string(laptop.kubeconfig()).unwrap();
    for _ in 0..2 {
        let errors = run(laptop.status().env("HTTPS_PROXY", proxy::url("http", &proxy)));
        assert_eq!(errors.unwrap(), "");
        assert_eq!(
            (api.common(number_of_token).as_str(), provider.refreshes()),
            ("1", 1)
        );
    }
    let to_provider = |request: &&Request| provider.server.url().ends_with(&request.target);
    assert_eq!(
        proxy.take().iter().filter(to_provider).count(),
        provider.server.take().len()
    );
    let expected = before
        .replace("refresh+0", "refresh+1")
        .replace(&id_token(0, 1, 1), &id_token(1, issued, HOUR));
    assert_eq!(fs::read_to_string(laptop.kubeconfig()).unwrap(), expected);
}

#[test]
fn secret_goes_where_the_provider_takes_it() {
    let basic = format!("Basic {}", BASE64_STANDARD.encode("cli:s%26t"));
    for login in [&basic, "&client_id=cli&client_secret=s%26t"] {
        let (api, provider) = (Server::api(), Provider::new(login, now(), HOUR));
        let laptop = Laptop::new(&api, json!({}), &provider.user(&[("client-secret", "s&t")]));
        run(&mut laptop.status()).unwrap();
        assert_eq!(api.common(number_of_token), "1");
    }
}

#[test]
fn wrong_clock_causes_one_refresh() {
    let (api, provider) = (Server::api(), Provider::new("=cli", now() - 9 * HOUR, HOUR));
    run(&mut Laptop::new(&api, json!({}), &provider.user(&[])).status()).unwrap();
    assert_eq!(provider.refreshes(), 1);
}

#[test]
fn tokens_are_saved_in_the_file_that_has_the_user_even_if_it_stays_locked() {
    let (api, provider) = (Server::api(), Provider::public());
    let laptop = Laptop::new(&api, json!({}), &provider.user(&[("id-token", "")]));
    let [first, second, lock] = ["first", "second", "second.lock"].map(|name| laptop.0.path().join(name));
    fs::write(&first, "users: [{name: other, user: {token: refresh+0}}]").unwrap();
    fs::rename(laptop.kubeconfig(), &second).unwrap();
    let mut status = laptop.status();
    status.env("KUBECONFIG", std::env::join_paths([&first, &second]).unwrap());
    let has = |file, token| fs::read_to_string(file).unwrap().contains(token);

    assert_eq!(run(&mut status).unwrap(), "");
    assert!(has(&first, "refresh+0") && has(&second, "refresh+1") && !lock.exists());

    fs::write(&lock, "").unwrap();
    assert_eq!(run(&mut status).unwrap(), "");
    assert!(has(&second, "refresh+2") && lock.exists());
    assert_eq!(run(&mut status).unwrap(), "", "the user is still logged in");
}

#[test]
fn tokens_are_saved_in_a_file_with_a_repeated_key() {
    let (api, provider) = (Server::api(), Provider::public());
    let laptop = Laptop::new(&api, json!({}), &provider.user(&[]));
    let read = || fs::read_to_string(laptop.kubeconfig()).unwrap();
    fs::write(
        laptop.kubeconfig(),
        read().replacen('{', "{current-context: old,", 1),
    )
    .unwrap();
    assert_eq!(run(&mut laptop.status()).unwrap(), "");
    assert!(read().contains("refresh+1"));
}

#[test]
fn failed_refresh_says_why() {
    let (api, provider) = (Server::api(), Provider::public());
    let without_tls = provider.server.url().replace("https", "http");
    let other = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    for (change, expected) in [
        (
            ("refresh-token", "refresh+9"),
            "400 Bad Request, invalid_grant, it was used): log in again",
        ),
        (("client-id", ""), "has no client-id"),
        (("idp-issuer-url", &without_tls), "allowed: https://"),
        (("idp-issuer-url", &provider.server.url()), "no token_endpoint"),
        (
            ("idp-certificate-authority-data", &BASE64_STANDARD.encode(other)),
            "certificate",
        ),
    ] {
        let error = run(&mut Laptop::new(&api, json!({}), &provider.user(&[change])).status()).unwrap_err();
        assert!(error.contains(expected) && !error.contains("refresh+"), "{error}");
        assert!(api.take().is_empty() && provider.refreshes() == 0);
    }
}

#[test]
fn token_without_a_refresh_token_is_left_to_the_api_server() {
    let (api, provider) = (Server::api(), Provider::public());
    run(&mut Laptop::new(&api, json!({}), &provider.user(&[("refresh-token", "")])).status()).unwrap();
    assert_eq!(api.common(number_of_token), "0");
}

#[test]
#[ignore = "required: .ci/run"]
fn watch_goes_on_with_the_token_that_kubectl_has_saved() {
    // Each token is about to expire.
    let provider = Provider::new("=cli", now(), 1);
    let kubeconfig: Arc<OnceLock<PathBuf>> = Arc::default();
    let (file, current) = (Arc::clone(&kubeconfig), Arc::clone(&provider.current));
    let api = Server::https(move |request| {
        // During the last request of a round, kubectl uses the refresh token.
        if request.target.ends_with("-status") {
            let (file, used) = (file.get().unwrap(), current.fetch_add(1, Ordering::SeqCst));
            let text = fs::read_to_string(file).unwrap();
            fs::write(
                file,
                text.replace(&format!("refresh+{used}"), &format!("refresh+{}", used + 1)),
            )
            .unwrap();
        }
        not_found()
    });
    let laptop = Laptop::new(&api, json!({}), &provider.user(&[]));
    kubeconfig.set(laptop.kubeconfig()).unwrap();
    let (lines, output) = std::io::pipe().unwrap();
    let mut watch = laptop.status();
    watch
        .arg("--watch")
        .stdin(Stdio::null())
        .stderr(output.try_clone().unwrap())
        .stdout(output);
    let mut child = watch.spawn().unwrap();
    drop(watch);
    let rounds: Vec<_> = BufReader::new(lines)
        .lines()
        .take(2)
        .map(Result::unwrap)
        .collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(
        rounds
            .iter()
            .filter(|line| line.starts_with("{\"problems\":"))
            .count(),
        2,
        "{rounds:?}"
    );
}

#[test]
fn plugin_is_asked_again_for_an_expired_token() {
    let api = Server::api();
    let credential = json!({"apiVersion": "client.authentication.k8s.io/v1", "kind": "ExecCredential",
        "status": {"token": "of.process.%s", "expirationTimestamp": "2020-01-01T00:00:00Z"}});
    let exec = json!({"apiVersion": "client.authentication.k8s.io/v1", "interactiveMode": "Never",
        "command": "/bin/sh", "args": ["-c", format!("printf '{credential}' $$")]});
    run(&mut Laptop::new(&api, json!({}), &json!({"exec": exec})).status()).unwrap();
    let mut tokens: Vec<_> = api.take().iter().map(number_of_token).collect();
    tokens.dedup();
    assert!(tokens.len() > 1, "{tokens:?}");
}
