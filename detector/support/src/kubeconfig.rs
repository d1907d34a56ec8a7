//! IO: reads kubeconfig files as kubectl does. kube parses them, but is stricter than kubectl about some spellings.

use std::env;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use kube::Config;
use kube::client::middleware::AuthLayer;
use kube::client::{AuthError, ConfigExt as _};
use kube::config::{AuthInfo, Cluster, Kubeconfig, KubeconfigError};
use secrecy::{ExposeSecret as _, SecretString};

/// The files that kubectl would read: that of `--kubeconfig`, those of `$KUBECONFIG`, or `~/.kube/config`.
#[must_use]
pub fn files(flag: Option<&Path>) -> Vec<PathBuf> {
    match (flag, env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty())) {
        (Some(file), _) => vec![file.to_owned()],
        (None, Some(paths)) => env::split_paths(&paths)
            .filter(|path| !path.as_os_str().is_empty())
            .collect(),
        (None, None) => Vec::from_iter(env::home_dir().map(|home| home.join(".kube").join("config"))),
    }
}

/// Reads and merges those of the files that exist. The first one that has a value wins. None: no file exists.
///
/// # Errors
/// A file cannot be read, or is invalid. The error names it.
pub fn read(files: &[PathBuf]) -> anyhow::Result<Option<Kubeconfig>> {
    let mut merged: Option<Kubeconfig> = None;
    for path in files {
        let name = || format!("kubeconfig {}", path.display());
        if let Some(file) = read_file(path).with_context(name)? {
            merged = Some(merged.unwrap_or_default().merge(file).with_context(name)?);
        }
    }
    Ok(merged)
}

/// Reads one file. None: it does not exist.
///
/// # Errors
/// The file cannot be read, or is invalid.
pub fn read_file(path: &Path) -> anyhow::Result<Option<Kubeconfig>> {
    let mut file = match Kubeconfig::read_from(path) {
        Ok(file) => file,
        Err(KubeconfigError::ReadConfig(error, _)) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(KubeconfigError::ReadConfig(error, _)) => return Err(error.into()),
        // The parser's message quotes the lines around the error, which may hold a token.
        Err(KubeconfigError::Parse(error)) => {
            let place = error
                .location()
                .map(|at| format!(" at line {}, column {}", at.line(), at.column()));
            bail!(
                "invalid YAML, or a field of the wrong type{}",
                place.unwrap_or_default()
            );
        }
        Err(error) => return Err(anyhow!(error)),
    };
    // kubectl writes an empty text for a field that has no value. It must not hide the value of the next file.
    drop_empty(&mut file.current_context);
    (file.kind, file.api_version) = (None, None);
    // kube has put the file's directory before each relative path, also before an empty one.
    let directory = path.parent().unwrap_or(path);
    for cluster in file
        .clusters
        .iter_mut()
        .filter_map(|named| named.cluster.as_mut())
    {
        mend_cluster(cluster, directory);
    }
    for user in file
        .auth_infos
        .iter_mut()
        .filter_map(|named| named.auth_info.as_mut())
    {
        mend_user(user, directory);
    }
    Ok(Some(file))
}

/// The layer that adds the user's token to each request. It runs the credential plugin, if there is one.
///
/// # Errors
/// There is no token. kube's own message about a plugin would quote its environment and its output, which hold secrets.
pub fn auth_layer(config: &Config) -> anyhow::Result<Option<AuthLayer>> {
    config.auth_layer().map_err(|error| {
        let Some(exec) = &config.auth_info.exec else {
            return error.into();
        };
        let (problem, advice) = match error {
            kube::Error::Auth(AuthError::AuthExecStart(error)) => (
                format!("cannot start: {error}"),
                exec.install_hint.clone().unwrap_or_default(),
            ),
            kube::Error::Auth(AuthError::AuthExecRun { out, .. }) => (
                format!("failed ({})", out.status),
                String::from_utf8_lossy(&out.stderr).into_owned(),
            ),
            kube::Error::Auth(AuthError::AuthExecParse(_)) => {
                ("printed no valid ExecCredential".to_owned(), String::new())
            }
            other => return other.into(),
        };
        let command = exec.command.as_deref().unwrap_or_default();
        let text = format!("the credential plugin {command:?} {problem}\n{advice}");
        anyhow::Error::msg(text.trim_end().to_owned())
    })
}

fn mend_cluster(cluster: &mut Cluster, directory: &Path) {
    drop_empty(&mut cluster.tls_server_name);
    drop_empty(&mut cluster.proxy_url);
    drop_empty_path(&mut cluster.certificate_authority, directory);
    cluster.certificate_authority_data = cluster.certificate_authority_data.as_deref().and_then(unwrapped);
    // kube panics without a scheme. kubectl chooses plain HTTP, which API servers do not serve.
    if let Some(server) = &mut cluster.server
        && !server.is_empty()
        && !server.contains("://")
    {
        server.insert_str(0, "https://");
    }
}

fn mend_user(user: &mut AuthInfo, directory: &Path) {
    drop_empty(&mut user.username);
    for path in [
        &mut user.client_certificate,
        &mut user.client_key,
        &mut user.token_file,
    ] {
        drop_empty_path(path, directory);
    }
    user.client_certificate_data = user.client_certificate_data.as_deref().and_then(unwrapped);
    for secret in [&mut user.client_key_data, &mut user.token] {
        let text = secret
            .as_ref()
            .and_then(|secret| unwrapped(secret.expose_secret()));
        *secret = text.map(SecretString::from);
    }
    // kubectl runs no plugin for a user who has a certificate. The plugin's token could be that of another user.
    if (user.client_certificate.is_some() || user.client_certificate_data.is_some())
        && (user.client_key.is_some() || user.client_key_data.is_some())
    {
        user.exec = None;
    }
    // Somebody renews the token in the file, so it wins. kube reads the file again every minute, but fails on a line end.
    // Such a file is therefore read only once.
    if let Some(text) = user
        .token_file
        .as_ref()
        .and_then(|file| fs::read_to_string(file).ok())
        .filter(|text| !text.trim().is_empty())
    {
        user.token = unwrapped(&text)
            .filter(|token| *token != text)
            .map(SecretString::from);
    }
}

fn drop_empty(field: &mut Option<String>) {
    field.take_if(|text| text.is_empty());
}

fn drop_empty_path(field: &mut Option<String>, directory: &Path) {
    field.take_if(|path| Path::new(path) == directory);
}

/// Base64 or a token without the line breaks that `base64` and YAML add. None: it is empty.
fn unwrapped(text: &str) -> Option<String> {
    let text = text.replace(|c: char| c.is_whitespace() || c.is_control(), "");
    (!text.is_empty()).then_some(text)
}
