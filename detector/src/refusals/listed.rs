//! What the stewards have listed, and since when each address is known to be silent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_core::message::refusal_list::RefusalScope::{All, New, Redraw};
use detector_core::pod_ranges::PodRanges;
use detector_core::refusals::Refused;
use detector_core::time::Instant;

/// Stewards end a port of a rejected pod or of an API server only after a second of silence.
const PORT_SILENCE: Duration = Duration::from_millis(800);

/// The addresses and ports of the last change.
#[derive(Clone, Debug, Default)]
pub(super) struct Listed {
    pub(super) ranges: PodRanges,
    pub(super) refused: Refused,
    pub(super) silent_since: BTreeMap<IpAddr, Instant>,
    /// The pods that are not rejected, but have a port that ends. That of a webhook ends at the verdict.
    early: BTreeSet<IpAddr>,
}

impl Listed {
    pub(super) fn update(
        &mut self,
        refused: &Refused,
        is_api_server: impl Fn(SocketAddr) -> bool,
        now: Instant,
    ) {
        let since = |address| (address, self.silent_since.get(&address).copied().unwrap_or(now));
        self.silent_since = refused.with_scope(Redraw).into_iter().map(since).collect();
        self.early.clear();
        for (port, scope) in refused.ports.iter().filter(|(_, scope)| **scope >= All) {
            if !is_api_server(*port) && refused.addresses.get(&port.ip()) < Some(&New) {
                self.early.insert(port.ip());
            } else if self.refused.ports.get(port) != Some(scope) {
                let since = self.silent_since.entry(port.ip()).or_insert(now);
                *since = now.before(PORT_SILENCE).min(*since);
            }
        }
        self.refused.clone_from(refused);
    }

    /// Whether this peer can be a Service. A listed one is none, and its socket must be able to answer when its own time comes.
    pub(super) fn may_be_service(&self, peer: SocketAddr) -> bool {
        self.ranges.covers(peer.ip())
            && self.refused.scope_at(peer).is_none()
            && !self.early.contains(&peer.ip())
    }
}
