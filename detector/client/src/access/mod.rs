//! IO: the way to the API server, by kubectl's rules.
//!
//! ```text
//!  kubeconfig, flags ─▶ credentials (kube, a plugin, or oidc) ─▶ TLS ─▶ proxy ─▶ API server
//! ```

mod connection;
mod oidc;
mod proxy;
mod stored_tokens;

use std::collections::HashMap;
use std::path::PathBuf;

use anyhow::Context;
use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgAction, ArgMatches};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use kube::Client;
use kube::config::{AuthInfo, Config, Kubeconfig};

use detector_k8s::http::Http;
use detector_options::environment;
use detector_support::text::error_in_one_line;
use detector_support::{exchange, kubeconfig};
use oidc::Oidc;
use proxy::Proxy;
use stored_tokens::StoredTokens;

/// The options of all commands. kubectl has the same.
pub(crate) fn options() -> [Arg; 6] {
    let option = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name(value)
            .global(true)
            .help(help)
    };
    [
        option(
            "kubeconfig",
            "FILE",
            "File with the access to the cluster. Default: as for kubectl",
        )
        .value_parser(clap::value_parser!(PathBuf)),
        option(
            "context",
            "CONTEXT",
            "Context in this file. Default: the current one",
        ),
        // With an empty name from an unset variable, the command would run with the user's own rights.
        option("as", "USER", "User or service account to impersonate")
            .value_parser(NonEmptyStringValueParser::new()),
        option("as-group", "GROUP", "Group to impersonate. It can be repeated.").action(ArgAction::Append),
        option("as-uid", "UID", "UID to impersonate"),
        option(
            "as-user-extra",
            "KEY=VALUE",
            "Extra field of the impersonated user. It can be repeated.",
        )
        .action(ArgAction::Append)
        .value_parser(key_and_value),
    ]
}

fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("allowed: KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Access to one cluster, as one user.
pub(crate) struct Access {
    /// Sends what [`Self::request`] has made.
    pub(crate) client: Client,
    oidc: Option<Oidc>,
}

impl Access {
    /// Reads `--kubeconfig`, `$KUBECONFIG`, `~/.kube/config`, or the service account of a pod. Sends nothing yet.
    pub(crate) async fn new(options: &ArgMatches) -> anyhow::Result<Self> {
        Self::configure(options).map_err(|error| in_one_line(&error))
    }

    fn configure(options: &ArgMatches) -> anyhow::Result<Self> {
        let path = options.get_one::<PathBuf>("kubeconfig");
        let context = options.get_one::<String>("context");
        let files = kubeconfig::files(path.map(PathBuf::as_path));
        let names: Vec<_> = files.iter().map(|file| file.display().to_string()).collect();
        let name = format!("kubeconfig {}", names.join(", "));
        let (mut config, selected) = if let Some(file) = kubeconfig::read(&files)? {
            let selected = Selected::of(&file, context);
            (
                connection::configure(file, context).context(name.clone())?,
                selected,
            )
        } else {
            // If the user means a kubeconfig, the service account of a pod may lead to another cluster.
            let is_named = path.is_some()
                || context.is_some()
                || environment("KUBECONFIG").is_some_and(|paths| !paths.is_empty());
            anyhow::ensure!(!is_named, "{name}: there is no such file");
            let config = Config::incluster().ok().with_context(|| {
                format!(
                    "no access to a cluster: there is no {name}; give --kubeconfig FILE, or set KUBECONFIG"
                )
            })?;
            (config, None)
        };
        impersonate(&mut config.auth_info, options)?;
        let (mut oidc, mut proxy) = (None, None);
        // A pod needs neither for its own cluster.
        if let Some(Selected { user, proxy_url }) = selected {
            let provider = config
                .auth_info
                .auth_provider
                .take_if(|provider| provider.name == "oidc");
            oidc = provider.map(|provider| Oidc::new(provider.config, StoredTokens { files, user }));
            proxy = match proxy_url {
                Some(url) => Some(Proxy::parse(&url, "proxy-url").context(name.clone())?),
                None => Proxy::from_environment(&config.cluster_url, environment)?,
            };
        }
        let client = connection::client(&config, proxy).context(name)?;
        Ok(Self { client, oidc })
    }

    /// Makes a request. An ID token that has expired is refreshed first.
    pub(crate) async fn request<B: From<Vec<u8>>>(&self, http: &Http) -> anyhow::Result<Request<B>> {
        let mut request = exchange::request(http).map_err(anyhow::Error::msg)?;
        if let Some(oidc) = &self.oidc {
            let header = oidc.authorization().await.map_err(|error| in_one_line(&error))?;
            request.headers_mut().insert(AUTHORIZATION, header);
        }
        Ok(request)
    }
}

/// Libraries quote the names and paths of a kubeconfig as they are.
fn in_one_line(error: &anyhow::Error) -> anyhow::Error {
    anyhow::Error::msg(error_in_one_line(error.as_ref()))
}

/// What [`Config`] does not tell of the selected context.
struct Selected {
    /// Name of the user's entry.
    user: String,
    /// The cluster's own proxy. [`Config::proxy_url`] may also come from the environment, regardless of `NO_PROXY`.
    proxy_url: Option<String>,
}

impl Selected {
    fn of(file: &Kubeconfig, context: Option<&String>) -> Option<Self> {
        let name = context.or(file.current_context.as_ref())?;
        let context = file.contexts.iter().find(|context| context.name == *name)?;
        let context = context.context.as_ref()?;
        let cluster = file
            .clusters
            .iter()
            .find(|cluster| cluster.name == context.cluster)?;
        Some(Self {
            user: context.user.clone().unwrap_or_default(),
            proxy_url: cluster.cluster.as_ref()?.proxy_url.clone(),
        })
    }
}

/// Each flag replaces its field of the kubeconfig.
fn impersonate(user: &mut AuthInfo, options: &ArgMatches) -> anyhow::Result<()> {
    for (flag, field) in [
        ("as", &mut user.impersonate),
        ("as-uid", &mut user.impersonate_uid),
    ] {
        *field = options
            .get_one::<String>(flag)
            .cloned()
            .or(field.take())
            .filter(|value| !value.is_empty());
    }
    if let Some(groups) = options.get_many("as-group") {
        user.impersonate_groups = Some(groups.cloned().collect());
    }
    if let Some(pairs) = options.get_many::<(String, String)>("as-user-extra") {
        let extra = user.impersonate_user_extra.insert(HashMap::new());
        for (key, value) in pairs.cloned() {
            extra.entry(key).or_default().push(value);
        }
    }
    let needs_user = user.impersonate_uid.is_some()
        || user
            .impersonate_groups
            .as_ref()
            .is_some_and(|groups| !groups.is_empty())
        || user
            .impersonate_user_extra
            .as_ref()
            .is_some_and(|extra| !extra.is_empty());
    anyhow::ensure!(
        user.impersonate.is_some() || !needs_user,
        "a group, UID or extra field is impersonated, but no user: give --as USER"
    );
    Ok(())
}
