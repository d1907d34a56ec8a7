//! IO: mailboxes between tokio and the other threads. A mailbox is a bounded queue of the standard library,
//! with an eventfd that wakes the receiver.
//!
//! Neither side can block the other. A message to a full queue is dropped and counted. Taking from an empty
//! queue returns at once. A wake-up is one system call, while a tokio channel would need the scheduler's lock
//! for it. The receiver also wakes up when the senders are dropped, so it never waits for a thread that has
//! ended.
//!
//! The queue itself spins while another thread is halfway through the slot that it needs. A real-time thread
//! would then keep that thread from its CPU, and all else on it, until the kernel throttles it after a second
//! or two. [`Counts`] therefore keeps it away from such a slot.

use std::io::{Error, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use tokio::io::unix::AsyncFd;

/// The sending side. Clones share the queue.
pub struct Outbox<T> {
    // This field comes first, as fields are dropped in their order. The drop of the next field wakes the
    // receiver, which must then find the queue closed.
    queue: SyncSender<T>,
    waker: Waker,
    counts: Arc<Counts>,
}

/// What both sides know about the queue without touching it.
struct Counts {
    capacity: usize,
    /// Slots in use, each from before a message is written until after it is read.
    used: AtomicUsize,
    /// Posts that have begun and not ended.
    posting: AtomicUsize,
    dropped: AtomicU64,
}

impl Counts {
    /// Reserves a slot that the receiver has left. Returns `false` if there is none.
    fn reserve(&self) -> bool {
        let one_more = |used| (used < self.capacity).then_some(used + 1);
        self.used
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, one_more)
            .is_ok()
    }

    fn release(&self) {
        self.used.fetch_sub(1, Ordering::SeqCst);
    }

    /// Whether the oldest slot holds a whole message. The order of the reads matters: a slot was reserved, and at a
    /// later moment, no post was unfinished.
    fn has_whole_message(&self) -> bool {
        self.used.load(Ordering::SeqCst) > 0 && self.posting.load(Ordering::SeqCst) == 0
    }
}

/// Wakes the receiver on request, and when it is dropped.
#[derive(Clone)]
struct Waker(Arc<OwnedFd>);

impl Waker {
    fn wake(&self) {
        // This fails only if the counter is at its maximum (EAGAIN). The receiver then already has a wake-up.
        let _full = rustix::io::write(&*self.0, &1_u64.to_ne_bytes());
    }
}

impl Drop for Waker {
    fn drop(&mut self) {
        self.wake();
    }
}

/// The receiving side.
pub struct Inbox<T> {
    queue: Receiver<T>,
    waker: Arc<OwnedFd>,
    counts: Arc<Counts>,
}

/// Creates a mailbox for so many messages.
///
/// # Errors
/// The process has no free file descriptor.
pub fn mailbox<T>(capacity: usize) -> std::io::Result<(Outbox<T>, Inbox<T>)> {
    let (sender, receiver) = sync_channel(capacity);
    let waker = Arc::new(eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?);
    let counts = Arc::new(Counts {
        capacity,
        used: AtomicUsize::new(0),
        posting: AtomicUsize::new(0),
        dropped: AtomicU64::new(0),
    });
    let outbox = Outbox {
        queue: sender,
        waker: Waker(Arc::clone(&waker)),
        counts: Arc::clone(&counts),
    };
    Ok((
        outbox,
        Inbox {
            queue: receiver,
            waker,
            counts,
        },
    ))
}

impl<T> Clone for Outbox<T> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            waker: self.waker.clone(),
            counts: Arc::clone(&self.counts),
        }
    }
}

