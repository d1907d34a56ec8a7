//! IO: reads the host's processes and its room for new processes from `/proc`.
//!
//! This needs the host's PID namespace (`hostPID: true`). In a PID namespace of its own, an agent sees only itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use super::Process;
use super::pids::{PidLimit, PidUsage};
use super::services::{Running, is_group};

/// The host's root directory, with all its mounts. So the agent needs no volume to read a file of the host.
pub(super) const HOST_ROOT: &str = "/proc/1/root";

/// Places where the host's cgroups are mounted. The host's first process sees all groups, but the agent may
/// not be allowed to read its root directory. The agent's own mount may start at the agent's group.
pub(crate) const GROUPS: [&str; 2] = ["/proc/1/root/sys/fs/cgroup", "/sys/fs/cgroup"];

/// Process that containerd starts for each container. It belongs to the unit of the runtime, but outlives the
/// runtime.
const SHIM: &str = "containerd-shim";

/// Part of a group's name. Both cgroup drivers of the kubelet create such a group around all pods. The option
/// `--cgroup-root` puts another name in front of it.
pub(super) const PODS: &str = "kubepods";

/// Groups of container runtimes that run parts of the operating system, and no pods: those of Bottlerocket and of
/// Talos. Their processes have the same name as the runtime of the pods.
const SYSTEM_RUNTIMES: [&str; 2] = ["host-containerd.service", "/system/runtime"];

/// Finds processes by their names or by the names of their groups. The value of a name says whether processes
/// in pods count.
///
/// # Errors
/// `/proc` cannot be read.
pub fn running(names: &BTreeMap<String, bool>) -> std::io::Result<Running> {
    let mut running = Running::new();
    let has_groups = names.keys().any(|name| is_group(name));
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Some(process) = number(&entry.file_name().to_string_lossy()) else {
            continue;
        };
        // A process that has just ended has no name.
        let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        let name = name.trim_end_matches('\n');
        if name.starts_with(SHIM) || !has_groups && !names.contains_key(name) {
            continue;
        }
        let within = fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        let is_in_pod = within.split(['/', '\n']).any(|group| group.contains(PODS));
        for (wanted, also_in_pods) in names {
            if has_name(name, &within, wanted) && (*also_in_pods || !is_in_pod) {
                running.entry(wanted.clone()).or_default().insert(process);
            }
        }
    }
    Ok(running)
}

/// Whether a process has this name, or belongs to the group with this name. `within` is its `cgroup` file.
fn has_name(process: &str, within: &str, wanted: &str) -> bool {
    let is_within = |wanted: &str| {
        // The path starts with ".." if the agent has a cgroup namespace of its own.
        let paths = within.lines().filter_map(|line| line.splitn(3, ':').nth(2));
        let mut paths = paths.map(|path| Path::new(path.trim_start_matches("/..")));
        if wanted.starts_with('/') {
            paths.any(|path| path.starts_with(wanted))
        } else {
            paths.any(|path| path.iter().any(|group| group == wanted))
        }
    };
    if is_group(wanted) {
        is_within(wanted)
    } else {
        wanted == process && !SYSTEM_RUNTIMES.iter().any(|group| is_within(group))
    }
}

/// Finds threads that wait in the kernel and cannot be interrupted (state D, proc_pid_stat(5)).
#[must_use]
pub fn waiting_in_the_kernel() -> Vec<Process> {
    let processes = entries("/proc".into());
    processes.flat_map(|process| threads_in('D', &process)).collect()
}

/// Whether a process of the host with one of these names has a thread that runs, or waits for a CPU (state R).
#[must_use]
pub fn is_runnable(names: &[&str]) -> bool {
    let names = names.iter().map(|&name| (name.to_owned(), false));
    let found = running(&names.collect()).unwrap_or_default();
    let mut folders = found.into_values().flatten().map(folder_of_process);
    folders.any(|process| threads_in('R', &process).next().is_some())
}

/// Whether one of these processes has ended.
#[must_use]
pub fn has_one_ended(processes: &BTreeSet<u32>) -> bool {
    processes
        .iter()
        .any(|process| !folder_of_process(*process).exists())
}

fn folder_of_process(process: u32) -> PathBuf {
    format!("/proc/{process}").into()
}

fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.filter_map(|entry| Some(entry.ok()?.path()))
}

