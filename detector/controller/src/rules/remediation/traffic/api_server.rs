//! The API server of a silent node. client-go would wait for it for 45 s, which costs a controller its Lease.
//!
//! Like the [redraws](super::redraws), this rests on the watches and needs no request. Each agent
//! [tries the port itself](detector_core::port_tries) before it resets anything.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::context::Context;
use crate::model::api::Watch;
use detector_core::identity::MemberId;
use detector_core::verdict::Verdict;

/// The node's endpoints in the Service `kubernetes`. They leave it within half a minute, but direct clients go on calling them.
#[derive(Debug, Default)]
pub(super) struct ApiServer(BTreeSet<SocketAddr>);

impl ApiServer {
    /// Adds the endpoints that the Service has now.
    pub(super) fn update(&mut self, member: MemberId, context: &Context) {
        // These watches show the opt-outs and the pause switch.
        let mut watches = [Watch::Nodes, Watch::Settings].into_iter();
        if watches.all(|watch| context.watches.is_current(watch, context.now)) {
            self.0.extend(servers_on(member, context));
        } else if servers_on(member, context).next().is_some() {
            context.wake_at(context.now + Duration::from_secs(1));
        }
    }

    /// Its ports, if their clients have another server.
    pub(super) fn ports(&self, member: MemberId, context: &Context) -> impl Iterator<Item = SocketAddr> {
        let has_alternative = !self.0.is_empty() && has_other_server(member, context);
        self.0.iter().copied().filter(move |_| has_alternative)
    }
}

/// The endpoints of the Service that have an address of this member.
fn servers_on(member: MemberId, context: &Context) -> impl Iterator<Item = SocketAddr> {
    let member = context.mesh.members.get(&member);
    let servers = context.slices.api_servers.iter().copied();
    servers.filter(move |server| member.is_some_and(|member| member.addresses.contains(&server.ip())))
}

/// Whether the Service has an endpoint that no list covers.
fn has_other_server(member: MemberId, context: &Context) -> bool {
    let is_silent = |other: &MemberId| {
        matches!(context.verdicts.get(*other), Some((_, Verdict::Dead))) || context.outage.holds(*other)
    };
    let suspected = context.mesh.suspected.iter().map(|(other, _)| other);
    let doubtful = suspected.chain(context.outage.members.keys()).copied();
    let silent = doubtful.filter(is_silent).chain([member]);
    let covered = BTreeSet::from_iter(silent.flat_map(|member| servers_on(member, context)));
    let mut servers = context.slices.api_servers.iter();
    servers.any(|server| !covered.contains(server))
}
