//! Measures the cost of a packet in the kernel. `BPF_PROG_TEST_RUN` runs the programs that an agent left,
//! with the maps that it left.
//!
//! In a row of runs, the kernel gives a program the same packet again, as the last run left it. A probe has
//! then become an echo to another member, and an echo is a repeated one. So each probe and each echo is a new
//! packet with a call of its own. The cost of the call itself is subtracted. A forged packet shows this cost,
//! as the program does not change it: it is the time in a call of its own minus the time in a row.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use aya::maps::{Array, HashMap, Map, MapData};
use aya::programs::links::{FdLink, PinnedLink};
use aya::programs::{
    ProgramError, ProgramInfo, SchedClassifier, TestRun as _, TestRunOptions, TestRunResult, Xdp,
    loaded_programs,
};
use aya_obj::programs::XdpAttachType;
use detector::clock;
use detector::datapath::pinned_keys;
use detector_bench::median;
use detector_common::state::{Arrival, LAYOUT, LocalNode, PeerState};
use detector_core::identity::MemberId;
use xtask_options::Echo;

use super::packet::{PacketKind, Pair};
use super::subject::{OBSERVER, Subject};
use crate::echo::PORT;

/// Calls for each kind of packet in a round.
const CALLS: u32 = 2_000;
/// Number of echoes in a member's full bucket. The bucket is the rate limit.
const BUCKET: u32 = 200;
/// Runs in a row, and the number of rows.
const ROW: u32 = 1_000;
const ROWS: u32 = 20;

/// Return values for three results: the next program runs, the packet ends here, the packet is sent back. For
/// TC they are `TC_ACT_UNSPEC`, `TC_ACT_SHOT` and `TC_ACT_REDIRECT`; for XDP `XDP_PASS`, `XDP_DROP` and
/// `XDP_TX`.
const TC: [i32; 3] = [-1, 2, 7];
const XDP: [i32; 3] = [2, 1, 3];

type Run = Box<dyn Fn(TestRunOptions<'_>) -> Result<TestRunResult, ProgramError>>;

/// An agent's program in the kernel.
pub(super) struct Program {
    pub(super) echo: Echo,
    run: Run,
    /// Its return values, in the order of [`TC`].
    actions: [i32; 3],
    pair: Pair,
    states: HashMap<MapData, u64, [u64; PeerState::WORDS]>,
}

impl Program {
    /// Ends an agent and opens the program and the maps that it left.
    pub(super) fn of(subject: &Subject) -> Result<Self> {
        let bpffs = subject.end_agent()?;
        let ours = bpffs.join("node-failure-detector");
        let map = |name: &str| MapData::from_pin(ours.join(format!("layout-{LAYOUT}/{name}")));
        let me: Array<_, [u64; LocalNode::WORDS]> = Array::try_from(Map::Array(map("ME")?))?;
        let peer = MemberId::of_node(OBSERVER).0;
        let key = pinned_keys(&bpffs).get(&peer).copied();
        let (run, actions): (Run, _) = if subject.echo == Echo::Xdp {
            let program =
                Xdp::from_program_info(in_link(&ours)?, "echo_xdp".into(), XdpAttachType::Interface)?;
            (Box::new(move |options| program.test_run(options)), XDP)
        } else {
            let program = SchedClassifier::from_pin(ours.join(format!("layout-{LAYOUT}/echo-{PORT}")))?;
            (Box::new(move |options| program.test_run(options)), TC)
        };
        Ok(Self {
            echo: subject.echo,
            run,
            actions,
            pair: Pair {
                me: LocalNode::from_words(me.get(&0, 0)?),
                peer,
                key: key.context("the agent left no key")?,
            },
            states: HashMap::try_from(Map::HashMap(map("STATES")?))?,
        })
    }

    /// Measures the cost of each kind of packet, in ns.
    pub(super) fn measure(&mut self) -> Result<Vec<(PacketKind, f64)>> {
        let call = self.one_by_one(PacketKind::Forged)? - self.in_a_row(PacketKind::Forged)?;
        let costs = PacketKind::ALL.map(|kind| {
            let cost = match kind {
                PacketKind::Echo | PacketKind::Probe => self.one_by_one(kind)? - call,
                _ => self.in_a_row(kind)?,
            };
            Ok((kind, cost))
        });
        costs.into_iter().collect()
    }

    fn one_by_one(&mut self, kind: PacketKind) -> Result<f64> {
        let mut times = Vec::new();
        for count in 1..=CALLS {
            if count % BUCKET == 1 {
                self.forget()?;
            }
            times.push(self.run(kind, count, 1)?);
        }
        self.check(kind, CALLS)?;
        median(times).context("no calls")
    }

    fn in_a_row(&mut self, kind: PacketKind) -> Result<f64> {
        self.forget()?;
        let times = (1..=ROWS).map(|count| self.run(kind, count, ROW));
        let times = times.collect::<Result<_>>()?;
        self.check(kind, ROWS)?;
        median(times).context("no rows")
    }

    /// Returns the time of one run in ns, from `repeat` runs in a row.
    fn run(&self, kind: PacketKind, count: u32, repeat: u32) -> Result<f64> {
        let frame = self.pair.frame(kind, count, clock::now().0);
        let ran = (self.run)(TestRunOptions {
            data_in: Some(&frame),
            repeat,
            ..TestRunOptions::new()
        })?;
        let [next, end, back] = self.actions;
        let due = match kind {
            PacketKind::Probe => back,
            PacketKind::Echo => end,
            _ => next,
        };
        let returned = ran.return_value.cast_signed();
        ensure!(returned == due, "{kind:?}: {returned} instead of {due}");
        Ok(ran.duration.as_nanos() as f64)
    }

    /// Resets the state of the member, as if it had never been heard. Its bucket is full again.
    fn forget(&mut self) -> Result<()> {
        Ok(self.states.insert(self.pair.peer, [0; PeerState::WORDS], 0)?)
    }

    /// Fails if the program took the packets for another kind, as the figures would be wrong.
    fn check(&self, kind: PacketKind, last: u32) -> Result<()> {
        let state = PeerState::from_words(&self.states.get(&self.pair.peer, 0)?);
        let last = u64::from(last);
        let arrival = state.arrivals.get(Arrival::slot(last));
        let left = (
            state.seen_at.get() != 0,
            state.heard_sequence.get() == last,
            arrival.is_some_and(|arrival| Arrival(arrival.get()).is_of(last)),
        );
        let due = match kind {
            PacketKind::Tcp | PacketKind::Udp | PacketKind::NoMember => (false, false, false),
            PacketKind::Forged => (true, false, false),
            PacketKind::Probe => (true, true, false),
            PacketKind::Echo => (true, false, true),
        };
        ensure!(left == due, "{kind:?}: it left {state:?}");
        Ok(())
    }
}

/// Returns the program of the XDP link that is pinned in this folder.
fn in_link(folder: &Path) -> Result<ProgramInfo> {
    let pins = fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let pins: Vec<PathBuf> = pins.collect::<std::io::Result<_>>()?;
    let is_xdp = |pin: &&PathBuf| {
        pin.file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with("xdp-"))
    };
    let pin = pins.iter().find(is_xdp).context("the agent left no XDP link")?;
    let id = FdLink::from(PinnedLink::from_pin(pin)?).info()?.program_id();
    let program = loaded_programs()
        .filter_map(Result::ok)
        .find(|program| program.id() == id);
    program.context("an XDP link without a program")
}
