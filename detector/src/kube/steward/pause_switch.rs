//! Whether this steward is paused. This module does no IO.
//!
//! Only an edit of the ConfigMap ends a pause. If the ConfigMap is deleted, or a restore of etcd brings back an older one, the
//! pause stays and is written there again.

use crate::kube::config_map::ConfigMapWrite;
use detector_controller::verdicts::{PAUSED, is_paused};
use detector_core::names;
use detector_k8s::view::ConfigMapView;

/// The pause switch, and the watches that pause this steward until they are sound.
#[derive(Debug, Default)]
pub(super) struct PauseSwitch {
    is_read: bool,
    /// The ConfigMap, as the watch shows it.
    map: Option<ConfigMapView>,
    /// The reason for the pause, if there is one.
    reason: Option<String>,
    /// Number of watches that have not listed their objects since a restore.
    unsound: usize,
}

fn reason_in(map: Option<&ConfigMapView>) -> Option<&String> {
    map?.data.get(PAUSED).filter(|value| is_paused(Some(value)))
}

impl PauseSwitch {
    /// Handles the new state of the ConfigMap. None: it does not exist.
    pub(super) fn handle_map(&mut self, map: Option<&ConfigMapView>) {
        let is_edit = self.map.as_ref().zip(map).is_some_and(|(old, new)| {
            old.metadata.uid == new.metadata.uid && old.metadata.revision() < new.metadata.revision()
        });
        let kept = self.reason.take().filter(|_| !is_edit);
        self.reason = reason_in(map).cloned().or(kept);
        (self.is_read, self.map) = (true, map.cloned());
    }

    /// Handles that a watch must list its objects again.
    pub(super) const fn handle_restored(&mut self) {
        self.unsound += 1;
    }

    /// Handles that it has done so.
    pub(super) const fn handle_relisted(&mut self) {
        self.unsound = self.unsound.saturating_sub(1);
    }

    /// The value that counts for the remediation.
    pub(super) fn value(&self) -> Option<String> {
        let is_blind = !self.is_read || self.unsound > 0;
        self.reason.clone().or_else(|| is_blind.then(String::new))
    }

    /// The write of a pause that the ConfigMap has lost.
    pub(super) fn write(&self) -> Option<ConfigMapWrite> {
        let lost = self
            .reason
            .clone()
            .filter(|_| reason_in(self.map.as_ref()).is_none())?;
        Some(ConfigMapWrite {
            name: names::SETTINGS,
            resource_version: self.map.as_ref().map(|map| map.metadata.resource_version.clone()),
            data: Some((PAUSED, lost)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(uid: &str, version: u32, value: Option<&str>) -> ConfigMapView {
        let mut map = ConfigMapView::default();
        (map.metadata.uid, map.metadata.resource_version) = (uid.to_owned(), version.to_string());
        map.data
            .extend(value.map(|value| (PAUSED.to_owned(), value.to_owned())));
        map
    }

    #[test]
    fn only_an_edit_ends_a_pause() {
        for (case, next, stays) in [
            ("key removed", Some(map("a", 51, None)), false),
            ("false", Some(map("a", 51, Some("false"))), false),
            ("restored", Some(map("a", 20, None)), true),
            ("restored to false", Some(map("a", 20, Some("false"))), true),
            ("deleted", None, true),
            ("created anew", Some(map("b", 60, None)), true),
        ] {
            let mut switch = PauseSwitch::default();
            switch.handle_map(Some(&map("a", 50, Some("work"))));
            assert_eq!(switch.write(), None);
            switch.handle_map(next.as_ref());
            assert_eq!(switch.value().as_deref(), stays.then_some("work"), "{case}");
            let write = switch.write().map(|write| (write.resource_version, write.data));
            let version = next.map(|map| map.metadata.resource_version);
            assert_eq!(
                write,
                stays.then(|| (version, Some((PAUSED, "work".to_owned())))),
                "{case}"
            );
        }
    }

    /// The stewards may lack the right to write it back.
    #[test]
    fn operator_can_end_a_pause_that_the_config_map_has_lost() {
        let mut switch = PauseSwitch::default();
        for (version, value) in [(50, Some("work")), (20, None), (20, None)] {
            switch.handle_map(Some(&map("a", version, value)));
            assert!(switch.value().is_some());
        }
        switch.handle_map(Some(&map("a", 21, Some("false"))));
        assert_eq!(switch.value(), None);
    }

    #[test]
    fn steward_is_paused_until_all_its_watches_are_sound() {
        let mut switch = PauseSwitch::default();
        let mut is_paused_after = |change: fn(&mut PauseSwitch)| {
            change(&mut switch);
            assert_eq!(switch.write(), None);
            is_paused(switch.value().as_deref())
        };
        assert!(is_paused_after(PauseSwitch::handle_restored));
        assert!(
            is_paused_after(PauseSwitch::handle_relisted),
            "the switch is not read yet"
        );
        assert!(!is_paused_after(|switch| switch.handle_map(None)));
        assert!(is_paused_after(PauseSwitch::handle_restored));
        assert!(is_paused_after(PauseSwitch::handle_restored));
        assert!(is_paused_after(PauseSwitch::handle_relisted));
        assert!(!is_paused_after(PauseSwitch::handle_relisted));
    }
}
