//! IO: asks systemd and logind whether the host is shutting down.
//!
//! systemd answers root on its private socket, without a bus. A shutdown stops the bus daemon early. logind
//! answers on the system bus. Under Kubernetes, both sockets are mounted from the host.
#![expect(
    clippy::disallowed_methods,
    reason = "this file does IO, and waits only a short time for answers"
)]

use std::io;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use detector_core::message::GoodbyeReason;
use futures::future::{FusedFuture as _, FutureExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use zbus::connection::Builder;
use zbus::connection::socket::ReadHalf as _;
use zbus::message::Type;
use zbus::zvariant::{OwnedObjectPath, OwnedValue};
use zbus::{Connection, Message};

use super::shutdown::{HostState, goodbye_reason, shutdown_in_jobs};

/// systemd's private socket.
pub const SYSTEMD_SOCKET: &str = "/run/systemd/private";

/// The system bus.
pub const BUS_SOCKET: &str = "/run/dbus/system_bus_socket";

/// Longest wait for systemd and logind. The kubelet kills the agent 5 s after SIGTERM, so the last goodbye has a second.
const PATIENCE: Duration = Duration::from_secs(4);

/// Longest wait for logind on a host without systemd. The bus of Talos serves only one client, which is the kubelet.
const PATIENCE_WITHOUT_SYSTEMD: Duration = Duration::from_millis(300);

/// Longest wait before a host with a gate announces a restart. The gate then has the time of a goodbye to switch off.
const GATE_PATIENCE: Duration = Duration::from_secs(2);

/// The line with which systemd accepts a client has 37 bytes.
const MAX_GREETING: usize = 64;

/// Asks systemd after each notification, and returns once it shuts the host down.
///
/// If systemd does not stop the containers, as with k3s, they get SIGTERM only after the network has gone. The kubelet and
/// the container runtime end before that, so their end is the time to ask. This needs no lasting connection to logind, which
/// could displace that of the kubelet on Talos.
pub async fn await_shutdown(systemd: &Path, service_ended: &Notify) -> GoodbyeReason {
    loop {
        service_ended.notified().await;
        if let Some(reason) = starting(systemd).await.as_deref().and_then(shutdown_in_jobs) {
            return reason;
        }
    }
}

/// Asks systemd and logind together why the agent must end, and calls `say` whenever that reason changes.
///
/// The first goodbye is `Restart`, at once, because the network can go before any answer comes. Stewards take a silence after
/// it for a reboot. But `Restart` also switches off a gate, which a host that goes down should keep, so such a host waits a while.
pub async fn say_goodbyes(systemd: &Path, bus: &Path, has_gate: bool, mut say: impl FnMut(GoodbyeReason)) {
    let patience = if systemd.exists() {
        PATIENCE
    } else {
        PATIENCE_WITHOUT_SYSTEMD
    };
    let mut of_systemd = pin!(starting(systemd).fuse());
    let mut of_logind = pin!(timeout(patience, logind(bus)).fuse());
    let mut gate_wait = pin!(sleep(GATE_PATIENCE));
    let (mut state, mut said, mut keeps_gate) = (HostState::default(), None, has_gate);
    loop {
        let reason = goodbye_reason(&state);
        let is_final = state.starting.as_deref().and_then(shutdown_in_jobs).is_some()
            || (of_systemd.is_terminated() && of_logind.is_terminated());
        let must_wait = keeps_gate && !is_final && matches!(reason, GoodbyeReason::Restart { .. });
        if !must_wait && said.replace(reason) != Some(reason) {
            say(reason);
        }
        if is_final {
            return;
        }
        tokio::select! {
            starting = &mut of_systemd => state.starting = starting,
            answer = &mut of_logind => (state.preparing, state.scheduled) = answer.ok().and_then(Result::ok).unzip(),
            () = &mut gate_wait, if keeps_gate => keeps_gate = false,
        }
    }
}

/// A job of systemd: id, unit, type, state, and the paths of job and unit.
type Job = (u32, String, String, String, OwnedObjectPath, OwnedObjectPath);

/// The units for which systemd has start jobs. None: it does not answer.
async fn starting(socket: &Path) -> Option<Vec<String>> {
    let answer = timeout(PATIENCE, list_jobs(socket)).await;
    let jobs = answer.unwrap_or_else(|late| Err(io::Error::from(late).into()));
    let jobs = jobs.inspect_err(|error| {
        tracing::debug!(
            %error,
            socket = %socket.display(),
            "systemd did not answer whether the host is shutting down"
        );
    });
    let starts = jobs.ok()?.into_iter().filter(|(_, _, kind, ..)| kind == "start");
    Some(starts.map(|(_, unit, ..)| unit).collect())
}

/// On this socket, systemd gives its well-known name as the sender. zbus panics when it reads such a header, as its
/// `Connection` does with each answer. So this reads only the type and the body of the messages.
async fn list_jobs(socket: &Path) -> zbus::Result<Vec<Job>> {
    let (mut reader, mut writer) = authenticate(socket).await?.into_split();
    let call = Message::method_call("/org/freedesktop/systemd1", "ListJobs")?
        .interface("org.freedesktop.systemd1.Manager")?
        .build(&())?;
    writer.write_all(call.data()).await?;
    loop {
        let message = reader
            .receive_message(0, &mut Vec::new(), &mut Vec::new())
            .await?;
        match message.message_type() {
            Type::MethodReturn => return message.body().deserialize(),
            Type::Error => return Err(zbus::Error::Failure("ListJobs was refused".to_owned())),
            // systemd sends its signals to each client of this socket.
            Type::Signal | Type::MethodCall => {}
        }
    }
}

/// Connects as this process's user.
async fn authenticate(socket: &Path) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(socket).await?;
    let user = rustix::process::geteuid().as_raw().to_string();
    // The number is in ASCII, and that in hexadecimal.
    let user: String = user.chars().flat_map(|digit| ['3', digit]).collect();
    let request = format!("\0AUTH EXTERNAL {user}\r\nBEGIN\r\n");
    stream.write_all(request.as_bytes()).await?;
    // Messages can follow the line at once, so no further byte may be read.
    let mut greeting = Vec::new();
    while !greeting.ends_with(b"\n") && greeting.len() < MAX_GREETING {
        greeting.push(stream.read_u8().await?);
    }
    if greeting.starts_with(b"OK ") && greeting.ends_with(b"\n") {
        Ok(stream)
    } else {
        Err(io::Error::other(format!(
            "it has answered {}",
            greeting.escape_ascii()
        )))
    }
}

