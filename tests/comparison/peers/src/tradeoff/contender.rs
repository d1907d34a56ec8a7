//! The detectors and their five settings. A setting changes only how long a detector bears silence, not its traffic.

use std::path::Path;

use anyhow::{Context, Result};
use detector_lab::lab::Launcher;
use detector_lab::mesh::MeshOptions;
use xtask_options::{PeerName, Setting};

use super::NODES;
use crate::cell::word;
use crate::cluster::Cluster;
use crate::network::PeerMesh;
use crate::ours::{OwnMesh, Tuning};
use crate::peer::{self, MeshSize};

/// A detector.
#[derive(Debug)]
pub(super) struct Contender {
    peer: PeerName,
    /// The value that the settings change: a time, or a multiple of the probe interval.
    pub(super) knob: &'static str,
    unit: &'static str,
    values: [u8; 5],
}

/// All detectors. BFD is keepalived's, because FRR's needs more than a processor for one mesh.
pub(super) const CONTENDERS: [Contender; 4] = [
    Contender {
        peer: PeerName::NodeFailureDetector,
        knob: "window",
        unit: "ms",
        values: [20, 40, 60, 120, 240],
    },
    Contender {
        peer: PeerName::Foca,
        knob: "suspicion",
        unit: "x",
        values: [3, 5, 9, 18, 36],
    },
    Contender {
        peer: PeerName::Memberlist,
        knob: "SuspicionMult",
        unit: "x",
        values: [1, 2, 4, 9, 18],
    },
    Contender {
        peer: PeerName::KeepalivedBfd,
        knob: "multiplier",
        unit: "x",
        values: [2, 3, 4, 6, 9],
    },
];

impl Contender {
    pub(super) fn name(&self) -> String {
        word(&self.peer)
    }

    /// The value of a setting. The first one is 1.
    fn value(&self, setting: u8) -> Option<u8> {
        self.values.get(usize::from(setting.checked_sub(1)?)).copied()
    }

    /// The name of a setting: `20ms` or `4x`.
    pub(super) fn label(&self, setting: u8) -> String {
        format!("{}{}", self.value(setting).unwrap_or_default(), self.unit)
    }

    /// Starts a mesh. All its processes have nice -20, and none has real-time priority.
    pub(super) fn start(&self, setting: u8, detector: &Path) -> Result<Box<dyn Cluster>> {
        let value = self.value(setting).context("no such setting")?;
        let label = format!("tradeoff{}-{setting}", self.peer as u8);
        if let Some(peer) = peer::of_name(self.peer) {
            let size = MeshSize {
                nodes: NODES,
                setting: Setting::Tuned,
                multiplier: Some(value),
            };
            return Ok(Box::new(PeerMesh::start(peer, size, &label)?));
        }
        let mut options = MeshOptions::new(&label, detector.to_owned(), Launcher::this());
        options.nodes = NODES;
        let tuning = Tuning {
            profile: self.label(setting),
            is_realtime: false,
        };
        tuning.apply(&mut options);
        Ok(Box::new(OwnMesh::start(&options)?))
    }
}
