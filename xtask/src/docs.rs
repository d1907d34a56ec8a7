//! `cargo xtask docs`: writes the generated files. Each generator stands in the test that compares its result.

use anyhow::Result;

use crate::command::run;
use crate::workspace::Workspace;
use crate::{kubernetes, test};

/// With this variable, a generator writes its file instead of comparing it.
const WRITE: &str = "DETECTOR_WRITE_DOCS";

/// Package, test program and filter. The options go into the chart before the manifests come from it.
const GENERATORS: [(&str, &str, &str); 4] = [
    ("detector", "detector", "generated_"),
    ("detector", "detector", "metrics::"),
    ("detector", "contract", "generated_"),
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
                .env(WRITE, "1")
                .args(["--quiet", "--nocapture", filter]))?;
        }
    }
    write_figures(workspace)
}

/// Writes only the tables of figures, which need no build of the product.
pub(crate) fn write_figures(workspace: &Workspace) -> Result<()> {
    let generator = [
        "--quiet",
        "--locked",
        "--package=detector-bench",
        "--lib",
        "generated_",
    ];
    run(workspace.cargo("test").args(generator).env(WRITE, "1"))
}
