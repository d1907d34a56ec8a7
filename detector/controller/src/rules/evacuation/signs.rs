//! The signs of a cause on one node.

use crate::context::Context;
use crate::know::sick::Sign;
use crate::model::sickness::Sickness;
use detector_core::identity::MemberId;
use detector_core::judge::PodSilence;

/// Whether this member has a sign of this cause. A condition of its Node does not count here.
pub(super) fn is_shown(cause: Sickness, member: MemberId, context: &Context) -> bool {
    let mut causes = context.verdicts.lasting_causes(member).iter();
    causes.any(|sign| cause.rules().signs.contains(&sign))
        || context.sick.sign(member, cause, context.now).is_some()
}

/// The evidence, for people.
pub(super) fn describe(cause: Sickness, member: MemberId, context: &Context) -> String {
    match context.sick.sign(member, cause, context.now) {
        Some((Sign::Drill, _)) => return format!("a drill of the cause {}", cause.name()),
        Some((Sign::Loss(count), _)) => {
            return format!(
                "its observers have lost {} of {} probes",
                count.lost, count.probes
            );
        }
        Some((Sign::Silence(PodSilence { pod, observers }), _)) => {
            return format!(
                "{observers} observers cannot reach its pods, such as {pod}, although the node itself can"
            );
        }
        None => {}
    }
    let rules = cause.rules();
    let causes = context.verdicts.causes(member).iter();
    let signs = causes.filter(|sign| rules.signs.contains(sign));
    let mut evidence: Vec<String> = signs.map(|sign| sign.to_string()).collect();
    if rules.is_kubelet_silent {
        evidence.push(String::from("the kubelet's Lease is overdue"));
    }
    let condition = context
        .nodes
        .get(member)
        .and_then(|node| node.sick_condition.as_ref());
    if let Some(condition) = condition.filter(|_| cause == Sickness::Condition) {
        evidence.push(format!("{} is {}", condition.name, condition.status));
    }
    evidence.join(", and ")
}
