//! Checks the system and the user's rights before a command compiles anything, because a first build takes minutes.

use std::env;

use anyhow::{Result, bail};

use crate::host::debian;

/// The requirements of a command. Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Builds, and tests without labs.
    Linux,
    /// Meshes, which create namespaces and mounts.
    Root,
    /// Clusters and guests. Their images and kernels come from apt.
    Apt,
    /// Databases in clusters. Their image holds the PostgreSQL of Debian.
    Databases,
}

/// The package that `tests/lab/src/images.rs` takes for PostgreSQL on each system but Debian 13.
const POSTGRES: &str = "postgresql-15";

/// The way that works on every laptop.
const USE_A_VM: &str = "use a VM with Debian 12 or 13 on x86-64";

/// Fails if this machine cannot run a command of this level. The error names what does work here.
pub(crate) fn check(level: Level) -> Result<()> {
    check_with(level, |level| match level {
        Level::Linux => env::consts::OS == "linux",
        Level::Root => debian::is_root(),
        Level::Apt => debian::has_apt(),
        // A new Debian has no package lists yet.
        Level::Databases => debian::is_supported() || debian::offers(POSTGRES),
    })
}

fn check_with(needed: Level, has: impl Fn(Level) -> bool) -> Result<()> {
    let levels = [Level::Linux, Level::Root, Level::Apt, Level::Databases];
    match levels.into_iter().find(|&level| level <= needed && !has(level)) {
        None => Ok(()),
        Some(Level::Linux) => bail!(
            "this command needs Linux\n\
             fix: `docker build -f deploy/Dockerfile .` builds the image here, and `cargo install --locked --path detector/client` \
             the kubectl plugin. For all else, {USE_A_VM}"
        ),
        Some(Level::Root) => bail!(
            "this command starts labs, which create namespaces and mounts, so it needs root\n\
             fix: run it as root. Without root, `cargo xtask test --no-labs` works"
        ),
        Some(Level::Apt) => bail!(
            "this command takes images and kernels from Debian's packages, but this machine has no apt-get\n\
             fix: {USE_A_VM}. `cargo xtask demo --without-kubernetes` and `cargo xtask test --no-labs` need no apt-get"
        ),
        Some(Level::Databases) => bail!(
            "this command runs Debian 12's package {POSTGRES}, which apt does not offer on this machine\n\
             fix: {USE_A_VM}. `cargo xtask demo --without-kubernetes` and `cargo xtask test --no-labs` need no database"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::{Level, POSTGRES, check_with};

    #[test]
    fn error_names_the_first_thing_that_is_missing() {
        for (first_missing, words) in [
            (Level::Linux, "needs Linux"),
            (Level::Root, "needs root"),
            (Level::Apt, "no apt-get"),
            (Level::Databases, POSTGRES),
        ] {
            let error = check_with(Level::Databases, |level| level < first_missing).unwrap_err();
            let error = error.to_string();
            assert!(error.contains(words) && error.contains("\nfix: "), "{error}");
        }
    }

    #[test]
    fn command_is_not_refused_for_what_it_does_not_need() {
        for needed in [Level::Linux, Level::Root, Level::Apt, Level::Databases] {
            check_with(needed, |level| level <= needed).unwrap();
        }
    }

    #[test]
    fn package_is_that_of_the_image() {
        let images = include_str!("../../../tests/lab/src/images.rs");
        assert!(images.contains(&POSTGRES.replace("postgresql-", "postgres!(")));
    }
}
