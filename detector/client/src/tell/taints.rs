//! Why a Node still has one of our taints, and for how much longer. `status` and `explain` print this.

use std::fmt;
use std::time::Duration;

use futures::future::try_join_all;
use serde::Serialize;

use super::story::{count, duration};
use crate::read::api::{ClusterApi, NamedIncident};
use crate::read::incident_list::IncidentList;
use crate::read::installation::{Installation, is_stale};
use crate::terminal::print_error;
use detector_controller::incident::Step;
use detector_controller::needed_rounds;
use detector_controller::node_incident::NodeIncident;
use detector_core::mesh_status::{MemberStatus, MeshStatus};
use detector_core::mode::Mode;
use detector_core::profile::{FLAP_MEMORY, Profile, quorum};
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Node, OwnTaint};
use detector_k8s::view::NodeView;
use detector_options::table;
use detector_support::text::{error_with_causes, printable};

/// The Nodes of a larger cluster are not listed, as `status --watch` would do so every 5 s.
const MAX_LISTED: usize = 100;

/// Number of Nodes with a problem that are read there instead.
const MAX_READ: usize = 20;

/// A taint of ours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct StayingTaint {
    node: String,
    /// `dead` or `degraded`.
    taint: &'static str,
    /// The reason why it stays, as text for people.
    why: String,
    /// An estimate of the time until it is removed. None: that depends on somebody, or is not known.
    remaining_s: Option<u64>,
}

impl fmt::Display for StayingTaint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keeps the taint {}", self.node, self.taint)?;
        if let Some(seconds) = self.remaining_s {
            write!(f, " for about {} more", duration(seconds.saturating_mul(1_000)))?;
        }
        write!(f, ": {}", self.why)
    }
}

/// What decides about all taints and handed-over pods.
pub(crate) struct Situation<'a> {
    pub(crate) installation: &'a Installation,
    pub(crate) mesh: Option<&'a MeshStatus>,
    /// The time of the API server, in ms since the epoch.
    pub(crate) now_ms: u64,
}

/// The taints of all Nodes. Empty if they cannot be read.
pub(crate) async fn read_all(api: &ClusterApi, situation: &Situation<'_>) -> Vec<StayingTaint> {
    let read = async {
        let nodes = match situation.mesh.filter(|mesh| mesh.members > MAX_LISTED) {
            None => api.list_once("/api/v1/nodes?resourceVersion=0").await?,
            Some(mesh) => {
                let nodes = mesh
                    .nodes
                    .iter()
                    .filter(|(_, node)| node.has_problem())
                    .take(MAX_READ);
                let nodes = try_join_all(nodes.map(|(name, _)| read_node(api, name))).await?;
                nodes.into_iter().flatten().collect()
            }
        };
        let nodes = situation.decode(&nodes);
        let recovers =
            |node: &Node| node.own_taint(OwnTaint::Dead).is_some() && situation.heard(node).is_some();
        let incidents = if nodes.iter().any(recovers) {
            IncidentList::from_cluster(api).await?.incidents
        } else {
            Vec::new()
        };
        Ok(situation.explain(&nodes, &incidents))
    };
    or_warn(read.await)
}

/// The taints of one Node. Empty if they cannot be read.
pub(crate) async fn read_one(api: &ClusterApi, name: &str, incidents: &[NamedIncident]) -> Vec<StayingTaint> {
    let read = async {
        let (node, installation, now_ms) =
            tokio::try_join!(read_node(api, name), Installation::read(api), api.time_ms())?;
        // A later version may have written it. The taint then has less of an explanation.
        let mesh = api.mesh_status().await.ok().flatten();
        let situation = Situation {
            installation: &installation,
            mesh: mesh.as_ref(),
            now_ms,
        };
        Ok(situation.explain(&situation.decode(node.as_slice()), incidents))
    };
    or_warn(read.await)
}

