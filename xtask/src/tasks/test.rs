//! `cargo xtask test`: runs the quick tests, or all tests with `--all`. `.ci/run` adds `--lint` and
//! `--required`.

use std::iter::once_with;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::Args;
use xtask_options::{Arch, DEFAULT_KUBERNETES, GuestOptions, Network, OLDEST_KUBERNETES};

use crate::builds::artifacts::{Artifacts, Program};
use crate::builds::build;
use crate::builds::{client, comparison, previous};
use crate::checks::runner::{self, Started, Times};
use crate::checks::tiers::{self, Tier};
use crate::command::tool;
use crate::host::debian;
use crate::host::machine::Level;
use crate::host::stages::{Count, Deadline, Stage, Table};
use crate::host::steps::Steps;
use crate::host::workspace::{Profile, Workspace};
use crate::tasks::{benches, lint};
use crate::tools::setup::{self, Need};
use crate::tools::{csi_driver, ebpf, kubernetes};

/// CI ends a run after 90 minutes. This limit is shorter, so that xtask still prints its table if a test
/// hangs.
const MINUTES: u64 = 85;
/// Limit of a run with `--all` or `--vm`, which can take some hours.
const MINUTES_OF_LONG_RUN: u64 = 480;
/// Build time on two cores, with all dependencies.
const BUILD_TIME: Duration = Duration::from_secs(8 * 60);
const IMAGES_TIME: Duration = Duration::from_secs(10);

/// Guests of every run: the echo on one other kernel.
const QUICK_GUESTS: &[&str] = &["--kernel=6.1", "--scene=echo"];

/// Guests with `--all`. Each run must end within the time limit of one test program.
const ALL_GUESTS: [&[&str]; 8] = [
    &[
        "--kernel=5.10",
        "--kernel=6.1",
        "--kernel=6.12",
        "--kernel=6.18",
        "--kernel=newest",
        "--scene=echo",
    ],
    &["--kernel=5.10", "--kernel=newest", "--scene=key"],
    &[
        "--kernel=6.1",
        "--scene=lockdown",
        "--scene=mesh",
        "--scene=softirq",
    ],
    &["--kernel=6.1", "--scene=cluster"],
    &["--kernel=6.1", "--scene=systemd"],
    &["--kernel=6.1", "--scene=sick"],
    &["--kernel=6.12", "--scene=gate"],
    &["--kernel=6.12", "--scene=echo", ARM64],
];

/// The package of the labs.
const LABS: &str = "detector-lab";

const SIMULATION: &str = "detector-sim";

/// How the names of those required tests begin that need the last release.
const UPGRADE: &str = "upgrade::";

const ARM64: &str = "--arch=arm64";

/// On emulated processors, the unoptimised detector is too slow for these: on arm64, it needs about a minute to start, and the
/// scenes run several agents and stewards.
const NEED_OPTIMISED: [&str; 7] = [
    ARM64,
    "--scene=key",
    "--scene=mesh",
    "--scene=cluster",
    "--scene=systemd",
    "--scene=sick",
    "--scene=gate",
];

#[derive(Args)]
pub(crate) struct Options {
    /// Runs all tests: also slow labs, all kernels, meshes and a cluster of guests, stalls of softirqs, and a round of each bench
    #[arg(long)]
    all: bool,
    /// Also runs the tests that each commit must pass: more scenarios, the upgrade, second writers, and random faults
    #[arg(long, conflicts_with_all = ["all", "no_labs", "vm", "filter"])]
    required: bool,
    /// Runs the checks of `cargo xtask lint` first
    #[arg(long)]
    lint: bool,
    /// Leaves out labs and guests, which need root
    #[arg(long, conflicts_with_all = ["all", "vm"])]
    no_labs: bool,
    /// Runs only the checks in guests with other kernels
    #[arg(long, conflicts_with = "filter")]
    vm: bool,
    /// Runs only lint and tests of tests/comparison, the workspace of `bench peers` and `bench papers`
    #[arg(long, conflicts_with_all = ["all", "required", "lint", "no_labs", "vm", "filter"])]
    comparison: bool,
    #[command(flatten)]
    guests: GuestOptions,
    /// Runs only tests whose names contain this text
    filter: Option<String>,
}

