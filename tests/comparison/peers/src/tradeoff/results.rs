//! The points of the curves, and their report.

use std::fs;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use detector_bench::{Report, Unit};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use xtask_options::TradeoffOptions;

use super::contender::{CONTENDERS, Contender};
use super::tally::Outcome;
use super::trace::{Event, Fault, Slot};
use super::{NODES, estimate, rival, svg};
use crate::cell::ratio;
use crate::usage::Usage;

/// Name of the points for all four parts of the trace together.
pub(super) const MIX: &str = "mix";

/// One detector with one setting, under one kind of fault.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) peer: String,
    pub(super) setting: String,
    pub(super) fault: String,
    /// Median time from the start of a silence to its verdict. It is missing if most deaths were missed.
    pub(super) detect_p50_ms: Option<f64>,
    /// Living nodes that a fault hit, and that were declared dead.
    pub(super) mistakes: usize,
    /// The time in which they were counted, times the number of nodes.
    pub(super) node_hours: f64,
    /// The 95 % confidence interval of the median.
    detect_p50_interval_ms: [Option<f64>; 2],
    /// The rate for all faults of the trace, with an estimate for each skipped one.
    pub(super) mistakes_per_node_hour: Option<f64>,
    /// The mistakes in each fault, in the order of the trace. A skipped fault has no number.
    pub(super) mistakes_by_fault: Vec<Option<usize>>,
    /// The samples of the median: the times of the verdicts, and the lengths of the silences that ended without one.
    detected_ms: Vec<f64>,
    undetected_ms: Vec<f64>,
    /// Length of the shortest event that caused a mistake.
    shortest_mistaken_ms: Option<f64>,
    /// Time to the verdict for each death. It is missing if there was none before the node returned.
    deaths_ms: Vec<Option<f64>>,
    /// Nodes that were declared dead although nothing hit them.
    bystanders: usize,
    /// Slots that do not count, because the mesh had not recovered, or because the machine stalled during loss.
    skipped: usize,
    /// Mistakes, traffic and processor time of a node in the calm beginning.
    calm_mistakes: usize,
    pub(super) tx_kib_s: Option<f64>,
    pub(super) cpu_percent: Option<f64>,
}

impl Point {
    /// Returns the points of one mesh: one for each kind of fault, and one for the mix.
    pub(super) fn all(contender: &Contender, setting: u8, outcomes: &[Outcome], usage: Usage) -> Vec<Self> {
        let calm = outcomes.iter().filter(|outcome| outcome.slot.part.is_none());
        let node_seconds = usage.seconds * f64::from(NODES);
        let mesh = Self {
            peer: contender.name(),
            setting: contender.label(setting),
            calm_mistakes: calm.map(Outcome::mistakes).sum(),
            tx_kib_s: ratio(usage.tx_bytes as f64 / 1024.0, node_seconds),
            cpu_percent: ratio(usage.cpu_seconds * 100.0, node_seconds),
            ..Self::default()
        };
        let parts = Fault::ALL.map(|fault| mesh.under(fault.word(), &[fault], outcomes));
        parts
            .into_iter()
            .chain([mesh.under(MIX, &Fault::ALL, outcomes)])
            .collect()
    }

