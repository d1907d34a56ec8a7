//! Results of a run: each verdict, and whether it was right.

use detector_controller::double::Resource;
use detector_controller::incident::IncidentRecord;
use detector_core::identity::BootId;
use detector_core::verdict::{Causes, Evidence, Hold, Verdict};

use super::{GateEvent, MS};
use crate::oracle::Truth;

/// A changed verdict of one steward.
#[derive(Clone, Debug)]
pub struct VerdictRecord {
    /// Simulated time of the verdict.
    pub at: u64,
    /// Index of the steward.
    pub steward: usize,
    /// Host of the subject.
    pub subject: u32,
    /// Boot of the subject.
    pub boot: BootId,
    /// The verdict.
    pub verdict: Verdict,
    /// The problems of the host, if the verdict is `Degraded`.
    pub causes: Causes,
    /// The evidence for the verdict.
    pub evidence: Evidence,
    /// The decision of the oracle about the verdict, if it is `Dead`.
    pub truth: Option<Truth>,
}

/// All results of a run.
#[derive(Clone, Debug, Default)]
pub struct Results {
    /// The verdicts, in order.
    pub verdicts: Vec<VerdictRecord>,
    /// The holds of the stewards (storm, minority, late ticks, budget): time, steward and hold.
    pub holds: Vec<(u64, usize, Option<Hold>)>,
    /// Each time at which an agent announced through the API that its host is alive, with the host.
    pub announcements: Vec<(u64, u32)>,
    /// The same for the answers to a roll call.
    pub roll_call_answers: Vec<(u64, u32)>,
    /// Number of all these writes that reached the API server.
    pub received_announcements: u64,
    /// The incident records of all stewards: time, steward and record.
    pub incident_records: Vec<(u64, usize, IncidentRecord)>,
    /// The resource of each try that had to wait for the request limit of its steward.
    pub held_tries: Vec<Resource>,
    /// The host of the pod, for each ping to a pod.
    pub pod_pings: Vec<u32>,
    /// The alarms of the remediation.
    pub alarms: Vec<String>,
    /// What happened to the gates: time, host and event.
    pub gates: Vec<(u64, u32, GateEvent)>,
}

impl Results {
    /// The first `Dead` about this host at or after `since`, by any steward.
    #[must_use]
    pub fn first_dead(&self, subject: u32, since: u64) -> Option<&VerdictRecord> {
        self.verdicts
            .iter()
            .find(|record| record.subject == subject && record.verdict == Verdict::Dead && record.at >= since)
    }

    /// Time from `since` to this `Dead`, in milliseconds.
    #[must_use]
    pub fn dead_after(&self, subject: u32, since: u64) -> Option<u64> {
        let dead = self.first_dead(subject, since)?;
        Some((dead.at - since) / MS)
    }

    /// Number of `Dead` verdicts of all stewards.
    #[must_use]
    pub fn dead_count(&self) -> usize {
        self.with_verdict(Verdict::Dead).count()
    }

    /// Number of mistaken `Dead` verdicts.
    #[must_use]
    pub fn mistaken_count(&self) -> usize {
        self.with_verdict(Verdict::Dead)
            .filter(|record| record.truth == Some(Truth::Mistaken))
            .count()
    }

    /// Number of false `Dead` verdicts. A strict run has none, as the first one ends it.
    #[must_use]
    pub fn false_count(&self) -> usize {
        self.with_verdict(Verdict::Dead)
            .filter(|record| matches!(record.truth, Some(Truth::False(_))))
            .count()
    }

    /// All records with this verdict.
    pub fn with_verdict(&self, verdict: Verdict) -> impl Iterator<Item = &VerdictRecord> {
        self.verdicts
            .iter()
            .filter(move |record| record.verdict == verdict)
    }

    /// The last verdict of this steward about this host. None if there was no verdict.
    #[must_use]
    pub fn last_verdict(&self, steward: usize, subject: u32) -> Option<Verdict> {
        let mut newest_first = self.verdicts.iter().rev();
        newest_first
            .find(|record| record.steward == steward && record.subject == subject)
            .map(|record| record.verdict)
    }
}