impl Options {
    /// The last tier that runs. A test that is asked for by its name need not be quick.
    const fn tier(&self) -> Tier {
        if self.all {
            Tier::Slow
        } else if self.required || self.no_labs || self.filter.is_some() {
            Tier::Required
        } else {
            Tier::Quick
        }
    }

    /// Whether the run can take longer than CI allows. One scene with a whole node can take an hour.
    const fn is_long(&self) -> bool {
        self.all || self.vm
    }

    /// The requirements of the selected tests.
    pub(crate) fn level(&self) -> Level {
        if self.no_labs || self.comparison {
            Level::Linux
        } else if self.vm {
            Level::Apt
        } else {
            Level::Databases
        }
    }
}

/// Runs the tests that the options select. Gives true if nothing failed.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let mut table = Table::default();
    table.add_build_of_xtask();
    // The checks never run beside labs. Even at idle priority, a compiler can delay a whole cluster by seconds.
    let checks: &[lint::Check] = if options.lint {
        table.run_stage("components", || {
            setup::install_components(&workspace.steps()?).map(|()| String::new())
        });
        &lint::CHECKS
    } else {
        &[]
    };
    let mut tests = Tests::new(workspace, options);
    if options.comparison {
        table.add(tests.run_comparison());
        return Ok(table.print());
    }
    tests.run(checks, table)
}

/// One run of the tests.
struct Tests<'a> {
    workspace: &'a Workspace,
    options: &'a Options,
    deadline: Deadline,
    times: Times,
    /// The detector of the last release, if a test needs it.
    previous: Option<PathBuf>,
    /// The optimised detector, if a lab needs it.
    optimised: Option<PathBuf>,
    /// The client for Windows, if a test needs it.
    windows_client: Option<PathBuf>,
}

impl<'a> Tests<'a> {
    fn new(workspace: &'a Workspace, options: &'a Options) -> Self {
        let minutes = if options.is_long() {
            MINUTES_OF_LONG_RUN
        } else {
            MINUTES
        };
        Self {
            workspace,
            options,
            deadline: Deadline::in_minutes(minutes),
            times: Times::default(),
            previous: None,
            optimised: None,
            windows_client: None,
        }
    }

    /// Runs the checks and the tests. Go compiles its programs meanwhile, and only labs wait for them.
    fn run(mut self, checks: &[lint::Check], mut table: Table) -> Result<bool> {
        let workspace = self.workspace;
        let steps = workspace.steps()?;
        let mut needs = vec![Need::KernelPrograms];
        if !self.options.no_labs {
            needs.extend([
                Need::Mesh,
                Need::Cluster,
                Need::Databases,
                Need::Proxies,
                Need::Guests,
            ]);
        }
        needs.extend((self.options.all && !self.options.vm).then_some(Need::Dockerfile));
        let (guests, all) = (&self.options.guests, self.options.all);
        let needs_kubeadm = all || guests.has_cluster() || guests.has_systemd() || guests.has_sick_node();
        needs.extend(needs_kubeadm.then_some(Need::Kubeadm));
        needs.extend((all || guests.has_cluster()).then_some(Need::Vagrant));
        table.run_stage("packages", || {
            setup::install_packages(&steps, &needs).map(|()| String::new())
        });
        let has_labs = !self.options.no_labs && !self.options.vm;
        let has_clusters = has_labs || ((needs_kubeadm || guests.has_gate()) && !self.options.no_labs);
        let (built, control_plane) = std::thread::scope(|scope| {
            let build_programs = || {
                let note = if all {
                    kubernetes::compile(workspace, &steps)?
                } else {
                    kubernetes::install_default(workspace, &steps)?
                };
                if needs_kubeadm && kubernetes::is_available(workspace, DEFAULT_KUBERNETES) {
                    kubernetes::install(workspace, &steps, DEFAULT_KUBERNETES)?;
                }
                if all {
                    crate::tools::add_ons::install(workspace, &steps)?;
                    crate::tools::add_ons::install_descheduler(workspace, &steps)?;
                    setup::install(workspace, &steps, &Need::ALL_IN_ONE)?;
                    crate::tools::networks::install(workspace, &steps, Network::Flannel)?;
                }
                csi_driver::program().build(workspace, &steps).map(|()| note)
            };
            let builder = has_clusters.then(|| scope.spawn(build_programs));
            for (name, check) in checks {
                table.run_stage(name, || check(workspace, &steps, self.deadline));
            }
            let built = build(workspace, &steps, &mut table);
            if let Some(built) = built.as_ref().filter(|_| !self.options.vm) {
                self.run_without_labs(built, &mut table);
            }
            let control_plane = builder.map(|builder| {
                let panicked = |_| Err(anyhow!("the thread of the control plane panicked"));
                builder.join().unwrap_or_else(panicked)
            });
            (built, control_plane)
        });
        if let Some(built) = built {
            let has_parts = control_plane.is_some_and(|result| {
                table.run_stage("lab parts", || {
                    result.and_then(|note| build_images(&steps, &built).map(|()| note))
                })
            });
            if has_parts && has_labs {
                self.run_labs(&steps, &built, &mut table);
            }
            if !self.options.no_labs && self.options.filter.is_none() {
                for arguments in self.guests() {
                    table.add(self.run_guests(&arguments, &built));
                }
            }
        }
        let is_everything = self.options.all && !self.options.vm && self.options.filter.is_none();
        if is_everything {
            table.add(self.run_comparison());
            benches::run_rounds(workspace, self.deadline, &mut table);
        }
        if let Some(filter) = &self.options.filter {
            table.require_match(filter);
        }
        println!("\n{}", self.times.render());
        Ok(table.print())
    }

