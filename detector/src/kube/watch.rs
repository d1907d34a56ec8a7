//! IO: lists a collection of objects, and then watches it without end. Only the needed fields are kept.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: a silent watch is restarted after a time limit"
)]

mod witness;

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use kube::core::WatchEvent as ApiEvent;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, watch};

use crate::clock;
use crate::kube::client::{Reply, Server, Servers, WatchStart};
use detector_core::backoff::{Backoff, with_jitter};
use detector_core::limit::Priority;
use detector_core::names;
use detector_k8s::http;
use detector_k8s::objects::is_older;
use detector_k8s::pages::{self, NextPage};
use detector_k8s::view::{Object, Page};
pub use witness::witness;

/// Maximum number of objects in a page. One answer then has a few megabytes at most.
const PAGE: usize = 500;

/// Time in seconds after which the server ends a watch. The next watch may use another server.
const WATCH_SECONDS: u64 = 270;

/// The API server sends a bookmark every minute. A watch without one for this time is restarted.
const SILENCE: Duration = Duration::from_secs(90);

/// Time limit for a page of a list, and for the start of a watch.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// Shortest pause between two watches.
const PAUSE: Duration = Duration::from_millis(100);

/// The pauses after failures. The request limit backs off too, but it does not see what is wrong with a watch that has
/// started, or with one that is forbidden.
const PAUSES: Backoff = Backoff::new(PAUSE, Duration::from_secs(5));

/// After an outage, the server may have forgotten the version from which a watch must continue. The watch then waits so long
/// for a later version at which the objects are known. Stewards name one after their own lists.
const KNOWN_WAIT: Duration = Duration::from_secs(10);

/// The collection that a watch follows.
#[derive(Clone, Debug, Default)]
pub struct WatchTarget {
    /// Path of the collection.
    pub path: String,
    /// Selectors, percent-encoded and separated by `&`. Empty for all objects.
    pub selectors: String,
    /// With it, the watch can continue after an outage without a new list.
    pub known: Option<KnownVersion>,
    /// The watches that share this lock list one at a time.
    pub list_lock: Arc<Mutex<()>>,
    /// The watches that share this all list again when one of them finds that etcd was restored.
    pub restores: watch::Sender<()>,
}

/// Knowledge about the objects that does not come from the API server.
#[derive(Clone, Debug)]
pub struct KnownVersion {
    /// The newest version at which the objects are known. 0: no steward confirms them now.
    pub newest: watch::Receiver<u64>,
    /// If there is no later one, all agents list the objects within this time.
    pub spread: Duration,
}

impl WatchTarget {
    /// One ConfigMap of our namespace.
    #[must_use]
    pub fn config_map(name: &str) -> Self {
        Self::named(
            format!("/api/v1/namespaces/{}/configmaps", names::NAMESPACE),
            name,
        )
    }

    /// One object of the collection at this path.
    #[must_use]
    pub fn named(path: String, name: &str) -> Self {
        Self {
            path,
            selectors: format!("fieldSelector=metadata.name%3D{name}"),
            ..Self::default()
        }
    }

    /// Waits for a version after `last` at which the objects are known. `None`: a list is necessary.
    async fn wait_for_later_version(&mut self, last: &str) -> Option<String> {
        let last = last.parse::<u64>().ok()?;
        let known = self.known.as_mut()?;
        let patience = known.patience();
        let later = known.newest.wait_for(|known| *known > last);
        let later = tokio::time::timeout(patience, later).await.ok()?.ok()?;
        Some(later.to_string())
    }
}

impl KnownVersion {
    /// The time for which this agent waits for a steward's word before it lists the objects.
    fn patience(&self) -> Duration {
        let permille = u32::try_from(clock::random().unwrap_or(0) % 1_000).unwrap_or(0);
        KNOWN_WAIT + self.spread / 1_000 * permille
    }

