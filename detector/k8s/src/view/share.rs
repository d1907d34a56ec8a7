//! The fields of a PersistentVolume that name its file server. Only `plan` needs them.

use serde::Deserialize;

use super::Meta;
use crate::objects::Labels;

/// `v1/PersistentVolume`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ShareView {
    metadata: Meta,
    spec: Spec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    claim_ref: Option<ClaimRef>,
    nfs: Option<Nfs>,
    csi: Csi,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct ClaimRef {
    namespace: String,
    name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Nfs {
    server: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Csi {
    driver: String,
    volume_attributes: Labels,
}

impl ShareView {
    /// `NAMESPACE/NAME` of its claim. None: it is not bound.
    #[must_use]
    pub fn claim(&self) -> Option<String> {
        let ClaimRef { namespace, name } = self.spec.claim_ref.as_ref()?;
        Some(format!("{namespace}/{name}"))
    }

    /// The address or DNS name of its NFS or SMB server.
    #[must_use]
    pub fn server(&self) -> Option<&str> {
        let attribute = |name: &str| self.spec.csi.volume_attributes.get(name);
        let nfs = self
            .spec
            .nfs
            .as_ref()
            .map(|nfs| &nfs.server)
            .or_else(|| attribute("server"));
        nfs.map(String::as_str)
            .or_else(|| attribute("source")?.strip_prefix("//")?.split('/').next())
    }

    /// The name of the Service through which Longhorn serves it, if it is shared.
    #[must_use]
    pub fn longhorn_service(&self) -> Option<&str> {
        (self.spec.csi.driver == "driver.longhorn.io").then_some(&self.metadata.name)
    }
}