    /// Runs the unit tests, the examples in docs, and the simulation.
    fn run_without_labs(&mut self, built: &Artifacts, table: &mut Table) {
        // The simulation has its own clock, so it can use the time in which unit tests wait. A long one runs by itself,
        // and shows its progress.
        let is_beside = !self.options.all && self.options.filter.is_none();
        let simulation = is_beside.then(|| self.start_simulation(built));
        table.add(self.run_group(Group::Units, built));
        if self.options.tier() > Tier::Quick {
            table.add(self.run_examples());
        }
        let Some(simulation) = simulation else {
            return table.add(self.run_group(Group::Simulation, built));
        };
        let finish = || {
            let (started, mut count) = simulation?;
            count.add(started.finish(&mut self.times)?);
            Ok(count)
        };
        table.add(count_stage("rest of simulation", once_with(finish)));
    }

    /// Builds and installs what only some labs need, and runs the labs.
    fn run_labs(&mut self, steps: &Steps, built: &Artifacts, table: &mut Table) {
        let workspace = self.workspace;
        table.run_stage("oldest Kubernetes", || {
            install_oldest_kubernetes(workspace, steps)
        });
        let cluster = built
            .test(LABS, "cluster")
            .and_then(|program| self.select(program));
        let has_upgrade =
            cluster.is_ok_and(|(tests, _)| tests.iter().any(|(name, _)| name.starts_with(UPGRADE)));
        if self.options.all || has_upgrade {
            table.run_stage("previous version", || {
                self.previous = previous::build(workspace, steps, Profile::Dev)?;
                Ok(String::new())
            });
        }
        if self.options.all {
            table.run_stage("optimised detector", || {
                let detector = build::build_detector(workspace, steps, Profile::Release, Arch::HOST)?;
                self.optimised = Some(detector);
                Ok(String::new())
            });
            table.run_stage("client for Windows", || self.build_windows_client(steps));
            table.run_stage("double of Cilium", || {
                crate::tools::networks::install(workspace, steps, Network::Bypass).map(|()| String::new())
            });
        }
        table.add(self.run_group(Group::Production, built));
        table.add(self.run_group(Group::Labs, built));
    }

    /// Builds the client for Windows, and installs Wine. Without it, its test is skipped.
    fn build_windows_client(&mut self, steps: &Steps) -> Result<String> {
        if !debian::is_supported() || Arch::HOST != Arch::Amd64 {
            return Ok("skipped: needs Debian 12 or 13 on x86-64".to_owned());
        }
        debian::install(steps, &["wine", "wine64"])?;
        self.windows_client = Some(client::build_for_windows(self.workspace, steps, Profile::Dev)?);
        Ok(String::new())
    }

