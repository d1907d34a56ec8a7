//! An uplink that is full of bulk traffic: a limit on its rate, and senders that keep its queue full.

use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use anyhow::{Result, anyhow};
use rustix::net::sockopt::set_socket_send_buffer_size;

use crate::netns::Namespace;

/// Size of a sender's socket buffer, in bytes. The kernel doubles it, and also counts its own data for each
/// datagram.
const BUFFER: usize = 32 * 1024;

/// Limits the traffic that leaves by `eth0` to this rate, with a queue of this length. Both are written as
/// for `tc`.
pub fn limit(namespace: &Namespace, rate: &str, queue: &str) -> Result<()> {
    let words = format!("tc qdisc add dev eth0 root handle 1: tbf rate {rate} burst 4kb limit {queue}");
    namespace.exec(&words.split(' ').collect::<Vec<_>>()).map(|_| ())
}

/// Sends as much as the buffers of its sockets allow, until it is dropped.
pub struct Bulk {
    over: Arc<AtomicBool>,
    senders: Vec<JoinHandle<()>>,
}

impl Bulk {
    /// Starts to send to a port on which no process listens. Each sender keeps at most 40 kB in the queue.
    pub fn start(from: &Namespace, to: IpAddr, senders: usize) -> Result<Self> {
        let over = Arc::new(AtomicBool::new(false));
        let mut bulk = Self {
            over: Arc::clone(&over),
            senders: Vec::new(),
        };
        for _ in 0..senders {
            let socket = from.enter(|| UdpSocket::bind(("0.0.0.0", 0)))??;
            set_socket_send_buffer_size(&socket, BUFFER)?;
            let over = Arc::clone(&over);
            bulk.senders.push(std::thread::spawn(move || {
                // This call blocks while the queue is full. It may also return the refusal of an earlier
                // datagram.
                while !over.load(Ordering::Relaxed) {
                    let _ = socket.send_to(&[0; 1_400], (to, 9));
                }
            }));
        }
        Ok(bulk)
    }

    /// Ends all senders.
    pub fn end(mut self) -> Result<()> {
        self.over.store(true, Ordering::Relaxed);
        let ended = self.senders.drain(..).try_for_each(JoinHandle::join);
        ended.map_err(|_| anyhow!("a bulk sender panicked"))
    }
}

impl Drop for Bulk {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}