async fn logind(socket: &Path) -> zbus::Result<(bool, String)> {
    let stream = UnixStream::connect(socket).await?;
    let connection = Builder::unix_stream(stream).build().await?;
    let preparing = bool::try_from(logind_property(&connection, "PreparingForShutdown").await?)?;
    let (kind, _at) = <(String, u64)>::try_from(logind_property(&connection, "ScheduledShutdown").await?)?;
    Ok((preparing, kind))
}

async fn logind_property(connection: &Connection, name: &str) -> zbus::Result<OwnedValue> {
    let to = Some("org.freedesktop.login1");
    let properties = Some("org.freedesktop.DBus.Properties");
    let body = ("org.freedesktop.login1.Manager", name);
    let reply = connection
        .call_method(to, "/org/freedesktop/login1", properties, "Get", &body)
        .await?;
    reply.body().deserialize()
}

#[cfg(test)]
mod tests {
    use super::{GATE_PATIENCE, Job, await_shutdown, say_goodbyes};
    use crate::host::shutdown::RESTART_TTL;
    use detector_core::message::GoodbyeReason::{self, PowerOff, Reboot};
    use std::path::PathBuf;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixListener;
    use tokio::sync::Notify;
    use tokio::time::{sleep, timeout};
    use zbus::connection::Builder;
    use zbus::connection::socket::ReadHalf as _;
    use zbus::names::UniqueName;
    use zbus::zvariant::OwnedObjectPath;
    use zbus::{Connection, Message};

