//! Answers requests to a running lab.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::component::Component;
use super::{Supervisor, Wake, hub_delay};
use crate::components::ETCD;
use crate::control::{self, HostState, Request, State};
use crate::machine::{Cut, Machine, Power};
use crate::options::{DetectorOptions, Options};
use crate::topology::Host;
use crate::{detector, process, processes};

/// The copy of etcd's folder.
const BACKUP: &str = "etcd-backup";

impl Supervisor {
    /// Answers requests until the lab is told to end.
    pub(super) fn serve(&mut self) -> Result<()> {
        loop {
            match self.idle(Duration::from_secs(3600), true)? {
                Wake::End => return Ok(()),
                Wake::Limit => {}
                Wake::Request => {
                    let Ok((stream, _)) = self.listener.accept() else {
                        continue;
                    };
                    // A client that connects and sends nothing must not block the lab.
                    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
                    let Ok(request) = control::receive::<Request>(&stream) else {
                        continue;
                    };
                    let answer = self.handle(&request).map_err(|error| format!("{error:#}"));
                    answer_to(&stream, &answer);
                    if request == Request::Down {
                        return Ok(());
                    }
                }
            }
        }
    }

    fn handle(&mut self, request: &Request) -> Result<Value> {
        match request {
            Request::Status => Ok(serde_json::to_value(self.state())?),
            Request::Cut(names) => self.cut_together(names),
            Request::Heal(name) => self.heal(name),
            Request::Pause(name) => self.pause(name, true),
            Request::Resume(name) => self.pause(name, false),
            Request::KillAgent(name) => {
                let init = self.machine(name, Power::On)?.init();
                let killed = processes::signal_role(init, "detector", "agent", Signal::KILL)?;
                Ok(json!(killed))
            }
            Request::Kubelet(name, runs) => {
                let machine = self.machine(name, Power::On)?;
                machine.runs_kubelet = *runs;
                let host = machine.host;
                self.write_services(host)?;
                self.machine(name, Power::On)?.reload()?;
                Ok(Value::Null)
            }
            Request::Revive => self.revive(),
            Request::BackUpEtcd => {
                let mut all = self.components.iter_mut();
                let etcd = all
                    .find(|component| component.service.name == ETCD)
                    .context("no etcd in the hub")?;
                etcd.signal(Signal::STOP)?;
                let copied = copy(self.layout.root(), ETCD, BACKUP);
                etcd.signal(Signal::CONT).and(copied).map(|()| Value::Null)
            }
            Request::RestoreEtcd => {
                self.components.iter_mut().try_for_each(Component::kill)?;
                copy(self.layout.root(), BACKUP, ETCD)?;
                self.revive()
            }
            Request::Detector(options) => self.reconfigure(options),
            Request::Proxy(options) => {
                self.change(|lab| lab.proxy = *options)?;
                self.reload()?;
                Ok(Value::Null)
            }
            Request::ApiDelay(round_trip) => self.set_api_delay(*round_trip),
            Request::Down => Ok(Value::Null),
        }
    }

    fn revive(&mut self) -> Result<Value> {
        for component in &mut self.components {
            if component.check().is_err() {
                *component = Component::start(component.service.clone())?;
            }
        }
        Ok(Value::Null)
    }

    fn machine(&mut self, name: &str, power: Power) -> Result<&mut Machine> {
        let names: Vec<_> = self.machines.iter().map(|machine| machine.host.name()).collect();
        let found = self
            .machines
            .iter_mut()
            .find(|machine| machine.host.name() == name);
        let machine = found.with_context(|| format!("no host {name:?}; there are: {}", names.join(", ")))?;
        if machine.power != power {
            bail!("{name} is {:?}; this needs it to be {power:?}", machine.power);
        }
        Ok(machine)
    }

    fn cut_together(&mut self, names: &[String]) -> Result<Value> {
        let cuts: Vec<Cut> = names.iter().map(|name| self.cut(name)).collect::<Result<_>>()?;
        let (first, last) = cuts.first().zip(cuts.last()).context("no host to cut")?;
        Ok(serde_json::to_value(Cut {
            ended: last.ended,
            ..*first
        })?)
    }