    /// Returns the point of the same mesh for these parts of the trace.
    fn under(&self, name: &str, parts: &[Fault], outcomes: &[Outcome]) -> Self {
        let is_wanted = |outcome: &&Outcome| outcome.slot.part.is_some_and(|part| parts.contains(&part));
        let wanted = || outcomes.iter().filter(is_wanted);
        let is_death = |outcome: &&Outcome| outcome.slot.event == Event::Death;
        let all_faults: Vec<&Outcome> = wanted().filter(|outcome| !is_death(outcome)).collect();
        let (counted, skipped): (Vec<&Outcome>, Vec<&Outcome>) = wanted().partition(|outcome| outcome.counts);
        // The mix has enough deaths. With its many pauses and bursts, the deaths during loss would hardly count.
        let silences = counted
            .iter()
            .filter(|outcome| is_death(outcome) || (name != MIX && outcome.slot.event.is_silence()));
        let (mut detected_ms, mut undetected_ms) = (Vec::new(), Vec::new());
        for silence in silences {
            match silence.detection_ms() {
                Some(ms) => detected_ms.push(tenths(ms)),
                None => undetected_ms.push(length_ms(&silence.slot)),
            }
        }
        let median = estimate::median(&detected_ms, &undetected_ms);
        let (deaths, faults): (Vec<&Outcome>, Vec<&Outcome>) = counted.into_iter().partition(is_death);
        let deaths_ms: Vec<_> = deaths
            .iter()
            .map(|death| death.detection_ms().map(tenths))
            .collect();
        let mistaken = faults
            .iter()
            .filter(|fault| fault.slot.event != Event::Nothing && fault.mistakes() > 0);
        let shortest = mistaken.map(|fault| fault.slot.length).min();
        Self {
            fault: name.to_owned(),
            detect_p50_ms: median.ms,
            detect_p50_interval_ms: median.interval_ms,
            mistakes_per_node_hour: rate(&all_faults),
            mistakes_by_fault: all_faults
                .iter()
                .map(|fault| fault.counts.then(|| fault.mistakes()))
                .collect(),
            detected_ms,
            undetected_ms,
            mistakes: faults.iter().map(|fault| fault.mistakes()).sum(),
            node_hours: node_hours(faults.iter().map(|fault| &fault.slot)),
            shortest_mistaken_ms: shortest.map(|length| tenths(length.as_secs_f64() * 1e3)),
            deaths_ms,
            bystanders: deaths
                .iter()
                .chain(&faults)
                .map(|outcome| outcome.bystanders())
                .sum(),
            skipped: skipped.len(),
            ..self.clone()
        }
    }
}

/// Rounds to one digit after the point.
pub(super) fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

fn length_ms(slot: &Slot) -> f64 {
    tenths(slot.length.as_secs_f64() * 1e3)
}

/// Mistakes for each node and hour, with an estimate for each skipped fault. A kind of which no fault counts is left out.
fn rate(faults: &[&Outcome]) -> Option<f64> {
    let estimates = faults
        .iter()
        .filter_map(|fault| Some((&fault.slot, estimate::mistakes(&fault.slot, faults)?)));
    let (slots, mistakes): (Vec<&Slot>, Vec<f64>) = estimates.unzip();
    ratio(mistakes.iter().sum(), node_hours(slots.into_iter())).map(tenths)
}

/// The time of these slots for all nodes.
fn node_hours<'a>(slots: impl Iterator<Item = &'a Slot>) -> f64 {
    let seconds: f64 = slots.map(|slot| slot.total().as_secs_f64()).sum();
    (seconds * f64::from(NODES) / 3_600.0 * 1e5).round() / 1e5
}

/// Measures each setting as a part, and draws the points of all parts beside the report.
pub(super) fn run(
    options: &TradeoffOptions,
    trace: &[Slot],
    measure: impl Fn(u8) -> Result<Vec<Point>>,
) -> Result<ExitCode> {
    let (json, config) = (options.json.as_deref(), legend(options, trace));
    let picture = json.map(|path| path.with_extension("svg"));
    ensure!(
        json.is_none() || json != picture.as_deref(),
        "the picture would replace the report: name a .json file"
    );
    detector_bench::ensure_comparable(json, &config, &["seed", "rounds"])?;
    detector_bench::run("tradeoff", config, json, |report| {
        let measured = options.settings.iter().try_for_each(|&setting| {
            report.part(&format!("setting {setting}"), |report| {
                measure(setting)?
                    .iter()
                    .try_for_each(|point| report.record(point))
            })
        });
        let points = report.records("")?;
        add_series(report, &points)?;
        if let Some(path) = picture.filter(|_| !points.is_empty()) {
            fs::write(&path, svg::draw(&points, &report.machine))
                .with_context(|| format!("writing {}", path.display()))?;
        }
        measured
    })
}

/// Adds both coordinates of each point, and how far it is behind its best rival.
fn add_series(report: &mut Report, points: &[Point]) -> Result<()> {
    for point in points {
        let name = |figure| format!("{}/{}/{}/{figure}", point.peer, point.setting, point.fault);
        // A detector may miss most deaths, or recover too late for all faults of a kind.
        report
            .extend(name("detect_p50"), Unit::Ms, point.detect_p50_ms)
            .may_be_empty();
        let rate = point.mistakes_per_node_hour;
        report
            .extend(name("mistakes_per_node_hour"), Unit::PerHour, rate)
            .may_be_empty_if(point.fault != MIX);
        if let Some(best) = rival::best(point, points) {
            report.push(name("behind"), Unit::Ms, best.behind_ms);
            report.record(best)?;
        }
    }
    Ok(())
}

