//! IO: raises the CPU weight of our own pods, for hosts that refuse real-time priority.
//!
//! A nice value counts only within a cgroup, so these pods would get the share of their small CPU requests. The weight reserves
//! nothing, and ends with the pod. Stewards cannot write to cgroups, so the agent raises theirs too.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use super::processes::{PODS, groups, running};

/// The file of the weight in cgroup version 1 and 2, with four times its default.
const V1: (&str, u64) = ("cpu.shares", 4_096);
const V2: (&str, u64) = ("cpu.weight", 400);

/// Raises the weight of this pod, and of a steward's pod on this host.
///
/// # Errors
/// This process runs in no pod, or cannot write to the host's cgroups.
pub fn raise() -> io::Result<()> {
    let own = Path::new("/proc/self");
    raise_pod(groups(), &fs::read_to_string(own.join("cgroup"))?)?;
    let name = fs::read_to_string(own.join("comm"))?.trim_end().to_owned();
    let network = fs::read_link(own.join("ns/net"))?;
    for process in running(&BTreeMap::from([(name, true)]))?.into_values().flatten() {
        let process = Path::new("/proc").join(process.to_string());
        // Any pod can take our name, but only a trusted one has the host's network.
        if fs::read_link(process.join("ns/net")).is_ok_and(|other| other == network) {
            let within = fs::read_to_string(process.join("cgroup"));
            // It may have ended, or be a command that an operator runs on the host.
            let _is_no_pod = within.and_then(|within| raise_pod(groups(), &within));
        }
    }
    Ok(())
}

/// Raises the weight of the pod around a process, unless it is higher. `within` is the `cgroup` file of that process.
fn raise_pod(mount: &Path, within: &str) -> io::Result<()> {
    let group_of = |controller: &str| {
        let mut lines = within
            .lines()
            .filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, group) = lines.find(|(names, _)| names.split(',').any(|name| name == controller))?;
        Some(group.trim_start_matches('/'))
    };
    let (root, group, (file, weight)) = match group_of("cpu") {
        Some(group) => (mount.join("cpu"), group, V1),
        None => (mount.to_owned(), group_of("").unwrap_or_default(), V2),
    };
    // The kubelet names it `podUID`, or `kubepods-burstable-podUID.slice` under systemd.
    let is_pod = |group: &&Path| {
        let name = group.file_name().unwrap_or_default().to_string_lossy();
        name.split('-').any(|part| part.starts_with("pod"))
    };
    let pod = Path::new(group).ancestors().find(is_pod);
    let pod = pod.filter(|_| group.contains(PODS));
    let pod = pod.ok_or_else(|| io::Error::other("the cgroup of this pod is not visible"))?;
    let file = root.join(pod).join(file);
    if fs::read_to_string(&file)?
        .trim()
        .parse()
        .is_ok_and(|old: u64| old >= weight)
    {
        return Ok(());
    }
    fs::write(file, weight.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The weight of each group around a process afterwards, from the outside in. All begin with `old`.
    fn raised(lines: &str, root: &str, group: &str, file: &str, old: u64) -> io::Result<Vec<u64>> {
        let mount = tempfile::tempdir()?;
        let root = mount.path().join(root);
        fs::create_dir_all(root.join(group))?;
        let files = Vec::from_iter(Path::new(group).ancestors().map(|one| root.join(one).join(file)));
        files
            .iter()
            .try_for_each(|file| fs::write(file, format!("{old}\n")))?;
        raise_pod(mount.path(), &lines.replace("GROUP", group))?;
        let read = |file| fs::read_to_string(file)?.trim().parse().map_err(io::Error::other);
        files.iter().rev().map(read).collect()
    }

    #[test]
    fn only_the_group_of_the_pod_gets_more_weight() {
        let v2 = |group, old| raised("0::/GROUP\n", "", group, "cpu.weight", old).ok();
        assert_eq!(
            v2("kubepods/burstable/pod1-2/abc", 1),
            Some(vec![1, 1, 1, 400, 1])
        );
        let crun = "kubepods.slice/kubepods-pod1_2.slice/crio-abc.scope/container";
        assert_eq!(v2(crun, 1), Some(vec![1, 1, 400, 1, 1]));
        assert_eq!(v2("kubepods/pod1/abc", 900), Some(vec![900; 4]));
        for outside in ["podruntime/kubelet", "kubepods/burstable", ""] {
            assert_eq!(v2(outside, 1), None, "{outside}");
        }
        let lines = "3:cpuset:/\n2:cpu,cpuacct:/GROUP\n0::/\n";
        let v1 = raised(lines, "cpu", "kubepods/pod1/abc", "cpu.shares", 20).ok();
        assert_eq!(v1, Some(vec![20, 20, 4_096, 20]));
    }
}
