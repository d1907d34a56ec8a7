//! The quick way to tell many deaths from a firewall: the living say through the API server that they live.
//!
//! An agent that misses the host of a steward writes the annotation `alive` unasked. The silent ones among them are the *speakers*.
//! This steward asks two heard agents to write too, as *controls*. The silent members are gone if the controls have written, and
//! consistent reads show no word of a speaker [`ROLL_CALL`] later. Each doubt leaves them to the slower [`super::kubelets`].

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::task::Moment;
use crate::rules::group::may_end_hold;
use crate::rules::rule::ClusterRule;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeRequest;
use detector_core::profile::{DIED_APART, HEARTBEAT_INTERVAL, ROLL_CALL, ROLL_CALL_DELAY, WRITE_TIMEOUT};
use detector_core::time::Instant;
use detector_k8s::read::{Answer, Read};

const CONTROLS: usize = 2;

/// The controls must have written so long after the silence began. Later, a speaker may have given up its tries.
const CONTROLS_LIMIT: Duration = Duration::from_secs(4);

/// The rule, with its roll call for the newest silence.
#[derive(Debug, Default)]
pub(crate) struct RollCall(Option<Round>);

#[derive(Debug)]
struct Round {
    began_at: Instant,
    /// When the controls are asked next.
    ask_at: Instant,
    /// Each control, and when its first write was seen.
    controls: BTreeMap<MemberId, Option<Instant>>,
    /// From this moment on, reads of the speakers' Nodes count.
    reads: Option<Moment>,
    is_over: bool,
}

impl ClusterRule for RollCall {
    fn step(&mut self, context: &mut Context) {
        let outage = &context.outage;
        let Some(silent_at) = awaited(context).map(|(_, last_sign)| last_sign).max() else {
            self.0.take_if(|_| outage.members.is_empty());
            return;
        };
        // The controls write when the speakers do, so that a short outage of the API server hits both.
        if !may_end_hold(context) || !context.reached(silent_at + ROLL_CALL_DELAY) {
            return;
        }
        self.0
            .take_if(|round| round.began_at < silent_at + ROLL_CALL_DELAY);
        let round = self.0.get_or_insert_with(|| Round::new(context));
        if !round.is_over
            && let Some(are_gone) = round.step(silent_at, context)
        {
            round.is_over = true;
            let gone = awaited(context).filter(|_| are_gone);
            let gone = Vec::from_iter(gone.map(|(member, _)| (member, context.now)));
            context.outage.gone.extend(gone);
            context.turn.has_news = true;
        }
    }
}

impl Round {
    fn new(context: &Context) -> Self {
        let outage = &context.outage;
        let heard = context.mesh.members.iter().filter(|(id, member)| {
            member.key.is_some() && !outage.members.contains_key(id) && !outage.roll.mute.contains(id)
        });
        let mut heard = Vec::from_iter(heard);
        heard.sort_by_key(|(id, _)| outage.roll.unheard.contains(id));
        Self {
            began_at: context.now,
            ask_at: context.now,
            controls: heard.iter().take(CONTROLS).map(|(id, _)| (**id, None)).collect(),
            reads: None,
            is_over: false,
        }
    }

    /// Returns whether the awaited members are gone. None: that is not known yet.
    fn step(&mut self, silent_at: Instant, context: &mut Context) -> Option<bool> {
        let outage = &context.outage;
        let is_speaker = |(member, last_sign): &(MemberId, Instant)| {
            outage.roll.speakers.contains(member) && silent_at.since(*last_sign) < HEARTBEAT_INTERVAL
        };
        let speakers = Vec::from_iter(awaited(context).filter(is_speaker));
        // The Lease of a member that fell silent earlier has been read since.
        let may_live = |(member, last_sign): (MemberId, Instant)| {
            context.mesh.is_vouched(member)
                || outage.roll.mute.contains(&member) && silent_at.since(last_sign) <= DIED_APART
        };
        if outage.has_living_member() || outage.has_doubts || awaited(context).any(may_live) {
            return Some(false);
        }
        let limit = silent_at + context.config.profile.window + CONTROLS_LIMIT;
        let written_at = if speakers.is_empty() {
            None
        } else {
            self.controls_written_at(context)
        };
        let Some(written_at) = written_at.filter(|at| *at < limit) else {
            return context.reached(limit).then_some(false);
        };
        // A speaker may need a second try, and a new connection.
        let end = written_at + written_at.since(self.began_at) + HEARTBEAT_INTERVAL;
        if !context.reached(end.max(silent_at + context.config.profile.window + ROLL_CALL)) {
            return None;
        }
        // The watch may lag. An answer with a word of life has the same effect as its event.
        let due = *self.reads.get_or_insert(context.moment());
        let readings = Vec::from_iter(speakers.iter().map(|(member, _)| {
            let incident = context.incident(IncidentId(0), *member, BootId(0));
            let reading = context.read(&Read::node(&incident.node), Fresh::After(due), None, &incident)?;
            Some(reading.tries == 1 && matches!(reading.outcome.answer(), Some(Answer::Node(_))))
        }));
        readings
            .into_iter()
            .try_fold(true, |all, is_prompt| Some(all & is_prompt?))
    }

    /// Asks the controls that have not written. Returns when the last one had, once all have.
    fn controls_written_at(&mut self, context: &mut Context) -> Option<Instant> {
        // One that has fallen silent is awaited instead.
        self.controls
            .retain(|control, _| !context.outage.members.contains_key(control));
        let is_due = context.now >= self.ask_at;
        for (control, written_at) in &mut self.controls {
            let spoke_at = context.outage.spoke_at.get(control).copied();
            *written_at = written_at.or(spoke_at.filter(|at| *at > self.began_at));
            if is_due && written_at.is_none() {
                context.ask(JudgeRequest::RollCall(*control));
                self.ask_at = context.now + WRITE_TIMEOUT;
            }
        }
        context.wake_at(self.ask_at);
        let times: Option<Vec<Instant>> = self.controls.values().copied().collect();
        times?.into_iter().max()
    }
}

/// The members whose verdicts wait for the API server, each with its last sign of life.
fn awaited(context: &Context) -> impl Iterator<Item = (MemberId, Instant)> {
    let (outage, members) = (&context.outage, context.outage.members.iter());
    let awaited =
        members.filter(|(member, _)| outage.needs_witness(**member) && !outage.gone.contains_key(member));
    awaited.map(|(member, last_sign)| (*member, *last_sign))
}
