//! IO: an agent's source of the roster. It watches the ConfigMaps that the stewards write: one with the stewards, and
//! usually one with the members. Only a large roster has more of them.
#![expect(clippy::disallowed_methods, reason = "an IO file: watches are tasks")]

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::kube::client::Servers;
use crate::kube::watch::{KnownVersion, WatchEvent, WatchTarget, follow};
use detector_core::gossip::ReceivedRoster;
use detector_core::names;
use detector_core::roster::shard::{MEMBERS, STEWARDS, Shards};
use detector_core::roster::{Roster, RosterRevision};
use detector_k8s::view::ConfigMapView;

/// After an outage in which all stewards were replaced, the agents list the new ones within this time. The list is short.
const STEWARDS_SPREAD: Duration = Duration::from_secs(5);

/// After an outage in which the members have changed, the first agents list them. The others copy the list from these.
const MEMBERS_SPREAD: Duration = Duration::from_secs(60);

/// The watches, and the roster that they have shown.
pub struct RosterWatch {
    servers: Arc<Servers>,
    /// For further watches. Only the running ones keep the channel open.
    sender: mpsc::WeakSender<Text>,
    /// Each changed ConfigMap.
    texts: mpsc::Receiver<Text>,
    /// The end of all watches is reported once. An error at each call would starve the main loop.
    is_end_reported: bool,
    /// Number of ConfigMaps with members that are watched.
    watched: usize,
    shards: Shards,
    last: Option<Roster>,
    /// The newest resource version of a ConfigMap, or of a copy.
    revision: u64,
    /// A newer roster that another agent has sent.
    copied: Option<(Roster, u64)>,
    /// The newest version at which the own roster is known to be valid. After an outage, the watches continue from there. So
    /// thousands of agents do not all list the ConfigMaps at once.
    known: watch::Sender<u64>,
}

/// The text of a ConfigMap.
struct Text {
    map: &'static str,
    revision: u64,
    text: String,
}

impl RosterWatch {
    /// Starts the watches.
    #[must_use]
    pub fn start(servers: &Arc<Servers>) -> Self {
        let (sender, texts) = mpsc::channel(16);
        let mut watch = Self {
            servers: Arc::clone(servers),
            sender: sender.downgrade(),
            texts,
            is_end_reported: false,
            watched: 0,
            shards: Shards::default(),
            last: None,
            revision: 0,
            copied: None,
            known: watch::Sender::new(0),
        };
        watch.follow(names::STEWARDS, STEWARDS, STEWARDS_SPREAD);
        watch.follow_shards();
        watch
    }

    /// Watches the ConfigMaps that the roster has now. These watches stay when the roster becomes smaller.
    fn follow_shards(&mut self) {
        for name in names::ROSTER_SHARDS
            .iter()
            .take(self.shards.count())
            .skip(self.watched)
        {
            self.follow(name, MEMBERS, MEMBERS_SPREAD);
        }
        self.watched = self.watched.max(self.shards.count());
    }

    /// Starts to watch the text under this key of a ConfigMap.
    fn follow(&self, name: &'static str, key: &'static str, spread: Duration) {
        let Some(sender) = self.sender.upgrade() else {
            return;
        };
        let target = WatchTarget {
            known: Some(KnownVersion {
                newest: self.known.subscribe(),
                spread,
            }),
            ..WatchTarget::config_map(name)
        };
        tokio::spawn(follow(
            Arc::clone(&self.servers),
            target,
            move |event: WatchEvent<ConfigMapView>| {
                let maps = match event {
                    WatchEvent::All(maps) => maps,
                    WatchEvent::Applied(map) => vec![map],
                    // The agent keeps the last known roster if its ConfigMap is deleted.
                    WatchEvent::Gone(_)
                    | WatchEvent::Restored
                    | WatchEvent::Running(_)
                    | WatchEvent::Complete(_) => Vec::new(),
                };
                let map = maps.into_iter().find(|map| map.metadata.name == name);
                let text = map.and_then(|mut map| {
                    Some(Text {
                        map: name,
                        revision: map.metadata.revision(),
                        text: map.data.remove(key)?,
                    })
                });
                let sender = sender.clone();
                async move {
                    match text {
                        Some(text) => sender.send(text).await.is_ok(),
                        None => !sender.is_closed(),
                    }
                }
            },
        ));
    }

    /// Handles a newer roster that another agent has sent. The next call of [`Self::next`] returns it. If the API server
    /// answers again, its roster replaces this one.
    ///
    /// # Errors
    /// The text is not the one that a steward has signed, or the API server has sent a newer one meanwhile.
    pub fn handle_copy(&mut self, copy: &ReceivedRoster) -> Result<(), String> {
        let RosterRevision { newest, complete } = copy.version.revision;
        if newest <= self.revision {
            return Err("the API server has sent a newer one".to_owned());
        }
        let roster = copy.read()?;
        // The next change of one ConfigMap is combined with the others. These must belong to the same roster.
        self.shards = Shards::of(&roster).map_err(|error| error.to_string())?;
        self.last = Some(roster.clone());
        self.copied = Some((roster, newest));
        self.revision = newest;
        self.handle_revision(complete);
        Ok(())
    }

