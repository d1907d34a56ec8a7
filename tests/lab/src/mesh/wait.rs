//! Waits until the stewards of a mesh report or record something.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use detector_controller::incident::IncidentRecord;
use detector_core::identity::MemberId;
use detector_core::judge::SubjectStatus;

use super::view::{ProbedSubject, StewardView, read_status};
use super::{Death, Mesh, Role, STEWARDS};
use crate::power::Power;
use crate::service::last_lines;
use crate::wait::pause;

/// Interval at which a wait asks the stewards.
const ASK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which a wait for a verdict reads the files. The times are in the files, so this delays only
/// the next step.
const READ_INTERVAL: Duration = Duration::from_millis(10);

impl Mesh {
    /// Waits until every steward reports that all running members are Alive in their present boot and heard
    /// by all their observers, and until each agent listens on its status socket.
    pub fn await_ready(&mut self, limit: Duration) -> Result<()> {
        let deadline = Instant::now() + limit;
        loop {
            let checked = Instant::now();
            let Some((host, missing)) = self.missing()? else {
                return Ok(());
            };
            if Instant::now() > deadline {
                bail!(
                    "not ready after {} s: {host}: {missing}\n{}",
                    limit.as_secs_f32(),
                    last_lines(&self.files.log(&host), 12)
                );
            }
            pause(ASK_INTERVAL, checked);
        }
    }

    /// Waits until `is_so` holds for the status of a member at every steward.
    pub fn await_each(
        &mut self,
        node: &str,
        limit: Duration,
        is_so: impl Fn(&SubjectStatus) -> bool,
    ) -> Result<()> {
        let member = MemberId::of_node(node);
        let deadline = Instant::now() + limit;
        loop {
            let checked = Instant::now();
            let names: Vec<_> = self.stewards().map(str::to_owned).collect();
            let mut seen = Vec::new();
            for name in names {
                seen.push(self.steward(&name)?.of(member).copied());
            }
            if seen.iter().all(|status| status.as_ref().is_some_and(&is_so)) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{node} after {} s: {seen:#?}",
                limit.as_secs_f32()
            );
            pause(ASK_INTERVAL, checked);
        }
    }

    /// Waits until every steward has declared this death, or until the limit. Returns the verdicts by
    /// steward.
    pub fn await_verdicts(
        &mut self,
        death: &Death,
        limit: Duration,
    ) -> Result<BTreeMap<String, IncidentRecord>> {
        let deadline = Instant::now() + limit;
        loop {
            let checked = Instant::now();
            let verdicts = self.incident_log.verdicts(death)?;
            if verdicts.len() >= usize::from(STEWARDS) || Instant::now() > deadline {
                return Ok(verdicts);
            }
            pause(READ_INTERVAL, checked);
        }
    }

    /// Cuts a node and waits until every steward has declared its death.
    pub fn cut_for_all(&mut self, node: &str, limit: Duration) -> Result<Death> {
        let death = self.cut(node)?;
        let verdicts = self.await_verdicts(&death, limit)?;
        if verdicts.len() < usize::from(STEWARDS) {
            let member = MemberId::of_node(node);
            let names: Vec<&str> = verdicts.keys().map(String::as_str).collect();
            let mut message = format!(
                "{node} was cut, and after {} s it is dead only for {names:?}",
                limit.as_secs()
            );
            for observer in self.nodes().filter(|name| *name != node) {
                let probed = self.agent(observer).map(|agent| {
                    let of = |probed: &ProbedSubject| probed.subject == member;
                    agent.subjects.into_iter().find(of)
                });
                let _ = write!(message, "\n{observer}: {probed:?}");
            }
            for steward in self.stewards() {
                let status = self.steward(steward).map(|view| view.of(member).copied());
                let _ = write!(message, "\n{steward}: {status:?}");
            }
            bail!(message);
        }
        Ok(death)
    }

    /// Returns a host that misses something, and what it misses. Returns `None` if the mesh is ready.
    fn missing(&mut self) -> Result<Option<(String, String)>> {
        for host in &mut self.hosts {
            host.check(&self.files)?;
        }
        let on = self.hosts.iter().filter(|host| host.power != Power::Off);
        let agents = on.filter(|host| host.identity.role == Role::Agent);
        let boots = agents
            .map(|host| {
                let name = host.identity.name.clone();
                (MemberId::of_node(&name), (name, host.boot))
            })
            .collect();
        for steward in self.stewards() {
            let missing = match read_status::<StewardView>(&self.files.socket(steward)) {
                Ok(view) => view.missing(&boots),
                // The steward may not listen yet.
                Err(error) => Some(format!("{error:#}")),
            };
            if let Some(missing) = missing {
                return Ok(Some((steward.to_owned(), missing)));
            }
        }
        // A kernel answers probes before its agent listens, so the stewards cannot tell this.
        for (name, _) in boots.into_values() {
            if let Err(error) = UnixStream::connect(self.files.socket(&name)) {
                return Ok(Some((name, format!("its status socket: {error}"))));
            }
        }
        Ok(None)
    }
}
