//! `cargo xtask docs`: writes the manual's tables of figures from the stored samples.

use anyhow::{Context, Result};

fn main() -> Result<()> {
    for (path, page) in detector_bench::pages::stale()? {
        std::fs::write(&path, page).with_context(|| format!("writing {}", path.display()))?;
        eprintln!("wrote {}", path.canonicalize()?.display());
    }
    Ok(())
}
