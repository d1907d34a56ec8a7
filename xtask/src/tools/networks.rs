//! The programs of the pod networks that labs can run: `tests/flannel` and `tests/bypass`. Labs find them in `target`.

use std::time::Duration;

use anyhow::Result;
use xtask_options::Network;

use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::ebpf;
use crate::tools::go_program::GoProgram;

/// Builds the program of a network, unless it is built.
pub(crate) fn install(workspace: &Workspace, steps: &Steps, network: Network) -> Result<()> {
    match network {
        Network::Routes => Ok(()),
        Network::Flannel => GoProgram {
            name: "flannel",
            step: "flannel, built once",
            expected: Duration::from_secs(110),
            source: "tests/flannel",
            files: &["main.go", "go.mod", "go.sum"],
            package: ".",
            linker_flags: "-s -w".to_owned(),
        }
        .build(workspace, steps),
        Network::Bypass | Network::BypassAtConnect | Network::BypassPerPacket => {
            ebpf::build_double(workspace, steps)
        }
    }
}
