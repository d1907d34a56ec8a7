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
use std::time::Duration;

use detector_core::message::GoodbyeReason;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use zbus::connection::Builder;
use zbus::connection::socket::ReadHalf as _;
use zbus::message::Type;
use zbus::zvariant::{OwnedObjectPath, OwnedValue};
use zbus::{Connection, Message};

use super::shutdown::{HostState, shutdown_in_jobs};

/// systemd's private socket.
pub const SYSTEMD_SOCKET: &str = "/run/systemd/private";

/// The system bus.
pub const BUS_SOCKET: &str = "/run/dbus/system_bus_socket";

/// Longest wait for systemd. It is busiest when a shutdown begins, but it stops the network only after that. The kubelet
/// kills the agent 5 s after SIGTERM.
const SYSTEMD_PATIENCE: Duration = Duration::from_secs(2);

/// Longest wait for logind.
const LOGIND_PATIENCE: Duration = Duration::from_millis(300);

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

/// Asks systemd, and then logind unless the shutdown is already certain. The goodbye must leave while the host has a network.
pub async fn host_state(systemd: &Path, bus: &Path) -> HostState {
    let starting = starting(systemd).await;
    let answer = match starting.as_deref().and_then(shutdown_in_jobs) {
        Some(_) => None,
        None => timeout(LOGIND_PATIENCE, logind(bus))
            .await
            .ok()
            .and_then(Result::ok),
    };
    let (preparing, scheduled) = answer.unzip();
    HostState {
        starting,
        preparing,
        scheduled,
    }
}

/// A job of systemd: id, unit, type, state, and the paths of job and unit.
type Job = (u32, String, String, String, OwnedObjectPath, OwnedObjectPath);

/// The units for which systemd has start jobs. None: it does not answer.
async fn starting(socket: &Path) -> Option<Vec<String>> {
    let answer = timeout(SYSTEMD_PATIENCE, list_jobs(socket)).await;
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
    #![expect(clippy::unwrap_used, reason = "a test may panic")]
    use super::{Job, await_shutdown, host_state};
    use crate::host::shutdown::{HostState, goodbye_reason};
    use detector_core::message::GoodbyeReason;
    use std::path::{Path, PathBuf};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixListener;
    use tokio::sync::Notify;
    use zbus::connection::Builder;
    use zbus::connection::socket::ReadHalf as _;
    use zbus::names::UniqueName;
    use zbus::zvariant::OwnedObjectPath;
    use zbus::{Connection, Message};

    /// This is less than the 5 s after which the kubelet kills the agent, and enough for a busy machine.
    const LIMIT: Duration = Duration::from_secs(3);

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

    #[tokio::test]
    async fn host_state_has_the_answers_of_systemd_and_logind() {
        let (sockets, systemd, bus) = sockets();
        let ((), _logind, state) = tokio::join!(
            systemd_answers(&systemd, "cron.service"),
            logind_answers(&bus),
            host_state(&sockets.systemd, &sockets.bus)
        );
        let expected = HostState {
            starting: Some(vec!["cron.service".to_owned()]),
            preparing: Some(true),
            scheduled: Some("poweroff".to_owned()),
        };
        assert_eq!(state, expected);
    }

    #[tokio::test]
    async fn logind_is_not_asked_once_systemd_shuts_down() {
        let (sockets, systemd, bus) = sockets();
        let ((), state) = tokio::join!(
            systemd_answers(&systemd, "reboot.target"),
            host_state(&sockets.systemd, &sockets.bus)
        );
        assert_eq!(goodbye_reason(&state), GoodbyeReason::Reboot);
        assert!(bus.into_std().unwrap().accept().is_err());
    }

    #[tokio::test]
    async fn silent_systemd_does_not_prevent_the_goodbye() {
        let (sockets, _silent, bus) = sockets();
        let asked = async { tokio::join!(logind_answers(&bus), host_state(&sockets.systemd, &sockets.bus)) };
        let (_logind, state) = tokio::time::timeout(LIMIT, asked).await.unwrap();
        assert_eq!(state.starting, None);
        assert_eq!(goodbye_reason(&state), GoodbyeReason::PowerOff);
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
        let ((), reason) = tokio::time::timeout(LIMIT, asked).await.unwrap();
        assert_eq!(reason, GoodbyeReason::PowerOff);
    }

    #[tokio::test]
    async fn host_without_systemd_has_an_empty_state() {
        assert_eq!(
            host_state(Path::new("/nowhere"), Path::new("/nowhere")).await,
            HostState::default()
        );
    }
}
