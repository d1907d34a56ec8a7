//! Finds out why the agent must end: the host shuts down, or only the agent restarts. This file does no IO.

use std::time::Duration;

use detector_core::message::GoodbyeReason;

/// Longest time for the restart of an agent. After that, its host is `Degraded`. The new agent may have to
/// pull an image first.
pub const RESTART_TTL: Duration = Duration::from_secs(120);

/// Answers of systemd and logind at SIGTERM. `None` means that there is no answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostState {
    /// Units for which systemd has start jobs (`org.freedesktop.systemd1.Manager.ListJobs`).
    pub starting: Option<Vec<String>>,
    /// `PreparingForShutdown` of `org.freedesktop.login1.Manager`. It is true while inhibitors still delay
    /// the shutdown. One of them belongs to the kubelet. So it is true before systemd has a job for the
    /// shutdown.
    pub preparing: Option<bool>,
    /// First part of logind's `ScheduledShutdown`: `reboot`, `poweroff`, `halt`, `kexec`, or empty.
    pub scheduled: Option<String>,
}

/// Returns the reason for the agent's goodbye.
///
/// A shutdown of an unknown kind counts as a reboot, as the deletes then wait longer.
#[must_use]
pub fn goodbye_reason(state: &HostState) -> GoodbyeReason {
    if let Some(reason) = state.starting.as_deref().and_then(shutdown_in_jobs) {
        return reason;
    }
    if state.preparing == Some(true) {
        return match state.scheduled.as_deref() {
            Some("poweroff" | "halt") => GoodbyeReason::PowerOff,
            _ => GoodbyeReason::Reboot,
        };
    }
    GoodbyeReason::Restart { ttl: RESTART_TTL }
}

/// The shutdown that systemd carries out, if it has start jobs for these units. It cannot be cancelled any more.
#[must_use]
pub fn shutdown_in_jobs(starting: &[String]) -> Option<GoodbyeReason> {
    let starts = |unit: &str| starting.iter().any(|started| started == unit);
    if starts("reboot.target") || starts("kexec.target") || starts("soft-reboot.target") {
        Some(GoodbyeReason::Reboot)
    } else if starts("poweroff.target") || starts("halt.target") {
        Some(GoodbyeReason::PowerOff)
    } else {
        starts("shutdown.target").then_some(GoodbyeReason::Reboot)
    }
}

#[cfg(test)]
mod tests {
    use super::{HostState, RESTART_TTL, goodbye_reason};
    use detector_core::message::GoodbyeReason;

    fn jobs(units: &[&str]) -> HostState {
        HostState {
            starting: Some(units.iter().map(|unit| (*unit).to_owned()).collect()),
            ..HostState::default()
        }
    }

    fn logind(preparing: bool, scheduled: &str) -> HostState {
        HostState {
            starting: Some(vec![]),
            preparing: Some(preparing),
            scheduled: Some(scheduled.to_owned()),
        }
    }

    #[test]
    fn goodbye_reason_follows_from_the_state_of_the_host() {
        let restart = GoodbyeReason::Restart { ttl: RESTART_TTL };
        for (state, reason) in [
            (HostState::default(), restart),
            (jobs(&["kubelet.service"]), restart),
            (jobs(&["shutdown.target", "reboot.target"]), GoodbyeReason::Reboot),
            (jobs(&["reboot.target"]), GoodbyeReason::Reboot),
            (jobs(&["kexec.target"]), GoodbyeReason::Reboot),
            (jobs(&["soft-reboot.target"]), GoodbyeReason::Reboot),
            (
                jobs(&["shutdown.target", "poweroff.target"]),
                GoodbyeReason::PowerOff,
            ),
            (jobs(&["halt.target"]), GoodbyeReason::PowerOff),
            (jobs(&["shutdown.target"]), GoodbyeReason::Reboot),
            (logind(true, ""), GoodbyeReason::Reboot),
            (logind(true, "poweroff"), GoodbyeReason::PowerOff),
            (logind(true, "halt"), GoodbyeReason::PowerOff),
            (logind(true, "reboot"), GoodbyeReason::Reboot),
            (logind(false, "poweroff"), restart),
            // A job of systemd counts more than the schedule.
            (
                HostState {
                    starting: jobs(&["reboot.target"]).starting,
                    ..logind(true, "poweroff")
                },
                GoodbyeReason::Reboot,
            ),
            (
                HostState {
                    starting: None,
                    ..logind(true, "poweroff")
                },
                GoodbyeReason::PowerOff,
            ),
        ] {
            assert_eq!(goodbye_reason(&state), reason, "{state:?}");
        }
    }
}
