//! A double of a steward, which only sends lists of dead pods. Without Kubernetes, the real ones know no pods.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use detector::clock;
use detector_core::control::{Control, Delivery};
use detector_core::identity::{IncidentId, MemberId};
use detector_core::message::Message;
use detector_core::message::refusal_list::{ListKind, RefusalList, RefusalScope, RefusedAddress};

use super::prober::pair_secret;
use super::{Mesh, STEWARD_PORT};
use crate::echo::PORT;
use crate::netns::Namespace;

/// An agent must acknowledge a list within this time.
const LIMIT: Duration = Duration::from_secs(4);

/// The double, with its channel to one agent.
pub(crate) struct ListSteward {
    control: Control,
    agent: MemberId,
    socket: UdpSocket,
    _namespace: Namespace,
}

impl ListSteward {
    /// Takes the place of an external steward of the mesh.
    pub(crate) fn join(mesh: &Mesh, name: &str, agent: &str) -> Result<Self> {
        let namespace = mesh.connect(mesh.identity(name)?)?;
        let own = mesh.address(name)?;
        let socket = namespace.enter(|| UdpSocket::bind((own, STEWARD_PORT)))??;
        socket.set_read_timeout(Some(Duration::from_millis(5)))?;
        let secret = pair_secret(&mesh.files.state(name), &mesh.files.state(agent))?;
        let (to, agent) = (
            SocketAddr::new(mesh.address(agent)?, PORT),
            MemberId::of_node(agent),
        );
        let mut control = Control::new(MemberId::of_steward(name), 1);
        control.set_peer(agent, to, secret);
        Ok(Self {
            control,
            agent,
            socket,
            _namespace: namespace,
        })
    }

    /// Sends the list of a dead node, and waits until the agent has received it. An empty one ends its kind.
    pub(crate) fn tell(&mut self, node: &str, addresses: &[IpAddr], scope: RefusalScope) -> Result<()> {
        let kind = match scope {
            RefusalScope::Surplus => ListKind::Surplus,
            RefusalScope::Redraw => ListKind::Redraw,
            RefusalScope::New | RefusalScope::All => ListKind::Reject,
            RefusalScope::BothWays => ListKind::Reset,
        };
        let addresses: Vec<_> = addresses
            .iter()
            .map(|&address| RefusedAddress::whole(address, scope))
            .collect();
        self.send(kind, node, &addresses)
    }

    /// Ends the connections to one port of these pods, which must be rejected.
    pub(crate) fn end_port(&mut self, node: &str, addresses: &[IpAddr], port: u16) -> Result<()> {
        let entry = |&address| RefusedAddress::port((address, port).into(), RefusalScope::All);
        self.send(
            ListKind::Reset,
            node,
            &Vec::from_iter(addresses.iter().map(entry)),
        )
    }

    fn send(&mut self, kind: ListKind, node: &str, addresses: &[RefusedAddress]) -> Result<()> {
        let (began, mut datagram) = (clock::now(), [0; 2_048]);
        for list in RefusalList::split(kind, MemberId::of_node(node), IncidentId(1), addresses) {
            self.control
                .send(self.agent, &Message::RefusalList(list), Delivery::Reliable, began);
        }
        while self.control.pending(self.agent) > 0 {
            ensure!(
                clock::now().since(began) < LIMIT,
                "the agent acknowledges no list"
            );
            self.control.handle_timeout(clock::now());
            while let Some(transmit) = self.control.poll_transmit() {
                self.socket.send_to(&transmit.bytes, transmit.to)?;
            }
            if let Ok(length) = self.socket.recv(&mut datagram) {
                // The other agents are no peers of this double.
                let _ = self
                    .control
                    .handle_datagram(datagram.get(..length).unwrap_or_default(), clock::now());
            }
        }
        Ok(())
    }
}
