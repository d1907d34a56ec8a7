//! Network namespaces that cannot outlive the process that created them.
//!
//! A file descriptor holds a namespace, and not a name below `/run/netns`. When the process ends, for
//! whatever reason, the kernel removes the namespace with its links, addresses and filters. So no clean-up is
//! needed.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::net::UdpSocket;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::process::{self, Running};

/// Time limit of a command in [`Namespace::exec`].
const EXEC_LIMIT: Duration = Duration::from_secs(20);

/// MAC address of a bridge. Without one, it takes the lowest of its ports. That changes when a host boots, and the
/// other hosts then miss the hub until their ARP entries expire.
const BRIDGE_MAC: &str = "02:00:00:00:ff:01";

/// A network namespace. It exists as long as this value or a process inside.
#[derive(Debug, Clone)]
pub struct Namespace {
    name: String,
    fd: Arc<OwnedFd>,
}

impl Namespace {
    /// Creates a namespace and sets its loopback interface up. The name is for messages, and this process's
    /// id is added to it.
    ///
    /// # Errors
    /// Fails without CAP_SYS_ADMIN.
    pub fn create(name: &str) -> Result<Self> {
        let name = format!("{name}-{}", std::process::id());
        let fd = std::thread::scope(|scope| scope.spawn(new_namespace).join())
            .map_err(|_| anyhow::anyhow!("the thread that makes namespace {name} panicked"))?
            .with_context(|| format!("making network namespace {name} (needs root)"))?;
        let namespace = Self {
            name,
            fd: Arc::new(fd),
        };
        namespace.exec(&["ip", "link", "set", "lo", "up"])?;
        Ok(namespace)
    }

    /// Returns the namespace of a process.
    pub fn of_process(pid: u32) -> Result<Self> {
        Self::open(Path::new(&format!("/proc/{pid}/ns/net")))
    }

    /// Opens a namespace by a path, such as the [`Namespace::path`] of another process.
    pub fn open(path: &Path) -> Result<Self> {
        let fd = File::open(path).with_context(|| format!("opening network namespace {}", path.display()))?;
        Ok(Self {
            name: path.display().to_string(),
            fd: Arc::new(fd.into()),
        })
    }

    /// Its name in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A path that other processes (`nsenter --net=…`, `ip link … netns …`) can open while this value lives.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.fd.as_raw_fd()).into()
    }

    /// Returns a command that runs inside and dies with the *thread* that starts it.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        process::die_with_parent(&mut command);
        self.enter_command(&mut command);
        command
    }

    /// Makes a command run inside.
    pub fn enter_command(&self, command: &mut Command) {
        enter_on_exec(command, Arc::clone(&self.fd));
    }

    /// Runs a command inside, for 20 seconds at most. Returns its standard output.
    ///
    /// # Errors
    /// Fails if the command cannot be started, if it fails, or if it takes too long. It is then
    /// killed. The error holds its output.
    pub fn exec(&self, argv: &[&str]) -> Result<String> {
        let (program, arguments) = argv.split_first().context("an empty command")?;
        let mut command = self.command(program);
        command.args(arguments);
        process::output(&mut command, EXEC_LIMIT).with_context(|| format!("in namespace {}", self.name))
    }

    /// Starts a command inside. It is killed when the returned value is dropped, or when this thread ends.
    pub fn spawn(&self, argv: &[&str]) -> Result<Running> {
        let (program, arguments) = argv.split_first().context("an empty command")?;
        let mut command = self.command(program);
        command.args(arguments);
        Running::start(command).with_context(|| format!("in namespace {}", self.name))
    }

    /// Runs a closure inside, on a thread of its own. Sockets that it opens belong to the namespace,
    /// whichever thread uses them.
    pub fn enter<T: Send>(&self, body: impl FnOnce() -> T + Send) -> Result<T> {
        let fd = self.fd.as_fd();
        std::thread::scope(|scope| {
            let inside = same_thread_name().spawn_scoped(scope, move || enter_here(fd).map(|()| body()))?;
            inside
                .join()
                .map_err(|_| anyhow::anyhow!("a closure in namespace {} panicked", self.name))
        })?
        .with_context(|| format!("entering network namespace {}", self.name))
    }

    /// Returns the Ethernet address of an interface.
    pub fn hardware_address(&self, interface: &str) -> Result<[u8; 6]> {
        let shown = self.exec(&["ip", "-o", "link", "show", interface])?;
        let text = shown
            .split("link/ether ")
            .nth(1)
            .and_then(|rest| rest.split(' ').next());
        let bytes = text
            .context("no hardware address")?
            .split(':')
            .map(|byte| u8::from_str_radix(byte, 16));
        let bytes: Vec<u8> = bytes.collect::<Result<_, _>>()?;
        Ok(bytes.as_slice().try_into()?)
    }

    /// Writes a sysctl under `net`, for example `net.ipv4.ip_forward`.
    pub fn sysctl(&self, key: &str, value: &str) -> Result<()> {
        let path = format!("/proc/sys/{}", key.replace('.', "/"));
        self.enter(|| std::fs::write(&path, value))?
            .with_context(|| format!("{path} = {value}"))
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// A bridge `br0` inside a namespace. It is the switch that connects a lab's nodes.
#[derive(Debug)]
pub struct Bridge<'a> {
    hub: &'a Namespace,
}

