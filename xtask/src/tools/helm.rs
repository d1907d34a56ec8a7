//! Helm, which installs the chart `deploy/chart` in labs. `tests/helm/go.mod` has its version.

use std::time::Duration;

use crate::tools::go_program::GoProgram;

/// The program.
pub(crate) fn program() -> GoProgram {
    GoProgram {
        name: "helm",
        step: "helm, built once",
        expected: Duration::from_mins(3),
        source: "tests/helm",
        files: &["go.mod", "go.sum"],
        package: "helm.sh/helm/v4/cmd/helm",
        linker_flags: "-s -w".to_owned(),
    }
}
