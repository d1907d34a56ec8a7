//! The deaths that workloads have met, and which workloads they make suspect.
//!
//! The history holds only facts. A suspicion is derived from them, so it ends as soon as one of its deaths turns out to
//! be a pause. The text is a second key of the ledger's ConfigMap, which stewards without this rule leave alone.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use detector_core::identity::{BootId, IncidentId};

const SCHEMA: u32 = 1;

const MINUTE_MS: u64 = 60_000;

/// One death this soon after the binding of a replacement makes its workload suspect.
const PROMPT_MS: u64 = MINUTE_MS;

/// So do two deaths in a row within this time each. A pod that has run for longer is innocent.
pub(crate) const YOUNG_MS: u64 = 15 * MINUTE_MS;

/// A workload stays suspect for this time.
const SUSPECT_MS: u64 = 60 * MINUTE_MS;

/// A pod that is created up to this long after a move counts as its replacement. Kubernetes' own come after five minutes.
const REPLACED_WITHIN_MS: u64 = 4 * MINUTE_MS;

/// The API server keeps whole seconds, and a steward's clock may differ from its clock by three more.
const CLOCK_SLACK_MS: u64 = 4_000;

/// A visit can still decide about a suspicion for this time.
const KEPT_MS: u64 = 2 * SUSPECT_MS;

/// Longest text, in bytes. Each write of the ledger stores it again, and the two must fit into one ConfigMap.
const MAX_BYTES: usize = 128 * 1024;

/// Most bytes of a visit in the text, without its two names.
const VISIT_BYTES: usize = 320;

/// A suspect is reported with so many hosts, the latest ones.
const MAX_HOSTS: usize = 8;

/// A workload had a pod on a host when that host died.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Visit {
    /// Kind, namespace and name, as in `Deployment shop/web`.
    pub(crate) workload: String,
    /// Name of the Node.
    pub(crate) host: String,
    pub(crate) boot: BootId,
    /// The incident in the ledger entry of this death.
    pub(crate) incident: IncidentId,
    /// Time of the verdict. All times are wall clock, in ms since the epoch.
    pub(crate) died_ms: u64,
    /// When stewards moved a pod of the workload away. None: they did not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) moved_ms: Option<u64>,
    /// Set if the death counts against the workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replacement: Option<Replacement>,
}

/// A young pod that an earlier move had caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replacement {
    pub(crate) created_ms: u64,
    pub(crate) bound_ms: u64,
    /// Whether another host fell silent at the same time.
    pub(crate) with_others: bool,
}

/// How strongly a death speaks against a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blame {
    /// The host died alone, within [`PROMPT_MS`].
    Prompt,
    /// The host died alone, within [`YOUNG_MS`].
    Late,
    /// The host died with others, within [`PROMPT_MS`].
    Shared,
}

impl Visit {
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.workload, &self.host, self.incident) == (&other.workload, &other.host, other.incident)
    }

    fn blame(&self) -> Option<Blame> {
        let replacement = self.replacement?;
        let is_prompt = self.died_ms.saturating_sub(replacement.bound_ms) <= PROMPT_MS;
        match (replacement.with_others, is_prompt) {
            (false, true) => Some(Blame::Prompt),
            (false, false) => Some(Blame::Late),
            (true, true) => Some(Blame::Shared),
            (true, false) => None,
        }
    }

    fn bytes(&self) -> usize {
        VISIT_BYTES + self.workload.len() + self.host.len()
    }
}

/// A workload whose pods may kill their hosts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspect {
    /// Kind, namespace and name, as in `Deployment shop/web`.
    pub workload: String,
    /// The hosts that died with one of its pods, the oldest death first.
    pub hosts: Vec<String>,
}

impl fmt::Display for Suspect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} was on {}", self.workload, self.hosts.join(", "))
    }
}

#[derive(Serialize, Deserialize)]
struct Text {
    v: u32,
    visits: Vec<Visit>,
}

/// The recent visits of all workloads, the oldest death first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History(Vec<Visit>);

impl History {
    /// Reads the stored text. None is an empty history.
    pub(crate) fn parse(text: Option<&str>) -> Result<Self, String> {
        let Some(text) = text else {
            return Ok(Self::default());
        };
        if text.len() > MAX_BYTES {
            return Err(format!("has {} bytes; allowed: at most {MAX_BYTES}", text.len()));
        }
        match serde_json::from_str(text) {
            Ok(Text {
                v: SCHEMA,
                mut visits,
            }) => {
                visits.sort_by_key(|visit| visit.died_ms);
                Ok(Self(visits))
            }
            Ok(Text { v, .. }) => Err(format!("has version {v}; allowed: {SCHEMA}")),
            Err(error) => Err(format!("is not a history of workloads: {error}")),
        }
    }

    /// The text for the ConfigMap.
    pub(crate) fn text(&self) -> String {
        let visits = self.0.clone();
        // Plain data always serializes.
        serde_json::to_string(&Text { v: SCHEMA, visits }).unwrap_or_default()
    }

    pub(crate) fn visits(&self) -> &[Visit] {
        &self.0
    }

    /// The stored state of this visit.
    pub(crate) fn find(&self, visit: &Visit) -> Option<&Visit> {
        self.0.iter().find(|known| known.is_same(visit))
    }

