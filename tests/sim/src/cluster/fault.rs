//! The faults of a simulated cluster, and how the cluster carries them out.

use std::net::IpAddr;
use std::rc::Rc;

use detector_common::packet::health;
use detector_controller::double::ApiFault;
use detector_core::message::GoodbyeReason;
use detector_k8s::objects::Node;

use super::{Cluster, MS, PodReach, Program, ScheduledAction};
use crate::members;
use crate::network::{Bursts, Firewall, ProcessId, Rule};
use crate::wake_delays::WakeDelays;
use crate::world::Lateness;

/// A fault, or the end of a fault. Hosts are given by index, and times in nanoseconds.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The host loses its power.
    Crash(u32),
    /// The host gets power again: it starts a new boot with a new agent.
    Boot(u32),
    /// The same, but only its kubelet starts.
    BootWithoutAgent(u32),
    /// Somebody else changes the Node of this host.
    ChangeNode(u32, fn(&mut Node)),
    /// An operator runs `kubectl detector fence`, if the host is off.
    Fence(u32),
    /// The agent says goodbye for this reason. It runs until another fault ends it.
    Goodbye(u32, GoodbyeReason),
    /// The agent is killed by SIGKILL. The kernel program stays.
    KillAgent(u32),
    /// A new agent starts on the running kernel, with a new random incarnation.
    StartAgent(u32),
    /// The hypervisor stops the host for this time.
    Pause(u32, u64),
    /// The receive path of the host stalls for this time, as its softirqs do not run.
    StallReceivePath(u32, u64),
    /// A process gets no CPU for this time.
    StopProcess(ProcessId, u64),
    /// From now on, the processes of this host get the CPU late.
    Lateness(u32, Lateness),
    /// From now on, the processes of this host wait for a processor at each wake. None ends this.
    WakeDelays(u32, Option<WakeDelays>),
    /// The network loses each packet with this probability, in each direction.
    Loss(f64),
    /// The network loses packets from this host with the first probability, and packets to it with the
    /// second.
    HostLoss(u32, f64, f64),
    /// From now on, these hosts reach the pods of the host.
    PodReach(u32, PodReach),
    /// The uplink of the host fails in bursts. None ends them.
    Bursts(u32, Option<Bursts>),
    /// The uplink of the host is cut (true) or repaired. This concerns the mesh and the API.
    CutUplink(u32, bool),
    /// A firewall drops all packets from and to the mesh port of the host. The API stays reachable.
    MeshClosed(u32, bool),
    /// A firewall drops the packets to the sockets on the mesh port of the host. Its kernel program still
    /// answers.
    InputClosed(u32, bool),
    /// The host gets this firewall.
    Firewall(u32, Firewall),
    /// These hosts move to this side of a partition. The API server is on side 0, and [`crate::network::FIREWALLED`] reaches it too.
    Partition(Vec<u32>, u32),
    /// A rule for the packets from the first host to the second.
    LinkRule(u32, u32, Rule),
    /// The API server answers no call (false), or all calls again.
    Api(bool),
    /// The API server is slow, hangs or fails for some requests, as with a webhook.
    ApiFault(Box<ApiFault>),
    /// The open connections of this host's agent to the API server carry nothing more. New ones work.
    FreezeConnections(u32),
    /// From now on, the stewards' watches lag by this time. Reads are current.
    WatchLag(u64),
    /// From now on, so many pods fit on a Node. None: any number.
    Capacity(Option<usize>),
    /// From now on, the API server is short of CPU: it handles one request after the other, and needs this time for each.
    ServiceTime(u64),
    /// From now on, a pod that is bound to a Node is Ready after this time.
    StartTime(u64),
    /// A user scales this workload.
    Scale(&'static str, usize),
    /// A user turns the pause switch on (true) or off.
    PauseSwitch(bool),
    /// All faults of [`Self::ApiFault`] end.
    EndApiFaults,
    /// The steward with this index is killed by SIGKILL.
    KillSteward(usize),
    /// A new steward with a new id starts in the place of this one. All agents and stewards get the new
    /// roster.
    StartSteward(usize),
    /// The agent of this host gets an old roster. It has only the members on the listed hosts.
    OldRoster(u32, Vec<u32>),
    /// All agents and stewards get the current roster.
    CurrentRoster,
    /// The current roster has a new key for the agent of this host. The next agent there uses it. No process
    /// has read the new roster yet.
    NewKey(u32),
    /// This agent or steward reads the current roster.
    ReadRoster(ProcessId),
    /// `detector cleanup` runs after the goodbye. The agent ends, and its kernel program is removed with all
    /// its maps.
    Cleanup(u32),
    /// A Ready pod on a living host gets this address.
    ReuseAddress(IpAddr),
    /// The healthz port of the kubelet on this host answers (true) or does not.
    Kubelet(u32, bool),
}

