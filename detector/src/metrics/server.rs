//! IO: the HTTP server for `/metrics`.
//!
//! Anybody who reaches its address can connect. So the number of connections, their time and their requests are
//! limited, and a new text is collected at most once a second.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: each connection is a task with a time limit"
)]

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detector_core::time::Instant;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::clock;

/// Maximum number of connections at the same time. A further one ends the oldest, so that idle clients delay no scrape.
const MAX_CONNECTIONS: usize = 16;

/// Time limit of a connection, from its start to the end of the answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum length of a request line with its headers, in bytes.
const MAX_REQUEST: usize = 8 * 1024;

/// A text is sent again during this time. Each new one needs a message to a real-time thread.
const TEXT_VALID: Duration = Duration::from_secs(1);

/// Pause before the address is bound again after an error.
const REBIND_PAUSE: Duration = Duration::from_secs(1);

/// Receives requests for the metrics.
#[derive(Debug)]
pub struct MetricsServer(mpsc::Receiver<oneshot::Sender<String>>);

impl MetricsServer {
    /// Listens at this address within the current runtime, until this value is dropped. Without an address, there are
    /// no requests.
    ///
    /// The agent or steward also works without metrics. So an error is only logged, and the address is bound again.
    #[must_use]
    pub fn listen(address: Option<SocketAddr>) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        if let Some(address) = address {
            tokio::spawn(listen(address, sender));
        }
        Self(receiver)
    }

    /// Waits for the next request. The text of the metrics is its answer. The future may be dropped at any time.
    pub async fn next(&mut self) -> oneshot::Sender<String> {
        match self.0.recv().await {
            Some(request) => request,
            // The metrics are off, or the runtime is shutting down.
            None => pending().await,
        }
    }
}

async fn listen(address: SocketAddr, requests: mpsc::Sender<oneshot::Sender<String>>) {
    let source = Arc::new(Source {
        requests: requests.clone(),
        last: Mutex::new(None),
    });
    let mut logged = None;
    let serve_again = async {
        loop {
            let ended = match TcpListener::bind(address).await {
                Ok(listener) => {
                    tracing::info!(%address, "offering metrics");
                    serve(&listener, &source).await
                }
                Err(error) => error,
            };
            if logged != Some(ended.kind()) {
                tracing::error!(
                    error = %ended,
                    %address,
                    "metrics: cannot listen at this address; trying again; --metrics chooses another"
                );
            }
            logged = Some(ended.kind());
            tokio::time::sleep(REBIND_PAUSE).await;
        }
    };
    tokio::select! {
        () = serve_again => {}
        () = requests.closed() => {}
    }
}

/// Serves clients until the socket fails.
async fn serve(listener: &TcpListener, source: &Arc<Source>) -> io::Error {
    let mut clients = VecDeque::<JoinHandle<()>>::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return error,
        };
        clients.retain(|client| !client.is_finished());
        if clients.len() == MAX_CONNECTIONS
            && let Some(oldest) = clients.pop_front()
        {
            oldest.abort();
            // Its socket is closed only then.
            let _cancelled = oldest.await;
        }
        let source = Arc::clone(source);
        clients.push_back(tokio::spawn(async move { serve_client(stream, &source).await }));
    }
}

/// Answers one request. A client that is too slow is disconnected.
async fn serve_client(stream: TcpStream, source: &Arc<Source>) {
    let service = service_fn(|request| answer(request, source));
    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(MAX_REQUEST)
        .serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(CLIENT_TIMEOUT, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "a client of the metrics sent an invalid request"),
        Err(_) => tracing::debug!("a client of the metrics was too slow and is disconnected"),
    }
}

async fn answer(
    request: Request<Incoming>,
    source: &Arc<Source>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let plain = |status: StatusCode, text: &'static str| {
        let mut response = Response::new(Full::from(text));
        *response.status_mut() = status;
        response
    };
    if request.uri().path() != "/metrics" {
        return Ok(plain(StatusCode::NOT_FOUND, "the only path is /metrics\n"));
    }
    if request.method() != Method::GET {
        let mut response = plain(StatusCode::METHOD_NOT_ALLOWED, "the only method is GET\n");
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET"));
        return Ok(response);
    }
    // In a task of its own, the new text is kept even if the client is gone.
    let source = Arc::clone(source);
    let collected = tokio::spawn(async move { source.text().await }).await;
    let Ok(Some(text)) = collected else {
        return Ok(plain(StatusCode::SERVICE_UNAVAILABLE, "the process is ending\n"));
    };
    let mut response = Response::new(Full::new(text));
    let content_type = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    Ok(response)
}

