//! Compares what clients have seen in both modes. This module does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, Result, bail, ensure};
use detector_bench::NEVER;
use serde::Serialize;

use crate::failover::gap::Gap;
use crate::moment::Moment;

/// After a longer gap, stewards may rightly think that `move-after` has passed.
const LONGEST_GAP_MS: f64 = 900.0;

/// All gaps in one mode, and all calls meanwhile.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) gaps: Vec<Played>,
    pub(super) callers: Vec<Journal>,
}

/// A gap, and what the stewards made of it.
#[derive(Debug)]
pub(super) struct Played {
    pub(super) gap: Gap,
    pub(super) has_verdict: bool,
    /// Verdicts `Dead` about other nodes.
    pub(super) false_verdicts: usize,
    /// Writes that the stewards have sent to the API server.
    pub(super) writes: usize,
}

/// The calls of one caller, in their order.
#[derive(Debug)]
pub(super) struct Journal {
    pub(super) neighbour: &'static str,
    pub(super) client: &'static str,
    pub(super) calls: Vec<Call>,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) began: Moment,
    pub(super) ended: Moment,
    /// The answer, or the error.
    pub(super) outcome: Result<String, String>,
}

/// What a client cannot get back. A late answer is no harm, because the gap itself delays calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Harm {
    /// A call has failed, a stream has ended, or a name was denied.
    Failed,
    /// An answer differs from the one before it, as when another pod gives it.
    Changed,
}

/// The unit in which the modes are compared. A harm that one mode has in another gap or for another client excuses nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Subject {
    neighbour: &'static str,
    client: &'static str,
    /// The last gap that had begun. The first one is 1.
    gap: usize,
    harm: Harm,
}

/// A harm that is more frequent in mode `enforce`, with a text for each time that it happened.
#[derive(Debug, Serialize)]
pub(super) struct Difference {
    #[serde(flatten)]
    subject: Subject,
    observe: Vec<String>,
    enforce: Vec<String>,
}

/// A time in ms for each neighbour and client.
pub(super) type Moves = BTreeMap<(&'static str, &'static str), f64>;

impl Played {
    pub(super) fn length_ms(&self) -> f64 {
        self.gap.ended.ms_since(self.gap.began)
    }
}

impl Run {
    /// The number of gaps that reached a verdict.
    pub(super) fn verdicts(&self) -> usize {
        self.gaps.iter().filter(|played| played.has_verdict).count()
    }

    /// Describes each harm since the first gap began.
    pub(super) fn harms(&self) -> BTreeMap<Subject, Vec<String>> {
        let mut harms = BTreeMap::<_, Vec<_>>::new();
        for journal in &self.callers {
            let mut last = None;
            for call in &journal.calls {
                let (harm, text) = match &call.outcome {
                    Err(error) => (Harm::Failed, error.clone()),
                    Ok(answer) => match last.replace(answer) {
                        Some(before) if before != answer => (Harm::Changed, format!("{before} -> {answer}")),
                        _ => continue,
                    },
                };
                if let Some((gap, ms)) = self.last_gap(call.ended) {
                    let subject = Subject {
                        neighbour: journal.neighbour,
                        client: journal.client,
                        gap,
                        harm,
                    };
                    harms
                        .entry(subject)
                        .or_default()
                        .push(format!("after {ms:.0} ms: {text}"));
                }
            }
        }
        harms
    }

    /// The number of the last gap that had begun at this moment, and the ms since its start.
    fn last_gap(&self, at: Moment) -> Option<(usize, f64)> {
        let since = self.gaps.iter().map(|played| at.ms_since(played.gap.began));
        (1..).zip(since).take_while(|(_, ms)| *ms >= 0.0).last()
    }
}

/// The harms that the stewards have added to those of the gaps themselves.
pub(super) fn differences(observe: &Run, enforce: &Run) -> Vec<Difference> {
    let mut control = observe.harms();
    let both = enforce.harms().into_iter().map(|(subject, enforce)| Difference {
        subject,
        observe: control.remove(&subject).unwrap_or_default(),
        enforce,
    });
    both.filter(|both| both.enforce.len() > both.observe.len())
        .collect()
}

