//! When an agent tries the port of an API server that stewards have listed.
//!
//! A host without an API server cannot even report its trouble, so no agent takes a steward's word for this. The address may have
//! moved to another host, a firewall may drop only our probes, or the list may be false.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::time::Instant;

/// Maximum number of listed ports. It also limits the traffic that false lists can cause.
pub const MAX_TRIED: usize = 16;

/// A port is silent when so many tries in a row have had no answer.
const UNANSWERED: u8 = 3;

/// Pause after each of these tries. They fit between a verdict and the first reset.
const FIRST_PAUSE: Duration = Duration::from_millis(200);

/// Pause after each later try.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
struct Tries {
    /// Number of tries in a row that were sent. The last one still waits for its answer.
    sent: u8,
    next_at: Instant,
}

/// The tries of all listed ports. One that has answered is not listed any more.
#[derive(Clone, Debug, Default)]
pub struct PortTries(BTreeMap<SocketAddr, Tries>);

impl PortTries {
    /// Tries exactly these ports from now on.
    pub(crate) fn set(&mut self, ports: impl IntoIterator<Item = SocketAddr>) {
        let with_tries = |port| (port, self.0.get(&port).copied().unwrap_or_default());
        self.0 = ports.into_iter().map(with_tries).collect();
    }

    /// Whether this host has found the port silent itself.
    pub(crate) fn is_silent(&self, port: SocketAddr) -> bool {
        self.0.get(&port).is_some_and(|tries| tries.sent > UNANSWERED)
    }

    /// Whether this port is listed.
    #[must_use]
    pub fn contains(&self, port: SocketAddr) -> bool {
        self.0.contains_key(&port)
    }

    /// A port whose next try is due. Report that try to [`Self::note_try`].
    #[must_use]
    pub fn due(&self, now: Instant) -> Option<SocketAddr> {
        self.0
            .iter()
            .find_map(|(port, tries)| (tries.next_at <= now).then_some(*port))
    }

    /// Notes a try. A host that cannot send one knows nothing. Returns whether the port has become silent, or is no longer.
    pub fn note_try(&mut self, port: SocketAddr, is_sent: bool, now: Instant) -> bool {
        let was_silent = self.is_silent(port);
        if let Some(tries) = self.0.get_mut(&port) {
            tries.sent = if is_sent { tries.sent.saturating_add(1) } else { 0 };
            tries.next_at = now
                + if (1..=UNANSWERED).contains(&tries.sent) {
                    FIRST_PAUSE
                } else {
                    PAUSE
                };
        }
        self.is_silent(port) != was_silent
    }

    /// When the next try is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        self.0
            .values()
            .map(|tries| tries.next_at)
            .min()
            .unwrap_or(Instant::NEVER)
    }
}
