//! Checks whether the services that pods need still run: a container runtime and a network agent. This file
//! does no IO.
//!
//! The agent does not know which of them a host has. So it expects only those that it has seen. One running
//! service of each kind is enough, as a host may move from one to another. Network agents can also work together, as those of
//! AWS and Cilium do, so each one that has run for long is expected by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::rules::{HostProblem, Problem};
use detector_core::time::Instant;

/// Longest name of a process, in bytes (`TASK_COMM_LEN`).
const MAX_NAME: usize = 15;

/// A network agent that is gone for this time was replaced by one with an unknown name.
const REPLACED: Duration = Duration::from_mins(20);

/// A network agent that has run for this time is expected, whatever else runs.
const ESTABLISHED: Duration = Duration::from_mins(10);

/// Interval of the search for new services, for each thread of the host. A search reads a file of each process, which
/// takes about 20 µs.
const SEARCH_INTERVAL_PER_THREAD: Duration = Duration::from_millis(2);
const MIN_SEARCH_INTERVAL: Duration = Duration::from_secs(10);
const MAX_SEARCH_INTERVAL: Duration = Duration::from_mins(1);

/// Whether the name is that of a group of processes, and not of one process. It is the path of a cgroup, or the
/// name of a systemd unit, as systemd creates a group for each unit.
#[must_use]
pub fn is_group(name: &str) -> bool {
    let kinds = [".service", ".scope", ".slice"];
    name.starts_with('/') || kinds.iter().any(|kind| name.ends_with(kind))
}

/// Process ids by the name of the process.
pub type Running = BTreeMap<String, BTreeSet<u32>>;

#[derive(Debug)]
struct ServiceKind {
    problem: Problem,
    about: &'static str,
    names: BTreeSet<String>,
    /// Processes of the last check that found any.
    processes: Running,
    /// How the last process ended.
    end: Option<String>,
    /// Time since which no check has found a process.
    missing_since: Option<Instant>,
    /// Whether it is one network agent that no other can replace.
    is_established: bool,
}

impl ServiceKind {
    fn new(problem: Problem, about: &'static str, names: &[String]) -> Self {
        Self {
            problem,
            about,
            names: names.iter().map(|name| cut_name(name)).collect(),
            processes: Running::new(),
            end: None,
            missing_since: None,
            is_established: false,
        }
    }

    fn network(names: &[String]) -> Self {
        Self::new(Problem::NetworkAgentNotRunning, "network agent", names)
    }
}

/// The container runtimes and network agents of this host.
#[derive(Debug)]
pub struct Services {
    /// The runtimes, the network agents, and then each established network agent.
    kinds: Vec<ServiceKind>,
    /// The network agents that may become established, each with the time since which it runs.
    candidates: BTreeMap<String, Option<Instant>>,
    /// Processes that have started to end, and still exist.
    ending: BTreeSet<u32>,
    searched_at: Option<Instant>,
}

impl Services {
    /// Takes the names of processes or of their groups ([`is_group`]).
    #[must_use]
    pub fn new(runtimes: &[String], network_agents: &[String]) -> Self {
        Self {
            kinds: vec![
                ServiceKind::new(Problem::ContainerRuntimeNotRunning, "container runtime", runtimes),
                ServiceKind::network(network_agents),
            ],
            candidates: BTreeMap::new(),
            ending: BTreeSet::new(),
            searched_at: None,
        }
    }

    /// Expects each of these network agents by itself once it has run for [`ESTABLISHED`].
    #[must_use]
    pub fn expecting_each(mut self, network_agents: &[String]) -> Self {
        self.candidates = network_agents.iter().map(|name| (cut_name(name), None)).collect();
        self
    }

    /// Returns the names to search for, and whether such a process may run in a pod. A container runtime in a
    /// pod serves only that pod.
    #[must_use]
    pub fn names(&self) -> BTreeMap<String, bool> {
        let of = |kind: &ServiceKind| {
            let in_pods = kind.problem == Problem::NetworkAgentNotRunning;
            let names = kind.names.clone().into_iter();
            names.map(move |name| (name, in_pods)).collect::<Vec<_>>()
        };
        self.kinds.iter().flat_map(of).collect()
    }

    /// Returns the processes of the container runtimes, as the last check found them.
    #[must_use]
    pub fn runtime_processes(&self) -> BTreeSet<u32> {
        let kinds = self.kinds.iter();
        let runtimes = kinds.filter(|kind| kind.problem == Problem::ContainerRuntimeNotRunning);
        let by_name = runtimes.flat_map(|kind| kind.processes.values());
        by_name.flatten().copied().collect()
    }

