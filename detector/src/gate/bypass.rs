//! Finds ways past a shut gate: around the kernel's network stack, by a source port, through the links of a container, or
//! by the end of the gate itself.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use detector_common::gate::CONTROL_PORTS;
use detector_core::gate::Obstacle;
use rustix::fs::{major, minor};

use crate::datapath::HookFault;

/// File systems that use RDMA where they find it, without a sign in their mount options.
const RDMA_FILE_SYSTEMS: [&str; 3] = ["beegfs", "lustre", "gpfs"];

/// Transports of DRBD, Lustre and RNBD that bypass the network stack. Installers load them in advance, so only their use counts.
const RDMA_MODULES: [&str; 4] = ["drbd_transport_rdma", "ko2iblnd", "kkfilnd", "rnbd_client"];

/// The test labs, whose hosts are containers with a single link, create this file below the root of their first process.
const CONTAINER_CONSENT: &str = "1/root/run/unsafe-gate-in-container";

/// Whether [`find`] or [`find_private_pins`] may need this line of `mountinfo`.
pub(super) fn matters(mount: &str) -> bool {
    mount.contains(" - bpf ") || uses_rdma(mount, true)
}

fn uses_rdma(mount: &str, has_card: bool) -> bool {
    let (_, file_system) = mount.split_once(" - ").unwrap_or_default();
    let mut words = file_system.split([' ', ',']);
    let kind = words.next().unwrap_or_default();
    let has_option = words.any(|option| ["proto=rdma", "proto=rdma6", "rdma"].contains(&option));
    (has_option && kind != "cgroup") || (has_card && RDMA_FILE_SYSTEMS.contains(&kind))
}

/// The first such device in use. `classes` is `/sys/class`, and `mounts` the host's `mountinfo`.
pub(super) fn find(classes: &Path, mounts: &str) -> Option<HookFault> {
    let devices = |class: &str| {
        let entries = fs::read_dir(classes.join(class)).into_iter().flatten();
        entries.filter_map(|entry| Some(entry.ok()?.path()))
    };
    let text = |path: PathBuf| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let nvme = |transport| devices("nvme").find(|device| text(device.join("transport")) == transport);
    // The path of a session is …/hostN/sessionM/iscsi_session/sessionM.
    let is_offloaded = |session: &PathBuf| {
        let path = fs::canonicalize(session).unwrap_or_default();
        let host = path
            .ancestors()
            .nth(3)
            .and_then(Path::file_name)
            .unwrap_or_default();
        text(classes.join("scsi_host").join(host).join("proc_name")) != "iscsi_tcp"
    };
    let has_functions = |card: &PathBuf| !["", "0"].contains(&&*text(card.join("device/sriov_numvfs")));
    let has_rdma_card = devices("infiniband").next().is_some();
    let rdma_mount = mounts.lines().find(|line| uses_rdma(line, has_rdma_card));
    let rdma_module = RDMA_MODULES
        .into_iter()
        .map(|name| classes.with_file_name("module").join(name))
        .find(|module| module.exists() && text(module.join("refcnt")) != "0");
    let found = [
        (Obstacle::StorageAdapter, devices("fc_remote_ports").next()),
        (Obstacle::StorageAdapter, nvme("fc")),
        (
            Obstacle::StorageAdapter,
            devices("iscsi_session").find(is_offloaded),
        ),
        (Obstacle::Rdma, nvme("rdma")),
        (Obstacle::Rdma, devices("srp_remote_ports").next()),
        (
            Obstacle::Rdma,
            rdma_mount
                .and_then(|line| line.split(' ').nth(4))
                .map(PathBuf::from),
        ),
        (Obstacle::Rdma, rdma_module),
        (Obstacle::SrIov, devices("net").find(has_functions)),
    ];
    found
        .into_iter()
        .find_map(|(obstacle, path)| Some((obstacle, path?.display().to_string())))
}

/// A port that passes, and that the kernel may choose for any connection. `settings` is `/proc/sys/net/ipv4`, which also
/// rules IPv6.
pub(super) fn find_port(settings: &Path) -> Option<HookFault> {
    let text = |name| fs::read_to_string(settings.join(name)).unwrap_or_default();
    let (local, reserved) = (text("ip_local_port_range"), text("ip_local_reserved_ports"));
    let covers = |range: &str, port: u16| {
        let mut ends = range.split(['-', '\t']).filter_map(|end| end.trim().parse().ok());
        ends.next()
            .is_some_and(|first| (first..=ends.next().unwrap_or(first)).contains(&port))
    };
    CONTROL_PORTS
        .into_iter()
        .find(|&port| covers(&local, port) && !reserved.split(',').any(|range| covers(range, port)))
        .map(|port| (Obstacle::PortRange, port.to_string()))
}

/// A container cannot tell its links to the outside from those to its pods, so some would get no hook. `proc` is `/proc`.
pub(super) fn find_container(proc: &Path, has_first_pid_namespace: bool) -> Option<HookFault> {
    // The inode of the first network namespace differs between kernels. But no other one has this setting.
    let has_first_network = proc.join("sys/net/core/netdev_max_backlog").exists();
    let namespace = match (has_first_network, has_first_pid_namespace) {
        (true, true) => return None,
        (false, _) => "network",
        (true, false) => "PID",
    };
    let detail = format!("the agent is not in the kernel's first {namespace} namespace");
    (!proc.join(CONTAINER_CONSENT).exists()).then_some((Obstacle::Container, detail))
}

