//! Empties the queueing disciplines of an interface.

use std::io;
use std::time::Duration;

use super::link::Link;
use super::{Netlink, attribute, push_attribute, u32_of, write_at};

const RTM_NEWQDISC: u16 = 36;
const RTM_DELQDISC: u16 = 37;
const RTM_GETQDISC: u16 = 38;
/// `NLM_F_CREATE` and `NLM_F_REPLACE`.
const CREATE_OR_REPLACE: u16 = 0x500;
const TCA_KIND: u16 = 1;
const TCA_STATS2: u16 = 7;
const TCA_STATS_QUEUE: u16 = 3;
/// `TC_H_ROOT`.
const ROOT: u32 = u32::MAX;
/// A handle that no other qdisc has: "nf".
const HANDLE: u32 = 0x6e66_0000;
/// Length of `tcmsg`.
const QDISC_HEADER: usize = 20;

/// A queue is stuck if it is not empty at any of so many looks, with this pause.
const LOOKS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(20);

impl Netlink {
    /// Drops the packets that wait in the qdiscs of these interfaces, as long as `is_wanted`. Returns the first error, but tries
    /// all.
    ///
    /// Older kernels do so whenever the length of the queue changes. Newer ones keep the packets, so a qdisc that stays stuck
    /// is replaced by the default one, which loses its settings.
    #[expect(clippy::disallowed_methods, reason = "IO code that waits for the kernel")]
    pub(crate) fn flush_queues(
        &mut self,
        mut links: Vec<Link>,
        is_wanted: impl Fn() -> bool,
    ) -> io::Result<()> {
        let mut results = Vec::new();
        for look in 0..=LOOKS {
            links.retain(|link| !matches!(self.queued_packets(link.index), Ok(0)));
            if links.is_empty() {
                break;
            }
            for link in links.iter().filter(|_| is_wanted()) {
                match look {
                    0 => results.push(self.change_queue_length(link)),
                    LOOKS => results.push(self.replace_qdisc(link)),
                    _ => {}
                }
            }
            std::thread::sleep(PAUSE);
        }
        results.into_iter().collect()
    }

    fn change_queue_length(&mut self, link: &Link) -> io::Result<()> {
        self.set_queue_length(link.index, link.queue_length.saturating_add(1))?;
        self.set_queue_length(link.index, link.queue_length)
    }

    fn replace_qdisc(&mut self, link: &Link) -> io::Result<()> {
        tracing::warn!(
            interface = link.name,
            "packets are stuck behind the gate; the interface gets the default qdisc"
        );
        // The default qdisc cannot be deleted, only replaced.
        let mut body = vec![0; QDISC_HEADER];
        write_at(&mut body, 4, &link.index.to_ne_bytes());
        write_at(&mut body, 8, &HANDLE.to_ne_bytes());
        write_at(&mut body, 12, &ROOT.to_ne_bytes());
        push_attribute(&mut body, TCA_KIND, b"pfifo_fast\0");
        self.change(RTM_NEWQDISC, CREATE_OR_REPLACE, &body)?;
        self.change(RTM_DELQDISC, 0, &body)
    }

    /// Number of packets in the root qdisc, which counts those of its children too.
    fn queued_packets(&mut self, interface: u32) -> io::Result<u32> {
        let length = |message: &[u8]| {
            let word = |at: usize| message.get(at..at + 4).and_then(u32_of);
            let statistics = attribute(message.get(QDISC_HEADER..)?, TCA_STATS2)?;
            let length = attribute(statistics, TCA_STATS_QUEUE)?.get(..4).and_then(u32_of);
            length.filter(|_| (word(4), word(12)) == (Some(interface), Some(ROOT)))
        };
        let lengths = self.request_list((RTM_GETQDISC, RTM_NEWQDISC), &[0; QDISC_HEADER], length)?;
        Ok(lengths.into_iter().max().unwrap_or(0))
    }
}