async fn read_node(api: &ClusterApi, name: &str) -> anyhow::Result<Option<NodeView>> {
    api.get(&format!("/api/v1/nodes/{name}")).await
}

/// The taints only add to an answer, so a failure to read them must not cost that answer.
fn or_warn(result: anyhow::Result<Vec<StayingTaint>>) -> Vec<StayingTaint> {
    result.unwrap_or_else(|error| {
        let cause = error_with_causes(error.as_ref());
        print_error(&format!(
            "warning: the taints could not be read: {}",
            printable(&cause)
        ));
        Vec::new()
    })
}

impl<'a> Situation<'a> {
    /// The state of the mesh, unless the stewards have stopped to write it.
    pub(crate) fn fresh_mesh(&self) -> Option<&'a MeshStatus> {
        self.mesh.filter(|mesh| !is_stale(mesh, self.now_ms))
    }

    pub(crate) fn decode(&self, nodes: &[NodeView]) -> Vec<Node> {
        let scope = self.installation.settings().unwrap_or_default().scope;
        nodes.iter().map(|view| view.node(&scope)).collect()
    }

    pub(crate) fn explain(&self, nodes: &[Node], incidents: &[NamedIncident]) -> Vec<StayingTaint> {
        let kinds = [(OwnTaint::Dead, "dead"), (OwnTaint::Degraded, "degraded")];
        let all = nodes.iter().flat_map(|node| kinds.map(|kind| (node, kind)));
        let present = all.filter(|(node, (own, _))| node.own_taint(*own).is_some());
        let explain = |(node, (own, taint)): (&Node, _)| {
            let (why, remaining_s) = match (self.obstacle(node, own), self.heard(node)) {
                (Some(why), _) => (why.to_owned(), None),
                (None, Some(member)) => self.recovery(node, member, incidents),
                (None, None) => (
                    "too few observers hear it. Repair the host, or delete its Node".to_owned(),
                    None,
                ),
            };
            StayingTaint {
                node: node.name.clone(),
                taint,
                why,
                remaining_s,
            }
        };
        present.map(explain).collect()
    }

    /// The reason why even a healthy host keeps this taint. None: only its recovery decides.
    fn obstacle(&self, node: &Node, own: OwnTaint) -> Option<&'static str> {
        let mesh = self.fresh_mesh();
        let is_dry_run = self.installation.paused.is_some()
            || node.is_observed
            || mesh.is_some_and(|mesh| mesh.mode == Mode::Observe);
        Some(if own == OwnTaint::Dead && node.is_fenced() {
            "it is fenced. Reset the machine, without a clean shutdown, and remove no taint before: see \
             deploy/docs/stateful.md#bring-the-node-back"
        } else if mesh.is_none() {
            "no steward reports its state, so none may be there to remove it"
        } else if own == OwnTaint::Degraded && node.own_taint(OwnTaint::Evacuation).is_some() {
            "it was evacuated because it is sick, and `explain` tells the cause. The taint goes 10 s after the cause, if its agent runs"
        } else if own == OwnTaint::Degraded {
            "it goes 10 s after the kubelet and the container runtime work again"
        } else if node.fence.is_some() && is_dry_run {
            "it has a fence, which no steward lifts in mode observe or while the pause switch is on: see \
             deploy/docs/operate.md#remove-a-fence-by-hand"
        } else if node.fence.is_some() {
            "it was reset after a fence, and waits until its old volumes are detached: see `kubectl get volumeattachments`"
        } else {
            return None;
        })
    }

    /// The state of a node that a quorum of its observers hears.
    fn heard(&self, node: &Node) -> Option<&MemberStatus> {
        let member = self.mesh?.nodes.get(&node.name)?;
        let is_heard = member.heard_by >= quorum(member.observers) && !member.verdict.needs_remediation();
        is_heard.then_some(member)
    }

    /// The wait of a node that is back, and the seconds that are left of it.
    fn recovery(
        &self,
        node: &Node,
        member: &MemberStatus,
        incidents: &[NamedIncident],
    ) -> (String, Option<u64>) {
        let reports = incidents.iter().map(|incident| &incident.report);
        let reports: Vec<&NodeIncident> = reports.filter(|report| report.node == node.name).collect();
        let age = |report: &NodeIncident, at_ms: u64| {
            Duration::from_millis(
                self.now_ms
                    .saturating_sub(report.started_ms.saturating_add(at_ms)),
            )
        };
        let deaths = reports
            .iter()
            .filter(|report| !report.is_short_pause())
            .flat_map(|report| unannounced_deaths(report).map(|at_ms| age(report, at_ms)));
        let deaths = deaths.filter(|age| *age < FLAP_MEMORY).count();
        let profile = self.installation.option(table::PROFILE);
        let observers = u32::try_from(member.observers).unwrap_or(u32::MAX);
        let round = profile.unwrap_or(Profile::LAN).slot.saturating_mul(observers);
        let wait = round.saturating_mul(needed_rounds(deaths));
        let why = format!(
            "it must answer for {} without a break, after {} within 30 minutes",
            duration(wait.as_millis().try_into().unwrap_or(u64::MAX)),
            count(deaths, "death")
        );
        let heard_for = reports
            .last()
            .and_then(|report| Some(age(report, report.heard_again_ms?)));
        // A silence that was too short for an incident starts the wait again, so it may be over by this count.
        let remaining = heard_for.and_then(|heard_for| wait.checked_sub(heard_for));
        (why, remaining.map(|time| time.as_secs().max(1)))
    }
}

