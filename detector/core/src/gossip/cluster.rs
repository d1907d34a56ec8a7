//! The whole cluster, as one host knows it by gossip. It is for people, and no verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use detector_common::packet::health;
use serde::{Deserialize, Serialize};

use crate::gossip::KnownStewardNews;
use crate::identity::MemberId;
use crate::judge::reported_causes;
use crate::message::MemberNews;
use crate::profile::quorum;
use crate::rings::Rings;
use crate::verdict::{Causes, Verdict};

/// Everything that one host knows by gossip.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GossipSnapshot {
    /// The news of all members, with their present ages.
    pub news: Vec<MemberNews>,
    /// The news of all stewards.
    pub stewards: Vec<KnownStewardNews>,
    /// Time since another agent last sent gossip. None: no agent has sent any.
    pub heard: Option<Duration>,
}

/// The state of one member. If several apply, the first one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// At least one of its observers does not hear it any more.
    Silent,
    /// Its host shuts down or reboots.
    Leaving,
    /// Its host has a problem.
    Unhealthy,
    /// Its agent reaches no API server. If this is so for all others too, the API server is probably down.
    NoApiServer,
    /// Nobody has lost it, but no news of its agent is known. The agent has not started, or has an older version.
    Quiet,
    /// The Node has no key, so no agent has run there yet.
    NoAgent,
    /// It has no problem.
    Healthy,
}

impl MemberState {
    /// Whether people should know about this member.
    #[must_use]
    pub const fn is_problem(self) -> bool {
        matches!(
            self,
            Self::Silent | Self::Leaving | Self::Unhealthy | Self::NoApiServer
        )
    }
}

/// One member, as its observers see it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ClusterMember {
    /// Name of its Node.
    pub name: String,
    /// What is wrong, if anything.
    pub state: MemberState,
    /// Problems of its host, as its agent reports them.
    pub causes: Causes,
    /// The last verdicts about it, as far as they report a problem: how many stewards have given each. They are signed.
    pub verdicts: BTreeMap<Verdict, usize>,
    /// Number of observers that do not hear it.
    pub silent_by: usize,
    /// Number of observers whose news count. The news of an observer that is lost itself do not.
    pub observers: usize,
    /// The longest silence that an observer reports, in ms.
    pub silent_ms: Option<f64>,
    /// Time since an observer last heard it, in ms. 0 if one hears it now. None if no observer has said anything.
    pub heard_ms: Option<f64>,
}

/// The last news of one steward.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct StewardNewsStatus {
    /// The steward.
    pub steward: MemberId,
    /// Time since it said this, in ms. A steward repeats its news each minute.
    pub said_ms: f64,
    /// Number of members for which it has found a problem.
    pub problems: usize,
    /// The newest resource version in its roster. 0: the roster does not come from an API server.
    pub revision: u64,
}

/// All members.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ClusterStatus {
    /// Number of members in each state.
    pub cluster: BTreeMap<MemberState, usize>,
    /// Time since another agent last sent gossip, in ms. After a minute, all of this may be out of date.
    pub gossip_ms: Option<f64>,
    /// The last news of each steward.
    pub steward_news: Vec<StewardNewsStatus>,
    /// Members with a problem first, then by name.
    pub cluster_members: Vec<ClusterMember>,
}

impl ClusterStatus {
    /// Combines the news of all members. `names` has the name of each member. Only the observers that `rings` give a
    /// member can say that it is silent.
    #[must_use]
    pub fn new(names: &BTreeMap<MemberId, String>, rings: &Rings, gossip: &GossipSnapshot) -> Self {
        let news = News::new(rings, gossip);
        let mut members: Vec<ClusterMember> = names.iter().map(|(id, name)| news.member(*id, name)).collect();
        members.sort_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
        let mut cluster = BTreeMap::new();
        for member in &members {
            *cluster.entry(member.state).or_default() += 1;
        }
        let steward_news = gossip.stewards.iter().map(|known| StewardNewsStatus {
            steward: known.news.steward,
            said_ms: ms(known.age),
            problems: known.news.verdicts.len() + usize::from(known.news.left_out),
            revision: known.news.roster.revision.newest,
        });
        Self {
            cluster,
            gossip_ms: gossip.heard.map(ms),
            steward_news: steward_news.collect(),
            cluster_members: members,
        }
    }
}

