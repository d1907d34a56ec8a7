//! `tests/control-plane`: one program with all Kubernetes components and etcd.

use std::time::Duration;

use crate::tools::go_program::GoProgram;

/// The version that the API server reports. A test compares it with `go.mod`.
const KUBERNETES: &str = "v1.36.3";

/// The program.
pub(crate) fn program() -> GoProgram {
    GoProgram {
        name: "control-plane",
        step: "Kubernetes control plane, built once",
        // On two cores: 6 to 15 minutes.
        expected: Duration::from_mins(15),
        source: "tests/control-plane",
        files: &["main.go", "policies.go", "go.mod", "go.sum"],
        package: ".",
        linker_flags: linker_flags(),
    }
}

/// Only etcd, for released programs of Kubernetes: conda-forge and Debian have only etcd 3.4. It is built from the
/// same `go.mod`, so both programs share Go's caches.
pub(crate) fn etcd() -> GoProgram {
    GoProgram {
        name: "etcd",
        step: "etcd, built once",
        expected: Duration::from_mins(2),
        source: "tests/control-plane",
        files: &["go.mod", "go.sum"],
        package: "go.etcd.io/etcd/server/v3",
        linker_flags: "-s -w".to_owned(),
    }
}

/// Sets the version of the components. Without it they report v0.0.0, and refuse each other's feature gates.
fn linker_flags() -> String {
    let mut flags = "-s -w".to_owned();
    let mut parts = KUBERNETES.trim_start_matches('v').split('.');
    let (major, minor) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let values = [
        ("gitVersion", KUBERNETES),
        ("gitMajor", major),
        ("gitMinor", minor),
        ("gitTreeState", "clean"),
    ];
    for package in ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"] {
        for (name, value) in values {
            flags.push_str(&format!(" -X {package}.{name}={value}"));
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{KUBERNETES, linker_flags};

    #[test]
    fn reported_version_equals_version_in_go_mod() {
        let modules = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/control-plane/go.mod");
        let text = fs::read_to_string(modules).unwrap();
        assert!(text.contains(&format!("k8s.io/kubernetes {KUBERNETES}\n")));
        assert!(linker_flags().contains("-X k8s.io/component-base/version.gitMinor=36"));
    }
}
