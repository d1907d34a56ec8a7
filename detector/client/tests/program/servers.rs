//! Servers on loopback. They end with the process.

use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock, Mutex};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rcgen::{CertifiedKey, KeyPair};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::{self, SingleCertAndKey};
use tokio_rustls::rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// A connection to this address stays on loopback. Unlike for 127.0.0.1, `HTTPS_PROXY` applies to it.
pub(crate) const HOST: &str = "0.0.0.0";

/// The usual certificate of a server. It is its own authority.
static CERTIFICATE: LazyLock<CertifiedKey<KeyPair>> = LazyLock::new(|| {
    rcgen::generate_simple_self_signed([HOST, "127.0.0.1", "localhost"].map(String::from)).unwrap()
});

/// That authority, as a kubeconfig has it.
pub(crate) fn authority() -> String {
    BASE64_STANDARD.encode(CERTIFICATE.cert.pem())
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}
type Stream = Box<dyn Duplex>;

/// Asks for a client certificate, and takes any.
#[derive(Debug)]
struct AnyClient;

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer,
        _: &[CertificateDer],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// The key need not be that of the certificate.
fn acceptor(pair: &CertifiedKey<KeyPair>) -> TlsAcceptor {
    let config = ServerConfig::builder();
    let key = PrivateKeyDer::Pkcs8(pair.signing_key.serialize_der().into());
    let key = config
        .crypto_provider()
        .key_provider
        .load_private_key(key)
        .unwrap();
    let identity = SingleCertAndKey::from(sign::CertifiedKey::new(vec![pair.cert.der().clone()], key));
    let config = config.with_client_cert_verifier(Arc::new(AnyClient));
    TlsAcceptor::from(Arc::new(config.with_cert_resolver(Arc::new(identity))))
}

/// A request, with its headers in lower case.
#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub(crate) method: String,
    /// The path, or the address that a proxy is asked for.
    pub(crate) target: String,
    headers: Vec<(String, String)>,
    pub(crate) body: String,
    /// The client's certificate, in DER.
    pub(crate) certificate: Option<Vec<u8>>,
}

impl Request {
    /// All values of a header, with commas between them.
    pub(crate) fn header(&self, name: &str) -> String {
        let values = self.headers.iter().filter(|(key, _)| key == name);
        values
            .map(|(_, value)| value.as_str())
            .collect::<Vec<_>>()
            .join(",")
    }

    async fn read(stream: &mut Stream) -> io::Result<Self> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await?.into());
        }
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        let mut request = Self {
            method: head.split(' ').next().unwrap().to_owned(),
            target: head.split(' ').nth(1).unwrap().to_owned(),
            headers: headers
                .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
                .collect(),
            ..Self::default()
        };
        let length = request.header("content-length").parse().unwrap_or(0);
        stream.take(length).read_to_string(&mut request.body).await?;
        Ok(request)
    }
}

/// A text behind its length, as SOCKS sends it.
async fn counted(stream: &mut Stream) -> io::Result<String> {
    let length = stream.read_u8().await?;
    let mut text = String::new();
    stream.take(length.into()).read_to_string(&mut text).await?;
    Ok(text)
}

