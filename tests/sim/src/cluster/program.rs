//! The real state machines as processes of a simulated host.

use std::net::SocketAddr;

use detector_core::agent::alive::Announcement;
use detector_core::agent::{Agent, AgentCommand};
use detector_core::identity::MemberId;
use detector_core::judge::JudgeEvent;
use detector_core::message::RefusalList;
use detector_core::steward::{Steward, StewardCommand};
use detector_core::time::Instant;

use crate::kernel::Kernel;
use crate::process::{Output, Process};

/// Output of a state machine that is no packet of the mesh.
pub enum ProgramEvent {
    /// The real-time part of a steward sends this event to its remediation part.
    JudgeEvent(JudgeEvent),
    /// An agent sends a TCP ping to the kubelet of a silent subject.
    TcpPing(MemberId),
    /// An agent pings a pod, to check the pods of this subject.
    PingPod(MemberId, SocketAddr),
    /// An isolated agent tells the API server that its host is alive.
    AnnounceAlive(Announcement),
    /// An agent gets the addresses of dead pods.
    RefuseConnections {
        /// The steward that sent them.
        steward: MemberId,
        /// Its clock at that time.
        sent_at: Instant,
        /// The addresses.
        list: RefusalList,
    },
}

/// An agent or the real-time part of a steward.
pub enum Program {
    /// The agent of a host.
    Agent(Box<Agent>),
    /// The real-time part of a steward.
    Steward(Box<Steward>),
}

impl Process for Program {
    type Event = ProgramEvent;

    fn handle_datagram(&mut self, _from: SocketAddr, bytes: &[u8], now: Instant) {
        // The state machine itself counts the datagrams that it refuses.
        match self {
            Self::Agent(agent) => agent.handle_sealed(bytes, now),
            Self::Steward(steward) => steward.handle_sealed(bytes, now),
        }
    }

    fn handle_timeout(&mut self, now: Instant, kernel: &Kernel) {
        match self {
            Self::Agent(agent) => {
                kernel.local_node.agent_stamp.set(now.0);
                if kernel.can_stall {
                    agent.handle_receive_path(kernel.receive_path.state(now), now);
                }
                agent.handle_timeout(now, kernel);
            }
            Self::Steward(steward) => steward.handle_timeout(now),
        }
    }

    fn poll_output(&mut self, kernel: &mut Kernel) -> Option<Output<ProgramEvent>> {
        match self {
            Self::Agent(agent) => loop {
                match agent.poll_command()? {
                    AgentCommand::Probe { to, packet } => return Some(Output::Probe { to, packet }),
                    AgentCommand::Datagram(transmit) => {
                        return Some(Output::Datagram {
                            to: transmit.to,
                            bytes: transmit.bytes,
                        });
                    }
                    AgentCommand::Incarnation(incarnation) => {
                        kernel.local_node.incarnation.set(u64::from(incarnation));
                    }
                    AgentCommand::Peers(keys) => kernel.set_peers(&keys),
                    AgentCommand::Health(bits) => kernel.local_node.health.set(u64::from(bits)),
                    AgentCommand::TcpPing { subject, .. } => {
                        return Some(Output::Event(ProgramEvent::TcpPing(subject)));
                    }
                    AgentCommand::PingPod { subject, to } => {
                        return Some(Output::Event(ProgramEvent::PingPod(subject, to)));
                    }
                    AgentCommand::AnnounceAlive(announcement) => {
                        return Some(Output::Event(ProgramEvent::AnnounceAlive(announcement)));
                    }
                    AgentCommand::RefuseConnections {
                        steward,
                        sent_at,
                        list,
                    } => {
                        return Some(Output::Event(ProgramEvent::RefuseConnections {
                            steward,
                            sent_at,
                            list,
                        }));
                    }
                    // The simulation gives each host its roster, and its pods have no sockets.
                    AgentCommand::AllowOutage
                    | AgentCommand::ProvokeOwnPods
                    | AgentCommand::Gate(_)
                    | AgentCommand::Event(_)
                    | AgentCommand::Roster(_)
                    | AgentCommand::RosterRevision(_) => {}
                }
            },
            Self::Steward(steward) => loop {
                match steward.poll_command()? {
                    StewardCommand::Datagram(transmit) => {
                        return Some(Output::Datagram {
                            to: transmit.to,
                            bytes: transmit.bytes,
                        });
                    }
                    StewardCommand::JudgeEvent(event) => {
                        return Some(Output::Event(ProgramEvent::JudgeEvent(event)));
                    }
                    StewardCommand::OtherSteward(_) => {}
                }
            },
        }
    }

    fn poll_timeout(&self) -> Instant {
        match self {
            Self::Agent(agent) => agent.poll_timeout(),
            Self::Steward(steward) => steward.poll_timeout(),
        }
    }
}