impl<'a> Bridge<'a> {
    /// Creates `br0` inside `hub`, with the hub's own address (`10.0.0.1/24`).
    pub fn create(hub: &'a Namespace, address: &str) -> Result<Self> {
        hub.exec(&[
            "ip", "link", "add", "br0", "address", BRIDGE_MAC, "type", "bridge",
        ])?;
        add_address(hub, "br0", address)?;
        hub.exec(&["ip", "link", "set", "br0", "up"])?;
        Ok(Self { hub })
    }

    /// Returns the bridge that [`Bridge::create`] created there earlier.
    #[must_use]
    pub fn existing(hub: &'a Namespace) -> Self {
        Self { hub }
    }

    /// Connects a namespace by a veth pair. The end `eth0` is inside and has this address (`10.0.0.2/24`, or
    /// IPv6). The other end is on the bridge and has the name `port` (15 bytes at most).
    pub fn connect(&self, namespace: &Namespace, port: &str, address: &str) -> Result<()> {
        let inside = namespace.path().display().to_string();
        let add = [
            "ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", &inside,
        ];
        self.hub.exec(&add)?;
        self.hub
            .exec(&["ip", "link", "set", port, "master", "br0", "up"])?;
        add_address(namespace, "eth0", address)?;
        namespace.exec(&["ip", "link", "set", "eth0", "up"])?;
        Ok(())
    }

    /// Sets the link of a port up or down. The other end sees its carrier come or go.
    pub fn set_link(&self, port: &str, up: bool) -> Result<()> {
        self.hub
            .exec(&["ip", "link", "set", port, if up { "up" } else { "down" }])?;
        Ok(())
    }
}

/// A thread with the name of this one. A test that [skips](crate::skip) itself is known by that name.
pub(crate) fn same_thread_name() -> std::thread::Builder {
    std::thread::Builder::new().name(std::thread::current().name().unwrap_or("main").to_owned())
}

/// Adds an address to an interface. An IPv6 address can be used at once, without duplicate detection.
pub fn add_address(namespace: &Namespace, interface: &str, address: &str) -> Result<()> {
    let mut argv = vec!["ip", "addr", "add", address, "dev", interface];
    if address.contains(':') {
        argv.push("nodad");
    }
    namespace.exec(&argv)?;
    Ok(())
}

/// Makes a command enter a network namespace between fork and exec.
fn enter_on_exec(command: &mut Command, fd: Arc<OwnedFd>) {
    let enter = move || enter_here(fd.as_fd());
    // SAFETY: the closure makes one system call and allocates nothing, which is all that is allowed after a
    // fork.
    unsafe { command.pre_exec(enter) };
}

/// Moves the calling thread to a network namespace.
fn enter_here(fd: BorrowedFd<'_>) -> io::Result<()> {
    Ok(move_into_link_name_space(fd, Some(LinkNameSpaceType::Network))?)
}

/// Gives this thread, which ends soon, a new network namespace, and opens this namespace.
fn new_namespace() -> io::Result<OwnedFd> {
    // SAFETY: only the calling thread's network namespace changes; no memory or descriptor table is unshared.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
    Ok(File::open("/proc/thread-self/ns/net")?.into())
}

/// Returns a UDP socket in the namespace. Any thread can use it.
pub fn udp_socket(namespace: &Namespace, address: &str) -> Result<UdpSocket> {
    namespace
        .enter(|| UdpSocket::bind(address))?
        .with_context(|| format!("binding {address}"))
}
