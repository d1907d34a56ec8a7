use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::process::Command;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::{around, folder_of, has_name, has_one_ended, is_runnable, limited, room, running, thread_in};
use crate::host::pids::PidLimit;

#[test]
fn this_process_is_found_by_its_name() {
    let own = fs::read_to_string("/proc/self/comm").unwrap().trim().to_owned();
    let names = BTreeMap::from([(own.clone(), true), ("no process has this".to_owned(), true)]);
    let found = running(&names).unwrap();
    assert!(found.keys().eq([&own]) && found.values().flatten().any(|one| *one == std::process::id()));
    let room = room(std::process::id(), 0, &BTreeSet::new());
    assert!(room.threads > 0 && room.threads < room.max && room.groups.is_some());
    assert!(room.memory_left > 0 && room.memory_left < room.memory, "{room:?}");
    assert_eq!(super::room(u32::MAX, 0, &BTreeSet::new()).groups, None);
}

#[test]
fn busy_stopped_and_ended_processes_are_told_apart() {
    let (folder, name) = (
        tempfile::tempdir().unwrap(),
        format!("busy-{}", std::process::id()),
    );
    let program = folder.path().join(&name);
    symlink("/bin/sh", &program).unwrap();
    let script = "kill -STOP $$; while :; do :; done";
    let mut child = Command::new(program).args(["-c", script]).spawn().unwrap();
    let (process, processes) = (Pid::from_child(&child), BTreeSet::from([1, child.id()]));
    let mut seen = Vec::new();
    let mut look = || seen.push((is_runnable(&[&name]), has_one_ended(&processes)));
    waitpid(Some(process), WaitOptions::UNTRACED).unwrap();
    look();
    kill_process(process, Signal::CONT).unwrap();
    look();
    child.kill().unwrap();
    child.wait().unwrap();
    look();
    assert_eq!(seen, [(false, false), (true, false), (false, true)]);
}

#[test]
fn process_is_found_by_its_name_or_its_group() {
    for (within, wanted, expected) in [
        ("0::/system.slice/containerd.service", "containerd", true),
        ("0::/system.slice/containerd.service", "containerd.service", true),
        ("0::/system.slice/containerd.service", "system.slice", true),
        (
            "0::/system.slice/containerd.service",
            "/system.slice/containerd.service",
            true,
        ),
        ("0::/system.slice/containerd.service", "container", false),
        ("0::/system.slice/containerd.service", "/system", false),
        ("4:pids:/podruntime/runtime\n0::/\n", "/podruntime/runtime", true),
        ("0::/../../podruntime/runtime", "/podruntime/runtime", true),
        // Talos and Bottlerocket have two runtimes with the same name.
        ("0::/podruntime/runtime", "containerd", true),
        ("0::/system/runtime", "containerd", false),
        ("0::/../../system/runtime", "containerd", false),
        ("0::/runtime.slice/containerd.service", "containerd", true),
        ("0::/system.slice/host-containerd.service", "containerd", false),
        // An explicit name counts.
        ("0::/system/runtime", "/system/runtime", true),
    ] {
        assert_eq!(
            has_name("containerd", within, wanted),
            expected,
            "{wanted} in {within}"
        );
    }
}

#[test]
fn waiting_thread_is_found_with_any_name() {
    let who = |stat| thread_in('D', stat).map(|who| who.to_string());
    assert_eq!(who("71 (nfs) S) D 1 71 0").as_deref(), Some("nfs) S (71)"));
    assert_eq!(who("72 (D) S 1 72 0"), None);
    assert_eq!(who("nonsense"), None);
}

#[test]
fn groups_around_services_are_found_or_the_root_group() {
    let mount = tempfile::tempdir().unwrap();
    for group in ["system/kubelet", "pods/agent", "system-a"] {
        fs::create_dir_all(mount.path().join(group)).unwrap();
    }
    let found = |own: &str, services: &[&str]| {
        let services: Vec<_> = services.iter().map(|&service| service.to_owned()).collect();
        let found = around(mount.path(), own, &services);
        let path = |group: &std::path::PathBuf| {
            let path = group.strip_prefix(mount.path()).unwrap();
            path.display().to_string()
        };
        found.iter().map(path).collect::<Vec<_>>()
    };
    let own = "4:pids:/x\n0::/pods/agent\n";
    assert_eq!(found(own, &["0::/system/kubelet\n"]), ["pods/agent", "system"]);
    assert_eq!(
        found("0::/system/kubelet\n", &["0::/system/kubelet\n"]),
        ["system"]
    );
    assert_eq!(
        found("0::/system-a\n", &["0::/system/kubelet\n"]),
        ["system", "system-a"]
    );
    // No service yet, one outside of the visible groups, one in the root group, and one that is gone.
    assert_eq!(found(own, &[]), [""]);
    assert_eq!(found(own, &["0::/../system/kubelet\n"]), [""]);
    assert_eq!(found(own, &["0::/\n"]), [""]);
    assert_eq!(found(own, &["0::/system/gone\n"]), [""]);
}

#[test]
fn limits_are_read_from_groups_of_both_versions() {
    let mount = tempfile::tempdir().unwrap();
    for (group, current, max) in [
        ("kube/pod/one", "5", "max"),
        ("kube/pod", "6", "8"),
        ("kube", "70", "1000"),
        ("pids/old", "3", "4"),
    ] {
        let folder = mount.path().join(group);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("pids.current"), format!("{current}\n")).unwrap();
        fs::write(folder.join("pids.max"), format!("{max}\n")).unwrap();
    }
    let group = |path: &str, current, max, refused| PidLimit {
        path: path.to_owned(),
        current,
        max,
        refused,
    };
    fs::write(mount.path().join("kube/pod/one/pids.events"), "max 2\n").unwrap();
    fs::write(mount.path().join("pids/old/pids.events"), "max 0\n").unwrap();
    let found = limited(mount.path(), "0::/kube/pod/one\n");
    assert_eq!(
        found,
        [group("/kube/pod", 6, 8, true), group("/kube", 70, 1_000, true)]
    );
    let inode = fs::metadata(mount.path().join("kube/pod")).unwrap().ino();
    let folder = folder_of(mount.path(), inode, 0).unwrap();
    assert_eq!(folder, mount.path().join("kube/pod"));
    assert_eq!(folder_of(mount.path(), u64::MAX, 0), None);
    let outside = limited(mount.path(), "0::/../../kube/pod/one\n");
    assert_eq!(outside.len(), 2, "the agent has a cgroup namespace of its own");
    let found = limited(mount.path(), "9:memory:/x\n8:pids,rdma:/old\nnothing\n");
    assert_eq!(found, [group("/old", 3, 4, false)]);
}

#[test]
fn group_of_a_living_process_needs_no_search() {
    let mount = tempfile::tempdir().unwrap();
    let too_deep = ["a"; 20].join("/");
    for (path, within) in [(&*too_deep, &*too_deep), ("b", "a"), ("c", "gone")] {
        let folder = mount.path().join(path);
        fs::create_dir_all(&folder).unwrap();
        let inode = fs::metadata(&folder).unwrap().ino();
        assert_eq!(
            super::find_group(mount.path(), inode, &format!("0::/{within}\n")),
            Some(folder)
        );
    }
}
