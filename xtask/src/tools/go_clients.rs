//! `tests/clients`: the real clients of `bench failover --connections`.

use std::time::Duration;

use crate::tools::go_program::GoProgram;

/// The program.
pub(crate) fn program() -> GoProgram {
    GoProgram {
        name: "clients",
        step: "grpc-go and client-go, built once",
        expected: Duration::from_secs(150),
        source: "tests/clients",
        files: &[
            "main.go",
            "api.go",
            "journal.go",
            "pools.go",
            "server.go",
            "go.mod",
            "go.sum",
        ],
        package: ".",
        linker_flags: "-s -w".to_owned(),
    }
}