impl<T> Outbox<T> {
    /// Sends a message and wakes the receiver. Returns `false` if the queue is full or the receiver is gone.
    /// The message is then dropped and counted.
    pub fn post(&self, message: T) -> bool {
        self.counts.posting.fetch_add(1, Ordering::SeqCst);
        // With a reserved slot, the send fails only if the receiver is gone. No slot is needed after that.
        let posted = self.counts.reserve() && self.queue.try_send(message).is_ok();
        self.counts.posting.fetch_sub(1, Ordering::SeqCst);
        if !posted {
            self.counts.dropped.fetch_add(1, Ordering::Relaxed);
        }
        self.waker.wake();
        posted
    }

    /// Number of messages dropped so far.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.counts.dropped.load(Ordering::Relaxed)
    }
}

impl<T> Inbox<T> {
    /// Clears the wake-up. Call this before you empty the queue. Otherwise, a message may wait until the next
    /// one arrives.
    pub fn clear_wakeup(&self) {
        let mut count = [0; 8];
        // EAGAIN means that there was no wake-up.
        let _silent = rustix::io::read(&*self.waker, &mut count);
    }

    /// Takes the next message, if there is one. While a post is unfinished, it takes none; that post ends with a wake-up.
    pub fn take(&self) -> Option<T> {
        if !self.counts.has_whole_message() {
            return None;
        }
        self.receive().ok()
    }

    /// Number of messages dropped so far.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.counts.dropped.load(Ordering::Relaxed)
    }

    /// Takes the next message. This can spin until a post is finished, which only an ordinary thread may do.
    fn receive(&self) -> Result<T, TryRecvError> {
        self.queue.try_recv().inspect(|_| self.counts.release())
    }
}

impl<T> Drop for Inbox<T> {
    /// Sleeps until no post is unfinished, because the queue would spin to discard its message.
    #[expect(clippy::disallowed_methods, reason = "this file does IO: it connects threads")]
    fn drop(&mut self) {
        while self.counts.posting.load(Ordering::SeqCst) > 0 {
            std::thread::sleep(Duration::from_micros(100));
        }
    }
}

/// The receiving side within tokio.
pub struct AsyncInbox<T>(AsyncFd<Inbox<T>>);

impl<T> AsyncInbox<T> {
    /// Registers the mailbox with the current runtime.
    ///
    /// # Errors
    /// The runtime cannot add the mailbox to its poll set.
    pub fn new(inbox: Inbox<T>) -> std::io::Result<Self> {
        // SAFETY: the descriptor of an `Inbox` is its eventfd, and stays the same as long as the inbox lives.
        // The inbox is moved into the registration, which closes it only after its removal from the poll set.
        unsafe { AsyncFd::register(inbox) }.map(Self).map_err(Error::from)
    }

    /// Waits for the next message. It is safe to cancel, as a message is taken only when it is returned.
    ///
    /// # Errors
    /// [`ErrorKind::BrokenPipe`]: the queue is empty, and all senders are gone. Other errors: the runtime is
    /// shutting down.
    pub async fn next(&mut self) -> std::io::Result<T> {
        loop {
            match self.0.get_ref().receive() {
                Ok(message) => return Ok(message),
                Err(TryRecvError::Disconnected) => {
                    return Err(Error::new(
                        ErrorKind::BrokenPipe,
                        "all senders of the mailbox are gone",
                    ));
                }
                Err(TryRecvError::Empty) => {}
            }
            let mut ready = self.0.readable().await?;
            ready.get_inner().clear_wakeup();
            ready.clear_ready();
            drop(ready);
        }
    }
}

impl<T> AsFd for Inbox<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.waker.as_fd()
    }
}

