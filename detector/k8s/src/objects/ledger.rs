//! The ledger of all nodes in remediation. It is one API object. A steward enters a node here before it writes
//! anything but the taint, and the API server refuses the write if the ledger has changed. So budget, takeover order and
//! the one steward for each node are decided here, even if the stewards have different rosters.
//!
//! Fields and steps that a later version has written are kept. This version must write nothing that the stewards of
//! the first release cannot read: an unknown step, or an unknown field outside the entries, stops all their work.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

use detector_core::identity::{BootId, IncidentId, MemberId};

/// The data key of the ConfigMap [`detector_core::names::LEDGER`].
pub const KEY: &str = "ledger";

/// The data key of the history of moves, in the same ConfigMap.
pub const HISTORY_KEY: &str = "workloads";

/// Version of the text. This program refuses other versions.
pub const SCHEMA: u32 = 1;

/// Maximum number of entries: a third of 3,000 nodes. This
/// is about 300 kB, a third of what a ConfigMap can hold.
pub const MAX_ENTRIES: usize = 1_024;

/// How far a remediation has come. The order of the variants is the order of the steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// The node said goodbye or is deaf. It gets the taint, and its endpoints are set to not ready. The next
    /// steps wait until it is `Dead`.
    #[default]
    Leaving,
    /// The node is `Dead`. The next step is the taint.
    Condemned,
    /// The node has the taint. The next step is to mark its pods.
    Tainted,
    /// The pods are marked. The next steps are the confirmation and the deletes.
    Marked,
    /// The first pass over the pods has ended. The steward still looks for pods that were assigned late, and repeats the
    /// writes that have failed.
    Deleted,
    /// Only the recovery is left.
    Done,
    /// The node was heard again, before or after `Done`. Only the recovery is left. A new death starts a new
    /// remediation.
    Revoked,
}

/// One node in remediation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// Member id of the node.
    pub subject: MemberId,
    /// Name of the Node.
    pub node: String,
    /// UID of the Node.
    pub uid: String,
    /// Zone of the node.
    #[serde(default)]
    pub zone: String,
    /// The boot that is in remediation.
    pub boot: BootId,
    /// The incident that led to the remediation.
    pub incident: IncidentId,
    /// The steward that works on the node.
    pub steward: MemberId,
    /// How far the remediation has come.
    pub progress: Progress,
    /// The host announced a reboot. So a steward that did not receive the goodbye also gives the host time for
    /// the reboot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reboot: bool,
    /// The host or its kubelet announced a shutdown of any kind. Unlike [`Self::reboot`], this is never presumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shutdown: bool,
    /// The host is deaf. Deaf hosts have a separate budget.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deaf: bool,
    /// The remediation uses no budget. It has found no place, needs none, or only waits: for the end of a reboot, for a
    /// webhook, or for its next attempt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
    /// The node has had no place in the budget yet, whatever its progress is. So its pods are not forced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_turn: bool,
    /// Time of the verdict: wall clock in ms since the epoch. No decision reads the time, so its last bit also serves as the
    /// heartbeat of [`Self::renew`].
    pub verdict_ms: u64,
    /// Fields of a later version. A step of a later version is among them, and counts as [`Progress::Done`].
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// Name of the field [`LedgerEntry::progress`].
const PROGRESS: &str = "progress";

impl LedgerEntry {
    /// Shows that the steward still works, because others take over if an entry does not change.
    ///
    /// The stored format has no field for a heartbeat, so this flips the least significant bit of the verdict's time. That
    /// makes the entry differ from its last state, and the time never drifts by more than a millisecond.
    pub const fn renew(&mut self) {
        const HEARTBEAT_BIT: u64 = 1;
        self.verdict_ms ^= HEARTBEAT_BIT;
    }

    fn from_json(mut fields: Map<String, Value>) -> serde_json::Result<Self> {
        let is_later_step = |step: &Value| step.is_string() && Progress::deserialize(step).is_err();
        let later_step = fields.get(PROGRESS).filter(|step| is_later_step(step)).cloned();
        if later_step.is_some() {
            fields.insert(PROGRESS.to_owned(), serde_json::to_value(Progress::Done)?);
        }
        let mut entry = Self::deserialize(Value::Object(fields))?;
        entry
            .unknown
            .extend(later_step.map(|step| (PROGRESS.to_owned(), step)));
        Ok(entry)
    }
}

