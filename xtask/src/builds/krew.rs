//! The manifest of the plugin for krew, the plugin manager of kubectl.

use xtask_options::Arch;

/// Name of the manifest. krew needs the name of the plugin.
pub(crate) const FILE: &str = "detector.yaml";

/// An operating system of laptops.
#[derive(Clone, Copy)]
pub(crate) enum System {
    Linux,
    MacOs,
    Windows,
}

impl System {
    /// The name that krew gives it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Linux => "linux",
            Self::MacOs => "darwin",
            Self::Windows => "windows",
        }
    }

    /// The file name of the plugin.
    pub(crate) const fn program(self) -> &'static str {
        match self {
            Self::Linux | Self::MacOs => "kubectl-detector",
            Self::Windows => "kubectl-detector.exe",
        }
    }
}

/// An archive with the plugin for one system and architecture.
pub(crate) struct Archive {
    pub(crate) name: String,
    pub(crate) system: System,
    pub(crate) arch: Arch,
    pub(crate) sha256: String,
}

/// The manifest for these archives, in the release of this version.
pub(crate) fn manifest(repository: &str, version: &str, archives: &[Archive]) -> String {
    let repository = repository.trim_end_matches('/');
    let mut manifest = format!(
        "apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: detector
spec:
  version: v{version}
  homepage: {repository}
  shortDescription: Shows dead nodes and how fast they were found
  description: |
    Shows what node-failure-detector knows about the nodes of a cluster: which
    of them died, how fast it was noticed, and what happened to their pods.
    The cluster needs node-failure-detector.
  platforms:
"
    );
    for Archive {
        name,
        system,
        arch,
        sha256,
    } in archives
    {
        let (os, arch, program) = (system.name(), arch.name(), system.program());
        manifest.push_str(&format!(
            "  - selector: {{matchLabels: {{os: {os}, arch: {arch}}}}}
    uri: {repository}/releases/download/v{version}/{name}
    sha256: {sha256}
    bin: {program}
"
        ));
    }
    manifest
}

#[cfg(test)]
mod tests {
    use super::{Arch, Archive, System, manifest};

    #[test]
    fn each_platform_has_its_archive() {
        let archive = |system, arch: Arch| Archive {
            name: format!("{}.tar.gz", arch.name()),
            system,
            arch,
            sha256: arch.rust().to_owned(),
        };
        let archives = [
            archive(System::Linux, Arch::Amd64),
            archive(System::MacOs, Arch::Arm64),
            archive(System::Windows, Arch::Amd64),
        ];
        let text = manifest("https://forge.example/a/b/", "1.2.3", &archives);
        let (_, platforms) = text.split_once("  platforms:\n").unwrap_or_default();
        assert_eq!(
            platforms.lines().take(4).collect::<Vec<_>>(),
            [
                "  - selector: {matchLabels: {os: linux, arch: amd64}}",
                "    uri: https://forge.example/a/b/releases/download/v1.2.3/amd64.tar.gz",
                "    sha256: x86_64",
                "    bin: kubectl-detector",
            ]
        );
        assert_eq!(platforms.lines().count(), 12);
        assert!(
            platforms.contains("{os: darwin, arch: arm64}")
                && platforms.contains("{os: windows, arch: amd64}")
        );
        assert!(platforms.ends_with("bin: kubectl-detector.exe\n"));
    }
}
