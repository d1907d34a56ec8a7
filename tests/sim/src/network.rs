//! The simulated network. It decides which packets arrive, and when.
//!
//! A packet passes the uplink of its sender, the path, and the uplink of its receiver. Each of them can lose
//! it: at a fixed rate, in bursts, by a cut, or by a rule for one pair of hosts. Bursts follow the model of
//! Gilbert and Elliott: good and bad times have exponential lengths. The delay is a base and an exponential
//! jitter. So packets can overtake each other, as in a real network.

use std::collections::BTreeMap;

use crate::rng::Rng;

/// The side of a partition that reaches no host of the other sides, but still the API server.
pub const FIREWALLED: u32 = u32::MAX;

/// A socket of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    /// The agent's socket: probes, echoes and sealed messages.
    Agent,
    /// The steward's socket.
    Steward,
}

/// The agent or the steward of a host, named by the host and the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    /// Index of the host.
    pub host: u32,
    /// The socket.
    pub port: Port,
}

impl ProcessId {
    /// The agent of a host.
    #[must_use]
    pub const fn agent(host: u32) -> Self {
        Self {
            host,
            port: Port::Agent,
        }
    }

    /// The steward on a host.
    #[must_use]
    pub const fn steward(host: u32) -> Self {
        Self {
            host,
            port: Port::Steward,
        }
    }
}

/// Delay in one direction, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    /// Shortest delay.
    pub base: u64,
    /// Mean of the jitter that is added.
    pub jitter: u64,
    /// Largest jitter. It has a limit because a queue is finite.
    pub most: u64,
}

impl Delay {
    /// One data centre: 0.1 ms, and rarely a millisecond more.
    pub const LAN: Self = Self {
        base: 80_000,
        jitter: 30_000,
        most: 2_000_000,
    };

    /// Longest delay.
    #[must_use]
    pub const fn longest(&self) -> u64 {
        self.base + self.most
    }
}

/// Outages of an uplink that start and end at random.
#[derive(Clone, Copy, Debug)]
pub struct Bursts {
    /// Mean time from one outage to the next, in nanoseconds.
    pub good: u64,
    /// Mean length of an outage, in nanoseconds.
    pub bad: u64,
    /// Share of packets that an outage loses, from 0 to 1.
    pub loss: f64,
}

#[derive(Clone, Copy, Debug)]
struct Channel {
    bursts: Bursts,
    bad: bool,
    until: u64,
}

impl Channel {
    fn loss(&mut self, now: u64, rng: &mut Rng) -> f64 {
        while now >= self.until {
            self.bad = !self.bad;
            let mean = if self.bad {
                self.bursts.bad
            } else {
                self.bursts.good
            };
            self.until += rng.exponential(mean).max(1);
        }
        if self.bad { self.bursts.loss } else { 0.0 }
    }
}

/// A rule for the packets from one host to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rule {
    /// Share of lost packets, from 0 to 1.
    pub loss: f64,
    /// Additional delay, in nanoseconds.
    pub delay: u64,
}

/// Where a [`Firewall`] drops received packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ingress {
    /// Nowhere.
    #[default]
    Open,
    /// Behind the eBPF program, which still gets probes and echoes.
    BehindHook,
    /// In front of it.
    BeforeHook,
}

/// The packets that the firewall of one host drops. The API server stays reachable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Firewall {
    /// Where it drops those that the host receives.
    pub ingress: Ingress,
    /// Whether it drops those that the host sends.
    pub egress: bool,
    /// Whether it drops only packets to this port, on whichever host.
    pub only: Option<Port>,
    /// Whether it also drops TCP pings to the kubelet.
    pub drops_pings: bool,
}

impl Firewall {
    fn covers(self, to: ProcessId) -> bool {
        self.only.is_none_or(|port| port == to.port)
    }
}

#[derive(Clone, Debug, Default)]
struct Uplink {
    firewall: Firewall,
    loss_out: f64,
    loss_in: f64,
    is_cut: bool,
    mesh_closed: bool,
    input_closed: bool,
    side: u32,
    outages: Option<Channel>,
}

