//! IO: [tries the ports](detector_core::port_tries) of listed API servers, past our own rules.
//!
//! An answer from another host ends the refusal in the kernel, as any packet does. The socket also shows the answers that the
//! kernel does not count: those of a firewall, and those of this host, to which a virtual address can move.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use detector_common::reject::OWN_TRY;
use detector_core::refusals::Refusals;
use socket2::{Domain, Socket, Type};

use super::challenge::has_no_route;
use crate::clock;

/// The last try of each port.
#[derive(Debug, Default)]
pub(super) struct OpenTries(BTreeMap<SocketAddr, Socket>);

impl OpenTries {
    /// Takes in the answers, and starts the tries that are due. Returns whether the table must change.
    pub(super) fn advance(&mut self, refusals: &mut Refusals) -> bool {
        self.0.retain(|port, _| refusals.tries.contains(*port));
        let mut has_changed = self.take_answers(refusals);
        while let Some(port) = refusals.tries.due(clock::now()) {
            let socket = connect(port).inspect_err(|error| {
                tracing::warn!(%port, %error, "cannot try a listed API server, so its connections stay");
            });
            has_changed |= refusals.tries.note_try(port, socket.is_ok(), clock::now());
            self.0.extend(socket.map(|socket| (port, socket)));
        }
        // This host itself answers at once.
        self.take_answers(refusals) || has_changed
    }

    fn take_answers(&mut self, refusals: &mut Refusals) -> bool {
        let before = self.0.len();
        for (port, _) in self.0.extract_if(.., |_, socket| is_answered(socket)) {
            tracing::info!(%port, "a listed API server answers; leaving its connections alone");
            refusals.handle_heard(port.ip());
        }
        self.0.len() < before
    }
}

/// Starts a connection. A missing route counts as a try, because that of a dead host is often withdrawn.
fn connect(to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
    socket.set_priority(OWN_TRY)?;
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) && !has_no_route(&error) => Err(error),
        _ => Ok(socket),
    }
}

fn is_answered(socket: &Socket) -> bool {
    let error = socket.take_error().ok().flatten().map(|error| error.kind());
    socket.peer_addr().is_ok()
        || matches!(
            error,
            Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset)
        )
}