/// A fault of a steward, right after one of its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StewardFault {
    /// The steward is killed.
    Kill,
    /// All stewards are killed.
    KillAll,
    /// The steward's process gets no CPU for this time.
    Stop(u64),
    /// The hypervisor stops the steward's host for this time.
    Pause(u64),
}

impl Cluster {
    /// Carries out a fault now.
    pub(super) fn cause_fault(&mut self, fault: Fault) {
        let now = self.world.now();
        match fault {
            Fault::Crash(host) => {
                self.world.crash(host);
                self.kill_stewards_of(host);
                if let Some(api) = &mut self.api {
                    api.stop_containers(&members::name(host));
                }
                self.update_kubelets();
            }
            Fault::ChangeNode(host, change) => {
                self.api_mut().change_node(&members::name(host), change);
                self.send_watch_events();
            }
            Fault::Boot(host) | Fault::BootWithoutAgent(host) => {
                let boot = members::boot(&mut self.rng);
                self.world.boot(host, boot);
                if let Some(api) = &mut self.api {
                    api.set_boot(&members::name(host), boot);
                }
                if matches!(fault, Fault::Boot(_)) {
                    self.schedule
                        .push(now + 300 * MS, ScheduledAction::StartAgent(host));
                }
                self.update_kubelets();
            }
            Fault::Fence(host) => {
                if !self.world.host(host).on {
                    self.api_mut().fence(&members::name(host));
                    self.send_watch_events();
                }
            }
            Fault::Goodbye(host, reason) => {
                self.tell_keeper_goodbye(host, reason);
                self.world.with_process(ProcessId::agent(host), |program, now| {
                    if let Program::Agent(agent) = program {
                        agent.handle_goodbye(reason, now);
                    }
                });
            }
            Fault::KillAgent(host) => self.world.kill(ProcessId::agent(host)),
            Fault::StartAgent(host) => self.start_agent(host),
            Fault::Pause(host, length) => {
                self.world.pause(host, length);
                self.interrupt_kubelet(host, length);
            }
            Fault::StallReceivePath(host, length) => self.world.stall_receive_path(host, length),
            Fault::StopProcess(process, length) => self.world.stop_process(process, length),
            Fault::Lateness(host, lateness) => self.world.set_lateness(host, lateness),
            Fault::WakeDelays(host, delays) => self.world.set_wake_delays(host, delays),
            Fault::Loss(loss) => self.world.network.set_loss(loss),
            Fault::HostLoss(host, outgoing, incoming) => {
                self.world.network.set_host_loss(host, outgoing, incoming);
                self.update_kubelets();
            }
            Fault::PodReach(host, reach) => _ = self.pod_reach.insert(host, reach),
            Fault::Bursts(host, bursts) => self.world.network.set_bursts(host, bursts, now),
            Fault::CutUplink(host, is_cut) => {
                self.world.set_uplink_cut(host, is_cut);
                self.update_kubelets();
            }
            Fault::MeshClosed(host, closed) => self.world.network.set_mesh_closed(host, closed),
            Fault::InputClosed(host, closed) => self.world.network.set_input_closed(host, closed),
            Fault::Firewall(host, firewall) => self.world.network.set_firewall(host, firewall),
            Fault::Partition(hosts, side) => {
                for host in hosts {
                    self.world.network.set_side(host, side);
                }
                self.update_kubelets();
            }
            Fault::LinkRule(from, to, rule) => self.world.network.set_rule(from, to, rule),
            Fault::Api(open) => {
                self.api_open = open;
                if let Some(api) = &mut self.api {
                    api.set_down(!open, now);
                }
            }
            Fault::ApiFault(fault) => self.api_mut().faults().add(*fault),
            Fault::FreezeConnections(host) => self.frozen_connections.push(host),
            Fault::WatchLag(time) => self.watch_lag = time,
            Fault::ServiceTime(time) => self.api_mut().set_service_time(time),
            Fault::Capacity(pods) => self.api_mut().set_capacity(pods),
            Fault::StartTime(time) => self.api_mut().set_start_time(time),
            Fault::Scale(workload, replicas) => {
                self.api_mut().scale(workload, replicas, now);
                self.send_watch_events();
            }
            Fault::PauseSwitch(is_on) => {
                self.api_mut().set_paused(is_on);
                self.send_watch_events();
            }
            Fault::EndApiFaults => self.api_mut().faults().clear(),
            Fault::KillSteward(steward) => self.kill_steward(steward),
            Fault::StartSteward(steward) => self.replace_steward(steward),
            Fault::OldRoster(host, hosts) => {
                let mut partial = (*self.roster).clone();
                partial
                    .members
                    .retain(|id, _| self.hosts_of.get(id).is_some_and(|host| hosts.contains(host)));
                self.give_roster(host, &partial);
            }
            Fault::CurrentRoster => self.give_all_rosters(),
            Fault::NewKey(host) => {
                let key = members::another_key(&mut self.rng);
                let roster = Rc::make_mut(&mut self.roster);
                if let Some(member) = roster.members.get_mut(&members::agent_id(host)) {
                    member.key = Some(key);
                }
            }
            Fault::ReadRoster(process) => {
                let mut stewards = self.stewards.iter();
                match stewards.position(|steward| steward.process() == process) {
                    Some(steward) => self.give_steward_roster(steward),
                    None => self.give_roster(process.host, &Rc::clone(&self.roster)),
                }
            }
            Fault::Cleanup(host) => {
                self.world.kill(ProcessId::agent(host));
                self.world.unload(host);
            }
            Fault::ReuseAddress(address) => {
                if let Some(api) = &mut self.api {
                    api.reuse_address(address);
                }
                self.send_watch_events();
            }
            Fault::Kubelet(host, up) => {
                let usual = self.usual_health(host) & !health::MAY_STALL;
                self.world.with_process(ProcessId::agent(host), |program, now| {
                    if let Program::Agent(agent) = program {
                        let bits = if up { 0 } else { health::KUBELET_DOWN };
                        agent.handle_health(usual | bits, now);
                    }
                });
            }
        }
    }

    /// Carries out the pending fault of a steward, if it has just made the write before this fault.
    pub(super) fn cause_steward_fault(&mut self, steward: usize) {
        let Some((nth, fault)) = self.stewards[steward].pending_fault else {
            return;
        };
        if self.stewards[steward].writes != nth {
            return;
        }
        self.stewards[steward].pending_fault = None;
        let (host, process) = (self.stewards[steward].host, self.stewards[steward].process());
        match fault {
            StewardFault::Kill => self.kill_steward(steward),
            StewardFault::KillAll => (0..self.stewards.len()).for_each(|steward| self.kill_steward(steward)),
            StewardFault::Stop(length) => self.world.stop_process(process, length),
            StewardFault::Pause(length) => self.cause_fault(Fault::Pause(host, length)),
        }
    }
}
