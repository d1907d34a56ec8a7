//! `lab lab …`: runs the verbs of a lab. The lab runs on when the command that started it ends.

use std::io::{Read, Write};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use xtask_options::{LabOptions, LabVerb, UpOptions};

use crate::cache::Cache;
use crate::components::{CONTROLLER_MANAGER, ETCD, SCHEDULER};
use crate::database::Engine;
use crate::lab::{Lab, Launcher};
use crate::layout::Layout;
use crate::options::{DetectorOptions, Options};
use crate::progress::Progress;
use crate::{add_on, control, images, init, network, supervisor, sweeper};

/// Runs a verb.
pub fn run(options: &LabOptions) -> Result<ExitCode> {
    let name = &options.lab;
    match &options.verb {
        LabVerb::Up(options) => up(name, options)?,
        LabVerb::Down { all: true } => return down_all(),
        LabVerb::Down { all: false } => down(&Layout::new(name)?)?,
        LabVerb::Status { json } => status(&Lab::attach(name)?, *json)?,
        LabVerb::Cut { host } => {
            let cut = Lab::attach(name)?.cut(host)?;
            let ms = |moment: crate::moment::Moment| moment.ms_since(cut.started);
            eprintln!(
                "{host}: link down after {:.2} ms, no process runs after {:.2} ms",
                ms(cut.link_down),
                ms(cut.ended)
            );
        }
        LabVerb::Heal { host } => {
            let boot_id = Lab::attach(name)?.heal(host)?;
            eprintln!("{host}: up again, boot id {boot_id}");
        }
        LabVerb::Pause { host, resume: false } => {
            eprintln!("{host}: {} processes stopped", Lab::attach(name)?.pause(host)?);
        }
        LabVerb::Pause { host, resume: true } => {
            eprintln!("{host}: {} processes go on", Lab::attach(name)?.resume(host)?);
        }
        LabVerb::KillAgent { host } => match Lab::attach(name)?.kill_agent(host)? {
            0 => bail!("{host} has no agent running"),
            count => eprintln!("{host}: {count} process killed"),
        },
        LabVerb::Leaders { move_to } => leaders(&Lab::attach(name)?, move_to.as_deref())?,
        LabVerb::ApiDelay { ms } => Lab::attach(name)?.set_api_delay(Duration::from_millis(*ms))?,
        LabVerb::Kubectl { arguments } => {
            return run_tool(Lab::attach(name)?.kubectl_command()?.args(arguments));
        }
        LabVerb::Helm { arguments } => return run_tool(Lab::attach(name)?.helm_command()?.args(arguments)),
        LabVerb::Images => {
            let databases = Engine::ALL.map(Engine::image);
            for image in images::USUAL.iter().chain(&databases) {
                image.cached(&Cache::open()?, &mut Progress::terminal())?;
            }
        }
        LabVerb::Supervise { name } => supervisor::run(&Layout::new(name)?, &Launcher::this())?,
        LabVerb::Init { spec } => init::run(spec)?,
        LabVerb::Bypass { spec } => network::bypass::run(spec)?,
        LabVerb::Ballast { process } => crate::ballast::run_pod(process)?,
        LabVerb::Sweep { name, mesh } => {
            // No process writes to this pipe. The read ends when the other end of the pipe is closed.
            std::io::stdin().read_to_end(&mut Vec::new())?;
            let layout = if *mesh {
                Layout::mesh(name)?
            } else {
                Layout::new(name)?
            };
            sweeper::sweep(&layout)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a command to its end, and returns its exit code.
fn run_tool(command: &mut Command) -> Result<ExitCode> {
    let code = command.status()?.code();
    Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1).into())
}

fn up(name: &str, wanted: &UpOptions) -> Result<()> {
    let beside = std::env::current_exe()?.with_file_name("detector");
    let binary = wanted
        .detector
        .clone()
        .or_else(|| beside.exists().then_some(beside));
    let detector = binary
        .filter(|_| !wanted.no_detector)
        .map(|binary| DetectorOptions {
            binary,
            agent_env: Vec::new(),
            steward_env: Vec::new(),
            chart: Some(wanted.set.clone()),
        });
    let options = Options {
        real: wanted.real,
        hollow: wanted.hollow,
        api_servers: wanted.api_servers,
        stacked: wanted.stacked,
        api_delay: wanted.api_delay.map(Duration::from_millis),
        detector,
        network: wanted.network,
        ..Options::new(name)
    };
    let mut progress = Progress::terminal();
    let options = options.prefer_kubernetes(wanted.kubernetes.as_deref(), &mut progress);
    let lab = Lab::up(&options, &Launcher::this(), &mut progress)?;
    for one in &wanted.with {
        progress.stage(&format!("{} runs", one.name()), |_| add_on::install(&lab, *one))?;
    }
    status(&lab, false)?;
    lab.detach()
}

/// Ends a lab, or removes the remains of a lab that has ended.
fn down(layout: &Layout) -> Result<()> {
    if control::is_up(&layout.socket()) {
        return Lab::attach(layout.name())?.down();
    }
    if !layout.root().exists() {
        eprintln!("no lab {:?}", layout.name());
    }
    sweeper::sweep(layout)
}

fn down_all() -> Result<ExitCode> {
    for layout in Layout::all() {
        down(&layout)?;
        eprintln!("{}: gone", layout.name());
    }
    Ok(ExitCode::SUCCESS)
}

fn leaders(lab: &Lab, move_to: Option<&str>) -> Result<()> {
    if let Some(node) = move_to {
        lab.move_leaders_to(node)?;
    }
    let leaders = lab.leaders()?;
    for (component, node) in [
        (ETCD, leaders.etcd),
        (CONTROLLER_MANAGER, leaders.controller_manager),
        (SCHEDULER, leaders.scheduler),
    ] {
        let node = node.as_deref().unwrap_or("none");
        writeln!(std::io::stdout(), "{component:<24} {node}").context("writing to the terminal")?;
    }
    Ok(())
}

fn status(lab: &Lab, json: bool) -> Result<()> {
    let state = lab.state()?;
    let mut text = String::new();
    if json {
        text = serde_json::to_string_pretty(&state)?;
    } else {
        for host in &state.hosts {
            let power = format!("{:?}", host.power).to_lowercase();
            let roles = host.roles.join(", ");
            text.push_str(&format!(
                "{:<10} {:<7} {:<11} {} {roles}\n",
                host.name, power, host.address, host.zone
            ));
        }
        for ended in &state.ended {
            text.push_str(&format!("{ended}\n"));
        }
        text.push_str(&format!(
            "supervisor {}, files and logs in {}",
            state.supervisor,
            lab.layout().root().display()
        ));
    }
    writeln!(std::io::stdout(), "{text}").context("writing to the terminal")
}
