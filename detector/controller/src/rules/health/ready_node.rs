//! Lets a node recover on the word of Kubernetes: its Node is Ready, and its kubelet renews its Lease. Observers cannot say
//! that of a host whose agent does not start.
//!
//! A newer boot than the one that failed is believed at its first renewal. The same boot must stay Ready for [`PATIENCE`] first,
//! because its observers may be right that nobody can reach it. A node that stays unheard after such a return causes an alarm.

use std::time::Duration;

use crate::context::Context;
use crate::model::schedule::PATIENCE;
use crate::model::task::Incident;
use crate::rules::health::living_kubelet::followed;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::failure::Notice;
use crate::rules::shared::kubelet_lease::watch::{LeaseWatch, pause_among};
use crate::write::queue::Event;
use detector_core::identity::{BootId, MemberId};
use detector_core::judge::{JudgeRequest, KubeletReport};
use detector_core::mode::Mode;
use detector_core::profile::ALIVE_REPEAT;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::OwnTaint;

/// Pause before the first read of the Lease, and between the further ones.
const PAUSE: Duration = Duration::from_secs(2);

/// Time that an agent gets once its Node is Ready. A full node starts all its pods at once, and may have to pull our image.
const AGENT_START: Duration = Duration::from_mins(2);

/// What stewards still hold against a Node that is Ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    /// The failure of an earlier boot.
    EarlierBoot,
    /// The goodbye of this boot.
    Goodbye,
    /// A failure of this boot, whose recovery has not come.
    Failure,
}

pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    doubt(member, context).is_some()
}

/// The boot that is Ready, and the doubt about it.
fn doubt(member: MemberId, context: &Context) -> Option<(BootId, Doubt)> {
    let (ready, _) = context.nodes.ready(member)?;
    let entered = context.ledger.get(member).map(|entry| entry.boot);
    let is_held = entered.is_some() || context.nodes.has_taint(member, OwnTaint::Dead);
    let doubt = match context.verdicts.get(member) {
        Some((boot, verdict)) if boot != ready && verdict >= Verdict::Partial => Doubt::EarlierBoot,
        Some((boot, _)) if boot == ready && context.verdicts.shutdown_at(member).is_some() => Doubt::Goodbye,
        // Only a sign of life ends that, see `living_kubelet`.
        Some((_, verdict)) if verdict.needs_remediation() => return None,
        _ if !is_held => return None,
        _ if entered == Some(ready) => Doubt::Failure,
        _ => Doubt::EarlierBoot,
    };
    // An armed gate shuts while its guards do not hear the host. The kubelet passes it, but no pod could serve there.
    let gate = context.nodes.get(member)?.gate.as_ref();
    let is_armed = gate.is_some_and(|gate| gate.is_on_in(ready) && gate.terms.mode == Mode::Enforce);
    (doubt != Doubt::Failure || !is_armed).then_some((ready, doubt))
}

/// The rule for one node.
#[derive(Debug, Default)]
pub(crate) struct ReadyNode {
    probation: Option<Probation>,
    /// When the alarm comes, unless the node is heard first.
    alarm_at: Option<Instant>,
}

/// The time in which one boot outlives one doubt.
#[derive(Debug)]
struct Probation {
    of: (BootId, Doubt),
    /// From when on the recovery time runs.
    counts_from: Instant,
    lease: LeaseWatch,
    /// When the judge is told again.
    repeat_at: Instant,
}

impl Rule for ReadyNode {
    fn step(&mut self, Subject { incident, failure }: &mut Subject<'_>, context: &mut Context) -> bool {
        let subject = incident.subject;
        let present = doubt(subject, context);
        self.probation.take_if(|probation| Some(probation.of) != present);
        let mut healthy_since = None;
        if let Some(of @ (boot, doubt)) = present {
            let (wait, report) = match doubt {
                Doubt::EarlierBoot => (Duration::ZERO, KubeletReport::NewBoot),
                Doubt::Goodbye => (PATIENCE, KubeletReport::StaysUp),
                // A steward that has started later may know no boot at all.
                Doubt::Failure => (PATIENCE, KubeletReport::NewBoot),
            };
            let probation = self.probation.get_or_insert_with(|| Probation {
                of,
                counts_from: context.now + wait,
                lease: LeaseWatch::new(wait + PAUSE, None, context),
                repeat_at: Instant(0),
            });
            let pause = |context: &Context| pause_among(followed(context).count()).max(PAUSE);
            probation.lease.step(pause, incident, context);
            healthy_since = probation.lease.renewal().map(|_| probation.counts_from);
            if healthy_since.is_some() && context.reached(probation.repeat_at) {
                probation.repeat_at = context.after(ALIVE_REPEAT).at;
                context.ask(JudgeRequest::Kubelet {
                    subject,
                    boot,
                    report,
                });
            }
        }
        if let Some(node) = failure {
            node.handle_health(healthy_since);
            if node.take(Notice::ReturnedUnheard) {
                self.alarm_at = context.nodes.ready(subject).map(|(_, since)| since + AGENT_START);
            }
        }
        self.await_agent(incident, context);
        present.is_some() || self.alarm_at.is_some()
    }
}

impl ReadyNode {
    fn await_agent(&mut self, incident: &Incident, context: &mut Context) {
        if context.verdicts.heard_boot(incident.subject).is_some()
            || context
                .nodes
                .get(incident.subject)
                .is_none_or(|node| node.is_lost)
        {
            self.alarm_at = None;
        } else if self.alarm_at.take_if(|at| context.reached(*at)).is_some() {
            let note = "Kubernetes finds it healthy, so the taint was removed, but not all observers hear it: check its agent and its firewall";
            context.create_event(incident, Event::alarm("NodeReturnedUnheard", note));
        }
    }
}