fn read_entries<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<LedgerEntry>, D::Error> {
    let entries = Vec::deserialize(input)?.into_iter().map(LedgerEntry::from_json);
    entries
        .collect::<Result<_, _>>()
        .map_err(serde::de::Error::custom)
}

/// Writes the step of a later version in place of [`Progress::Done`], unless this version has gone on from there.
fn write_entries<S: Serializer>(entries: &[LedgerEntry], output: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Written {
        Known(Box<LedgerEntry>),
        Later(Value),
    }
    output.collect_seq(entries.iter().cloned().map(|mut entry| {
        if entry.progress == Progress::Done && entry.unknown.contains_key(PROGRESS) {
            // In a JSON value, the later of two fields with one name counts.
            return Written::Later(serde_json::to_value(entry).unwrap_or_default());
        }
        entry.unknown.remove(PROGRESS);
        Written::Known(Box::new(entry))
    }))
}

/// All nodes in remediation. Each member has at most one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// [`SCHEMA`].
    pub v: u32,
    /// Entries, sorted by member id.
    #[serde(deserialize_with = "read_entries", serialize_with = "write_entries")]
    pub entries: Vec<LedgerEntry>,
    /// Fields of a later version.
    #[serde(flatten)]
    pub unknown: Map<String, Value>,
}

/// Why the text of a ledger is invalid. The remediation then stops until an operator has repaired the
/// ConfigMap.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LedgerError {
    /// This program did not write the text.
    #[error("data key {KEY:?} is not a ledger: {0}")]
    Text(String),
    /// Another version of this program wrote the text.
    #[error("data key {KEY:?} has version {0}; allowed: {SCHEMA}")]
    Version(u32),
    /// There are more entries than this program writes.
    #[error("data key {KEY:?} has {0} entries; allowed: at most {MAX_ENTRIES}")]
    TooMany(usize),
    /// A member has two entries, or the entries are not sorted.
    #[error("data key {KEY:?} has member {0} twice or in the wrong order; allowed: sorted by id, each once")]
    Order(MemberId),
}

impl Ledger {
    /// Creates a ledger without entries.
    #[must_use]
    pub fn empty() -> Self {
        Self {
            v: SCHEMA,
            ..Self::default()
        }
    }

    /// Reads the text of the ConfigMap. None is an empty ledger, as nobody has written it yet.
    ///
    /// # Errors
    /// The text is invalid: see [`LedgerError`].
    pub fn parse(text: Option<&str>) -> Result<Self, LedgerError> {
        let Some(text) = text else {
            return Ok(Self::empty());
        };
        let ledger: Self =
            serde_json::from_str(text).map_err(|error| LedgerError::Text(error.to_string()))?;
        if ledger.v != SCHEMA {
            return Err(LedgerError::Version(ledger.v));
        }
        if ledger.entries.len() > MAX_ENTRIES {
            return Err(LedgerError::TooMany(ledger.entries.len()));
        }
        let mut last = None;
        for entry in &ledger.entries {
            if last >= Some(entry.subject) {
                return Err(LedgerError::Order(entry.subject));
            }
            last = Some(entry.subject);
        }
        Ok(ledger)
    }

    /// The text for the ConfigMap.
    #[must_use]
    pub fn text(&self) -> String {
        // Plain data and JSON values always serialize.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The entry of a member.
    #[must_use]
    pub fn get(&self, subject: MemberId) -> Option<&LedgerEntry> {
        let at = self.entries.binary_search_by_key(&subject, |entry| entry.subject);
        at.ok().and_then(|at| self.entries.get(at))
    }

    /// Adds an entry, or replaces the entry of the same member. Returns false and changes nothing if the ledger
    /// is full.
    pub fn put(&mut self, entry: LedgerEntry) -> bool {
        match self
            .entries
            .binary_search_by_key(&entry.subject, |entry| entry.subject)
        {
            Ok(at) => {
                if let Some(old) = self.entries.get_mut(at) {
                    *old = entry;
                }
                true
            }
            Err(at) if self.entries.len() < MAX_ENTRIES => {
                self.entries.insert(at, entry);
                true
            }
            Err(_) => false,
        }
    }

    /// Removes the entry of a member.
    pub fn remove(&mut self, subject: MemberId) {
        self.entries.retain(|entry| entry.subject != subject);
    }
}

/// The ConfigMap of the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerObject {
    /// The version of this state.
    pub resource_version: String,
    /// The text below the key [`KEY`]. None: nobody has written it yet.
    pub text: Option<String>,
    /// The same for the key [`HISTORY_KEY`].
    pub history: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(subject: u64) -> LedgerEntry {
        LedgerEntry {
            subject: MemberId(subject),
            node: format!("n{subject}"),
            uid: "u".into(),
            zone: String::new(),
            boot: BootId(1),
            incident: IncidentId(2),
            steward: MemberId(3),
            progress: Progress::Condemned,
            reboot: false,
            shutdown: false,
            deaf: false,
            waits: false,
            awaits_turn: false,
            verdict_ms: 4,
            unknown: Map::new(),
        }
    }

