//! The lab tests that each `.ci/run` runs, even if they are marked as slow.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::artifacts::Artifacts;
use crate::command::capture;

/// The package of the labs.
pub(crate) const PACKAGE: &str = "detector-lab";

/// Test program and name of each test. A name that ends with `::` stands for all tests of that module.
const TESTS: &[(&str, &str)] = &[
    ("cluster", "upgrade::two_versions_work_together"),
    (
        "cluster",
        "redraws::no_connection_fails_while_the_api_server_is_stopped",
    ),
    // The kernel of the quick guest has no tcx, so these tests are skipped there.
    ("echo", "gate::"),
    ("production", "chaos::three_minutes_of_random_faults"),
    // The scenarios about second writers.
    ("production", "databases::"),
    (
        "production",
        "gate::host_that_still_reaches_storage_and_clients_stops_itself_and_reboots",
    ),
    ("production", "gate::gate_open_refuses_a_boot_that_may_be_fenced"),
];

/// The full names of the required tests, by their test program.
pub(crate) type Required = BTreeMap<&'static str, Vec<String>>;

/// Finds the required tests in the built programs. Fails if a name matches none.
pub(crate) fn find(built: &Artifacts) -> Result<Required> {
    let mut required = Required::new();
    for (program, name) in TESTS {
        let list = capture(built.test(PACKAGE, program)?.command().arg("--list"))?;
        let found = select(&list, name).with_context(|| format!("the test program {program}"))?;
        required.entry(program).or_default().extend(found);
    }
    Ok(required)
}

/// The tests with this name in the output of `--list`.
fn select(list: &str, name: &str) -> Result<Vec<String>> {
    let tests = list.lines().filter_map(|line| line.strip_suffix(": test"));
    let found: Vec<_> = tests
        .filter(|test| *test == name || (name.ends_with("::") && test.starts_with(name)))
        .map(str::to_owned)
        .collect();
    ensure!(
        !found.is_empty(),
        "it has no test {name}; correct the name in {}",
        file!()
    );
    Ok(found)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use super::select;

    const LIST: &str =
        "gate::opens: test\ngate::opens_late: test\ngates::shut: test\n\n3 tests, 0 benchmarks\n";

    #[test]
    fn name_selects_one_test_or_a_module() {
        assert_eq!(select(LIST, "gate::opens").unwrap(), ["gate::opens"]);
        assert_eq!(
            select(LIST, "gate::").unwrap(),
            ["gate::opens", "gate::opens_late"]
        );
    }

    #[test]
    fn name_without_a_test_is_an_error() {
        for name in ["gate::open", "chaos::", "opens", ""] {
            let error = select(LIST, name).unwrap_err().to_string();
            assert!(error.contains(&format!("no test {name};")), "{error}");
        }
    }
}
