//! IO: the `auth-provider` named `oidc` of a kubeconfig. It refreshes an ID token that has expired (OpenID Connect Core 1.0,
//! section 12). Plugins such as kubelogin do this themselves.
//!
//! kube's own refresh uses no proxy, ignores the provider's authority, and loses a new refresh token, so that kubectl would
//! then be logged out.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: tokens expire by the wall clock, and a refresh has a time limit"
)]

use std::collections::HashMap;
use std::io::{self, Write as _};
use std::time::SystemTime;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Builder;
use hyper::{Request, StatusCode, Uri};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::connection::{self, TIMEOUT};
use super::proxy::Proxy;
use super::stored_tokens::{StoredTokens, Tokens};
use detector_options::environment;
use detector_support::text::{error_with_causes, printable};

/// A token is refreshed so many seconds before its end, because it must still be valid at the API server.
const MARGIN: f64 = 10.0;

/// Limit of an answer of the provider, in bytes.
const MAX_ANSWER: usize = 1 << 20;

/// A user's login at an identity provider.
pub(super) struct Oidc {
    /// The `config` of the `auth-provider`.
    settings: HashMap<String, String>,
    file: StoredTokens,
    /// Locked during a refresh, because a refresh token may be valid only once.
    state: Mutex<State>,
}

struct State {
    tokens: Tokens,
    /// The tokens that the kubeconfig had last.
    stored: Tokens,
    /// Seconds by which this machine's clock is ahead of the provider's.
    clock_ahead: f64,
}

/// The times in an ID token, in seconds since the epoch.
#[derive(Deserialize)]
struct Claims {
    exp: f64,
    iat: Option<f64>,
}

impl Claims {
    /// Reads them without a check of the signature, which is the API server's job.
    fn of(token: &str) -> Option<Self> {
        let payload = token.split('.').nth(1)?.trim_end_matches('=');
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
    }
}

impl State {
    fn needs_refresh(&self) -> bool {
        let is_valid =
            Claims::of(&self.tokens.id).is_some_and(|claims| now() - self.clock_ahead + MARGIN < claims.exp);
        // Without a refresh token, the API server judges the token. This machine's clock may be wrong.
        !is_valid && !self.tokens.refresh.is_empty()
    }
}

fn now() -> f64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since_epoch.unwrap_or_default().as_secs_f64()
}

impl Oidc {
    pub(super) fn new(settings: HashMap<String, String>, file: StoredTokens) -> Self {
        let tokens = Tokens::of(&settings);
        let state = Mutex::new(State {
            stored: tokens.clone(),
            tokens,
            clock_ahead: 0.0,
        });
        Self {
            settings,
            file,
            state,
        }
    }

