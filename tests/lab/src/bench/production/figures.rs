//! The series `production/*`.

use std::time::Duration;

use detector_bench::{Report, Unit, median};
use xtask_options::FailoverOptions;

use crate::failover::production::Outcome;

/// The series with which the others are compared.
pub(super) const EMPTY: &str = "empty";
/// Time limit from the cut to Ready replacements. Kubernetes alone notices a death after 40 s.
pub(super) const READY_LIMIT: Duration = Duration::from_secs(40);

/// Describes the steps that are no times from the cut.
pub(super) const LEGEND: &str = "missed: one sample, the limit, for each cut without Ready replacements; \
    ready_over_empty: ready and missed, less the median of both in production/empty";

type Step = fn(&Outcome) -> Option<f64>;

/// The steps of each series, in ms.
const STEPS: [(&str, Step); 11] = [
    ("verdict", |cut| cut.timeline.verdict),
    ("tainted", |cut| cut.timeline.tainted),
    ("created", |cut| cut.timeline.created),
    ("scheduled", |cut| cut.timeline.scheduled),
    ("ready", |cut| cut.timeline.ready),
    ("tainted_after_verdict", |cut| {
        Some(cut.timeline.tainted? - cut.timeline.verdict?)
    }),
    ("created_after_verdict", |cut| {
        Some(cut.timeline.created? - cut.timeline.verdict?)
    }),
    ("webhook_ready", |cut| cut.webhook_ready),
    ("ready_after_webhook", |cut| {
        Some(cut.timeline.ready? - cut.webhook_ready?)
    }),
    ("missed", |cut| {
        cut.timeline
            .ready
            .is_none()
            .then_some(READY_LIMIT.as_secs_f64() * 1e3)
    }),
    ("cut", |outcome| {
        Some(outcome.cut.ended.ms_since(outcome.cut.started))
    }),
];

/// Adds a cut to a series.
pub(super) fn add(report: &mut Report, name: &str, outcome: &Outcome) {
    for (step, of) in STEPS {
        // A cut without replacements is a result here, which `missed` counts.
        report
            .extend(full_name(name, step), Unit::Ms, of(outcome))
            .may_be_empty_if(step != "verdict");
    }
    report.false_verdicts += outcome.timeline.false_verdicts;
}

/// Adds the differences to the empty cluster. A missed cut counts with the limit, so that it makes a median
/// worse and not better.
pub(super) fn compare(report: &mut Report) {
    let all_cuts = |report: &Report, name| {
        ["ready", "missed"]
            .map(|step| samples(report, name, step))
            .concat()
    };
    let Some(empty) = median(all_cuts(report, EMPTY)) else {
        return;
    };
    for name in FailoverOptions::PRODUCTION {
        let differences: Vec<_> = all_cuts(report, name).iter().map(|ms| ms - empty).collect();
        if name != EMPTY && !differences.is_empty() {
            report.add(full_name(name, "ready_over_empty"), differences);
        }
    }
}

fn samples<'a>(report: &'a Report, name: &str, step: &str) -> &'a [f64] {
    report
        .get(&full_name(name, step))
        .map_or(&[], |series| &series.samples)
}

/// Formats a cut as one line.
pub(super) fn line(outcome: &Outcome) -> String {
    let steps = STEPS
        .iter()
        .filter_map(|(step, of)| Some(format!("{step} {:.0}", of(outcome)?)));
    steps.collect::<Vec<_>>().join(", ") + " ms"
}

fn full_name(name: &str, step: &str) -> String {
    format!("production/{name}/{step}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failover::Timeline;
    use crate::machine::Cut;
    use crate::moment::Moment;

    fn outcome(ready: Option<f64>) -> Outcome {
        let now = Moment::now();
        Outcome {
            cut: Cut {
                started: now,
                link_down: now,
                ended: now,
            },
            timeline: Timeline {
                ready,
                ..Timeline::default()
            },
            webhook_ready: None,
            records: Vec::new(),
        }
    }

    #[test]
    fn missed_cuts_count_against_a_series() {
        let mut report = Report::default();
        for ready in [Some(1_500.0), None, None] {
            add(&mut report, "leaders", &outcome(ready));
        }
        add(&mut report, EMPTY, &outcome(Some(1_000.0)));
        compare(&mut report);
        assert_eq!(samples(&report, "leaders", "ready"), [1_500.0]);
        assert_eq!(
            samples(&report, "leaders", "ready_over_empty"),
            [500.0, 39_000.0, 39_000.0]
        );
    }
}