    /// Arguments of each run of the program `guests`.
    fn guests(&self) -> Vec<Vec<String>> {
        let guests = &self.options.guests;
        let is_chosen = guests.whole || !guests.kernels.is_empty() || !guests.scenes.is_empty();
        if is_chosen || (self.options.vm && !self.options.all) {
            let kernels = guests.kernels.iter().map(|kernel| format!("--kernel={kernel}"));
            let scenes = guests.scenes.iter().map(|scene| format!("--scene={scene}"));
            let whole = guests.whole.then(|| "--whole".to_owned());
            let arch = (guests.arch == Arch::Arm64).then(|| ARM64.to_owned());
            return vec![kernels.chain(scenes).chain(whole).chain(arch).collect()];
        }
        let runs: &[&[&str]] = if self.options.all {
            &ALL_GUESTS
        } else {
            &[QUICK_GUESTS]
        };
        let words = |run: &&[&str]| run.iter().map(|&word| word.to_owned()).collect();
        runs.iter().map(words).collect()
    }

    /// Runs checks in guests. Their consoles and tables are written to `target/guests`.
    fn run_guests(&mut self, arguments: &[String], built: &Artifacts) -> Stage {
        let (workspace, is_whole) = (self.workspace, self.options.guests.whole);
        let command = || -> Result<Command> {
            let mut command = tool(built.binary("guests")?);
            command.arg("test").args(arguments);
            let mut echo = tiers::list(built.test(LABS, "echo")?.command())?;
            echo.retain(|(_, tier)| is_whole || *tier < Tier::Slow);
            command
                .arg("--echo-names")
                .args(echo.iter().map(|(name, _)| name));
            let is_arm64 = arguments.iter().any(|word| word == ARM64);
            let arm64 = is_arm64.then(|| build_for_arm64(workspace)).transpose()?;
            let built = arm64.as_ref().unwrap_or(built);
            command
                .arg("--programs")
                .args(built.binary("guest_init")?.parent());
            for (option, name) in [("--echo-tests", "echo"), ("--mesh-tests", "mesh")] {
                command.arg(option).arg(&built.test(LABS, name)?.executable);
            }
            if needs_optimised(arguments) {
                let steps = workspace.steps()?;
                let arch = if is_arm64 { Arch::Arm64 } else { Arch::HOST };
                let detector = build::build_detector(workspace, &steps, Profile::Release, arch)?;
                command.arg("--detector").arg(detector);
            }
            command.arg("--folder").arg(workspace.target.join("guests"));
            Ok(command)
        };
        let run = || self.run_program("guests", &command()?);
        let mut stage = count_stage("guests", once_with(run));
        stage.set_note(&arguments.join(" "));
        stage
    }

    /// Checks the workspace `tests/comparison`, which the product's lint and build leave out.
    fn run_comparison(&mut self) -> Stage {
        let mut tests = comparison::cargo(self.workspace, "test");
        tests.args(["--locked", "--profile=dev", "--no-fail-fast"]);
        let run = || {
            comparison::lint(self.workspace, self.deadline)?;
            self.run_program("comparison", &tests)
        };
        count_stage("comparison", once_with(run))
    }

    fn run_examples(&mut self) -> Stage {
        let mut examples = self.workspace.cargo("test");
        examples
            .args([
                "--quiet",
                "--locked",
                "--workspace",
                "--profile=dev",
                "--doc",
                "--",
            ])
            .args(&self.options.filter);
        count_stage(
            "examples in docs",
            once_with(|| self.run_program("docs", &examples)),
        )
    }

    fn run_group(&mut self, group: Group, built: &Artifacts) -> Stage {
        let programs = built
            .tests
            .iter()
            .filter(|test| Group::of(&test.package, &test.name) == group);
        count_stage(
            group.name(),
            programs.map(|program| self.run_tests(program, built)),
        )
    }

    /// Those tests of a program that the options select. The others of a higher tier count as skipped.
    fn select(&self, program: &Program) -> Result<(Vec<(String, Tier)>, Count)> {
        let options = self.options;
        let mut tests = tiers::list(program.command())?;
        match &options.filter {
            Some(filter) => tests.retain(|(name, _)| name.contains(filter)),
            // The quick tests of the echo run in a guest.
            None if program.name == "echo" && !options.all => tests.retain(|(_, tier)| *tier > Tier::Quick),
            None => {}
        }
        let left_out = tests.extract_if(.., |(_, tier)| *tier > options.tier()).count();
        let count = Count {
            skipped: left_out.try_into()?,
            ..Count::default()
        };
        Ok((tests, count))
    }

