//! Notices a restore of etcd, also when the versions have caught up again.
//!
//! A witness watches one small object. Whenever that watch continues, it asks etcd how the object looked at the version from
//! which the watch continues. Another history has another answer, unless it left the object as it was. So stewards have two
//! witnesses: a kubelet's Lease, which changes every 10 s, and the pause switch, which must never be missed.

use std::sync::Arc;

use serde::Deserialize;

use super::{PAUSES, WatchEnd, WatchEvent, WatchTarget, follow, list};
use crate::kube::client::Servers;
use detector_core::limit::Priority;
use detector_k8s::objects::is_older;
use detector_k8s::view::{Meta, Object};

/// An object of any kind.
#[derive(Deserialize)]
struct Any {
    metadata: Meta,
}

impl Object for Any {
    fn meta(&self) -> &Meta {
        &self.metadata
    }
}

/// What the watch has shown.
#[derive(Clone, Copy, Default)]
struct Shown {
    /// All changes up to this version.
    at: u64,
    /// The version of the object then. None: it did not exist.
    object: Option<u64>,
}

/// Runs without end, and tells [`WatchTarget::restores`] of each restore.
pub async fn witness(servers: Arc<Servers>, target: WatchTarget) {
    let (mut shown, mut before_end) = (Shown::default(), None);
    let (asked, watched) = (&servers, &target);
    let sink = |event: WatchEvent<Any>| {
        let mut doubted = None;
        match event {
            WatchEvent::Restored => before_end = None,
            WatchEvent::Running(false) => before_end = before_end.or(Some(shown)),
            WatchEvent::Running(true) => doubted = before_end.take(),
            WatchEvent::Complete(at) => shown.at = at,
            WatchEvent::All(all) => shown.object = version_in(&all),
            WatchEvent::Applied(object) => {
                shown.at = object.metadata.revision();
                shown.object = Some(shown.at);
            }
            WatchEvent::Gone(object) => (shown.at, shown.object) = (object.metadata.revision(), None),
        }
        async move {
            if let Some(doubted) = doubted.filter(|doubted| doubted.at > 0)
                && !is_history(doubted, asked, watched).await
            {
                tracing::warn!(
                    "etcd may have been restored; the steward starts nothing until it has listed all objects again"
                );
                watched.restores.send_replace(());
            }
            true
        }
    };
    follow(Arc::clone(&servers), target.clone(), sink).await;
}

fn version_in(all: &[Any]) -> Option<u64> {
    all.first().map(|object| object.metadata.revision())
}

/// Whether etcd has had this state. Both reads are consistent, so an API server that lags can only delay the answer.
async fn is_history(shown: Shown, servers: &Servers, target: &WatchTarget) -> bool {
    let at = shown.at.to_string();
    let then = WatchTarget {
        selectors: format!(
            "{}&resourceVersion={at}&resourceVersionMatch=Exact",
            target.selectors
        ),
        ..target.clone()
    };
    let mut failures = 0_u32;
    loop {
        let server = servers.pick(failures as usize);
        if let Ok((now, newest)) = list(&server, Priority::Normal, target).await {
            if is_older(&newest, &at) {
                return false;
            }
            match list(&server, Priority::Normal, &then).await {
                Ok((then, _)) => return version_in(&then) == shown.object,
                // The version is compacted: by a restore with `--mark-compacted`, or because the server sends no bookmarks.
                Err(WatchEnd::Relist) => return version_in(&now) == shown.object,
                Err(_) => {}
            }
        }
        failures = failures.saturating_add(1);
        tokio::time::sleep(PAUSES.pause(failures)).await;
    }
}
