//! Packets on their way: probes and echoes between kernels, datagrams between sockets.

use std::net::SocketAddr;

use detector_common::check::Answer;
use detector_common::packet::{Packet, kind};

use super::{ScheduledEvent, World, process_index};
use crate::host::{Arrival, address, process_at};
use crate::network::ProcessId;
use crate::process::Process;

pub(super) struct PacketInFlight {
    pub(super) from: ProcessId,
    pub(super) to: ProcessId,
    /// Time at which the probe was sent. The oracle finds the probe by this time.
    probed_at: u64,
    pub(super) packet: Packet,
}

pub(super) struct Datagram {
    pub(super) from: ProcessId,
    pub(super) to: ProcessId,
    pub(super) bytes: Vec<u8>,
}

impl<P: Process> World<P> {
    pub(super) fn arrive(&mut self, arrival: Arrival) {
        let to = match arrival {
            Arrival::Packet(slot) => {
                let flight = self.packets.get(slot);
                if flight.packet.kind() == kind::ECHO {
                    let (observer, subject) = (flight.to.host, flight.from.host);
                    self.oracle
                        .echo_arrived(observer, subject, flight.probed_at, self.now);
                }
                flight.to
            }
            Arrival::Datagram(slot) => self.datagrams.get(slot).to,
        };
        let host = &mut self.hosts[to.host as usize];
        if host.receives(self.now) {
            self.record_arrival(arrival);
            match arrival {
                Arrival::Packet(slot) => self.respond(slot),
                Arrival::Datagram(slot) => {
                    let datagram = self.datagrams.take(slot);
                    self.deliver(datagram);
                }
            }
        } else if !host.on || !host.enqueue(arrival) {
            self.drop_arrival(arrival);
        }
    }

    fn drop_arrival(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Packet(slot) => drop(self.packets.take(slot)),
            Arrival::Datagram(slot) => drop(self.datagrams.take(slot)),
        }
    }

    fn respond(&mut self, slot: u32) {
        let mut flight = self.packets.take(slot);
        let host = &mut self.hosts[flight.to.host as usize];
        let local = host.clock.at(self.now);
        if let Ok(Answer::Echo) = host.kernel.receive(&mut flight.packet, local.0) {
            let (from, to) = (flight.to, flight.from);
            self.send_packet(PacketInFlight { from, to, ..flight });
        }
    }

    pub(super) fn deliver(&mut self, datagram: Datagram) {
        let process = datagram.to;
        if !self.network.accepts(datagram.from, process) {
            return;
        }
        let local = self.hosts[process.host as usize].clock.at(self.now);
        let Some(running) = &mut self.processes[process_index(process)] else {
            return;
        };
        if running.stopped.contains(&self.now) {
            running.enqueue(address(datagram.from), datagram.bytes);
            return;
        }
        if let Some(delays) = &self.wake_delays[process.host as usize] {
            let wake = running.processor.run_at(self.now, delays, &mut self.rng);
            if wake > self.now {
                // The datagram wakes the thread. It reads the datagram when it gets a processor.
                running.enqueue(address(datagram.from), datagram.bytes);
                running.stopped = self.now..wake;
                running.wake = wake;
                self.queue.push(wake, ScheduledEvent::Wake(process));
                return;
            }
        }
        running
            .machine
            .handle_datagram(address(datagram.from), &datagram.bytes, local);
        self.execute_commands(process);
    }

    pub(super) fn send_probe(&mut self, from: ProcessId, to: SocketAddr, packet: Packet) {
        let Some(to) = self.find_end(to) else {
            return;
        };
        self.oracle.probe_sent(from.host, to.host, self.now);
        self.send_packet(PacketInFlight {
            from,
            to,
            probed_at: self.now,
            packet,
        });
    }

    fn send_packet(&mut self, flight: PacketInFlight) {
        self.network.count_bytes(size_of::<Packet>());
        if let Some(arrival) = self.network.carry(flight.from, flight.to, self.now) {
            let slot = self.packets.put(flight);
            self.queue
                .push(arrival, ScheduledEvent::Arrive(Arrival::Packet(slot)));
        }
    }

    pub(super) fn send_datagram(&mut self, from: ProcessId, to: SocketAddr, bytes: Vec<u8>) {
        let Some(to) = self.find_end(to) else {
            return;
        };
        self.network.count_bytes(bytes.len());
        if let Some(arrival) = self.network.carry(from, to, self.now) {
            let slot = self.datagrams.put(Datagram { from, to, bytes });
            self.queue
                .push(arrival, ScheduledEvent::Arrive(Arrival::Datagram(slot)));
        }
    }

    fn find_end(&self, to: SocketAddr) -> Option<ProcessId> {
        process_at(to).filter(|process| process.host < self.hosts())
    }
}