    /// The command that runs these tests of a program.
    fn command(&self, program: &Program, tests: &[(String, Tier)], built: &Artifacts) -> Command {
        let mut command = program.command();
        runner::report_times(&mut command);
        command
            .args(["--include-ignored", "--exact"])
            .args(tests.iter().map(|(name, _)| name))
            .args((program.package == LABS).then_some("--test-threads=1"))
            .envs(self.options.all.then_some(("SIM_ALL", "1")))
            .envs(built.binary("detector").ok().map(|path| ("DETECTOR_BIN", path)))
            .envs(self.previous.as_ref().map(|path| ("DETECTOR_PREVIOUS", path)))
            .envs(self.optimised.as_ref().map(|path| ("DETECTOR_OPTIMISED", path)))
            .envs(
                self.windows_client
                    .as_ref()
                    .map(|path| ("DETECTOR_WINDOWS_CLIENT", path)),
            );
        command
    }

    /// Also returns the count of the tests that are left out.
    fn start_simulation(&self, built: &Artifacts) -> Result<(Started, Count)> {
        let program = built.test(SIMULATION, "sim")?;
        let (tests, count) = self.select(program)?;
        let command = self.command(program, &tests, built);
        let started = Started::new(
            program.title(),
            &command,
            &self.workspace.target,
            self.program_limit(),
        )?;
        Ok((started, count))
    }

    fn run_tests(&mut self, program: &Program, built: &Artifacts) -> Result<Count> {
        let (tests, mut count) = self.select(program)?;
        if tests.is_empty() {
            return Ok(count);
        }
        let (name, command) = (program.title(), self.command(program, &tests, built));
        println!("-- {name}");
        let (ran, skipped) = runner::run(
            &name,
            &command,
            &self.workspace.target,
            self.program_limit(),
            &mut self.times,
        )?;
        count.add(ran);
        for (test, tier) in &tests {
            if self.options.required && *tier == Tier::Required && skipped.contains(test) {
                eprintln!(
                    "error: the required test {test} has skipped itself; the lines above say what it needs"
                );
                count.skipped -= 1;
                count.failed += 1;
            }
        }
        Ok(count)
    }

    /// Time limit of the next test program. With their slow tests, the labs of `cluster` take over an hour.
    fn program_limit(&self) -> Duration {
        let minutes = if self.options.is_long() { 150 } else { 45 };
        self.deadline.at_most(Duration::from_mins(minutes))
    }

    fn run_program(&mut self, name: &str, command: &Command) -> Result<Count> {
        runner::run(
            name,
            command,
            &self.workspace.target,
            self.program_limit(),
            &mut self.times,
        )
        .map(|(count, _)| count)
    }
}

/// Runs the programs of one stage, and adds up their tests.
fn count_stage(name: &'static str, runs: impl Iterator<Item = Result<Count>>) -> Stage {
    println!("== {name}");
    let (started, mut stage) = (Instant::now(), Stage::new(name));
    for run in runs {
        match run {
            Ok(count) => stage.add_tests(count),
            Err(error) => stage.add_error(&format!("{error:#}")),
        }
    }
    stage.set_duration(started.elapsed());
    stage
}

/// Whether these arguments need the optimised detector. Without a scene, all of them run.
fn needs_optimised(arguments: &[String]) -> bool {
    let has_scene = arguments.iter().any(|word| word.starts_with("--scene="));
    !has_scene
        || arguments
            .iter()
            .any(|word| NEED_OPTIMISED.contains(&word.as_str()))
}

/// Builds the kernel programs, then all programs and tests.
fn build(workspace: &Workspace, steps: &Steps, table: &mut Table) -> Option<Artifacts> {
    let has_programs = table.run_stage("kernel programs", || {
        ebpf::build(workspace, steps, Arch::HOST).map(|()| String::new())
    });
    let mut built = None;
    if has_programs {
        table.run_stage("build", || {
            let artifacts = build_all(workspace, steps)?;
            let summary = artifacts.summary();
            built = Some(artifacts);
            Ok(summary)
        });
    }
    built
}

/// Builds all programs and tests.
fn build_all(workspace: &Workspace, steps: &Steps) -> Result<Artifacts> {
    steps.run("programs and tests", BUILD_TIME, |log| {
        Artifacts::build(
            workspace
                .cargo("build")
                .args(["--workspace", "--bins", "--tests"]),
            log,
        )
    })
}

