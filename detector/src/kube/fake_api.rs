//! A fake API server for tests: a loopback socket that records each request, and reacts as the test says.
#![expect(
    clippy::disallowed_methods,
    reason = "a server for tests: it uses tasks, and panics on errors"
)]

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::kube::client::Servers;
use detector_core::limit::Limit;

/// Reaction of the server to one request.
#[derive(Clone, Debug)]
pub(super) enum Scenario {
    /// An answer with this status code and body.
    Answer(u16, String),
    /// The same answer, but only after this time.
    Late(Duration, u16, String),
    /// An answer with this status code and header, and without a body.
    Header(u16, &'static str),
    /// No answer while the client waits.
    Silence,
    /// The server closes the connection.
    Close,
    /// The lines of a watch, all at once. Then the stream ends.
    Lines(Vec<String>),
    /// The lines of a watch, all at once. Then the stream stays open and silent.
    Held(Vec<String>),
}

/// Record of the server.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// Method and path of each request.
    pub(super) requests: Vec<String>,
    /// Number of connections that the client has opened.
    pub(super) connections: usize,
    /// Number of silent connections that the client has closed.
    pub(super) abandoned: usize,
}

pub(super) struct FakeApiServer {
    pub(super) seen: Arc<Mutex<Seen>>,
    pub(super) servers: Arc<Servers>,
}

impl FakeApiServer {
    /// Starts a server that reacts to its requests in this order. The last reaction repeats.
    pub(super) async fn start(scenarios: Vec<Scenario>) -> Self {
        Self::start_slow(Duration::ZERO, scenarios).await
    }

    /// The same, but the client has this request limit.
    pub(super) async fn start_with_limit(limit: Limit, scenarios: Vec<Scenario>) -> Self {
        Self::start_with(limit, Duration::ZERO, scenarios).await
    }

    /// The same, but each new connection first needs this time, like a slow TLS handshake.
    pub(super) async fn start_slow(handshake: Duration, scenarios: Vec<Scenario>) -> Self {
        Self::start_with(Limit::STEWARD, handshake, scenarios).await
    }

    async fn start_with(limit: Limit, handshake: Duration, scenarios: Vec<Scenario>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let seen: Arc<Mutex<Seen>> = Arc::default();
        let left = Arc::new(Mutex::new(VecDeque::from(scenarios)));
        let of_server = Arc::clone(&seen);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (seen, left) = (Arc::clone(&of_server), Arc::clone(&left));
                seen.lock().unwrap().connections += 1;
                tokio::spawn(async move {
                    tokio::time::sleep(handshake).await;
                    serve(stream, seen, left).await;
                });
            }
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        let config = format!(
            "{{apiVersion: v1, kind: Config, current-context: c, contexts: [{{name: c, context: {{cluster: c, user: u}}}}], \
             clusters: [{{name: c, cluster: {{server: \"http://{address}\"}}}}], users: [{{name: u, user: {{}}}}]}}"
        );
        std::fs::write(file.path(), config).unwrap();
        let servers = Servers::connect_with_limit(Some(file.path()), limit)
            .await
            .unwrap();
        Self { seen, servers }
    }

    /// Waits until so many requests have arrived.
    pub(super) async fn await_requests(&self, count: usize) {
        while self.requests().len() < count {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) fn requests(&self) -> Vec<String> {
        self.seen.lock().unwrap().requests.clone()
    }
}

async fn serve(stream: TcpStream, seen: Arc<Mutex<Seen>>, left: Arc<Mutex<VecDeque<Scenario>>>) {
    let mut stream = BufReader::new(stream);
    loop {
        let mut first = String::new();
        let mut length = 0;
        loop {
            let mut line = String::new();
            if stream.read_line(&mut line).await.unwrap_or(0) == 0 {
                return;
            }
            if first.is_empty() {
                first = line.trim_end().trim_end_matches(" HTTP/1.1").to_owned();
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.unwrap();
        seen.lock().unwrap().requests.push(first);
        let scenario = {
            let mut left = left.lock().unwrap();
            let next = left.front().cloned();
            if left.len() > 1 {
                left.pop_front();
            }
            next
        };
        if let Some(Scenario::Late(time, ..)) = scenario {
            tokio::time::sleep(time).await;
        }
        let (scenario, header) = match scenario {
            Some(Scenario::Header(code, header)) => (Some(Scenario::Answer(code, String::new())), header),
            other => (other, "content-type: application/json"),
        };
        match scenario {
            Some(Scenario::Answer(code, body) | Scenario::Late(_, code, body)) => {
                let head = format!(
                    "HTTP/1.1 {code} x\r\n{header}\r\ncontent-length: {}\r\n\r\n",
                    body.len()
                );
                let _closed = stream
                    .get_mut()
                    .write_all(format!("{head}{body}").as_bytes())
                    .await;
            }
            Some(scenario @ (Scenario::Lines(_) | Scenario::Held(_))) => {
                let (lines, held) = match scenario {
                    Scenario::Held(lines) => (lines, true),
                    Scenario::Lines(lines) => (lines, false),
                    _ => return,
                };
                let head = "HTTP/1.1 200 x\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n";
                let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
                let _closed = stream
                    .get_mut()
                    .write_all(format!("{head}{body}").as_bytes())
                    .await;
                if held {
                    let mut byte = [0];
                    let wait = tokio::time::timeout(Duration::from_secs(20), stream.read(&mut byte));
                    let _closed = wait.await;
                }
                return;
            }
            Some(Scenario::Silence) => {
                let mut byte = [0];
                let wait = tokio::time::timeout(Duration::from_secs(20), stream.read(&mut byte));
                if matches!(wait.await, Ok(Ok(0) | Err(_))) {
                    seen.lock().unwrap().abandoned += 1;
                }
                return;
            }
            Some(Scenario::Close | Scenario::Header(..)) | None => return,
        }
    }
}
