//! Finds out how many replacements have started, while handovers wait for [room](crate::know::pace).
//!
//! A node with a place in the budget does not wait. So if replacements stay Pending, the nodes take turns.

use std::time::Duration;

use crate::context::Context;
use crate::model::schedule::RETRY;
use crate::model::task::{Incident, Moment};
use crate::rules::rule::ClusterRule;
use detector_k8s::read::Read;

/// Shortest pause between two lists.
const PAUSE: Duration = Duration::from_millis(250);

/// The pause grows by this for each pod of the last list, so the API server sends at most 500 a second.
const PAUSE_PER_POD: Duration = Duration::from_millis(2);

/// The rule that lists the running pods of the ReplicaSets whose replacements are awaited.
#[derive(Debug, Default)]
pub(crate) struct ReplacementCount {
    /// The list in flight.
    listing: Option<(Read, Option<Moment>)>,
    next: Moment,
}

impl ClusterRule for ReplacementCount {
    fn step(&mut self, context: &mut Context) {
        if self.listing.is_none() && context.pace.is_awaited.get() && context.reached(self.next.at) {
            let hashes = context.pace.hashes();
            self.listing = Some((Read::RunningPods { hashes }, Some(context.moment())));
        }
        let Some((read, due)) = &mut self.listing else {
            return;
        };
        let Some(list) = context.poll(due, read, None, &Incident::default()) else {
            return;
        };
        let pause = list.pods().map_or(RETRY, |pods| {
            context.pace.note_running(pods);
            PAUSE + PAUSE_PER_POD.saturating_mul(u32::try_from(pods.len()).unwrap_or(u32::MAX))
        });
        (self.listing, self.next) = (None, context.moment() + pause);
        context.pace.is_awaited.set(false);
        context.turn.has_news = true;
    }
}
