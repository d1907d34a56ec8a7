//! Causes the faults of a round, each on a thread of its own, and ends them.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use detector_core::names::{LEDGER, NAMESPACE, PUBLIC_KEY, ROSTER, SILENCES, STATUS, STEWARDS};
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::Serialize;

use super::schedule::{Fault, Kind, LAST_COMMIT, Program, Round, When};
use super::witness::Log;
use crate::components::{API_SERVER, ETCD};
use crate::control::HostState;
use crate::database::Database;
use crate::failover::gate::{dropping, host};
use crate::failover::stateful::{LIMIT, Move};
use crate::lab::Lab;
use crate::mesh::load::Load;
use crate::netns::Bridge;
use crate::power::Power;
use crate::process::Running;
use crate::storage::Storage;
use crate::topology::{CLIENT, HUB, STORAGE};
use crate::{detector, processes, webhook};

/// Interval in which a fault checks whether its time has come.
const PACE: Duration = Duration::from_millis(4);

/// More writes than the cluster makes between the last look at its version and the end of etcd.
const MARGIN: u64 = 30;

/// A fault as it happened. Times are in ms from the start of its round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Caused {
    pub(super) kind: Kind,
    pub(super) hosts: Vec<String>,
    pub(super) from: u64,
    pub(super) until: u64,
}

/// All that the faults of one round act on.
pub(super) struct Faults<'a> {
    pub(super) lab: &'a Lab,
    pub(super) storage: &'a Storage,
    pub(super) load: &'a Load,
    pub(super) log: &'a Log,
    /// The victim's database.
    pub(super) database: &'a Database<'a>,
    /// The victim, and then the other hosts.
    pub(super) hosts: Vec<String>,
    /// Number of faults that keep each host off. A host without power is only stopped and has no link, so whoever
    /// continues a process or restores a link holds this lock too.
    pub(super) off: Mutex<BTreeMap<String, usize>>,
}

