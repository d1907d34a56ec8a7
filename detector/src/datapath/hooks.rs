//! Attaches our programs to the interfaces that lead to members, checks them, and repairs lost ones (IO).
//!
//! This must not run on the real-time thread. Queries of interfaces, tcx and XDP need a lock of the kernel
//! (RTNL), which others may hold for long.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use detector_core::time::Instant;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};

use super::cleanup::StaleHooks;
use super::gate::{GateHooks, HookFault};
use super::hook::{Hook, HookContext};
use super::hook_checks::BypassDetector;
use super::programs::EchoPrograms;
use super::tc::is_filtered;
use super::xdp::XdpObstacle;
use super::{EchoChoice, EchoMode, Error};
use crate::clock;
use crate::netlink::route::RouteQuery;
use crate::netlink::{BACKLOG, FILTERS, LINKS, Netlink, interfaces_in, subscribe};

/// Number of members whose routes are read at each check. Members share a few interfaces, and one query costs 3 µs.
const SAMPLE: usize = 16;

/// Shortest interval at which pins and routes are read without an event. They hardly change, and they need most of the
/// system calls of a check.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Length of the buffer for one event. Most events are much shorter. Of a longer one, the beginning is enough.
const EVENT_SIZE: usize = 8 * 1_024;

const ENODEV: i32 = 19;

/// All hooks of this host.
pub struct Hooks {
    choice: EchoChoice,
    /// The kernel programs. If there are none, the hooks that earlier agents left.
    programs: Result<Box<EchoPrograms>, StaleHooks>,
    gate: GateHooks,
    members: Vec<IpAddr>,
    /// Index of the first member in the next sample.
    next_member: usize,
    /// Whether the hooks may change. This needs a known member that can be answered.
    may_change: bool,
    /// Whether network cards may reset now, see [`Self::change_with_outage`].
    may_reset: bool,
    by_interface: BTreeMap<u32, Hook>,
    /// Time of the last check with pins and routes.
    full_check_at: Instant,
    bypass: BypassDetector,
    /// Why the interfaces to the members are not known.
    routes_error: Option<String>,
    /// Why lost pins cannot be restored.
    pins_error: Option<String>,
    /// Whether authentic packets reach the socket past the hooks, for no known reason.
    is_bypassed: bool,
    /// Whether the tunnels were searched for the filters of an earlier agent.
    knows_tunnels: bool,
}

impl Hooks {
    /// Attaches the hooks at once if they may change, see [`Self::allow_changes`].
    pub(super) fn new(
        choice: EchoChoice,
        programs: Result<EchoPrograms, StaleHooks>,
        gate: GateHooks,
        members: &[IpAddr],
        may_change: bool,
    ) -> Self {
        let mut hooks = Self {
            choice,
            programs: programs.map(Box::new),
            gate,
            members: members.to_vec(),
            next_member: 0,
            may_change,
            may_reset: false,
            by_interface: BTreeMap::new(),
            full_check_at: Instant(0),
            bypass: BypassDetector::default(),
            routes_error: None,
            pins_error: None,
            is_bypassed: false,
            knows_tunnels: false,
        };
        hooks.check_with_routes(Some(members.len()));
        hooks
    }

    /// Attaches a hook to each interface that leads to one of these members. It detaches nothing, as a route may
    /// be away for a moment only. It costs about 3 µs for each address, and as much as [`Self::check_hooks`].
    pub fn set_members(&mut self, members: &[IpAddr]) {
        members.clone_into(&mut self.members);
        self.check_with_routes(Some(members.len()));
    }

    /// Lets the hooks change, as members are known now. Until then, the program of the previous agent stays
    /// attached, and the socket answers the members that it knew.
    pub fn allow_changes(&mut self) {
        if !std::mem::replace(&mut self.may_change, true) {
            self.check_with_routes(Some(self.members.len()));
        }
    }

    /// Whether a change waits until the stewards know that a network card may reset.
    #[must_use]
    pub fn needs_outage(&self) -> bool {
        match &self.programs {
            Ok(_) => self.by_interface.values().any(|hook| hook.needs_outage),
            Err(stale_hooks) => stale_hooks.needs_outage,
        }
    }