/// The news by author.
struct News<'a> {
    rings: &'a Rings,
    by_author: BTreeMap<MemberId, &'a MemberNews>,
    /// Members that a quorum of their observers does not hear.
    lost: BTreeSet<MemberId>,
    /// The verdicts of all stewards: how many of them have given each.
    verdicts: BTreeMap<MemberId, BTreeMap<Verdict, usize>>,
}

impl<'a> News<'a> {
    fn new(rings: &'a Rings, gossip: &'a GossipSnapshot) -> Self {
        let mut all = Self {
            rings,
            by_author: gossip.news.iter().map(|news| (news.author, news)).collect(),
            lost: BTreeSet::new(),
            verdicts: BTreeMap::new(),
        };
        for item in gossip.stewards.iter().flat_map(|known| &known.news.verdicts) {
            let verdicts = all.verdicts.entry(item.subject).or_default();
            *verdicts.entry(item.verdict).or_default() += 1;
        }
        let is_lost = |(member, observers): &(MemberId, &[MemberId])| {
            let silences = all.of_observers(*member).map(|news| silence(news, *member));
            silences.flatten().count() >= quorum(observers.len())
        };
        all.lost = rings.iter().filter(is_lost).map(|(member, _)| member).collect();
        all
    }

    /// The news of all observers of this member.
    fn of_observers(&self, member: MemberId) -> impl Iterator<Item = &'a MemberNews> {
        let observers = self.rings.observers(member).iter();
        observers.filter_map(|observer| self.by_author.get(observer).copied())
    }

    fn member(&self, id: MemberId, name: &str) -> ClusterMember {
        let observers = self
            .of_observers(id)
            .filter(|news| !self.lost.contains(&news.author));
        let silences: Vec<Option<Duration>> = observers.map(|news| silence(news, id)).collect();
        let silent = || silences.iter().copied().flatten();
        let own = self.by_author.get(&id);
        let word = own.map_or(0, |news| news.health);
        let causes: Causes = reported_causes(word).collect();
        let state = if silent().next().is_some() {
            MemberState::Silent
        } else if word & health::LEAVING != 0 {
            MemberState::Leaving
        } else if !causes.is_empty() {
            MemberState::Unhealthy
        } else if word & health::NO_API_SERVER != 0 {
            MemberState::NoApiServer
        } else if !self.rings.contains(id) {
            MemberState::NoAgent
        } else if own.is_none() {
            MemberState::Quiet
        } else {
            MemberState::Healthy
        };
        let heard = silences.iter().map(|silence| silence.unwrap_or_default()).min();
        ClusterMember {
            name: name.to_owned(),
            state,
            causes,
            verdicts: self.verdicts.get(&id).cloned().unwrap_or_default(),
            silent_by: silent().count(),
            observers: silences.len(),
            silent_ms: silent().max().map(ms),
            heard_ms: heard.map(ms),
        }
    }
}

