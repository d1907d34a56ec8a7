//! The API server of a silent node. Its new clients get another one from the verdict on, and its open connections end early.
//!
//! client-go would otherwise wait for 45 s, which costs a controller its Lease. Like the [redraws](super::redraws), this rests on
//! the watches and needs no request. Each agent [tries the port itself](detector_core::port_tries) before it resets anything.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::context::Context;
use crate::model::api::Watch;
use crate::rules::remediation::redraws::is_allowed;
use crate::rules::remediation::rejections::TCP_GIVES_UP;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::failure::FailedNode;
use detector_core::identity::MemberId;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::verdict::Verdict;

/// Whether this member has an API server, and is silent.
pub(crate) fn is_silent(member: MemberId, context: &Context) -> bool {
    let is_dead = matches!(context.verdicts.get(member), Some((_, Verdict::Dead)));
    (is_dead || context.outage.holds(member))
        && context.config.settings.end_connections_after.is_some()
        && servers_on(member, context).next().is_some()
}

/// The endpoints of the Service `kubernetes` that have an address of this member.
fn servers_on(member: MemberId, context: &Context) -> impl Iterator<Item = SocketAddr> {
    let member = context.mesh.members.get(&member);
    let servers = context.slices.api_servers.iter().copied();
    servers.filter(move |server| member.is_some_and(|member| member.addresses.contains(&server.ip())))
}

/// The rule for one silence.
#[derive(Debug, Default)]
pub(crate) struct ApiServer {
    /// The node's endpoints. They leave the Service within half a minute, but direct clients go on calling them.
    ports: BTreeSet<SocketAddr>,
}

impl Rule for ApiServer {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let member = subject.incident.subject;
        let dead = subject.failure.as_deref().filter(|node| node.is_dead());
        let is_silent = (dead.is_some() || context.outage.holds(member)) && context.is_known(member);
        if !is_silent || dead.is_some_and(|node| context.reached(node.failed_at + TCP_GIVES_UP)) {
            self.ports.clear();
        }
        // These watches show the opt-outs and the pause switch.
        let mut watches = [Watch::Nodes, Watch::Settings].into_iter();
        if is_silent && watches.all(|watch| context.watches.is_current(watch, context.now)) {
            self.ports.extend(servers_on(member, context));
        } else if is_silent {
            context.wake_at(context.now + Duration::from_secs(1));
        }
        let scope = scope(member, dead, context);
        let wanted = Vec::from_iter(
            self.ports
                .iter()
                .filter_map(|&port| Some(RefusedAddress::port(port, scope?))),
        );
        // After a pause of this steward, its verdicts may be old.
        if wanted.is_empty() || context.reached(context.mesh.stale_until) {
            context.tell_agents(ListKind::ApiServer, &subject.incident, wanted);
        }
        !self.ports.is_empty()
    }
}

/// What becomes of the clients. None: they are left alone.
fn scope(member: MemberId, dead: Option<&FailedNode>, context: &Context) -> Option<RefusalScope> {
    if !is_allowed(member, dead.is_some(), context) || !has_other_server(member, context) {
        None
    } else if dead.is_some_and(|node| node.is_early_end_due(context)) {
        Some(RefusalScope::All)
    } else {
        context.config.settings.redraws.then_some(RefusalScope::Redraw)
    }
}

/// Whether the Service has an endpoint that no list covers.
fn has_other_server(member: MemberId, context: &Context) -> bool {
    let doubtful = context
        .mesh
        .suspected
        .iter()
        .map(|(other, _)| other)
        .chain(context.outage.members.keys());
    let silent = doubtful
        .copied()
        .filter(|other| is_silent(*other, context))
        .chain([member]);
    let covered = BTreeSet::from_iter(silent.flat_map(|member| servers_on(member, context)));
    context
        .slices
        .api_servers
        .iter()
        .any(|server| !covered.contains(server))
}
