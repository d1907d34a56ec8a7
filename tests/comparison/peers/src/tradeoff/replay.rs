//! Makes the events of a trace happen in a mesh.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Context, Result};
use detector_lab::mesh::{LinkFault, LinkFaults};
use detector_lab::moment::Moment;
use detector_lab::proc::Process;
use rustix::process::{Pid, Signal, kill_process};

use super::trace::{Event, Slot};
use crate::cluster::Cluster;

/// The links and the processes of a mesh.
#[derive(Debug)]
pub(super) struct Replay {
    links: LinkFaults,
    /// The processes of each host. They are listed before, so that a signal takes no time.
    processes: Vec<Vec<Pid>>,
}

impl Replay {
    /// Prepares a mesh whose nodes have met.
    pub(super) fn new(mesh: &dyn Cluster) -> Result<Self> {
        Ok(Self {
            links: LinkFaults::attach(mesh.hub(), &mesh.ports())?,
            processes: mesh.hosts()?.iter().map(descendants).collect::<Result<_>>()?,
        })
    }

    /// Replays the trace. Returns the start of each slot and the end of the last one, on `CLOCK_MONOTONIC`.
    pub(super) fn run(&self, trace: &[Slot]) -> Result<Vec<u64>> {
        let mut bounds = Vec::new();
        let mut due = Instant::now();
        for slot in trace {
            self.links.set(LinkFault::Loss(slot.loss_percent), |_, _| true)?;
            bounds.push(Moment::now().monotonic_ns);
            self.cause(slot)?;
            due += slot.total();
            sleep(due.saturating_duration_since(Instant::now()));
        }
        bounds.push(Moment::now().monotonic_ns);
        Ok(bounds)
    }

    /// Causes an event, and ends it.
    fn cause(&self, slot: &Slot) -> Result<()> {
        let position = |node: u8| usize::from(node.saturating_sub(1));
        let victim = position(slot.victim);
        let is_hit = |from: usize, to: usize| match slot.event {
            Event::Nothing | Event::Starvation => false,
            Event::Pause => to == victim,
            Event::Death | Event::Burst => from == victim || to == victim,
            Event::LinkBurst(other) => [(from, to), (to, from)].contains(&(victim, position(other))),
        };
        let (fault, stops) = match slot.event {
            Event::Pause => (LinkFault::Hold, true),
            Event::Death | Event::Starvation => (LinkFault::Loss(100), true),
            Event::Nothing | Event::Burst | Event::LinkBurst(_) => (LinkFault::Loss(100), false),
        };
        let signal = |signal| {
            let mut stopped = self.processes.get(victim).filter(|_| stops).into_iter().flatten();
            stopped
                .try_for_each(|process| kill_process(*process, signal))
                .with_context(|| format!("a process of node {} has ended", slot.victim))
        };
        self.links.set(fault, is_hit)?;
        signal(Signal::STOP)?;
        sleep(slot.length);
        self.links.set(LinkFault::Loss(slot.loss_percent), is_hit)?;
        self.links.release()?;
        signal(Signal::CONT)
    }
}

/// Lists the processes below a host's first one, which belongs to the lab.
fn descendants(process: &Process) -> Result<Vec<Pid>> {
    let mut all = Vec::new();
    for child in process.children()? {
        all.push(child.id());
        all.extend(descendants(&child)?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use anyhow::Result;
    use detector_lab::netns::{Bridge, Namespace, udp_socket};

    use super::{LinkFault, LinkFaults};
    use crate::peer::{address, hub_address, name};

    /// Returns the first bytes of the datagrams that arrive until one of 255 does.
    fn until_last(socket: &UdpSocket) -> Result<Vec<u8>> {
        let (mut numbers, mut datagram) = (Vec::new(), [0]);
        while socket.recv(&mut datagram)? == 1 && datagram != [255] {
            numbers.extend(datagram);
        }
        Ok(numbers)
    }

    #[test]
    fn link_loses_and_holds_packets() -> Result<()> {
        let hub = Namespace::create("hub")?;
        let bridge = Bridge::create(&hub, &hub_address())?;
        let host = |node| -> Result<UdpSocket> {
            let network = Namespace::create(&name(node))?;
            bridge.connect(&network, &name(node), &format!("{}/24", address(node)))?;
            udp_socket(&network, "0.0.0.0:7")
        };
        let (sender, receiver) = (host(1)?, host(2)?);
        sender.connect((address(2), 7))?;
        receiver.set_read_timeout(Some(Duration::from_secs(20)))?;
        let links = LinkFaults::attach(&hub, &[name(1), name(2)])?;
        let send = |fault, numbers: &[u8]| -> Result<()> {
            links.set(fault, |from, to| (from, to) == (0, 1))?;
            Ok(numbers
                .iter()
                .try_for_each(|number| sender.send(&[*number]).map(drop))?)
        };
        let arrivals = |fault, numbers: &[u8]| {
            send(fault, numbers)?;
            send(LinkFault::Loss(0), &[255])?;
            until_last(&receiver)
        };
        // Until ARP has answered, packets wait in the sender.
        assert!(arrivals(LinkFault::Loss(0), &[])?.is_empty());
        assert!(arrivals(LinkFault::Loss(100), &[1, 2])?.is_empty());
        let arrived = arrivals(LinkFault::Loss(20), &[1; 150])?.len();
        assert!((90..146).contains(&arrived), "{arrived} of 150");
        assert!(arrivals(LinkFault::Hold, &[1, 2, 3])?.is_empty());
        links.release()?;
        assert_eq!(arrivals(LinkFault::Loss(0), &[])?, [1, 2, 3]);
        Ok(())
    }
}