    /// Returns when no steward has confirmed the objects for so long.
    async fn doubted(mut self, patience: Duration) {
        while self.newest.wait_for(|known| *known == 0).await.is_ok() {
            let confirmed = self.newest.wait_for(|known| *known > 0);
            if tokio::time::timeout(patience, confirmed).await.is_err() {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}

/// A change that a watch shows.
#[derive(Clone, Debug)]
pub enum WatchEvent<T> {
    /// etcd was restored from a backup, so all that was shown may be wrong. [`Self::All`] follows, perhaps with lower versions.
    Restored,
    /// The watch has started, or has ended. Changes show only while it runs.
    Running(bool),
    /// All changes up to this version were shown.
    Complete(u64),
    /// All objects of the collection. A known object that is missing here was deleted.
    All(Vec<T>),
    /// A new or changed object.
    Applied(T),
    /// A deleted object.
    Gone(T),
}

/// Why a watch ended.
enum WatchEnd {
    /// The next watch continues from the same version.
    Resume,
    /// The version is too old for the server. The collection must be listed again.
    Relist,
    /// The watch may have skipped changes. The collection must be listed at once.
    Doubted,
    /// The server failed, for this reason.
    Failed(String),
}

impl WatchEnd {
    fn failed(reason: impl Display) -> Self {
        Self::Failed(reason.to_string())
    }

    /// The server has refused to list or to watch.
    fn refused(reply: &Reply) -> Self {
        match reply.code {
            410 => Self::Relist,
            code => Self::Failed(format!("status {code}")),
        }
    }
}

/// Follows a collection until `sink` returns false.
pub async fn follow<T, F>(
    servers: Arc<Servers>,
    target: WatchTarget,
    sink: impl FnMut(WatchEvent<T>) -> F + Send,
) where
    T: Object + DeserializeOwned + Send + 'static,
    F: Future<Output = bool> + Send,
{
    follow_with(Priority::Normal, servers, target, sink).await;
}

/// The same, but its lists and the starts of its watches have this priority in the request limit.
pub async fn follow_with<T, F>(
    priority: Priority,
    servers: Arc<Servers>,
    mut target: WatchTarget,
    mut sink: impl FnMut(WatchEvent<T>) -> F + Send,
) where
    T: Object + DeserializeOwned + Send + 'static,
    F: Future<Output = bool> + Send,
{
    // The version up to which all changes are known.
    let mut version = String::new();
    let (mut is_listed, mut failures) = (false, 0_u32);
    // Whether a watch has ended early since the last list. If etcd was restored meanwhile, the next one has continued at a
    // version of the lost history, and skips all changes below it.
    let mut was_broken = false;
    let mut restores = target.restores.subscribe();
    loop {
        if restores.borrow_and_update().has_changed() && !version.is_empty() {
            (version, is_listed) = (String::new(), false);
            if !sink(WatchEvent::Restored).await {
                return;
            }
        }
        let server = servers.pick(failures as usize);
        let end = if is_listed {
            let (began, known) = (clock::now(), target.known.clone().filter(|_| was_broken));
            let stop = interruption(server.renewed(), restores.clone(), known);
            let watching = watch(
                &server,
                priority,
                &target,
                &mut version,
                &mut sink,
                &mut failures,
                stop,
            );
            let end = match watching.await {
                Some(end) if sink(WatchEvent::Running(false)).await => end,
                _ => return,
            };
            was_broken |= clock::now().since(began).as_secs().abs_diff(WATCH_SECONDS) > 3;
            end
        } else {
            match list(&server, priority, &target).await {
                Ok((all, at)) => {
                    let is_restored = is_older(&at, &version);
                    if is_restored {
                        target.restores.send_replace(());
                        restores.mark_unchanged();
                    }
                    (version, is_listed, was_broken, failures) = (at, true, false, 0);
                    if is_restored && !sink(WatchEvent::Restored).await
                        || !sink(WatchEvent::All(all)).await
                        || !sink(complete(&version)).await
                    {
                        return;
                    }
                    continue;
                }
                Err(end) => end,
            }
        };
        let pause = match end {
            // Without this pause, a server that ends each watch at once would get requests all the time.
            WatchEnd::Resume => PAUSE,
            WatchEnd::Relist => {
                match target.wait_for_later_version(&version).await {
                    Some(later) => (version, was_broken) = (later, false),
                    None => is_listed = false,
                }
                PAUSE
            }
            WatchEnd::Doubted => {
                is_listed = false;
                PAUSE
            }
            WatchEnd::Failed(reason) => {
                tracing::warn!(
                    path = target.path,
                    reason,
                    failures,
                    "a watch failed; starting it again"
                );
                failures = failures.saturating_add(1);
                with_jitter(PAUSES.pause(failures), clock::random().unwrap_or(0))
            }
        };
        let _either = tokio::time::timeout(pause, restores.clone().changed()).await;
    }
}

/// Returns when a running watch must end. After new connections, it continues on another server if there is one.
async fn interruption(
    mut renewed: watch::Receiver<u64>,
    mut restores: watch::Receiver<()>,
    known: Option<KnownVersion>,
) -> WatchEnd {
    let doubted = known.map(|known| known.clone().doubted(known.patience()));
    tokio::select! {
        biased;
        _ = renewed.changed() => WatchEnd::Resume,
        _ = restores.changed() => WatchEnd::Resume,
        Some(()) = OptionFuture::from(doubted) => WatchEnd::Doubted,
    }
}

/// Versions are numbers. If a server has others, nothing can be compared.
fn complete<T>(version: &str) -> WatchEvent<T> {
    WatchEvent::Complete(version.parse().unwrap_or(0))
}

async fn list<T: Object + DeserializeOwned>(
    server: &Server,
    priority: Priority,
    target: &WatchTarget,
) -> Result<(Vec<T>, String), WatchEnd> {
    let _alone = target.list_lock.lock().await;
    let mut all = Vec::new();
    let mut next = None;
    loop {
        let mut path = pages::path(&target.path, PAGE, next.as_ref());
        if !target.selectors.is_empty() {
            path = format!("{path}&{}", target.selectors);
        }
        let http = http::get(path);
        let turn = server.turn_within(priority, &http, LIST_TIMEOUT).await;
        let reply = server
            .send(turn.map_err(WatchEnd::failed)?, &http, LIST_TIMEOUT)
            .await
            .map_err(WatchEnd::failed)?;
        if reply.code != 200 {
            return Err(WatchEnd::refused(&reply));
        }
        let page: Page<T> = serde_json::from_slice(&reply.body)
            .map_err(|error| WatchEnd::failed(format!("invalid list: {error}")))?;
        all.extend(page.items);
        next = NextPage::after(&page.metadata);
        if next.is_none() {
            return Ok((all, page.metadata.resource_version));
        }
    }
}

/// Runs one watch until it ends. `None` if `sink` returned false.
async fn watch<T, F>(
    server: &Server,
    priority: Priority,
    target: &WatchTarget,
    version: &mut String,
    sink: &mut (impl FnMut(WatchEvent<T>) -> F + Send),
    failures: &mut u32,
    stop: impl Future<Output = WatchEnd> + Send,
) -> Option<WatchEnd>
where
    T: Object + DeserializeOwned + Send + 'static,
    F: Future<Output = bool> + Send,
{
    let mut path = format!(
        "{}?watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&resourceVersion={version}",
        target.path
    );
    if !target.selectors.is_empty() {
        path = format!("{path}&{}", target.selectors);
    }
    let http = http::get(path);
    let mut stop = pin!(stop);
    let start = async {
        let turn = server.turn_within(priority, &http, LIST_TIMEOUT).await?;
        server.start_watch(turn, &http, LIST_TIMEOUT).await
    };
    let started = tokio::select! {
        biased;
        end = &mut stop => return Some(end),
        started = start => started,
    };
    let mut lines = match started {
        Ok(WatchStart::Running(lines)) => lines,
        Ok(WatchStart::Refused(reply)) => return Some(WatchEnd::refused(&reply)),
        Err(reason) => return Some(WatchEnd::failed(reason)),
    };
    if !sink(WatchEvent::Running(true)).await {
        return None;
    }
    loop {
        let next = tokio::select! {
            biased;
            end = &mut stop => return Some(end),
            next = tokio::time::timeout(SILENCE, lines.next()) => next,
        };
        let line = match next {
            Ok(Ok(Some(line))) => line,
            Ok(Ok(None)) => return Some(WatchEnd::Resume),
            Ok(Err(reason)) => return Some(WatchEnd::failed(reason)),
            Err(_) => return Some(WatchEnd::failed("it was silent")),
        };
        let event = match serde_json::from_slice::<ApiEvent<T>>(&line) {
            Ok(event) => event,
            Err(error) => return Some(WatchEnd::failed(format!("invalid event: {error}"))),
        };
        *failures = 0;
        let wants_more = match event {
            ApiEvent::Added(object) | ApiEvent::Modified(object) => {
                version.clone_from(&object.meta().resource_version);
                sink(WatchEvent::Applied(object)).await
            }
            ApiEvent::Deleted(object) => {
                version.clone_from(&object.meta().resource_version);
                sink(WatchEvent::Gone(object)).await
            }
            ApiEvent::Bookmark(bookmark) => {
                *version = bookmark.metadata.resource_version;
                sink(complete(version)).await
            }
            ApiEvent::Error(status) if status.code == 410 => return Some(WatchEnd::Relist),
            ApiEvent::Error(status) => return Some(WatchEnd::failed(status)),
        };
        if !wants_more {
            return None;
        }
    }
}

#[cfg(test)]
mod tests;
