//! A host with one pod, whose packets TC redirects into a VXLAN tunnel and back.
//!
//! ```text
//!  pod: eth0 ── host: pod0 ⇄ tunnel0, eth0 ── remote: eth0, tunnel0 with the addresses of the other pods
//! ```

use std::path::Path;

use anyhow::Result;
use aya::programs::tc::TcAttachOptions;
use aya::programs::{LinkOrder, SchedClassifier, TcAttachType};
use detector::refusals::{RefusalChoice, RefusalThread};
use detector_lab::bpf::{Hook, pin_returning};
use detector_lab::mounts::{BPFFS, in_own_mounts};
use detector_lab::netns::{Namespace, add_address};
use detector_lab::skip::skipped;
use detector_lab::wait::until;

use crate::interfaces::ip;
use crate::net::no_tcx;
use crate::refusals::{LIMIT, start_refusals};

/// The addresses of pods, of both families.
pub(crate) const CLIENT: [&str; 2] = ["10.9.1.2", "fd09:1::2"];
pub(crate) const DEAD: [&str; 2] = ["10.9.2.2", "fd09:2::2"];
pub(crate) const LIVING: [&str; 2] = ["10.9.2.3", "fd09:2::3"];
pub(crate) const PAUSED: [&str; 2] = ["10.9.2.4", "fd09:2::4"];
const SERVICE: [&str; 2] = ["10.96.0.9", "fd96::9"];
const GATEWAY: [&str; 2] = ["10.9.1.1", "fd09:1::1"];

/// A redirect changes no hardware address, so both ends of the tunnel use those of the pod's veth.
const POD_MAC: &str = "02:00:00:00:09:02";
const GATEWAY_MAC: &str = "02:00:00:00:09:01";

/// `TC_ACT_UNSPEC`, and `TC_ACT_OK`, after which no other program runs.
pub(crate) const GO_ON: i32 = -1;
pub(crate) const TAKE: i32 = 0;

pub(crate) struct Hosts {
    pub(crate) pod: Namespace,
    pub(crate) host: Namespace,
    pub(crate) remote: Namespace,
}

/// Runs a command whose words have no spaces.
pub(crate) fn words(namespace: &Namespace, command: &str) -> Result<()> {
    namespace.exec(&command.split(' ').collect::<Vec<_>>()).map(drop)
}

pub(crate) fn with_hosts(body: impl FnOnce(&Hosts) -> Result<()> + Send) -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_own_mounts(|| {
        let hosts = Hosts::create()?;
        if let Err(why) = hosts.redirect_to_tunnel() {
            return skipped("act_mirred", &format!("{why:#}"));
        }
        hosts.route_answers(false)?;
        let _processes = [&hosts.pod, &hosts.remote]
            .map(|namespace| namespace.spawn(&["sleep", "600"]))
            .into_iter()
            .collect::<Result<Vec<_>>>()?;
        let mut from_pod = Foreign::new("from_pod", GO_ON)?;
        from_pod.attach(&hosts.host, "pod0", TcAttachType::Ingress, LinkOrder::last())?;
        let mut to_tunnel = Foreign::new("to_tunnel", TAKE)?;
        to_tunnel.attach(&hosts.host, "tunnel0", TcAttachType::Egress, LinkOrder::last())?;
        body(&hosts)
    })
}

impl Hosts {
    fn create() -> Result<Self> {
        let [pod, host, remote] = ["pod", "host", "remote"].map(Namespace::create);
        let (pod, host, remote) = (pod?, host?, remote?);
        let (in_pod, in_remote) = (pod.path(), remote.path());
        let (in_pod, in_remote) = (in_pod.display(), in_remote.display());
        host.sysctl("net.ipv4.ip_forward", "1")?;
        host.sysctl("net.ipv6.conf.all.forwarding", "1")?;
        host.sysctl("net.ipv4.conf.all.rp_filter", "0")?;
        host.sysctl("net.ipv4.conf.default.rp_filter", "0")?;
        ip(
            &host,
            &format!("link add eth0 up type veth peer name eth0 netns {in_remote}"),
        )?;
        let peer = format!("peer name eth0 address {POD_MAC} netns {in_pod}");
        ip(
            &host,
            &format!("link add pod0 up address {GATEWAY_MAC} type veth {peer}"),
        )?;
        ip(&pod, "link set eth0 up mtu 1400")?;
        ip(&remote, "link set eth0 up")?;
        for (end, own, other) in [(&host, 1, 2), (&remote, 2, 1)] {
            add_address(end, "eth0", &format!("10.9.0.{own}/24"))?;
            ip(
                end,
                &format!("link add tunnel0 up type vxlan id 1 remote 10.9.0.{other} dstport 4789 nolearning"),
            )?;
        }
        ip(&host, "route add default via 10.9.0.2")?;
        ip(&remote, &format!("link set tunnel0 address {GATEWAY_MAC}"))?;
        for address in [DEAD, LIVING, PAUSED].concat() {
            add_address(&remote, "tunnel0", address)?;
        }
        for ((client, gateway), length) in CLIENT.into_iter().zip(GATEWAY).zip([24, 64]) {
            add_address(&pod, "eth0", &format!("{client}/{length}"))?;
            ip(
                &pod,
                &format!("neigh add {gateway} lladdr {GATEWAY_MAC} dev eth0"),
            )?;
            ip(&pod, &format!("route add default via {gateway}"))?;
            for (end, interface) in [(&host, "pod0"), (&remote, "tunnel0")] {
                ip(end, &format!("route add {client} dev {interface}"))?;
                ip(
                    end,
                    &format!("neigh add {client} lladdr {POD_MAC} dev {interface}"),
                )?;
            }
        }
        Ok(Self { pod, host, remote })
    }