/// How long the author of these news has not heard this subject. None if it hears the subject.
fn silence(news: &MemberNews, subject: MemberId) -> Option<Duration> {
    let lost = news.lost.iter().find(|lost| lost.subject == subject)?;
    Some(lost.silence.saturating_add(news.age))
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use detector_common::packet::health;

    use super::{ClusterMember, ClusterStatus, GossipSnapshot, MemberState};
    use crate::identity::{BootId, MemberId};
    use crate::message::MemberNews;
    use crate::message::news::LostSubject;
    use crate::rings::Rings;
    use crate::roster::{Member, PublicKey, Roster};
    use crate::verdict::Cause;

    const SECOND: Duration = Duration::from_secs(1);

    /// Five members. The last one has no agent, so all others observe each other.
    fn roster() -> Roster {
        let member = |id: u64| Member {
            name: format!("n{id}"),
            uid: id.to_string(),
            addresses: Vec::new(),
            zone: String::new(),
            key: (id < 5).then_some(PublicKey([1; 32])),
            control_plane: false,
            leaving: false,
        };
        Roster {
            members: (1..=5).map(|id| (MemberId(id), member(id))).collect(),
            stewards: Vec::new(),
        }
    }

    fn news(author: u64, health: u32, lost: &[u64]) -> MemberNews {
        let lost = lost.iter().map(|subject| LostSubject {
            subject: MemberId(*subject),
            silence: SECOND * u32::try_from(author).unwrap(),
        });
        MemberNews {
            author: MemberId(author),
            boot: BootId(1),
            version: 1,
            age: SECOND * 10,
            health,
            lost: lost.collect(),
        }
    }

    fn status(news: &[MemberNews]) -> ClusterStatus {
        let roster = roster();
        let members = roster.members.iter();
        let names = members.map(|(id, member)| (*id, member.name.clone())).collect();
        let gossip = GossipSnapshot {
            news: news.to_vec(),
            stewards: Vec::new(),
            heard: None,
        };
        ClusterStatus::new(&names, &Rings::new(&roster), &gossip)
    }

    fn member(status: &ClusterStatus, name: &str) -> ClusterMember {
        let mut members = status.cluster_members.iter();
        members.find(|member| member.name == name).unwrap().clone()
    }

    #[test]
    fn each_member_has_one_state_and_is_counted_once() {
        let status = status(&[
            news(1, 0, &[]),
            news(2, health::STORAGE_FAULT, &[]),
            news(4, 0, &[]),
        ]);
        let states: Vec<_> = status.cluster_members.iter().map(|member| member.state).collect();
        use MemberState::{Healthy, NoAgent, Quiet, Unhealthy};
        assert_eq!(states, [Unhealthy, Quiet, NoAgent, Healthy, Healthy]);
        assert_eq!(
            status.cluster.into_iter().collect::<Vec<_>>(),
            [(Unhealthy, 1), (Quiet, 1), (NoAgent, 1), (Healthy, 2)]
        );
        let unhealthy = status.cluster_members.first().unwrap();
        assert_eq!(unhealthy.causes.iter().collect::<Vec<_>>(), [Cause::Storage]);
        assert_eq!(unhealthy.heard_ms, Some(0.0));
    }

    #[test]
    fn silence_is_counted_by_observers_that_are_heard() {
        // Member 4 is dead. In its last news, it had lost member 1.
        let all = [
            news(1, 0, &[4]),
            news(2, 0, &[4]),
            news(3, 0, &[4]),
            news(4, 0, &[1]),
        ];
        let all = status(&all);
        let dead = member(&all, "n4");
        assert_eq!(
            (dead.state, dead.silent_by, dead.observers),
            (MemberState::Silent, 3, 3)
        );
        assert_eq!((dead.heard_ms, dead.silent_ms), (Some(11_000.0), Some(13_000.0)));
        let observer = member(&all, "n1");
        assert_eq!((observer.state, observer.observers), (MemberState::Healthy, 2));
    }

    #[test]
    fn only_observers_can_say_that_a_member_is_silent() {
        // Nobody observes member 5, and nobody observes itself.
        let status = status(&[news(1, 0, &[1, 5]), news(2, 0, &[3])]);
        assert_eq!(member(&status, "n5").state, MemberState::NoAgent);
        assert_eq!(member(&status, "n1").state, MemberState::Healthy);
        let disputed = member(&status, "n3");
        assert_eq!((disputed.silent_by, disputed.observers), (1, 2));
        assert_eq!(disputed.heard_ms, Some(0.0), "member 1 hears it");
    }
}
