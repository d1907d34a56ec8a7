//! Disables and enables a port of a bridge by netlink. Starting the program `bridge` would stretch a short gap on a busy machine.

use std::io;
use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

use crate::netns::Namespace;

/// The states `BR_STATE_DISABLED` and `BR_STATE_FORWARDING`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum PortState {
    Disabled = 0,
    Forwarding = 3,
}

#[derive(Debug)]
pub(crate) struct BridgePort {
    socket: OwnedFd,
    index: u32,
}

impl BridgePort {
    pub(crate) fn open(namespace: &Namespace, name: &str) -> Result<Self> {
        let open = || {
            socket_with(
                AddressFamily::NETLINK,
                SocketType::RAW,
                SocketFlags::CLOEXEC,
                None,
            )
        };
        let socket = namespace.enter(open)??;
        let index = name_to_index(&socket, name).with_context(|| format!("the port {name}"))?;
        Ok(Self { socket, index })
    }

    /// Does the same as `bridge link set dev NAME state STATE`.
    pub(crate) fn set(&self, state: PortState) -> Result<()> {
        let request: [&[u8]; 10] = [
            // nlmsghdr: length, type, flags, and neither a sequence number nor a port
            &40_u32.to_ne_bytes(),
            &libc::RTM_SETLINK.to_ne_bytes(),
            &u16::try_from(libc::NLM_F_REQUEST | libc::NLM_F_ACK)?.to_ne_bytes(),
            &[0; 8],
            // ifinfomsg: family, index, and no flags
            &[libc::AF_BRIDGE.try_into()?, 0, 0, 0],
            &self.index.to_ne_bytes(),
            &[0; 8],
            // rtattr: length, type, and one byte with its padding
            &5_u16.to_ne_bytes(),
            &libc::IFLA_PROTINFO.to_ne_bytes(),
            &[state as u8, 0, 0, 0],
        ];
        send(&self.socket, &request.concat(), SendFlags::empty())?;
        // The answer has a header, and then the negative error number.
        let mut answer = [0; 20];
        recv(&self.socket, &mut answer, RecvFlags::empty())?;
        let [.., a, b, c, d] = answer;
        match i32::from_ne_bytes([a, b, c, d]) {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(-error))
                .with_context(|| format!("setting a port to {state:?}")),
        }
    }
}
