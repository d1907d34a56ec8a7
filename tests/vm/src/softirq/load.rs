//! Loads the guests in several ways, one after the other, and then cuts the power of a host.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_controller::incident::Step;
use detector_core::verdict::Verdict;
use detector_lab::mesh::MemberProber;
use detector_lab::mesh::load::Flood;
use detector_lab::progress::Progress;
use serde::{Deserialize, Serialize};

use super::member::Member;
use super::{Loaded, Rig, Row, StallResults, StallTest};

/// Time from a change of the load to a measurement or to the cut.
const SETTLE: Duration = Duration::from_secs(2);
/// Time limit for a verdict after the cut.
const VERDICT: Duration = Duration::from_secs(60);

/// One load of the guests. Sixteen busy loops always run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Foreign packets a second to each guest.
    pub rate: u64,
    /// Whether the loops share a cgroup, as pods do in `kubepods`. Otherwise each competes with ksoftirqd.
    pub in_cgroup: bool,
    /// Whether the agent has been killed. It does not start again for later loads.
    pub killed: bool,
}

impl Load {
    /// Traffic that hardly leaves time for the loops.
    pub const HEAVY: Self = Self::of(20_000);

    /// Light and heavy traffic.
    pub const ORDINARY: [Self; 2] = [Self::of(2_000), Self::HEAVY];

    /// More packets than an emulated CPU can receive.
    pub const FLOOD: Self = Self::of(100_000);

    /// The loads that a fix must bear: with the loops in a cgroup too, and without an agent.
    pub const ALL: [Self; 5] = [
        Self::of(2_000),
        Self::HEAVY,
        Self {
            in_cgroup: true,
            ..Self::HEAVY
        },
        Self {
            killed: true,
            ..Self::of(2_000)
        },
        Self {
            killed: true,
            ..Self::HEAVY
        },
    ];

    /// So many packets a second, with the loops in the root cgroup and a running agent.
    #[must_use]
    pub const fn of(rate: u64) -> Self {
        Self {
            rate,
            in_cgroup: false,
            killed: false,
        }
    }
}

impl StallTest<'_> {
    /// Measures each load for `time`. Under the last one, a power cut hits the loaded guest, or the host that both guests
    /// observe.
    pub fn measure(
        &self,
        loaded: Loaded,
        loads: &[Load],
        time: Duration,
        progress: &mut Progress,
    ) -> Result<StallResults> {
        let mut rig = self.start(loaded, &[], progress)?;
        let subject = rig.subject()?.name().to_owned();
        let mut prober = rig.mesh.prober(&rig.prober, &subject)?;
        let mut status = rig.subject()?.status()?;
        rig.guests.iter_mut().try_for_each(Member::start_loops)?;
        let mut rows = Vec::new();
        for load in loads {
            let mut row;
            (prober, row) = rig.measure(prober, loaded, *load, time)?;
            // Under load, the agent may get no CPU for an answer.
            if !load.killed {
                status = rig.subject()?.status()?;
                row.stall_ms = Some(status.stall_ms.round());
            }
            rows.push(row);
        }
        let floods = rig.flood(loads.last().context("no load")?.rate)?;
        let judged = rig.judged()?;
        let death = match loaded {
            Loaded::Subject | Loaded::OneOfTwelve | Loaded::Sender => {
                let process = rig.subject()?.process();
                rig.mesh.cut_external(&subject, judged.boot, process)?
            }
            Loaded::Observers => rig.mesh.cut("node-1")?,
        };
        let verdicts = rig.mesh.await_verdicts(&death, VERDICT)?;
        let first = rig.mesh.stewards().next().context("no steward")?;
        let verdict_ms = verdicts.get(first).map(|entry| death.ms(entry).round());
        drop(floods);
        rig.down()?;
        Ok(StallResults {
            kernel: self.kernel.release.clone(),
            defers: self.defers(),
            loaded,
            mode: self.mode.to_owned(),
            profile_window_ms: self.window_ms()?,
            seconds: time.as_secs(),
            softirqs: status.softirqs,
            fault: status.softirq_fault,
            stall_ms: status.stall_ms.round(),
            window_ms: judged.window_ms,
            verdict_ms,
            rows,
        })
    }
}

impl Rig {
    /// Sends foreign packets to all guests, and waits until the load has settled.
    pub(super) fn flood(&self, rate: u64) -> Result<Vec<Flood>> {
        let start = |guest: &Member| {
            let flood = Flood::start(self.mesh.hub(), rate)?;
            flood.set_target(Some(self.mesh.address(guest.name())?));
            Ok(flood)
        };
        let floods = self.guests.iter().map(start).collect();
        std::thread::sleep(SETTLE);
        floods
    }

    fn measure(
        &mut self,
        prober: MemberProber,
        loaded: Loaded,
        load: Load,
        time: Duration,
    ) -> Result<(MemberProber, Row)> {
        let (dead, deaf) = self.mistakes()?;
        for guest in &mut self.guests {
            guest.move_loops(load.in_cgroup)?;
            if load.killed {
                guest.kill_agent()?;
            }
        }
        let sender = (loaded == Loaded::Sender)
            .then(|| self.start_sender())
            .transpose()?;
        let floods = self.flood(load.rate)?;
        let before = self.subject()?.cpu_ticks()?;
        let probe = || prober.probe_for(time);
        let ((prober, echoes), sent) = match sender {
            Some(sender) => sender
                .during(self.mesh.hub(), time, probe)
                .map(|(done, sent)| (done, Some(sent)))?,
            None => (probe()?, None),
        };
        let window_ms = self.judged()?.window_ms;
        let after = self.subject()?.cpu_ticks()?;
        drop(floods);
        let mistakes = self.mistakes()?;
        let row = Row {
            load,
            asked: echoes.sent,
            answered: echoes.round_trips.len(),
            false_dead: mistakes.0 - dead,
            deaf: mistakes.1 - deaf,
            window_ms,
            stall_ms: None,
            user_percent: (after.user - before.user) * 100 / (after.all - before.all).max(1),
            round_trips: histogram(&echoes.round_trips),
            gaps: histogram(&echoes.gaps),
            sent,
        };
        Ok((prober, row))
    }

    /// Numbers of the verdicts `Dead` and `Deaf` so far, by all stewards together.
    fn mistakes(&mut self) -> Result<(usize, usize)> {
        let dead = self.mesh.false_verdicts()?.len();
        let entries = self.mesh.entries()?.iter();
        let deaf = entries.filter(|entry| {
            matches!(
                entry.step,
                Step::Verdict {
                    verdict: Verdict::Deaf,
                    ..
                }
            )
        });
        Ok((dead, deaf.count()))
    }
}

/// Counts how often each whole number of ms occurs.
#[expect(clippy::cast_possible_truncation, reason = "the times are far below 49 days")]
fn histogram(times: &[f64]) -> Vec<(u32, usize)> {
    let mut counts = BTreeMap::new();
    for ms in times {
        *counts.entry(ms.round() as u32).or_default() += 1;
    }
    counts.into_iter().collect()
}
