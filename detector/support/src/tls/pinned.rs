//! Trusts a server whose certificate is itself among the authorities, as kubectl does.
//!
//! rustls wants an issuer for each certificate, and refuses one with `CA:TRUE`, which `openssl req -x509` sets by default.
//! Only these two rules are waived, and only for the very bytes that the user has listed. Dates, name and purpose of the
//! certificate are still checked, and so is the server's key. This module does no IO.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// The DER of the OID 2.5.29.37, the extension `extendedKeyUsage`.
const EXTENDED_KEY_USAGE: &[u8] = &[0x06, 3, 0x55, 0x1d, 0x25];

/// The DER of the OID 1.3.6.1.5.5.7.3.1, the purpose `serverAuth`.
const SERVER_AUTH: &[u8] = &[0x06, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];

/// The tag of a certificate's extensions (RFC 5280, section 4.1).
const EXTENSIONS: u8 = 0xa3;

/// Verifies a server by its chain, or else by its own certificate.
#[derive(Debug)]
pub(super) struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    authorities: Vec<Vec<u8>>,
}

impl Verifier {
    /// None: there is no authority.
    pub(super) fn new(authorities: &[Vec<u8>], provider: &Arc<CryptoProvider>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().map(|der| der.as_slice().into()));
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider));
        Some(Self {
            chains: chains.build().ok()?,
            authorities: authorities.to_vec(),
        })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_listed = || self.authorities.iter().any(|der| der == certificate.as_ref());
        match self
            .chains
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
        {
            Err(Error::InvalidCertificate(error)) if is_waived(&error) && is_listed() => {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                if is_for_servers(certificate) != Some(true) {
                    return Err(CertificateError::InvalidPurpose.into());
                }
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// webpki checks the dates before it can give one of these errors. The client's tests pin that order.
fn is_waived(error: &CertificateError) -> bool {
    match error {
        CertificateError::UnknownIssuer => true,
        CertificateError::Other(other) => {
            matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
        }
        _ => false,
    }
}

/// Whether a certificate names no purposes, or `serverAuth` among them. None: it is malformed.
fn is_for_servers(certificate: &[u8]) -> Option<bool> {
    let signed = fields(fields(certificate)?.first()?)?;
    let tagged = signed.iter().find(|field| field.first() == Some(&EXTENSIONS))?;
    let extensions = yasna::parse_der(tagged, |reader| reader.read_tagged_der()).ok()?;
    for extension in fields(extensions.value())? {
        let extension = fields(&extension)?;
        if extension.first()? == EXTENDED_KEY_USAGE {
            let purposes = yasna::parse_der(extension.last()?, |reader| reader.read_bytes()).ok()?;
            return Some(fields(&purposes)?.iter().any(|purpose| purpose == SERVER_AUTH));
        }
    }
    Some(true)
}

/// The DER of each field of a sequence.
fn fields(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|field| field.read_der())
    })
    .ok()
}
