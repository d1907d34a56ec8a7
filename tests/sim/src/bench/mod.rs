//! The benches of the program `simulate`, with one file for each experiment.

pub mod firewall;
pub mod groups;
pub mod scale;
