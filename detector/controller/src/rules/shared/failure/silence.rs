//! A node's [`move-after`](detector_core::move_after): which steps a silence of a given length allows.
//!
//! Living nodes pause far more often than they die. So **before `move-after`, stewards take only steps that the node's return
//! undoes completely.** [`Stage`] is the table. A step also has a time of its own, and comes at the later of the two.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use detector_core::identity::MemberId;
use detector_core::time::Instant;
use detector_k8s::objects::Tie;

/// TCP repeats a SYN after this time. A client that is not rejected earlier outlasts a shorter pause.
pub(super) const SYN_REPEAT: Duration = Duration::from_secs(1);

/// Silences add up until the node has been heard for this time, or for the option `move-after` if that is longer. A node's own
/// time does not count here, or a series of the pauses from which it has learned would move its pods.
const CALM: Duration = Duration::from_secs(3);

/// The steps that a silence allows. A pod has an *alternative* if it is in a Service, and each of its Services has a ready
/// endpoint on another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The ledger entry and the taint, and most [shifts](Self::of) for the pods with an alternative.
    #[default]
    Verdict,
    /// New connections to most pods with an alternative are rejected.
    Rejected,
    /// Handovers, deletes, releases of pods and Leases, votes of guards, forced moves and requests for a fence. The last
    /// endpoints of a Service, all other shifts, rejections and resets, and the marks on which operators fail over or
    /// load balancers drop a pod.
    GivenUp,
}

/// A step that sends the clients of a pod to its alternative.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shift {
    /// A new connection through a Service gets another pod.
    Redraw,
    /// The endpoint leaves its Service, by a patch or by the mark of its pod.
    Removal,
    /// A new connection is refused.
    Rejection,
    /// The connections to the port of a webhook end. The API server opens new ones by itself.
    WebhookReset { holds_up_stewards: bool },
}

impl Stage {
    /// The stage from which a shift is allowed, for clients with this tie.
    pub(crate) const fn of(shift: Shift, tie: Option<Tie>) -> Self {
        match (shift, tie) {
            // A name or an address depends only on the endpoint. A flow or a sticky client would stay with the next pod.
            (Shift::Redraw, None | Some(Tie::Hostname | Tie::LocalAddress)) => Self::Verdict,
            (_, Some(_)) => Self::GivenUp,
            (Shift::Removal, None) => Self::Verdict,
            (Shift::Rejection, None) => Self::Rejected,
            // That costs the admissions in flight, which is only worth it if all other steps would wait for the webhook.
            (
                Shift::WebhookReset {
                    holds_up_stewards: true,
                },
                None,
            ) => Self::Verdict,
            (
                Shift::WebhookReset {
                    holds_up_stewards: false,
                },
                None,
            ) => Self::GivenUp,
        }
    }

    /// The silence of this member after which it begins.
    pub(crate) fn silence(self, subject: MemberId, context: &Context) -> Duration {
        match self {
            Self::Verdict => Duration::ZERO,
            Self::Rejected => context.move_after(subject).time().min(SYN_REPEAT),
            Self::GivenUp => context.move_after(subject).time(),
        }
    }
}

/// One unbroken run of verdicts that need remediation. `Deaf` counts too, as such a node answers no probe.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Silence {
    /// The time of the first verdict.
    pub(super) judged_at: Instant,
    /// How long the node had been silent by then: for a window or a wait at the API server, and in its recent silences.
    head_start: Duration,
    given_up_at: Instant,
}

impl Silence {
    /// When it has reached [`Stage::GivenUp`], or is expected to.
    pub(super) const fn given_up_at(&self) -> Instant {
        self.given_up_at
    }

    /// When it has lasted so long.
    pub(super) fn lasts(&self, time: Duration) -> Instant {
        self.judged_at + time.saturating_sub(self.head_start)
    }

    /// The stage that is due. With `is_final`, the host is known to go down or to be off, and nothing waits.
    pub(super) fn due_stage(&mut self, subject: MemberId, is_final: bool, context: &Context) -> Stage {
        let due = |stage: Stage| match stage.silence(subject, context).saturating_sub(self.head_start) {
            Duration::ZERO => self.judged_at.min(context.now),
            _ if is_final => context.now,
            // A steward that has been paused itself may not know yet that the node is back.
            wait => (self.judged_at + wait).max(context.mesh.stale_until),
        };
        self.given_up_at = due(Stage::GivenUp);
        let stages = [Stage::Rejected, Stage::GivenUp].into_iter();
        stages
            .filter(|&stage| context.reached(due(stage)))
            .max()
            .unwrap_or_default()
    }
}

/// The last silence of each member, with its end if it has one. Without their sum, a node that is heard now and then would
/// keep its pods for ever.
#[derive(Debug, Default)]
pub(crate) struct Silences(BTreeMap<MemberId, (Silence, Option<Instant>)>);

impl Silences {
    /// Handles the first verdict that needs remediation, and returns its silence. A verdict that has waited for the API server
    /// comes late, so its silence counts from the last sign of life.
    pub(crate) fn begin(&mut self, member: MemberId, at: Instant, context: &Context) -> Silence {
        self.end(member, at);
        let (config, outage) = (&context.config, &context.outage);
        let last_sign = outage
            .members
            .get(&member)
            .filter(|_| outage.gone.contains_key(&member));
        let (window, calm) = (
            config.profile.window,
            config.settings.move_after.unwrap_or_default().max(CALM),
        );
        let head_start = match self.0.get(&member) {
            Some(&(last, Some(end))) if at.since(end) < calm + window => {
                // A verdict can return within a window, and no moment may count twice.
                last.head_start + end.since(last.judged_at) + at.since(end).min(window)
            }
            _ => window,
        };
        let silence = Silence {
            judged_at: at,
            head_start: head_start.max(last_sign.map_or(window, |sign| at.since(*sign))),
            ..Silence::default()
        };
        self.0.insert(member, (silence, None));
        silence
    }

    /// Handles that a member needs no remediation.
    pub(crate) fn end(&mut self, member: MemberId, at: Instant) {
        if let Some((_, end)) = self.0.get_mut(&member) {
            end.get_or_insert(at);
        }
    }

    /// Forgets the silences of a member.
    pub(crate) fn forget(&mut self, member: MemberId) {
        self.0.remove(&member);
    }

    /// Removes the members that do not exist any more.
    pub(crate) fn keep(&mut self, is_known: impl Fn(MemberId) -> bool) {
        self.0.retain(|&member, _| is_known(member));
    }
}
