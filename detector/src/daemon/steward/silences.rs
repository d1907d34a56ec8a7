//! The task that takes the silences from the judge, and adds them to the stored history and to the pauses of each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use detector::clock;
use detector::disk::StateDir;
use detector::kube::client::{Reply, Servers};
use detector::mailbox::Outbox;
use detector::metrics::silences::SilenceMetric;
use detector::realtime::steward::ToSteward;
use detector_core::move_after::{self, Pauses};
use detector_core::names;
use detector_core::profile::Profile;
use detector_core::steward::silences::{INTERVAL, KEY, SeenSilences, SilenceHistory, SilenceRecorder};
use detector_core::time::Wall;
use detector_k8s::http::{self, Http, config_map};
use detector_k8s::view::ConfigMapView;
use serde_json::json;
use tokio::sync::{mpsc, watch};

use crate::daemon::roster::Names;

/// Time limit for a request. A read and a write together take less than [`INTERVAL`].
const TIMEOUT: Duration = Duration::from_secs(4);

/// How often the judge is asked. A node must have learned from a pause before the next one moves its pods.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

/// The stored texts, by their keys.
type Texts = BTreeMap<String, String>;

/// Where the history is stored.
pub(super) enum SilenceStore {
    /// The ConfigMap that all stewards share.
    ConfigMap(Arc<Servers>),
    /// With a static roster, each steward has a file of its own. It has no pauses, because no pod moves.
    File(StateDir),
}

impl SilenceStore {
    /// The time on which all writers agree.
    fn wall(&self) -> Wall {
        match self {
            Self::ConfigMap(servers) => servers.correct_clock(clock::wall()),
            Self::File(_) => clock::wall(),
        }
    }

    /// Reads the texts, and the resource version of a ConfigMap that exists.
    async fn read(&self) -> anyhow::Result<(Texts, Option<String>)> {
        let servers = match self {
            Self::File(state) => {
                let history = state.read_silences()?.map(|text| (KEY.to_owned(), text));
                return Ok((Texts::from_iter(history), None));
            }
            Self::ConfigMap(servers) => servers,
        };
        let Some(reply) = send(servers, &http::get(config_map(names::SILENCES)), 404).await? else {
            return Ok((Texts::new(), None));
        };
        let map: ConfigMapView = serde_json::from_slice(&reply.body)?;
        Ok((map.data, Some(map.metadata.resource_version)))
    }

    /// Replaces these texts of the state that had this version. Returns false if another steward was faster.
    async fn write(&self, texts: &Texts, version: Option<String>) -> anyhow::Result<bool> {
        let servers = match self {
            Self::File(state) => {
                texts
                    .get(KEY)
                    .map(|text| state.write_silences(text))
                    .transpose()?;
                return Ok(true);
            }
            Self::ConfigMap(servers) => servers,
        };
        let request = match version {
            Some(version) => {
                let body = json!({"metadata": {"resourceVersion": version}, "data": texts});
                http::patch(config_map(names::SILENCES), http::MERGE, body)
            }
            None => {
                let path = format!("/api/v1/namespaces/{}/configmaps", names::NAMESPACE);
                let body = json!({"metadata": {"name": names::SILENCES}, "data": texts});
                http::with_body("POST", path, body)
            }
        };
        Ok(send(servers, &request, 409).await?.is_some())
    }
}

/// Sends a request once. None: the answer has the status `expected`.
async fn send(servers: &Servers, request: &Http, expected: u16) -> anyhow::Result<Option<Reply>> {
    let Http { method, path, .. } = request;
    match servers.pick(0).send_watched(request, TIMEOUT).await {
        Ok(reply) if reply.code == expected => Ok(None),
        Ok(reply) if reply.code < 300 => Ok(Some(reply)),
        Ok(reply) => bail!("{method} {path}: status {}", reply.code),
        Err(reason) => bail!("{method} {path}: {reason}"),
    }
}

/// Parts of the task.
pub(super) struct SilenceKeeper {
    pub(super) store: SilenceStore,
    pub(super) judge: Outbox<ToSteward>,
    pub(super) names: watch::Receiver<Names>,
    pub(super) metric: SilenceMetric,
}

impl SilenceKeeper {
    /// Runs until `answers` of the judge is closed.
    pub(super) async fn run(self, profile: Profile, mut answers: mpsc::Receiver<SeenSilences>) {
        let mut recorder = SilenceRecorder::new(profile);
        let mut timer = clock::shared_interval(ASK_INTERVAL);
        let (mut is_failing, mut save_at) = (false, clock::now());
        loop {
            let seen = tokio::select! {
                _ = timer.tick() => {
                    self.judge.post(ToSteward::Silences);
                    continue;
                }
                seen = answers.recv() => match seen {
                    Some(seen) => seen,
                    None => return,
                },
            };
            let name = |id| self.names.borrow().get(&id).cloned();
            recorder.handle_seen(&seen, name, self.store.wall());
            let is_urgent = !is_failing && recorder.pauses().next().is_some();
            if !is_urgent && (!recorder.is_due() || clock::now() < save_at) {
                continue;
            }
            save_at = clock::now() + INTERVAL;
            let result = self.save(&mut recorder).await;
            if let (Err(error), false) = (&result, is_failing) {
                let problem = format!("{error:#}");
                tracing::warn!(
                    problem,
                    "cannot store the history of silences; the steward keeps trying"
                );
            }
            is_failing = result.is_err();
        }
    }

    /// Brings the stored texts up to date. If another steward was faster, the next call does so.
    async fn save(&self, recorder: &mut SilenceRecorder) -> anyhow::Result<()> {
        let (stored, version) = self.store.read().await?;
        let (now_ms, mut changed) = (self.store.wall().ms, Texts::new());
        // The watch reports a damaged text, and the next pause replaces it.
        let old_pauses = Pauses::decode(&stored).unwrap_or_default();
        let pauses = recorder.learn(&old_pauses, now_ms);
        changed.extend((pauses != old_pauses).then(|| (move_after::KEY.to_owned(), pauses.encode())));
        // A history that cannot be read is not replaced, because a newer steward may have written it.
        let old = stored.get(KEY).map(|text| SilenceHistory::decode(text));
        let history = old.unwrap_or_else(|| Ok(SilenceHistory::default())).map(|old| {
            self.metric.set(&old);
            Some(recorder.merge(&old, now_ms)).filter(|history| *history != old)
        });
        if let Ok(Some(history)) = &history {
            changed.insert(KEY.to_owned(), history.encode()?);
        }
        if changed.is_empty() || self.store.write(&changed, version).await? {
            recorder.handle_saved();
            history
                .iter()
                .flatten()
                .for_each(|history| self.metric.set(history));
        }
        let history = history.map(drop).map_err(anyhow::Error::msg);
        history.context("delete the stored history to start a new one")
    }
}