/// Finds the threads that have this state, in an entry of `/proc`. Entries that are not processes have none.
fn threads_in(state: char, process: &Path) -> impl Iterator<Item = Process> + use<> {
    let stats =
        entries(process.join("task")).filter_map(|thread| fs::read_to_string(thread.join("stat")).ok());
    stats.filter_map(move |stat| thread_in(state, &stat))
}

/// Reads a line like "71 (a name) D …". A name may contain any characters.
fn thread_in(wanted: char, stat: &str) -> Option<Process> {
    let (head, state) = stat.rsplit_once(") ")?;
    let (process, name) = head.split_once(" (")?;
    state.starts_with(wanted).then_some(Process {
        number: number(process)?,
        name: name.to_owned(),
    })
}

/// Whether the kernel's log still names tasks that hang. The kernel writes a limited number of these
/// messages, ten by default.
#[must_use]
pub fn log_reports_hung_tasks() -> bool {
    read::<i32>("/proc/sys/kernel/hung_task_warnings").is_none_or(|left| left != 0)
}

/// Returns the first of [`GROUPS`] that the agent can read.
pub(super) fn groups() -> &'static Path {
    let [whole, own] = GROUPS.map(Path::new);
    if whole.exists() { whole } else { own }
}

/// Finds the cgroups of version 2 that contain this process and the host's services with this name. No group
/// contains another. If there is no such service yet, the result is the root group, which contains all
/// processes.
///
/// # Errors
/// There are no cgroups of version 2, or `/proc` cannot be read.
pub fn groups_around(name: &str) -> std::io::Result<Vec<PathBuf>> {
    let mount = groups();
    // If version 1 is in use too, version 2 is mounted here.
    let beside = mount.join("unified");
    let first = if beside.exists() { &beside } else { mount };
    // Version 1 has no such file.
    fs::metadata(first.join("cgroup.controllers"))?;
    let services = running(&BTreeMap::from([(name.to_owned(), true)]))?;
    let of = |process| fs::read_to_string(format!("/proc/{process}/cgroup")).unwrap_or_default();
    let services: Vec<_> = services.into_values().flatten().map(of).collect();
    Ok(around(first, &of(std::process::id()), &services))
}

/// Does the same, from the `cgroup` files of this process and of the services.
fn around(first: &Path, own: &str, services: &[String]) -> Vec<PathBuf> {
    if services.is_empty() {
        return vec![first.to_owned()];
    }
    let folder = |groups: &str| {
        let path = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
        // The path starts with ".." if the group is outside of this process's cgroup namespace.
        let folder = first.join(path);
        (!path.starts_with("..") && folder.is_dir()).then_some(folder)
    };
    // A service's own group ends with the service, but the group around it stays.
    let service = |groups: &String| {
        let around = folder(groups)?.parent()?.to_owned();
        around.starts_with(first).then_some(around)
    };
    let found = services.iter().map(service).chain([folder(own)]);
    let mut found: Vec<_> = found
        .map(|group| group.unwrap_or_else(|| first.to_owned()))
        .collect();
    found.sort_unstable();
    found.dedup_by(|inner, outer| inner.starts_with(outer));
    found
}

/// Measures the room for new processes, on the host and in the groups of this process. `group` is the inode
/// of the process's cgroup, which still exists after the end of the process.
#[must_use]
pub fn room(process: u32, group: u64, runtimes: &BTreeSet<u32>) -> PidUsage {
    let mount = groups();
    let own = fs::read_to_string(format!("/proc/{process}/cgroup")).ok();
    // This needs version 2, with all groups.
    let by_number = mount
        .join("cgroup.controllers")
        .exists()
        .then(|| find_group(mount, group, own.as_deref().unwrap_or_default()));
    let groups = match by_number.flatten() {
        Some(folder) => Some(format!(
            "0::/{}",
            folder.strip_prefix(mount).unwrap_or(&folder).display()
        )),
        None => own,
    };
    PidUsage {
        groups: groups.map(|groups| limited(mount, &groups)),
        ..host_room(runtimes)
    }
}

