//! IO: TLS with an API server, with the certificates that kubectl accepts.
//!
//! kube lets rustls check the user's certificate, which refuses X.509 version 1, as MicroK8s issues it. Only the server
//! has to understand that certificate, so this module hands it over unchecked.

mod pinned;

use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use kube::Config;
use kube::client::ConfigExt as _;
use kube::config::AuthInfo;
use secrecy::ExposeSecret as _;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, Error, InconsistentKeys, RootCertStore};

use crate::bounded::{self, MAX_CREDENTIAL};
use crate::encoding::decode_any;

const NO_CERTIFICATE: &str = "has no certificate; allowed: PEM, with the line BEGIN CERTIFICATE";

/// Adds TLS to the connections of `inner`. `plugin` gives the certificate of the credential plugin in `config`.
///
/// # Errors
/// A certificate or the key cannot be read or used. The error names the field of the kubeconfig.
pub fn connector<C>(
    config: &Config,
    plugin: Option<Arc<dyn ResolvesClientCert>>,
    inner: C,
) -> anyhow::Result<HttpsConnector<C>> {
    let mut anonymous = config.clone();
    anonymous.auth_info = AuthInfo::default();
    let mut tls = anonymous.rustls_client_config()?;
    // For the service account of a pod, kube's verifier follows the rotation of the authority's file.
    if let (Some(authorities), None, false) = (
        &config.root_cert,
        &config.root_cert_file,
        config.accept_invalid_certs,
    ) && config.cluster_url.scheme_str() != Some("http")
    {
        let verifier = pinned::Verifier::new(authorities, tls.crypto_provider())
            .with_context(|| format!("certificate-authority {NO_CERTIFICATE}"))?;
        tls.dangerous().set_certificate_verifier(Arc::new(verifier));
    }
    if let Some(plugin) = plugin {
        tls.client_auth_cert_resolver = plugin;
    } else if let Some(identity) = identity(&config.auth_info)? {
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
fn identity(user: &AuthInfo) -> anyhow::Result<Option<CertifiedKey>> {
    let (data, file) = (
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    );
    let Some(certificates) = load("client-certificate", data, file)? else {
        return Ok(None);
    };
    let data = user.client_key_data.as_ref().map(|data| data.expose_secret());
    let key = load("client-key", data, user.client_key.as_deref())?
        .context("the user has a client-certificate, but no client-key")?;
    pair(("client-certificate", &certificates), ("client-key", &key)).map(Some)
}

/// A certificate with its key. Each is given as the name of its field, and its PEM text.
pub(crate) fn pair(
    (name, certificates): (&str, &[u8]),
    (key_name, key): (&str, &[u8]),
) -> anyhow::Result<CertifiedKey> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certificates)
        .map_while(Result::ok)
        .collect();
    ensure!(!chain.is_empty(), "{name} {NO_CERTIFICATE}");
    let identity = CertifiedKey::new(chain, signing_key(key_name, key)?);
    if identity.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
        bail!("{key_name} is not the key of {name}; give the two of one pair");
    }
    Ok(identity)
}

/// The certificates of a bundle, in DER. As in kubectl, a damaged block is skipped.
pub(crate) fn authorities(bundle: &[u8]) -> Vec<Vec<u8>> {
    const BEGIN: &str = "-----BEGIN ";
    let text = String::from_utf8_lossy(bundle);
    let blocks = text.split(BEGIN).skip(1);
    blocks
        .filter_map(|rest| pem::parse(format!("{BEGIN}{rest}")).ok())
        .filter(|block| block.tag() == "CERTIFICATE")
        .map(pem::Pem::into_contents)
        .filter(|der| RootCertStore::empty().add(der.as_slice().into()).is_ok())
        .collect()
}

/// Reads the field `NAME-data`, or else the file that the field `NAME` names.
pub(crate) fn load(name: &str, data: Option<&str>, file: Option<&str>) -> anyhow::Result<Option<Vec<u8>>> {
    let bytes = match (data, file) {
        (Some(data), _) => {
            (BASE64_STANDARD.decode(data).ok()).with_context(|| format!("{name}-data is not base64"))
        }
        (None, Some(file)) => {
            let bytes = bounded::read_file(file, MAX_CREDENTIAL).with_context(|| format!("{name} {file}"));
            bytes.map(|bytes| decode_any(&bytes).into_bytes())
        }
        (None, None) => return Ok(None),
    };
    bytes.map(Some)
}

/// The first key in a PEM text. Its content tells its format, as some programs write the label of another one.
fn signing_key(name: &str, pem: &[u8]) -> anyhow::Result<Arc<dyn SigningKey>> {
    let labelled = PrivateKeyDer::from_pem_slice(pem).ok();
    let labelled =
        labelled.with_context(|| format!("{name} has no key; allowed: PEM, without a password"))?;
    let key = PrivateKeyDer::try_from(labelled.secret_der().to_vec()).unwrap_or(labelled);
    let keys = ClientConfig::builder().crypto_provider().key_provider;
    keys.load_private_key(key).ok().with_context(|| {
        format!("{name} is of another kind; allowed: RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, Ed25519")
    })
}
