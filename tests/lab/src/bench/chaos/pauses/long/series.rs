//! Plays one series of gaps in a lab.

use std::time::Duration;

use anyhow::Result;

use super::autoscaler::{self, Autoscaler};
use super::history::{Time, World, time};
use super::judge::{DEADLINE, Played, PlayedGap};
use super::recorder::Recorder;
use super::schedule::{Series, VICTIMS, Work};
use super::workloads::{ENDLESS_START, Workload, Workloads};
use crate::bench::chaos::pauses::{LIMIT, clients};
use crate::failover::await_alive;
use crate::failover::gap::Gap;
use crate::failover::round::{PROXY_IDLE, await_recovery};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::wait::until;

/// The time for which the bench watches on after a return, and after the last rollout or start.
const REST: Duration = DEADLINE.saturating_add(Duration::from_secs(2));
/// The same after an emergency stop. It gives the autoscaler time for a second step.
const LONG_REST: Duration = DEADLINE.saturating_add(autoscaler::PERIOD.saturating_mul(2));
/// A gap with work lasts until its pods are handed over, but no longer than this for their sake.
const HANDOVER_LIMIT: Duration = Duration::from_secs(15);

/// Deploys new workloads, makes the gaps while their clients call, and removes them again.
pub(super) fn play(lab: &Lab, number: usize, series: &Series) -> Result<Played> {
    let namespace = &format!("series-{number}");
    lab.with_cluster(|cluster| {
        let workloads = Workloads {
            lab,
            cluster,
            namespace,
        };
        let played = Recorder::during(lab, namespace, |recorder| {
            // The placement cordons nodes, so the stewards must have theirs.
            await_alive(lab, LIMIT)?;
            workloads.deploy(series, recorder)?;
            let mut player = Player {
                workloads,
                recorder,
                autoscaler: Autoscaler::new(cluster, namespace),
                victim: &series.victim.name(),
            };
            player.prepare()?;
            let (gaps, callers) = clients::during(workloads.clients()?, || player.play(series))?;
            Ok(Played {
                victim: series.victim.name(),
                gaps,
                history: recorder.history().clone(),
                callers,
            })
        })?;
        workloads.remove()?;
        if series.work == Work::EmergencyStop {
            lab.set_paused(false)?;
        }
        Ok(played)
    })
}

struct Player<'a> {
    workloads: Workloads<'a>,
    recorder: &'a Recorder,
    autoscaler: Autoscaler<'a>,
    victim: &'a str,
}

/// Whether the victim is in a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Silent,
    Heard,
}

impl Player<'_> {
    /// Waits until the autoscaler works, no node has a taint of ours, and kube-proxy knows all pods.
    fn prepare(&mut self) -> Result<()> {
        self.autoscaler.measure(&self.recorder.world(), None)?;
        self.autoscaler.create()?;
        until("the autoscaler has read the metrics", LIMIT, || {
            self.autoscaler.has_read_metrics()
        })?;
        for host in VICTIMS {
            await_recovery(self.workloads.lab, &host.name(), LIMIT)?;
        }
        let changed = self.recorder.history().last_change();
        self.pass_time(Victim::Heard, changed + PROXY_IDLE)
    }

    fn play(&mut self, series: &Series) -> Result<Vec<PlayedGap>> {
        let mut played = Vec::new();
        for (number, &length) in (1..).zip(&series.gaps) {
            let is_last = number == series.gaps.len();
            let work = if is_last { series.work } else { Work::Nothing };
            let gap = Gap::make(self.workloads.lab, self.victim, |began| {
                self.work_in_gap(work, time(began))?;
                self.pass_time(Victim::Silent, time(began) + length)
            })?;
            self.work_after_gap(work)?;
            if is_last {
                self.await_starts(work)?;
            }
            self.pass_time(Victim::Heard, now() + REST)?;
            if work == Work::EmergencyStop {
                self.pass_time(Victim::Heard, time(gap.ended) + LONG_REST)?;
            }
            played.push(PlayedGap {
                work,
                began: time(gap.began),
                returned: time(gap.ended),
                watched_until: now(),
            });
        }
        Ok(played)
    }

    fn work_in_gap(&mut self, work: Work, began: Time) -> Result<()> {
        if work == Work::Nothing {
            return Ok(());
        }
        let victim = self.victim;
        self.wait(Victim::Silent, "the pods are handed over", |world| {
            let mut pods = world.pods.values();
            pods.all(|pod| !pod.is_on(victim) || pod.is_handed_over) || now() >= began + HANDOVER_LIMIT
        })?;
        match work {
            Work::Nothing | Work::LateRollout => Ok(()),
            Work::Rollout => self.workloads.roll_out(Duration::ZERO),
            Work::StuckRollout => self.workloads.roll_out(ENDLESS_START),
            Work::ScaleDown => {
                self.workloads.scale(Workload::Web, 1)?;
                self.workloads.scale(Workload::Worker, 0)
            }
            Work::EmergencyStop => self.workloads.lab.set_paused(true),
        }
    }

    fn work_after_gap(&self, work: Work) -> Result<()> {
        if work == Work::EmergencyStop {
            self.workloads.scale(Workload::Worker, 0)?;
        }
        if matches!(work, Work::LateRollout | Work::EmergencyStop) {
            self.workloads.roll_out(Duration::ZERO)?;
        }
        Ok(())
    }

    /// Waits for the end of the rollouts that can end, and until no replacement is starting. It does not wait for the stewards.
    fn await_starts(&mut self, work: Work) -> Result<()> {
        let rolls_out = matches!(work, Work::Rollout | Work::LateRollout | Work::EmergencyStop);
        let victim = self.victim;
        self.wait(Victim::Heard, "rollouts and starts have ended", |world| {
            let mut first_sets = world.sets.iter().filter(|(_, set)| set.is_first);
            first_sets.all(|(name, set)| {
                let is_rolling = rolls_out
                    && Workload::SERVING.contains(&set.workload)
                    && !world.has_rolled_out(set.workload);
                !is_rolling && !world.is_starting(name, victim)
            })
        })
    }

    fn pass_time(&mut self, victim: Victim, end: Time) -> Result<()> {
        self.wait(victim, "the time is over", |_| now() >= end)
    }

    /// Keeps the metrics up to date until the condition holds.
    fn wait(&mut self, victim: Victim, what: &str, holds: impl Fn(&World) -> bool) -> Result<()> {
        let silent = (victim == Victim::Silent).then_some(self.victim);
        until(what, LIMIT, || {
            let world = self.recorder.world();
            self.autoscaler.measure(&world, silent)?;
            Ok(holds(&world))
        })
        .map_err(|error| error.context(format!("{:#?}", self.recorder.world())))
    }
}

fn now() -> Time {
    time(Moment::now())
}
