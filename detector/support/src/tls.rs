//! IO: TLS with an API server, with the client certificates that kubectl accepts.
//!
//! kube lets rustls check the user's certificate, which refuses X.509 version 1, as MicroK8s issues it. Only the server
//! has to understand that certificate, so this module hands it over unchecked.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use kube::Config;
use kube::client::ConfigExt as _;
use kube::config::AuthInfo;
use secrecy::ExposeSecret as _;
use tokio_rustls::rustls::crypto::KeyProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use tokio_rustls::rustls::{Error, InconsistentKeys};

/// Adds TLS to the connections of `inner`.
///
/// # Errors
/// A certificate or the key cannot be read or used. The error names the field of the kubeconfig.
pub fn connector<C>(config: &Config, inner: C) -> anyhow::Result<HttpsConnector<C>> {
    let mut anonymous = config.clone();
    let user = &mut anonymous.auth_info;
    (user.client_certificate, user.client_certificate_data) = (None, None);
    (user.client_key, user.client_key_data) = (None, None);
    let mut tls = anonymous.rustls_client_config()?;
    // A credential plugin may have given a certificate, which wins.
    if !tls.client_auth_cert_resolver.has_certs()
        && let Some(identity) = identity(&config.auth_info, tls.crypto_provider().key_provider)?
    {
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    let mut builder = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = &config.tls_server_name {
        let name = name
            .clone()
            .try_into()
            .with_context(|| format!("tls-server-name {name:?}"))?;
        builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    Ok(builder.enable_http1().wrap_connector(inner))
}

/// The user's certificate with its key. None: there is no certificate, and as in kubectl a key alone is ignored.
fn identity(user: &AuthInfo, keys: &dyn KeyProvider) -> anyhow::Result<Option<CertifiedKey>> {
    let (data, file) = (
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    );
    let Some(certificates) = load("client-certificate", data, file)? else {
        return Ok(None);
    };
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&certificates)
        .map_while(Result::ok)
        .collect();
    ensure!(
        !chain.is_empty(),
        "client-certificate has no certificate; allowed: PEM, with the line BEGIN CERTIFICATE"
    );
    let data = user.client_key_data.as_ref().map(|data| data.expose_secret());
    let key = load("client-key", data, user.client_key.as_deref())?
        .context("the user has a client-certificate, but no client-key")?;
    let identity = CertifiedKey::new(chain, signing_key(&key, keys)?);
    if identity.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
        bail!("client-key is not the key of client-certificate; give the two of one pair");
    }
    Ok(Some(identity))
}

/// Reads the field `NAME-data`, or else the file that the field `NAME` names.
fn load(name: &str, data: Option<&str>, file: Option<&str>) -> anyhow::Result<Option<Vec<u8>>> {
    let bytes = match (data, file) {
        (Some(data), _) => {
            (BASE64_STANDARD.decode(data).ok()).with_context(|| format!("{name}-data is not base64"))
        }
        (None, Some(file)) => fs::read(file).with_context(|| format!("{name} {file}")),
        (None, None) => return Ok(None),
    };
    bytes.map(Some)
}

/// The first key in a PEM text. Its content tells its format, as some programs write the label of another one.
fn signing_key(pem: &[u8], keys: &dyn KeyProvider) -> anyhow::Result<Arc<dyn SigningKey>> {
    let labelled = PrivateKeyDer::from_pem_slice(pem).ok();
    let labelled = labelled.context("client-key has no key; allowed: PEM, without a password")?;
    let key = PrivateKeyDer::try_from(labelled.secret_der().to_vec()).unwrap_or(labelled);
    (keys.load_private_key(key).ok())
        .context("client-key is of another kind; allowed: RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, Ed25519")
}
