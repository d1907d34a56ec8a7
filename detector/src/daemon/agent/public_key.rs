//! Keeps the public key of this host on its Node. A restore of etcd or an operator can remove it, or bring back an old one.
//! The roster shows that, so no agent must watch or poll its Node.
#![expect(
    clippy::disallowed_methods,
    reason = "this file does IO: a task of its own asks the API, so the mesh never waits for it"
)]

use std::time::Duration;

use detector::clock;
use detector::kube::agent::AgentApi;
use detector_core::roster::PublicKey;
use detector_core::time::Instant;
use tokio::sync::watch;

/// Interval between two tries to write the key. Until it is on the Node, no observer probes this host.
const RETRY: Duration = Duration::from_secs(1);

/// A key that comes back within this time belongs to another living agent, as on a cloned machine.
const RIVAL_ANSWERS: Duration = Duration::from_mins(1);

/// The last foreign key on the Node. Two agents that claim one Node must not overwrite each other for ever.
#[derive(Clone, Copy, Debug)]
enum ForeignKey {
    None,
    Replaced(PublicKey, Instant),
    Rival(PublicKey),
}

impl ForeignKey {
    fn may_replace(self, found: &PublicKey, now: Instant) -> bool {
        match self {
            Self::None => true,
            Self::Replaced(key, at) => key != *found || now.since(at) >= RIVAL_ANSWERS,
            Self::Rival(key) => key != *found,
        }
    }

    /// The state after this key was found on the Node.
    fn after(self, found: PublicKey, now: Instant) -> Self {
        if self.may_replace(&found, now) {
            Self::Replaced(found, now)
        } else {
            Self::Rival(found)
        }
    }
}

/// Starts the task. It writes the key now, and checks the Node whenever the returned sender names another key or none.
pub(super) fn keep(api: AgentApi, uid: String, key: PublicKey) -> watch::Sender<Option<PublicKey>> {
    let (sender, mut in_roster) = watch::channel(Some(key));
    tokio::spawn(async move {
        let mut foreign = ForeignKey::None;
        loop {
            let now = clock::now();
            match api
                .publish_key(&uid, &key, |found| foreign.may_replace(found, now))
                .await
            {
                Ok(found) => {
                    let other = found.filter(|found| *found != key);
                    foreign = other.map_or(foreign, |other| foreign.after(other, now));
                    if let (Some(other), ForeignKey::Rival(_)) = (other, foreign) {
                        tracing::error!(%other, "another agent uses this Node, so its key stays; is this machine a clone?");
                    } else {
                        tracing::info!(%key, "the public key is on the Node");
                    }
                }
                Err(error) => {
                    tracing::warn!(
                        error = error.to_string(),
                        "cannot write the public key to the Node; the agent tries again"
                    );
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
            loop {
                if in_roster.changed().await.is_err() {
                    return;
                }
                if *in_roster.borrow_and_update() != Some(key) {
                    break;
                }
            }
        }
    });
    sender
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_left_to_an_agent_that_answers_and_not_to_a_backup() {
        let (theirs, third) = (PublicKey([1; 32]), PublicKey([2; 32]));
        let at = |seconds| Instant(0) + Duration::from_secs(seconds);
        let replaced = ForeignKey::None.after(theirs, at(10));
        assert!(replaced.may_replace(&third, at(11)));
        assert!(
            replaced.may_replace(&theirs, at(100)),
            "the same backup was restored again"
        );
        assert!(!replaced.may_replace(&theirs, at(11)));
        let rival = replaced.after(theirs, at(11));
        assert!(!rival.may_replace(&theirs, at(10_000)));
        assert!(rival.may_replace(&third, at(12)));
    }
}
