//! IO: asks the kubelet and kube-proxy for their health by HTTP, once a second. A rule decides from several
//! polls whether the service is down. A host without kube-proxy is asked for it less often.
//!
//! Each service has a task of its own, so a poll that hangs does not delay a goodbye. All polls of a service use one
//! connection. If the connection-tracking table is full, the kernel drops the packets of new connections, also on this
//! host. A connection that is open still works.
//!
//! On a host with too little CPU time, a healthy kubelet answers late. It differs from a frozen one by its threads,
//! which are runnable.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: tasks poll at fixed times, and a poll has a time limit"
)]

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::processes::is_runnable;
use crate::clock;

/// Process name of the kubelet.
pub const PROCESS_NAME: &str = "kubelet";

/// Names of the processes that can contain a kubelet. In k3s and MicroK8s, it has no process of its own.
const CONTAINING_PROCESSES: [&str; 4] = [PROCESS_NAME, "k3s-server", "k3s-agent", "kubelite"];

/// Path of the kubelet's health check.
const KUBELET_PATH: &str = "/healthz";

/// Path of kube-proxy's liveness check, since Kubernetes 1.28. Its `/healthz` also fails if the Node will be
/// deleted.
const KUBE_PROXY_PATH: &str = "/livez";

/// Interval between two polls.
const INTERVAL: Duration = Duration::from_secs(1);

/// Interval between two polls of a host that seems to have no kube-proxy.
const ABSENT_INTERVAL: Duration = Duration::from_secs(10);

/// Time limit of a poll.
const PATIENCE: Duration = Duration::from_millis(900);

/// Longest answer of a health check, in bytes. The kubelet answers `ok`.
const MAX_ANSWER: usize = 64 * 1024;

/// By default, a service is down after so many failed polls in a row. A kubelet restarts in about two seconds.
const FAILURES: u32 = 3;

/// So many polls (a minute) that a busy kubelet does not answer are no failures. Further ones are, as it may be in an
/// endless loop.
const BUSY_POLLS: u32 = 60;

/// After so many failed polls (20 minutes), kube-proxy counts as removed. Another program may have replaced it.
const REMOVED: u32 = 1_200;

/// Starts to poll the kubelet. The receiver shows whether the last poll found it down. Without `address`, there
/// are no polls: the value stays false, and the sender is closed. `exited` says that a kubelet process has
/// ended. The next poll is then sent at once.
#[must_use]
pub fn watch_kubelet(
    address: Option<SocketAddr>,
    down_after: Duration,
    exited: Arc<Notify>,
) -> watch::Receiver<bool> {
    let rule = PollRule::down_after(down_after);
    start_polls(address, KUBELET_PATH, &CONTAINING_PROCESSES, rule, exited)
}

/// The same as [`watch_kubelet`], for kube-proxy.
#[must_use]
pub fn watch_kube_proxy(address: Option<SocketAddr>) -> watch::Receiver<bool> {
    start_polls(
        address,
        KUBE_PROXY_PATH,
        &[],
        PollRule::of_kube_proxy(),
        Arc::default(),
    )
}

/// The service counts as busy while one of its `processes` is.
fn start_polls(
    address: Option<SocketAddr>,
    path: &'static str,
    processes: &'static [&'static str],
    mut rule: PollRule,
    exited: Arc<Notify>,
) -> watch::Receiver<bool> {
    let (sender, is_down) = watch::channel(false);
    if let Some(address) = address {
        tokio::spawn(async move {
            let mut check = HealthCheck::new(address, path);
            let mut polls = clock::shared_interval(INTERVAL);
            while !sender.is_closed() {
                tokio::select! {
                    _ = polls.tick() => {}
                    () = exited.notified() => rule.handle_exit(),
                }
                let is_down = match check.poll().await {
                    Poll::NoConnection => continue,
                    Poll::Late if !rule.is_down() && is_busy(processes).await => rule.handle_busy(),
                    poll => rule.handle_poll(poll == Poll::Healthy),
                };
                sender.send_if_modified(|last| std::mem::replace(last, is_down) != is_down);
                if polls.period() != rule.interval() {
                    polls = clock::shared_interval(rule.interval());
                }
            }
        });
    }
    is_down
}

