//! IO: takes turns between real-time and ordinary priority for a thread that is in a long system call, where it cannot rest.
//!
//! A thread that waits for a mutex of the kernel spins for as long as the owner runs. kube-proxy holds that of nftables for about
//! a second when it writes 10,000 Services. Only a thread of higher priority can make the waiter give way to ordinary work.
#![expect(clippy::disallowed_methods, reason = "this file does IO: it sleeps")]

use std::io;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use detector_core::time::Instant;
use rustix::thread::gettid;

use super::lock;
use crate::{clock, thread};

/// Length of a turn. The first one with real-time priority can be twice as long.
const TURN: Duration = Duration::from_millis(5);

/// What the braked thread does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// It has ordinary priority by its own choice, or has ended.
    Ordinary,
    /// It has real-time priority, and waits for work.
    Ready,
    /// It has begun a piece of work at this time.
    Working(Instant),
}

/// The brake of the thread that has started it.
#[derive(Debug)]
pub(super) struct Brake {
    activity: Arc<Mutex<Activity>>,
    wake: SyncSender<()>,
}

impl Brake {
    /// Starts the brake of a thread with this real-time priority.
    pub(super) fn start(priority: libc::c_int) -> io::Result<Self> {
        let (wake, woken) = mpsc::sync_channel(1);
        let (braked, activity) = (Some(gettid()), Arc::new(Mutex::new(Activity::Ready)));
        let brake = Self {
            activity: Arc::clone(&activity),
            wake,
        };
        let run = move || {
            thread::become_fifo(priority + 1)?;
            let mut is_applied = false;
            while is_applied || matches!(*lock(&activity), Activity::Working(_)) || woken.recv().is_ok() {
                std::thread::sleep(TURN);
                // The lock is held during each change, so the thread cannot end or lower itself unnoticed.
                match (*lock(&activity), std::mem::take(&mut is_applied)) {
                    (Activity::Ready | Activity::Working(_), true) => {
                        thread::set_scheduler_of(braked, libc::SCHED_FIFO, priority)?;
                    }
                    (Activity::Working(since), false) if clock::now().since(since) >= TURN => {
                        thread::set_scheduler_of(braked, libc::SCHED_OTHER, 0)?;
                        is_applied = true;
                    }
                    _ => {}
                }
            }
            io::Result::Ok(())
        };
        thread::start("brake", false, move |_| run().inspect_err(warn))?;
        Ok(brake)
    }

    pub(super) fn note(&self, activity: Activity) {
        *lock(&self.activity) = activity;
        if let Activity::Working(_) = activity {
            let _is_woken_already = self.wake.try_send(());
        }
    }
}

impl Drop for Brake {
    fn drop(&mut self) {
        self.note(Activity::Ordinary);
    }
}

pub(super) fn warn(error: &io::Error) {
    tracing::warn!(%error, "cannot brake a real-time thread, so a long system call of it can delay ordinary work");
}