    /// Makes the changes that can reset a network card. The stewards know of it.
    pub fn change_with_outage(&mut self) {
        self.may_reset = true;
        self.check_hooks(true);
        self.may_reset = false;
    }

    /// Takes the number of authentic packets that bypassed the hooks so far. Returns whether the hooks must
    /// be checked at once.
    pub fn report_bypassed(&mut self, total: u64) -> bool {
        self.bypass.note_total(clock::now(), total)
    }

    /// Checks all hooks and repairs lost ones. This costs some tens of microseconds for each interface,
    /// unless another process holds the kernel's lock. `has_event` says whether something may have changed. If nothing
    /// has, and each program sees packets, at most one check a second is a full one.
    ///
    /// Returns whether the next check must come soon. A single TC hook that works needs none. If it is lost, the
    /// probes reach the socket or stop, and the real-time thread reports both. A second hook or program could hide this.
    pub fn check_hooks(&mut self, has_event: bool) -> bool {
        if has_event {
            self.keep_gate();
        }
        let is_full = has_event
            || self.by_interface.is_empty()
            || clock::now().since(self.full_check_at) >= FULL_CHECK_INTERVAL;
        let are_all_busy = self.are_all_busy();
        if !are_all_busy || is_full {
            self.check_with_routes(is_full.then_some(SAMPLE));
        }
        !are_all_busy || self.by_interface.len() != 1 || self.mode() == EchoMode::User
    }

    /// Whether each hook has seen packets since the last call. This costs one system call for each hook.
    fn are_all_busy(&mut self) -> bool {
        let Ok(programs) = &self.programs else {
            return false;
        };
        let mut are_busy = self.choice != EchoChoice::Xdp;
        for (interface, hook) in &mut self.by_interface {
            are_busy &= programs.seen.of(*interface).is_ok_and(|seen| hook.is_busy(seen));
        }
        are_busy
    }

    /// Whether this interface has a hook.
    fn has(&self, interface: u32) -> bool {
        self.by_interface.contains_key(&interface)
    }

