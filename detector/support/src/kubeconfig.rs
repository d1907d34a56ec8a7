//! IO: reads kubeconfig files as kubectl does. kube parses them, but is stricter than kubectl about some spellings.

mod yaml;

use std::env;
use std::io::{self, ErrorKind};
use std::path::{MAIN_SEPARATOR, Path, PathBuf};

use anyhow::{Context, ensure};
use kube::Config;
use kube::client::ConfigExt as _;
use kube::client::middleware::AuthLayer;
use kube::config::{AuthInfo, Cluster, Kubeconfig};
use secrecy::{ExposeSecret as _, SecretString};

use crate::bounded::{self, MAX_CREDENTIAL};
use crate::encoding::{decode_any, utf8};
use crate::tls;
pub use yaml::documents;

/// Limit of one file, in bytes. It has room for 2,000 clusters with their certificates.
pub const MAX_FILE: u64 = 16 << 20;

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
    let mut file = match bounded::read_file(path, MAX_FILE) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => yaml::parse(&decode_any(&bytes?))?,
    };
    // kubectl writes an empty text for a field that has no value. It must not hide the value of the next file.
    drop_empty(&mut file.current_context);
    (file.kind, file.api_version) = (None, None);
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

/// Selects a context of a kubeconfig, or the current one.
///
/// # Errors
/// The context or its cluster does not exist, a field of the cluster is invalid, or a file is too large.
pub fn select(mut file: Kubeconfig, context: Option<&String>) -> anyhow::Result<Config> {
    file.current_context = context.cloned().or(file.current_context);
    // kube would refuse a whole bundle of authorities for one damaged block.
    let bundle = match current_cluster(&mut file) {
        Some(cluster) => tls::load(
            "certificate-authority",
            cluster.certificate_authority_data.take().as_deref(),
            cluster.certificate_authority.take().as_deref(),
        )?,
        None => None,
    };
    let mut config = Config::try_from(file)?;
    read_token_file(&mut config.auth_info)?;
    config.root_cert = bundle.as_deref().map(tls::authorities);
    if let Some(cluster) = config
        .auth_info
        .exec
        .as_mut()
        .and_then(|exec| exec.cluster.as_mut())
    {
        cluster.certificate_authority_data = bundle;
    }
    Ok(config)
}

fn current_cluster(file: &mut Kubeconfig) -> Option<&mut Cluster> {
    let name = file.current_context.as_ref()?;
    let context = file.contexts.iter().find(|named| named.name == *name)?;
    let name = &context.context.as_ref()?.cluster;
    file.clusters
        .iter_mut()
        .find(|named| named.name == *name)?
        .cluster
        .as_mut()
}

/// The layer that adds the user's token or password to each request. A [credential plugin](crate::credential_plugin) is a
/// layer of its own.
///
/// # Errors
/// The token cannot be read, or is invalid.
pub fn auth_layer(config: &Config) -> anyhow::Result<Option<AuthLayer>> {
    let mut config = config.clone();
    config.auth_info.exec = None;
    if let Some(provider) = &config.auth_info.auth_provider {
        // kube would run its command without a limit on the output, and quote secrets in its errors.
        ensure!(
            provider.name != "gcp",
            "the auth-provider gcp is not supported, as in kubectl; use the credential plugin gke-gcloud-auth-plugin"
        );
        // kube panics if a token without an expiry is no valid header.
        let token = provider.config.get("id-token");
        ensure!(
            token.is_none_or(|token| !token.contains(char::is_control)),
            "the id-token has a line break or another control character; allowed: one line"
        );
    }
    Ok(config.auth_layer()?)
}

fn mend_cluster(cluster: &mut Cluster, directory: &Path) {
    drop_empty(&mut cluster.tls_server_name);
    drop_empty(&mut cluster.proxy_url);
    resolve(&mut cluster.certificate_authority, directory);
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
    for text in [
        &mut user.username,
        &mut user.impersonate,
        &mut user.impersonate_uid,
    ] {
        drop_empty(text);
    }
    // A command without a directory is looked up in PATH.
    if let Some(exec) = &mut user.exec
        && exec
            .command
            .as_ref()
            .is_some_and(|command| command.contains(MAIN_SEPARATOR))
    {
        resolve(&mut exec.command, directory);
    }
    for path in [
        &mut user.client_certificate,
        &mut user.client_key,
        &mut user.token_file,
    ] {
        resolve(path, directory);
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
}

/// Somebody renews the token in the file, so it wins. kube reads the file again every minute, but fails on a line end
/// or a byte order mark, and would find a pipe empty. Such a file is therefore read only once.
fn read_token_file(user: &mut AuthInfo) -> anyhow::Result<()> {
    let Some(file) = &user.token_file else {
        return Ok(());
    };
    let bytes = match bounded::read_file(file, MAX_CREDENTIAL) {
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            return Err(error).context(format!("tokenFile {file}"));
        }
        // kube reports any other error, unless the user has another credential.
        bytes => bytes.unwrap_or_default(),
    };
    let text = io::read_to_string(utf8(bytes.as_slice())).unwrap_or_default();
    if let Some(token) = unwrapped(&text) {
        user.token = (token.as_bytes() != bytes || !Path::new(file).is_file()).then(|| token.into());
    }
    Ok(())
}

fn drop_empty(field: &mut Option<String>) {
    field.take_if(|text| text.is_empty());
}

/// Drops an empty path. A relative one starts at the directory of the kubeconfig.
fn resolve(field: &mut Option<String>, directory: &Path) {
    drop_empty(field);
    if let Some(path) = field
        && let Some(whole) = directory.join(&path).to_str()
    {
        whole.clone_into(path);
    }
}

/// Base64 or a token without the line breaks that `base64` and YAML add. None: it is empty.
fn unwrapped(text: &str) -> Option<String> {
    let text = text.replace(|c: char| c.is_whitespace() || c.is_control(), "");
    (!text.is_empty()).then_some(text)
}
