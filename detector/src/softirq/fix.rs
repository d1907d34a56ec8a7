//! IO: the fixes of `--softirq`. They make softirqs run while the processors are busy. For this, ksoftirqd or
//! the receive threads of an interface become more urgent than all ordinary threads.
//!
//! A fix stays when its agent ends, like the kernel programs. So no stall begins while an agent is replaced.
//! The agent records its changes in a file beside the status socket. A reboot removes the changes and the
//! file. `detector cleanup` undoes the recorded changes and nothing else. An agent with `--softirq leave`
//! does the same.
//!
//! `auto` changes a host without being asked. So it acts only if the experiment has shown the need, if the change
//! can be recorded, and while the kernel throttles real-time threads. Without throttling, a flood of packets could
//! take a whole CPU from pods and kernel workers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::deferral::Deferral;
pub use detector_options::choices::SoftirqMode;

/// Priority of these threads. It is below the threads of the agent and of interrupts, and above all ordinary
/// threads.
const PRIORITY: libc::c_int = 1;

/// Longest name of a thread, in bytes. The kernel cuts longer names.
const COMM: usize = 15;

/// The thread kthreadd, which is the parent of all kernel threads.
const KTHREADD: &str = "/proc/2/task/2";

/// List of the processors that are online.
const ONLINE: &str = "/sys/devices/system/cpu/online";

/// Changes that agents of this host made, and that are not undone yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct AppliedFixes {
    /// Processors whose ksoftirqd was made SCHED_FIFO.
    ksoftirqd: BTreeSet<usize>,
    /// Interfaces whose NAPI was made threaded.
    threaded: BTreeSet<String>,
}

impl AppliedFixes {
    /// Undoes the changes to ksoftirqd. Those that cannot be undone stay in the record.
    fn undo_ksoftirqd(&mut self) -> Result<(), String> {
        if self.ksoftirqd.is_empty() {
            return Ok(());
        }
        let threads = ksoftirqd_threads()?;
        undo_each(&mut self.ksoftirqd, |cpu| match threads.get(cpu) {
            // Any other scheduling was set by someone else since.
            Some(tid) if scheduling(*tid) == Some((libc::SCHED_FIFO, PRIORITY)) => {
                set_policy(*tid, libc::SCHED_OTHER, 0).map_err(|error| format!("ksoftirqd/{cpu}: {error}"))
            }
            Some(_) | None => Ok(()),
        })
    }

    /// The same for threaded NAPI. An interface that is gone needs no change.
    fn undo_threaded(&mut self) -> Result<(), String> {
        undo_each(&mut self.threaded, |name| {
            let switch = Path::new("/sys/class/net").join(name).join("threaded");
            match std::fs::write(&switch, "0") {
                Err(error) if switch.exists() => Err(format!("{}: {error}", switch.display())),
                Ok(()) | Err(_) => Ok(()),
            }
        })
    }
}

/// Removes each change that `undo` accepts. Returns the last error.
fn undo_each<T: Ord>(
    changes: &mut BTreeSet<T>,
    undo: impl Fn(&T) -> Result<(), String>,
) -> Result<(), String> {
    let mut result = Ok(());
    changes.retain(|change| undo(change).map_err(|error| result = Err(error)).is_err());
    result
}

/// Applies one mode, and checks regularly that it is still in place.
#[derive(Debug)]
pub struct SoftirqFix {
    choice: SoftirqMode,
    record: PathBuf,
    changed: AppliedFixes,
    /// Thread ids of ksoftirqd by processor. They are read once.
    ksoftirqd: BTreeMap<usize, i32>,
}

impl SoftirqFix {
    /// Undoes the changes of earlier agents that `choice` does not need. The record of the changes is beside
    /// `status_socket`.
    #[must_use]
    pub fn new(choice: SoftirqMode, status_socket: &Path) -> Self {
        let record = record_path(status_socket);
        let mut fix = Self {
            choice,
            changed: read(&record),
            record,
            ksoftirqd: BTreeMap::new(),
        };
        let undone = fix.update_record(|changed| match choice {
            SoftirqMode::Auto | SoftirqMode::Fifo => changed.undo_threaded(),
            SoftirqMode::Threaded => changed.undo_ksoftirqd(),
            SoftirqMode::Leave => changed.undo_ksoftirqd().and(changed.undo_threaded()),
        });
        if let Err(error) = undone {
            tracing::warn!(error, "cannot undo what an earlier agent changed for softirqs");
        }
        fix
    }