    /// Checks all hooks. Also attaches hooks to the interfaces that lead to the next `route_count` members. `None`: it
    /// reads neither routes nor pins.
    fn check_with_routes(&mut self, route_count: Option<usize>) {
        let now = clock::now();
        if !self.may_change {
            return;
        }
        let programs = match &mut self.programs {
            Ok(programs) => programs,
            Err(stale_hooks) => return stale_hooks.remove(now, self.may_reset),
        };
        if route_count.is_some() {
            self.full_check_at = now;
            self.pins_error = programs.restore_pins().err().map(|error| error.reason());
            self.routes_error = None;
        }
        let mut netlink = match Netlink::open() {
            Ok(netlink) => netlink,
            Err(error) => {
                self.routes_error = Some(format!("routes cannot be read: {error}"));
                return;
            }
        };
        let mut links = BTreeMap::new();
        let mut is_there = |interface: u32| match netlink.link(interface) {
            Ok(link) => {
                links.insert(interface, link);
                true
            }
            Err(error) => error.raw_os_error() != Some(ENODEV),
        };
        self.by_interface.retain(|interface, _| is_there(*interface));
        let mut wanted: BTreeSet<u32> = self.by_interface.keys().copied().collect();
        let mut unreachable = None;
        if let Some(count) = route_count {
            for (interface, pin) in programs.pins.links() {
                if wanted.contains(&interface) || is_there(interface) {
                    wanted.insert(interface);
                } else {
                    // If this fails, the next check tries again.
                    let _ = std::fs::remove_file(pin);
                }
            }
            for (interface, pin) in programs.pins.xdp_links() {
                if !wanted.contains(&interface) && !is_there(interface) {
                    let _ = std::fs::remove_file(pin);
                }
            }
            unreachable = add_routes(
                &mut netlink,
                &self.members,
                &mut self.next_member,
                count,
                &mut wanted,
            );
            if self.is_bypassed || !self.knows_tunnels {
                self.knows_tunnels = add_tunnels(&mut netlink, self.is_bypassed, &mut wanted).is_ok();
            }
        }
        // Only XDP needs all interfaces. Without their list, nothing shows that it is harmless.
        let all_links = match (self.choice == EchoChoice::Xdp)
            .then(|| netlink.links())
            .transpose()
        {
            Ok(all_links) => all_links,
            Err(error) => {
                self.routes_error = Some(format!("interfaces cannot be read: {error}"));
                return;
            }
        };
        let mut has_attached = false;
        for interface in wanted {
            let link_result = links
                .remove(&interface)
                .map_or_else(|| netlink.link(interface), Ok);
            let Ok(link) = link_result else { continue };
            let mut context = HookContext {
                programs,
                netlink: &mut netlink,
                choice: self.choice,
                xdp_obstacle: all_links.as_ref().and_then(|all| XdpObstacle::at(&link, all)),
                interface,
                link: &link,
                may_reset: self.may_reset,
                now,
            };
            has_attached |= match self.by_interface.get_mut(&interface) {
                Some(hook) => context.check(hook, self.bypass.is_lasting(now)),
                None => {
                    let hook = context.create_hook();
                    self.by_interface.insert(interface, hook);
                    true
                }
            };
        }
        if has_attached {
            self.bypass.reset();
            programs.remove_superseded();
        }
        let explained = |hook: &Hook| hook.mode == EchoMode::User || hook.hidden_by.is_some();
        self.is_bypassed = self.bypass.is_lasting(now) && !self.by_interface.values().any(explained);
        if self.by_interface.is_empty() && route_count.is_some() {
            let why = unreachable.map_or_else(|| "no address is known".to_owned(), |error| error.to_string());
            self.routes_error = Some(format!("no interface leads to a member: {why}"));
        }
        if has_attached {
            self.keep_gate();
        }
    }

    /// How probes are answered. With several interfaces, this is the weakest mode of them. If the probes come through
    /// IPsec or an interface without a hook, the socket answers.
    #[must_use]
    pub fn mode(&self) -> EchoMode {
        if self.is_bypassed {
            return EchoMode::User;
        }
        let modes = self.by_interface.values().map(|hook| hook.mode);
        modes.min().unwrap_or(EchoMode::User)
    }

    /// Each interface with its mode, why it has no better one, how often its hook was lost, and which program hides it.
    #[must_use]
    pub fn reason(&self) -> String {
        if let Err(stale_hooks) = &self.programs {
            return stale_hooks.why.clone();
        }
        if !self.may_change {
            return "no member is known yet".to_owned();
        }
        let mut parts: Vec<String> = self.routes_error.iter().cloned().collect();
        parts.extend(self.by_interface.values().map(ToString::to_string));
        if self.is_bypassed {
            parts.push("authentic packets bypass the hooks and reach the socket: is the node network a tunnel, such as IPsec or IP-in-IP?".to_owned());
        }
        let pins_error = self.pins_error.iter();
        parts.extend(pins_error.map(|why| format!("pins are lost and cannot be restored: {why}")));
        parts.join("; ")
    }

    /// Why the program of an earlier agent may still be attached. It would answer instead of the socket, and
    /// keep the echoes to this agent's probes.
    #[must_use]
    pub fn obstacle(&self) -> Option<&str> {
        self.programs.as_ref().err()?.obstacle()
    }

    /// Whether an earlier agent has left the gate on, or its hooks.
    #[must_use]
    pub fn is_gate_left(&self) -> bool {
        self.gate.is_left()
    }

    /// Attaches the gate's hooks where they are missing, and checks that each is the first program at its interface.
    ///
    /// # Errors
    /// Packets could pass a shut gate, or echoes could not.
    pub fn check_gate(&mut self) -> Result<(), HookFault> {
        let (mode, with_echo) = (self.mode(), self.by_interface.keys().copied().collect());
        self.gate
            .check(self.programs.as_deref_mut().ok(), (mode, &with_echo))
    }