/// Pins that only the agent's container has mounted end with it. Echo and gate would vanish together, and all guards would
/// vote for a host that still writes. `mountinfo` is that of the host's first process.
pub(super) fn find_private_pins(pins: &Path, mountinfo: &str) -> Option<HookFault> {
    // Each mount of a new BPF file system has a device number of its own, and bind mounts keep it.
    let is_on_host = fs::metadata(pins).is_ok_and(|pins| {
        let device = format!("{}:{}", major(pins.dev()), minor(pins.dev()));
        let mut mounts = mountinfo.lines();
        mounts.any(|mount| mount.split(' ').nth(2) == Some(&device))
    });
    (!is_on_host).then(|| (Obstacle::PrivatePins, pins.display().to_string()))
}

#[cfg(test)]
mod tests {

    use std::os::unix::fs::symlink;

    use super::*;

    const SESSION: &str = "devices/host2/session1/iscsi_session/session1";

    /// A host with software iSCSI, NVMe over TCP, NFS, an unused module for RDMA, and a card without virtual functions.
    /// Then one file changes.
    fn obstacle((path, text): (&str, &str), mount: &str) -> Option<Obstacle> {
        let sys = tempfile::tempdir().unwrap();
        let classes = sys.path().join("class");
        let files = [
            ("nvme/nvme0/transport", "tcp"),
            ("scsi_host/host2/proc_name", "iscsi_tcp"),
            ("net/eth0/device/sriov_numvfs", "0"),
            ("../module/drbd_transport_rdma/refcnt", "0"),
            (&format!("{SESSION}/state"), "LOGGED_IN"),
            (path, text),
        ];
        for (path, text) in files {
            let path = classes.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        fs::create_dir(classes.join("iscsi_session")).unwrap();
        symlink(classes.join(SESSION), classes.join("iscsi_session/session1")).unwrap();
        let data = format!(
            "3 1 0:7 / /data rw shared:1 - {},timeo=600\n",
            mount.replace(' ', " nas:/ ")
        );
        let mounts = [
            "2 1 0:6 / /sys/fs/cgroup/rdma rw - cgroup cgroup rw,rdma\n",
            &data,
        ];
        let mounts: String = mounts.into_iter().filter(|line| matters(line)).collect();
        find(&classes, &mounts).map(|(obstacle, _)| obstacle)
    }

    #[test]
    fn port_that_passes_must_be_reserved_or_out_of_the_local_range() {
        for (local, reserved, expected) in [
            ("32768\t60999", "", None),
            ("1024\t65535", "", Some("2379")),
            ("1024\t65535", "2379-2380,30000-32767", Some("6443")),
            ("1024\t65535", "2379-2380,6443", None),
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::write(root.path().join("ip_local_port_range"), format!("{local}\n")).unwrap();
            fs::write(
                root.path().join("ip_local_reserved_ports"),
                format!("{reserved}\n"),
            )
            .unwrap();
            let port = find_port(root.path()).map(|(_, port)| port);
            assert_eq!(port.as_deref(), expected, "{local}, {reserved}");
        }
    }

    #[test]
    fn only_storage_past_the_network_stack_is_an_obstacle() {
        let unchanged = ("net/lo/mtu", "65536");
        assert_eq!(obstacle(unchanged, "nfs4 rw,proto=tcp"), None);
        assert_eq!(obstacle(unchanged, "nfs4 rw,proto=rdma"), Some(Obstacle::Rdma));
        for (file, expected) in [
            (("fc_remote_ports/rport-0/roles", ""), Obstacle::StorageAdapter),
            (("nvme/nvme0/transport", "fc"), Obstacle::StorageAdapter),
            (("scsi_host/host2/proc_name", "qedi"), Obstacle::StorageAdapter),
            (("nvme/nvme0/transport", "rdma"), Obstacle::Rdma),
            (("srp_remote_ports/port-1/state", ""), Obstacle::Rdma),
            (("../module/drbd_transport_rdma/refcnt", "2"), Obstacle::Rdma),
            (("../module/ko2iblnd/refcnt", "1"), Obstacle::Rdma),
            (("net/eth0/device/sriov_numvfs", "4"), Obstacle::SrIov),
        ] {
            assert_eq!(obstacle(file, "nfs4 rw,proto=tcp"), Some(expected), "{file:?}");
        }
    }

    #[test]
    fn file_system_that_chooses_rdma_by_itself_is_an_obstacle_beside_such_a_card() {
        for mount in ["beegfs rw", "lustre rw", "gpfs rw"] {
            assert_eq!(obstacle(("net/lo/mtu", "65536"), mount), None);
            let card = ("infiniband/mlx5_0/node_type", "1: CA");
            assert_eq!(obstacle(card, mount), Some(Obstacle::Rdma));
            assert_eq!(obstacle(card, "nfs4 rw,proto=tcp"), None);
        }
    }

    #[test]
    fn container_is_an_obstacle_outside_the_labs() {
        let first_network = "sys/net/core/netdev_max_backlog";
        for (file, has_first_pid_namespace, expected) in [
            (first_network, true, None),
            (first_network, false, Some(Obstacle::Container)),
            ("sys/net/core/somaxconn", true, Some(Obstacle::Container)),
            ("1/root/run/unsafe-gate-in-container", false, None),
        ] {
            let proc = tempfile::tempdir().unwrap();
            fs::create_dir_all(proc.path().join(file)).unwrap();
            let found = find_container(proc.path(), has_first_pid_namespace);
            assert_eq!(found.map(|(obstacle, _)| obstacle), expected, "{file}");
        }
    }

    #[test]
    fn pins_must_lie_on_a_mount_of_the_host() {
        let (pins, mounts) = (
            Path::new("/proc/sys"),
            fs::read_to_string("/proc/self/mountinfo").unwrap(),
        );
        assert_eq!(find_private_pins(pins, &mounts), None);
        let others = "30 25 4095:7 / /proc/sys rw - bpf bpf rw\n";
        assert_eq!(find_private_pins(pins, others).unwrap().0, Obstacle::PrivatePins);
    }
}
