//! CPU and memory of stewards and agents. The manual's table of resources comes from these lines.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_lab::lab::Lab;
use detector_lab::mesh::{Mesh, MeshOptions};
use detector_lab::proc::Process;
use detector_lab::processes::find_role;
use detector_lab::progress::Progress;

const ROLES: [&str; 2] = ["steward", "agent"];

/// Half of a steward's limit. The cgroup of an agent's pod enforces a lower one.
const MOST_MIB: f64 = 256.0;

/// A process returns the memory of its start after this time, and a steward publishes its status once in it.
const PERIOD: Duration = Duration::from_secs(10);

/// The processes of each of the [`ROLES`]. A measurement fails if one has ended, so no restart hides a peak.
pub(super) struct Processes([Vec<Process>; 2]);

impl Processes {
    fn below(inits: &[u32]) -> Result<Self> {
        let mut all = [Vec::new(), Vec::new()];
        for (found, role) in all.iter_mut().zip(ROLES) {
            for init in inits {
                found.extend(find_role(*init, "detector", role)?.into_iter().map(Process::new));
            }
            ensure!(!found.is_empty(), "no {role} runs");
        }
        Ok(Self(all))
    }

    pub(super) fn of_lab(lab: &Lab) -> Result<Self> {
        Self::below(&Vec::from_iter(lab.state()?.hosts.iter().map(|host| host.init)))
    }

    fn mean_cpu_seconds(&self) -> Result<Vec<f64>> {
        let mean = |processes: &Vec<Process>| {
            let times = processes.iter().map(|process| Ok(process.stat()?.cpu));
            let sum = times.sum::<Result<Duration>>().context("a process has ended")?;
            Ok(sum.as_secs_f64() / processes.len() as f64)
        };
        self.0.iter().map(mean).collect()
    }

    /// Prints the mean CPU of each role during the action, and the memory of its largest process. Fails if that was ever too much.
    pub(super) fn during(&self, what: &str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let (began, before) = (Instant::now(), self.mean_cpu_seconds()?);
        action().with_context(|| what.to_owned())?;
        let (seconds, after) = (began.elapsed().as_secs_f64(), self.mean_cpu_seconds()?);
        let millicores = after
            .iter()
            .zip(before)
            .map(|(after, before)| (after - before) / seconds * 1e3);
        for ((processes, role), cpu) in self.0.iter().zip(ROLES).zip(millicores) {
            let mib = |field| {
                let mut sizes = processes.iter().map(|process| process.status(field));
                sizes.try_fold(0.0, |most, kib| anyhow::Ok(f64::max(most, kib? as f64 / 1024.0)))
            };
            let (now, own, peak) = (mib("VmRSS")?, mib("RssAnon")?, mib("VmHWM")?);
            eprintln!(
                "{what}, {seconds:.0} s: {role} {cpu:.1}m CPU, {now:.1} MiB ({own:.2} anonymous), peak {peak:.1} MiB"
            );
            ensure!(peak < MOST_MIB, "{role}: less than {MOST_MIB} MiB are allowed");
        }
        Ok(())
    }

    pub(super) fn at_rest(&self, what: &str, periods: u32) -> Result<()> {
        sleep(PERIOD);
        self.during(&format!("{what}, at rest"), || {
            sleep(PERIOD * periods);
            Ok(())
        })
    }
}

/// The invented Nodes send no heartbeats. The difference between these meshes shows what a living agent costs a steward.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn mesh_of_real_agents_stays_within_the_limits() -> Result<()> {
    for nodes in [10, 50] {
        let options = MeshOptions::for_test(nodes, env!("CARGO_BIN_EXE_lab"))?;
        let mesh = Mesh::up(&options, &mut Progress::terminal())?;
        let init = |host| Ok(mesh.init(host)?.id().as_raw_pid().cast_unsigned());
        let inits: Vec<_> = mesh
            .nodes()
            .chain(mesh.stewards())
            .map(init)
            .collect::<Result<_>>()?;
        Processes::below(&inits)?.at_rest(&format!("{nodes} agents"), 3)?;
        mesh.down()?;
    }
    Ok(())
}