    /// Applies what is missing, and checks the result. `interfaces` are those that lead to members.
    ///
    /// # Errors
    /// Something is not in place. The text says what.
    pub fn apply(&mut self, deferral: &Deferral, interfaces: &BTreeSet<String>) -> Result<(), String> {
        match self.choice {
            SoftirqMode::Auto => self.raise_ksoftirqd_if_safe(deferral),
            SoftirqMode::Leave => Err("not changed (--softirq leave)".to_owned()),
            SoftirqMode::Fifo => self.raise_ksoftirqd(),
            SoftirqMode::Threaded => self.set_threaded_napi(interfaces),
        }
    }

    /// Writes the record if `update` has changed it, even if `update` fails.
    fn update_record(
        &mut self,
        update: impl FnOnce(&mut AppliedFixes) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut changed = self.changed.clone();
        let result = update(&mut changed);
        if changed != self.changed {
            write(&self.record, &changed)?;
            self.changed = changed;
        }
        result
    }

    /// Records a change before it is made. Without the record it is never undone, so only a mode that the operator has
    /// chosen goes on.
    fn record_change(&mut self, add: impl FnOnce(&mut AppliedFixes)) -> Result<(), String> {
        let mut changed = self.changed.clone();
        add(&mut changed);
        if changed == self.changed {
            return Ok(());
        }
        if let Err(error) = write(&self.record, &changed) {
            if self.choice == SoftirqMode::Auto {
                return Err(format!("not changed, because no cleanup could undo it: {error}"));
            }
            tracing::warn!(
                error,
                "cannot record a change for softirqs, so no cleanup will undo it"
            );
        }
        self.changed = changed;
        Ok(())
    }

    fn raise_ksoftirqd_if_safe(&mut self, deferral: &Deferral) -> Result<(), String> {
        let setting =
            |name: &str| std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap_or_default();
        let throttling = check_throttling(&setting("sched_rt_runtime_us"), &setting("sched_rt_period_us"));
        if throttling.is_err() {
            // Throttling may have been switched off since the change.
            self.update_record(AppliedFixes::undo_ksoftirqd)?;
        }
        let allowed = match deferral {
            Deferral::Yes => throttling,
            Deferral::No | Deferral::Unknown(_) => {
                Err(format!("not changed without a test result ({deferral})"))
            }
        };
        match allowed {
            Ok(()) => self.raise_ksoftirqd(),
            // An operator or an earlier agent has done it. A ksoftirqd that outranks the experiment also spoils its result.
            Err(_) if self.ordinary_ksoftirqd().is_ok_and(|threads| threads.is_empty()) => Ok(()),
            Err(why) => Err(why),
        }
    }

    /// The threads ksoftirqd of online processors that have no real-time policy.
    fn ordinary_ksoftirqd(&mut self) -> Result<Vec<(usize, i32)>, String> {
        let online = online_processors();
        if online.is_empty() {
            return Err(format!("{ONLINE} lists no CPU"));
        }
        let is_known = |cpu| {
            self.ksoftirqd
                .get(cpu)
                .is_some_and(|tid| scheduling(*tid).is_some())
        };
        if !online.iter().all(is_known) {
            self.ksoftirqd = ksoftirqd_threads()?;
        }
        let mut ordinary = Vec::new();
        for cpu in online {
            let tid = self.ksoftirqd.get(&cpu);
            let tid = *tid.ok_or_else(|| format!("there is no thread ksoftirqd/{cpu}"))?;
            if !is_realtime(tid) {
                ordinary.push((cpu, tid));
            }
        }
        Ok(ordinary)
    }

    fn raise_ksoftirqd(&mut self) -> Result<(), String> {
        let ordinary = self.ordinary_ksoftirqd()?;
        if ordinary.is_empty() {
            return Ok(());
        }
        self.record_change(|changed| changed.ksoftirqd.extend(ordinary.iter().map(|(cpu, _)| cpu)))?;
        for (cpu, tid) in &ordinary {
            make_realtime(*tid).map_err(|error| format!("ksoftirqd/{cpu}: {error}"))?;
        }
        tracing::info!(
            cpus = ordinary.len(),
            "gave ksoftirqd real-time priority; `detector cleanup` or --softirq leave undoes it"
        );
        Ok(())
    }

