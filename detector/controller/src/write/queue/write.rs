//! A write as a rule asks for it, and as it has ended.

use crate::model::api::Precondition;
use crate::model::task::{Incident, Moment};
use crate::write::queue::retry::End;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::{EventObject, Pod, PodRef};
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// What becomes of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// It is sent, but the pause switch stops its tries.
    Sent,
    /// It is sent whatever the switch says.
    Undoing,
    /// A dry run only records it.
    Withheld,
}

impl Delivery {
    pub(crate) const fn of(undoes: bool, is_dry_run: bool) -> Self {
        match (undoes, is_dry_run) {
            (true, _) => Self::Undoing,
            (false, true) => Self::Withheld,
            (false, false) => Self::Sent,
        }
    }
}

/// A write that a rule wants.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) kind: WriteKind,
    pub(super) call: Call,
    pub(super) precondition: Option<Precondition>,
    pub(super) list: Option<Moment>,
    pub(super) event: Option<Event>,
    pub(crate) undoes: bool,
    pub(crate) others: Vec<Incident>,
}

impl Write {
    pub(crate) const fn new(kind: WriteKind, call: Call) -> Self {
        Self {
            kind,
            call,
            precondition: None,
            list: None,
            event: None,
            undoes: false,
            others: Vec::new(),
        }
    }

    /// No try starts unless this precondition holds.
    pub(crate) fn only_if(mut self, precondition: impl Into<Option<Precondition>>) -> Self {
        self.precondition = precondition.into();
        self
    }

    /// The write rests on the list that was requested at this moment. Only a later list repeats it.
    pub(crate) const fn based_on(mut self, list: Moment) -> Self {
        self.list = Some(list);
        self
    }

    /// This Event is created when the write has succeeded.
    pub(crate) fn then(mut self, event: impl Into<Option<Event>>) -> Self {
        self.event = event.into();
        self
    }

    /// Says whether it only takes back what stewards have really written. Neither a dry run nor the pause switch then stops it.
    pub(crate) const fn undoing(mut self, undoes: bool) -> Self {
        self.undoes = undoes;
        self
    }

    /// It also counts as the write of the same rule for these incidents. Each of them can cancel it.
    pub(crate) fn also_for(mut self, others: Vec<Incident>) -> Self {
        self.others = others;
        self
    }

    /// The key of its object in the queue: the UID of a pod, or else the name.
    pub(super) fn object(&self) -> String {
        let uid = self.call.pod().map(|pod| pod.uid.clone());
        uid.unwrap_or_else(|| self.call.object_name())
    }
}

/// How much an Event matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    Normal,
    Warning,
    /// A warning that also raises an alarm.
    Alarm,
}

/// A Kubernetes Event.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// None: the Node.
    pub(crate) object: Option<EventObject>,
    pub(crate) level: Level,
    pub(crate) reason: &'static str,
    pub(crate) note: String,
    pub(crate) undoes: bool,
}

impl Event {
    /// An Event of the type `Normal` about the Node.
    pub(crate) fn normal(reason: &'static str, note: impl Into<String>) -> Self {
        Self {
            object: None,
            level: Level::Normal,
            reason,
            note: note.into(),
            undoes: false,
        }
    }

    /// An Event of the type `Warning` about the Node.
    pub(crate) fn warning(reason: &'static str, note: impl Into<String>) -> Self {
        Self {
            level: Level::Warning,
            ..Self::normal(reason, note)
        }
    }

    /// A warning about the Node, and an alarm with the same text.
    pub(crate) fn alarm(reason: &'static str, note: impl Into<String>) -> Self {
        Self {
            level: Level::Alarm,
            ..Self::normal(reason, note)
        }
    }

    /// Says whether it tells of an [undoing](Write::undoing), which also happens in a dry run.
    pub(crate) const fn undoing(mut self, undoes: bool) -> Self {
        self.undoes = undoes;
        self
    }

    /// The same Event about another object.
    pub(crate) fn about(mut self, object: EventObject) -> Self {
        self.object = Some(object);
        self
    }
}

/// A write that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) kind: WriteKind,
    /// The pod that it was for.
    pub(crate) pod: Option<PodRef>,
    pub(crate) end: End,
    /// Whether the API server may have executed this write, or an earlier one that it repeats.
    pub(crate) may_have_arrived: bool,
    pub(crate) outcome: Outcome,
    pub(crate) moment: Moment,
    /// When it may be repeated. [`Instant::NEVER`]: not while its rule runs.
    pub(crate) retry_at: Instant,
}

impl Ended {
    /// The state in which it has left its pod.
    pub(crate) fn written_pod(&self) -> Option<&Pod> {
        match self.outcome.answer()? {
            Answer::Pod(pod) => Some(pod),
            _ => None,
        }
    }
}