impl<T> AsRawFd for Inbox<T> {
    fn as_raw_fd(&self) -> RawFd {
        self.waker.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::disallowed_methods,
        reason = "a test may panic, and gives up after a while"
    )]
    use super::{AsyncInbox, Inbox, mailbox};
    use crate::thread;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};
    use rustix::time::{ClockId, clock_gettime};
    use std::io::ErrorKind;
    use std::time::Duration;

    /// Nothing that a test waits for takes so long.
    const LONG: Duration = Duration::from_secs(20);

    #[test]
    fn message_to_a_full_queue_is_dropped_and_counted() {
        let (outbox, inbox) = mailbox(2).unwrap();
        assert_eq!([1, 2, 3].map(|n| outbox.post(n)), [true, true, false]);
        assert_eq!(outbox.dropped(), 1);
        inbox.clear_wakeup();
        assert_eq!(
            [inbox.take(), inbox.take(), inbox.take()],
            [Some(1), Some(2), None]
        );
    }

    #[test]
    fn clones_share_the_queue_and_the_count() {
        let (outbox, inbox) = mailbox(1).unwrap();
        let clone = outbox.clone();
        assert_eq!([outbox.post(1), clone.post(2)], [true, false]);
        assert_eq!([outbox.dropped(), clone.dropped()], [1, 1]);
        assert_eq!(inbox.take(), Some(1));
        drop(inbox);
        // The receiver is gone. A message causes no panic, and is counted.
        assert!(!clone.post(3));
        assert_eq!(outbox.dropped(), 2);
    }

    /// No wake-up is lost if `take` gives way to an unfinished post.
    #[test]
    fn waiting_receiver_gets_all_messages_of_concurrent_senders() {
        const EACH: usize = 5_000;
        let (outbox, inbox) = mailbox(2 * EACH).unwrap();
        let senders = [0, 1].map(|sender| {
            let outbox = outbox.clone();
            // The clone outlives the thread, as its end would wake the receiver.
            std::thread::spawn(move || ((0..EACH).all(|n| outbox.post((sender, n))), outbox))
        });
        let mut next = [0; 2];
        while next != [EACH; 2] {
            let mut waker = [PollFd::new(&inbox, PollFlags::IN)];
            let woken = poll(&mut waker, Some(&LONG.try_into().unwrap()));
            assert_eq!(woken, Ok(1), "{next:?}");
            inbox.clear_wakeup();
            while let Some((sender, n)) = inbox.take() {
                let expected: &mut usize = next.get_mut(sender).unwrap();
                assert_eq!(n, *expected);
                *expected += 1;
            }
        }
        assert!(senders.into_iter().all(|sender| sender.join().unwrap().0));
    }

    /// A message whose copy takes so long that a thread is often preempted within it.
    type Large = [u8; 16 * 1024];

    /// A call that needs so much CPU time has waited in a loop. The kernel ends such a loop after about 950 ms.
    const SPIN: Duration = Duration::from_millis(300);

    /// Lets a real-time thread interrupt an ordinary one on the same CPU, again and again. Returns the CPU time of its
    /// longest call, or of the drop of its mailbox. Without `CAP_SYS_NICE`, both threads are ordinary, and neither can
    /// starve the other.
    fn longest_call(
        realtime_call: impl Fn() + Send + 'static,
        ordinary_call: impl Fn() + Send + 'static,
    ) -> Duration {
        let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        let ordinary = thread::start("ordinary", false, move |_| {
            let mut one_cpu = CpuSet::new();
            one_cpu.set(sched_getcpu());
            // The next thread inherits this.
            sched_setaffinity(None, &one_cpu).unwrap();
            let realtime = thread::start("realtime", true, move |_| {
                let mut longest = Duration::ZERO;
                for _ in 0..1_000 {
                    std::thread::sleep(Duration::from_micros(100));
                    let before = cpu_time();
                    realtime_call();
                    longest = longest.max(cpu_time().saturating_sub(before));
                    if longest >= SPIN {
                        break;
                    }
                }
                let before = cpu_time();
                drop(realtime_call);
                longest.max(cpu_time().saturating_sub(before))
            });
            let realtime = realtime.unwrap();
            while !realtime.is_finished() {
                ordinary_call();
            }
            realtime.join().unwrap()
        });
        ordinary.unwrap().join().unwrap()
    }

    #[test]
    fn realtime_receiver_does_not_wait_for_a_preempted_sender() {
        let (outbox, inbox) = mailbox::<Large>(256).unwrap();
        let longest = longest_call(
            move || while inbox.take().is_some() {},
            move || _ = outbox.post([0; _]),
        );
        assert!(longest < SPIN, "{longest:?}");
    }

    #[test]
    fn realtime_sender_does_not_wait_for_a_preempted_receiver() {
        let (outbox, inbox) = mailbox::<Large>(256).unwrap();
        let longest = longest_call(move || while outbox.post([0; _]) {}, move || _ = inbox.take());
        assert!(longest < SPIN, "{longest:?}");
    }

    /// Whether `poll` finds a wake-up.
    fn has_wakeup<T>(inbox: &Inbox<T>) -> bool {
        let mut waker = [PollFd::new(inbox, PollFlags::IN)];
        poll(&mut waker, Some(&Timespec::default())).unwrap() == 1
    }

    #[test]
    fn wakeup_lasts_until_it_is_cleared() {
        let (outbox, inbox) = mailbox(1).unwrap();
        assert!(!has_wakeup(&inbox));
        for posted in [true, false] {
            assert_eq!(outbox.post(()), posted);
            // `take` does not clear the wake-up. A receiver clears it first, and then finds all messages that
            // were sent meanwhile.
            assert!(has_wakeup(&inbox));
            inbox.clear_wakeup();
            assert!(!has_wakeup(&inbox));
            inbox.clear_wakeup();
        }
    }

    #[tokio::test]
    async fn message_wakes_the_reactor() {
        let (outbox, inbox) = mailbox(8).unwrap();
        let mut inbox = AsyncInbox::new(inbox).unwrap();
        #[expect(
            clippy::disallowed_methods,
            reason = "the other side of the mailbox is a thread"
        )]
        let thread = std::thread::spawn(move || [7, 8].map(|n| outbox.post(n)));
        assert_eq!([inbox.next().await.unwrap(), inbox.next().await.unwrap()], [7, 8]);
        assert_eq!(thread.join().unwrap(), [true, true]);
    }

    /// This also holds while the receiver waits. The end of a thread must not stay unnoticed.
    #[tokio::test]
    async fn end_of_the_senders_is_reported_after_the_last_message() {
        let (outbox, inbox) = mailbox(8).unwrap();
        let mut inbox = AsyncInbox::new(inbox).unwrap();
        let clone = outbox.clone();
        let ends = async {
            tokio::task::yield_now().await;
            drop(outbox);
            tokio::task::yield_now().await;
            clone.post("last");
            drop(clone);
        };
        let ((), last) = tokio::join!(ends, inbox.next());
        assert_eq!(last.unwrap(), "last");
        let end = tokio::time::timeout(LONG, inbox.next()).await;
        assert_eq!(end.unwrap().unwrap_err().kind(), ErrorKind::BrokenPipe);
    }

    #[tokio::test]
    async fn end_of_the_sender_wakes_a_waiting_receiver() {
        let (outbox, inbox) = mailbox::<()>(8).unwrap();
        let mut inbox = AsyncInbox::new(inbox).unwrap();
        let ends = async {
            tokio::task::yield_now().await;
            drop(outbox);
        };
        let waits = tokio::time::timeout(LONG, inbox.next());
        let (end, ()) = tokio::join!(waits, ends);
        assert_eq!(end.unwrap().unwrap_err().kind(), ErrorKind::BrokenPipe);
    }

    /// One wake-up can stand for several messages.
    #[tokio::test]
    async fn all_messages_arrive_in_order() {
        let (outbox, inbox) = mailbox(64).unwrap();
        let mut inbox = AsyncInbox::new(inbox).unwrap();
        for round in 0..3 {
            (0..64).for_each(|n| assert!(outbox.post((round, n))));
            for n in 0..64 {
                assert_eq!(inbox.next().await.unwrap(), (round, n));
            }
        }
    }
}
