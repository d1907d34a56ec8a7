//! Finds storage whose traffic would pass a shut gate: around the kernel's network stack, or by its source port.

use std::fs;
use std::path::{Path, PathBuf};

use detector_common::gate::CONTROL_PORTS;
use detector_core::gate::Obstacle;

use crate::datapath::HookFault;

/// The first such device in use. `classes` is `/sys/class`, and `mounts` the host's table of mounts.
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
    let rdma_mount = mounts.lines().find(|line| {
        let mut options = line.split([' ', ',']);
        options.any(|option| ["proto=rdma", "proto=rdma6", "rdma"].contains(&option))
            && !line.contains(" cgroup ")
    });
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
                .and_then(|line| line.split(' ').nth(1))
                .map(PathBuf::from),
        ),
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

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test may panic")]

    use std::os::unix::fs::symlink;

    use super::*;

    const SESSION: &str = "devices/host2/session1/iscsi_session/session1";

    /// A host with software iSCSI, NVMe over TCP, NFS, and a card without virtual functions. Then one file changes.
    fn obstacle((path, text): (&str, &str), mount: &str) -> Option<Obstacle> {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("nvme/nvme0/transport", "tcp"),
            ("scsi_host/host2/proc_name", "iscsi_tcp"),
            ("net/eth0/device/sriov_numvfs", "0"),
            (&format!("{SESSION}/state"), "LOGGED_IN"),
            (path, text),
        ];
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        fs::create_dir(root.path().join("iscsi_session")).unwrap();
        symlink(
            root.path().join(SESSION),
            root.path().join("iscsi_session/session1"),
        )
        .unwrap();
        let mounts = format!(
            "cgroup /sys/fs/cgroup/rdma cgroup rw,rdma 0 0\nnas:/ /data nfs4 rw,{mount},timeo=600 0 0\n"
        );
        find(root.path(), &mounts).map(|(obstacle, _)| obstacle)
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
        assert_eq!(obstacle(unchanged, "proto=tcp"), None);
        assert_eq!(obstacle(unchanged, "proto=rdma"), Some(Obstacle::Rdma));
        for (file, expected) in [
            (("fc_remote_ports/rport-0/roles", ""), Obstacle::StorageAdapter),
            (("nvme/nvme0/transport", "fc"), Obstacle::StorageAdapter),
            (("scsi_host/host2/proc_name", "qedi"), Obstacle::StorageAdapter),
            (("nvme/nvme0/transport", "rdma"), Obstacle::Rdma),
            (("srp_remote_ports/port-1/state", ""), Obstacle::Rdma),
            (("net/eth0/device/sriov_numvfs", "4"), Obstacle::SrIov),
        ] {
            assert_eq!(obstacle(file, "proto=tcp"), Some(expected), "{file:?}");
        }
    }
}
