//! TCP pings: an observer sends a SYN to the kubelet of a silent host, and the host's kernel may accept it. The
//! simulated network loses a TCP ping only in a total outage. A lost one would only remove a reason to wait.

use detector_core::identity::MemberId;
use detector_core::time::Instant;

use super::{Cluster, Program, ScheduledAction};
use crate::network::ProcessId;

/// A TCP ping that was answered.
#[derive(Clone, Copy)]
pub(super) struct TcpPingAnswer {
    /// Host of the observer.
    from: u32,
    subject: MemberId,
    /// Time of the ping, by the observer's clock.
    sent: Instant,
}

impl Cluster {
    /// Sends a TCP ping now.
    pub(super) fn send_tcp_ping(&mut self, from: u32, subject: MemberId) {
        let Some(to) = self.host_of(subject) else {
            return;
        };
        let now = self.world.now();
        let network = &mut self.world.network;
        let has_path = network.is_open(from, to)
            && network.is_open(to, from)
            && network.accepts_pings(to)
            && !network.is_in_outage(from, now)
            && !network.is_in_outage(to, now);
        if has_path && self.world.host(to).receives(now) {
            let answer = TcpPingAnswer {
                from,
                subject,
                sent: self.world.clock(from),
            };
            let back = now + 2 * self.world.network.delay().base;
            self.schedule.push(back, ScheduledAction::TcpPingAnswer(answer));
        }
    }

    /// Gives the answer to the observer's agent.
    pub(super) fn deliver_tcp_ping_answer(&mut self, answer: TcpPingAnswer) {
        let TcpPingAnswer { from, subject, sent } = answer;
        self.world.with_process(ProcessId::agent(from), |program, now| {
            if let Program::Agent(agent) = program {
                agent.handle_tcp_ping_answer(subject, sent, true, now);
            }
        });
    }
}
