//! The commands and events that the agent gives to its daemon.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use detector_common::packet::Packet;
use detector_common::state::PeerKey;

use crate::agent::alive::Announcement;
use crate::control::Transmit;
use crate::gate::GateCommand;
use crate::gossip::ReceivedRoster;
use crate::identity::MemberId;
use crate::message::RefusalList;
use crate::time::Instant;

/// An output of the agent, for the daemon to execute.
#[derive(Clone, Debug, PartialEq)]
pub enum AgentCommand {
    /// Send this packet once. If it cannot leave the host, call [`super::Agent::handle_unsent`].
    Probe {
        /// Address of the subject.
        to: SocketAddr,
        /// The complete probe, with its tag.
        packet: Packet,
    },
    /// Another agent has sent a newer roster. Check its digest, and use it.
    Roster(ReceivedRoster),
    /// The roster of this host is still valid at this resource version. 0: no steward confirms it any more.
    RosterRevision(u64),
    /// Send this datagram.
    Datagram(Transmit),
    /// Tag keys of all members. The kernel's map must hold exactly these keys.
    Peers(BTreeMap<u64, PeerKey>),
    /// Health of this host, for the kernel's `LocalNode`.
    Health(u32),
    /// Own incarnation, for the kernel's `LocalNode`. The kernel must know it before the next probe leaves.
    Incarnation(u32),
    /// Send a TCP ping to the kubelet at this address. If it is accepted or refused, call
    /// [`super::Agent::handle_tcp_ping_answer`].
    TcpPing {
        /// The silent subject.
        subject: MemberId,
        /// Address of its Node.
        to: IpAddr,
    },
    /// Send a TCP ping to this pod, and call [`super::Agent::handle_pod_ping`] when it has ended.
    PingPod {
        /// The host whose pods are checked.
        subject: MemberId,
        /// Address and port of the pod.
        to: SocketAddr,
    },
    /// No probes arrive any more, or no echoes. Write to the API that this boot is alive.
    AnnounceAlive(Announcement),
    /// Refuse connections to the pods of a dead host ([`crate::refusals`]).
    RefuseConnections {
        /// The steward that says so.
        steward: MemberId,
        /// Its clock at that time.
        sent_at: Instant,
        /// The pods' addresses.
        list: RefusalList,
    },
    /// Others may have reset their connections to this host's pods. Let each socket of the pods send a packet, so that it finds out.
    ProvokeOwnPods,
    /// The stewards know of the outage that [`super::Agent::plan_outage`] announced. It may begin.
    AllowOutage,
    /// Work for this host's gate. Its result goes to [`super::Agent::handle_gate_input`].
    Gate(GateCommand),
    /// Write this event to the log.
    Event(AgentEvent),
}

/// Something that the daemon logs. It changes no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentEvent {
    /// The own tick came too late. This observer is not able for one window.
    LateTick,
    /// The own receive path is stalled, or was stalled just now. This observer is not able, and the agent
    /// sends extra heartbeats during the stall.
    Stalled,
    /// An earlier process of this host sent higher sequences.
    SequenceRaised {
        /// The new incarnation. Its sequences are above the old ones.
        incarnation: u32,
    },
    /// A steward reports that this many pods of this Node should have ended but still exist.
    PodsStuck(u32),
    /// The control path to a subject is lost, or works again. It is lost if the subject sends echoes and its
    /// agent runs, but the agent answers no sealed message.
    ControlPath {
        /// The subject.
        subject: MemberId,
        /// Whether the path is lost.
        lost: bool,
    },
    /// An operator tests the detection: this host is silent for a short time.
    DrillStarted,
    /// The test is over, and the host speaks again.
    DrillEnded,
}