    /// The header `Authorization` for a request to the API server.
    pub(super) async fn authorization(&self) -> anyhow::Result<HeaderValue> {
        let mut state = self.state.lock().await;
        // kubectl may have used the refresh token in the meantime.
        if state.needs_refresh()
            && let Some(stored) = self.file.read().filter(|stored| *stored != state.stored)
        {
            state.tokens = stored.clone();
            state.stored = stored;
        }
        if state.needs_refresh() {
            let refresh = tokio::time::timeout(TIMEOUT, self.refresh(&state.tokens.refresh)).await;
            state.tokens = refresh
                .unwrap_or_else(|_| Err(anyhow!("no answer within {} s", TIMEOUT.as_secs())))
                .context("the ID token has expired, and its refresh failed")?;
            let issued = Claims::of(&state.tokens.id).and_then(|claims| claims.iat);
            state.clock_ahead = issued.map_or(0.0, |issued| now() - issued);
            match self.file.replace(&state.stored, &state.tokens) {
                Ok(stored) => state.stored = stored,
                Err(error) => {
                    let warning = "warning: the new tokens are not saved, so you may have to log in again";
                    let error = printable(&error_with_causes(error.as_ref()));
                    let _nowhere_to_report = writeln!(io::stderr(), "{warning}: {error}");
                }
            }
        }
        ensure!(
            !state.tokens.id.is_empty(),
            "the auth-provider oidc has neither an id-token nor a refresh-token: log in again"
        );
        let mut header = HeaderValue::try_from(format!("Bearer {}", state.tokens.id)).context("id-token")?;
        header.set_sensitive(true);
        Ok(header)
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.settings
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    async fn refresh(&self, token: &str) -> anyhow::Result<Tokens> {
        let required = |name| {
            self.setting(name)
                .with_context(|| format!("the auth-provider oidc has no {name}"))
        };
        let (issuer, client) = (required("idp-issuer-url")?, required("client-id")?);
        let discovery = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let (status, provider) = self.send(&discovery, Request::builder(), String::new()).await?;
        let endpoint = text(&provider, "token_endpoint")
            .with_context(|| format!("{discovery}: status {status}, and no token_endpoint"))?;

        let post = || {
            Request::builder()
                .method("POST")
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        };
        let grant = format!("grant_type=refresh_token&refresh_token={}", encode(token));
        let mut with_client = format!("{grant}&client_id={}", encode(client));
        let mut answer = None;
        // Some providers take the secret only in the header, and others only in the form (RFC 6749, section 2.3.1).
        if let Some(secret) = self.setting("client-secret").map(encode) {
            let login = BASE64_STANDARD.encode(format!("{}:{secret}", encode(client)));
            let request = post().header(AUTHORIZATION, format!("Basic {login}"));
            answer = Some(self.send(endpoint, request, grant).await?)
                .filter(|(status, _)| !status.is_client_error());
            with_client.push_str(&format!("&client_secret={secret}"));
        }
        let (status, answer) = match answer {
            Some(answer) => answer,
            None => self.send(endpoint, post(), with_client).await?,
        };
        let Some(id) = text(&answer, "id_token").filter(|_| status.is_success()) else {
            let reason = ["error", "error_description"].map(|field| text(&answer, field));
            let reason: String = reason
                .iter()
                .flatten()
                .map(|text| format!(", {text:.200}"))
                .collect();
            bail!("{endpoint} gave no id_token (status {status}{reason}): log in again");
        };
        Ok(Tokens {
            id: id.to_owned(),
            refresh: text(&answer, "refresh_token").unwrap_or(token).to_owned(),
        })
    }

    /// Sends a request to the provider. As in kubectl, the cluster's `proxy-url` does not apply. An answer that is not JSON
    /// is null.
    async fn send(&self, url: &str, request: Builder, body: String) -> anyhow::Result<(StatusCode, Value)> {
        let exchange = async {
            let url: Uri = url.parse()?;
            ensure!(
                url.scheme_str() == Some("https"),
                "tokens need TLS; allowed: https://"
            );
            // The authorities are read like those of a cluster.
            let provider = json!({
                "server": format!("https://{}", url.authority().context("there is no host")?),
                "certificate-authority": self.setting("idp-certificate-authority"),
                "certificate-authority-data": self.setting("idp-certificate-authority-data"),
            });
            let file = serde_json::from_value(json!({
                "clusters": [{"name": "idp", "cluster": provider}],
                "contexts": [{"name": "idp", "context": {"cluster": "idp"}}],
                "current-context": "idp",
            }))?;
            let config = connection::configure(file, None)?;
            let client = connection::client(&config, Proxy::from_environment(&url, environment)?)?;
            let path = url.path_and_query().map_or("/", |path| path.as_str());
            let request = request.uri(path).header(ACCEPT, "application/json");
            let (head, body) = client
                .send(request.body(body.into_bytes().into())?)
                .await?
                .into_parts();
            let body = Limited::new(body, MAX_ANSWER)
                .collect()
                .await
                .map_err(anyhow::Error::from_boxed)?;
            Ok((
                head.status,
                serde_json::from_slice(&body.to_bytes()).unwrap_or_default(),
            ))
        };
        exchange.await.with_context(|| url.to_owned())
    }
}

fn text<'a>(answer: &'a Value, field: &str) -> Option<&'a str> {
    answer.get(field)?.as_str().filter(|text| !text.is_empty())
}

fn encode(value: &str) -> String {
    form_urlencoded::byte_serialize(value.as_bytes()).collect()
}
