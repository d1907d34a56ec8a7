//! Drops the packets between the victims and the other nodes. The client beside the cluster still reaches all of them.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use xtask_options::scenes::Outage;

use super::Stage;
use crate::failover::gate::dropping;
use crate::topology::{API_PORT, HUB, Host};

impl Stage {
    /// Keeps the two sides apart for this time.
    pub(super) fn while_apart(&self, time: Duration) -> Result<()> {
        let (victims, others): (Vec<Host>, Vec<Host>) = self
            .nodes
            .iter()
            .partition(|node| self.scene.victims.contains(node));
        let (far, mut near) = (addresses(&victims), addresses(&others));
        if self.outage == Outage::ControlPlaneCutOff {
            // The control plane of a lab runs in the hub.
            near = format!("{near}, {HUB}");
        }
        let mut rules = vec![
            format!("ip saddr {{ {near} }} ip daddr {{ {far} }}"),
            format!("ip saddr {{ {far} }} ip daddr {{ {near} }}"),
        ];
        if self.outage == Outage::FrozenSplit {
            let open = self.api_connections(&victims)?;
            rules.push(format!("ip saddr . tcp sport {{ {open} }}"));
            rules.push(format!("ip daddr . tcp dport {{ {open} }}"));
        }
        dropping(
            &self.lab,
            0,
            &Vec::from_iter(rules.iter().map(String::as_str)),
            || {
                sleep(time);
                Ok(())
            },
        )
    }

    /// The address and the port of each open connection from these nodes to the API server, as elements of a set.
    fn api_connections(&self, nodes: &[Host]) -> Result<String> {
        let filter = format!("sport = :{API_PORT}");
        let listed = self
            .lab
            .hub()?
            .exec(&["ss", "-Htn", "state", "established", &filter])?;
        let peers = listed
            .split_whitespace()
            .filter_map(|word| word.parse::<SocketAddr>().ok());
        let peers = peers
            .map(|peer| (peer.ip().to_canonical(), peer.port()))
            .filter(|(address, _)| nodes.iter().any(|node| node.address() == *address));
        let elements = Vec::from_iter(peers.map(|(address, port)| format!("{address} . {port}")));
        ensure!(!elements.is_empty(), "no connection to freeze:\n{listed}");
        Ok(elements.join(", "))
    }
}

/// The addresses of these nodes and of their pods, as elements of a set.
fn addresses(nodes: &[Host]) -> String {
    Vec::from_iter(
        nodes
            .iter()
            .map(|node| format!("{}, {}", node.address(), node.pods())),
    )
    .join(", ")
}
