//! Admission webhooks that could keep a gate shut for ever.
//!
//! A host without guards opens its gate only by a write to its Node. The API server cannot reach a webhook that runs behind a
//! shut gate, and behind its own gate it reaches none at all.

use crate::objects::Labels;
use crate::objects::webhook::{Admission, Webhook};

/// The `matchCondition` under which a webhook does not get the agents' requests.
pub const AGENTS_EXEMPTION: &str =
    "request.userInfo.username != 'system:serviceaccount:node-failure-detector:agent'";

/// For how many seconds unreachable webhooks may delay the write. The agent gives it up after 8 s.
const MAX_DELAY_SECONDS: u32 = 5;

/// The timeout of a webhook that names none.
const DEFAULT_TIMEOUT_SECONDS: u32 = 10;

/// The webhooks that make the agent's write to a Node with these labels fail if they cannot be reached: those with `Fail`, and
/// those with `Ignore` if their timeouts add up to too much. Of `matchConditions`, only [`AGENTS_EXEMPTION`] is understood.
pub fn blocking_webhooks<'a>(all: impl Iterator<Item = &'a Webhook>, node: &Labels) -> Vec<&'a Webhook> {
    let is_called = |webhook: &&Webhook| {
        webhook.matches(Admission::NODE, Some(node), None) && !webhook.has_condition(AGENTS_EXEMPTION)
    };
    let mut called: Vec<&Webhook> = all.filter(is_called).collect();
    let delay = called
        .iter()
        .filter(|webhook| webhook.is_optional())
        .map(|webhook| webhook.timeout_seconds.unwrap_or(DEFAULT_TIMEOUT_SECONDS))
        .fold(0, u32::saturating_add);
    called.retain(|webhook| !webhook.is_optional() || delay > MAX_DELAY_SECONDS);
    called
}