async fn is_busy(processes: &'static [&'static str]) -> bool {
    let check = spawn_blocking(move || !processes.is_empty() && is_runnable(processes));
    check.await.unwrap_or(false)
}

/// Result of one poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Poll {
    /// A response with status 200 came in time.
    Healthy,
    /// The connection was refused or closed, or the response was another one.
    Failed,
    /// No whole response came in time.
    Late,
    /// No connection could be opened. This says nothing about the service. The kernel refuses connections to a
    /// service that has ended, and accepts those to one that hangs.
    NoConnection,
}

/// The rule, which does no IO. A service is down after some failed polls in a row, and up after the
/// first success. A service that was never up is not down, as the host may have none.
#[derive(Clone, Copy, Debug)]
struct PollRule {
    /// The service is down after so many failures.
    limit: u32,
    was_up: bool,
    failures: u32,
    /// Polls since the last success in which the service was too busy to answer.
    busy_polls: u32,
    is_replaceable: bool,
}

impl Default for PollRule {
    fn default() -> Self {
        Self::down_after(INTERVAL * FAILURES)
    }
}

impl PollRule {
    /// Creates the rule for a service whose polls must fail for this time.
    fn down_after(time: Duration) -> Self {
        Self {
            limit: u32::try_from(time.as_secs() / INTERVAL.as_secs()).unwrap_or(u32::MAX),
            was_up: false,
            failures: 0,
            busy_polls: 0,
            is_replaceable: false,
        }
    }

    /// Creates the rule for kube-proxy. After a while, a missing kube-proxy is no problem, as for example
    /// Cilium can replace it.
    fn of_kube_proxy() -> Self {
        Self {
            is_replaceable: true,
            ..Self::default()
        }
    }

    /// Handles the result of one poll. Returns whether the service is down now.
    fn handle_poll(&mut self, healthy: bool) -> bool {
        self.was_up |= healthy;
        if healthy {
            (self.failures, self.busy_polls) = (0, 0);
        } else {
            self.failures = self.failures.saturating_add(1);
        }
        self.was_up &= !self.is_replaceable || self.failures < REMOVED;
        self.is_down()
    }

    /// Handles a poll that the service did not answer, while it ran or waited for a CPU. Returns whether it is down now.
    fn handle_busy(&mut self) -> bool {
        self.busy_polls = self.busy_polls.saturating_add(1);
        if self.busy_polls > BUSY_POLLS {
            return self.handle_poll(false);
        }
        self.is_down()
    }

    /// Handles the end of the process. With the default limit, the service is down if the next poll fails too.
    fn handle_exit(&mut self) {
        self.failures = self.failures.max(FAILURES - 1);
    }

    /// Time between two polls.
    const fn interval(&self) -> Duration {
        if self.is_replaceable && !self.was_up && self.failures >= FAILURES {
            ABSENT_INTERVAL
        } else {
            INTERVAL
        }
    }

    /// Whether the service is down.
    const fn is_down(&self) -> bool {
        self.was_up && self.failures >= self.limit
    }
}

/// Health check of one service.
struct HealthCheck {
    address: SocketAddr,
    path: &'static str,
    /// The connection of the last poll, if that poll got a whole answer.
    connection: Option<SendRequest<Empty<Bytes>>>,
}

impl HealthCheck {
    const fn new(address: SocketAddr, path: &'static str) -> Self {
        Self {
            address,
            path,
            connection: None,
        }
    }

