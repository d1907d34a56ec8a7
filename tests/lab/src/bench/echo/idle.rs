//! Measures what the programs that reject connections cost a packet while no host is dead, beside an empty program.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use detector::datapath::{Error, RejectPrograms};
use detector_bench::median;

use crate::bpf::{Hook, pin_returning};
use crate::mounts::{BPFFS, in_own_mounts};

/// The programs, as they are named in the series.
const PROGRAMS: [&str; 3] = [EMPTY, "reject", "heard"];
const EMPTY: &str = "empty";

/// `TC_ACT_UNSPEC`.
const GO_ON: i32 = -1;

/// Runs in a row, and the number of rows.
const ROW: u32 = 10_000;
const ROWS: u32 = 50;

/// The time of each program in each round, in ns. There is none on a kernel without tcx.
pub(super) fn measure(rounds: usize) -> Result<Vec<(&'static str, f64)>> {
    let mut programs = match RejectPrograms::load() {
        Err(Error::NoTcx) => return Ok(Vec::new()),
        loaded => loaded?,
    };
    let empty = in_own_mounts(|| {
        let pin = Path::new(BPFFS).join(EMPTY);
        pin_returning(Hook::Tc, EMPTY, GO_ON, &pin)?;
        Ok(SchedClassifier::from_pin(&pin)?)
    })?;
    let time = |name| {
        let program = if name == EMPTY {
            &empty
        } else {
            &*programs.program(name)?
        };
        Ok((name, in_a_row(program)?))
    };
    std::iter::repeat_n(PROGRAMS, rounds)
        .flatten()
        .map(time)
        .collect()
}

fn in_a_row(program: &SchedClassifier) -> Result<f64> {
    // The programs do not read the packet.
    let frame = [[0; 12].as_slice(), &[8, 0, 0x45], &[0; 49]].concat();
    let row = |_| {
        let ran = program.test_run(TestRunOptions {
            data_in: Some(&frame),
            repeat: ROW,
            ..TestRunOptions::new()
        })?;
        ensure!(
            ran.return_value.cast_signed() == GO_ON,
            "a program took the packet"
        );
        Ok(ran.duration.as_nanos() as f64)
    };
    median((0..ROWS).map(row).collect::<Result<_>>()?).context("no rows")
}
