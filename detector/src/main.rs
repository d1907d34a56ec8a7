//! The binary `detector`. It parses the command line and runs one subcommand.

mod daemon;

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use detector::cli::{Action, DiagnoseConfig, PlanConfig, action, command, environment};
use detector::host::mounts::{MAX_TABLE, Mounts};
use detector::host::saved_log::{self, Diagnosis};
use detector::kube::agent::AgentApi;
use detector::kube::client::Servers;
use detector::{datapath, disk, doctor, gate, refusals, status};
use detector_client::cluster::{self, give_back, plan};
use detector_core::roster;
use detector_options::usage;
use detector_support::runtime::small_runtime;
use detector_support::{saved_file, text};

fn main() -> ExitCode {
    let matches = match usage::parse(command(), &cluster::arguments(std::env::args_os().collect())) {
        Ok(matches) => matches,
        Err(code) => return code,
    };
    let action = match action(&matches, environment) {
        Ok(action) => action,
        Err(invalid) => {
            daemon::print_error(&text::failure(&invalid));
            return ExitCode::from(2);
        }
    };
    match run(action) {
        Ok(code) => code,
        Err(error) => {
            daemon::print_error(&text::failure(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

fn run(action: Action) -> anyhow::Result<ExitCode> {
    match action {
        Action::Doctor { config, json } => return run_doctor(&config, json),
        Action::Agent(config) => daemon::agent::run(config),
        Action::Steward(config) => daemon::steward::run(config),
        Action::ProbeMesh(config) => daemon::probe_mesh::run(&config),
        Action::Status { socket, json } => {
            let answer = small_runtime()?.block_on(status::ask(&socket, status::StatusRequest::Status));
            let answer = answer.map_err(|error| {
                anyhow::anyhow!(
                    "{}: {error} (in a steward's pod, use --socket /run/node-failure-detector/steward.sock)",
                    socket.display()
                )
            })?;
            daemon::print_line(&if json {
                text::json(&answer)
            } else {
                daemon::status_table::render(&answer)?
            })
        }
        Action::CheckConfig(summary, warnings) => {
            for warning in warnings {
                daemon::print_error(&format!("warning: {warning}"));
            }
            daemon::print_line(&summary)
        }
        Action::Diagnose(config) => diagnose(config),
        Action::Keygen { state_dir, node_name } => {
            let state =
                disk::StateDir::open(&state_dir).context("cannot use the directory of --state-dir")?;
            let public = state.keygen(&node_name, detector::clock::random_key()?)?;
            daemon::print_line(&roster::file::entry(&node_name, &public))
        }
        Action::MountBpffs => {
            let was_missing = datapath::ensure_bpffs_on_host().context(
                "cannot mount the BPF file system on the host (this needs a privileged container with hostPID)",
            )?;
            daemon::print_line(if was_missing {
                "mounted the BPF file system on the host"
            } else {
                "the BPF file system is already mounted"
            })
        }
        Action::Cleanup {
            bpffs,
            socket,
            state_dir,
            stays,
        } => {
            daemon::agent::stop_running_agent(&socket)?;
            let removed = datapath::cleanup(&datapath::find_bpffs(&bpffs))
                .map_err(|error| anyhow::anyhow!(error.reason()))?;
            let softirqs = detector::softirq::fix::cleanup(&socket);
            let restored = if softirqs == Ok(true) {
                ", and restored what --softirq had changed"
            } else {
                ""
            };
            daemon::print_line(&format!("removed {removed}{restored}"))?;
            if refusals::cleanup().context("the table of the packet filter (nf_tables)")? {
                daemon::print_line("removed the refusals of connections to dead pods")?;
            }
            softirqs.map_err(|why| anyhow::anyhow!("cannot undo --softirq: {why}"))?;
            if let Some(path) = state_dir {
                if disk::StateDir::remove(&path)? {
                    daemon::print_line(&format!("removed {}", path.display()))?;
                }
                status::remove_socket(&socket).with_context(|| socket.display().to_string())?;
            }
            if stays {
                small_runtime()?.block_on(daemon::end_signal())?;
            }
            Ok(())
        }
        Action::OpenGate {
            bpffs,
            node_name,
            kubeconfig,
            force,
        } => {
            let api = async {
                Ok(AgentApi::new(
                    Servers::connect(kubeconfig.as_deref()).await?,
                    node_name?,
                ))
            };
            let opened = small_runtime()?.block_on(gate::open(&datapath::find_bpffs(&bpffs), api, force))?;
            daemon::print_line(&opened.to_string())
        }
        Action::GiveBack { kubeconfig } => {
            let lines = small_runtime()?.block_on(async {
                let servers = Servers::connect(kubeconfig.as_deref()).await?;
                give_back::run(&*servers).await
            })?;
            daemon::print_line(&give_back::text(&lines))
        }
        Action::Plan(config) => print_plan(&config),
        Action::Cluster(matches) => return small_runtime()?.block_on(cluster::run(&matches)),
        Action::Version => daemon::print_line(concat!("detector ", env!("CARGO_PKG_VERSION"))),
    }?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `detector diagnose`.
fn diagnose(config: DiagnoseConfig) -> anyhow::Result<()> {
    let name = if config.log == Path::new(saved_file::STANDARD_INPUT) {
        anyhow::ensure!(
            !io::stdin().is_terminal(),
            "give --log FILE, or pipe a log into this command"
        );
        "standard input".to_owned()
    } else {
        let name = config.log.display().to_string();
        let size = config.log.metadata().map_or(0, |file| file.len());
        saved_log::check_size(size).with_context(|| name.clone())?;
        name
    };
    let mounts = config.mounts.map(|path| {
        let table = saved_file::read(&path, MAX_TABLE).map_err(|error| error.to_string());
        let mounts = table.and_then(|table| {
            let mounts = Mounts::parse(&table)?;
            if !table.ends_with(['\n', '\r']) {
                let name = path.display();
                daemon::print_error(&format!(
                    "{name}: the last line has no end, so the table may have been cut off"
                ));
            }
            Ok(mounts)
        });
        mounts.map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))
    });
    let mut diagnosis = Diagnosis::new(config.user_rules, config.rules, mounts.transpose()?);
    let mut output = io::stdout().lock();
    let print = |problem| writeln!(output, "{}", text::json(&serde_json::to_string(&problem)?));
    match saved_file::open(&config.log).and_then(|log| diagnosis.read(log, print)) {
        // The reader of the output needs no more of it, as `head` does after some lines.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
        read => read.with_context(|| name.clone())?,
    }
    daemon::print_error(&diagnosis.summary().map_err(anyhow::Error::msg).context(name)?);
    Ok(())
}

/// Runs `detector plan`.
fn print_plan(config: &PlanConfig) -> anyhow::Result<()> {
    let (output, errors) = if config.files.is_empty() {
        small_runtime()?.block_on(async {
            let servers = Servers::connect(config.kubeconfig.as_deref()).await?;
            plan::texts_from_cluster(config, &*servers).await
        })?
    } else {
        plan::texts_from_files(config)?
    };
    if !output.is_empty() {
        daemon::print_line(&output)?;
    }
    if !errors.is_empty() {
        daemon::print_error(&errors);
    }
    Ok(())
}

/// Runs `detector doctor`. The exit code is the worst level that it found.
fn run_doctor(config: &doctor::Config, json: bool) -> anyhow::Result<ExitCode> {
    let facts = small_runtime()?.block_on(doctor::read(config));
    let findings = doctor::diagnose(config, &facts);
    daemon::print_line(&if json {
        text::json(&serde_json::to_string_pretty(&findings)?)
    } else {
        doctor::render(&findings)
    })?;
    Ok(ExitCode::from(doctor::worst(&findings) as u8))
}
