//! A hypervisor stops a machine, for example for a backup.

use anyhow::Result;

use crate::lab::Lab;

/// Stops a host and its link while `meanwhile` runs. The host continues in any case.
pub fn stand_still<T>(lab: &Lab, host: &str, meanwhile: impl FnOnce() -> Result<T>) -> Result<T> {
    let link = |state: &str| lab.hub()?.exec(&["ip", "link", "set", host, state]);
    link("down")?;
    let result = lab.pause(host).and_then(|_| {
        let result = meanwhile();
        lab.resume(host).and(result)
    });
    link("up").and(result)
}