/// Builds the tests and their helpers for a guest with arm64, and installs its emulator.
fn build_for_arm64(workspace: &Workspace) -> Result<Artifacts> {
    let steps = workspace.steps()?;
    debian::install(&steps, &["qemu-system-arm"])?;
    let mut cargo = build::prepare(workspace, &steps, Arch::Arm64)?;
    cargo
        .arg(format!("--target={}", Arch::Arm64.triple()))
        .args(["echo_host", "guest_init", "lab"].map(|name| format!("--bin={name}")))
        .args(["--test=echo", "--test=mesh"]);
    steps.run("programs and tests for arm64", BUILD_TIME, |log| {
        Artifacts::build(&mut cargo, log)
    })
}

/// Installs the oldest Kubernetes that we promise. Without an installer, its slow test is skipped.
fn install_oldest_kubernetes(workspace: &Workspace, steps: &Steps) -> Result<String> {
    if !kubernetes::is_available(workspace, OLDEST_KUBERNETES) {
        return Ok("skipped: no micromamba, mamba or conda".to_owned());
    }
    let installed = kubernetes::install(workspace, steps, OLDEST_KUBERNETES);
    // An installer does not help if conda-forge is out of reach. The compiled control plane then checks the policies.
    if installed.is_err() && kubernetes::has_compiled(workspace) {
        return Ok("skipped: the download has failed".to_owned());
    }
    installed?;
    Ok(OLDEST_KUBERNETES.to_owned())
}

/// Builds the container images before the tests. So no test takes longer when the cache is empty.
fn build_images(steps: &Steps, built: &Artifacts) -> Result<()> {
    let mut images = tool(built.binary("lab")?);
    images.args(["lab", "images"]);
    steps.run("container images", IMAGES_TIME, |log| log.run(&mut images))
}

/// A stage of the test run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Group {
    Units,
    Simulation,
    Production,
    Labs,
}

impl Group {
    fn name(self) -> &'static str {
        match self {
            Self::Units => "unit tests",
            Self::Production => "production labs",
            Self::Simulation => "simulation",
            Self::Labs => "labs",
        }
    }

    /// The group of a test program.
    fn of(package: &str, program: &str) -> Self {
        match package {
            LABS if program == "production" => Self::Production,
            LABS => Self::Labs,
            SIMULATION if program == "sim" => Self::Simulation,
            _ => Self::Units,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use xtask_options::{KERNELS, SCENES};

    use super::{ALL_GUESTS, Group, QUICK_GUESTS, needs_optimised};

    #[test]
    fn packages_belong_to_their_groups() {
        let groups = ["detector", "detector-sim", "detector-lab", "xtask"].map(|name| Group::of(name, "sim"));
        assert_eq!(
            groups,
            [Group::Units, Group::Simulation, Group::Labs, Group::Units]
        );
    }

    /// The pairs of kernel and scene in these arguments.
    fn pairs<'a>(runs: impl Iterator<Item = &'a [&'a str]>) -> BTreeSet<(&'a str, &'a str)> {
        let all = runs.flat_map(|run| {
            let of = |prefix: &'static str| run.iter().filter(move |word| word.starts_with(prefix));
            of("--kernel").flat_map(move |kernel| of("--scene").map(move |scene| (*kernel, *scene)))
        });
        all.collect()
    }

    #[test]
    fn all_guests_include_the_quick_ones() {
        assert!(pairs(ALL_GUESTS.into_iter()).is_superset(&pairs([QUICK_GUESTS].into_iter())));
    }

    #[test]
    fn scenes_with_a_whole_mesh_need_the_optimised_detector() {
        let needs =
            |words: &[&str]| needs_optimised(&words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>());
        assert!(needs(&["--kernel=6.1"]));
        assert!(needs(&["--scene=echo", "--scene=key"]));
        assert!(needs(&["--scene=echo", "--arch=arm64"]));
        assert!(!needs(&["--kernel=6.1", "--scene=echo"]));
    }

    #[test]
    fn all_guests_contain_each_kernel_and_scene() {
        let arguments = ALL_GUESTS.concat();
        let kernels = KERNELS.iter().map(|kernel| format!("--kernel={kernel}"));
        let scenes = SCENES.iter().map(|scene| format!("--scene={scene}"));
        for argument in kernels.chain(scenes) {
            assert!(arguments.contains(&argument.as_str()), "{argument}");
        }
    }
}
