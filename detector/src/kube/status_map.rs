//! Decides when a steward writes the state of the mesh into its ConfigMap. This module does no IO.

use std::collections::BTreeMap;

use serde_json::json;

use detector_controller::rehearsal::report::{self, Report};
use detector_core::mesh_status::{KEY, MeshStatus, WRITE_INTERVAL, write_interval};
use detector_core::names;
use detector_core::time::Instant;
use detector_k8s::http::{self, Http, config_map};

/// The last write.
#[derive(Debug, Default)]
pub(super) struct StatusMap {
    next_at: Instant,
    /// Names of the members with a problem, and their verdicts. A pause has an empty entry.
    problems: Vec<String>,
}

impl StatusMap {
    /// Returns the request that writes this state, if it is due. New problems are written at once.
    pub(super) fn write(
        &mut self,
        status: &MeshStatus,
        rehearsal: Option<&Report>,
        now: Instant,
    ) -> Option<Http> {
        let problems = status.nodes.iter().filter(|(_, node)| node.has_problem());
        let problems: Vec<String> = problems
            .map(|(name, node)| format!("{name} {:?}", node.verdict))
            .chain(status.paused.then(String::new))
            .collect();
        if now < self.next_at && problems == self.problems {
            return None;
        }
        // The caller asks at the shortest interval, and its clock may be a little early.
        self.next_at = now + write_interval(status.members).saturating_sub(WRITE_INTERVAL / 2);
        self.problems = problems;
        let mut data = BTreeMap::from([(KEY, status.encode().ok()?)]);
        if let Some(rehearsal) = rehearsal {
            data.insert(report::KEY, serde_json::to_string(rehearsal).ok()?);
        }
        let body = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": names::STATUS, "namespace": names::NAMESPACE},
            "data": data,
        });
        Some(http::apply(&config_map(names::STATUS), body))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use detector_core::mesh_status::{MeshStatus, VERSION};
    use detector_core::time::Instant;
    use detector_core::verdict::Verdict;

    use super::StatusMap;

    fn status(members: usize, verdict: Verdict) -> MeshStatus {
        let status = serde_json::json!({
            "v": VERSION, "steward": "n0", "written_ms": 1, "mode": "observe", "paused": false, "stewards": ["n0"],
            "members": members, "nodes": {"n0": {"verdict": verdict, "observers": 2, "heard_by": 2}},
        });
        serde_json::from_value(status).unwrap()
    }

    /// Times in seconds at which a steward writes within 100 s.
    fn writes(members: usize) -> Vec<u64> {
        let mut map = StatusMap::default();
        let due = (1..=10).map(|tick| tick * 10);
        due.filter(|second| {
            let now = Instant(0) + Duration::from_secs(*second);
            map.write(&status(members, Verdict::Alive), None, now).is_some()
        })
        .collect()
    }

    #[test]
    fn large_cluster_is_written_less_often() {
        assert_eq!(writes(3).len(), 10);
        assert_eq!(writes(2_000), [10, 60]);
    }

    #[test]
    fn rehearsal_has_a_key_of_its_own() {
        let data = |rehearsal| {
            let request = StatusMap::default()
                .write(&status(3, Verdict::Alive), rehearsal, Instant(1))
                .unwrap();
            request.body.get("data").unwrap().as_object().unwrap().clone()
        };
        let report = super::Report::default();
        let mut with = data(Some(&report));
        let text = with.remove("rehearsal.json").unwrap();
        assert_eq!(
            super::Report::decode(text.as_str().unwrap()).as_ref(),
            Ok(&report)
        );
        assert_eq!(with, data(None));
    }

    #[test]
    fn new_verdict_is_written_at_once() {
        let mut map = StatusMap::default();
        let at = |second| Instant(0) + Duration::from_secs(second);
        let first = map.write(&status(5_000, Verdict::Alive), None, at(10)).unwrap();
        assert!(first.path.ends_with("/configmaps/node-failure-detector-status?fieldManager=node-failure-detector.io%2Fsteward&force=true"), "{}", first.path);
        assert_eq!(map.write(&status(5_000, Verdict::Alive), None, at(20)), None);
        assert!(map.write(&status(5_000, Verdict::Dead), None, at(30)).is_some());
        assert_eq!(map.write(&status(5_000, Verdict::Dead), None, at(40)), None);
    }
}
