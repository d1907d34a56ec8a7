//! IO: starts tokio, with an error instead of a panic if the process has too few descriptors.

use anyhow::Context;
use tokio::runtime::{Builder, Runtime};

/// Creates the tokio runtime of a short subcommand.
///
/// # Errors
/// The process has too few descriptors.
pub fn small_runtime() -> anyhow::Result<Runtime> {
    check_descriptors()?;
    Builder::new_current_thread()
        .enable_all()
        .build()
        .context("tokio")
}

/// Tries the descriptors that tokio needs on Unix, because it panics without those for its signals.
///
/// # Errors
/// The process cannot open them.
pub fn check_descriptors() -> anyhow::Result<()> {
    #[cfg(unix)]
    (0..4)
        .map(|_| std::os::unix::net::UnixDatagram::pair())
        .collect::<Result<Vec<_>, _>>()
        .context("cannot open 8 descriptors; raise the limit on open files")?;
    Ok(())
}