/// Fails if the runs differ, or if they cannot tell.
pub(super) fn conclude(observe: &Run, enforce: &Run) -> Result<()> {
    let differences = differences(observe, enforce);
    let harmed = BTreeSet::from_iter(differences.iter().map(|difference| difference.subject.neighbour));
    if harmed.is_empty() {
        return ensure_conclusive(observe, enforce).context("the runs show nothing");
    }
    match enforce
        .gaps
        .iter()
        .find(|played| played.length_ms() > LONGEST_GAP_MS)
    {
        Some(played) => {
            bail!("the runs differ for {harmed:?}, but this machine has stretched a gap: {played}")
        }
        None => bail!("mode enforce has harmed {harmed:?}"),
    }
}

/// Fails if the runs could agree only because the stewards or a client did nothing, or because the modes were the same.
fn ensure_conclusive(observe: &Run, enforce: &Run) -> Result<()> {
    for (mode, run, must_write) in [("observe", observe, false), ("enforce", enforce, true)] {
        ensure!(run.verdicts() > 0, "no gap reached a verdict in mode {mode}");
        let writes: usize = run.gaps.iter().map(|played| played.writes).sum();
        ensure!(
            (writes > 0) == must_write,
            "the stewards sent {writes} writes in mode {mode}"
        );
        for Journal {
            neighbour,
            client,
            calls,
        } in &run.callers
        {
            let last = calls.iter().rfind(|call| call.outcome.is_ok());
            ensure!(
                last.zip(run.gaps.last())
                    .is_some_and(|(call, played)| call.ended.ms_since(played.gap.ended) > 0.0),
                "{neighbour}: the client {client:?} had no answer after the last gap in mode {mode}"
            );
        }
    }
    Ok(())
}

/// When the last caller of each client first had another answer than before a death, as from another pod. It is [`NEVER`] if a caller
/// still failed in the end. Clients whose answers stayed the same have no time.
pub(super) fn moves(death: Moment, callers: &[Journal]) -> Moves {
    let mut moves = Moves::new();
    for journal in callers {
        let answers = journal
            .calls
            .iter()
            .filter_map(|call| Some((call.ended.ms_since(death), call.outcome.as_ref().ok()?)));
        let before = answers
            .clone()
            .rfind(|(ms, _)| *ms < 0.0)
            .map(|(_, answer)| answer);
        let moved = answers
            .clone()
            .find(|(ms, answer)| *ms >= 0.0 && Some(*answer) != before);
        let still_fails = journal.calls.last().is_some_and(|call| call.outcome.is_err());
        if let Some(ms) = still_fails.then_some(NEVER).or(moved.map(|(ms, _)| ms)) {
            let last = moves.entry((journal.neighbour, journal.client)).or_default();
            *last = last.max(ms);
        }
    }
    moves
}

