//! Options of `bench stateful`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// Lets the node of a real database fail, and checks the data afterwards.
#[derive(Debug, Args)]
pub struct StatefulOptions {
    /// Failures in each part, except control, gate_switch and stock, which have one, and gate_cable
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..))]
    pub kills: u8,
    /// Pulled cables in the part gate_cable
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(1..))]
    pub cables: u8,
    /// Measures only these parts. The file keeps its other parts
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    pub only: Vec<StatefulPart>,
    /// Writes the report to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

/// A part of the bench. Each has a lab of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum StatefulPart {
    /// A node is cut off, and its pod is forced without a proof: there must be a second writer
    Control,
    /// Power cuts, with PostgreSQL on a volume whose driver revokes access
    Storage,
    /// Power cuts, with MariaDB on a volume without attach, and `kubectl detector fence`
    Off,
    /// As storage, but the node is only cut off, and comes back
    Cable,
    /// Power cuts, with MariaDB on a volume without attach, and the gate; also the cost of an open gate
    Gate,
    /// As gate, but the cable is pulled, and comes back at a random time
    GateCable,
    /// As gate, but all links are away for 30 s
    GateSwitch,
    /// As storage, with the kubelet's default settings
    DefaultKubelet,
    /// As storage, without the detector: up to eight minutes
    Stock,
}

impl StatefulPart {
    /// All parts.
    #[must_use]
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Its name on the command line, with which the names of its series start.
    #[must_use]
    pub fn name(self) -> String {
        crate::word_of(&self)
    }
}
