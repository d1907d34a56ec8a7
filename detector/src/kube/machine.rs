//! IO: whether this host is of a kind that is known to pause. Its agent writes that to the Node.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use crate::netlink::Netlink;
use detector_core::move_after::Floor;

/// What the firmware says about the machine. Many ARM boards have no such directory.
const DMI: &str = "/sys/class/dmi/id";

/// The floor for the `move-after` of this host, whose Node has these addresses.
#[must_use]
pub fn floor(addresses: &[IpAddr]) -> Option<Floor> {
    let is_on_tun = |address: &IpAddr| {
        let mut netlink = Netlink::open().ok()?;
        let interface = netlink.interface_with_address(*address).ok()??;
        netlink.link(interface).ok()?.is_tun.then_some(Floor::Tun)
    };
    hypervisor(Path::new(DMI)).max(addresses.iter().find_map(is_on_tun))
}

fn hypervisor(dmi: &Path) -> Option<Floor> {
    let read = |name| fs::read_to_string(dmi.join(name)).unwrap_or_default();
    match (read("sys_vendor").trim(), read("product_name").trim()) {
        ("VMware, Inc.", _) => Some(Floor::Vmware),
        // Microsoft also makes laptops.
        ("Microsoft Corporation", "Virtual Machine") => Some(Floor::HyperV),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firmware_names_the_hypervisor() {
        let dmi = tempfile::tempdir().unwrap();
        assert_eq!(hypervisor(dmi.path()), None);
        for (vendor, product, expected) in [
            ("VMware, Inc.", "VMware7,1", Some(Floor::Vmware)),
            ("Microsoft Corporation", "Virtual Machine", Some(Floor::HyperV)),
            ("Microsoft Corporation", "Surface Pro 7", None),
            ("QEMU", "Standard PC (Q35 + ICH9, 2009)", None),
        ] {
            fs::write(dmi.path().join("sys_vendor"), format!("{vendor}\n")).unwrap();
            fs::write(dmi.path().join("product_name"), format!("{product}\n")).unwrap();
            assert_eq!(hypervisor(dmi.path()), expected, "{product}");
        }
    }
}