impl fmt::Display for Played {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.has_verdict { "Dead" } else { "no verdict" };
        let (victim, ms) = (&self.gap.victim, self.length_ms());
        write!(
            formatter,
            "{victim} for {ms:.0} ms, {verdict}, {} writes",
            self.writes
        )
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Subject {
            neighbour,
            client,
            gap,
            harm,
        } = self.subject;
        let harm = match harm {
            Harm::Failed => "failed calls",
            Harm::Changed => "changed answers",
        };
        write!(
            formatter,
            "{neighbour}, {client}, gap {gap}: {} {harm} instead of {}, such as {}",
            self.enforce.len(),
            self.observe.len(),
            self.enforce.first().map_or("", String::as_str)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Calls<'a> = &'a [(u64, Result<&'a str, &'a str>)];

    const CALM: Calls<'_> = &[(500, Ok("a")), (2_400, Ok("a")), (7_000, Ok("a"))];

    fn at(ms: u64) -> Moment {
        Moment {
            monotonic_ns: ms * 1_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        }
    }

    /// Gaps begin at 1 s and at 6 s, and one caller makes these calls.
    fn run(writes: usize, calls: Calls<'_>) -> Run {
        let played = |ms| Played {
            gap: Gap {
                victim: "node-2".to_owned(),
                began: at(ms),
                ended: at(ms + 400),
            },
            has_verdict: true,
            false_verdicts: 0,
            writes,
        };
        let calls = calls.iter().map(|&(ms, outcome)| Call {
            began: at(ms),
            ended: at(ms),
            outcome: outcome.map(str::to_owned).map_err(str::to_owned),
        });
        Run {
            gaps: vec![played(1_000), played(6_000)],
            callers: vec![Journal {
                neighbour: "udp",
                client: "flows",
                calls: calls.collect(),
            }],
        }
    }

    fn compare(observe: Calls<'_>, enforce: Calls<'_>) -> Vec<String> {
        let found = differences(&run(0, observe), &run(1, enforce));
        found.iter().map(ToString::to_string).collect()
    }

    fn error(observe: &Run, enforce: &Run) -> String {
        conclude(observe, enforce).map_or_else(|error| format!("{error:#}"), |()| String::new())
    }

    #[test]
    fn another_pod_in_each_mode_and_harm_before_the_first_gap_are_no_difference() {
        let other = [
            (100, Err("refused")),
            (200, Ok("a")),
            (300, Ok("b")),
            (7_000, Ok("b")),
        ];
        assert_eq!(compare(CALM, &other), [""; 0]);
    }

    #[test]
    fn failure_and_move_are_named_even_if_the_answer_comes_back() {
        let moved = [
            (500, Ok("a")),
            (1_200, Err("reset")),
            (1_300, Ok("b")),
            (2_000, Ok("a")),
        ];
        assert_eq!(
            compare(CALM, &moved),
            [
                "udp, flows, gap 1: 1 failed calls instead of 0, such as after 200 ms: reset",
                "udp, flows, gap 1: 2 changed answers instead of 0, such as after 300 ms: a -> b",
            ]
        );
    }

    #[test]
    fn harm_in_mode_observe_excuses_only_as_much_in_the_same_gap() {
        let (first, second) = ((1_200, Err("reset")), (6_200, Err("reset")));
        assert_eq!(compare(&[first, second], &[first]).len(), 0);
        assert_eq!(compare(&[first], &[second]).len(), 1);
        assert_eq!(compare(&[first], &[first, first]).len(), 1);
    }

    #[test]
    fn client_has_moved_after_a_death_when_its_last_caller_has() {
        let time = |callers: &[Calls<'_>]| {
            let journals = Vec::from_iter(callers.iter().flat_map(|calls| run(0, calls).callers));
            moves(at(1_000), &journals).into_values().next()
        };
        let quick: Calls<'_> = &[(500, Ok("b")), (1_300, Ok("a"))];
        let slow: Calls<'_> = &[
            (500, Ok("b")),
            (1_200, Err("reset")),
            (2_500, Ok("a")),
            (4_000, Ok("c")),
        ];
        assert_eq!(time(&[CALM]), None);
        assert_eq!(time(&[slow, CALM, quick]), Some(1_500.0));
        assert_eq!(
            time(&[quick, &[(500, Ok("b")), (9_000, Err("reset"))]]),
            Some(NEVER)
        );
    }

    #[test]
    fn difference_fails_the_bench_and_is_not_blamed_on_stewards_after_a_stretched_gap() {
        let harmed = || run(1, &[(1_200, Err("reset")), (7_000, Ok("a"))]);
        assert_eq!(
            error(&run(0, CALM), &harmed()),
            r#"mode enforce has harmed {"udp"}"#
        );
        let mut stretched = harmed();
        for played in &mut stretched.gaps {
            played.gap.ended.monotonic_ns += 600_000_000;
        }
        assert!(error(&run(0, CALM), &stretched).contains("stretched a gap: node-2 for 1000 ms"));
    }

    #[test]
    fn runs_without_verdicts_writes_or_answers_show_nothing() {
        assert_eq!(error(&run(0, CALM), &run(1, CALM)), "");
        assert!(error(&run(0, CALM), &run(0, CALM)).contains("0 writes in mode enforce"));
        assert!(error(&run(1, CALM), &run(1, CALM)).contains("2 writes in mode observe"));
        for calls in [&[][..], &[(6_100, Ok("a")), (7_000, Err("reset"))]] {
            assert!(error(&run(0, calls), &run(1, CALM)).contains("udp: the client \"flows\" had no answer"));
        }
        let mut unnoticed = run(1, CALM);
        for played in &mut unnoticed.gaps {
            played.has_verdict = false;
        }
        assert!(error(&run(0, CALM), &unnoticed).contains("no gap reached a verdict in mode enforce"));
    }
}