    /// The kubelet kills the agent after this time.
    const LIMIT: Duration = Duration::from_secs(5);

    /// The time that a service needs for its answer on a busy host.
    const SLOW: Duration = Duration::from_millis(2_500);

    const RESTART: GoodbyeReason = GoodbyeReason::Restart { ttl: RESTART_TTL };

    /// A fake of systemd on its private socket, with a start job for this unit. A test cannot shut down the real host.
    /// Like systemd 252, it sends a signal that nobody has asked for, and gives a sender that is no unique name.
    async fn systemd_answers(listener: &UnixListener, unit: &str) {
        let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
        let mut request = Vec::new();
        while !request.ends_with(b"BEGIN\r\n") {
            request.push(reader.read_u8().await.unwrap());
        }
        let path = OwnedObjectPath::try_from("/org/freedesktop/systemd1").unwrap();
        let sender = UniqueName::from_static_str_unchecked("org.freedesktop.systemd1");
        let signal = Message::signal(&path, "org.freedesktop.systemd1.Manager", "UnitNew").unwrap();
        let signal = signal.sender(&sender).unwrap().build(&unit).unwrap();
        let greeting = format!("OK {}\r\n", zbus::Guid::generate());
        writer
            .write_all(&[greeting.as_bytes(), signal.data()].concat())
            .await
            .unwrap();

        let call = reader
            .receive_message(0, &mut Vec::new(), &mut Vec::new())
            .await
            .unwrap();
        assert_eq!(call.header().member().unwrap(), "ListJobs");
        let job = |unit: &str, kind: &str| -> Job {
            (
                1,
                unit.to_owned(),
                kind.to_owned(),
                "waiting".to_owned(),
                path.clone(),
                path.clone(),
            )
        };
        let jobs = vec![job(unit, "start"), job("kubelet.service", "stop")];
        let answer = Message::method_return(&call.header()).unwrap();
        let answer = answer.sender(&sender).unwrap().build(&jobs).unwrap();
        writer.write_all(answer.data()).await.unwrap();
    }

    /// A fake bus daemon, with all that one client needs.
    struct Bus;

    #[zbus::interface(name = "org.freedesktop.DBus")]
    impl Bus {
        fn hello(&self) -> String {
            ":1.7".to_owned()
        }
    }

    /// A fake logind on that bus. A power-off is scheduled, and inhibitors delay it.
    struct Login;

    #[zbus::interface(name = "org.freedesktop.login1.Manager")]
    impl Login {
        #[zbus(property)]
        fn preparing_for_shutdown(&self) -> bool {
            true
        }

        #[zbus(property)]
        fn scheduled_shutdown(&self) -> (String, u64) {
            ("poweroff".to_owned(), 1_800_000_000_000_000)
        }
    }

    struct Sockets {
        _directory: tempfile::TempDir,
        systemd: PathBuf,
        bus: PathBuf,
    }

    fn sockets() -> (Sockets, UnixListener, UnixListener) {
        let directory = tempfile::tempdir().unwrap();
        let (systemd, bus) = (directory.path().join("private"), directory.path().join("bus"));
        let listeners = [&systemd, &bus].map(|path| UnixListener::bind(path).unwrap());
        let [of_systemd, of_bus] = listeners;
        let sockets = Sockets {
            _directory: directory,
            systemd,
            bus,
        };
        (sockets, of_systemd, of_bus)
    }

    async fn logind_answers(listener: &UnixListener) -> Connection {
        let server = server(listener).await;
        let server = server.serve_at("/org/freedesktop/DBus", Bus).unwrap();
        let server = server.serve_at("/org/freedesktop/login1", Login).unwrap();
        server.build().await.unwrap()
    }

