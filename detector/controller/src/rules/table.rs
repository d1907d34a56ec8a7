//! The table of the rules that run beside the [remediations](crate::rules::remediation). They need no ledger entry: each steward
//! runs them in its turn, and writes only what those before it have not written.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::model::task::{Incident, RuleId};
use crate::rules::alerts::overdue_deletes::OverdueDeletes;
use crate::rules::alerts::unreplaced_pods::UnreplacedPods;
use crate::rules::cold_start::{self, Waiver};
use crate::rules::evacuation::ping_targets::PingTargets;
use crate::rules::evacuation::{self, Evacuation, old_pods};
use crate::rules::force::gate_notices::GateNotices;
use crate::rules::force::{self, ForcedMove, Nudges, PodRelease, Unfence};
use crate::rules::group::kubelets::Kubelets;
use crate::rules::group::pace::ReplacementCount;
use crate::rules::group::roll_call::RollCall;
use crate::rules::health::{condition, degraded, living_kubelet, ready_node, retire, shutdown, unheard};
use crate::rules::returns::handovers::Handovers;
use crate::rules::returns::rebalance::Rebalancer;
use crate::rules::returns::restore;
use crate::rules::rule::{Change, ClusterRule, Rule, Subject};
use crate::rules::shared::failure::FailedNode;
use crate::rules::withdrawal::{self, Withdrawal};
use detector_core::identity::MemberId;

/// When a rule runs. Afterwards its calls are cancelled, and its state is dropped.
enum When {
    /// While this holds for a member.
    Member(fn(MemberId, &Context) -> bool),
    /// The same for a rule that goes by the word of Kubernetes. It also runs while the steward is cut off from the mesh.
    EvenCutOff(fn(MemberId, &Context) -> bool),
    /// While this holds for a failed node. The rule starts again whenever the remediation does, and delays its end.
    Failed(fn(&FailedNode, &Context) -> bool),
}

/// Creates a rule in its first state.
type Start = fn() -> Box<dyn Rule>;

/// The rules about one node, in the order in which they run.
const NODE_RULES: &[(When, Start)] = &[
    (
        When::EvenCutOff(living_kubelet::is_needed),
        start::<living_kubelet::LivingKubelet>,
    ),
    (
        When::EvenCutOff(ready_node::is_needed),
        start::<ready_node::ReadyNode>,
    ),
    (
        When::EvenCutOff(shutdown::is_reported),
        start::<shutdown::ShutdownReport>,
    ),
    (
        When::Failed(|node, context| restore::is_needed(node.subject(), context)),
        start::<restore::Restore>,
    ),
    (
        When::Failed(|node, context| node.is_dead() && force::may_move(node, context)),
        start::<ForcedMove>,
    ),
    (When::Failed(Nudges::is_needed), start::<Nudges>),
    (When::Failed(force::may_release), start::<PodRelease>),
    (When::Member(force::has_records), start::<Unfence>),
    (
        When::Member(condition::is_outdated),
        start::<condition::Condition>,
    ),
    (When::Member(evacuation::is_needed), start::<Evacuation>),
    (When::Member(old_pods::is_needed), start::<old_pods::OldPods>),
    (
        When::Member(degraded::is_degraded),
        start::<degraded::DegradedTaint>,
    ),
    (When::EvenCutOff(unheard::is_needed), start::<unheard::Unheard>),
    (When::EvenCutOff(cold_start::is_needed), start::<Waiver>),
    (When::EvenCutOff(withdrawal::is_needed), start::<Withdrawal>),
    (When::Member(retire::has_left), start::<retire::Retire>),
];

/// Whether a rule about the cluster also runs while the steward is cut off from the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runs {
    Always,
    UnlessCutOff,
}

/// The rules about the whole cluster, in the order in which they run.
fn cluster_rules() -> Vec<(Runs, Box<dyn ClusterRule>)> {
    vec![
        // It takes the timer after each node, so it must be first.
        (Runs::Always, Box::<Handovers>::default()),
        (Runs::UnlessCutOff, Box::<Rebalancer>::default()),
        (Runs::Always, Box::<OverdueDeletes>::default()),
        (Runs::Always, Box::<UnreplacedPods>::default()),
        (Runs::Always, Box::<GateNotices>::default()),
        (Runs::Always, Box::<PingTargets>::default()),
        // The next rule tells the judge what both have found.
        (Runs::Always, Box::<RollCall>::default()),
        (Runs::Always, Box::<Kubelets>::default()),
        (Runs::Always, Box::<ReplacementCount>::default()),
    ]
}

