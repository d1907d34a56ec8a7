//! `guests test`: runs the checks of this checkout on other kernels.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr as _;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use detector_lab::cache::Cache;
use detector_lab::lab::has_kubernetes;
use detector_lab::progress::Progress;
use serde::Serialize;
use xtask_options::{Arch, DEFAULT_KUBERNETES, GATE_KERNEL, GuestOptions};

use super::count::CheckCount;
use super::programs::{BuiltPrograms, existing};
use super::softirq;
use crate::cluster;
use crate::gate;
use crate::kernel::{Kernel, Line};
use crate::matrix::{self, CheckSelection};
use crate::mesh;
use crate::results::Outcome;
use crate::signal_programs::{FIRED_BY, SignalPrograms};
use crate::table::Table;

/// The options of `guests test`.
#[derive(Debug, Args)]
pub struct TestOptions {
    /// The options that the user gave to xtask.
    #[command(flatten)]
    pub guests: GuestOptions,
    /// The test program `echo` of tests/lab
    #[arg(long, value_name = "PATH")]
    pub echo_tests: PathBuf,
    /// The tests of it that run
    #[arg(long, value_name = "NAME", required = true, num_args = 1..)]
    pub echo_names: Vec<String>,
    /// The test program `mesh` of tests/lab
    #[arg(long, value_name = "PATH")]
    pub mesh_tests: PathBuf,
    /// The folder with the programs for the guests; default: that of this program
    #[arg(long, value_name = "PATH")]
    pub programs: Option<PathBuf>,
    /// The detector to check; default: the one in that folder
    #[arg(long, value_name = "PATH")]
    pub detector: Option<PathBuf>,
}

/// A scene whose guests are nodes with kubeadm.
type NodeScene = fn(&cluster::Programs, &Path, &mut Progress) -> Result<()>;

/// The kernels of one run.
#[derive(Debug, PartialEq, Eq)]
struct KernelSelection {
    lines: Vec<Line>,
    /// The kernels for meshes. Each mesh takes some minutes.
    mesh_lines: Vec<Line>,
}

impl KernelSelection {
    fn of(options: &GuestOptions) -> Result<Self> {
        ensure!(
            options.arch == Arch::Amd64 || options.scenes == ["echo"],
            "guests with arm64 cannot run the scenes {:?}: use --scene echo",
            options.scenes
        );
        let named = options.kernels.iter().map(|name| Line::from_str(name));
        let named: Vec<Line> = named.collect::<Result<_, _>>().map_err(anyhow::Error::msg)?;
        let (lines, mesh_lines) = match (named.is_empty(), options.whole) {
            (false, _) => (named.clone(), named),
            (true, true) => (Line::ALL.to_vec(), Line::ALL.to_vec()),
            (true, false) => (Line::CI.to_vec(), vec![Line::V6_1]),
        };
        Ok(Self { lines, mesh_lines })
    }
}