    async fn server(listener: &UnixListener) -> Builder<'static> {
        let (stream, _) = listener.accept().await.unwrap();
        let server = Builder::unix_stream(stream).server(zbus::Guid::generate());
        server.unwrap().p2p()
    }

    /// The goodbyes that an agent says within this time, while the host's services do this.
    async fn goodbyes(
        sockets: &Sockets,
        has_gate: bool,
        limit: Duration,
        host: impl Future,
    ) -> Vec<GoodbyeReason> {
        let mut said = Vec::new();
        let agent = say_goodbyes(&sockets.systemd, &sockets.bus, has_gate, |reason| {
            said.push(reason);
        });
        timeout(limit, async { tokio::join!(agent, host) }).await.unwrap();
        said
    }

    #[tokio::test]
    async fn slow_logind_still_reports_the_shutdown() {
        let (sockets, systemd, bus) = sockets();
        let host = async {
            systemd_answers(&systemd, "cron.service").await;
            sleep(SLOW).await;
            logind_answers(&bus).await
        };
        assert_eq!(goodbyes(&sockets, false, LIMIT, host).await, [RESTART, PowerOff]);
    }

    #[tokio::test]
    async fn slow_systemd_has_the_last_word() {
        let (sockets, systemd, bus) = sockets();
        let host = async {
            let _logind = logind_answers(&bus).await;
            sleep(SLOW).await;
            systemd_answers(&systemd, "reboot.target").await;
        };
        assert_eq!(
            goodbyes(&sockets, false, LIMIT, host).await,
            [RESTART, PowerOff, Reboot]
        );
    }

    #[tokio::test]
    async fn silent_services_do_not_outlast_the_grace_period() {
        let (sockets, _systemd, _bus) = sockets();
        assert_eq!(goodbyes(&sockets, false, LIMIT, async {}).await, [RESTART]);
    }

    #[tokio::test]
    async fn logind_is_not_awaited_once_systemd_shuts_down() {
        let (sockets, systemd, _bus) = sockets();
        let host = systemd_answers(&systemd, "reboot.target");
        assert_eq!(goodbyes(&sockets, false, SLOW, host).await, [RESTART, Reboot]);
    }

    #[tokio::test]
    async fn silent_bus_hardly_delays_a_host_without_systemd() {
        let (sockets, _, _bus) = sockets();
        std::fs::remove_file(&sockets.systemd).unwrap();
        for has_gate in [false, true] {
            assert_eq!(
                goodbyes(&sockets, has_gate, GATE_PATIENCE / 2, async {}).await,
                [RESTART]
            );
        }
    }

    #[tokio::test]
    async fn host_that_shuts_down_keeps_its_gate_unless_the_answer_is_slow() {
        for (delay, expected) in [(Duration::ZERO, [Reboot].as_slice()), (SLOW, &[RESTART, Reboot])] {
            let (sockets, systemd, _bus) = sockets();
            let host = async {
                sleep(delay).await;
                systemd_answers(&systemd, "reboot.target").await;
            };
            assert_eq!(goodbyes(&sockets, true, LIMIT, host).await, expected);
        }
    }

    #[tokio::test]
    async fn end_of_each_service_leads_to_a_new_question() {
        let (sockets, systemd, _bus) = sockets();
        let service_ended = Notify::new();
        let restart_and_then_power_off = async {
            for unit in ["kubelet.service", "poweroff.target"] {
                service_ended.notify_one();
                systemd_answers(&systemd, unit).await;
            }
        };
        let asked = async {
            tokio::join!(
                restart_and_then_power_off,
                await_shutdown(&sockets.systemd, &service_ended)
            )
        };
        let ((), reason) = timeout(LIMIT, asked).await.unwrap();
        assert_eq!(reason, PowerOff);
    }
}
