//! The results of a scene's trials. A guest takes minutes to start, so a failed trial does not end the scene.

use anyhow::{Result, ensure};
use detector_lab::progress::Progress;

pub(super) struct Trials<'a> {
    progress: &'a mut Progress,
    failed: Vec<String>,
}

impl<'a> Trials<'a> {
    pub(super) const fn new(progress: &'a mut Progress) -> Self {
        Self {
            progress,
            failed: Vec::new(),
        }
    }

    /// Prints what a trial has found. Returns whether it has passed.
    pub(super) fn report(&mut self, name: &str, outcome: Result<String>) -> bool {
        let has_passed = outcome.is_ok();
        let text = outcome.unwrap_or_else(|error| {
            self.failed.push(name.to_owned());
            format!("FAILED: {error:#}")
        });
        self.progress.print(format!("{name}: {text}"));
        has_passed
    }

    /// Fails if a trial has.
    pub(super) fn end(self) -> Result<()> {
        ensure!(self.failed.is_empty(), "{}", self.failed.join("; "));
        Ok(())
    }
}