/// Boots the guests, prints the tables, and writes them to `folder`.
pub(super) fn run(options: &TestOptions, folder: &Path) -> Result<ExitCode> {
    let started = Instant::now();
    let detector = options.detector.as_deref();
    let programs = match &options.programs {
        Some(folder) => BuiltPrograms::in_folder(&std::path::absolute(folder)?, detector)?,
        None => BuiltPrograms::beside_this(detector)?,
    };
    let kernels = KernelSelection::of(&options.guests)?;
    let checks = CheckSelection {
        lines: &kernels.lines,
        scenes: &options.guests.scenes,
        whole: options.guests.whole,
    };
    let guest_programs = guest_programs(options, &programs)?;
    let mut count = CheckCount::default();
    let mut table = Table::default();
    let outcome = check_kernels(&checks, &guest_programs, folder, &mut table, &mut count);
    count.add_error("kernels", outcome);
    let mut reports = Vec::new();
    if checks.includes("mesh") {
        for line in &kernels.mesh_lines {
            let outcome = check_mesh(*line, checks.whole, &programs, folder, &mut reports, &mut count);
            count.add_error(&format!("mesh with {}", line.name()), outcome);
        }
    }
    count.add_error("mesh.json", write_json(&folder.join("mesh.json"), &reports));
    let signals = SignalPrograms::of(&table, &reports);
    println!("\nsignal programs of each kernel:\n{signals}");
    count.add_error(
        "programs.json",
        write_json(&folder.join("programs.json"), &signals),
    );
    if checks.includes("softirq") {
        let outcome = softirq::test(checks.lines, &programs, folder, &mut count);
        count.add_error("softirq", outcome);
    }
    let node_scenes: [(_, _, NodeScene); 3] = [
        ("cluster", options.guests.has_cluster(), cluster::vagrant::run),
        ("systemd", options.guests.has_systemd(), cluster::systemd::run),
        ("sick", options.guests.has_sick_node(), cluster::sick::run),
    ];
    for (name, _, run) in node_scenes.into_iter().filter(|(_, is_chosen, _)| *is_chosen) {
        if has_kubernetes(DEFAULT_KUBERNETES) {
            let programs = lab_programs(&programs)?;
            count.add_check(
                name,
                run(&programs, &folder.join(name), &mut Progress::terminal()),
            );
        } else {
            let reason = "kubeadm needs micromamba, mamba or conda on the PATH";
            println!("skipped: {name}: {reason}");
            count.add(&Outcome::Skipped(reason.to_owned()));
        }
    }
    if options.guests.has_gate() {
        for fault in gate::Fault::ALL {
            count.add_check(&format!("gate: {fault:?}"), check_gate(fault, &programs, folder));
        }
    }
    println!("\n{}", count.result_line(started.elapsed()));
    Ok(if count.failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The programs that the guests need.
fn guest_programs(options: &TestOptions, programs: &BuiltPrograms) -> Result<matrix::GuestPrograms> {
    for (program, test) in FIRED_BY {
        ensure!(
            options.echo_names.iter().any(|name| name == test),
            "the test {test}, which fires {program}, would not run"
        );
    }
    let test_program = |path: &Path| existing(std::path::absolute(path)?);
    Ok(matrix::GuestPrograms {
        arch: options.guests.arch,
        init: programs.init()?,
        echo: test_program(&options.echo_tests)?,
        echo_names: options.echo_names.clone(),
        mesh: test_program(&options.mesh_tests)?,
        detector: programs.detector().to_owned(),
        others: vec![programs.find("echo_host")?, programs.find("lab")?],
        // The test programs contain this path.
        package: Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("lab"),
    })
}

fn check_kernels(
    checks: &CheckSelection<'_>,
    programs: &matrix::GuestPrograms,
    folder: &Path,
    table: &mut Table,
    count: &mut CheckCount,
) -> Result<()> {
    *table = matrix::run(
        checks,
        programs,
        &Cache::open()?,
        folder,
        &mut Progress::terminal(),
    )?;
    println!("\n{table}\n{}", table.reasons());
    let checks = table.columns.iter().flat_map(|column| column.checks.values());
    checks.for_each(|outcome| count.add(outcome));
    write_json(&folder.join("matrix.json"), table)
}

fn check_mesh(
    line: Line,
    whole: bool,
    programs: &BuiltPrograms,
    folder: &Path,
    reports: &mut Vec<mesh::Report>,
    count: &mut CheckCount,
) -> Result<()> {
    let mut progress = Progress::terminal();
    let kernel = Kernel::find(line, &Cache::open()?, &mut progress)?;
    let series = if whole {
        mesh::Series::Whole
    } else {
        mesh::Series::Usual
    };
    let folder = folder.join(format!("mesh-{}", line.name()));
    let report = mesh::run(
        series,
        &kernel,
        &programs.init()?,
        programs.detector(),
        &folder,
        &mut progress,
    )?;
    println!("\n{report}");
    report.rows.iter().for_each(|row| count.add(&row.outcome));
    reports.push(report);
    Ok(())
}

fn check_gate(fault: gate::Fault, programs: &BuiltPrograms, folder: &Path) -> Result<()> {
    let kernel = super::kernel(GATE_KERNEL, &mut Progress::terminal())?;
    let found = gate::run(
        fault,
        &kernel,
        &lab_programs(programs)?,
        &folder.join(format!("gate-{fault:?}")),
    )?;
    println!("{fault:?} on {kernel}: {found}");
    Ok(())
}

pub(super) fn lab_programs(programs: &BuiltPrograms) -> Result<cluster::Programs> {
    Ok(cluster::Programs {
        init: programs.init()?,
        detector: programs.detector().to_owned(),
        lab: programs.find("lab")?,
    })
}

/// Writes a result as JSON, and prints its path.
fn write_json(path: &Path, result: &impl Serialize) -> Result<()> {
    fs::write(path, serde_json::to_vec_pretty(result)?).with_context(|| path.display().to_string())?;
    println!("written: {}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use xtask_options::{Arch, GuestOptions, KERNELS};

    use super::KernelSelection;
    use crate::kernel::Line;

    #[test]
    fn kernels_depend_on_their_names_and_on_whole() -> Result<()> {
        let select = |kernels: &[&str], whole| {
            KernelSelection::of(&GuestOptions {
                kernels: kernels.iter().map(|&name| name.to_owned()).collect(),
                scenes: Vec::new(),
                whole,
                arch: Arch::Amd64,
            })
        };
        let selection = |lines: &[Line], mesh_lines: &[Line]| KernelSelection {
            lines: lines.to_vec(),
            mesh_lines: mesh_lines.to_vec(),
        };
        assert_eq!(select(&[], false)?, selection(&Line::CI, &[Line::V6_1]));
        assert_eq!(select(&[], true)?, selection(&Line::ALL, &Line::ALL));
        let named = [Line::V6_12];
        assert_eq!(select(&["6.12"], false)?, selection(&named, &named));
        assert_eq!(select(&["6.12"], true)?, selection(&named, &named));
        assert_eq!(select(&KERNELS, false)?.lines, Line::ALL);
        Ok(())
    }
}
