//! `tests/csi-driver`: mounts the network volumes of labs.

use std::time::Duration;

use crate::tools::go_program::GoProgram;

/// The program.
pub(crate) fn program() -> GoProgram {
    GoProgram {
        name: "csi-driver",
        step: "CSI driver, built once",
        expected: Duration::from_secs(30),
        source: "tests/csi-driver",
        files: &["main.go", "node.go", "disk.go", "go.mod", "go.sum"],
        package: ".",
        linker_flags: "-s -w".to_owned(),
    }
}
