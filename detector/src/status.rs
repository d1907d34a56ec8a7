//! IO: the unix socket (mode 0600) for `detector status`, and its client.
//!
//! A request is one word, and the answer is one JSON document. Each client has a task of its own, so the main loop
//! waits for none. Clients that ask together share one document, and documents are paced, so a flood costs the main loop and
//! the real-time thread no more than one eager client.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: requests and answers have time limits"
)]

use std::future::pending;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::clock;

/// Maximum number of clients at the same time. Each can hold a document. Others wait in the queue of the kernel.
const MAX_CLIENTS: usize = 4;

/// Time limit for a request, and for its answer. A slow client then loses its place.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time limit for making a document. It may never come, for example if the host has no room for a thread.
const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a document is so many times as long as its making, up to [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 3;
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Pause before the socket is bound again after an error.
const REBIND_PAUSE: Duration = Duration::from_secs(1);

/// Maximum length of an answer. It is enough for 5,000 members with 400 bytes each.
const MAX_ANSWER: u64 = 4 << 20;

/// Removes the socket of a process that has ended, and its directory if nothing else is there.
///
/// # Errors
/// The socket cannot be removed.
pub fn remove_socket(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if let Some(directory) = path.parent() {
        // A directory with other files stays, and so does a mount point.
        let _stays = std::fs::remove_dir(directory);
    }
    Ok(())
}

/// A request to an agent or steward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusRequest {
    /// Return the whole status.
    Status,
    /// Say goodbye as an agent that is removed from this host, and end. `detector cleanup` sends this
    /// request.
    Leave,
}

impl StatusRequest {
    /// The word that is sent for this request.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Leave => "leave",
        }
    }

    fn parse(word: &[u8]) -> Option<Self> {
        [Self::Status, Self::Leave]
            .into_iter()
            .find(|request| request.word().as_bytes() == word.trim_ascii())
    }
}

/// Binds the socket with mode 0600. It replaces a socket that a killed process has left.
///
/// # Errors
/// The directory or the socket cannot be created, or another process listens there.
fn bind(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("{}: another process listens on this socket", path.display()),
        ));
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// What clients want from the main loop.
#[derive(Debug)]
pub enum Demand {
    /// A new JSON document. The next demand for one comes only when this one has ended.
    Document(oneshot::Sender<String>),
    /// [`StatusRequest::Leave`]. Its short [`answer`] fits into the socket's buffer, so it never waits for the client.
    Leave(UnixStream),
}

/// A client that waits for the next document.
type Reader = oneshot::Sender<Arc<String>>;

/// Receives requests at the status socket.
#[derive(Debug)]
pub struct StatusServer(mpsc::Receiver<Demand>);

impl StatusServer {
    /// Listens at this path within the current runtime, until this value is dropped.
    ///
    /// The agent or steward also works without this socket. So an error is only logged, and the socket is
    /// bound again.
    #[must_use]
    pub fn listen(path: PathBuf) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        let (readers, waiting) = mpsc::channel(MAX_CLIENTS);
        tokio::spawn(share_documents(waiting, sender.clone()));
        tokio::spawn(async move {
            let mut logged = None;
            while let Err(error) = serve(&path, &sender, &readers).await {
                if logged != Some(error.kind()) {
                    tracing::error!(%error, path = %path.display(), "the status socket failed; trying to bind it again");
                }
                logged = Some(error.kind());
                tokio::time::sleep(REBIND_PAUSE).await;
            }
        });
        Self(receiver)
    }

    /// Waits for the next request. The future may be dropped at any time.
    pub async fn next(&mut self) -> Demand {
        match self.0.recv().await {
            Some(request) => request,
            // The runtime is shutting down.
            None => pending().await,
        }
    }
}

/// Serves requests until their receiver is dropped, or until the socket fails.
async fn serve(
    path: &Path,
    demands: &mpsc::Sender<Demand>,
    readers: &mpsc::Sender<Reader>,
) -> io::Result<()> {
    let listener = bind(path)?;
    let places = Arc::new(Semaphore::new(MAX_CLIENTS));
    while !demands.is_closed() {
        // The semaphore is never closed.
        let place = Arc::clone(&places).acquire_owned().await;
        let (stream, _) = listener.accept().await?;
        let client = serve_client(stream, demands.clone(), readers.clone());
        tokio::spawn(async move {
            let _place = place;
            client.await
        });
    }
    Ok(())
}

/// Serves one client. None: it is disconnected without an answer, for example after an invalid request.
async fn serve_client(
    mut stream: UnixStream,
    demands: mpsc::Sender<Demand>,
    readers: mpsc::Sender<Reader>,
) -> Option<()> {
    let mut word = [0; 16];
    let read = tokio::time::timeout(CLIENT_TIMEOUT, stream.read(&mut word)).await;
    let length = read.ok()?.ok()?;
    match StatusRequest::parse(word.get(..length)?)? {
        StatusRequest::Leave => demands.send(Demand::Leave(stream)).await.ok(),
        StatusRequest::Status => {
            let (reader, document) = oneshot::channel();
            readers.send(reader).await.ok()?;
            let json = document.await.ok()?;
            answer(stream, &json).await;
            Some(())
        }
    }
}

