//! Thousands of agents that lose their probes at once, and an API server that can handle only so many writes.
//!
//! Each agent runs the real [`IsolationDetector`] and [`Limiter`], and writes `alive` by the rules of [`alive`]. There
//! is no mesh, so minutes take a moment.

use std::ops::Range;

use detector_common::state::PeerState;
use detector_core::agent::{IsolationDetector, alive};
use detector_core::identity::MemberId;
use detector_core::limit::{End, Limit, Limiter, Ticket};
use detector_core::peer_states::PeerStates;
use detector_core::profile::{ALIVE_REPEAT, Profile};
use detector_core::time::{Instant, nanos};

use crate::cluster::{MS, SECOND};
use crate::queue::Queue;
use crate::rng::Rng;

/// Time of a request on the network and in an idle server.
const ROUND_TRIP: u64 = 6 * MS;

/// Parameters of a run. Times are in seconds.
#[derive(Clone, Debug)]
pub struct Flood {
    /// Number of agents.
    pub agents: usize,
    /// The limit of each.
    pub limit: Limit,
    /// When no probes arrive. It starts after 0.
    pub isolated: Range<u64>,
    /// Writes in a second that the server can handle.
    pub capacity: u64,
    /// When the server is slow, and its capacity then.
    pub slow: (Range<u64>, u64),
    /// The server answers 429 if its queue is longer than this. None: it queues all, as without flow control.
    pub longest_queue: Option<u64>,
    /// Length of the run.
    pub length: u64,
}

/// What the server has seen in one second.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Number of requests that arrived.
    pub requests: u64,
    /// Time for which another client would have waited at the start of this second, in nanoseconds.
    pub queue: u64,
}

/// The arrival of the newest probe of each observer.
struct Probes(u64);

impl PeerStates for Probes {
    fn state(&self, _: MemberId) -> Option<PeerState> {
        let state = PeerState::default();
        state.heard_at.set(self.0);
        Some(state)
    }
}

struct Agent {
    isolation: IsolationDetector,
    limiter: Limiter,
    announced_at: u64,
    /// Whether an announcement has come since the present write began.
    has_announcement: bool,
    /// The try that waits or runs.
    ticket: Option<Ticket>,
}

enum Event {
    Check,
    Turn,
    End(Ticket, End),
}

struct Run<'a> {
    flood: &'a Flood,
    rng: Rng,
    events: Queue<(usize, Event)>,
    agents: Vec<Agent>,
    /// When the server has worked off its queue. It also executes the requests whose clients have hung up.
    idle_at: u64,
    loads: Vec<Load>,
}

impl Flood {
    /// Runs the agents, and returns the load of each second.
    #[must_use]
    pub fn run(&self, seed: u64) -> Vec<Load> {
        let mut run = Run {
            flood: self,
            rng: Rng::new(seed, 0x666c),
            events: Queue::default(),
            agents: Vec::new(),
            idle_at: 0,
            loads: Vec::new(),
        };
        for index in 0..self.agents {
            let mut isolation = IsolationDetector::new(&Profile::LAN);
            isolation.set_own_observers((0..8).map(MemberId).collect(), self.agents, Instant(0));
            let mut limiter = Limiter::new(self.limit);
            limiter.set_members(self.agents);
            run.agents.push(Agent {
                isolation,
                limiter,
                announced_at: 0,
                has_announcement: false,
                ticket: None,
            });
            run.events
                .push(self.isolated.start * SECOND, (index, Event::Check));
        }
        for second in 0..self.length {
            let queue = run.idle_at.saturating_sub(second * SECOND);
            run.loads.push(Load { requests: 0, queue });
            while let Some((now, (index, event))) = run.events.pop((second + 1) * SECOND - 1) {
                match event {
                    Event::Check => run.check(index, now),
                    Event::Turn => run.take_turn(index, now),
                    Event::End(ticket, end) => run.end_try(index, ticket, end, now),
                }
            }
        }
        run.loads
    }
}

impl Run<'_> {
    fn check(&mut self, index: usize, now: u64) {
        if now >= self.flood.isolated.end * SECOND {
            return;
        }
        let agent = &mut self.agents[index];
        let probes = Probes(self.flood.isolated.start * SECOND);
        let is_announced = agent
            .isolation
            .check(Instant(now), Instant(now), &probes)
            .is_some();
        // No probe arrives, so the checks right after an announcement would find nothing new.
        let skipped = if is_announced { nanos(ALIVE_REPEAT) } else { 0 };
        let next = agent.isolation.due_at().0.max(now + skipped);
        self.events.push(next, (index, Event::Check));
        if is_announced {
            agent.announced_at = now;
            agent.has_announcement = agent.ticket.is_some();
            if agent.ticket.is_none() {
                self.start_try(index, now);
            }
        }
    }

    fn start_try(&mut self, index: usize, now: u64) {
        let agent = &mut self.agents[index];
        agent.ticket = agent.limiter.enqueue(alive::flow(), Instant(now));
        let at = agent.limiter.poll_timeout().0.max(now);
        self.events.push(at, (index, Event::Turn));
    }

    fn take_turn(&mut self, index: usize, now: u64) {
        let agent = &mut self.agents[index];
        let ticket = agent.limiter.poll_start(Instant(now)).expect("its turn has come");
        if now > agent.announced_at + nanos(alive::GIVE_UP_AFTER) {
            agent.has_announcement = false;
            return self.end_try(index, ticket, End::Abandoned, now);
        }
        let limit = nanos(alive::time_limit(agent.limiter.pause(&alive::flow())));
        let (takes, end) = match self.serve(now) {
            (takes, _) if takes > limit => (limit, End::Overloaded(None)),
            answer => answer,
        };
        self.events.push(now + takes, (index, Event::End(ticket, end)));
    }

    /// A request arrives at the server. Returns the time until its answer, and the answer.
    fn serve(&mut self, now: u64) -> (u64, End) {
        self.loads[(now / SECOND) as usize].requests += 1;
        let queue = self.idle_at.saturating_sub(now);
        if self
            .flood
            .longest_queue
            .is_some_and(|longest| queue > longest * SECOND)
        {
            let retry_after = std::time::Duration::from_secs(1);
            return (ROUND_TRIP, End::of_answer(429, Some(retry_after)));
        }
        let capacity = match &self.flood.slow {
            (time, capacity) if time.contains(&((now + queue) / SECOND)) => *capacity,
            _ => self.flood.capacity,
        };
        self.idle_at = now + queue + SECOND / capacity;
        (self.idle_at - now + ROUND_TRIP, End::Answered)
    }

    fn end_try(&mut self, index: usize, ticket: Ticket, end: End, now: u64) {
        let agent = &mut self.agents[index];
        agent
            .limiter
            .handle_end(ticket, end, Instant(now), self.rng.word());
        agent.ticket = None;
        if matches!(end, End::Overloaded(_)) || std::mem::take(&mut agent.has_announcement) {
            self.start_try(index, now);
        }
    }
}
