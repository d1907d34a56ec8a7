//! The fields of claims, volumes and their attachments that the remediation needs.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Meta;
use crate::objects::selector::NodeSelector;
use crate::objects::{Attachment, Volume, VolumeSource};

/// `v1/PersistentVolumeClaim`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ClaimView {
    spec: ClaimSpec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClaimSpec {
    access_modes: Vec<String>,
    volume_name: String,
}

impl ClaimView {
    /// Whether each access mode allows several nodes at once. Kubernetes does not enforce `ReadOnlyMany`, so pods may
    /// write to such a claim.
    #[must_use]
    pub fn shared(&self) -> bool {
        let modes = &self.spec.access_modes;
        !modes.is_empty()
            && modes
                .iter()
                .all(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
    }

    /// Whether it has `ReadWriteMany`, but is not [shared](Self::shared) because of another access mode.
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        !self.shared() && self.spec.access_modes.iter().any(|mode| mode == "ReadWriteMany")
    }

    /// Name of its PersistentVolume. None: it is not bound yet.
    #[must_use]
    pub fn volume(self) -> Option<String> {
        Some(self.spec.volume_name).filter(|name| !name.is_empty())
    }
}

/// `v1/PersistentVolume`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct VolumeView {
    spec: VolumeSpec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VolumeSpec {
    access_modes: Vec<String>,
    volume_mode: Option<String>,
    claim_ref: Option<Meta>,
    node_affinity: VolumeAffinity,
    csi: Option<CsiSource>,
    local: Option<IgnoredAny>,
    host_path: Option<IgnoredAny>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct VolumeAffinity {
    required: NodeSelector,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct CsiSource {
    driver: String,
}

impl VolumeView {
    /// The volume for the remediation.
    #[must_use]
    pub fn volume(self) -> Volume {
        let spec = self.spec;
        let is_for_one_node = |mode: &String| mode == "ReadWriteOnce" || mode == "ReadWriteOncePod";
        Volume {
            claim: spec.claim_ref.map(|claim| (claim.namespace, claim.name)),
            nodes: spec.node_affinity.required,
            source: match (spec.csi, spec.local, spec.host_path) {
                (Some(csi), ..) => VolumeSource::Csi(csi.driver),
                (None, Some(_), _) => VolumeSource::Local,
                (None, None, Some(_)) => VolumeSource::HostPath,
                (None, None, None) => VolumeSource::Other,
            },
            is_for_one_node: !spec.access_modes.is_empty() && spec.access_modes.iter().all(is_for_one_node),
            is_block: spec.volume_mode.as_deref() == Some("Block"),
        }
    }
}

/// `storage.k8s.io/v1/VolumeAttachment`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct AttachmentView {
    metadata: Meta,
    spec: AttachmentSpec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AttachmentSpec {
    node_name: String,
    source: AttachmentSource,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AttachmentSource {
    persistent_volume_name: String,
}

impl AttachmentView {
    /// The attachment, if it is one of this node.
    #[must_use]
    pub fn on(self, node: &str) -> Option<Attachment> {
        (self.spec.node_name == node).then(|| Attachment {
            volume: self.spec.source.persistent_volume_name,
            is_ending: self.metadata.deletion_timestamp.is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::read;
    use serde_json::json;

    #[test]
    fn volume_is_for_one_node_only_if_each_mode_says_so() {
        let volume = |spec| read::<VolumeView>(&json!({"spec": spec})).volume();
        let disk =
            volume(json!({"accessModes": ["ReadWriteOnce", "ReadWriteOncePod"], "csi": {"driver": "d"}}));
        assert_eq!((disk.driver(), disk.is_for_one_node), (Some("d"), true));
        for modes in [
            json!([]),
            json!(["ReadWriteOnce", "ReadOnlyMany"]),
            json!(["ReadWriteMany"]),
        ] {
            assert!(!volume(json!({"accessModes": modes})).is_for_one_node, "{modes}");
        }
        let is_block = ["Block", "Filesystem"].map(|mode| volume(json!({"volumeMode": mode})).is_block);
        assert_eq!(is_block, [true, false]);
        let sources =
            ["local", "hostPath", "nfs"].map(|source| volume(json!({source: {"path": "/data"}})).source);
        assert_eq!(
            sources,
            [VolumeSource::Local, VolumeSource::HostPath, VolumeSource::Other]
        );
    }

    #[test]
    fn attachment_belongs_to_one_node() {
        let object = json!({
            "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"nodeName": "n1", "source": {"persistentVolumeName": "pv"}},
        });
        let on = |node| {
            read::<AttachmentView>(&object)
                .on(node)
                .map(|found| (found.volume, found.is_ending))
        };
        assert_eq!((on("n1"), on("n2")), (Some(("pv".into(), true)), None));
    }
}
