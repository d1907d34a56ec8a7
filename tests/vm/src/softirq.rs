//! Measures kernels that can stall: they delay softirqs while CPUs are busy. A mesh runs on this machine,
//! with guests on its bridge. Busy loops and foreign packets load the guests.
//!
//! ```text
//!  hub (bridge, foreign packets) ─┬ steward-1 … steward-3, node-1 …   in namespaces: this machine's kernel
//!                                 ├ the last one or two nodes         guests (tap): busy loops
//!                                 └ prober                            probes a guest every 10 ms: round trips, gaps
//! ```
//! Before the last step, nothing is lost, paused or cut on purpose. So each `Dead` before it is false.

mod guards;
mod load;
mod member;
mod results;
mod sender;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use detector_core::identity::MemberId;
use detector_core::judge::SubjectStatus;
use detector_core::profile::Profile;
use detector_core::verdict::Verdict;
use detector_lab::lab::Launcher;
use detector_lab::mesh::{Mesh, MeshOptions};
use detector_lab::progress::Progress;
use serde::{Deserialize, Serialize};

pub use self::load::Load;
use self::member::Member;
pub use self::results::{Row, StallResults};
use crate::guest::{CardModel, Device};
use crate::kernel::Kernel;
use crate::rootfs::{Parts, Rootfs};

/// Time limit for the guests to boot and to be heard by all. They are emulated, while other work runs.
const READY: Duration = Duration::from_secs(90);

/// The mode of agents that get no option `--softirq`.
pub const DEFAULT_MODE: &str = "auto";

/// The members that are loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loaded {
    /// One of four members. The other three observe it, and are not loaded.
    Subject,
    /// Two of three members. They are a quorum of the observers of the third.
    Observers,
    /// One of twelve members. Above nine, the observers of a member are not its subjects.
    OneOfTwelve,
    /// One of four members. It also sends all that it can, through a card whose queue stops during a stall.
    Sender,
}

impl Loaded {
    /// Its name in the table.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Subject => "subject",
            Self::Observers => "observers",
            Self::OneOfTwelve => "one of twelve",
            Self::Sender => "sender",
        }
    }

    /// Numbers of members on this machine and of guests.
    const fn members(self) -> (u8, u8) {
        match self {
            Self::Subject | Self::Sender => (3, 1),
            Self::Observers => (1, 2),
            Self::OneOfTwelve => (11, 1),
        }
    }

    const fn card(self) -> CardModel {
        match self {
            Self::Subject | Self::Observers | Self::OneOfTwelve => CardModel::Virtio,
            Self::Sender => CardModel::E1000e,
        }
    }
}

/// A mesh with guests, and its settings.
#[derive(Debug, Clone, Copy)]
pub struct StallTest<'a> {
    /// The kernel of the guests.
    pub kernel: &'a Kernel,
    /// Option `--softirq` of the guests' agents.
    pub mode: &'a str,
    /// Option `--profile` of all agents and stewards.
    pub profile: &'a str,
    /// The programs.
    pub programs: &'a MeshPrograms,
    /// Consoles are kept below this folder.
    pub folder: &'a Path,
}

/// The programs of this checkout that a mesh with guests needs.
#[derive(Debug, Clone)]
pub struct MeshPrograms {
    /// The guests' first process.
    pub init: PathBuf,
    /// The detector.
    pub detector: PathBuf,
    /// The program that starts the hosts of the mesh.
    pub launcher: Launcher,
}

/// A running mesh whose members all hear each other.
struct Rig {
    guests: Vec<Member>,
    mesh: Mesh,
    /// Name of the member whose key is left for a prober.
    prober: String,
}

impl StallTest<'_> {
    /// Whether softirqs wait for ksoftirqd on this kernel. Debian has not backported the change of 6.5.
    #[must_use]
    pub fn defers(&self) -> bool {
        !self.kernel.version().since(6, 5)
    }

    /// The profile's window in ms.
    fn window_ms(&self) -> Result<u64> {
        let profile = Profile::parse(self.profile).map_err(anyhow::Error::msg)?;
        Ok(u64::try_from(profile.window.as_millis())?)
    }

    fn start(&self, loaded: Loaded, devices: &[Device], progress: &mut Progress) -> Result<Rig> {
        let MeshPrograms {
            init,
            detector,
            launcher,
        } = self.programs.clone();
        let rootfs = Rootfs::gather(&Parts {
            init,
            programs: vec![detector.clone()],
            tools: &["busybox", "chrt"],
            folders: Vec::new(),
        })?;
        let (here, guests) = loaded.members();
        let name = |number: u8| format!("node-{number}");
        let last = here + guests;
        let options = MeshOptions {
            nodes: last + 1,
            profile: self.profile.to_owned(),
            external: (here + 1..=last + 1).map(name).collect(),
            ..MeshOptions::new("softirq", detector, launcher)
        };
        let mut mesh = Mesh::up(&options, progress)?;
        let boot = |number| Member::boot(self, &rootfs, &mesh, &name(number), loaded.card(), devices);
        let mut guests: Vec<Member> = (here + 1..=last).map(boot).collect::<Result<_>>()?;
        for guest in &mut guests {
            guest.await_boot()?;
            guest.start_agent()?;
        }
        for number in 1..=last {
            mesh.await_each(&name(number), READY, |status| {
                status.verdict == Verdict::Alive && status.heard_by + 1 >= status.observers
            })?;
        }
        Ok(Rig {
            guests,
            mesh,
            prober: name(last + 1),
        })
    }
}

impl Rig {
    /// The guest that is measured.
    fn subject(&mut self) -> Result<&mut Member> {
        self.guests.first_mut().context("no guest")
    }

    /// The status of that guest at the first steward.
    fn judged(&self) -> Result<SubjectStatus> {
        let name = self.guests.first().context("no guest")?.name();
        let view = self
            .mesh
            .steward(self.mesh.stewards().next().context("no steward")?)?;
        view.of(MemberId::of_node(name))
            .copied()
            .context("an unknown member")
    }

    fn down(self) -> Result<()> {
        drop(self.guests);
        self.mesh.down()
    }
}