/// Describes a slot, unless it is the calm beginning.
fn describe_slot(slot: &Slot) -> Option<Value> {
    Some(json!({
        "fault": slot.part?.word(),
        "event": slot.event.word(),
        "ms": length_ms(slot),
        "loss_percent": slot.loss_percent,
    }))
}

/// Describes the trace and the settings.
fn legend(options: &TradeoffOptions, trace: &[Slot]) -> Value {
    let describe = |fault: Fault| {
        let slots = || {
            let of_part = trace.iter().filter(move |slot| slot.part == Some(fault));
            of_part.filter(|slot| slot.event != Event::Death)
        };
        let events = slots().filter(|slot| slot.event != Event::Nothing).count();
        let rate = (events as f64 / node_hours(slots())).round();
        let part = json!({"what": fault.description(), "events": events, "events_per_node_hour": rate});
        (fault.word().to_owned(), part)
    };
    let knobs = CONTENDERS
        .iter()
        .map(|contender| (contender.name(), contender.knob.into()));
    json!({
        "seed": options.seed,
        "rounds": options.rounds,
        "nodes": NODES,
        "faults": Map::from_iter(Fault::ALL.map(describe)),
        "mix": "the four parts of the trace together; lengths are log-uniform",
        "setting": Map::from_iter(knobs),
        "verdict": "half of those that should know say at the same time that a node is dead: of eight nodes, or of our three stewards",
        "death": "a node's processes stop and all its packets are lost, for 480 to 580 ms; mistakes and node_hours leave this time out",
        "detect_p50_ms": "Kaplan-Meier median of the deaths, pauses and bursts of a whole node, which look alike until they end; in the mix, of the deaths alone",
        "mistakes_by_fault": "one entry for each slot of this fault in the trace that is no death; null if it was skipped",
        "mistakes_per_node_hour": "for the whole trace: a skipped event gets the result of the counted ones of its kind that are nearest in length; each takes its length and 400 ms",
        "behind": "each point beside the fastest other detector with no more mistakes in the faults that count for both",
        "mistakes": "verdicts about a living node that the fault hit, once for each event; those about others are bystanders",
        "skipped": "events whose victim most observers had not met again, and loss during which the machine stalled for 10 ms",
        "scheduling": "nice -20 for all",
        "trace": Vec::from_iter(trace.iter().filter_map(describe_slot)),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anyhow::Result;
    use serde_json::{Value, json};
    use xtask_options::TradeoffOptions;

    use super::{CONTENDERS, Event, Fault, Point, Report, Slot, Usage, run};
    use crate::journal::{Entry, Statement};
    use crate::peer::neighbours;
    use crate::tradeoff::{tally, trace};

    /// The points of meshes that declare each victim dead after 30 ms, whatever has happened to it.
    fn hasty(setting: u8) -> Vec<Point> {
        let outcomes = outcomes(&trace::generate(1, 1), |_| Some(30));
        let points = |contender| Point::all(contender, setting, &outcomes, Usage::default());
        CONTENDERS.iter().flat_map(points).collect()
    }

    /// The outcomes of a mesh that declares the victim of each slot but the calm one dead after so many ms, if at all.
    fn outcomes(trace: &[Slot], verdict_ms: fn(&Slot) -> Option<u64>) -> Vec<tally::Outcome> {
        let bounds: Vec<u64> = (0..=trace.len() as u64)
            .map(|slot| slot * 3_000_000_000)
            .collect();
        let slots = trace.iter().zip(&bounds).filter(|(slot, _)| slot.part.is_some());
        let verdicts = slots.filter_map(|(slot, start)| Some((slot, start, verdict_ms(slot)?)));
        let entries = verdicts.flat_map(|(slot, start, ms)| {
            let opinions = [
                (Statement::dead(slot.victim), ms),
                (Statement::alive(slot.victim), ms + 10),
            ];
            (1..=9).flat_map(move |observer| {
                opinions.map(|(statement, ms)| Entry {
                    observer,
                    statement,
                    at_ns: start + ms * 1_000_000,
                })
            })
        });
        tally::outcomes(&neighbours(9), entries.collect(), trace, &bounds, &[])
    }

    /// The point for these events, each with its length in ms and whether it counts. A verdict takes 50 ms in a death, and
    /// 60 ms in any other event that lasts so long.
    fn point(name: &str, events: &[(Event, u64, bool)]) -> Point {
        let slot = |&(event, ms, _): &(Event, u64, bool)| Slot {
            part: Some(Fault::Burst),
            event,
            victim: 9,
            length: Duration::from_millis(ms),
            loss_percent: 0,
        };
        let mut outcomes = outcomes(&events.iter().map(slot).collect::<Vec<_>>(), |slot| {
            let ms = if slot.event == Event::Death { 50 } else { 60 };
            (slot.length >= Duration::from_millis(ms)).then_some(ms)
        });
        for (outcome, (.., counts)) in outcomes.iter_mut().zip(events) {
            outcome.counts = *counts;
        }
        Point::default().under(name, &Fault::ALL, &outcomes)
    }

    #[test]
    fn point_has_the_promised_fields() -> Result<()> {
        let points = serde_json::to_value(hasty(1))?;
        // Three slots of 0.7 s, for nine nodes.
        let expected = json!({
            "peer": "node-failure-detector", "setting": "20ms", "fault": "loss",
            "detect_p50_ms": 30.0, "mistakes": 3, "node_hours": 0.00525,
        });
        for (name, expected) in expected.as_object().into_iter().flatten() {
            assert_eq!(points.pointer(&format!("/3/{name}")), Some(expected), "{name}");
        }
        assert_eq!(points.pointer("/4/fault"), Some(&Value::from("mix")));
        assert_eq!(points.pointer("/4/mistakes"), Some(&Value::from(24)));
        Ok(())
    }

    #[test]
    fn rate_does_not_depend_on_which_faults_were_skipped() {
        let skipping = |skipped| {
            let events = [10, 20, 170, 200].map(|ms| (Event::Burst, ms, ms != skipped));
            point("burst", &events)
        };
        // Two mistakes in 2 s, for nine nodes.
        let rates = [0, 10, 200].map(|skipped| skipping(skipped).mistakes_per_node_hour);
        assert_eq!(rates, [Some(400.0); 3]);
        assert_eq!(skipping(200).mistakes_by_fault, [Some(0), Some(0), Some(1), None]);
    }

    #[test]
    fn skipped_fault_gets_no_estimate_from_another_kind() {
        let events = [(Event::Burst, 100, true), (Event::LinkBurst(1), 600, false)];
        assert_eq!(point("burst", &events).mistakes_per_node_hour, Some(800.0));
    }

    #[test]
    fn only_silences_of_a_whole_node_show_the_detection_time() {
        let events = [
            (Event::Death, 500, true),
            (Event::Burst, 100, true),
            (Event::Pause, 100, true),
            (Event::Pause, 20, true),
            (Event::Pause, 100, false),
            (Event::LinkBurst(1), 100, true),
            (Event::Starvation, 100, true),
        ];
        let part = point("burst", &events);
        assert_eq!(part.detected_ms, [50.0, 60.0, 60.0]);
        assert_eq!(part.undetected_ms, [20.0]);
        assert_eq!(part.detect_p50_ms, Some(60.0));
        assert_eq!(point("mix", &events).detect_p50_ms, Some(50.0));
    }

    #[test]
    fn later_run_continues_only_the_same_trace() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let bench = |seed, setting, file: &str| {
            let options = TradeoffOptions {
                rounds: 1,
                settings: vec![setting],
                seed,
                json: Some(folder.path().join(file)),
            };
            run(&options, &trace::generate(seed, 1), |setting| Ok(hasty(setting)))
        };
        bench(1, 2, "curve.json")?;
        assert!(folder.path().join("curve.svg").is_file());
        bench(1, 1, "curve.json")?;
        let series = Report::read(&folder.path().join("curve.json"))?.series;
        let mixes = series
            .iter()
            .filter(|series| series.name.ends_with("/mix/detect_p50"));
        assert_eq!(mixes.count(), 2 * CONTENDERS.len());
        for (seed, file, reason) in [
            (2, "curve.json", "another --seed"),
            (1, "curve.svg", "the picture"),
        ] {
            let error = bench(seed, 1, file).err().map(|error| error.to_string());
            assert!(error.is_some_and(|error| error.contains(reason)), "{reason}");
        }
        Ok(())
    }
}
