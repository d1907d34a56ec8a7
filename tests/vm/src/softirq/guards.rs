//! Checks the limits of `--softirq auto` in an idle guest with two CPUs: what it changes, when it changes nothing, and that
//! the change is undone.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::long_window::WindowReason;
use detector_core::profile::STALL_WINDOW;
use detector_core::verdict::Verdict;
use detector_lab::mesh::STEWARDS;
use detector_lab::progress::Progress;
use detector_lab::wait::until;

use super::member::Member;
use super::{Load, Loaded, Rig, StallTest};
use crate::guest::Device;

const ORDINARY: &str = "SCHED_OTHER 0";
const RAISED: &str = "SCHED_FIFO 1";

/// The sysctl that limits real-time threads.
const THROTTLING: &str = "/proc/sys/kernel/sched_rt_runtime_us";

/// Time limit for the agent and the stewards to report a change.
const REPORTED: Duration = Duration::from_secs(20);

impl StallTest<'_> {
    /// Runs the checks.
    pub fn check_guards(&self, progress: &mut Progress) -> Result<()> {
        let mut rig = self.start(Loaded::Subject, &[Device::SecondCpu], progress)?;
        let window_ms = self.window_ms()?;
        rig.await_window(None).context("no option given")?;
        let mut excused = 0;
        if self.defers() {
            rig.subject()?
                .await_ksoftirqd([RAISED; 2])
                .context("no option given")?;
            rig.check_throttling().context("without throttling")?;
            excused = rig
                .check_blocked_cpu(window_ms, progress)
                .context("a blocked CPU")?;
            rig.subject()?.check_cleanup().context("cleanup")?;
        } else {
            let guest = rig.subject()?;
            guest.await_ksoftirqd([ORDINARY; 2])?;
            let removed = guest.detector("cleanup")?;
            ensure!(!removed.contains("softirq"), "{removed}");
        }
        let mistakes = rig.mesh.false_verdicts()?;
        ensure!(mistakes.len() == excused, "{mistakes:#?}");
        rig.down()
    }
}

impl Rig {
    /// Waits until the first steward has a longer window for this reason, or the profile's.
    fn await_window(&self, reason: Option<WindowReason>) -> Result<()> {
        until(
            &format!("the reason for a longer window is {reason:?}"),
            REPORTED,
            || Ok(self.judged()?.long_window.map(|window| window.reason) == reason),
        )
    }

    /// The agent gives the priority back while throttling is off, and the doctor says why the window is longer.
    fn check_throttling(&mut self) -> Result<()> {
        let guest = self.subject()?;
        let usual = guest.run(&format!("cat {THROTTLING}; echo -1 >{THROTTLING}"))?;
        guest.await_ksoftirqd([ORDINARY; 2])?;
        self.await_window(Some(WindowReason::MayStall))?;
        let window_ms = self.judged()?.window_ms;
        ensure!(
            u128::from(window_ms) == STALL_WINDOW.as_millis(),
            "W = {window_ms} ms"
        );
        let guest = self.subject()?;
        let found = guest.detector("doctor | grep ^window")?;
        let words = ["DEGRADED", "3000 ms", "sched_rt_runtime_us is \"-1\""];
        ensure!(words.iter().all(|word| found.contains(word)), "{found}");
        guest.run(&format!("echo {usual} >{THROTTLING}"))?;
        guest.await_ksoftirqd([RAISED; 2])?;
        self.await_window(None)
    }

    /// Blocks the CPU that receives the packets. After a block, the window must be so wide that a second one of its
    /// length causes no verdict. Returns the number of verdicts during the first block that is longer than the window.
    fn check_blocked_cpu(&mut self, window_ms: u64, progress: &mut Progress) -> Result<usize> {
        self.subject()?
            .run("for irq in /proc/irq/*/virtio*; do echo 2 >$irq/../smp_affinity; done")?;
        let _floods = self.flood(Load::HEAVY.rate)?;
        let (short_ms, long_ms) = (window_ms * 6 / 10, window_ms * 6);
        let short = self.block_cpu(short_ms)?;
        let (first, second) = (self.block_cpu(long_ms)?, self.block_cpu(long_ms)?);
        progress.print(format!(
            "`Dead` of all stewards: {short} in a block of {short_ms} ms, {first} in one of {long_ms} ms, {second} in the next"
        ));
        ensure!(short + second == 0, "a block within the window caused a verdict");
        ensure!(first <= STEWARDS.into(), "one block caused {first} verdicts");
        Ok(first)
    }

    /// Returns the number of verdicts that a block causes. A real-time loop above the agent's priority stands in for a
    /// system call that cannot be preempted.
    fn block_cpu(&mut self, ms: u64) -> Result<usize> {
        let before = self.mesh.false_verdicts()?.len();
        self.subject()?.run(&format!(
            "busybox taskset -p 1 $$ >/dev/null; busybox taskset 2 chrt -f 50 sh -c 'while :; do :; done' & \
             busybox usleep {ms}000; kill -9 $!"
        ))?;
        until(
            &format!("the window is longer than two blocks of {ms} ms"),
            REPORTED,
            || {
                let judged = self.judged()?;
                Ok(judged.verdict == Verdict::Alive && judged.window_ms > 2 * ms)
            },
        )?;
        self.await_window(Some(WindowReason::Stalled))?;
        Ok(self.mesh.false_verdicts()?.len() - before)
    }
}

impl Member {
    /// The change outlives a killed agent, and its successor keeps the record. A real-time policy of the operator is
    /// neither changed nor undone.
    fn check_cleanup(&mut self) -> Result<()> {
        self.kill_agent()?;
        self.await_ksoftirqd([RAISED; 2])?;
        self.restart_agent()?;
        let removed = self.detector("cleanup")?;
        ensure!(
            removed.contains("restored what --softirq had changed"),
            "{removed}"
        );
        self.await_ksoftirqd([ORDINARY; 2])?;

        let chosen = "SCHED_RR 1";
        self.run("chrt -r -p 1 $(busybox pidof ksoftirqd/1)")?;
        self.restart_agent()?;
        self.await_ksoftirqd([RAISED, chosen])?;
        self.detector("cleanup")?;
        self.await_ksoftirqd([ORDINARY, chosen])
    }

    /// Starts an agent, which must report that the host cannot stall.
    fn restart_agent(&mut self) -> Result<()> {
        self.start_agent()?;
        let fault = self.status()?.softirq_fault;
        ensure!(fault.is_none(), "a new agent reports {fault:?}");
        Ok(())
    }

    /// Waits until ksoftirqd has this policy and priority on each CPU.
    fn await_ksoftirqd(&mut self, wanted: [&str; 2]) -> Result<()> {
        let script = "for cpu in 0 1; do chrt -p $(busybox pidof ksoftirqd/$cpu); done";
        let mut found = String::new();
        let waited = until(&format!("ksoftirqd has {wanted:?}"), REPORTED, || {
            found = self.run(script)?;
            let values: Vec<&str> = found.lines().filter_map(|line| line.rsplit(' ').next()).collect();
            Ok(values.join(" ") == wanted.join(" "))
        });
        waited.context(found)
    }
}
