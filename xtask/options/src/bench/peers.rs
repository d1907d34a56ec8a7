//! Options of `bench peers`.

use std::fmt::{self, Display, Formatter};
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, ValueEnum};

use crate::absolute_path;

/// Sizes of a mesh.
const NODES: std::ops::RangeInclusive<u8> = 3..=60;

/// Compares the detector with other failure detectors: the same power cuts, in one run.
#[derive(Debug, Args)]
pub struct PeersOptions {
    /// Failure detectors, with commas between them; default: all
    #[arg(long = "peer", value_name = "NAMES", value_delimiter = ',')]
    pub peers: Vec<PeerName>,
    /// The defaults of each detector, or values for about the traffic of ours
    #[arg(
        long = "setting",
        value_name = "SETTINGS",
        value_delimiter = ',',
        default_value = "default,tuned"
    )]
    pub settings: Vec<Setting>,
    /// Profile or window of our detector in the setting tuned
    #[arg(long, default_value = "20ms")]
    pub profile: String,
    /// Gives our detector real-time priority in the setting tuned, as an installation does; default: nice −20 like the others
    #[arg(long)]
    pub realtime: bool,
    /// Loads and numbers of nodes: idle or busy, a slash, and 3 to 60
    #[arg(
        long = "row",
        value_name = "ROWS",
        value_delimiter = ',',
        default_value = "idle/9,idle/50,busy/9"
    )]
    pub rows: Vec<PeersRow>,
    /// Power cuts for each detector, setting and row; default: 30 in idle/9, and 10 in the others
    #[arg(long)]
    pub kills: Option<usize>,
    /// Seed for the victims and the moments of the power cuts
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Writes the figures to this file. If it exists, the bench keeps its finished rows
    #[arg(long, value_name = "FILE", value_parser = absolute_path)]
    pub json: Option<PathBuf>,
}

/// A failure detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum PeerName {
    /// Ours.
    NodeFailureDetector,
    /// hashicorp/memberlist.
    Memberlist,
    /// serf, which uses memberlist.
    Serf,
    /// The crate foca.
    Foca,
    /// VRRP of keepalived, which watches only the master.
    KeepalivedVrrp,
    /// BFD of keepalived, which watches pairs of nodes.
    KeepalivedBfd,
    /// BFD of FRR, which watches pairs of nodes.
    FrrBfd,
    /// corosync.
    Corosync,
}

/// The settings of a detector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Setting {
    /// Its defaults.
    Default,
    /// Nice −20, and about as many bytes a second as our detector. Ours gets a shorter window, and sends no more.
    Tuned,
}

/// Load and size of a mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeersRow {
    /// Whether busy loops and foreign packets load the machine.
    pub is_busy: bool,
    /// Number of nodes.
    pub nodes: u8,
}

impl PeersRow {
    /// The name of its load.
    #[must_use]
    pub fn load(self) -> &'static str {
        if self.is_busy { "busy" } else { "idle" }
    }
}

impl FromStr for PeersRow {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/').map(|(load, nodes)| (load, nodes.parse()));
        let is_busy = match parts {
            Some(("idle", _)) => false,
            Some(("busy", _)) => true,
            _ => return Err("idle/N or busy/N is allowed, for example idle/9".to_owned()),
        };
        match parts {
            Some((_, Ok(nodes))) if NODES.contains(&nodes) => Ok(Self { is_busy, nodes }),
            _ => Err(format!("{} to {} nodes are allowed", NODES.start(), NODES.end())),
        }
    }
}

impl Display for PeersRow {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.load(), self.nodes)
    }
}

#[cfg(test)]
mod tests {
    use super::PeersRow;

    #[test]
    fn row_names_load_and_size() {
        for text in ["idle/9", "busy/60"] {
            let row = text.parse::<PeersRow>().map(|row| row.to_string());
            assert_eq!(row, Ok(text.to_owned()));
        }
        for (text, allowed) in [
            ("idle", "idle/N"),
            ("slow/9", "idle/N"),
            ("idle/2", "3 to 60"),
            ("idle/x", "3 to 60"),
        ] {
            let error = text.parse::<PeersRow>().err().unwrap_or_default();
            assert!(error.contains(allowed), "{text}: {error}");
        }
    }
}
