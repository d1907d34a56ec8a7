//! The agent of the double of Cilium and Calico's eBPF mode. It runs on each node, creates the tunnel, attaches the programs of
//! `tests/bypass` behind all others, and fills their maps.
//!
//! Unlike the real plugins, it finds a pod only after the pod has got its veth. Until then, the host routes its packets.

mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use aya::maps::{HashMap, MapData};
use aya::programs::tc::SchedClassifierLink;
use aya::programs::{CgroupAttachMode, CgroupSockAddr, SchedClassifier, TcAttachType};
use aya::{Ebpf, EbpfLoader, Pod};
use rustix::net::{AddressFamily, SocketType, netdevice, socket};
use serde::{Deserialize, Serialize};

use self::services::ServiceMaps;
use super::{VXLAN_MTU, VXLAN_PORT};
use crate::api::Cluster;
use crate::cgroup;
use crate::netns::Namespace;
use crate::topology::{Host, POD_SUBNET};

/// The VXLAN device.
const TUNNEL: &str = "bypass_vxlan";
/// Interval at which the agent looks for new pods. A container needs longer to start.
const POD_INTERVAL: Duration = Duration::from_millis(50);
/// Cilium collects the changes of endpoints for up to this time.
const CILIUM_BATCH: Duration = Duration::from_millis(500);

/// What the agent of one node needs.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Spec {
    /// The eBPF object.
    pub(super) object: PathBuf,
    pub(super) kubeconfig: PathBuf,
    /// The number of this host.
    pub(super) host: u8,
    /// How many hosts the lab has.
    pub(super) hosts: u8,
    /// Whether it collects changes of endpoints as Cilium does, and drops packets from the tunnel that have no tunnel key.
    pub(super) is_cilium: bool,
    /// The cgroup in whose calls of `connect` the address of a Service becomes that of a backend. For all other sockets, that
    /// happens at the pod's veth.
    pub(super) cgroup: Option<String>,
}

/// Runs until the process is killed. Its programs are detached then.
pub(crate) fn run(spec: &Path) -> Result<()> {
    let spec: Spec = serde_json::from_slice(&fs::read(spec)?)?;
    let here = Namespace::of_process(std::process::id())?;
    create_tunnel(&here, Host(spec.host))?;
    let needs_key = u8::from(spec.is_cilium);
    let mut ebpf = EbpfLoader::new()
        .btf(None)
        .override_global("TUNNEL", &index_of(TUNNEL)?, true)
        .override_global("NEEDS_KEY", &needs_key, true)
        .load_file(&spec.object)?;
    for name in ["from_pod", "to_pod", "from_tunnel", "to_tunnel"] {
        classifier(&mut ebpf, name)?.load().context(name)?;
    }
    let _links = attach(&mut ebpf, TUNNEL, ["from_tunnel", "to_tunnel"])?;
    if let Some(cgroup) = &spec.cgroup {
        let path = cgroup::root_of_v2().join(cgroup);
        let group = File::open(&path).with_context(|| format!("cgroup {}", path.display()))?;
        let program: &mut CgroupSockAddr = ebpf
            .program_mut("at_connect")
            .context("no at_connect")?
            .try_into()?;
        program.load()?;
        program.attach(group, CgroupAttachMode::Single)?;
    }
    let mut hosts = take_map::<[u8; 4], u32>(&mut ebpf, "HOSTS")?;
    for peer in (1..=spec.hosts).filter(|number| *number != spec.host).map(Host) {
        hosts.insert(peer.pod_network().octets(), u32::from(peer.address()), 0)?;
        here.exec(&["ip", "route", "add", &peer.pods(), "dev", TUNNEL])?;
    }
    let services = ServiceMaps::new(&mut ebpf)?;
    let cluster = Cluster::new(&spec.kubeconfig)?;
    cluster.run_without_limit(async {
        tokio::select! {
            ended = services.follow(cluster.client(), spec.is_cilium.then_some(CILIUM_BATCH)) => ended,
            ended = follow_pods(&mut ebpf) => ended,
        }
    })
}

