//! The state of the mesh, as a steward publishes it in a ConfigMap for `detector cluster status`. It has a limited size:
//! in a large cluster, healthy members and links are only counted.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::agent::alive::Blocked;
use crate::gate::GateStatus;
use crate::identity::MemberId;
use crate::long_window::LongWindow;
use crate::mode::Mode;
use crate::move_after::MoveAfter;
use crate::names;
use crate::profile::LOSS_UNKNOWN;
use crate::roster::Roster;
use crate::steward::StewardStatus;
use crate::verdict::{Causes, Hold, Verdict};

/// Key of the text in the ConfigMap [`names::STATUS`].
pub const KEY: &str = "status.json";

/// The version of the format.
pub const VERSION: u32 = 1;

/// Maximum number of members and links together. The text then has less than 900 kB, and a ConfigMap may have 1 MiB.
const MAX_ROWS: usize = 4_000;

/// Maximum number of names in [`MeshStatus::lost_zones`].
pub const MAX_LOST_ZONES: usize = 16;

/// Maximum number of names in [`MeshStatus::first_without_realtime`].
const MAX_EXAMPLES: usize = 5;

/// Limit of all names in [`MeshStatus::left_nodes`], in bytes. It has room for about 700 nodes of a cloud.
const MAX_LEFT_BYTES: usize = 32 << 10;

/// Shortest interval between two writes of the document.
pub const WRITE_INTERVAL: Duration = Duration::from_secs(10);

/// For each so many members, the interval grows by [`WRITE_INTERVAL`]. So the API server gets a limited number of bytes
/// in a second.
const MEMBERS_PER_INTERVAL: usize = 500;

/// Interval between two writes if no problem is new.
#[must_use]
pub fn write_interval(members: usize) -> Duration {
    let factor = u32::try_from(1 + members / MEMBERS_PER_INTERVAL).unwrap_or(u32::MAX);
    WRITE_INTERVAL.saturating_mul(factor)
}

/// A link that loses more than this, in thousandths, is worth a row also in a large cluster.
const LOSSY: u16 = 50;

/// The state of the mesh, as one steward sees it. Times are in ms since the epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MeshStatus {
    /// [`VERSION`].
    pub v: u32,
    /// Name of the Node on which the steward runs.
    pub steward: String,
    /// When it was written.
    pub written_ms: u64,
    /// Whether the steward writes its decisions to Kubernetes.
    pub mode: Mode,
    /// Whether the pause switch is on.
    pub paused: bool,
    /// The `move-after` of the nodes without one of their own. None: the steward is older than 0.4.0, and does not wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_after_ms: Option<u64>,
    /// Whether each node has its own `move-after`, because the option is not set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub learns_pauses: bool,
    /// Why all verdicts are on hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// The zones whose members are all silent, if there are zones. At most [`MAX_LOST_ZONES`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_zones: Vec<String>,
    /// Names of the Nodes with a steward that this one hears, and of its own.
    pub stewards: Vec<String>,
    /// Number of all members.
    pub members: usize,
    /// The members, by name.
    pub nodes: BTreeMap<String, MemberStatus>,
    /// Names of the members that have left the mesh, and whose Nodes still exist. Stewards before 0.4.0 do not tell.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_nodes: Vec<String>,
    /// Number of healthy members that are left out.
    #[serde(default)]
    pub omitted_nodes: usize,
    /// Number of good links that are left out.
    #[serde(default)]
    pub omitted_links: usize,
    /// Pairs of Nodes: sealed messages from the first do not arrive at the second, although both are healthy.
    #[serde(default)]
    pub lost_paths: Vec<(String, String)>,
    /// Number of members that reject connections to dead pods only partly, because their network plugin can bypass nftables.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub refusing_partly: usize,
    /// Number of members whose agent has no real-time priority, and no higher CPU weight in its place.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub without_realtime: usize,
    /// The names of a few of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub first_without_realtime: Vec<String>,
    /// Number of members whose window is longer than the profile's, including those that are left out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub long_windows: usize,
}

fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// One member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its verdict.
    pub verdict: Verdict,
    /// With `Degraded`: the problems of the host.
    #[serde(default, skip_serializing_if = "Causes::is_empty")]
    pub causes: Causes,
    /// Why a verdict about this member is on hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// Whether at least two observers miss it, and it has said no goodbye.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// The packets that are lost, while only the API server hears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
    /// Number of its observers.
    pub observers: usize,
    /// Number of observers that have heard its present boot.
    pub heard_by: usize,
    /// Time since its last message to the steward, in ms. None: there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_ms: Option<u64>,
    /// Its agent uses another profile than the stewards, so its reports do not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_profile: bool,
    /// Its window with the reason, if it is longer than the profile's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_window: Option<LongWindow>,
    /// Its `move-after` with the reason, if it has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_after: Option<MoveAfter>,
    /// Its gate, if its Node has opted in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gate: Option<GateStatus>,
    /// Version of its agent. Empty: the agent has not said it.
    #[serde(default)]
    pub version: String,
    /// How its host answers probes, such as `tcx`.
    #[serde(default)]
    pub echo: String,
    /// The links from its observers, by the name of the observer.
    #[serde(default)]
    pub links: BTreeMap<String, LinkStatus>,
}