    /// Adds a visit, or replaces its older state. If the text gets too long, the oldest visits go, and first those of
    /// workloads against which nothing speaks.
    pub(crate) fn put(&mut self, visit: Visit) {
        let is_kept = |known: &Visit| visit.died_ms.saturating_sub(known.died_ms) < KEPT_MS;
        self.0.retain(|known| is_kept(known) && !known.is_same(&visit));
        let position = self.0.partition_point(|known| known.died_ms <= visit.died_ms);
        self.0.insert(position, visit);
        while self.0.iter().map(Visit::bytes).sum::<usize>() > MAX_BYTES {
            let blamed = self.blamed_workloads();
            let harmless = self.0.iter().position(|known| !blamed.contains(&*known.workload));
            self.0.remove(harmless.unwrap_or(0));
        }
    }

    fn blamed_workloads(&self) -> BTreeSet<&str> {
        let blamed = self.0.iter().filter(|visit| visit.blame().is_some());
        blamed.map(|visit| visit.workload.as_str()).collect()
    }

    fn of<'a>(&'a self, workload: &str) -> impl DoubleEndedIterator<Item = &'a Visit> {
        self.0.iter().filter(move |visit| visit.workload == workload)
    }

    /// The move that caused a pod of this visit, which was created at this time. None: the stewards did not cause it.
    pub(crate) fn origin(&self, visit: &Visit, created_ms: u64) -> Option<&Visit> {
        self.of(&visit.workload).rfind(|earlier| {
            let follows_move = earlier.moved_ms.is_some_and(|moved_ms| {
                let first_ms = earlier.died_ms.saturating_sub(CLOCK_SLACK_MS);
                (first_ms..=moved_ms.saturating_add(REPLACED_WITHIN_MS)).contains(&created_ms)
            });
            follows_move && earlier.died_ms <= visit.died_ms && !earlier.is_same(visit)
        })
    }

    /// Whether this death makes its workload suspect. Hosts that die together usually share a rack or a zone. But if the
    /// replacements from them then die together too, several pods kill their hosts in step.
    fn convicts(&self, visit: &Visit) -> bool {
        let before = || self.origin(visit, visit.replacement?.created_ms)?.blame();
        match visit.blame() {
            None => false,
            Some(Blame::Prompt) => true,
            Some(Blame::Late) => matches!(before(), Some(Blame::Prompt | Blame::Late)),
            Some(Blame::Shared) => before() == Some(Blame::Shared),
        }
    }

    /// This workload, if it is suspect at this time.
    pub(crate) fn suspect(&self, workload: &str, at_ms: u64) -> Option<Suspect> {
        let mut recent = self
            .of(workload)
            .filter(|visit| at_ms.saturating_sub(visit.died_ms) < SUSPECT_MS);
        recent.any(|visit| self.convicts(visit)).then(|| {
            let mut seen = BTreeSet::new();
            let hosts = self.of(workload).rev().map(|visit| visit.host.clone());
            let mut hosts: Vec<_> = hosts.filter(|host| seen.insert(host.clone())).collect();
            hosts.truncate(MAX_HOSTS);
            hosts.reverse();
            let workload = workload.to_owned();
            Suspect { workload, hosts }
        })
    }

    /// All workloads that are suspect at this time.
    pub(crate) fn suspects(&self, at_ms: u64) -> Vec<Suspect> {
        let blamed = self.blamed_workloads().into_iter();
        blamed
            .filter_map(|workload| self.suspect(workload, at_ms))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visit(workload: &str, died_ms: u64) -> Visit {
        Visit {
            workload: workload.into(),
            host: "n".repeat(253),
            boot: BootId(u64::MAX),
            incident: IncidentId(u64::MAX - died_ms),
            died_ms,
            moved_ms: Some(u64::MAX),
            replacement: Some(Replacement {
                created_ms: u64::MAX,
                bound_ms: u64::MAX,
                with_others: false,
            }),
        }
    }

    /// Later versions must read this text.
    #[test]
    fn first_version_of_the_text_is_read_and_written() {
        let text = concat!(
            r#"{"v":1,"visits":[{"workload":"Deployment shop/web","host":"n1","boot":"00000000000000b1","#,
            r#""incident":"00000000000000c1","died_ms":1000,"moved_ms":1010},"#,
            r#"{"workload":"Deployment shop/web","host":"n2","boot":"00000000000000b2","incident":"00000000000000c2","#,
            r#""died_ms":4000,"replacement":{"created_ms":1000,"bound_ms":1000,"with_others":false}}]}"#
        );
        let history = History::parse(Some(text)).unwrap();
        assert_eq!(history.text(), text);
        let suspects: Vec<_> = history.suspects(5_000).iter().map(Suspect::to_string).collect();
        assert_eq!(suspects, ["Deployment shop/web was on n1, n2"]);
        assert_eq!(history.suspects(4_000 + SUSPECT_MS), []);
    }

    #[test]
    fn invalid_text_is_refused_with_its_fault() {
        let long = " ".repeat(MAX_BYTES + 1);
        for (text, fault) in [
            (r#"{"v":2,"visits":[]}"#, "version 2"),
            (r#"{"v":1,"visits":[{"#, "not a history"),
            (long.as_str(), "131073 bytes"),
        ] {
            let error = History::parse(Some(text)).unwrap_err();
            assert!(error.contains(fault), "{error}");
        }
    }

    #[test]
    fn full_history_keeps_its_suspects_and_can_be_read() {
        let mut history = History::default();
        history.put(visit("killer", 0));
        for number in 1..1_000 {
            history.put(Visit {
                replacement: None,
                ..visit(&number.to_string(), number)
            });
        }
        assert!(history.suspect("killer", 1_000).is_some());
        assert_eq!(history.0.last().unwrap().workload, "999");
        for number in 1_000..1_500 {
            history.put(visit(&number.to_string(), 1_800_000_000_000 + number));
        }
        assert_eq!(History::parse(Some(&history.text())), Ok(history));
    }
}