    fn cut(&mut self, name: &str) -> Result<Cut> {
        let found = self
            .machines
            .iter_mut()
            .find(|machine| machine.host.name() == name);
        if found.as_ref().is_some_and(|machine| machine.power == Power::Off) {
            bail!("{name} is cut already");
        }
        let switch = &self.switch;
        let machine = found.with_context(|| format!("no host {name:?}"))?;
        let (cut, host) = (machine.cut(switch)?, machine.host);
        self.balance(host, Power::Off);
        Ok(cut)
    }

    fn pause(&mut self, name: &str, stop: bool) -> Result<Value> {
        let machine = self.machine(name, if stop { Power::On } else { Power::Paused })?;
        let (count, host, power) = (machine.pause(stop)?, machine.host, machine.power);
        self.balance(host, power);
        Ok(json!(count))
    }

    /// Changes the lab's options, unless they would be invalid then.
    fn change(&mut self, change: impl FnOnce(&mut Options)) -> Result<()> {
        let mut options = self.options().clone();
        change(&mut options);
        options.check()?;
        self.setup.options = options;
        Ok(())
    }

    fn set_api_delay(&mut self, round_trip: Duration) -> Result<Value> {
        ensure!(
            self.relay.is_some(),
            "this lab cannot delay its API server: start it with --api-delay 0"
        );
        self.change(|lab| lab.api_delay = Some(round_trip))?;
        if let Some(relay) = &self.relay {
            relay.set_delay(hub_delay(round_trip))?;
        }
        Ok(Value::Null)
    }

    fn heal(&mut self, name: &str) -> Result<Value> {
        let layout = self.layout.clone();
        let machine = self.machine(name, Power::Off)?;
        let host = machine.host;
        machine.forget(&layout)?;
        machine.runs_kubelet = true;
        self.write_services(host)?;
        // The port of the old network is removed now, as the kernel may remove the old namespace later.
        self.hub.exec(&["ip", "link", "del", name])?;
        let machine = self.boot(host)?;
        self.machines.retain(|machine| machine.host != host);
        let boot_id = machine.boot_id.clone();
        self.machines.push(machine);
        self.machines.sort_by_key(|machine| machine.host);
        self.balance(host, Power::On);
        Ok(json!(boot_id))
    }

    fn reconfigure(&mut self, options: &DetectorOptions) -> Result<Value> {
        if !detector::image(&self.layout).is_file() {
            bail!("this lab has no image of agents and stewards");
        }
        self.setup.options.detector = Some(options.clone());
        detector::apply(&self.setup.programs, &self.layout, Some(options))?;
        Ok(Value::Null)
    }

    fn state(&mut self) -> State {
        let components = self
            .components
            .iter_mut()
            .filter_map(|component| component.check().err());
        let machines = self
            .machines
            .iter_mut()
            .filter_map(|machine| machine.check(&self.layout, &self.switch).err());
        let ended = components
            .chain(machines)
            .map(|error| error.to_string())
            .collect();
        let roles = |host: Host| {
            let control_plane = self
                .control_plane_on(host)
                .into_iter()
                .map(|service| service.name);
            std::iter::once("kubelet".to_owned())
                .chain(control_plane)
                .collect()
        };
        let host = |machine: &Machine| HostState {
            name: machine.host.name(),
            address: self.options().stack.primary(machine.host.address()),
            zone: machine.host.zone(),
            roles: roles(machine.host),
            power: machine.power,
            boot_id: machine.boot_id.clone(),
            booted: machine.booted,
            init: machine.init(),
            network: machine.network(),
        };
        let hosts = self.machines.iter().map(host).collect();
        State {
            supervisor: std::process::id(),
            hosts,
            ended,
            client: self.client.path(),
            programs: self.setup.programs.clone(),
            network: self.options().network,
        }
    }
}

/// Replaces one folder below `root` with a copy of another.
fn copy(root: &Path, from: &str, to: &str) -> Result<()> {
    let (from, to) = (root.join(from), root.join(to));
    if to.exists() {
        std::fs::remove_dir_all(&to)?;
    }
    process::output(
        Command::new("cp").arg("-a").args([from, to]),
        Duration::from_secs(30),
    )
    .map(drop)
}

/// Sends an answer. The client may have ended, so an error is only logged.
fn answer_to(stream: &UnixStream, answer: &Result<Value, String>) {
    if let Err(error) = control::send(stream, answer) {
        eprintln!("an answer could not be sent: {error}");
    }
}
