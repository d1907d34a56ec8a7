//! Go programs that xtask builds or installs: the components of Kubernetes, etcd, helm and the CSI driver.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The program that contains all Kubernetes components.
pub(crate) const CONTROL_PLANE: &str = "control-plane";
/// The folder of the release that labs run if the control plane is not compiled.
pub(crate) const DEFAULT_RELEASE: &str = "kubernetes";
/// Installs the chart.
pub(crate) const HELM: &str = "helm";
/// Mounts network volumes.
pub(crate) const CSI_DRIVER: &str = "csi-driver";

/// The path of a program in the cache. xtask keeps a link to it in the checkout.
pub(crate) fn find(name: &str) -> Result<PathBuf> {
    resolve(&Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target")).join(name))
}

/// Resolves the link, so that a later build changes nothing for a running lab.
fn resolve(link: &Path) -> Result<PathBuf> {
    link.canonicalize()
        .with_context(|| format!("there is no {}: `cargo xtask setup` builds it", link.display()))
}

#[cfg(test)]
mod tests {
    use anyhow::Result;

    use super::resolve;

    #[test]
    fn error_names_cure_when_program_is_missing() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let (program, link) = (folder.path().join("built"), folder.path().join("helm"));
        std::os::unix::fs::symlink(&program, &link)?;
        let error = resolve(&link).map_or_else(|error| error.to_string(), |path| path.display().to_string());
        assert!(error.contains("`cargo xtask setup` builds it"), "{error}");
        std::fs::write(&program, "")?;
        assert_eq!(resolve(&link)?, program.canonicalize()?);
        Ok(())
    }
}
