//! `cargo xtask bench peers`: measures the detector beside other failure detectors. [`tradeoff`] uses the same meshes.
//!
//! ```text
//! plan ─▶ rounds ─▶ cluster ─┬─ ours: agents and stewards
//!           │                └─ network: nodes of a peer ─▶ logs ─▶ journal
//!           └─▶ cell: its series are one part of the report
//! ```
#![expect(clippy::disallowed_methods, reason = "labs use clocks, threads and processes")]

mod cell;
mod cluster;
mod corosync;
mod frr;
mod journal;
mod keepalived;
mod logs;
mod network;
mod ours;
mod peer;
mod plan;
mod rounds;
mod sample;
mod swim;
mod tradeoff;
mod usage;

use std::num::NonZero;
use std::path::Path;
use std::process::ExitCode;
use std::thread;

use anyhow::{Result, bail, ensure};
use clap::{Parser, ValueEnum};
use detector_lab::command;
use detector_lab::options::required_detector;
use serde_json::{Map, Value, json};
use xtask_options::{Bench, BenchOptions, LabOptions, PeerName, PeersOptions, Setting};

use self::cell::CellKey;
use self::ours::Tuning;
use self::peer::MeshSize;
use self::rounds::Rounds;

/// The commands. xtask passes the user's arguments on.
#[derive(Parser)]
#[command(name = "peers")]
enum Cli {
    /// Measures the detector beside other failure detectors
    Bench(BenchOptions),
    /// Runs a host's init, or the sweeper (internal)
    #[command(hide = true)]
    Lab(LabOptions),
}

fn main() -> ExitCode {
    run(&Cli::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run(cli: &Cli) -> Result<ExitCode> {
    match cli {
        Cli::Bench(BenchOptions { bench, detector }) => {
            ensure!(
                rustix::process::geteuid().is_root(),
                "the bench creates namespaces and mounts: run it as root"
            );
            let detector = required_detector(detector.as_deref())?;
            match bench {
                Bench::Peers(options) => compare(options, detector),
                Bench::Tradeoff(options) => tradeoff::run(options, detector),
                _ => bail!("this program runs only `bench peers` and `bench tradeoff`"),
            }
        }
        Cli::Lab(options) => command::run(options),
    }
}

fn compare(options: &PeersOptions, detector: &Path) -> Result<ExitCode> {
    let tuning = Tuning {
        profile: options.profile.clone(),
        is_realtime: options.realtime,
    };
    let config = config(options, &tuning);
    let mut rounds = Rounds::new(detector, tuning, options.seed);
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    for key in plan::too_large(options, processors) {
        let needed = plan::expected_percent(key) / 100.0;
        eprintln!("{key}: left out, as it needs {needed:.1} processors, and this machine has {processors}");
    }
    detector_bench::run("peers", config, options.json.as_deref(), |report| {
        let mut failures = 0;
        for phase in plan::phases(options, processors) {
            let keys = phase.iter().map(|cell| cell.key);
            // Many other measurements may follow.
            if let Err(error) = report.parts_together(keys, |parts| rounds.run_phase(&phase, parts)) {
                eprintln!("error: {error:#}\nThe bench goes on with the next detectors.");
                rounds.abandon();
                failures += 1;
            }
        }
        ensure!(
            failures == 0,
            "{failures} parts failed: run the bench again with the same --json file to continue them"
        );
        Ok(())
    })
}

fn config(options: &PeersOptions, tuning: &Tuning) -> Value {
    let knows = PeerName::value_variants().iter().map(|name| {
        let knows = peer::of_name(*name).map_or(ours::KNOWS, |peer| peer.knows());
        (cell::word(name), knows.into())
    });
    json!({
        "kills": options.kills, "seed": options.seed, "ours_tuned": tuning.to_string(),
        "detect": "from the power cut until half of the nodes know that should; first and last: one of them, and all",
        "knows": Map::from_iter(knows),
        "false": "living nodes that were declared dead, once for each cut",
        "tx_kib_s": "sent by the whole mesh while all nodes live, with IP headers, divided by n; our three stewards are included",
        "cpu_percent": "of one processor, for the whole mesh, divided by n",
        "busy": rounds::LOAD,
    })
}

/// Describes the settings of a cell.
fn settings_of(key: CellKey, tuning: &Tuning) -> String {
    let size = MeshSize {
        nodes: key.row.nodes,
        setting: key.setting,
        multiplier: None,
    };
    let Some(peer) = peer::of_name(key.peer) else {
        return match key.setting {
            Setting::Default => ours::SETTINGS.to_owned(),
            Setting::Tuned => tuning.to_string(),
        };
    };
    let settings = peer.settings(size);
    match key.setting {
        Setting::Default => settings,
        Setting::Tuned => format!("{settings}; nice -20"),
    }
}
