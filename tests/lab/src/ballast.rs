//! What makes a host large: tracked connections, pods with threads and sockets, the rules of Services, and mounts.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd as _;
use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount};
use rustix::process::Pid;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::netns::Namespace;

/// Threads and sockets of each pod.
pub(crate) const POD_THREADS: u32 = 120;
pub(crate) const POD_SOCKETS: u32 = 400;

/// A limit of the whole machine that is raised as long as this value lives.
pub(crate) struct RaisedLimit {
    path: String,
    before: u32,
}

impl RaisedLimit {
    pub(crate) fn to(sysctl: &str, least: u32) -> Result<Self> {
        let path = format!("/proc/sys/{}", sysctl.replace('.', "/"));
        let before = fs::read_to_string(&path).context(path.clone())?.trim().parse()?;
        if (1..least).contains(&before) {
            fs::write(&path, least.to_string())
                .with_context(|| format!("cannot raise {sysctl} to {least}; use a smaller host"))?;
        }
        Ok(Self { path, before })
    }
}

impl Drop for RaisedLimit {
    fn drop(&mut self) {
        if let Err(error) = fs::write(&self.path, self.before.to_string()) {
            eprintln!("cannot set {} back to {}: {error}", self.path, self.before);
        }
    }
}

/// Number of connections that a namespace tracks.
pub fn tracked(host: &Namespace) -> Result<u32> {
    let count = host.enter(|| fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count"))??;
    Ok(count.trim().parse()?)
}

/// Makes a namespace track so many answered UDP flows on its loopback interface, for an hour.
pub fn track(host: &Namespace, flows: u32) -> Result<()> {
    host.exec(&[
        "nft",
        "table ip ballast { chain out { type filter hook output priority 0; ct state new; }; }",
    ])?;
    host.sysctl("net.netfilter.nf_conntrack_udp_timeout", "3600")?;
    host.enter(|| {
        let bind = |number: u32| UdpSocket::bind((Ipv4Addr::from(0x7f01_0000 + number), 9));
        let servers = (0..500).map(bind).collect::<io::Result<Vec<_>>>()?;
        for client in (500..500 + flows.div_ceil(500)).map(bind) {
            let client = client?;
            for server in &servers {
                client.send_to(&[], server.local_addr()?)?;
                server.send_to(&[], client.local_addr()?)?;
            }
        }
        io::Result::Ok(())
    })??;
    let count = tracked(host)?;
    ensure!(
        count >= flows,
        "nf_conntrack_max allows only {count} of {flows} flows"
    );
    Ok(())
}

/// Adds rules in the shape of kube-proxy's mode nftables: a map, and a chain for each Service and for each of its two endpoints.
pub(crate) fn add_services(host: &Namespace, services: u32) -> Result<()> {
    let (mut rules, mut map) = (String::from("table ip services {\n"), String::new());
    for number in 0..services {
        let (service, pod) = (
            Ipv4Addr::from(0x0a60_0000 + number),
            Ipv4Addr::from(0x0a61_0000 + number),
        );
        writeln!(
            rules,
            "chain a{number} {{ meta l4proto tcp dnat to {pod}:80; }}; chain b{number} {{ meta l4proto tcp dnat to {pod}:81; }}; \
             chain s{number} {{ numgen random mod 2 0 goto a{number}; goto b{number}; }}"
        )?;
        writeln!(map, "{service} : goto s{number},")?;
    }
    writeln!(
        rules,
        "map ips {{ type ipv4_addr : verdict; elements = {{ {map} }}; }}"
    )?;
    for hook in ["prerouting", "output"] {
        writeln!(
            rules,
            "chain {hook} {{ type nat hook {hook} priority -101; ip daddr vmap @ips; }}"
        )?;
    }
    writeln!(rules, "}}")?;
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(rules.as_bytes())?;
    host.exec(&["nft", "--file", &file.path().to_string_lossy()])
        .map(drop)
}

/// Mounts so many volumes on the host with this first process.
pub(crate) fn add_mounts(init: Pid, mounts: u32) -> Result<()> {
    let namespace = File::open(format!("/proc/{init}/ns/mnt"))?;
    let add = || {
        // SAFETY: this thread only gets its own root and working directory. Memory and descriptors stay shared.
        unsafe { unshare_unsafe(UnshareFlags::FS) }?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        mount("tmpfs", "/mnt", "tmpfs", MountFlags::empty(), None)?;
        for number in 1..mounts {
            let path =
                format!("/mnt/kubelet/pods/{number:036}/volumes/kubernetes.io~projected/kube-api-access");
            fs::create_dir_all(&path)?;
            mount("tmpfs", &path, "tmpfs", MountFlags::empty(), None)?;
        }
        Ok(())
    };
    std::thread::scope(|scope| scope.spawn(add).join())
        .ok()
        .context("the thread that mounts panicked")?
}

/// A process with a network namespace, and a veth and a route on its host.
pub(crate) struct Pod(Child);

impl Pod {
    /// Starts it on the host with this network and this first process.
    pub(crate) fn start(host: &Namespace, init: Pid, number: u32, process: &str) -> Result<Self> {
        let network = Namespace::create("pod")?;
        let (veth, inside) = (format!("pod{number}"), network.path().display().to_string());
        host.exec(&[
            "ip", "link", "add", &veth, "up", "type", "veth", "peer", "name", "eth0", "netns", &inside,
        ])?;
        host.exec(&[
            "ip",
            "route",
            "add",
            &Ipv4Addr::from(0x0a0a_0001 + number).to_string(),
            "dev",
            &veth,
        ])?;
        let mut command = network.command("nsenter");
        command
            .arg(format!("--pid=/proc/{init}/ns/pid"))
            .arg(std::env::current_exe()?);
        command
            .args(["lab", "ballast", process])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut pod = Self(command.spawn()?);
        let ready = pod.0.stdout.take().context("no output")?.read_exact(&mut [0]);
        ready.with_context(|| format!("pod {number} has not started"))?;
        Ok(pod)
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        // `wait` closes its standard input first.
        let _ends = self.0.wait();
    }
}

/// The process of a [`Pod`].
pub(crate) fn run_pod(name: &str) -> Result<()> {
    fs::write("/proc/self/comm", name)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let connect = |_| Ok((TcpStream::connect(listener.local_addr()?)?, listener.accept()?));
    let _sockets = (0..POD_SOCKETS / 2).map(connect).collect::<Result<Vec<_>>>()?;
    for _ in 1..POD_THREADS {
        std::thread::Builder::new().stack_size(64 << 10).spawn(|| {
            loop {
                std::thread::park();
            }
        })?;
    }
    writeln!(io::stdout())?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}
