//! This steward's copy of the history, with the visits that the ConfigMap does not have yet.

use std::time::Duration;

use crate::know::ledger::history::{History, Visit};
use crate::model::schedule::RETRY;
use detector_core::time::Instant;
use detector_k8s::objects::ledger::HISTORY_KEY;

/// A new visit waits this long for a write of the ledger that is needed anyway. The next host cannot die much sooner.
const SAVE_DELAY: Duration = Duration::from_millis(250);

/// The history as this steward knows it.
#[derive(Debug, Default)]
pub(crate) struct HistoryStore {
    /// The stored text.
    text: Option<String>,
    /// Its visits, and the unsaved ones.
    current: History,
    /// Only visits that `current` holds, so its limit bounds them too.
    unsaved: Vec<Visit>,
    /// When the oldest of them needs a write of its own.
    save_at: Instant,
}

impl HistoryStore {
    pub(crate) const fn get(&self) -> &History {
        &self.current
    }

    /// Adds or changes a visit.
    pub(crate) fn put(&mut self, visit: Visit, now: Instant) {
        if self.current.find(&visit) == Some(&visit) {
            return;
        }
        self.save_at = self.save_at().min(now + SAVE_DELAY);
        self.unsaved.retain(|unsaved| !unsaved.is_same(&visit));
        self.unsaved.push(visit.clone());
        self.current.put(visit);
        self.forget_dropped();
    }

    fn forget_dropped(&mut self) {
        self.unsaved.retain(|visit| self.current.find(visit).is_some());
    }

    /// Handles the text in a new state of the ConfigMap. Returns an alarm if it is invalid. It then counts as empty, because
    /// it must not stop the remediation.
    pub(crate) fn handle_text(&mut self, text: Option<&str>) -> Option<String> {
        let is_new = self.text.as_deref() != text;
        if !is_new && self.unsaved.is_empty() {
            return None;
        }
        self.text = text.map(str::to_owned);
        let (history, alarm) = match History::parse(text) {
            Ok(history) => (history, None),
            Err(error) => (
                History::default(),
                Some(format!(
                    "ledger: data key {HISTORY_KEY:?} {error}; suspect workloads are forgotten, and the next move replaces the text"
                )),
            ),
        };
        self.unsaved.retain(|visit| history.find(visit) != Some(visit));
        self.current = history;
        for visit in &self.unsaved {
            self.current.put(visit.clone());
        }
        self.forget_dropped();
        alarm.filter(|_| is_new)
    }

    /// The text for the next write of the ledger. None: the ConfigMap has all that this steward knows.
    pub(crate) fn unsaved_text(&self) -> Option<String> {
        (!self.unsaved.is_empty()).then(|| self.current.text())
    }

    /// When the history needs a write of its own.
    pub(crate) const fn save_at(&self) -> Instant {
        if self.unsaved.is_empty() {
            Instant::NEVER
        } else {
            self.save_at
        }
    }

    /// Notes that a write has the unsaved text. If a webhook takes it out again, the next one must not follow at once.
    pub(crate) fn note_sent(&mut self, now: Instant) {
        self.save_at = now + RETRY;
    }
}
