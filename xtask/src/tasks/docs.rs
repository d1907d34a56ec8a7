//! `cargo xtask docs`: writes the generated files. Each generator stands in the test that compares its result.

use std::time::Duration;

use anyhow::Result;

use crate::builds::artifacts::Artifacts;
use crate::command::run;
use crate::host::workspace::Workspace;
use crate::tools::kubernetes;

/// With this variable, a generator writes its file instead of comparing it.
const WRITE: &str = "DETECTOR_WRITE_DOCS";

/// Package, test program and filter. The options go into the chart before the manifests come from it.
const GENERATORS: [(&str, &str, &str); 5] = [
    ("detector", "detector", "generated_"),
    ("detector", "detector", "metrics::"),
    ("detector", "contract", "generated_"),
    ("detector-lab", "cluster", "generated_"),
    ("detector-bench", "detector_bench", "generated_"),
];

/// Their packages. With the last two arguments, all crates have the features of the other builds, and are not compiled again.
const PACKAGES: [&str; 5] = [
    "--package=detector",
    "--package=detector-lab",
    "--package=detector-bench",
    "--package=detector-ebpf",
    "--features=detector-controller/double",
];

/// Build time on two cores, after a demo.
const EXPECTED: Duration = Duration::from_secs(90);

pub(crate) fn write(workspace: &Workspace) -> Result<()> {
    let steps = workspace.steps()?;
    // It includes helm.
    kubernetes::install_default(workspace, &steps)?;
    let mut build = workspace.cargo("test");
    build
        .args(PACKAGES)
        .args(["--no-run", "--lib", "--test=contract", "--test=cluster"]);
    let built = steps.run("generators", EXPECTED, |log| Artifacts::build(&mut build, log))?;
    for (package, name, filter) in GENERATORS {
        let mut generator = built.test(package, name)?.command();
        run(generator.env(WRITE, "1").args(["--quiet", "--nocapture", filter]))?;
    }
    Ok(())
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{PACKAGES, Result};
    use crate::command::{capture, cargo};

    /// One other feature, deep in the tree, makes cargo compile all our crates again.
    #[test]
    fn programs_and_generators_have_the_features_of_the_tests() -> Result<()> {
        let features = |selection: &[&str]| -> Result<BTreeSet<String>> {
            let mut tree = cargo();
            tree.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
            tree.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"])
                .args(selection);
            Ok(capture(&mut tree)?
                .lines()
                .map(|line| line.replace(" (*)", ""))
                .collect())
        };
        let of_tests = features(&["--workspace"])?;
        for selection in [&["--workspace", "--edges=no-dev"][..], &PACKAGES] {
            assert_eq!(
                &features(selection)? - &of_tests,
                BTreeSet::new(),
                "{selection:?}"
            );
        }
        Ok(())
    }
}