    async fn poll(&mut self) -> Poll {
        let deadline = Instant::now() + PATIENCE;
        let mut connection = match timeout_at(deadline, self.connect()).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => return Poll::Failed,
            Ok(Err(_)) | Err(_) => return Poll::NoConnection,
        };
        match timeout_at(deadline, self.ask(&mut connection)).await {
            Ok(Ok(is_healthy)) => {
                self.connection = Some(connection);
                if is_healthy { Poll::Healthy } else { Poll::Failed }
            }
            Ok(Err(_)) => Poll::Failed,
            Err(_) => Poll::Late,
        }
    }

    /// Returns the connection of the last poll, or a new one.
    async fn connect(&mut self) -> io::Result<SendRequest<Empty<Bytes>>> {
        if let Some(mut connection) = self.connection.take()
            && connection.ready().await.is_ok()
        {
            return Ok(connection);
        }
        let stream = TcpStream::connect(self.address).await?;
        let connection = http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = connection.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Returns whether the status is 200. It reads the whole answer, so that the connection can be used again.
    async fn ask(
        &self,
        connection: &mut SendRequest<Empty<Bytes>>,
    ) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
        let request = hyper::Request::get(self.path)
            .header(hyper::header::HOST, self.address.to_string())
            .body(Empty::new())?;
        let answer = connection.send_request(request).await?;
        let healthy = answer.status() == hyper::StatusCode::OK;
        Limited::new(answer.into_body(), MAX_ANSWER).collect().await?;
        Ok(healthy)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        ABSENT_INTERVAL, BUSY_POLLS, FAILURES, HealthCheck, INTERVAL, PATIENCE, Poll, PollRule, REMOVED,
        start_polls, watch_kubelet,
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    #[test]
    fn service_is_down_after_three_failures_if_it_was_up() {
        let mut never = PollRule::default();
        assert!((0..10).all(|_| !never.handle_poll(false)));
        let mut health = PollRule::default();
        let polls = [true, false, false, true, false, false, false, false, true];
        let down = polls.map(|healthy| health.handle_poll(healthy));
        assert_eq!(
            down,
            [false, false, false, false, false, false, true, true, false]
        );
    }

    #[test]
    fn slow_restart_is_no_failure_with_a_longer_wait() {
        let mut health = PollRule::down_after(INTERVAL * 45);
        for _ in 0..2 {
            health.handle_poll(true);
            assert!((1..=50).all(|poll| health.handle_poll(false) == (poll >= 45)));
        }
        health.handle_poll(true);
        health.handle_exit();
        assert!(!health.handle_poll(false));
    }

    #[test]
    fn busy_kubelet_is_down_only_after_a_minute_without_an_answer() {
        let mut health = PollRule::default();
        for _ in 0..2 {
            health.handle_poll(true);
            assert!((1..=70).all(|poll| health.handle_busy() == (poll >= BUSY_POLLS + 3)));
        }
    }

    /// A kubelet that waits for its disk is runnable now and then.
    #[test]
    fn busy_moments_do_not_hide_a_kubelet_that_hangs() {
        let mut health = PollRule::default();
        health.handle_poll(true);
        let down = [(); 4].map(|()| [health.handle_poll(false), health.handle_busy()]);
        assert_eq!(down, [[false; 2], [false; 2], [true; 2], [true; 2]]);
    }

    #[test]
    fn missing_proxy_is_forgotten_but_not_a_kubelet() {
        for (mut health, is_missed) in [(PollRule::default(), true), (PollRule::of_kube_proxy(), false)] {
            health.handle_poll(true);
            assert!((1..REMOVED).all(|poll| health.handle_poll(false) == (poll >= 3)));
            assert_eq!(health.handle_poll(false), is_missed);
        }
    }

    #[test]
    fn only_an_absent_proxy_is_polled_seldom() {
        for (mut rule, never_up) in [
            (PollRule::default(), INTERVAL),
            (PollRule::of_kube_proxy(), ABSENT_INTERVAL),
        ] {
            for (healthy, interval) in [(false, never_up), (true, INTERVAL), (false, INTERVAL)] {
                (0..5).for_each(|_| _ = rule.handle_poll(healthy));
                assert_eq!(rule.interval(), interval);
            }
        }
    }

    #[test]
    fn ended_kubelet_is_down_after_the_next_failure() {
        let mut health = PollRule::default();
        health.handle_exit();
        assert!(!health.handle_poll(false), "it was never up");
        health.handle_poll(true);
        health.handle_exit();
        assert!(!health.is_down(), "it may have been another process of that name");
        assert!(health.handle_poll(false));
        assert!(!health.handle_poll(true) && !health.handle_poll(false));
    }

    /// Polls a server that answers with these bytes. It then closes the connection or leaves it open.
    async fn answered(bytes: &[u8], close: bool) -> Poll {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 256];
            let length = stream.read(&mut request).await.unwrap();
            assert!(
                request
                    .get(..length)
                    .unwrap()
                    .starts_with(b"GET /healthz HTTP/1.1\r\n")
            );
            stream.write_all(bytes).await.unwrap();
            (!close).then_some(stream)
        };
        let mut check = HealthCheck::new(address, "/healthz");
        tokio::join!(serve, check.poll()).1
    }

    #[tokio::test]
    async fn only_status_200_is_healthy() {
        for close in [false, true] {
            for (answer, healthy) in [
                ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", true),
                ("HTTP/1.1 204 No Content\r\n\r\n", false),
                (
                    "HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\n\r\n",
                    false,
                ),
                (
                    "HTTP/1.1 500 Internal Server Error\r\ncontent-length: 0\r\n\r\n",
                    false,
                ),
                ("200 OK, says something that is no HTTP server\r\n\r\n", false),
            ] {
                let found = answered(answer.as_bytes(), close).await;
                let expected = if healthy { Poll::Healthy } else { Poll::Failed };
                assert_eq!(found, expected, "{answer}");
            }
        }
        assert_eq!(
            answered(b"", true).await,
            Poll::Failed,
            "closed without an answer"
        );
        assert_eq!(answered(&[0xff; 600], true).await, Poll::Failed, "garbage");
    }

    #[tokio::test]
    async fn poll_fails_without_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = listener.local_addr().unwrap();
        drop(listener);
        let mut check = HealthCheck::new(closed, "/healthz");
        assert_eq!(check.poll().await, Poll::Failed);
    }

    /// The kernel accepts the connection, but no process reads from it. The poll ends before the next one is due.
    #[tokio::test]
    async fn poll_of_a_hanging_kubelet_fails_in_time() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut check = HealthCheck::new(address, "/healthz");
        let polled = tokio::time::timeout(10 * PATIENCE, check.poll()).await;
        assert_eq!(polled, Ok(Poll::Late));
        const { assert!(PATIENCE.as_nanos() < INTERVAL.as_nanos()) };
        // Half an answer is no answer.
        let half = answered(b"HTTP/1.1 200 OK\r\ncontent-le", false).await;
        assert_eq!(half, Poll::Late);
    }

    /// Answers the next poll on this connection like a healthy kubelet.
    async fn answer(stream: &mut TcpStream) {
        let mut request = [0; 256];
        assert!(stream.read(&mut request).await.unwrap() > 0);
        let ok = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
        stream.write_all(ok).await.unwrap();
    }

    /// Answers one poll like a healthy kubelet.
    async fn answer_once(listener: &TcpListener) -> TcpStream {
        let (mut stream, _) = listener.accept().await.unwrap();
        answer(&mut stream).await;
        stream
    }

    #[tokio::test]
    async fn polls_share_a_connection_until_it_fails() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut check = HealthCheck::new(listener.local_addr().unwrap(), "/healthz");
        let (mut stream, healthy) = tokio::join!(answer_once(&listener), check.poll());
        assert_eq!(healthy, Poll::Healthy);
        for _ in 0..3 {
            let ((), healthy) = tokio::join!(answer(&mut stream), check.poll());
            assert_eq!(healthy, Poll::Healthy);
        }
        // This poll gets no answer.
        assert_eq!(check.poll().await, Poll::Late);
        let (_stream, healthy) = tokio::join!(answer_once(&listener), check.poll());
        assert_eq!(healthy, Poll::Healthy);
    }

    /// The kernel drops the first packet of each new connection. A full connection-tracking table does the same.
    #[tokio::test]
    async fn dropped_connection_says_nothing_about_the_kubelet() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        // The queue has room for one connection.
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let _first = TcpStream::connect(address).await.unwrap();
        assert_eq!(
            HealthCheck::new(address, "/healthz").poll().await,
            Poll::NoConnection
        );
    }

    /// Polls a service whose process has this name. The real name would find the kubelets of other tests.
    fn watch(listener: &TcpListener, process: &'static str) -> tokio::sync::watch::Receiver<bool> {
        let address = listener.local_addr().ok();
        start_polls(
            address,
            "/healthz",
            vec![process].leak(),
            PollRule::default(),
            Arc::default(),
        )
    }

    /// This process stands for the kubelet. The thread that looks for a runnable thread is one itself.
    #[tokio::test]
    async fn busy_kubelet_is_not_reported_as_down() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let name = std::fs::read_to_string("/proc/self/comm").unwrap();
        let down = watch(&listener, name.leak().trim());
        let mut streams = vec![answer_once(&listener).await];
        // Each poll without an answer is followed by a new connection.
        for _ in 0..=FAILURES {
            streams.push(listener.accept().await.unwrap().0);
        }
        assert!(!*down.borrow());
    }

    #[tokio::test]
    async fn kubelet_inside_a_busy_k3s_is_not_reported_as_down() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("k3s-server");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        // It ends with this process at the latest.
        let script = "while kill -0 $PPID; do :; done";
        let mut k3s = std::process::Command::new(program)
            .args(["-c", script])
            .spawn()
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let down = watch_kubelet(listener.local_addr().ok(), INTERVAL, Arc::default());
        let mut streams = vec![answer_once(&listener).await];
        for _ in 0..2 {
            streams.push(listener.accept().await.unwrap().0);
        }
        let is_down = *down.borrow();
        k3s.kill().unwrap();
        k3s.wait().unwrap();
        assert!(!is_down);
    }

    #[tokio::test]
    async fn hanging_healthz_is_reported_as_down() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut down = watch(&listener, "idle kubelet");
        let _stream = answer_once(&listener).await;
        // From now on, the kernel accepts connections, but no process answers. The test often cancels the
        // wait for a change, as a `select!` does.
        let told = async {
            while tokio::time::timeout(std::time::Duration::from_millis(10), down.changed())
                .await
                .is_err()
            {}
            *down.borrow_and_update()
        };
        assert!(
            tokio::time::timeout(std::time::Duration::from_secs(30), told)
                .await
                .unwrap()
        );
    }

    #[tokio::test]
    async fn next_poll_reports_a_kubelet_that_ended() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let exited = Arc::new(tokio::sync::Notify::new());
        let mut down = watch_kubelet(
            Some(listener.local_addr().unwrap()),
            INTERVAL * FAILURES,
            Arc::clone(&exited),
        );
        drop(answer_once(&listener).await);
        drop(listener);
        let began = std::time::Instant::now();
        exited.notify_one();
        down.changed().await.unwrap();
        assert!(*down.borrow());
        // Three regular polls would take three seconds.
        assert!(began.elapsed() < INTERVAL * 2);
    }

    #[tokio::test]
    async fn nothing_changes_without_an_address() {
        assert!(
            watch_kubelet(None, INTERVAL, Arc::default())
                .changed()
                .await
                .is_err()
        );
    }
}