    /// A steward has signed that the own roster contains all changes up to this version. 0: none does so any more. If that
    /// lasts, a watch that has been interrupted lists again, because etcd may have been restored.
    pub fn handle_revision(&self, revision: u64) {
        self.known.send_replace(revision);
    }

    /// Returns the current roster at the first call, and its newest resource version. Each later call waits for a change.
    ///
    /// # Errors
    /// The text of a ConfigMap is invalid. The last roster stays valid, and the next call waits for a new text.
    pub async fn next(&mut self) -> Result<(Roster, u64), String> {
        let error = |map: &str, problem: &dyn std::fmt::Display| {
            format!("roster ConfigMap {}/{map}: {problem}", names::NAMESPACE)
        };
        if let Some(copied) = self.copied.take() {
            return Ok(copied);
        }
        loop {
            let Some(Text { map, revision, text }) = self.texts.recv().await else {
                if std::mem::replace(&mut self.is_end_reported, true) {
                    return std::future::pending().await;
                }
                return Err(error(names::ROSTER, &"its watch has ended"));
            };
            let read = if map == names::STEWARDS {
                self.shards.handle_stewards(&text)
            } else {
                self.shards.handle_members(&text)
            };
            read.map_err(|problem| error(map, &problem))?;
            self.revision = self.revision.max(revision);
            self.follow_shards();
            if let Some(roster) = self.shards.roster()
                && self.last.as_ref() != Some(&roster)
            {
                self.last = Some(roster.clone());
                return Ok((roster, self.revision));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]

    use std::collections::BTreeMap;
    use std::sync::Mutex;

    use detector_core::roster::{Member, shard};
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// The ConfigMaps of an API server: key and text of each.
    type Texts = BTreeMap<&'static str, (&'static str, String)>;

    /// Answers lists with one ConfigMap, and notes its name. Leaves watches open.
    async fn serve(stream: TcpStream, texts: &Texts, asked: &Mutex<Vec<String>>) -> Option<()> {
        let mut stream = BufReader::new(stream);
        let mut path = String::new();
        stream.read_line(&mut path).await.ok()?;
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            stream.read_line(&mut line).await.ok()?;
        }
        let name = path.split("metadata.name%3D").nth(1)?.split(['&', ' ']).next()?;
        if path.contains("watch=true") {
            let head = "HTTP/1.1 200 x\r\ncontent-type: application/json\r\n\r\n";
            stream.get_mut().write_all(head.as_bytes()).await.ok()?;
            std::future::pending::<()>().await;
        }
        asked.lock().unwrap().push(name.to_owned());
        let item = |(key, text): &(&str, String)| json!({"metadata": {"name": name}, "data": {*key: text}});
        let items: Vec<_> = texts.get(name).map(item).into_iter().collect();
        let body = json!({"metadata": {"resourceVersion": "1"}, "items": items}).to_string();
        let head = format!(
            "HTTP/1.1 200 x\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        stream.get_mut().write_all((head + &body).as_bytes()).await.ok()
    }

    /// Reads the roster from an API server that has it in so many ConfigMaps. Returns the names of those that the agent
    /// has read.
    async fn read(roster: &Roster, shards: usize) -> (Roster, Vec<String>) {
        let members = shard::encode_members(roster, shards);
        let members = members.into_iter().map(|text| (MEMBERS, text));
        let mut texts: Texts = names::ROSTER_SHARDS.into_iter().zip(members).collect();
        texts.insert(names::STEWARDS, (STEWARDS, shard::encode_stewards(roster)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let asked = Arc::new(Mutex::new(Vec::new()));
        let names = Arc::clone(&asked);
        tokio::spawn(async move {
            let texts = Arc::new(texts);
            while let Ok((stream, _)) = listener.accept().await {
                let (texts, names) = (Arc::clone(&texts), Arc::clone(&names));
                tokio::spawn(async move { serve(stream, &texts, &names).await });
            }
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": server}}], "users": [{"name": "u", "user": {}}],
        });
        std::fs::write(file.path(), config.to_string()).unwrap();
        let servers = Servers::connect(Some(file.path())).await.unwrap();
        let (found, _) = RosterWatch::start(&servers).next().await.unwrap();
        let mut asked = asked.lock().unwrap().clone();
        asked.sort_unstable();
        (found, asked)
    }

    #[tokio::test]
    async fn agent_reads_only_the_config_maps_that_the_roster_has() {
        let member = |number: u8| Member {
            name: format!("n{number}"),
            uid: format!("uid-{number}"),
            addresses: vec![[10, 0, 0, number].into()],
            zone: String::new(),
            key: None,
            control_plane: false,
            leaving: false,
        };
        let roster = Roster::new((0..40).map(member), vec![]);
        for shards in [1, 3, 5] {
            let (found, asked) = read(&roster, shards).await;
            assert_eq!(found, roster);
            let mut expected = names::ROSTER_SHARDS[..shards].to_vec();
            expected.push(names::STEWARDS);
            assert_eq!(asked, expected);
        }
    }
}
