//! The points of the curves, and the files that hold them. A later run continues the JSON document.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use detector_lab::report::{Report, document, list};
use detector_lab::table::{self, figure};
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
    commit: String,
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

/// The part of the document that a later run reads.
#[derive(Deserialize)]
struct Stored {
    machine: String,
    config: Value,
    points: Vec<Point>,
}

/// All results.
#[derive(Debug)]
pub(super) struct Results {
    path: Option<PathBuf>,
    head: Report,
    /// The slots after the calm beginning. With them, a reader can recompute the rates.
    trace: Vec<Value>,
    points: Vec<Point>,
}

impl Results {
    /// Reads the file of an earlier run, if there is one.
    ///
    /// # Errors
    /// Fails if the file holds anything else, or the figures of another machine or trace.
    pub(super) fn open(options: &TradeoffOptions, trace: &[Slot]) -> Result<Self> {
        let head = Report::new("tradeoff", legend(options, trace));
        let points = options
            .json
            .as_deref()
            .map(|path| read(path, &head))
            .transpose()?;
        Ok(Self {
            path: options.json.clone(),
            head,
            trace: trace.iter().filter_map(describe_slot).collect(),
            points: points.unwrap_or_default(),
        })
    }

    /// Whether this setting is measured.
    pub(super) fn has(&self, setting: u8) -> bool {
        CONTENDERS.iter().all(|contender| {
            let wanted = (contender.name(), contender.label(setting));
            let mut points = self.points.iter();
            points.any(|point| (&point.peer, &point.setting) == (&wanted.0, &wanted.1))
        })
    }

    /// Adds points of this commit.
    pub(super) fn add(&mut self, points: Vec<Point>) {
        for point in points {
            let commit = self.head.commit.clone();
            self.points.push(Point { commit, ..point });
        }
    }

    /// Replaces the JSON document and the picture, each in one step.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub(super) fn write(&self) -> Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let comparisons = self
            .points
            .iter()
            .filter_map(|point| rival::best(point, &self.points));
        let json = document(&[
            ("bench", serde_json::to_string(&self.head.bench)?),
            ("machine", serde_json::to_string(&self.head.machine)?),
            ("config", self.head.config.to_string()),
            ("points", list(&self.points)?),
            ("comparisons", list(&comparisons.collect::<Vec<_>>())?),
            ("trace", list(&self.trace)?),
        ]);
        let picture = svg::draw(&self.points, &self.head.machine);
        let partial = path.with_extension("partial");
        for (path, text) in [(path, json), (&path.with_extension("svg"), picture)] {
            fs::write(&partial, text)
                .and_then(|()| fs::rename(&partial, path))
                .with_context(|| format!("writing {}", path.display()))?;
        }
        Ok(())
    }

    /// Formats all points as a table.
    pub(super) fn table(&self) -> String {
        let mut points: Vec<_> = self.points.iter().collect();
        points.sort_by_key(|point| (&point.fault, &point.peer));
        let rows = points.into_iter().map(|point| {
            let best = rival::best(point, &self.points);
            vec![
                format!("{}: {} {}", point.fault, point.peer, point.setting),
                figure(point.detect_p50_ms, 0),
                point.detect_p50_interval_ms.map(|ms| figure(ms, 0)).join(" to "),
                figure(best.as_ref().map(|best| best.behind_ms), 0),
                best.map_or_else(String::new, |best| {
                    format!("{} {}, {}", best.rival, best.rival_setting, best.shared_faults)
                }),
                point
                    .deaths_ms
                    .iter()
                    .filter(|ms| ms.is_none())
                    .count()
                    .to_string(),
                point.mistakes.to_string(),
                figure(Some(point.node_hours), 3),
                figure(point.mistakes_per_node_hour, 0),
                figure(point.shortest_mistaken_ms, 0),
                point.bystanders.to_string(),
                point.skipped.to_string(),
                point.calm_mistakes.to_string(),
                figure(point.tx_kib_s, 1),
                figure(point.cpu_percent, 2),
            ]
        });
        let header = [
            "fault and detector",
            "p50 ms",
            "95 %",
            "behind ms",
            "rival, shared faults",
            "missed",
            "mistakes",
            "node-hours",
            "rate",
            "from ms",
            "bystanders",
            "skipped",
            "when calm",
            "tx KiB/s",
            "cpu %",
        ];
        table::format(&header, rows)
    }
}

/// Reads the points of an earlier run.
fn read(path: &Path, head: &Report) -> Result<Vec<Point>> {
    let name = path.display();
    ensure!(
        path.extension().is_none_or(|extension| extension != "svg"),
        "{name} would be replaced by the picture: name a .json file"
    );
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.with_context(|| format!("reading {name}"))?,
    };
    let stored: Stored = serde_json::from_str(&text)
        .with_context(|| format!("{name} is no result of this bench: name another file"))?;
    ensure!(
        stored.machine == head.machine,
        "{name} was measured on another machine ({}): name another file",
        stored.machine
    );
    ensure!(
        stored.config == head.config,
        "{name} was measured with another trace: give its --seed and --rounds, or name another file"
    );
    Ok(stored.points)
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
        "comparisons": "each point beside the fastest other detector with no more mistakes in the faults that count for both",
        "mistakes": "verdicts about a living node that the fault hit, once for each event; those about others are bystanders",
        "skipped": "events whose victim most observers had not met again, and loss during which the machine stalled for 10 ms",
        "scheduling": "nice -20 for all",
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anyhow::Result;
    use serde_json::{Value, json};
    use xtask_options::TradeoffOptions;

    use super::{CONTENDERS, Event, Fault, Point, Results, Slot, Usage};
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
        let open = |seed, file: &str| {
            let options = TradeoffOptions {
                rounds: 1,
                settings: Vec::new(),
                seed,
                json: Some(folder.path().join(file)),
            };
            Results::open(&options, &trace::generate(seed, 1))
        };
        let mut results = open(1, "curve.json")?;
        results.add(hasty(2));
        results.write()?;
        assert!(folder.path().join("curve.svg").is_file());
        let results = open(1, "curve.json")?;
        assert_eq!([1, 2].map(|setting| results.has(setting)), [false, true]);
        for (seed, file, reason) in [
            (2, "curve.json", "another trace"),
            (1, "curve.svg", "the picture"),
        ] {
            let error = open(seed, file).err().map(|error| error.to_string());
            assert!(error.is_some_and(|error| error.contains(reason)), "{reason}");
        }
        Ok(())
    }
}
