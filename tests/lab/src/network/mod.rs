//! The network between the pods of different nodes: its CNI configuration, and the process that each node runs for it.

pub(crate) mod bypass;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::{Value, json};
pub use xtask_options::Network;

use crate::bpf::require_tcx;
use crate::go_program;
use crate::kubeconfig::write_json;
use crate::lab::Launcher;
use crate::layout::Layout;
use crate::service::Service;
use crate::topology::{Host, POD_SUBNET, Stack};

/// The name of the process on each node, of its log and of its kubeconfig.
pub(crate) const PLUGIN: &str = "network-plugin";
/// The UDP port of VXLAN, in flannel and in the double.
pub const VXLAN_PORT: u16 = 8472;
/// The MTU of pods behind VXLAN.
const VXLAN_MTU: u16 = 1_450;

/// The file that xtask builds for a network: flannel, or the eBPF object of the double. Plain routes need none.
pub fn program(network: Network) -> Result<Option<PathBuf>> {
    let name = match network {
        Network::Routes => return Ok(None),
        Network::Flannel => "flannel",
        Network::Bypass | Network::BypassAtConnect | Network::BypassPerPacket => {
            require_tcx().map(|()| "lab-bypass.o")?
        }
    };
    go_program::find(name).map(Some).ok().with_context(|| {
        format!(
            "{name} is not built: `cargo xtask lab up --network {}` builds it",
            network.name()
        )
    })
}

/// The configuration of the CNI plugin that connects a pod to its node.
pub(crate) fn cni_plugin(network: Network, stack: Stack, host: Host) -> Value {
    let ranges = stack
        .routes_to(host)
        .into_iter()
        .map(|(subnet, _)| json!([{"subnet": subnet}]));
    let routes = stack.select(json!({"dst": "0.0.0.0/0"}), json!({"dst": "::/0"}));
    let ipam = json!({"type": "host-local", "ranges": Vec::from_iter(ranges), "routes": routes});
    let bridge = |mtu| json!({"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true, "mtu": mtu, "ipam": ipam});
    match network {
        Network::Routes => bridge(1_500),
        // flannel's own CNI plugin only passes such a configuration on.
        Network::Flannel => bridge(VXLAN_MTU),
        Network::Bypass | Network::BypassAtConnect | Network::BypassPerPacket => {
            json!({"type": "ptp", "mtu": VXLAN_MTU, "ipam": ipam})
        }
    }
}

/// The process that connects a node to the pods of the others. It writes the file that the process reads.
pub(crate) fn service(
    network: Network,
    layout: &Layout,
    launcher: &Launcher,
    (host, hosts): (Host, u8),
) -> Result<Option<Service>> {
    let Some(program) = program(network)? else {
        return Ok(None);
    };
    let (folder, kubeconfig) = (layout.config(&host.name()), layout.kubeconfig(PLUGIN));
    fs::create_dir_all(&folder)?;
    let file = folder.join("network.json");
    let (config, argv) = if network == Network::Flannel {
        let config = json!({"Network": POD_SUBNET, "Backend": {"Type": "vxlan", "Port": VXLAN_PORT}});
        (config, [program, kubeconfig, file.clone(), "eth0".into()])
    } else {
        let spec = bypass::Spec {
            object: program,
            kubeconfig,
            host: host.0,
            hosts,
            is_cilium: network != Network::Bypass,
            cgroup: network
                .translates_at_connect()
                .then(|| layout.cgroup(&host.name())),
        };
        let argv = [
            launcher.path().into(),
            "lab".into(),
            "bypass".into(),
            file.clone(),
        ];
        (serde_json::to_value(spec)?, argv)
    };
    // The process may be reading the file of an earlier call.
    if !file.exists() {
        write_json(&file, &config)?;
    }
    let log = layout.log(&format!("{}/{PLUGIN}", host.name()));
    let mut service = Service::new(PLUGIN, &log, argv.map(|word| word.display().to_string()));
    service.environment.push(("NODE_NAME".to_owned(), host.name()));
    Ok(Some(service))
}

/// Writes and reads a [`Network`] by its name. The crate of the options has no serde, so that xtask builds quickly.
pub(crate) mod by_name {
    use clap::ValueEnum as _;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    use super::Network;

    pub(crate) fn serialize<S: Serializer>(network: &Network, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(network.name())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Network, D::Error> {
        Network::from_str(&String::deserialize(deserializer)?, false).map_err(D::Error::custom)
    }
}
