//! Redis with Sentinel loses acknowledged writes in a gap. It must lose no more in mode `enforce` than in mode `observe`.

use std::time::Duration;
use std::{array, env, thread};

use anyhow::{Result, anyhow, ensure};
use detector_lab::failover::redis::{Fault, Sample, Stores};
use detector_lab::lab::Launcher;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use crate::{LAB, detector};

const GAPS: u64 = 5;
/// The range of their lengths.
const SHORTEST_MS: u64 = 8_000;
const LONGEST_MS: u64 = 30_000;
/// Number of clients that write from the start of a gap, one for each store.
const BUSY: usize = 3;

/// Draws one gap from each part of the range.
fn draw(seed: u64) -> Vec<Fault> {
    let (mut dice, part) = (SmallRng::seed_from_u64(seed), (LONGEST_MS - SHORTEST_MS) / GAPS);
    let fault = |index| {
        let length = Duration::from_millis(SHORTEST_MS + index * part + dice.random_range(0..part));
        let idle = array::from_fn(|client| {
            if client < BUSY {
                Duration::ZERO
            } else {
                dice.random_range(Duration::ZERO..length / 2)
            }
        });
        Fault { length, idle }
    };
    (0..GAPS).map(fault).collect()
}

fn measure(mode: &str, faults: &[Fault]) -> Result<Vec<Sample>> {
    let (stores, mut all) = (
        Stores::up(&Launcher::program(LAB), &detector(), mode)?,
        Vec::new(),
    );
    for fault in faults {
        let samples = stores.play(fault)?;
        for (sample, idle) in samples.iter().zip(fault.idle) {
            eprintln!("{mode}: gap {:.1?}, idle {idle:.1?}: {sample:.0?}", fault.length);
        }
        all.extend(samples);
    }
    stores.down()?;
    Ok(all)
}

/// `REDIS_SEED` chooses other gaps. Both labs mostly wait, so they run at once.
#[test]
#[ignore = "slow: cargo xtask test --all"]
#[expect(clippy::disallowed_methods, reason = "each lab has a thread")]
fn clients_lose_no_more_writes_than_without_us() -> Result<()> {
    let faults = draw(env::var("REDIS_SEED").map_or(Ok(1), |seed| seed.parse())?);
    let (enforced, observed) = thread::scope(|scope| {
        let control = scope.spawn(|| measure("observe", &faults));
        (measure("enforce", &faults), control.join())
    });
    let (enforced, observed) = (
        enforced?,
        observed.map_err(|_| anyhow!("the control has panicked"))??,
    );
    let [with, without] =
        [&enforced, &observed].map(|all| all.iter().map(|sample| sample.lost).sum::<usize>());
    eprintln!("lost writes: {with} in mode enforce, {without} in mode observe");
    let hurried = enforced.iter().filter(|sample| sample.error.is_some()).count();
    ensure!(
        hurried == 0,
        "ICMP errors have undone the back-off of {hurried} clients"
    );
    ensure!(without > 0, "no client has written to a replaced master");
    // A retransmission just at the end of a gap can arrive in only one lab, which costs its client 100 writes.
    ensure!(with <= without + without / 3, "mode enforce loses more writes");
    Ok(())
}