impl Faults<'_> {
    /// Returns when all faults have ended. The result leaves out those that found nothing to hit.
    pub(super) fn cause(&self, round: &Round) -> Result<Vec<Caused>> {
        if round.has_restore() {
            self.restore()?;
        }
        let began = self.log.now();
        let mut caused = std::thread::scope(|scope| {
            let start = |(number, fault)| {
                scope.spawn(move || {
                    self.run(number, fault, began)
                        .with_context(|| format!("{fault:?}"))
                })
            };
            let threads: Vec<_> = round.faults.iter().enumerate().map(start).collect();
            let ended = threads
                .into_iter()
                .map(|thread| thread.join().map_err(|_| anyhow!("a fault panicked"))?);
            ended.filter_map(Result::transpose).collect::<Result<Vec<_>>>()
        })?;
        caused.sort_by_key(|fault| fault.from);
        Ok(caused)
    }

    /// Restores etcd, and lets its versions catch up, which hides the restore from a watch. Otherwise kubelets would skip the
    /// next changes of their pods.
    fn restore(&self) -> Result<()> {
        let lost = self.lab.version()?;
        self.lab.restore_etcd(LIMIT)?;
        self.lab
            .raise_version(lost.saturating_sub(self.lab.version()?) + MARGIN)
    }

    /// Times in the fault count from `began`.
    fn run(&self, number: usize, fault: &Fault, began: u64) -> Result<Option<Caused>> {
        let names = fault
            .hosts
            .iter()
            .filter_map(|index| self.hosts.get(usize::from(*index)));
        let mut hosts: Vec<String> = names.cloned().collect();
        let first = hosts.first().cloned().unwrap_or_default();
        self.wait(fault.from, began);
        let (kind, from) = (fault.kind, self.log.now());
        let wait = || {
            self.wait(fault.until, began);
            Ok(())
        };
        let (sent, received) = (format!("iifname \"{first}\""), format!("oifname \"{first}\""));
        match kind {
            Kind::Power | Kind::Reboot => self.without_power(&first, wait)?,
            Kind::Fence => self.without_power(&first, || {
                // The command may refuse, as it would for a real operator. It ends before the host boots.
                let mut command = detector::cluster(self.lab.layout());
                self.lab.hub()?.enter_command(&mut command);
                let output = std::fs::File::options()
                    .create(true)
                    .append(true)
                    .open(self.lab.layout().log("fence"))?;
                command
                    .args(["fence", &first, "--yes"])
                    .stdout(output.try_clone()?)
                    .stderr(output);
                let _running = Running::start(command)?;
                wait()
            })?,
            Kind::Cable => {
                self.set_links(&hosts, false)?;
                wait()?;
                self.set_links(&hosts, true)?;
            }
            Kind::Gap => dropping(self.lab, number, &[&sent, &received], wait)?,
            Kind::Mute => dropping(self.lab, number, &[&sent], wait)?,
            Kind::Deaf => dropping(self.lab, number, &[&received], wait)?,
            Kind::OnlyStorage => {
                let kept = format!("{{ {STORAGE}, {CLIENT} }}");
                let rules = [
                    format!("{sent} ip daddr != {kept}"),
                    format!("{received} ip saddr != {kept}"),
                ];
                dropping(self.lab, number, &[&rules[0], &rules[1]], wait)?;
            }
            Kind::Freeze(program) | Kind::Kill(program) => {
                let found = self.find(program, &hosts)?;
                if found.is_empty() {
                    return Ok(None);
                }
                hosts.retain(|name| {
                    found
                        .iter()
                        .any(|(on, _)| on.as_ref().is_some_and(|on| on.name == *name))
                });
                let kills = kind == Kind::Kill(program);
                self.signal(&found, if kills { Signal::KILL } else { Signal::STOP })?;
                wait()?;
                if kills {
                    self.lab.revive_control_plane()?;
                } else {
                    self.signal(&found, Signal::CONT)?;
                }
            }
            Kind::FailingDetaches => {
                self.storage.fail_detaches(true);
                wait()?;
                self.storage.fail_detaches(false);
            }
            Kind::BusyCpus => {
                self.load.on(HUB.into())?;
                wait()?;
                self.load.off()?;
            }
            // These calls fail while another fault stops the API server.
            Kind::RemovedKey => {
                let key = format!("{PUBLIC_KEY}-");
                if self.lab.kubectl(&["annotate", "node", &first, &key]).is_err() {
                    return Ok(None);
                }
            }
            Kind::DeletedMaps => {
                let delete = [
                    "-n",
                    NAMESPACE,
                    "delete",
                    "configmap",
                    "--ignore-not-found",
                    "--wait=false",
                ];
                let maps = [LEDGER, ROSTER, STEWARDS, STATUS, SILENCES];
                if self.lab.kubectl(&[&delete[..], &maps].concat()).is_err() {
                    return Ok(None);
                }
            }
            Kind::Restore => {}
            Kind::Guess => Move::watch(self.lab, self.database)?.force_without_proof()?,
        }
        Ok(Some(Caused {
            kind,
            hosts,
            from,
            until: self.log.now(),
        }))
    }

    fn wait(&self, when: When, began: u64) {
        let commit = || self.hosts.first().and_then(|victim| self.log.commit(victim));
        let last = began + LAST_COMMIT;
        let due = || match when {
            When::At(at) => began + at,
            When::AfterCommit(after) => commit().map_or(last, |at| at.min(last)) + after,
        };
        while self.log.now() < due() {
            std::thread::sleep(PACE);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.off.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn without_power(&self, name: &str, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
        {
            let mut off = self.lock();
            *off.entry(name.to_owned()).or_default() += 1;
            self.lab.switch_off(name)?;
        }
        meanwhile()?;
        let mut off = self.lock();
        let faults = off.entry(name.to_owned()).or_default();
        *faults -= 1;
        if *faults == 0 {
            self.lab.switch_on(name)?;
        }
        Ok(())
    }

    fn set_links(&self, names: &[String], up: bool) -> Result<()> {
        let (_lock, state, hub) = (self.lock(), self.lab.state()?, self.lab.hub()?);
        let mut on = state
            .hosts
            .iter()
            .filter(|host| host.power == Power::On && names.contains(&host.name));
        on.try_for_each(|host| Bridge::existing(&hub).set_link(&host.name, up))
    }

    /// The processes of a program on these hosts, or in the hub.
    fn find(&self, program: Program, names: &[String]) -> Result<Vec<(Option<HostState>, OwnedFd)>> {
        let state = self.lab.state()?;
        let hosts = state
            .hosts
            .into_iter()
            .filter(|host| host.power == Power::On && names.contains(&host.name));
        let roots: Vec<_> = match program {
            Program::ApiServer | Program::Etcd => vec![(state.supervisor, None)],
            _ => hosts.map(|host| (host.init, Some(host))).collect(),
        };
        let mut found = Vec::new();
        for (root, on) in roots {
            let role = |role| anyhow::Ok(processes::find_role(root, "detector", role)?.first().copied());
            let process = match program {
                Program::Steward => role("steward")?,
                Program::Agent => role("agent")?,
                Program::ApiServer => processes::find_program(root, API_SERVER)?,
                Program::Etcd => processes::find_program(root, ETCD)?,
                Program::Kubelet => processes::find_program(root, "kubelet")?,
                Program::Webhook => processes::find_program(root, webhook::NAME)?,
            };
            // Unlike its number, the descriptor of a process that has ended never names another one.
            let descriptor = process.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
            found.extend(descriptor.map(|descriptor| (on, descriptor)));
        }
        Ok(found)
    }

    fn signal(&self, processes: &[(Option<HostState>, OwnedFd)], signal: Signal) -> Result<()> {
        for (on, process) in processes {
            let lock = on
                .as_ref()
                .filter(|_| signal == Signal::CONT)
                .map(|on| (self.lock(), on));
            if let Some((_, on)) = &lock
                && host(self.lab, &on.name)?.power != Power::On
            {
                continue;
            }
            // Another fault may have killed it.
            let _ = pidfd_send_signal(process, signal);
        }
        Ok(())
    }
}
