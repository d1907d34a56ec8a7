//! The times of a death, and the limit for the first write.

use anyhow::{Context, Result, ensure};
use detector_bench::{Report, Series, Unit};
use detector_controller::incident::{IncidentRecord, Step};
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;

use crate::moment::Moment;

const FIRST_WRITE: &str = "verdict_to_first_write";

/// Longest time from a verdict to the first write, in ms.
const FIRST_WRITE_LIMIT_MS: f64 = 40.0;

/// Times of a death, in ms.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Death {
    /// From the power cut to the first verdict of any steward.
    pub(super) verdict_ms: f64,
    /// From this verdict until the API server has accepted the first write.
    pub(super) first_write_ms: f64,
    /// From this verdict to the taint.
    pub(super) tainted_ms: f64,
}

impl Death {
    /// Finds the times in the stewards' records about one host. All hosts of a lab share a clock. Returns `None` until the
    /// host is tainted.
    pub(super) fn new(cut: Moment, entries: &[IncidentRecord]) -> Option<Self> {
        let first = |is_it: &dyn Fn(&Step) -> bool| {
            let entries = entries.iter().filter(|entry| is_it(&entry.step));
            entries.map(|entry| entry.at_us as f64 / 1e3).reduce(f64::min)
        };
        let is_dead =
            |step: &Step| matches!(step, Step::Verdict { verdict, .. } if *verdict == Verdict::Dead);
        let is_taint =
            |step: &Step| matches!(step, Step::Written { write, .. } if *write == WriteKind::Taint);
        let verdict = first(&is_dead)?;
        let tainted = first(&is_taint)?;
        let written = first(&|step| matches!(step, Step::Written { .. }))?;
        Some(Self {
            verdict_ms: verdict - cut.monotonic_ns as f64 / 1e6,
            first_write_ms: written - verdict,
            tainted_ms: tainted - verdict,
        })
    }

    pub(super) fn add_to(&self, report: &mut Report) {
        report.push("verdict", Unit::Ms, self.verdict_ms);
        report.push(FIRST_WRITE, Unit::Ms, self.first_write_ms);
        report.push("verdict_to_taint", Unit::Ms, self.tainted_ms);
    }
}

/// Fails if a first write came too late.
pub(super) fn check_first_writes(report: &Report) -> Result<()> {
    let longest = report
        .get(FIRST_WRITE)
        .and_then(Series::max)
        .context("no death")?;
    ensure!(
        longest <= FIRST_WRITE_LIMIT_MS,
        "a first write came {longest:.1} ms after the verdict; allowed: {FIRST_WRITE_LIMIT_MS} ms"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use detector_controller::incident::SCHEMA;
    use detector_core::identity::{BootId, IncidentId};
    use detector_core::verdict::{Causes, Evidence};

    use super::*;

    fn entry(ms: u64, step: Step) -> IncidentRecord {
        IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(1),
            node: "node-1".to_owned(),
            boot: BootId(1),
            steward: "node-2".to_owned(),
            at_us: ms * 1_000,
            wall_ms: 0,
            step,
        }
    }

    fn verdict(ms: u64, verdict: Verdict) -> IncidentRecord {
        let step = Step::Verdict {
            verdict,
            causes: Causes::NONE,
            evidence: Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        };
        entry(ms, step)
    }

    fn written(ms: u64, write: WriteKind) -> IncidentRecord {
        let object = String::new();
        entry(
            ms,
            Step::Written {
                write,
                object,
                tries: 1,
            },
        )
    }

    #[test]
    fn death_counts_from_the_first_verdict() {
        let cut = Moment {
            monotonic_ns: 1_000_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        };
        let mut entries = vec![
            verdict(1_020, Verdict::Partial),
            verdict(1_145, Verdict::Dead),
            verdict(1_140, Verdict::Dead),
            written(1_152, WriteKind::Ledger),
        ];
        assert_eq!(Death::new(cut, &entries), None);
        entries.push(written(1_160, WriteKind::Taint));
        let death = Death::new(cut, &entries).unwrap();
        let expected = Death {
            verdict_ms: 140.0,
            first_write_ms: 12.0,
            tainted_ms: 20.0,
        };
        assert_eq!(death, expected);
    }

    #[test]
    fn late_first_write_is_an_error() {
        let death = |first_write_ms| Death {
            verdict_ms: 140.0,
            first_write_ms,
            tainted_ms: 50.0,
        };
        let mut report = Report::default();
        death(8.0).add_to(&mut report);
        death(40.0).add_to(&mut report);
        check_first_writes(&report).unwrap();
        death(40.1).add_to(&mut report);
        let error = check_first_writes(&report).unwrap_err().to_string();
        assert!(error.starts_with("a first write came 40.1 ms after"), "{error}");
    }
}
