//! The IDs by which this network namespace knows others.

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd};

use super::{Netlink, attribute, invalid_answer, push_attribute, u32_of};

const RTM_GETNSID: u16 = 90;
const NETNSA_NSID: u16 = 1;
const NETNSA_FD: u16 = 3;
/// Length of `rtgenmsg`, with its padding.
const NAMESPACE_HEADER: usize = 4;

/// The ID of another network namespace. It is valid only in the namespace that has given it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamespaceId(u32);

impl NamespaceId {
    /// Reads an attribute. A negative number means that the namespace has no ID.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        u32_of(bytes).filter(|id| id.cast_signed() >= 0).map(Self)
    }
}

impl Netlink {
    /// The ID of a network namespace. A list of the interfaces gives one to each namespace that holds a peer.
    pub(crate) fn namespace_id(&mut self, namespace: BorrowedFd<'_>) -> io::Result<Option<NamespaceId>> {
        let mut body = vec![0; NAMESPACE_HEADER];
        push_attribute(&mut body, NETNSA_FD, &namespace.as_raw_fd().to_ne_bytes());
        let attributes = self.request(RTM_GETNSID, &body)?.get(NAMESPACE_HEADER..);
        let id = attributes.and_then(|attributes| attribute(attributes, NETNSA_NSID));
        id.map(NamespaceId::read).ok_or_else(invalid_answer)
    }
}
