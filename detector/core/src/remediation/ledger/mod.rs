//! The ledger of all nodes in remediation. It is one API object. A steward enters a node here before it writes
//! anything else, and the API server refuses the write if the ledger has changed. So budget, takeover order and
//! the one steward for each node are decided here, even if the stewards have different rosters.

pub mod budget;
pub(super) mod ownership;
pub(super) mod store;

use serde::{Deserialize, Serialize};

use crate::identity::{BootId, IncidentId, MemberId};

/// The data key of the ConfigMap [`crate::names::LEDGER`].
pub const KEY: &str = "ledger";

/// Version of the text. This program refuses other versions.
pub const SCHEMA: u32 = 1;

/// Maximum number of entries: a tenth of 5,000 nodes in progress, and as many that have not recovered yet. This
/// is about 300 kB, a third of what a ConfigMap can hold.
pub const MAX_ENTRIES: usize = 1_024;

/// How far a remediation has come. The order of the variants is the order of the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    /// The node said goodbye or is deaf. It gets the taint, and its endpoints are set to not ready. The next
    /// steps wait until it is `Dead`.
    Leaving,
    /// The node is `Dead`. The next step is the taint.
    Condemned,
    /// The node has the taint. The next step is to mark its pods.
    Tainted,
    /// The pods are marked. The next steps are the confirmation and the deletes.
    Marked,
    /// The pods are deleted. The steward still looks for pods that were assigned late.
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
    /// The host is deaf. Deaf hosts have a separate budget.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deaf: bool,
    /// The remediation waits until the time for the reboot is over. It then uses no budget.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
    /// Time of the verdict: wall clock in ms since the epoch. It is for humans, and never compared between
    /// hosts.
    pub verdict_ms: u64,
}

/// All nodes in remediation. Each member has at most one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ledger {
    /// [`SCHEMA`].
    pub v: u32,
    /// Entries, sorted by member id.
    pub entries: Vec<LedgerEntry>,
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
    pub const fn empty() -> Self {
        Self {
            v: SCHEMA,
            entries: Vec::new(),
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
        // Plain data without maps or floats always serializes.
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
            deaf: false,
            waits: false,
            verdict_ms: 4,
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
        };
        let other = Ledger {
            v: SCHEMA + 1,
            entries: vec![],
        };
        let many = Ledger {
            v: SCHEMA,
            entries: (0..=MAX_ENTRIES as u64).map(entry).collect(),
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
        }
        .text();
        for cut in 0..text.len() {
            assert!(
                matches!(Ledger::parse(text.get(..cut)), Err(LedgerError::Text(_))),
                "{cut}"
            );
        }
        for text in ["[]", "null", "{\"v\":1}", "{\"v\":1,\"entries\":[],\"x\":1}"] {
            assert!(Ledger::parse(Some(text)).is_err(), "{text}");
        }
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