    fn set_threaded_napi(&mut self, interfaces: &BTreeSet<String>) -> Result<(), String> {
        let base_interfaces: BTreeSet<String> = interfaces
            .iter()
            .flat_map(|name| lowest_interfaces(name))
            .collect();
        if base_interfaces.is_empty() {
            return Err("no interface leads to members yet".to_owned());
        }
        for name in &base_interfaces {
            let folder = Path::new("/sys/class/net").join(name);
            if is_steered(&folder) {
                return Err(format!(
                    "{name}: receive packet steering would pass its packets to softirqs (queues/rx-*/rps_cpus)"
                ));
            }
            let switch = folder.join("threaded");
            let on = || std::fs::read_to_string(&switch).is_ok_and(|text| text.trim() != "0");
            if !on() {
                self.record_change(|changed| _ = changed.threaded.insert(name.clone()))?;
                std::fs::write(&switch, "1").map_err(|error| format!("{}: {error}", switch.display()))?;
            }
            let prefix: String = format!("napi/{name}-").chars().take(COMM).collect();
            let mut threads = kernel_threads()?;
            threads.retain(|(_, comm)| comm.starts_with(&prefix));
            if threads.is_empty() || !on() {
                return Err(format!("{name}: no NAPI thread is visible"));
            }
            for (tid, comm) in threads {
                if !is_realtime(tid) {
                    make_realtime(tid).map_err(|error| format!("{comm}: {error}"))?;
                }
            }
        }
        Ok(())
    }
}

/// Undoes the changes of all agents of this host. Returns whether there was a record of changes.
///
/// # Errors
/// A change cannot be undone. The record then stays for the next try.
pub fn cleanup(status_socket: &Path) -> Result<bool, String> {
    let record = record_path(status_socket);
    if !record.exists() {
        return Ok(false);
    }
    let mut changed = read(&record);
    changed.undo_ksoftirqd().and(changed.undo_threaded())?;
    std::fs::remove_file(&record).map_err(|error| format!("{}: {error}", record.display()))?;
    Ok(true)
}

/// Checks that real-time threads must leave a part of each period to ordinary ones. The arguments are the texts of the two
/// sysctls (Documentation/scheduler/sched-rt-group.rst).
fn check_throttling(runtime: &str, period: &str) -> Result<(), String> {
    let (runtime, period) = (runtime.trim(), period.trim());
    match (runtime.parse::<u64>(), period.parse::<u64>()) {
        (Ok(runtime), Ok(period)) if runtime < period => Ok(()),
        _ => Err(format!(
            "not changed, because real-time threads are not throttled: kernel.sched_rt_runtime_us is {runtime:?}, and must \
             be between 0 and the period of {period:?}"
        )),
    }
}

fn record_path(status_socket: &Path) -> PathBuf {
    status_socket.with_extension("softirq")
}

/// Reads the record. An unreadable record counts as empty, as a host that has just booted has none.
fn read(record: &Path) -> AppliedFixes {
    let text = std::fs::read(record).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Writes the record. At the first start, its directory does not exist yet.
fn write(record: &Path, changed: &AppliedFixes) -> Result<(), String> {
    let text = serde_json::to_vec(changed).unwrap_or_default();
    let directory = record.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = directory.and_then(|()| std::fs::write(record, text));
    written.map_err(|error| format!("{}: {error}", record.display()))
}

/// Processors that are online, or none if the kernel does not list them.
#[must_use]
pub fn online_processors() -> Vec<usize> {
    parse_list(&std::fs::read_to_string(ONLINE).unwrap_or_default())
}

/// Expands a list like `0-3,7`. It ends at 8,192, as no kernel supports more processors.
fn parse_list(text: &str) -> Vec<usize> {
    const MOST: usize = 8_192;
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse::<usize>().ok()?.min(MOST))
    };
    text.trim().split(',').filter_map(range).flatten().collect()
}

/// The lowest interfaces below this one, such as the members of a bond or the parent of a VLAN. The search
/// stops at a depth of eight, as a stack of interfaces is never higher.
fn lowest_interfaces(name: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut todo = vec![(name.to_owned(), 0)];
    while let Some((name, depth)) = todo.pop() {
        let folder = Path::new("/sys/class/net").join(&name);
        let entries = std::fs::read_dir(&folder).into_iter().flatten().flatten();
        let below: Vec<String> = entries
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix("lower_")?.to_owned()))
            .collect();
        if below.is_empty() || depth >= 8 {
            found.insert(name);
        } else {
            todo.extend(below.into_iter().map(|name| (name, depth + 1)));
        }
    }
    found
}