/// Creates a VXLAN device that takes the destination of each packet from its tunnel key.
fn create_tunnel(here: &Namespace, host: Host) -> Result<()> {
    if index_of(TUNNEL).is_ok() {
        here.exec(&["ip", "link", "del", TUNNEL])?;
    }
    let script = format!(
        "ip link add {TUNNEL} mtu {VXLAN_MTU} type vxlan external dstport {VXLAN_PORT}
ip addr add {}/32 dev {TUNNEL}
ip link set {TUNNEL} arp off up",
        host.pod_network()
    );
    here.exec(&["sh", "-ec", &script])?;
    // Replies to a pod's own address would come through the tunnel, and conntrack would miss them.
    let rule =
        format!("type nat hook postrouting priority srcnat; ip saddr {POD_SUBNET} oifname eth0 masquerade");
    here.exec(&[
        "nft",
        &format!("table ip bypass {{ chain leaving {{ {rule}; }}; }}"),
    ])
    .map(drop)
}

/// Attaches the programs to the veth of each pod, and lists it in the map.
async fn follow_pods(ebpf: &mut Ebpf) -> Result<()> {
    let mut map = take_map::<[u8; 4], u32>(ebpf, "PODS")?;
    let mut attached = BTreeMap::new();
    loop {
        let pods = routes_to_pods(&fs::read_to_string("/proc/self/net/route")?);
        for ((address, _), _links) in
            attached.extract_if(.., |pod: &(Ipv4Addr, String), _| !pods.contains(pod))
        {
            map.remove(&address.octets())?;
        }
        for pod in pods {
            if attached.contains_key(&pod) {
                continue;
            }
            let (address, veth) = &pod;
            match index_of(veth).and_then(|index| Ok((index, attach(ebpf, veth, ["from_pod", "to_pod"])?))) {
                Ok((index, links)) => {
                    map.insert(address.octets(), index, 0)?;
                    attached.insert(pod, links);
                }
                // The pod may have ended meanwhile. Otherwise, the next round tries again.
                Err(error) => eprintln!("{veth}: {error:#}"),
            }
        }
        tokio::time::sleep(POD_INTERVAL).await;
    }
}

/// The address and the veth of each pod in the text of `/proc/net/route`.
fn routes_to_pods(routes: &str) -> BTreeSet<(Ipv4Addr, String)> {
    let pod = |line: &str| {
        let mut words = line.split_whitespace();
        let veth = words.next().filter(|name| name.starts_with("veth"))?;
        let address = u32::from_str_radix(words.next()?, 16).ok()?;
        Some((address.to_ne_bytes().into(), veth.to_owned()))
    };
    routes.lines().filter_map(pod).collect()
}

/// Attaches one program to the ingress of a device and one to its egress. aya appends them to those that tcx has.
fn attach(ebpf: &mut Ebpf, device: &str, [ingress, egress]: [&str; 2]) -> Result<[SchedClassifierLink; 2]> {
    let mut one = |name, hook| -> Result<_> {
        let program = classifier(ebpf, name)?;
        let id = program.attach(device, hook)?;
        Ok(program.take_link(id)?)
    };
    Ok([
        one(ingress, TcAttachType::Ingress)?,
        one(egress, TcAttachType::Egress)?,
    ])
}

fn classifier<'a>(ebpf: &'a mut Ebpf, name: &str) -> Result<&'a mut SchedClassifier> {
    let program = ebpf
        .program_mut(name)
        .with_context(|| format!("no program {name}"))?;
    Ok(program.try_into()?)
}

fn take_map<K: Pod, V: Pod>(ebpf: &mut Ebpf, name: &str) -> Result<HashMap<MapData, K, V>> {
    let map = ebpf.take_map(name).with_context(|| format!("no map {name}"))?;
    Ok(map.try_into()?)
}

fn index_of(device: &str) -> Result<u32> {
    let socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    Ok(netdevice::name_to_index(socket, device)?)
}
