//! PersistentVolumes, and their attachments to Nodes.

use crate::objects::selector::NodeSelector;

/// A PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Namespace and name of its claim. None: it is not bound.
    pub claim: Option<(String, String)>,
    /// The Nodes that can use it.
    pub nodes: NodeSelector,
    /// Where its data is.
    pub source: VolumeSource,
    /// Whether each of its access modes allows only one node.
    pub is_for_one_node: bool,
    /// Whether pods get it as a raw block device.
    pub is_block: bool,
}

impl Volume {
    /// Name of its CSI driver.
    #[must_use]
    pub fn driver(&self) -> Option<&str> {
        match &self.source {
            VolumeSource::Csi(driver) => Some(driver),
            VolumeSource::Local | VolumeSource::HostPath | VolumeSource::Other => None,
        }
    }
}

/// Where the data of a PersistentVolume is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum VolumeSource {
    /// The CSI driver with this name knows it.
    Csi(String),
    /// On a disk of one host.
    Local,
    /// In a folder of whichever host mounts it.
    HostPath,
    /// In the network, without a CSI driver.
    #[default]
    Other,
}

/// A VolumeAttachment of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// Name of its PersistentVolume.
    pub volume: String,
    /// Whether its detach is under way.
    pub is_ending: bool,
}