    /// Gives new interfaces the hook of a gate that is on. Until the next regular check, they would bypass it.
    fn keep_gate(&mut self) {
        if self.gate.is_on() {
            let _reported_by_the_next_check = self.check_gate();
        }
    }

    /// The directory of the pins that keep the gate in the kernel.
    #[must_use]
    pub fn gate_pins(&self) -> &Path {
        self.gate.pins.root()
    }

    /// Removes the gate's hooks.
    ///
    /// # Errors
    /// The gate is on, or a pin cannot be removed.
    pub fn detach_gate(&self) -> Result<(), Error> {
        self.gate.detach()
    }

    /// Drops the packets that have passed the gate, and still wait in a qdisc.
    ///
    /// # Errors
    /// An interface cannot be changed.
    pub fn flush_gate(&self) -> io::Result<()> {
        self.gate.flush()
    }

    /// Switches off each interface that has a hook of the gate.
    ///
    /// # Errors
    /// An interface cannot be changed.
    pub fn disconnect_gate(&self) -> io::Result<()> {
        self.gate.disconnect()
    }

    /// Number of times that hooks were lost so far.
    #[must_use]
    pub fn losses(&self) -> u32 {
        self.by_interface.values().map(|hook| hook.retries.losses()).sum()
    }
}

/// Adds the interfaces that lead to the next `count` members. It continues where the last call ended. Returns
/// the last error, if any.
fn add_routes(
    netlink: &mut Netlink,
    members: &[IpAddr],
    next_member: &mut usize,
    count: usize,
    wanted: &mut BTreeSet<u32>,
) -> Option<io::Error> {
    let mut unreachable = None;
    let count = count.min(members.len());
    for member in members.iter().cycle().skip(*next_member).take(count) {
        match netlink.hops_to(*member, RouteQuery::default()) {
            Ok(hops) => wanted.extend(hops.iter().map(|hop| hop.interface)),
            Err(error) => unreachable = Some(error),
        }
    }
    *next_member = (*next_member + count).checked_rem(members.len()).unwrap_or(0);
    unreachable
}

/// Adds IP tunnels, whether or not a route leads to them: those that have the filter of an earlier agent, as no pin names
/// them, and all that are up if probes bypass the hooks.
fn add_tunnels(netlink: &mut Netlink, is_bypassed: bool, wanted: &mut BTreeSet<u32>) -> io::Result<()> {
    for tunnel in netlink.links()?.iter().filter(|link| link.is_ip_tunnel()) {
        if (is_bypassed && tunnel.is_up) || is_filtered(&tunnel.name)? {
            wanted.insert(tunnel.index);
        }
    }
    Ok(())
}

/// Events about interfaces and their filters, in the network namespace in which this was opened. They let the agent
/// check its hooks at once, and not only at the next regular check.
pub struct HookEvents(OwnedFd);

impl HookEvents {
    /// Starts to listen.
    ///
    /// # Errors
    /// No netlink socket can be opened.
    pub fn open() -> io::Result<Self> {
        Ok(Self(subscribe(LINKS | FILTERS)?))
    }

    /// Reads all events that have arrived. Returns whether one of them is about an interface of these hooks,
    /// or some were lost. While the gate is on, each interface counts, because it may be a new network card.
    pub fn concern(&self, hooks: &Hooks) -> bool {
        let mut datagram = [0; EVENT_SIZE];
        let mut concerns = false;
        for _ in 0..BACKLOG {
            match recv(&self.0, datagram.as_mut_slice(), RecvFlags::DONTWAIT) {
                Ok((length, _)) => {
                    let event = datagram.get(..length).unwrap_or_default();
                    concerns |=
                        hooks.gate.is_on() || interfaces_in(event).any(|interface| hooks.has(interface));
                }
                Err(Errno::AGAIN) => break,
                // ENOBUFS: the socket could not hold all events.
                Err(_) => concerns = true,
            }
        }
        concerns
    }
}

impl AsFd for HookEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
