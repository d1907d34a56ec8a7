//! Cgroups in the trees of both versions: for the pods of nodes, and for processes of tests and benches.

use std::fs;
use std::io::Read as _;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::cmsg_space;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socket_with,
};
use tokio::net::TcpSocket;

const ROOT: &str = "/sys/fs/cgroup";
/// The cpu controller of version 1.
pub(crate) const CPU: &str = "/sys/fs/cgroup/cpu";

/// Cgroups of version 2. When this value is dropped, their processes move back to the root group.
#[derive(Debug)]
pub struct Group {
    first: PathBuf,
    name: String,
}

impl Group {
    /// Creates a group below the root group. No other group may have a name that starts with this name.
    pub fn new(name: String) -> Result<Self> {
        let first = root_of_v2();
        let folder = first.join(&name);
        fs::create_dir(&folder).with_context(|| format!("making cgroup {}", folder.display()))?;
        Ok(Self { first, name })
    }

    /// Moves a process to the group `inside` within this one.
    pub fn add(&self, inside: &str, process: u32) -> Result<()> {
        let folder = self.first.join(&self.name).join(inside);
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("cgroup.procs"), process.to_string())
            .with_context(|| format!("adding {process} to {}", folder.display()))
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        empty(&self.first.join(&self.name), &self.first.join("cgroup.procs"));
        if let Err(error) = remove(&self.name) {
            eprintln!("{error:#}");
        }
    }
}

/// Moves all processes of a group and of the groups within it to another group. `elsewhere` is its file
/// `cgroup.procs`.
fn empty(group: &Path, elsewhere: &Path) {
    for inside in folders(group) {
        empty(&inside, elsewhere);
    }
    let left = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    for process in left.lines() {
        // A process that has ended cannot be moved, and need not be.
        let _has_ended = fs::write(elsewhere, process);
    }
}

/// Starts a process with this name. It only waits until its standard input is closed.
pub fn start_idle_process(name: &str) -> Result<Child> {
    let script = format!("echo {name} > /proc/$$/comm && echo && read line");
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", &script])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command.spawn()?;
    child.stdout.as_mut().context("no output")?.read_exact(&mut [0])?;
    Ok(child)
}

/// Creates a cgroup for the pods of a kubelet. With version 1, it creates one for every controller.
pub(crate) fn create(name: &str) -> Result<()> {
    for hierarchy in hierarchies() {
        let path = hierarchy.join(name);
        fs::create_dir_all(&path).with_context(|| format!("making cgroup {}", path.display()))?;
        // Version 1 gives a new cpuset neither processors nor memory, so no process could run in it.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let from = hierarchy.join(file);
            if from.exists() && !is_v2() {
                fs::write(path.join(file), fs::read(&from)?)?;
            }
        }
        if is_v2() {
            let controllers = fs::read_to_string(path.join("cgroup.controllers"))?;
            let all: String = controllers
                .split_whitespace()
                .map(|name| format!("+{name} "))
                .collect();
            fs::write(path.join("cgroup.subtree_control"), all)?;
        }
    }
    Ok(())
}

/// Removes every cgroup whose name starts with `prefix`, as soon as its processes are gone.
pub(crate) fn remove(prefix: &str) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let left = remaining(prefix);
        let Some(first) = left.iter().find(|path| !remove_tree(path)) else {
            return Ok(());
        };
        if Instant::now() > deadline {
            bail!(
                "cgroup {} cannot be removed: something still runs in it",
                first.display()
            );
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the cgroups whose names start with `prefix`.
fn remaining(prefix: &str) -> Vec<PathBuf> {
    let begins = |path: &PathBuf| {
        path.file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| name.starts_with(prefix))
    };
    hierarchies()
        .iter()
        .flat_map(|root| folders(root))
        .filter(begins)
        .collect()
}

/// Returns the trees in which cgroups can be created: the only tree of version 2, or each tree of version 1.
fn hierarchies() -> Vec<PathBuf> {
    if is_v2() {
        return vec![ROOT.into()];
    }
    // "unified" is a tree of version 2 without controllers. kubelet does not use it, but runc puts containers
    // there.
    folders(Path::new(ROOT))
        .into_iter()
        .filter(|path| path.join("cgroup.procs").exists())
        .collect()
}

/// The root of the tree of version 2, also on a machine whose controllers have version 1.
pub(crate) fn root_of_v2() -> PathBuf {
    let root = Path::new(ROOT);
    if is_v2() {
        root.to_owned()
    } else {
        root.join("unified")
    }
}

/// The group of version 2 that a process is in.
pub(crate) fn of_process(pid: u32) -> Result<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    Ok(root_of_v2().join(group.context("the machine has no cgroups of version 2")?))
}

/// Makes TCP sockets in the calling thread's network that belong to a group of version 2, so that the group's eBPF programs see
/// their calls.
#[derive(Debug)]
pub(crate) struct Sockets {
    group: PathBuf,
    spare: Vec<OwnedFd>,
}

impl Sockets {
    pub(crate) const fn new(group: PathBuf) -> Self {
        Self {
            group,
            spare: Vec::new(),
        }
    }

    pub(crate) fn take(&mut self) -> Result<TcpSocket> {
        if self.spare.is_empty() {
            self.spare = tcp_sockets_in(&self.group)?;
        }
        let socket = self.spare.pop().context("the child has passed no socket")?;
        Ok(TcpSocket::from_std_stream(socket.into()))
    }
}

/// A socket belongs to the group of the process that created it, and a thread cannot change its group alone. So a child creates
/// the sockets and passes them back. It makes many, because a process for each connection would load the machine.
fn tcp_sockets_in(group: &Path) -> Result<Vec<OwnedFd>> {
    const BATCH: usize = 100;
    let members = fs::File::options().write(true).open(group.join("cgroup.procs"))?;
    let (ours, theirs) = UnixDatagram::pair()?;
    let create = move || {
        rustix::io::write(&members, b"0")?;
        for _ in 0..BATCH {
            let socket = socket_with(
                AddressFamily::INET,
                SocketType::STREAM,
                SocketFlags::NONBLOCK,
                None,
            )?;
            let (mut space, sockets) = (
                [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))],
                [socket.as_fd()],
            );
            let mut message = SendAncillaryBuffer::new(&mut space);
            message.push(SendAncillaryMessage::ScmRights(&sockets));
            sendmsg(&theirs, &[], &mut message, SendFlags::DONTWAIT)?;
        }
        Ok(())
    };
    let mut child = Command::new("true");
    // SAFETY: the closure makes only system calls and allocates nothing, which is all that is allowed after a fork.
    unsafe { child.pre_exec(create) };
    child
        .status()
        .with_context(|| format!("creating a socket in {}", group.display()))?;
    (0..BATCH).map(|_| receive_socket(&ours)).collect()
}

fn receive_socket(ours: &UnixDatagram) -> Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(1))];
    let mut message = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        ours,
        &mut [],
        &mut message,
        RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC,
    )?;
    let socket = message.drain().find_map(|part| match part {
        RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
        _ => None,
    });
    socket.context("the child has passed no socket")
}

fn is_v2() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Removes a cgroup after its children. Returns true if nothing is left.
fn remove_tree(path: &Path) -> bool {
    for child in folders(path) {
        remove_tree(&child);
    }
    // The kernel returns EBUSY while a process is still ending. The caller tries again.
    fs::remove_dir(path).is_ok() || !path.exists()
}

fn folders(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().filter_map(Result::ok);
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.map(|entry| entry.path()).collect()
}