/// Length of the headers of IPv4 and UDP.
const HEADERS: u64 = 28;

/// Numbers of packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Sent packets.
    pub sent: u64,
    /// Lost packets.
    pub lost: u64,
    /// Bytes of all sent packets, with the headers of IPv4 and UDP.
    pub bytes: u64,
}

/// The network between `n` hosts.
pub struct Network {
    rng: Rng,
    delay: Delay,
    loss: f64,
    uplinks: Vec<Uplink>,
    rules: BTreeMap<(u32, u32), Rule>,
    traffic: Traffic,
}

impl Network {
    /// Creates a network that loses no packets yet.
    #[must_use]
    pub fn new(seed: u64, hosts: usize, delay: Delay) -> Self {
        Self {
            rng: Rng::new(seed, 0x006e_6574),
            delay,
            loss: 0.0,
            uplinks: vec![Uplink::default(); hosts],
            rules: BTreeMap::new(),
            traffic: Traffic::default(),
        }
    }

    /// The delays of this network.
    #[must_use]
    pub fn delay(&self) -> Delay {
        self.delay
    }

    /// Numbers of sent and lost packets.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Counts the bytes of a packet with this payload.
    pub fn count_bytes(&mut self, payload: usize) {
        self.traffic.bytes += HEADERS + payload as u64;
    }

    /// From now on, the network loses each packet with this probability, in each direction.
    pub fn set_loss(&mut self, loss: f64) {
        self.loss = loss;
    }

    /// From now on, packets from this host are lost with the first probability, and packets to it with the
    /// second.
    pub fn set_host_loss(&mut self, host: u32, outgoing: f64, incoming: f64) {
        let uplink = &mut self.uplinks[host as usize];
        (uplink.loss_out, uplink.loss_in) = (outgoing, incoming);
    }

    /// From `now` on, the uplink of this host fails in bursts. None ends them.
    pub fn set_bursts(&mut self, host: u32, bursts: Option<Bursts>, now: u64) {
        let until = now + bursts.map_or(0, |bursts| self.rng.exponential(bursts.good));
        self.uplinks[host as usize].outages = bursts.map(|bursts| Channel {
            bursts,
            bad: false,
            until,
        });
    }

    /// Cuts the uplink of this host, or repairs it.
    pub fn set_uplink_cut(&mut self, host: u32, is_cut: bool) {
        self.uplinks[host as usize].is_cut = is_cut;
    }

    /// A firewall drops all packets from and to the mesh port of this host. Everything else stays open, also
    /// the API.
    pub fn set_mesh_closed(&mut self, host: u32, closed: bool) {
        self.uplinks[host as usize].mesh_closed = closed;
    }

    /// A firewall drops the packets to this host's sockets on the mesh port. The kernel program still
    /// answers, as it runs before the firewall.
    pub fn set_input_closed(&mut self, host: u32, closed: bool) {
        self.uplinks[host as usize].input_closed = closed;
    }

    /// Replaces the firewall of this host.
    pub fn set_firewall(&mut self, host: u32, firewall: Firewall) {
        self.uplinks[host as usize].firewall = firewall;
    }

    /// Whether the firewall of this host lets TCP pings in.
    #[must_use]
    pub fn accepts_pings(&self, host: u32) -> bool {
        !self.uplinks[host as usize].firewall.drops_pings
    }

    /// Whether the firewall lets a received datagram into its socket.
    #[must_use]
    pub fn accepts(&self, from: ProcessId, to: ProcessId) -> bool {
        let Uplink {
            firewall,
            input_closed,
            ..
        } = self.uplinks[to.host as usize];
        let is_dropped =
            firewall.ingress == Ingress::BehindHook && firewall.covers(to) && from.host != to.host;
        !(is_dropped || input_closed && to.port == Port::Agent)
    }

