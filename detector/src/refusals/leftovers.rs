//! IO: closes the sockets that their [challenge](super::challenge) has not ended.
//!
//! The challenge goes first, because its reset gives the socket's owner `ECONNRESET`. A closed socket gives `ECONNABORTED`, after
//! which clients such as client-go repeat no request.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use detector_core::time::Instant;

use crate::clock;
use crate::netlink::Netlink;
use crate::netlink::sockets::Socket;

/// The time for a challenge and its reset. Neither leaves the host, so only a busy kernel needs any.
const WAIT: Duration = Duration::from_millis(100);

/// The sockets that are closed soon, unless they have ended by then.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// The oldest are first, each group with the way into its network namespace.
    waiting: VecDeque<(Instant, Netlink, Vec<Socket>)>,
    /// The last logged reason why sockets cannot be closed.
    logged: Option<io::ErrorKind>,
}

impl Leftovers {
    /// Adds sockets that `netlink` has listed.
    pub(super) fn add(&mut self, netlink: Netlink, sockets: Vec<Socket>) {
        if !sockets.is_empty() {
            self.waiting.push_back((clock::now() + WAIT, netlink, sockets));
        }
    }

    /// When to call [`Self::close_due`].
    pub(super) fn poll_timeout(&self) -> Instant {
        self.waiting.front().map_or(Instant::NEVER, |(at, ..)| *at)
    }

    /// Closes the sockets whose time is over. A kernel that cannot do this never can, so it is not repeated.
    pub(super) fn close_due(&mut self) {
        while let Some((_, mut netlink, sockets)) = self.waiting.pop_front_if(|(at, ..)| *at <= clock::now())
        {
            for socket in &sockets {
                if let Err(error) = netlink.close_socket(socket) {
                    self.warn(&error);
                }
            }
        }
    }

    /// Logs why sockets cannot be listed or closed, unless that is known.
    pub(super) fn warn(&mut self, error: &io::Error) {
        if self.logged.replace(error.kind()) != Some(error.kind()) {
            tracing::warn!(
                %error,
                "cannot close sockets to dead pods, so only a reset can end them (it needs CAP_NET_ADMIN, \
                 CONFIG_INET_DIAG_DESTROY, and the kernel module tcp_diag)"
            );
        }
    }
}