fn start<R: Rule + Default + 'static>() -> Box<dyn Rule> {
    Box::<R>::default()
}

/// The rules that run, by member and row, each with whether it is busy.
#[derive(Debug, Default)]
pub(crate) struct Rules(BTreeMap<(MemberId, usize), (Box<dyn Rule>, bool)>);

impl Rules {
    /// The members for which a rule runs.
    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.0.keys().map(|&(member, _)| member)
    }

    /// Starts, runs and ends the rules of a member. Returns whether one of them delays the end of its remediation.
    pub(crate) fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        self.step_rows(|_| true, subject, context)
    }

    /// The same for a steward that is cut off.
    pub(crate) fn step_cut_off(&mut self, subject: &mut Subject<'_>, context: &mut Context) {
        self.step_rows(|when| matches!(when, When::EvenCutOff(_)), subject, context);
    }

    fn step_rows(
        &mut self,
        selects: fn(&When) -> bool,
        subject: &mut Subject<'_>,
        context: &mut Context,
    ) -> bool {
        let (member, mut delays) = (subject.incident.subject, false);
        for (row, (when, start)) in NODE_RULES
            .iter()
            .enumerate()
            .filter(|(_, (when, _))| selects(when))
        {
            let applies = match when {
                When::Member(holds) | When::EvenCutOff(holds) => holds(member, context),
                When::Failed(holds) => subject
                    .failure
                    .as_deref()
                    .is_some_and(|node| holds(node, context)),
            };
            if applies {
                self.0.entry((member, row)).or_insert_with(|| (start(), false));
            }
            let Some((rule, is_busy)) = self.0.get_mut(&(member, row)) else {
                continue;
            };
            if applies || *is_busy {
                *is_busy = context.run(RuleId::Node(row), |context| rule.step(subject, context));
            }
            delays |= *is_busy && matches!(when, When::Failed(_));
            if !applies && !*is_busy {
                self.end(&subject.incident, row, context);
            }
        }
        delays
    }

    /// Lets the rules of a member [start again](Rule::start_again).
    pub(crate) fn start_again(&mut self, member: MemberId, context: &mut Context) {
        for (&(_, row), (rule, _)) in self.0.range_mut((member, 0)..=(member, usize::MAX)) {
            context.run(RuleId::Node(row), |context| rule.start_again(member, context));
        }
    }

    /// Ends the rules about a failure, as its remediation is over or starts again.
    pub(crate) fn end_failure(&mut self, incident: &Incident, context: &mut Context) {
        for (row, (when, _)) in NODE_RULES.iter().enumerate() {
            if let When::Failed(_) = when {
                self.end(incident, row, context);
            }
        }
    }

    fn end(&mut self, incident: &Incident, row: usize, context: &mut Context) {
        if self.0.remove(&(incident.subject, row)).is_some() {
            context.run(RuleId::Node(row), |context| context.stop(incident));
        }
    }
}

/// The state of each rule about the cluster.
#[derive(Debug)]
pub(crate) struct ClusterRules(Vec<(Runs, Box<dyn ClusterRule>)>);

impl ClusterRules {
    pub(crate) fn new() -> Self {
        Self(cluster_rules())
    }

    /// Tells all rules of a change.
    pub(crate) fn note(&mut self, change: Change<'_>, context: &Context) {
        self.0.iter_mut().for_each(|(_, rule)| rule.note(change, context));
    }

    /// Tells the rule in this row that one of its calls has ended.
    pub(crate) fn wake(&mut self, row: usize, member: MemberId, context: &Context) {
        if let Some((_, rule)) = self.0.get_mut(row) {
            rule.note(Change::Answered(member), context);
        }
    }

    pub(crate) fn step(&mut self, is_cut_off: bool, context: &mut Context) {
        for (row, (runs, rule)) in self.0.iter_mut().enumerate() {
            if *runs == Runs::Always || !is_cut_off {
                context.run(RuleId::Cluster(row), |context| rule.step(context));
            }
        }
    }
}