/// Demands one document at a time, and gives it to all readers that had asked before.
async fn share_documents(mut waiting: mpsc::Receiver<Reader>, demands: mpsc::Sender<Demand>) {
    let mut readers = Vec::new();
    while waiting.recv_many(&mut readers, MAX_CLIENTS).await > 0 {
        let began = clock::now();
        let (sender, document) = oneshot::channel();
        if demands.send(Demand::Document(sender)).await.is_err() {
            return;
        }
        if let Ok(Ok(json)) = tokio::time::timeout(DOCUMENT_TIMEOUT, document).await {
            let json = Arc::new(json);
            for reader in readers.drain(..) {
                let _gone = reader.send(Arc::clone(&json));
            }
        } else {
            tracing::warn!("no status was made; its clients are disconnected");
            readers.clear();
        }
        tokio::time::sleep(MAX_PAUSE.min(clock::now().since(began) * PAUSE_FACTOR)).await;
    }
}

/// The JSON document of a status, or one that says why there is none.
#[must_use]
pub fn encode(status: &impl serde::Serialize) -> String {
    serde_json::to_string(status).unwrap_or_else(|error| format!("{{\"error\":{:?}}}", error.to_string()))
}

/// Sends the answer and closes the connection. A client that does not read in time is disconnected.
pub async fn answer(mut stream: UnixStream, json: &str) {
    let write = async {
        stream.write_all(json.as_bytes()).await?;
        stream.shutdown().await
    };
    if let Ok(Err(error)) = tokio::time::timeout(CLIENT_TIMEOUT, write).await {
        tracing::debug!(%error, "the client closed the connection before it had read the status");
    }
}