    fn redirect(&self, from: &str, to: Option<&str>) -> Result<()> {
        // There is none at first.
        let _ = words(&self.host, &format!("tc qdisc del dev {from} clsact"));
        let Some(to) = to else {
            return Ok(());
        };
        words(&self.host, &format!("tc qdisc add dev {from} clsact"))?;
        let action = format!("action mirred egress redirect dev {to}");
        words(
            &self.host,
            &format!("tc filter add dev {from} ingress u32 match u32 0 0 {action}"),
        )
    }

    pub(crate) fn redirect_to_tunnel(&self) -> Result<()> {
        self.redirect("pod0", Some("tunnel0"))
    }

    /// Chooses whether the host routes the packets from the tunnel, so that nftables sees them.
    pub(crate) fn route_answers(&self, is_routed: bool) -> Result<()> {
        self.redirect("tunnel0", Some("pod0").filter(|_| !is_routed))
    }

    /// Lets the host's own processes reach [`DEAD`] through the tunnel.
    pub(crate) fn connect_host(&self) -> Result<()> {
        // The answers to the pod are routed too, and have its hardware address.
        ip(&self.host, &format!("link set tunnel0 address {POD_MAC}"))?;
        for (own, to) in ["10.9.3.1", "fd09:3::1"].into_iter().zip(DEAD) {
            add_address(&self.host, "tunnel0", own)?;
            ip(&self.host, &format!("route add {to} dev tunnel0 src {own}"))?;
            ip(
                &self.host,
                &format!("neigh add {to} lladdr {GATEWAY_MAC} dev tunnel0"),
            )?;
            ip(&self.remote, &format!("route add {own} dev tunnel0"))?;
        }
        self.route_answers(true)
    }

    /// Lets exactly these pods fall silent in the tunnel.
    pub(crate) fn silence(&self, pods: &[&str]) -> Result<()> {
        let mut rules = "add table inet off; delete table inet off; add table inet off; \
                         add chain inet off in { type filter hook input priority 0; }; \
                         add chain inet off out { type filter hook output priority 0; }"
            .to_owned();
        for pod in pods {
            let family = if pod.contains(':') { "ip6" } else { "ip" };
            rules += &format!("; add rule inet off in iifname tunnel0 {family} daddr {pod} drop");
            rules += &format!("; add rule inet off out oifname tunnel0 {family} saddr {pod} drop");
        }
        self.remote.exec(&["nft", &rules]).map(drop)
    }

    /// Sends new connections of a Service to this pod, and returns the Service's addresses. The translation happens inside
    /// of the client's namespace. As with a plugin that translates each packet, neither the socket nor the host knows it.
    pub(crate) fn serve(&self, [pod4, pod6]: [&str; 2]) -> Result<[&'static str; 2]> {
        let [service4, service6] = SERVICE;
        let rules = format!(
            "add table inet proxy; add chain inet proxy out {{ type nat hook output priority -100; }}; \
             flush chain inet proxy out; add rule inet proxy out ip daddr {service4} dnat ip to {pod4}; \
             add rule inet proxy out ip6 daddr {service6} dnat ip6 to {pod6}"
        );
        self.pod.exec(&["nft", &rules])?;
        Ok(SERVICE)
    }
}

/// Starts the agent's thread, and waits until it has looked at the network.
pub(crate) fn start(host: &Namespace) -> Result<RefusalThread> {
    let agent = host.enter(|| start_refusals(RefusalChoice::Auto, true))??;
    until("the agent can reject connections", LIMIT, || {
        Ok(agent.status().works)
    })?;
    Ok(agent)
}

/// A program of others that returns one action. A drop detaches it.
pub(crate) struct Foreign(SchedClassifier);

impl Foreign {
    pub(crate) fn new(name: &str, action: i32) -> Result<Self> {
        let pin = Path::new(BPFFS).join(name);
        pin_returning(Hook::Tc, name, action, &pin)?;
        Ok(Self(SchedClassifier::from_pin(&pin)?))
    }

    pub(crate) fn attach(
        &mut self,
        host: &Namespace,
        to: &str,
        side: TcAttachType,
        order: LinkOrder,
    ) -> Result<()> {
        host.enter(|| {
            self.0
                .attach_with_options(to, side, TcAttachOptions::TcxOrder(order))
        })??;
        Ok(())
    }
}

/// The names of the tcx programs of an interface, in their order.
pub(crate) fn programs(host: &Namespace, interface: &str, side: TcAttachType) -> Result<String> {
    // The query fails if a program ends between its two steps.
    let query = || host.enter(|| SchedClassifier::query_tcx(interface, side));
    let (_, programs) = query()?.or_else(|_| anyhow::Ok(query()??))?;
    let names: Vec<_> = programs
        .iter()
        .filter_map(|program| program.name_as_str())
        .collect();
    Ok(names.join(" "))
}