/// How well an observer reaches a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// Round trip in µs. None: it was never measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rtt_us: Option<u32>,
    /// Loss rate in thousandths.
    pub loss: u16,
}

impl MemberStatus {
    /// Its share of [`MAX_ROWS`].
    fn rows(&self) -> usize {
        1 + self.links.len() + usize::from(self.gate.is_some() || self.move_after.is_some())
    }

    /// Whether an operator should look at this member.
    #[must_use]
    pub fn has_problem(&self) -> bool {
        self.verdict != Verdict::Alive || self.hold.is_some() || self.other_profile
    }

    /// Whether the numbers of a link to this member are only assumed. Agents describe their links every 10 s, so a link
    /// without a round trip is outdated if all observers hear the member. Earlier agents also send the assumed loss
    /// rate right after the first echo.
    #[must_use]
    pub fn is_assumed(&self, link: LinkStatus) -> bool {
        match link.rtt_us {
            None => self.heard_by >= self.observers,
            Some(_) => f64::from(link.loss) == LOSS_UNKNOWN * 1e3,
        }
    }

    /// Median of the round trips from its observers, in µs.
    #[must_use]
    pub fn round_trip_us(&self) -> Option<u32> {
        let mut times: Vec<u32> = self.links.values().filter_map(|link| link.rtt_us).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }

    /// Median of the loss rates of its links, in thousandths. One bad observer does not change it.
    #[must_use]
    pub fn loss_permille(&self) -> Option<u16> {
        let mut rates: Vec<u16> = self.links.values().map(|link| link.loss).collect();
        rates.sort_unstable();
        rates.get(rates.len() / 2).copied()
    }
}

/// Facts about a steward that its judge does not know.
#[derive(Clone, Copy, Debug)]
pub struct MeshFacts<'a> {
    /// Name of its own Node.
    pub own_node: &'a str,
    /// Whether it writes its decisions.
    pub mode: Mode,
    /// Whether the pause switch is on.
    pub is_paused: bool,
    /// Date and time, in ms since the epoch.
    pub wall_ms: u64,
    /// The members that have a `move-after` of their own.
    pub own_times: &'a BTreeMap<MemberId, MoveAfter>,
}

/// The zones whose members are all silent.
#[must_use]
pub fn lost_zones(status: &StewardStatus, roster: &Roster) -> Vec<String> {
    let mut is_lost: BTreeMap<&str, bool> = BTreeMap::new();
    for subject in &status.subjects {
        if let Some(member) = roster.members.get(&subject.subject) {
            *is_lost.entry(&member.zone).or_insert(true) &= subject.silent;
        }
    }
    let lost = is_lost
        .into_iter()
        .filter(|(zone, is_lost)| *is_lost && !zone.is_empty());
    lost.take(MAX_LOST_ZONES)
        .map(|(zone, _)| zone.to_owned())
        .collect()
}

fn left_nodes(roster: &Roster) -> Vec<String> {
    let left = roster.members.values().filter(|member| member.has_left());
    let mut names = Vec::from_iter(left.map(|member| member.name.clone()));
    names.sort_unstable();
    let mut bytes = 0;
    names.retain(|name| {
        bytes += name.len() + r#""","#.len();
        bytes <= MAX_LEFT_BYTES
    });
    names
}

impl MeshStatus {
    /// Number of members that observe and get verdicts. The others have left, or never had an agent.
    #[must_use]
    pub fn active_members(&self) -> usize {
        self.members
            .min(self.nodes.len().saturating_add(self.omitted_nodes))
    }