/// Whether other processors' softirqs handle the packets of an interface
/// (Documentation/networking/scaling.rst). `folder` is the interface's directory in sysfs.
fn is_steered(folder: &Path) -> bool {
    let queues = std::fs::read_dir(folder.join("queues")).into_iter().flatten();
    let mut masks = queues.flatten().filter_map(|queue| {
        // Transmit queues have no such file.
        std::fs::read_to_string(queue.path().join("rps_cpus")).ok()
    });
    masks.any(|mask| mask.trim().contains(|digit| digit != '0' && digit != ','))
}

/// Ids and names of all kernel threads.
fn kernel_threads() -> Result<Vec<(i32, String)>, String> {
    let name = |thread: &str| {
        Some(
            std::fs::read_to_string(format!("{thread}/comm"))
                .ok()?
                .trim_end()
                .to_owned(),
        )
    };
    if name(KTHREADD).as_deref() != Some("kthreadd") {
        return Err(
            "kernel threads are not visible; this needs the host's PID namespace (hostPID)".to_owned(),
        );
    }
    let children = std::fs::read_to_string(format!("{KTHREADD}/children")).map_err(|error| {
        format!("{KTHREADD}/children: {error}; this needs a kernel with CONFIG_PROC_CHILDREN")
    })?;
    let named = |tid: &str| Some((tid.parse().ok()?, name(&format!("/proc/{tid}"))?));
    Ok(children.split_ascii_whitespace().filter_map(named).collect())
}

/// Thread ids of ksoftirqd by processor.
fn ksoftirqd_threads() -> Result<BTreeMap<usize, i32>, String> {
    let by_cpu = |(tid, name): (i32, String)| Some((name.strip_prefix("ksoftirqd/")?.parse().ok()?, tid));
    Ok(kernel_threads()?.into_iter().filter_map(by_cpu).collect())
}

/// Policy and real-time priority of a thread. None if it does not exist.
fn scheduling(tid: i32) -> Option<(libc::c_int, libc::c_int)> {
    let mut parameter = libc::sched_param { sched_priority: 0 };
    // SAFETY: the call takes a number, and accesses no memory of this process.
    let policy = unsafe { libc::sched_getscheduler(tid) };
    // SAFETY: the kernel only writes the parameter, which lives until the call ends.
    let done = unsafe { libc::sched_getparam(tid, &raw mut parameter) };
    (policy >= 0 && done == 0).then_some((policy & !libc::SCHED_RESET_ON_FORK, parameter.sched_priority))
}

/// Whether a thread runs before all ordinary ones.
fn is_realtime(tid: i32) -> bool {
    matches!(
        scheduling(tid),
        Some((libc::SCHED_FIFO | libc::SCHED_RR | libc::SCHED_DEADLINE, _))
    )
}

/// Makes a thread of the kernel SCHED_FIFO.
///
/// # Errors
/// The kernel refuses it: CAP_SYS_NICE is missing, or the thread does not exist.
fn make_realtime(tid: i32) -> io::Result<()> {
    set_policy(tid, libc::SCHED_FIFO, PRIORITY)?;
    if is_realtime(tid) {
        Ok(())
    } else {
        Err(io::Error::other("it did not become SCHED_FIFO"))
    }
}

