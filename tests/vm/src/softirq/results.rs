//! The results of a measurement, and their checks.

use detector::softirq::deferral::Deferral;
use detector_bench::{Report, Unit};
use detector_core::profile::{MIN_REPORTED_STALL_MS, STALL_WINDOW};
use serde::{Deserialize, Serialize};

use super::sender::Sent;
use super::{Load, Loaded};

/// Above this rate, a host that stalls loses most echoes, and its death may get no verdict.
const BEARABLE_RATE: u64 = 5_000;

/// The results for one load.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    /// The load.
    #[serde(flatten)]
    pub load: Load,
    /// Number of probes.
    pub asked: usize,
    /// Number of probes that were answered.
    pub answered: usize,
    /// Number of `Dead` verdicts about any host, by all stewards together.
    pub false_dead: usize,
    /// The same for `Deaf`.
    pub deaf: usize,
    /// The window by which the guest is judged at the end, in ms.
    pub window_ms: u64,
    /// The longest stall that its canaries have measured so far, in ms. None without an agent.
    pub stall_ms: Option<f64>,
    /// Share of the guest's CPU that was left for processes.
    pub user_percent: u64,
    /// Round trips in ms, each with its count.
    pub round_trips: Vec<(u32, usize)>,
    /// Times from one echo to the next in ms, each with its count.
    pub gaps: Vec<(u32, usize)>,
    /// What the guest has sent, if it is a [`Loaded::Sender`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent: Option<Sent>,
}

/// The results of a measurement.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StallResults {
    /// `uname -r`.
    pub kernel: String,
    /// Whether softirqs wait on this kernel, by its version.
    pub defers: bool,
    /// The members that were loaded.
    pub loaded: Loaded,
    /// Option `--softirq` of the guests' agents.
    #[serde(rename = "cure")]
    pub mode: String,
    /// The window of the profile, in ms.
    pub profile_window_ms: u64,
    /// Time for each load.
    pub seconds: u64,
    /// The result of the agent's kernel test.
    pub softirqs: String,
    /// The reason why the guest can stall. None if it cannot.
    pub fault: Option<String>,
    /// The longest stall that its canaries measured, in ms.
    pub stall_ms: f64,
    /// The window W by which it is judged at the end, in ms.
    pub window_ms: u64,
    /// Time from a power cut to the first steward's verdict, in ms, under the last load. The power cut hits a
    /// guest, or the host that both guests observe. None if there was no verdict within a minute.
    pub verdict_ms: Option<f64>,
    /// A row for each load.
    pub rows: Vec<Row>,
}

impl StallResults {
    /// Whether nothing keeps the guests from stalling.
    #[must_use]
    pub fn can_stall(&self) -> bool {
        self.defers && self.mode == "leave"
    }

    /// Whether both had the same members under the same loads.
    #[must_use]
    pub fn has_loads_of(&self, other: &Self) -> bool {
        let loads = |results: &Self| results.rows.iter().map(|row| row.load).collect::<Vec<_>>();
        self.loaded == other.loaded && loads(self) == loads(other)
    }

    /// The longest time without an echo under any load, in ms.
    #[must_use]
    pub fn longest_gap(&self) -> u32 {
        self.rows.iter().map(Row::longest_gap).max().unwrap_or_default()
    }

    /// Lists everything that is wrong.
    #[must_use]
    pub fn find_errors(&self) -> Vec<String> {
        let mut errors = Vec::new();
        let mut check = |holds: bool, problem: String| {
            if !holds {
                errors.push(problem);
            }
        };
        let word = if self.defers { Deferral::Yes } else { Deferral::No }.to_string();
        check(
            self.softirqs == word,
            format!("the kernel test says {:?} instead of {word:?}", self.softirqs),
        );
        check(
            self.fault.is_some() == self.can_stall(),
            format!("can stall: {:?}", self.fault),
        );
        for row in &self.rows {
            let load = row.load;
            check(
                row.false_dead == 0,
                format!("{load:?}: {} false `Dead` verdicts", row.false_dead),
            );
            check(
                row.sent.is_none_or(|sent| sent.bulk_kib > 0),
                format!("{load:?}: the guest sent no bulk traffic"),
            );
            if self.can_stall() {
                let is_long = u128::from(row.window_ms) >= STALL_WINDOW.as_millis();
                check(is_long, format!("{load:?}: W = {} ms", row.window_ms));
            } else {
                check(
                    row.window_ms == self.profile_window_ms,
                    format!("{load:?}: W = {} ms", row.window_ms),
                );
                check(row.deaf == 0, format!("{load:?}: {} `Deaf` verdicts", row.deaf));
                check(row.user_percent > 0, format!("{load:?}: processes got no CPU"));
            }
        }
        let is_bearable = self.rows.iter().all(|row| row.load.rate <= BEARABLE_RATE);
        if self.can_stall() {
            check(
                self.stall_ms >= f64::from(MIN_REPORTED_STALL_MS),
                format!(
                    "the longest stall was {} ms, so the load caused none",
                    self.stall_ms
                ),
            );
            check(
                self.verdict_ms.is_some() || !is_bearable,
                "no verdict about the dead host".to_owned(),
            );
        } else {
            let is_flooded = self.rows.iter().any(|row| row.load == Load::FLOOD);
            // A flood also drops echoes, and a loss is then weak evidence.
            let is_prompt = |ms| is_flooded || ms <= 2.0 * self.profile_window_ms as f64;
            check(
                self.verdict_ms.is_some_and(is_prompt),
                format!("a death: {}", self.verdict_text()),
            );
        }
        errors
    }

    fn verdict_text(&self) -> String {
        self.verdict_ms
            .map_or_else(|| "no verdict".to_owned(), |ms| format!("{ms} ms"))
    }

    /// Adds the series `PREFIX/*`. All but the verdict have one sample for each load.
    pub fn add_to(&self, report: &mut Report, prefix: &str) {
        let name = |figure| format!("{prefix}/{figure}");
        for row in &self.rows {
            report.push(name("longest_gap"), Unit::Ms, row.longest_gap().into());
            report.push(name("window"), Unit::Ms, row.window_ms as f64);
            report.push(name("cpu_left"), Unit::Percent, row.user_percent as f64);
            report.count(name("unanswered"), row.asked.saturating_sub(row.answered));
            report.false_verdicts += row.false_dead;
        }
        report
            .extend(name("verdict"), Unit::Ms, self.verdict_ms)
            .may_be_empty_if(self.can_stall());
    }
}

impl Row {
    fn longest_gap(&self) -> u32 {
        self.gaps.iter().map(|(ms, _)| *ms).max().unwrap_or_default()
    }
}
