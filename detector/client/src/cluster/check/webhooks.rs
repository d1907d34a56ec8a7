//! The admission webhooks of a cluster, and which of them the API server calls for a write of the stewards.

use std::fmt;

use detector_controller::rehearsal::report::Write;
use detector_k8s::objects::Labels;
pub(super) use detector_k8s::objects::webhook::STEWARDS_EXEMPTION as EXEMPTION;
use detector_k8s::objects::webhook::{Admission, Phase, Webhook};
use detector_k8s::view::WebhooksView;

/// A webhook, and the object in which an operator finds it.
#[derive(Debug)]
pub(super) struct ConfiguredWebhook {
    pub(super) phase: Phase,
    configuration: String,
    pub(super) webhook: Webhook,
}

/// The labels by which webhooks select a write. None: they could not be read, so each selector may match.
#[derive(Debug, Default)]
pub(super) struct Target {
    pub(super) object: Option<Labels>,
    pub(super) namespace: Option<Labels>,
}

/// A write, as admission sees it.
pub(super) const fn admission(write: Write) -> Admission {
    match write {
        Write::Taint => Admission::NODE,
        Write::Slice => Admission::SLICE,
        Write::Handover => Admission::POD,
        Write::Mark => Admission::POD_STATUS,
    }
}

impl ConfiguredWebhook {
    /// The webhooks of one configuration.
    pub(super) fn all_of(view: WebhooksView, phase: Phase) -> impl Iterator<Item = Self> {
        view.webhooks.into_iter().map(move |webhook| Self {
            phase,
            configuration: view.metadata.name.clone(),
            webhook,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.webhook.name
    }

    /// Whether the API server may call it for this write. Of `matchConditions`, only [`EXEMPTION`] is understood.
    pub(super) fn matches(&self, write: Write, target: &Target) -> bool {
        !self.webhook.has_condition(EXEMPTION)
            && self.webhook.matches(
                admission(write),
                target.object.as_ref(),
                target.namespace.as_ref(),
            )
    }
}

impl fmt::Display for ConfiguredWebhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (in {}/{})",
            self.name(),
            self.phase.resource(),
            self.configuration
        )
    }
}