    /// Moves a host to a side of a partition. Hosts on different sides do not reach each other. All start on
    /// side 0.
    pub fn set_side(&mut self, host: u32, side: u32) {
        self.uplinks[host as usize].side = side;
    }

    /// Sets a rule for one direction. The default rule removes it.
    pub fn set_rule(&mut self, from: u32, to: u32, rule: Rule) {
        if rule.loss == 0.0 && rule.delay == 0 {
            self.rules.remove(&(from, to));
        } else {
            self.rules.insert((from, to), rule);
        }
    }

    /// Whether any packet can arrive now: no cut, no partition, and no rule that loses all packets.
    #[must_use]
    pub fn is_open(&self, from: u32, to: u32) -> bool {
        let (sender, receiver) = (&self.uplinks[from as usize], &self.uplinks[to as usize]);
        let ruled = self.rules.get(&(from, to)).is_some_and(|rule| rule.loss >= 1.0);
        !sender.is_cut
            && !receiver.is_cut
            && sender.side == receiver.side
            && sender.loss_out < 1.0
            && receiver.loss_in < 1.0
            && !ruled
    }

    /// Whether the uplink of this host is in a burst that loses all packets.
    pub fn is_in_outage(&mut self, host: u32, now: u64) -> bool {
        let outages = self.uplinks[host as usize].outages.as_mut();
        outages.is_some_and(|outages| outages.loss(now, &mut self.rng) >= 1.0)
    }

    /// Whether this host reaches addresses outside the cluster, such as the API server. They are on side 0 of
    /// each partition.
    #[must_use]
    pub fn reaches_outside(&self, host: u32) -> bool {
        let uplink = &self.uplinks[host as usize];
        !uplink.is_cut && matches!(uplink.side, 0 | FIREWALLED) && uplink.loss_in.max(uplink.loss_out) < 1.0
    }

    /// Sends a packet at `now`. Returns the time of its arrival, or None if it is lost.
    pub fn carry(&mut self, from: ProcessId, to: ProcessId, now: u64) -> Option<u64> {
        self.traffic.sent += 1;
        let arrival = self.arrival_time(from, to, now);
        if arrival.is_none() {
            self.traffic.lost += 1;
        }
        arrival
    }

    fn arrival_time(&mut self, from: ProcessId, to: ProcessId, now: u64) -> Option<u64> {
        let mut extra = 0;
        // No packet is lost within a host, for example between a steward and the agent beside it.
        if from.host == to.host {
            return Some(now + self.delay.base / 8);
        }
        let rng = &mut self.rng;
        let sender = &mut self.uplinks[from.host as usize];
        let side = sender.side;
        if sender.mesh_closed && from.port == Port::Agent
            || sender.firewall.egress && sender.firewall.covers(to)
        {
            return None;
        }
        if sender.is_cut || rng.chance(sender.loss_out) {
            return None;
        }
        if let Some(outages) = &mut sender.outages {
            let loss = outages.loss(now, rng);
            if rng.chance(loss) {
                return None;
            }
        }
        let receiver = &mut self.uplinks[to.host as usize];
        if receiver.is_cut || receiver.side != side || rng.chance(receiver.loss_in) {
            return None;
        }
        let is_filtered = receiver.firewall.ingress == Ingress::BeforeHook && receiver.firewall.covers(to);
        if is_filtered || receiver.mesh_closed && to.port == Port::Agent {
            return None;
        }
        if let Some(outages) = &mut receiver.outages {
            let loss = outages.loss(now, rng);
            if rng.chance(loss) {
                return None;
            }
        }
        if !self.rules.is_empty()
            && let Some(rule) = self.rules.get(&(from.host, to.host))
        {
            if rng.chance(rule.loss) {
                return None;
            }
            extra = rule.delay;
        }
        if rng.chance(self.loss) {
            return None;
        }
        let jitter = rng.exponential(self.delay.jitter).min(self.delay.most);
        Some(now + self.delay.base + jitter + extra)
    }
}