/// The text of the metrics, for all connections.
struct Source {
    requests: mpsc::Sender<oneshot::Sender<String>>,
    last: Mutex<Option<(Instant, Bytes)>>,
}

impl Source {
    /// Returns the last text, or a new one if it is too old. Other clients wait for the same text.
    async fn text(&self) -> Option<Bytes> {
        let mut last = self.last.lock().await;
        if let Some((at, text)) = &*last
            && clock::now().since(*at) < TEXT_VALID
        {
            return Some(text.clone());
        }
        let (sender, receiver) = oneshot::channel();
        self.requests.send(sender).await.ok()?;
        let text = Bytes::from(receiver.await.ok()?);
        *last = Some((clock::now(), text.clone()));
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::{CLIENT_TIMEOUT, MAX_CONNECTIONS, MAX_REQUEST, MetricsServer};

    /// Starts a server on a free port of the loopback interface. Its text counts the requests.
    async fn start() -> SocketAddr {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = free.local_addr().unwrap();
        drop(free);
        let mut server = MetricsServer::listen(Some(address));
        tokio::spawn(async move {
            for number in 1.. {
                // The client may have gone.
                let _ = server.next().await.send(format!("requests {number}\n"));
            }
        });
        while TcpStream::connect(address).await.is_err() {
            tokio::task::yield_now().await;
        }
        address
    }

    /// Sends this text, and returns all that the server answers.
    async fn exchange(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // The server may reset the connection if it has not read the whole request.
        let _ = stream.read_to_end(&mut answer).await;
        String::from_utf8(answer).unwrap()
    }

    fn get(path: &str) -> String {
        format!("GET {path} HTTP/1.1\r\nHost: n1\r\n\r\n")
    }

    #[tokio::test]
    async fn only_the_metrics_are_served() {
        let address = start().await;
        let answer = exchange(address, &get("/metrics")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        assert!(
            answer.contains("content-type: text/plain; version=0.0.4"),
            "{answer}"
        );
        assert!(answer.ends_with("\r\n\r\nrequests 1\n"), "{answer}");
        for (request, status) in [
            (get("/"), "404"),
            (get("/metrics/../status"), "404"),
            (get("/metrics").replace("GET", "DELETE"), "405"),
            ("status\r\n\r\n".to_owned(), "400"),
        ] {
            let answer = exchange(address, &request).await;
            assert!(
                answer.starts_with(&format!("HTTP/1.1 {status}")),
                "{request}{answer}"
            );
        }
    }

    /// Each new text costs a real-time thread some time.
    #[tokio::test]
    async fn frequent_requests_get_the_same_text() {
        let address = start().await;
        for _ in 0..20 {
            let answer = exchange(address, &get("/metrics")).await;
            assert!(answer.ends_with("requests 1\n"), "{answer}");
        }
    }

    #[tokio::test]
    async fn too_long_request_is_refused() {
        let address = start().await;
        let long = format!("GET /metrics HTTP/1.1\r\nX: {}", "x".repeat(2 * MAX_REQUEST));
        let answer = exchange(address, &long).await;
        assert!(!answer.contains("requests"), "{answer}");
        let answer = exchange(address, &get("/metrics")).await;
        assert!(answer.ends_with("requests 1\n"), "{answer}");
    }

    #[tokio::test]
    async fn silent_clients_delay_no_scrape_and_are_disconnected() {
        let address = start().await;
        let mut silent = Vec::new();
        for _ in 0..6 * MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let answer = tokio::time::timeout(CLIENT_TIMEOUT, exchange(address, &get("/metrics"))).await;
        assert!(answer.unwrap().ends_with("requests 1\n"));
        for mut stream in silent {
            assert_eq!(stream.read(&mut [0; 16]).await.unwrap(), 0, "no answer");
        }
    }
}