fn set_policy(tid: i32, policy: libc::c_int, sched_priority: libc::c_int) -> io::Result<()> {
    let parameter = libc::sched_param { sched_priority };
    // SAFETY: the kernel only reads the parameter, which lives until the call ends.
    match unsafe { libc::sched_setscheduler(tid, policy, &raw const parameter) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        AppliedFixes, Deferral, SoftirqFix, SoftirqMode, check_throttling, cleanup, is_steered, parse_list,
        read, record_path, undo_each, write,
    };

    #[test]
    fn list_of_processors_is_parsed() {
        assert_eq!(parse_list("0-3,7\n"), [0, 1, 2, 3, 7]);
        assert_eq!(parse_list("0\n"), [0]);
        assert!(parse_list("").is_empty() && parse_list("x-y,3-").is_empty());
        assert!(parse_list("0-4000000000").len() < 10_000);
    }

    #[test]
    fn steering_is_found_in_any_receive_queue() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!is_steered(folder.path()));
        for (queue, mask, steered) in [
            ("tx-0", None, false),
            ("rx-0", Some("00000000,00000000\n"), false),
            ("rx-1", Some("00000000,00000008\n"), true),
        ] {
            let queue = folder.path().join("queues").join(queue);
            std::fs::create_dir_all(&queue).unwrap();
            if let Some(mask) = mask {
                std::fs::write(queue.join("rps_cpus"), mask).unwrap();
            }
            assert_eq!(is_steered(folder.path()), steered);
        }
    }

    #[test]
    fn changes_of_another_mode_are_undone() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("agent.sock");
        let changed = AppliedFixes {
            ksoftirqd: [100_000].into(),
            threaded: ["no-such-interface".to_owned()].into(),
        };
        for mode in [SoftirqMode::Fifo, SoftirqMode::Auto] {
            write(&record_path(&socket), &changed).unwrap();
            let fix = SoftirqFix::new(mode, &socket);
            assert_eq!(fix.changed.ksoftirqd, changed.ksoftirqd);
            assert_eq!(read(&record_path(&socket)), fix.changed);
            assert!(fix.changed.threaded.is_empty());
        }
    }

    #[test]
    fn record_is_written_before_the_socket_has_a_directory_and_cleanup_removes_it() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("run/agent.sock");
        let mut fix = SoftirqFix::new(SoftirqMode::Auto, &socket);
        fix.record_change(|changed| _ = changed.threaded.insert("no-such-interface".to_owned()))
            .unwrap();
        // Agents of other versions read this text.
        let text = std::fs::read_to_string(folder.path().join("run/agent.softirq")).unwrap();
        assert_eq!(text, r#"{"ksoftirqd":[],"threaded":["no-such-interface"]}"#);
        assert_eq!((cleanup(&socket), cleanup(&socket)), (Ok(true), Ok(false)));
    }

    #[test]
    fn only_a_chosen_mode_goes_on_without_a_record() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let record = |mode| {
            let mut fix = SoftirqFix::new(mode, &file.path().join("agent.sock"));
            fix.record_change(|changed| _ = changed.ksoftirqd.insert(0))
        };
        assert!(record(SoftirqMode::Auto).unwrap_err().contains("agent.softirq"));
        assert_eq!(record(SoftirqMode::Fifo), Ok(()));
    }

    #[test]
    fn change_that_cannot_be_undone_is_kept() {
        let mut changes = [1, 2, 3].into();
        let result = undo_each(&mut changes, |cpu| {
            if *cpu == 2 {
                Err("refused".to_owned())
            } else {
                Ok(())
            }
        });
        assert_eq!((result, changes), (Err("refused".to_owned()), [2].into()));
    }

    #[test]
    fn throttling_must_leave_time_to_ordinary_threads() {
        assert_eq!(check_throttling("950000\n", "1000000\n"), Ok(()));
        for runtime in ["-1", "1000000", ""] {
            let error = check_throttling(runtime, "1000000\n").unwrap_err();
            assert!(
                error.contains(&format!("sched_rt_runtime_us is {runtime:?}")),
                "{error}"
            );
        }
    }

    #[test]
    fn mode_auto_changes_nothing_without_a_test_result() {
        let folder = tempfile::tempdir().unwrap();
        let mut fix = SoftirqFix::new(SoftirqMode::Auto, &folder.path().join("agent.sock"));
        let ordinary = fix.ordinary_ksoftirqd();
        let result = fix.apply(&Deferral::Unknown("no raw socket".to_owned()), &[].into());
        assert_eq!(fix.ordinary_ksoftirqd(), ordinary);
        assert!(!folder.path().join("agent.softirq").exists());
        // This machine's ksoftirqd may have real-time priority already.
        let is_fixed = ordinary.is_ok_and(|threads| threads.is_empty());
        assert_eq!(result.is_err_and(|why| why.contains("no raw socket")), !is_fixed);
    }

    #[test]
    fn mode_leave_changes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let mut fix = SoftirqFix::new(SoftirqMode::Leave, &folder.path().join("agent.sock"));
        assert!(fix.apply(&Deferral::Yes, &["lo".to_owned()].into()).is_err());
        assert!(!folder.path().join("agent.softirq").exists());
    }
}
