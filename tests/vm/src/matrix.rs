//! Runs all checks on all kernels.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use anyhow::{Context, Result};
use detector_lab::cache::Cache;
use detector_lab::progress::{Event, Progress};
use xtask_options::Arch;

use crate::kernel::{Kernel, Line};
use crate::results::checks;
use crate::rootfs::{Parts, Rootfs};
use crate::scene::Scene;
use crate::table::{Column, Table};

/// Number of guests that run at once. Each emulated guest uses a whole CPU core.
const AT_ONCE: usize = 2;

/// The tools that tests run, and Debian's packages that contain them.
const TOOLS: [&str; 7] = ["busybox", "dmsetup", "ip", "nft", "sleep", "ss", "tc"];
const TOOL_PACKAGES: [&str; 5] = ["busybox-static", "coreutils", "dmsetup", "iproute2", "nftables"];

/// The programs of this checkout that guests run.
#[derive(Debug)]
pub struct GuestPrograms {
    /// The architecture for which they were built.
    pub arch: Arch,
    /// First process of the guests.
    pub init: PathBuf,
    /// The test program `echo` of tests/lab.
    pub echo: PathBuf,
    /// The tests of it that run.
    pub echo_names: Vec<String>,
    /// The test program `mesh` of tests/lab.
    pub mesh: PathBuf,
    /// The detector that these tests start.
    pub detector: PathBuf,
    /// All other programs that these tests start.
    pub others: Vec<PathBuf>,
    /// Folder of the package that contains these tests.
    pub package: PathBuf,
}

/// The chosen checks and kernels.
#[derive(Debug)]
pub struct CheckSelection<'a> {
    /// The kernels.
    pub lines: &'a [Line],
    /// The chosen scenes, by the beginnings of their names. If this is empty, all scenes run.
    pub scenes: &'a [String],
    /// Whether all checks run, or only those in which kernels can differ.
    pub whole: bool,
}

impl CheckSelection<'_> {
    /// Whether this scene was chosen.
    #[must_use]
    pub fn includes(&self, scene: &str) -> bool {
        self.scenes.is_empty() || self.scenes.iter().any(|name| scene.starts_with(name.as_str()))
    }
}

/// Boots the guests of all chosen scenes for each kernel line, two at a time. Returns the table of results.
/// Consoles are kept below `folder`.
pub fn run(
    selection: &CheckSelection<'_>,
    programs: &GuestPrograms,
    cache: &Cache,
    folder: &Path,
    progress: &mut Progress,
) -> Result<Table> {
    let kernels = selection
        .lines
        .iter()
        .map(|line| Ok((*line, Kernel::find_for(programs.arch, *line, cache, progress)?)))
        .collect::<Result<Vec<_>>>()?;
    let mut all_programs = programs.others.clone();
    all_programs.extend([&programs.detector, &programs.echo, &programs.mesh].map(Clone::clone));
    let parts = Parts {
        init: programs.init.clone(),
        programs: all_programs,
        tools: &TOOLS,
        folders: vec![programs.package.clone()],
    };
    let rootfs = if programs.arch == Arch::HOST {
        Rootfs::gather(&parts)?
    } else {
        Rootfs::gather_foreign(&parts, programs.arch, &TOOL_PACKAGES, cache)?
    };
    let mut scenes = Scene::all(programs, selection.whole);
    scenes.retain(|scene| selection.includes(scene.name));
    let runs = kernels.iter().enumerate().flat_map(|(at, kernel)| {
        let scenes = scenes.iter().filter(|scene| scene.is_for(kernel.0));
        scenes.map(move |scene| (at, kernel, scene))
    });
    let work = Mutex::new(runs.collect::<VecDeque<_>>());
    let columns = Mutex::new(BTreeMap::<usize, Column>::new());
    let progress = Mutex::new(progress);
    std::thread::scope(|scope| -> Result<()> {
        let workers: Vec<_> = (0..AT_ONCE)
            .map(|_| {
                scope.spawn(|| -> Result<()> {
                    loop {
                        let next = locked(&work).pop_front();
                        let Some((at, (line, kernel), scene)) = next else {
                            return Ok(());
                        };
                        let began = Instant::now();
                        let runs = scene
                            .run(kernel, &rootfs, &folder.join(line.name()))
                            .with_context(|| format!("guest with {kernel}, {}", scene.name))?;
                        locked(&progress).report(Event::Ends {
                            stage: format!("guest with {kernel}: {}", scene.name),
                            seconds: began.elapsed().as_secs_f64(),
                        });
                        let mut columns = locked(&columns);
                        let column = columns.entry(at).or_insert_with(|| Column::new(kernel));
                        for run in &runs {
                            column.add(checks(run, &kernel.version()));
                        }
                    }
                })
            })
            .collect();
        workers.into_iter().try_for_each(|worker| {
            worker
                .join()
                .map_err(|_| anyhow::anyhow!("a guest's thread panicked"))?
        })
    })?;
    let columns = columns.into_inner().unwrap_or_else(PoisonError::into_inner);
    Ok(Table {
        columns: columns.into_values().collect(),
    })
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
