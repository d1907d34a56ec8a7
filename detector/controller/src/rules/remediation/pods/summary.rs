//! The Events that say what happened to the pods of a dead node.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::decide::action::StayReason;
use crate::know::ledger::history::Suspect;
use crate::model::task::Incident;
use crate::write::queue::Event;
use detector_k8s::objects::{EventObject, Owner, PodRef};

/// The results so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    /// Pods that were handed over to these Deployments, and have no Event yet.
    unreported: Vec<(PodRef, Owner)>,
    /// Pods that stay because of these suspicions, and have no Event yet.
    suspects: Vec<(PodRef, Suspect)>,
    handed_over: usize,
    deleted: usize,
    spared: BTreeMap<StayReason, usize>,
    is_reported: bool,
}

impl Summary {
    pub(super) fn note_handover(&mut self, pod: PodRef, deployment: Owner) {
        self.handed_over += 1;
        self.unreported.push((pod, deployment));
    }

    pub(super) const fn note_delete(&mut self) {
        self.deleted += 1;
    }

    pub(super) fn note_spared(&mut self, reason: StayReason) {
        *self.spared.entry(reason).or_default() += 1;
    }

    pub(super) fn note_suspect(&mut self, pod: PodRef, suspect: Suspect) {
        self.note_spared(StayReason::Suspect);
        self.suspects.push((pod, suspect));
    }

    /// Creates the Events about the pods that have stayed as suspects since the last call.
    pub(super) fn report_suspects(&mut self, incident: &Incident, context: &mut Context) {
        for (pod, suspect) in std::mem::take(&mut self.suspects) {
            let note = format!(
                "left to Kubernetes, because {}: {suspect}",
                StayReason::Suspect.text()
            );
            context.create_event(
                incident,
                Event::warning("WorkloadSuspect", note).about(EventObject::pod(pod)),
            );
        }
    }

    /// Creates the Events about the pods that were handed over since the last call.
    pub(super) fn report_handovers(&mut self, incident: &Incident, context: &mut Context) {
        let name = &incident.node;
        let mut deployments: BTreeMap<EventObject, usize> = BTreeMap::new();
        for (pod, deployment) in std::mem::take(&mut self.unreported) {
            let deployment = EventObject::controller(pod.namespace.clone(), deployment);
            *deployments.entry(deployment).or_default() += 1;
            let note = format!("{name} is dead: this pod gets a replacement, and returns with its node");
            context.create_event(
                incident,
                Event::warning("HandedOver", note).about(EventObject::pod(pod)),
            );
        }
        for (deployment, pods) in deployments {
            let note =
                format!("{pods} pods on the dead node {name} get replacements, and return with the node");
            context.create_event(incident, Event::warning("PodsHandedOver", note).about(deployment));
        }
    }

    /// Creates the Event about all pods of the node.
    pub(super) fn report_once(&mut self, incident: &Incident, context: &mut Context) {
        if std::mem::replace(&mut self.is_reported, true) {
            return;
        }
        let spared = self
            .spared
            .iter()
            .map(|(why, pods)| format!("{pods}: {}", why.text()));
        let spared: Vec<String> = spared.collect();
        let reason = if self.handed_over > 0 && self.deleted == 0 {
            "PodsHandedOver"
        } else {
            "PodsDeleted"
        };
        let note = format!(
            "{} pods handed over, {} deleted, {} spared ({})",
            self.handed_over,
            self.deleted,
            self.spared.values().sum::<usize>(),
            spared.join("; ")
        );
        context.create_event(incident, Event::warning(reason, note));
    }
}