    /// Creates the document from the status of a steward.
    #[must_use]
    pub fn new(status: &StewardStatus, roster: &Roster, facts: MeshFacts<'_>) -> Self {
        let name = |id: &MemberId| {
            let member = roster.members.get(id).map(|member| &member.name);
            let steward = || roster.stewards.iter().find(|steward| steward.id == *id);
            member.or_else(|| steward().map(|steward| &steward.node)).cloned()
        };
        let fellows = status
            .fellows
            .iter()
            .filter(|fellow| fellow.heard_ms.is_some_and(|ms| ms < 5_000.0));
        let mut stewards: Vec<String> = fellows.filter_map(|fellow| name(&fellow.id)).collect();
        stewards.push(facts.own_node.to_owned());
        stewards.sort_unstable();
        let mut nodes = BTreeMap::new();
        for subject in &status.subjects {
            let Some(member) = name(&subject.subject) else {
                continue;
            };
            let info = status.agent_infos.get(&subject.subject);
            let row = MemberStatus {
                verdict: subject.verdict,
                causes: subject.causes,
                hold: subject.hold,
                silent: subject.silent,
                blocked: subject.blocked,
                observers: subject.observers,
                heard_by: subject.heard_by,
                message_ms: subject.message_ms,
                other_profile: subject.other_profile,
                long_window: subject.long_window,
                move_after: facts.own_times.get(&subject.subject).copied(),
                gate: status.gates.get(&subject.subject).copied(),
                version: info.map(|info| info.version.clone()).unwrap_or_default(),
                echo: info.map(|info| info.echo_mode.clone()).unwrap_or_default(),
                links: BTreeMap::new(),
            };
            nodes.insert(member, row);
        }
        let without_realtime = || status.subjects.iter().filter(|subject| subject.lacks_realtime);
        let mut document = Self {
            v: VERSION,
            steward: facts.own_node.to_owned(),
            written_ms: facts.wall_ms,
            mode: facts.mode,
            paused: facts.is_paused,
            move_after_ms: None,
            learns_pauses: false,
            hold: status.hold,
            lost_zones: lost_zones(status, roster),
            stewards,
            members: roster.members.len(),
            long_windows: nodes.values().filter(|node| node.long_window.is_some()).count(),
            nodes,
            left_nodes: left_nodes(roster),
            omitted_nodes: 0,
            omitted_links: 0,
            lost_paths: Vec::new(),
            without_realtime: without_realtime().count(),
            first_without_realtime: without_realtime()
                .filter_map(|subject| name(&subject.subject))
                .take(MAX_EXAMPLES)
                .collect(),
            refusing_partly: status
                .subjects
                .iter()
                .filter(|subject| subject.refuses_partly)
                .count(),
        };
        for (observer, info) in &status.agent_infos {
            let Some(observer) = name(observer) else {
                continue;
            };
            for link in &info.links {
                let subject = name(&link.subject).and_then(|subject| document.nodes.get_mut(&subject));
                if let Some(subject) = subject {
                    let rtt_us = link
                        .round_trip
                        .and_then(|time| u32::try_from(time.as_micros()).ok());
                    let loss = link.loss_permille;
                    let link = LinkStatus { rtt_us, loss };
                    if !subject.is_assumed(link) {
                        subject.links.insert(observer.clone(), link);
                    }
                }
            }
        }
        let lost = status.control_lost.iter();
        document.lost_paths = lost
            .filter_map(|path| Some((name(&path.from)?, name(&path.to)?)))
            .collect();
        document.shorten();
        document
    }

    /// Leaves out good links, then healthy members, those with a longer window or a notable gate last,
    /// until the document is small enough.
    fn shorten(&mut self) {
        let count =
            |nodes: &BTreeMap<String, MemberStatus>| nodes.values().map(MemberStatus::rows).sum::<usize>();
        let before = count(&self.nodes);
        if before <= MAX_ROWS {
            return;
        }
        for node in self.nodes.values_mut() {
            // One link shows the usual round trip.
            let mut kept = 0;
            node.links.retain(|_, link| {
                kept += 1;
                kept == 1 || link.loss > LOSSY
            });
        }
        self.omitted_links = before - count(&self.nodes);
        let mut rows = count(&self.nodes);
        let members = self.nodes.len();
        let rounds: [fn(&MemberStatus) -> bool; 3] = [
            |node| {
                node.has_problem()
                    || node.long_window.is_some()
                    || node.gate.is_some_and(GateStatus::is_notable)
            },
            MemberStatus::has_problem,
            |_| false,
        ];
        for is_spared in rounds {
            self.nodes.retain(|_, node| {
                let is_kept = rows <= MAX_ROWS || is_spared(node);
                if !is_kept {
                    rows -= node.rows();
                }
                is_kept
            });
        }
        self.omitted_nodes = members - self.nodes.len();
    }

    /// The text for the ConfigMap.
    ///
    /// # Errors
    /// The document cannot be encoded.
    pub fn encode(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string(self)
    }

    /// Reads the text of the ConfigMap.
    ///
    /// # Errors
    /// The text is no document of this version.
    pub fn decode(text: &str) -> Result<Self, String> {
        let status: Self = serde_json::from_str(text)
            .map_err(|error| format!("ConfigMap {}: {KEY}: {error}", names::STATUS))?;
        if status.v == VERSION {
            Ok(status)
        } else {
            let problem = format!("version {}; this program reads version {VERSION}", status.v);
            Err(format!("ConfigMap {}: {KEY}: {problem}", names::STATUS))
        }
    }
}

#[cfg(test)]
mod tests;
