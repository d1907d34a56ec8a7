//! Finds the libraries that a program of this machine needs elsewhere: in an image or in a guest.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};

use crate::process;

/// Returns the files that the dynamic loader would load for a program, including the loader itself. A static
/// program has none.
pub fn libraries(program: &Path) -> Result<BTreeSet<String>> {
    list(Command::new("ldd"), program)
}

/// The same if the loader also looks into this folder, for libraries that are not installed.
pub(crate) fn libraries_with(program: &Path, folder: &Path) -> Result<BTreeSet<String>> {
    let mut ldd = Command::new("ldd");
    ldd.env("LD_LIBRARY_PATH", folder);
    list(ldd, program)
}

fn list(mut ldd: Command, program: &Path) -> Result<BTreeSet<String>> {
    let listed = process::output(ldd.arg(program), Duration::from_secs(20));
    let listed = match listed {
        Err(error) if format!("{error:#}").contains("not a dynamic executable") => return Ok(BTreeSet::new()),
        listed => listed?,
    };
    if let Some(line) = listed.lines().find(|line| line.contains("not found")) {
        bail!(
            "{} needs a library that is not installed: {}",
            program.display(),
            line.trim()
        );
    }
    // "libz.so.1 => /lib/x86_64-linux-gnu/libz.so.1 (0x…)", "/lib64/ld-linux-x86-64.so.2 (0x…)"
    let path = |line: &str| {
        line.split_whitespace()
            .find(|word| word.starts_with('/'))
            .map(str::to_owned)
    };
    Ok(listed.lines().filter_map(path).collect())
}
