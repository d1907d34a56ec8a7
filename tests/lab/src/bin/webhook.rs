//! The admission webhook of the tests. It runs in pods, and speaks HTTPS and HTTP/1.1 with keep-alive, like real ones.
//! [`detector_lab::webhook`] deploys it.
#![expect(clippy::disallowed_methods, reason = "a server waits and starts tasks")]

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_lab::webhook::{MUTATED, PORT, PROBE, Settings, VARIABLE};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// A review has the old and the new object, and the API server accepts objects of 3 MiB.
const MAX_REVIEW: usize = 7 << 20;
/// Delay of the answer to a probe. Concurrent probes overlap, so each takes a connection of its own.
const PROBE_DELAY: Duration = Duration::from_millis(50);

struct Server {
    settings: Settings,
    node: String,
    tls: TlsAcceptor,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let variable = |name: &str| std::env::var(name).with_context(|| format!("variable {name}"));
    let settings: Settings = serde_json::from_str(&variable(VARIABLE)?).context(VARIABLE)?;
    let tls = ServerConfig::builder().with_no_client_auth().with_single_cert(
        vec![CertificateDer::from_pem_slice(settings.certificate.as_bytes())?],
        PrivateKeyDer::from_pem_slice(settings.key.as_bytes())?,
    )?;
    let server = Arc::new(Server {
        settings,
        node: variable("NODE")?,
        tls: Arc::new(tls).into(),
    });
    if !server.settings.nodes.contains(&server.node) {
        tokio::time::sleep(server.settings.cold_start).await;
    }
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(Arc::clone(&server).serve(stream));
    }
}

impl Server {
    async fn serve(self: Arc<Self>, stream: TcpStream) -> Result<()> {
        stream.set_nodelay(true)?;
        let stream = TokioIo::new(self.tls.accept(stream).await?);
        let service = service_fn(|request| self.answer(request));
        Ok(http1::Builder::new().serve_connection(stream, service).await?)
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
        let body = Limited::new(request.into_body(), MAX_REVIEW).collect().await;
        let review: Value = serde_json::from_slice(&body.map_err(anyhow::Error::from_boxed)?.to_bytes())?;
        let uid = review.pointer("/request/uid");
        let (delay, response) = if review.pointer("/request/name") == Some(&json!(PROBE)) {
            let status = json!({"message": format!("{PROBE} answered on {}.", self.node)});
            (
                PROBE_DELAY,
                json!({"uid": uid, "allowed": false, "status": status}),
            )
        } else if self.settings.mutates {
            let patch = ByteString(serde_json::to_vec(&[label(&review)])?);
            let response = json!({"uid": uid, "allowed": true, "patchType": "JSONPatch", "patch": patch});
            (self.settings.delay, response)
        } else {
            (self.settings.delay, json!({"uid": uid, "allowed": true}))
        };
        tokio::time::sleep(delay).await;
        let review =
            json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response});
        let response = Response::builder().header(CONTENT_TYPE, "application/json");
        Ok(response.body(review.to_string().into())?)
    }
}

/// The operation of a JSON patch that adds the label [`MUTATED`].
fn label(review: &Value) -> Value {
    if review.pointer("/request/object/metadata/labels").is_some() {
        json!({"op": "add", "path": format!("/metadata/labels/{MUTATED}"), "value": "true"})
    } else {
        json!({"op": "add", "path": "/metadata/labels", "value": {MUTATED: "true"}})
    }
}