/// Sends a request to the process that listens at `path`, and returns its answer.
///
/// # Errors
/// No process listens there, or it does not answer within 4 s.
pub async fn ask(path: &Path, request: StatusRequest) -> io::Result<String> {
    let exchange = async {
        let mut stream = UnixStream::connect(path).await?;
        stream.write_all(request.word().as_bytes()).await?;
        let mut answer = String::new();
        stream.take(MAX_ANSWER).read_to_string(&mut answer).await?;
        Ok(answer)
    };
    let no_answer = || io::Error::new(io::ErrorKind::TimedOut, "no answer within 4 s");
    tokio::time::timeout(2 * CLIENT_TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| Err(no_answer()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This is more than the buffers of a socket hold.
    const LONG: usize = 8 << 20;

    /// Starts a server, and waits until it listens.
    async fn listen(path: &Path) -> StatusServer {
        let server = StatusServer::listen(path.to_owned());
        while !path.exists() {
            tokio::task::yield_now().await;
        }
        server
    }

    /// Meets the next demand as a main loop does.
    async fn meet(server: &mut StatusServer, json: &str) -> StatusRequest {
        match server.next().await {
            Demand::Document(readers) => {
                readers.send(json.to_owned()).unwrap();
                StatusRequest::Status
            }
            Demand::Leave(client) => {
                answer(client, json).await;
                StatusRequest::Leave
            }
        }
    }

    #[tokio::test]
    async fn stalled_reader_delays_neither_the_loop_nor_the_next_reader() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("steward.sock");
        let mut server = listen(&path).await;
        let mut stalled = UnixStream::connect(&path).await.unwrap();
        stalled.write_all(b"status").await.unwrap();
        let length = LONG / 8;
        meet(&mut server, &"x".repeat(length)).await;
        let (_, next) = tokio::join!(meet(&mut server, "{}"), ask(&path, StatusRequest::Status));
        assert_eq!(next.unwrap(), "{}");
        // If anything had waited for this reader, the time limit would have cut its answer.
        assert_eq!(stalled.read_to_end(&mut Vec::new()).await.unwrap(), length);
    }

    #[tokio::test]
    async fn readers_share_a_document_and_the_next_one_follows_a_pause() {
        const MAKING: Duration = Duration::from_millis(20);
        let (readers, waiting) = mpsc::channel(MAX_CLIENTS);
        let (demands, receiver) = mpsc::channel(1);
        let mut server = StatusServer(receiver);
        tokio::spawn(share_documents(waiting, demands));
        let read = || {
            let (reader, document) = oneshot::channel::<Arc<String>>();
            readers.try_send(reader).unwrap();
            document
        };
        let first = read();
        let Demand::Document(slow) = server.next().await else {
            panic!("nobody has asked to leave");
        };
        let later = [(); MAX_CLIENTS].map(|()| read());
        tokio::time::sleep(MAKING).await;
        let made_at = clock::now();
        slow.send(String::from("old")).unwrap();
        meet(&mut server, "new").await;
        assert!(clock::now().since(made_at) >= 3 * MAKING);
        assert_eq!(first.await.unwrap().as_str(), "old");
        for document in later {
            assert_eq!(document.await.unwrap().as_str(), "new");
        }
    }

    #[test]
    fn socket_is_removed_with_its_directory_if_it_is_alone() {
        let directory = tempfile::tempdir().unwrap();
        let run = directory.path().join("run");
        let socket = run.join("agent.sock");
        std::fs::create_dir(&run).unwrap();
        for name in ["agent.sock", "other"] {
            std::fs::write(run.join(name), "").unwrap();
        }
        remove_socket(&socket).unwrap();
        assert!(!socket.exists() && run.join("other").exists());
        std::fs::remove_file(run.join("other")).unwrap();
        remove_socket(&socket).unwrap();
        assert!(!run.exists());
        remove_socket(&socket).unwrap();
    }

    #[tokio::test]
    async fn only_a_valid_request_is_answered() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run/agent.sock");
        let mut server = listen(&path).await;
        assert_eq!(
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        let serve = meet(&mut server, "{}");
        let client = async {
            let mut invalid = UnixStream::connect(&path).await.unwrap();
            invalid.write_all(b"statusstatusstatus").await.unwrap();
            ask(&path, StatusRequest::Status).await.unwrap()
        };
        assert_eq!(
            tokio::join!(serve, client),
            (StatusRequest::Status, "{}".to_owned())
        );
    }

    #[tokio::test]
    async fn socket_is_bound_again_after_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let place = directory.path().join("run");
        std::fs::write(&place, "in the way").unwrap();
        let path = place.join("agent.sock");
        let mut server = StatusServer::listen(path.clone());
        tokio::task::yield_now().await;
        std::fs::remove_file(&place).unwrap();
        let serve = meet(&mut server, "{}");
        let client = async {
            while ask(&path, StatusRequest::Status).await.is_err() {
                tokio::time::sleep(CLIENT_TIMEOUT / 100).await;
            }
        };
        let both = async { tokio::join!(serve, client) };
        let (request, ()) = tokio::time::timeout(10 * CLIENT_TIMEOUT, both).await.unwrap();
        assert_eq!(request, StatusRequest::Status);
    }

    #[tokio::test]
    async fn only_exact_words_are_requests() {
        for request in [StatusRequest::Status, StatusRequest::Leave] {
            assert_eq!(StatusRequest::parse(request.word().as_bytes()), Some(request));
            let line = format!("{}\n", request.word());
            assert_eq!(
                StatusRequest::parse(line.as_bytes()),
                Some(request),
                "with a line break, as a shell sends it"
            );
        }
        for invalid in [
            &b""[..],
            b"stat",
            b"statuses",
            b"status leave",
            b"STATUS",
            b"\0status",
            b"\xff\xff",
        ] {
            assert_eq!(StatusRequest::parse(invalid), None, "{invalid:?}");
        }
    }

    #[tokio::test]
    async fn next_client_is_served_after_a_silent_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        let mut server = listen(&path).await;
        let mut silent = UnixStream::connect(&path).await.unwrap();
        drop(UnixStream::connect(&path).await.unwrap());
        let serve = meet(&mut server, "{}");
        let both = async { tokio::join!(serve, ask(&path, StatusRequest::Leave)) };
        let (request, answer) = tokio::time::timeout(10 * CLIENT_TIMEOUT, both).await.unwrap();
        assert_eq!((request, answer.unwrap().as_str()), (StatusRequest::Leave, "{}"));
        // The server has closed this connection without an answer.
        let mut rest = Vec::new();
        assert_eq!(silent.read_to_end(&mut rest).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn client_that_does_not_read_is_disconnected() {
        let (_client, stream) = UnixStream::pair().unwrap();
        let long = "x".repeat(LONG);
        let answered = tokio::time::timeout(10 * CLIENT_TIMEOUT, answer(stream, &long)).await;
        assert!(
            answered.is_ok(),
            "the server still waits for a client that does not read"
        );
    }

    #[tokio::test]
    async fn client_reads_an_answer_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        let mut server = listen(&path).await;
        let long = "x".repeat(LONG);
        let serve = meet(&mut server, &long);
        let (_, answer) = tokio::join!(serve, ask(&path, StatusRequest::Status));
        assert_eq!(answer.unwrap().len() as u64, MAX_ANSWER);
    }

    #[tokio::test]
    async fn client_stops_waiting_after_the_time_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        let nobody = ask(&path, StatusRequest::Status).await.unwrap_err();
        assert_eq!(nobody.kind(), io::ErrorKind::NotFound);
        // This socket is bound, but no request is served.
        let _listener = bind(&path).unwrap();
        let silent = tokio::time::timeout(10 * CLIENT_TIMEOUT, ask(&path, StatusRequest::Status)).await;
        assert_eq!(silent.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn socket_is_replaced_only_when_no_process_listens() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        drop(bind(&path).unwrap());
        let _live = bind(&path).unwrap();
        assert_eq!(bind(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
