//! Reads the request for a drill from the annotation of a Node. This module does no IO.
//!
//! The annotation has the time of the request in ms since the epoch, and the length in seconds: `1798000000000 5`. A third word
//! names a cause of an evacuation, which is faked instead of a silence. Older stewards ignore such a request.

use std::time::Duration;

use detector_controller::Sickness;
use detector_core::message::{Drill, MAX_DRILL};

/// A request counts for this time. So a steward that starts later does not repeat it.
const VALID_MS: u64 = 30_000;

/// Finds requests that were not there before.
#[derive(Debug, Default)]
pub(super) struct DrillRequests {
    newest: u64,
}

impl DrillRequests {
    /// Returns the request in this annotation if it is new. `wall_ms` is the time of the API server.
    pub(super) fn handle_annotation(
        &mut self,
        text: &str,
        wall_ms: u64,
    ) -> Option<(Drill, Option<Sickness>)> {
        let (id, rest) = text.split_once(' ')?;
        let (seconds, cause) = match rest.split_once(' ') {
            Some((seconds, name)) => (seconds, Some(Sickness::all().find(|cause| cause.name() == name)?)),
            None => (rest, None),
        };
        let (id, seconds): (u64, u64) = (id.parse().ok()?, seconds.parse().ok()?);
        let length = Duration::from_secs(seconds);
        let is_valid = id > self.newest
            && id.abs_diff(wall_ms) < VALID_MS
            && length <= MAX_DRILL
            && length > Duration::ZERO;
        if !is_valid {
            return None;
        }
        self.newest = id;
        Some((Drill { id, length }, cause))
    }
}

#[cfg(test)]
mod tests {
    use super::{DrillRequests, Sickness};

    #[test]
    fn request_counts_once_and_only_for_a_while() {
        let mut requests = DrillRequests::default();
        let mut seconds = |text: &str, wall_ms: u64| {
            let drill = requests.handle_annotation(text, wall_ms);
            drill.map(|(drill, _)| drill.length.as_secs())
        };
        assert_eq!(seconds("1000000 5", 1_040_000), None, "too old");
        assert_eq!(seconds("1000000 5", 1_001_000), Some(5));
        assert_eq!(seconds("1000000 5", 1_002_000), None, "the same request");
        for invalid in [
            "",
            "x 5",
            "1003000",
            "1003000 -1",
            "1003000 0",
            "1003000 31",
            "1003000 5 6",
        ] {
            assert_eq!(seconds(invalid, 1_003_000), None, "{invalid:?}");
        }
        assert_eq!(seconds("1003000 30", 1_003_000), Some(30));
        let sick = requests.handle_annotation("1004000 20 link", 1_004_000);
        assert_eq!(sick.and_then(|(_, cause)| cause), Some(Sickness::Link));
    }
}