    /// Returns the processes of all services, as the last search found them.
    #[must_use]
    pub fn processes(&self) -> BTreeSet<u32> {
        let by_name = self.kinds.iter().flat_map(|kind| kind.processes.values());
        by_name.flatten().copied().collect()
    }

    /// Whether a host with so many threads must be searched, even if all of [`Self::processes`] still exist.
    #[must_use]
    pub fn needs_search(&self, threads: u64, now: Instant) -> bool {
        let interval = SEARCH_INTERVAL_PER_THREAD * u32::try_from(threads).unwrap_or(u32::MAX);
        let interval = interval.clamp(MIN_SEARCH_INTERVAL, MAX_SEARCH_INTERVAL);
        self.kinds.iter().any(|kind| kind.end.is_some())
            || self.searched_at.is_none_or(|at| now.since(at) >= interval)
    }

    /// Handles the result of a check: these processes run now.
    pub fn handle_running(&mut self, running: &Running, now: Instant) {
        self.searched_at = Some(now);
        let all: BTreeSet<u32> = running.values().flatten().copied().collect();
        self.ending.retain(|process| all.contains(process));
        let established = self.candidates.extract_if(.., |name, since| {
            *since = running.contains_key(name).then(|| since.unwrap_or(now));
            since.is_some_and(|since| now.since(since) >= ESTABLISHED)
        });
        self.kinds.extend(established.map(|(name, _)| ServiceKind {
            is_established: true,
            ..ServiceKind::network(&[name])
        }));
        for kind in &mut self.kinds {
            let found = running.iter().filter(|(name, _)| kind.names.contains(*name));
            let living = |processes: &BTreeSet<u32>| processes.difference(&self.ending).copied().collect();
            let found = found.map(|(name, processes)| (name.clone(), living(processes)));
            let found: Running = found
                .filter(|(_, processes): &(_, BTreeSet<u32>)| !processes.is_empty())
                .collect();
            if !found.is_empty() {
                (kind.end, kind.missing_since) = (None, None);
                kind.processes = found;
                continue;
            }
            let missing_since = *kind.missing_since.get_or_insert(now);
            if kind.problem == Problem::NetworkAgentNotRunning && now.since(missing_since) >= REPLACED {
                kind.processes.clear();
                kind.end = None;
            } else if !kind.processes.is_empty() {
                kind.end.get_or_insert_with(|| "has ended".to_owned());
            }
        }
    }

    /// Handles the end of a process. Returns whether the process belongs to these services. Only processes of
    /// the last check count, as any pod can give its processes any name.
    pub fn handle_exit(&mut self, process: u32, how: &str) -> bool {
        let mut is_known = false;
        for kind in &mut self.kinds {
            let is_of_kind = kind
                .processes
                .values()
                .any(|processes| processes.contains(&process));
            is_known |= is_of_kind;
            if kind.end.is_some() || !is_of_kind {
                continue;
            }
            self.ending.insert(process);
            let mut left = kind.processes.values().flatten();
            if left.all(|process| self.ending.contains(process)) {
                kind.end = Some(format!("has ended ({how})"));
            }
        }
        is_known
    }

    /// Returns the current problems.
    #[must_use]
    pub fn problems(&self) -> Vec<HostProblem> {
        let gone = self.kinds.iter().filter_map(|kind| {
            let how = kind.end.as_ref()?;
            let names: Vec<&str> = kind.processes.keys().map(String::as_str).collect();
            let (names, about) = (names.join(", "), kind.about);
            let rest = (!kind.is_established).then(|| format!(", and no other {about} runs"));
            Some(HostProblem {
                problem: kind.problem,
                about: about.to_owned(),
                note: format!("{names} {how}{}", rest.unwrap_or_default()),
            })
        });
        let mut gone: Vec<HostProblem> = gone.collect();
        gone.dedup_by_key(|found| found.problem);
        gone
    }
}

/// Cuts a name like the kernel does. Names of groups stay whole.
fn cut_name(name: &str) -> String {
    let length = if is_group(name) { usize::MAX } else { MAX_NAME };
    name.chars().take(length).collect()
}

#[cfg(test)]
mod tests {
    use super::{ESTABLISHED, REPLACED, Running, Services};
    use detector_core::time::Instant;

    const START: Instant = Instant(1_000_000_000);

    fn services() -> Services {
        let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        Services::new(
            &names(&["containerd", "crio"]),
            &names(&["a-very-long-name-of-it"]),
        )
    }

    fn running(processes: &[(&str, u32)]) -> Running {
        let mut running = Running::new();
        for (name, process) in processes {
            running.entry((*name).to_owned()).or_default().insert(*process);
        }
        running
    }