/// The times of those deaths in an incident that lengthen a recovery.
fn unannounced_deaths(report: &NodeIncident) -> impl Iterator<Item = u64> {
    let mut is_shutting_down = false;
    report.timeline.iter().filter_map(move |step| {
        match step.step {
            Step::Verdict {
                verdict: Verdict::Leaving,
                ..
            } => is_shutting_down = true,
            Step::Verdict {
                verdict: Verdict::Alive | Verdict::Degraded,
                ..
            } => is_shutting_down = false,
            _ => {}
        }
        (step.is_death() && !is_shutting_down).then_some(step.at_ms)
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use serde_json::{Value, json};

    use super::*;
    use crate::read::incident_list::tests::incident;
    use crate::tests::fixture::{WRITTEN_MS, mesh};
    use crate::tests::manual::assert_shown;
    use detector_core::identity::BootId;
    use detector_core::names;

    struct Cluster {
        node: Value,
        mesh: MeshStatus,
        installation: Installation,
        incidents: Vec<NamedIncident>,
    }

    /// A death of `n1` this many seconds ago, which lasted for 5 s.
    fn death(age_s: u64) -> NamedIncident {
        let evidence = json!({"observers": 8, "quorum": 5, "silent": 8, "unable": 0, "losses": 96, "span_us": 1, "weight": 40.0});
        let timeline = json!([{"at_ms": 150, "step": "verdict", "verdict": "Dead", "evidence": evidence}]);
        incident(
            json!({"node": "n1", "startedMs": WRITTEN_MS - age_s * 1_000, "heardAgainMs": 5_000, "timeline": timeline}),
        )
    }

    /// The lines about `n1`, which has the taint `dead` and eight observers, after this change.
    fn told(change: impl FnOnce(&mut Cluster)) -> String {
        let taint = json!({"key": names::DEAD_TAINT, "effect": "NoSchedule"});
        let mut cluster = Cluster {
            node: json!({"metadata": {"name": "n1"}, "spec": {"taints": [taint]}, "status": {"nodeInfo": {"bootID": "b"}}}),
            mesh: mesh(9),
            installation: Installation::default(),
            incidents: [4_000, 900, 600, 15].map(death).into(),
        };
        cluster.mesh.mode = Mode::Enforce;
        let member = cluster.mesh.nodes.get_mut("n1").unwrap();
        (member.observers, member.heard_by) = (8, 8);
        change(&mut cluster);
        let situation = Situation {
            installation: &cluster.installation,
            mesh: Some(&cluster.mesh),
            now_ms: WRITTEN_MS,
        };
        let nodes = situation.decode(&[serde_json::from_value(cluster.node).unwrap()]);
        let taints = situation.explain(&nodes, &cluster.incidents);
        taints.iter().map(|taint| format!("{taint}\n")).collect()
    }

    #[test]
    fn wait_doubles_with_each_recent_death_and_counts_from_the_return() {
        let text = told(|_| ());
        assert_eq!(
            text,
            "n1 keeps the taint dead for about 22 s more: it must answer for 32 s without a break, after 3 deaths within 30 minutes\n"
        );
        assert_shown("taint", &text);
        let stewards = crate::tests::fixture::stewards(&[("profile", "cloud")]);
        assert!(told(|cluster| cluster.installation.stewards = Some(stewards)).contains("answer for 64 s"));
        assert!(
            told(|cluster| cluster.incidents = vec![death(60)]).contains("dead: it must answer for 8.0 s")
        );
    }

    #[test]
    fn pause_switch_and_mode_observe_keep_no_taint() {
        let usual = told(|_| ());
        assert_eq!(
            told(|cluster| cluster.installation.paused = Some(String::new())),
            usual
        );
        assert_eq!(told(|cluster| cluster.mesh.mode = Mode::Observe), usual);
    }

    #[test]
    fn short_pause_does_not_lengthen_the_wait() {
        let text = told(|cluster| cluster.incidents[1].report.short_pause = Some(true));
        assert!(
            text.contains("for 16 s without a break, after 2 deaths"),
            "{text}"
        );
    }

    #[test]
    fn death_after_a_shutdown_does_not_lengthen_the_wait() {
        let text = told(|cluster| {
            let timeline = &mut cluster.incidents[1].report.timeline;
            timeline.insert(0, timeline[0].clone());
            if let Step::Verdict { verdict, .. } = &mut timeline[0].step {
                *verdict = Verdict::Leaving;
            }
        });
        assert!(
            text.contains("for 16 s without a break, after 2 deaths"),
            "{text}"
        );
    }

    #[test]
    fn each_obstacle_is_named_without_a_time() {
        fn fence(cluster: &mut Cluster, boot: &str) {
            let record = format!("{}/storage", BootId::of(boot));
            cluster.node["metadata"]["annotations"] = json!({names::FENCED: record});
        }
        type Change = fn(&mut Cluster);
        let table: [(Change, &str); 7] = [
            (|cluster| fence(cluster, "b"), "dead: it is fenced. Reset"),
            (
                |cluster| fence(cluster, "earlier"),
                "dead: it was reset after a fence",
            ),
            (
                |cluster| {
                    fence(cluster, "earlier");
                    cluster.installation.paused = Some(String::new());
                },
                "dead: it has a fence, which no steward lifts",
            ),
            (|cluster| cluster.mesh.written_ms = 0, "dead: no steward reports"),
            (
                |cluster| {
                    fence(cluster, "earlier");
                    cluster.mesh.mode = Mode::Observe;
                },
                "dead: it has a fence, which no steward lifts",
            ),
            (
                |cluster| cluster.mesh.nodes.get_mut("n1").unwrap().heard_by = 1,
                "dead: too few observers",
            ),
            (
                |cluster| cluster.node["spec"]["taints"][0]["key"] = json!(names::DEGRADED_TAINT),
                "degraded: it goes 10 s after",
            ),
        ];
        for (change, expected) in table {
            let text = told(change);
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert_eq!(
            told(|cluster| cluster.node["spec"]["taints"][0]["key"] = json!("other")),
            ""
        );
    }
}
