//! `cargo xtask docs`: writes the generated files. Each generator stands in the test that compares its result.

use anyhow::Result;

use crate::command::run;
use crate::workspace::Workspace;
use crate::{kubernetes, test};

/// Package, test program and filter. The options go into the chart before the manifests come from it.
const GENERATORS: [(&str, &str, &str); 5] = [
    ("detector", "detector", "generated_"),
    ("detector", "detector", "metrics::"),
    ("detector", "contract", "generated_"),
    ("detector-bench", "detector_bench", "generated_"),
    ("detector-lab", "cluster", "generated_"),
];

pub(crate) fn write(workspace: &Workspace) -> Result<()> {
    let steps = workspace.steps()?;
    // It includes helm.
    kubernetes::install_default(workspace, &steps)?;
    let built = test::build_all(workspace, &steps)?;
    for (package, name, filter) in GENERATORS {
        for program in built
            .tests
            .iter()
            .filter(|test| test.package == package && test.name == name)
        {
            run(program
                .command()
                .env("DETECTOR_WRITE_DOCS", "1")
                .args(["--quiet", "--nocapture", filter]))?;
        }
    }
    Ok(())
}
