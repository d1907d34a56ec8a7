//! `lab demo`: one death, from beginning to end, with its times.

mod cluster;
mod first;
mod mesh;
mod screen;
mod steps;
mod stock;
mod svg;

use std::process::ExitCode;

use anyhow::Result;
use xtask_options::DemoOptions;

use crate::options::required_detector;

/// Starts a lab, cuts the power of a node, and shows the time of each step.
pub fn run(options: &DemoOptions) -> Result<ExitCode> {
    let detector = required_detector(options.detector.as_deref())?;
    if options.needs_cluster() {
        cluster::run(options, detector)
    } else if options.first {
        first::run(options, detector)
    } else {
        mesh::run(options, detector)
    }
}
