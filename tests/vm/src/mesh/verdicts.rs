//! Checks the verdicts after a fault: those that the stewards must give, and those that they must not.

use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use detector_controller::incident::{IncidentRecord, Step};
use detector_core::verdict::{Cause, Causes, Verdict};
use detector_lab::mesh::dead_evidence;

/// Whether the record is `Degraded`, and the container runtime is the only cause.
pub(super) fn is_degraded(entry: &IncidentRecord) -> bool {
    matches!(
        entry.step,
        Step::Verdict { verdict: Verdict::Degraded, causes, .. } if causes == Causes::NONE.with(Cause::Runtime)
    )
}

pub(super) fn is_leaving(entry: &IncidentRecord) -> bool {
    is(entry, Verdict::Leaving)
}

pub(super) fn is_deaf(entry: &IncidentRecord) -> bool {
    is(entry, Verdict::Deaf)
}

fn is(entry: &IncidentRecord, wanted: Verdict) -> bool {
    matches!(entry.step, Step::Verdict { verdict, .. } if verdict == wanted)
}

/// Checks the verdicts after a fault. Each of these stewards must declare the subject `Dead` as often as
/// `due` says. No steward may give a bad verdict about another guest. The subject's own steward may give none
/// at all.
pub(super) fn judge(
    able: &[String],
    due: &RangeInclusive<usize>,
    subject: &str,
    entries: &[&IncidentRecord],
) -> Result<()> {
    let is_bad_verdict = |entry: &&&IncidentRecord| {
        let step = &entry.step;
        matches!(
            step,
            Step::Verdict {
                verdict: Verdict::Dead | Verdict::Deaf | Verdict::Partial,
                // An emulated guest may lose the echoes of another one, while the others hear it.
                heard_by: None,
                ..
            }
        )
    };
    for entry in entries.iter().filter(is_bad_verdict) {
        let IncidentRecord {
            steward, node, step, ..
        } = entry;
        ensure!(
            node == subject && steward != subject,
            "{steward} must not give this verdict about {node}: {step:?}"
        );
    }
    for steward in able {
        let count = count_deaths(entries.iter().filter(|entry| entry.steward == *steward));
        ensure!(
            due.contains(&count),
            "{steward} declared {count} deaths; allowed are {due:?}"
        );
    }
    Ok(())
}

/// Number of silences that were declared `Dead`. While a second guest is silent, for example because it got no
/// processor time, a storm suspends the verdict. It then returns with the same last sign of life.
fn count_deaths<'a>(entries: impl Iterator<Item = &'a &'a IncidentRecord>) -> usize {
    /// Two stamps of the same sign of life differ by less than this, in µs.
    const SAME_US: u64 = 100_000;
    let (mut count, mut last) = (0, None::<u64>);
    for entry in entries {
        let Some(evidence) = dead_evidence(entry) else {
            continue;
        };
        let sign = evidence.last_echo_us.map(|age| entry.at_us.saturating_sub(age));
        let is_same = last
            .zip(sign)
            .is_some_and(|(last, sign)| last.abs_diff(sign) < SAME_US);
        count += usize::from(!is_same);
        last = sign;
    }
    count
}

#[cfg(test)]
mod tests {
    use detector_controller::incident::SCHEMA;
    use detector_core::identity::{BootId, IncidentId};
    use detector_core::verdict::Evidence;

    use super::*;

    fn record(steward: &str, verdict: Verdict, node: &str) -> IncidentRecord {
        IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(1),
            node: node.to_owned(),
            boot: BootId(7),
            steward: steward.to_owned(),
            at_us: 0,
            wall_ms: 0,
            step: Step::Verdict {
                verdict,
                causes: Causes::NONE,
                evidence: Evidence::default(),
                heard_by: None,
                reports: Vec::new(),
                move_after: None,
            },
        }
    }

    #[test]
    fn only_one_death_by_each_steward_is_accepted() {
        let able = ["a", "b"].map(str::to_owned);
        let is_accepted = |entries: &[IncidentRecord]| {
            judge(&able, &(1..=1), "x", &entries.iter().collect::<Vec<_>>()).is_ok()
        };
        let both = [record("a", Verdict::Dead, "x"), record("b", Verdict::Dead, "x")];
        assert!(is_accepted(&both));
        assert!(
            !is_accepted(both.get(..1).unwrap_or_default()),
            "one steward gave no verdict"
        );
        let with = |more: IncidentRecord| is_accepted(&[both.as_slice(), &[more]].concat());
        assert!(
            !with(record("a", Verdict::Dead, "x")),
            "one steward gave two verdicts"
        );
        let silence = |at_us, age| IncidentRecord {
            at_us,
            step: Step::Verdict {
                verdict: Verdict::Dead,
                causes: Causes::NONE,
                evidence: Evidence {
                    last_echo_us: Some(age),
                    ..Evidence::default()
                },
                heard_by: None,
                reports: Vec::new(),
                move_after: None,
            },
            ..record("a", Verdict::Dead, "x")
        };
        let deaths = |entries: &[IncidentRecord]| count_deaths(entries.iter().collect::<Vec<_>>().iter());
        let first = silence(9_000_000, 3_000_000);
        assert_eq!(
            deaths(&[first.clone(), silence(14_000_000, 8_002_000)]),
            1,
            "a storm"
        );
        assert_eq!(
            deaths(&[first, silence(14_000_000, 3_000_000)]),
            2,
            "it was heard in between"
        );
        assert!(with(record("a", Verdict::Partial, "x")) && with(record("x", Verdict::Alive, "y")));
        assert!(
            !with(record("a", Verdict::Partial, "y")),
            "the verdict is about another guest"
        );
        assert!(
            !with(record("x", Verdict::Dead, "x")),
            "the verdict is by the subject's own steward"
        );
        assert!(judge(&able, &(0..=0), "x", &both.iter().collect::<Vec<_>>()).is_err());
    }
}