/// A server, and the requests that it has seen.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) port: u16,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    fn listen<F>(serve: impl Fn(Self, Stream) -> F + Send + 'static) -> Self
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let listener = RUNTIME.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let server = Self {
            port: listener.local_addr().unwrap().port(),
            requests: Arc::default(),
        };
        let own = server.clone();
        RUNTIME.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(own.clone(), Box::new(stream)));
            }
        });
        server
    }

    /// An HTTPS server. `answer` gives the status code and the body.
    pub(crate) fn https(answer: impl Fn(&Request) -> (u16, Value) + Send + Sync + 'static) -> Self {
        Self::with_certificate(&CERTIFICATE, answer)
    }

    /// The same with another certificate.
    pub(crate) fn with_certificate(
        pair: &CertifiedKey<KeyPair>,
        answer: impl Fn(&Request) -> (u16, Value) + Send + Sync + 'static,
    ) -> Self {
        let (answer, acceptor) = (Arc::new(answer), acceptor(pair));
        Self::listen(move |server, stream| {
            let (answer, acceptor) = (Arc::clone(&answer), acceptor.clone());
            async move {
                let stream = acceptor.accept(stream).await?;
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let certificate = chain.first().map(|der| der.to_vec());
                let mut stream: Stream = Box::new(stream);
                let request = Request {
                    certificate,
                    ..Request::read(&mut stream).await?
                };
                let (code, body) = answer(&request);
                server.requests.lock().unwrap().push(request);
                let head = "date: Thu, 01 Jan 2026 00:00:00 GMT\r\nconnection: close";
                stream
                    .write_all(format!("HTTP/1.1 {code} x\r\n{head}\r\n\r\n{body}").as_bytes())
                    .await?;
                stream.shutdown().await
            }
        })
    }

    /// An API server without objects.
    pub(crate) fn api() -> Self {
        Self::https(|_| not_found())
    }

    /// A proxy with the scheme `http`, `https` or `socks5`. It asks for the user `jane` with the password `p@ss`, and
    /// connects to loopback only.
    pub(crate) fn proxy(scheme: &'static str) -> Self {
        Self::listen(move |server, mut stream| async move {
            if scheme == "https" {
                stream = Box::new(acceptor(&CERTIFICATE).accept(stream).await?);
            }
            let target = match scheme {
                "socks5" => accept_socks(&mut stream).await?,
                _ => accept_connect(&mut stream).await?,
            };
            let target = target.ok_or(io::ErrorKind::PermissionDenied)?;
            let port: u16 = target.rsplit(':').next().unwrap().parse().unwrap();
            server.requests.lock().unwrap().push(Request {
                target,
                ..Request::default()
            });
            let mut other = TcpStream::connect(("127.0.0.1", port)).await?;
            tokio::io::copy_bidirectional(&mut stream, &mut other)
                .await
                .map(drop)
        })
    }

    pub(crate) fn url(&self) -> String {
        format!("https://{HOST}:{}", self.port)
    }

    /// The requests since the last call.
    pub(crate) fn take(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }

    /// A value that all of them have. There must be a request.
    pub(crate) fn common(&self, value: impl Fn(&Request) -> String) -> String {
        let mut values: Vec<_> = self.take().iter().map(value).collect();
        values.dedup();
        assert_eq!(values.len(), 1, "{values:?}");
        values.remove(0)
    }
}

pub(crate) fn not_found() -> (u16, Value) {
    (404, json!({"kind": "Status", "status": "Failure", "code": 404}))
}

async fn accept_connect(stream: &mut Stream) -> io::Result<Option<String>> {
    let request = Request::read(stream).await?;
    let is_known =
        request.header("proxy-authorization") == format!("Basic {}", BASE64_STANDARD.encode("jane:p@ss"));
    let code = if is_known { 200 } else { 407 };
    stream
        .write_all(format!("HTTP/1.1 {code} x\r\n\r\n").as_bytes())
        .await?;
    stream.flush().await?;
    Ok(is_known.then_some(request.target))
}

/// RFC 1928 and RFC 1929.
async fn accept_socks(stream: &mut Stream) -> io::Result<Option<String>> {
    let (_version, _methods) = (stream.read_u8().await?, counted(stream).await?);
    stream.write_all(&[5, 2]).await?;
    let (_version, user, password) = (
        stream.read_u8().await?,
        counted(stream).await?,
        counted(stream).await?,
    );
    let is_known = user == "jane" && password == "p@ss";
    stream.write_all(&[1, u8::from(!is_known)]).await?;
    if !is_known {
        return Ok(None);
    }
    let host = match stream.read_u32().await?.to_be_bytes() {
        [5, 1, 0, 1] => Ipv4Addr::from(stream.read_u32().await?).to_string(),
        _ => counted(stream).await?,
    };
    let port = stream.read_u16().await?;
    stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
    Ok(Some(format!("{host}:{port}")))
}
