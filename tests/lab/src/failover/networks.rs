//! Clients in pods call the pods of a node that dies, in a lab with any pod network. The bench repeats this, and the tests check it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_controller::incident::Step;

use super::callers::{Callers, Calls, REQUEST_LIMIT, Task};
use super::gap::Reaction;
use super::round::Round;
use super::timeline::ms;
use crate::lab::Lab;
use crate::network::Network;
use crate::options::{DetectorOptions, Options};
use crate::power::Cut;
use crate::wait::until;

/// The default of `end-connections-after`. Clients that have another pod must not wait for it.
pub const END_AFTER: Duration = Duration::from_secs(10);

/// A lab of three nodes with this network, and stewards in mode `enforce`.
#[must_use]
pub fn options(network: Network, detector: &Path, profile: &str) -> Options {
    Options {
        network,
        detector: Some(DetectorOptions::new(detector, profile, "enforce")),
        ..Options::unique("networks")
    }
}

/// What followed a cut. Times are in ms from the cut.
#[derive(Debug)]
pub struct Death {
    /// The cut.
    pub cut: Cut,
    /// The first verdict about the victim.
    pub verdict: f64,
    /// When a steward ordered the end of open connections, if one did.
    pub end_ordered: Option<f64>,
    /// See [`super::Timeline::false_verdicts`].
    pub false_verdicts: usize,
    /// One entry for each open connection.
    pub calls: Vec<Calls>,
}

/// Opens busy and idle connections to the victim's pods of nginx, and cuts its power after `delay`. Returns when each connection
/// has ended, or its client has given up. The victim stays off.
pub fn cut_under_calls(lab: &Lab, victim: &str, delay: Duration) -> Result<Death> {
    let round = Round::of_nginx(lab, &[victim])?;
    let callers = Callers::start(lab, victim, &[Task::Connect, Task::Idle])?;
    std::thread::sleep(delay);
    let cut = round.cut_power()?;
    until("all clients know of the death", REQUEST_LIMIT * 2, || {
        Ok(callers.have_ended())
    })?;
    let calls = callers.stop()?.0;
    let Reaction { records, timeline } = round.read(cut.started, &[])?;
    let orders = records.iter().filter(|record| {
        let is_order = matches!(
            record.step,
            Step::Connections { ended: 1.., .. } | Step::Connections { ports: Some(_), .. }
        );
        is_order && record.node == victim
    });
    let times = orders.map(|record| ms(cut.started, record));
    Ok(Death {
        cut,
        verdict: timeline.verdict.context("no verdict")?,
        end_ordered: times.filter(|ms| *ms >= 0.0).reduce(f64::min),
        false_verdicts: timeline.false_verdicts,
        calls,
    })
}