/// Returns the limits of the groups around all of these processes. A container runtime that runs in a container is in other
/// groups than that of the host.
fn limits_around(processes: &BTreeSet<u32>) -> Vec<PidLimit> {
    let groups_of = |process| fs::read_to_string(format!("/proc/{process}/cgroup")).ok();
    let found: BTreeSet<String> = processes.iter().filter_map(groups_of).collect();
    let around = found.iter().map(|found| limited(groups(), found));
    let in_both = |mut limits: Vec<PidLimit>, others: Vec<PidLimit>| {
        limits.retain(|limit| others.iter().any(|other| other.path == limit.path));
        limits
    };
    around.reduce(in_both).unwrap_or_default()
}

/// Measures the room for new processes on the host, and in the groups around these container runtimes.
#[must_use]
pub fn host_room(runtimes: &BTreeSet<u32>) -> PidUsage {
    let limit = |name: &str| read::<u64>(Path::new("/proc/sys/kernel").join(name)).unwrap_or(u64::MAX);
    // In "0.20 0.18 0.12 1/80 11206", "1/80" means running threads and all threads.
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let threads = load
        .split_whitespace()
        .nth(3)
        .and_then(|part| part.split_once('/'));
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let memory = |name: &str| {
        let line = memory.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| number(line.trim_end_matches("kB")))
    };
    PidUsage {
        memory: memory("MemTotal:").unwrap_or_default(),
        memory_left: memory("MemAvailable:").unwrap_or(u64::MAX),
        threads: threads.and_then(|(_, all)| number(all)).unwrap_or_default(),
        max: limit("threads-max").min(limit("pid_max")),
        groups: None,
        runtime: limits_around(runtimes),
    }
}

/// Deepest level of the search for a group. The kubelet's containers are at the fifth or sixth level.
const DEEPEST: u32 = 12;

/// Finds the group with this inode. It first tries the one in `within`, the `cgroup` file of a process, because a pod at
/// its limit causes a search every second, and a full node has a thousand groups.
fn find_group(mount: &Path, inode: u64, within: &str) -> Option<PathBuf> {
    let path = within.lines().find_map(|line| line.strip_prefix("0::/"));
    path.and_then(|path| folder_of(&mount.join(path), inode, DEEPEST))
        .or_else(|| folder_of(mount, inode, 0))
}

/// Finds the directory with this inode.
fn folder_of(folder: &Path, inode: u64, depth: u32) -> Option<PathBuf> {
    if fs::metadata(folder).ok()?.ino() == inode {
        return Some(folder.to_owned());
    }
    let entries = fs::read_dir(folder).ok().filter(|_| depth < DEEPEST)?;
    let folders = entries.filter_map(Result::ok);
    let mut folders = folders.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.find_map(|entry| folder_of(&entry.path(), inode, depth + 1))
}

/// Returns the groups with a limit, the innermost first. `groups` has lines `number:controllers:path`. In
/// version 2, the controllers are empty.
fn limited(mount: &Path, groups: &str) -> Vec<PidLimit> {
    let mut found = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else {
            continue;
        };
        let root = match controllers {
            "" => mount.to_owned(),
            names if names.split(',').any(|name| name == "pids") => mount.join("pids"),
            _ => continue,
        };
        let mut refused = false;
        // The path starts with ".." if the agent has a cgroup namespace of its own.
        for path in Path::new(path.trim_start_matches("/..")).ancestors() {
            let folder = root.join(path.strip_prefix("/").unwrap_or(path));
            // "max 3" means three refusals. Kernels before 6.11 count them at the group that asked, and not
            // at the group with the limit. Later kernels also count them at all groups around that one,
            // except in the local file.
            let events = ["pids.events.local", "pids.events"]
                .iter()
                .find_map(|events| fs::read_to_string(folder.join(events)).ok())
                .unwrap_or_default();
            refused |= events
                .lines()
                .any(|line| line.starts_with("max ") && line != "max 0");
            // "max" means that there is no limit.
            let (current, max) = (read(folder.join("pids.current")), read(folder.join("pids.max")));
            if let (Some(current), Some(max)) = (current, max) {
                found.push(PidLimit {
                    path: path.display().to_string(),
                    current,
                    max,
                    refused,
                });
            }
        }
    }
    found
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.trim().parse().ok()
}

fn read<T: FromStr>(file: impl AsRef<Path>) -> Option<T> {
    number(&fs::read_to_string(file).ok()?)
}

#[cfg(test)]
mod tests;