    #[test]
    fn parse_returns_the_ledger_that_was_written() {
        let mut ledger = Ledger::empty();
        for subject in [5, 1, 3, 1] {
            assert!(ledger.put(entry(subject)));
        }
        assert_eq!(ledger.entries.len(), 3);
        assert_eq!(Ledger::parse(Some(&ledger.text())), Ok(ledger.clone()));
        ledger.remove(MemberId(3));
        assert!(ledger.get(MemberId(3)).is_none() && ledger.get(MemberId(5)).is_some());
        assert_eq!(Ledger::parse(None), Ok(Ledger::empty()));
    }

    #[test]
    fn parse_refuses_invalid_text_as_a_whole() {
        let doubled = Ledger {
            v: SCHEMA,
            entries: vec![entry(1), entry(1)],
            ..Ledger::empty()
        };
        let other = Ledger {
            v: SCHEMA + 1,
            entries: vec![],
            ..Ledger::empty()
        };
        let many = Ledger {
            v: SCHEMA,
            entries: (0..=MAX_ENTRIES as u64).map(entry).collect(),
            ..Ledger::empty()
        };
        assert_eq!(
            Ledger::parse(Some(&doubled.text())),
            Err(LedgerError::Order(MemberId(1)))
        );
        assert_eq!(
            Ledger::parse(Some(&other.text())),
            Err(LedgerError::Version(SCHEMA + 1))
        );
        assert_eq!(
            Ledger::parse(Some(&many.text())),
            Err(LedgerError::TooMany(MAX_ENTRIES + 1))
        );
        let text = Ledger {
            v: SCHEMA,
            entries: vec![entry(1)],
            ..Ledger::empty()
        }
        .text();
        for cut in 0..text.len() {
            assert!(
                matches!(Ledger::parse(text.get(..cut)), Err(LedgerError::Text(_))),
                "{cut}"
            );
        }
        for text in ["[]", "null", "{\"v\":1}"] {
            assert!(Ledger::parse(Some(text)).is_err(), "{text}");
        }
    }

    #[test]
    fn fields_and_steps_of_a_later_version_are_kept() {
        let json = |ledger: &Ledger| serde_json::from_str::<Value>(&ledger.text()).unwrap();
        let later = serde_json::json!({"v": 1, "epoch": 7, "entries": [{
            "subject": MemberId(1), "node": "n1", "uid": "u", "zone": "", "boot": BootId(1), "incident": IncidentId(2),
            "steward": MemberId(3), "progress": "fenced", "verdict_ms": 4, "proof": {"kind": "off"},
        }]});
        let mut ledger = Ledger::parse(Some(&later.to_string())).unwrap();
        let mut fenced = ledger.get(MemberId(1)).unwrap().clone();
        assert_eq!(fenced.progress, Progress::Done);
        assert_eq!(json(&ledger), later);

        fenced.progress = Progress::Revoked;
        ledger.put(fenced);
        let text = ledger.text();
        assert!(
            text.contains("\"revoked\"") && text.contains("\"proof\""),
            "{text}"
        );
        assert!(!text.contains("fenced"), "{text}");
    }

    #[test]
    fn longest_ledger_fits_into_a_config_map() {
        let mut ledger = Ledger::empty();
        for subject in 0..MAX_ENTRIES as u64 {
            let mut long = entry(subject);
            long.node = "n".repeat(253);
            long.zone = "z".repeat(63);
            assert!(ledger.put(long));
        }
        assert!(!ledger.put(entry(u64::MAX)), "the ledger is full");
        assert!(ledger.put(entry(7)), "an entry can still be replaced");
        assert!(ledger.text().len() < 1_000_000, "{}", ledger.text().len());
    }
}