    fn notes(services: &Services) -> Vec<String> {
        services.problems().into_iter().map(|found| found.note).collect()
    }

    #[test]
    fn only_a_service_that_ran_is_missed() {
        let mut services = services();
        assert!(services.names().contains_key("a-very-long-nam"));
        for group in ["containerd.service", "/podruntime/runtime"] {
            let groups = Services::new(&[group.to_owned()], &[]);
            assert!(groups.names().contains_key(group));
        }
        services.handle_running(&running(&[]), START);
        assert_eq!(notes(&services), [""; 0]);
        services.handle_running(&running(&[("containerd", 7), ("a-very-long-nam", 8)]), START);
        services.handle_running(&running(&[("a-very-long-nam", 8)]), START);
        assert_eq!(
            notes(&services),
            ["containerd has ended, and no other container runtime runs"]
        );
        // Another runtime is enough, and so is the same one after a restart.
        for another in ["crio", "containerd"] {
            services.handle_running(&running(&[(another, 9), ("a-very-long-nam", 8)]), START);
            assert_eq!(notes(&services), [""; 0]);
        }
    }

    #[test]
    fn exit_counts_at_once_only_for_known_processes() {
        let mut services = services();
        let both = running(&[("containerd", 7), ("containerd", 70)]);
        services.handle_running(&both, START);
        assert!(!services.handle_exit(666, "signal 9"));
        assert!(services.handle_exit(7, "signal 9"));
        assert_eq!(notes(&services), [""; 0], "another one still runs");
        services.handle_exit(70, "exit code 1");
        let told = ["containerd has ended (exit code 1), and no other container runtime runs"];
        assert_eq!(notes(&services), told);
        // The process needs some time to end.
        services.handle_running(&both, START);
        assert_eq!(notes(&services), told);
        services.handle_running(&running(&[("containerd", 71)]), START);
        assert_eq!(notes(&services), [""; 0]);
    }

    #[test]
    fn missing_network_agent_is_forgotten_but_not_a_runtime() {
        let mut services = services();
        services.handle_running(&running(&[("containerd", 7), ("a-very-long-nam", 8)]), START);
        services.handle_running(&running(&[]), START);
        assert_eq!(notes(&services).len(), 2);
        services.handle_running(&running(&[]), START + REPLACED);
        let told = ["containerd has ended, and no other container runtime runs"];
        assert_eq!(notes(&services), told);
        services.handle_running(&running(&[("a-very-long-nam", 9)]), START + REPLACED);
        services.handle_running(&running(&[]), START + REPLACED);
        assert_eq!(notes(&services).len(), 2, "it came back and ended again");
    }

    #[test]
    fn network_agent_that_has_run_for_long_is_not_hidden_by_another() {
        let names = ["aws", "cilium", "brief"].map(str::to_owned);
        let mut services = Services::new(&[], &names).expecting_each(&names);
        services.handle_running(&running(&[("aws", 7), ("cilium", 8), ("brief", 9)]), START);
        services.handle_running(&running(&[("aws", 7), ("cilium", 8)]), START + ESTABLISHED / 2);
        let later = START + ESTABLISHED;
        services.handle_running(&running(&[("aws", 7), ("cilium", 8), ("brief", 9)]), later);
        services.handle_running(&running(&[("aws", 7), ("cilium", 8)]), later);
        assert_eq!(notes(&services), [""; 0]);
        services.handle_exit(8, "signal 9");
        assert_eq!(notes(&services), ["cilium has ended (signal 9)"]);
        services.handle_running(&running(&[]), later);
        assert_eq!(notes(&services).len(), 1);
        services.handle_running(&running(&[("aws", 7)]), later + REPLACED);
        assert_eq!(notes(&services), [""; 0], "it was removed");
    }

    #[test]
    fn large_host_is_searched_less_often_unless_a_service_is_missing() {
        let second = |seconds: u64| Instant(seconds * 1_000_000_000);
        let mut services = Services::new(&["crio".to_owned()], &["flanneld".to_owned()]);
        assert!(services.needs_search(30_000, second(0)));
        let found = [("crio", 7), ("flanneld", 8)].map(|(name, id)| (name.to_owned(), [id].into()));
        services.handle_running(&found.into(), second(0));
        assert_eq!(services.processes(), [7, 8].into());
        for (threads, due) in [(0, 10), (5_000, 10), (15_000, 30), (u64::MAX, 60)] {
            let needs = [due - 1, due].map(|seconds| services.needs_search(threads, second(seconds)));
            assert_eq!(needs, [false, true], "{threads}");
        }
        services.handle_exit(8, "signal 9");
        assert!(services.needs_search(30_000, second(1)));
    }
}
