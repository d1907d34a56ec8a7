//! IO: the thread that measures the receive path. On each processor in turn, it sends a datagram to itself, a
//! *canary*, and waits for it.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::{CpuSet, sched_setaffinity};

use detector_core::canary::{CALM_TURN, Canaries, SharedReceivePath, TURN};
use detector_core::time::{Instant, nanos};

use super::fix::online_processors;
use crate::clock;
use crate::thread::{self, Scheduling};

/// Interval at which the list of online processors is read.
const PROCESSORS_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which the time in run queues is read. Ordinary waits must not add up to a stall within it.
const RUN_QUEUE_INTERVAL: Duration = Duration::from_secs(1);

/// Length of a canary. It holds the processor and the time of sending.
const SIZE: usize = 16;

/// Starts the thread. It ends when the last reader drops `shared`. A canary that takes `stall_limit` or
/// longer shows a stall.
///
/// # Errors
/// The loopback socket or the thread cannot be created.
pub fn start(shared: &Arc<SharedReceivePath>, stall_limit: Duration, realtime: bool) -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    // A connected socket ignores other senders.
    socket.connect(socket.local_addr()?)?;
    socket.set_nonblocking(true)?;
    let weak = Arc::downgrade(shared);
    let running = thread::start("canary", realtime, move |scheduling| {
        run(&socket, stall_limit, &scheduling, &weak);
    })?;
    let thread = running.thread().clone();
    shared.set_waker(move || thread.unpark());
    Ok(())
}

fn run(socket: &UdpSocket, stall_limit: Duration, scheduling: &Scheduling, shared: &Weak<SharedReceivePath>) {
    let mut canaries = Canaries::new(online_processors(), stall_limit, clock::now());
    let mut counted_at = clock::now();
    let mut run_queue = RunQueue::default();
    run_queue.take(counted_at);
    while let Some(shared) = shared.upgrade() {
        let begun = clock::now();
        if begun.since(counted_at) >= PROCESSORS_INTERVAL {
            counted_at = begun;
            canaries.set_processors(online_processors());
        }
        let is_testing_all = shared.is_testing_all();
        // An ordinary thread also waits for busy loops, which says nothing about softirqs.
        let times_waits = *scheduling == Scheduling::Fifo && shared.may_defer();
        if !times_waits {
            // They were counted while the test of the kernel was undecided.
            canaries.forget_waits();
        }
        for processor in canaries.next_processors(is_testing_all, begun) {
            if times_waits {
                // A blocked processor holds this thread in the move. Readers must see that while it lasts.
                canaries.note_moving(clock::now());
                shared.publish(&canaries.state());
            }
            send(socket, &mut canaries, processor);
        }
        shared.publish(&canaries.state());
        if !is_testing_all && canaries.state().oldest == Instant::NEVER {
            // No canary is missing, so nothing can arrive. The first loss ends the pause.
            std::thread::park_timeout(CALM_TURN);
            continue;
        }
        let next = begun + TURN;
        loop {
            let now = clock::now();
            if now >= next {
                break;
            }
            wait(socket, next.since(now));
            receive(socket, &mut canaries);
            shared.publish(&canaries.state());
        }
        // A block of the processor on which this thread sleeps shows only when it is over.
        let now = clock::now();
        if times_waits && now.since(next) >= stall_limit {
            canaries.note_late_wake_up(now.since(next), run_queue.take(now), now);
        } else if times_waits && now.since(run_queue.read_at) >= RUN_QUEUE_INTERVAL {
            run_queue.take(now);
        }
    }
}

/// The time for which this thread was ready to run, but had no processor.
#[derive(Default)]
struct RunQueue {
    total: Duration,
    read_at: Instant,
}

impl RunQueue {
    /// Returns the time since the last call. It is zero on a kernel without `CONFIG_SCHED_INFO`.
    fn take(&mut self, now: Instant) -> Duration {
        self.read_at = now;
        let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let nanos = text.split(' ').nth(1).and_then(|field| field.parse().ok());
        let total = nanos.map_or(self.total, Duration::from_nanos);
        total.saturating_sub(std::mem::replace(&mut self.total, total))
    }
}

/// Sends a canary on this processor. This fails if the processor is offline, or if the agent's cpuset
/// excludes it. For example, a kubelet with static CPUs gives some processors to single pods.
fn send(socket: &UdpSocket, canaries: &mut Canaries, processor: usize) {
    let mut set = CpuSet::new();
    if processor < CpuSet::MAX_CPU {
        set.set(processor);
    }
    let moved = sched_setaffinity(None, &set);
    let at = clock::now();
    canaries.note_moved(at);
    if moved.is_err() {
        return canaries.note_refused(processor);
    }
    let mut bytes = [0; SIZE];
    let (head, tail) = bytes.split_at_mut(SIZE / 2);
    head.copy_from_slice(&(processor as u64).to_ne_bytes());
    tail.copy_from_slice(&at.0.to_ne_bytes());
    if socket.send(&bytes).is_err() {
        return canaries.note_refused(processor);
    }
    canaries.note_sent(processor, at);
    // The canary has already arrived, unless softirqs wait. Later delays of this thread say nothing about softirqs.
    let mut arrived = [0; SIZE];
    while socket.recv(&mut arrived).is_ok() {
        let now = if arrived == bytes { at } else { clock::now() };
        note_arrival(canaries, &arrived, now);
    }
}

fn receive(socket: &UdpSocket, canaries: &mut Canaries) {
    let mut arrived = [0; SIZE];
    while socket.recv(&mut arrived).is_ok() {
        note_arrival(canaries, &arrived, clock::now());
    }
}

fn note_arrival(canaries: &mut Canaries, bytes: &[u8; SIZE], now: Instant) {
    let (head, tail) = bytes.split_at(SIZE / 2);
    let word = |half: &[u8]| half.try_into().map(u64::from_ne_bytes).unwrap_or_default();
    if let Ok(processor) = usize::try_from(word(head)) {
        canaries.note_arrival(processor, Instant(word(tail)), now);
    }
}

fn wait(socket: &UdpSocket, most: Duration) {
    let limit = Timespec {
        tv_sec: 0,
        tv_nsec: i64::try_from(nanos(most)).unwrap_or_default().min(999_999_999),
    };
    // An interrupted call does no harm, as the caller reads the clock again.
    let _ = poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&limit));
}
