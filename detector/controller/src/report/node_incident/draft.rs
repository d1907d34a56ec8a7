//! Finds the object of an incident among the stored ones, and decides what is written.
//!
//! The name alone cannot find it: it contains the id of the incident, and stewards can know one death by different ids.

use super::{CLOCK_TOLERANCE_MS, NodeIncident};
use crate::model::incident::Step;
use detector_core::identity::{BootId, IncidentId};
use detector_core::verdict::Verdict;

/// Longest name of an object.
const MAX_NAME: usize = 253;

/// An object that the API server has.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredIncident {
    /// Its name.
    pub name: String,
    /// Its resource version.
    pub version: String,
    /// Its content.
    pub report: NodeIncident,
}

/// What a steward knows of an incident, and wants to be stored.
#[derive(Clone, Debug, PartialEq)]
pub struct Draft {
    /// Name of the object at the last write. None: all objects must be searched.
    pub known_name: Option<String>,
    /// Name for a new object.
    pub(super) new_name: String,
    /// Names of the objects that belong to other incidents of this steward.
    pub(super) other_names: Vec<String>,
    /// The steward has only seen the return of the node, or a late proof. It continues an object, but creates none.
    pub(super) is_only_return: bool,
    pub(super) report: NodeIncident,
}

/// One write. It must fail if an object has changed since it was read.
#[derive(Clone, Debug, PartialEq)]
pub struct WritePlan<'a> {
    /// Name of the object.
    pub name: &'a str,
    /// The object before the write. None: it is created.
    pub stored: Option<&'a StoredIncident>,
    /// Its new content.
    pub report: NodeIncident,
    /// Further objects of this incident, which two stewards have created at the same time. The new content includes
    /// theirs, and they are deleted afterwards.
    pub duplicates: Vec<&'a StoredIncident>,
}

impl Draft {
    /// Decides the write. None: there is no object to continue.
    #[must_use]
    pub fn plan<'a>(&'a self, objects: &'a [StoredIncident]) -> Option<WritePlan<'a>> {
        let mut same: Vec<&StoredIncident> =
            objects.iter().filter(|object| self.belongs_to(object)).collect();
        // All stewards choose the same one.
        same.sort_by_key(|object| (object.report.started_ms, &object.name));
        if self.is_only_return {
            same = same.pop().into_iter().collect();
        }
        let Some((first, duplicates)) = same.split_first() else {
            let mut report = self.report.clone();
            report.summarize();
            return (!self.is_only_return).then(|| WritePlan {
                name: &self.new_name,
                stored: None,
                report,
                duplicates: Vec::new(),
            });
        };
        let mut report = first.report.clone();
        for duplicate in duplicates {
            report.merge(duplicate.report.clone());
        }
        report.merge(self.report.clone());
        Some(WritePlan {
            name: &first.name,
            stored: Some(first),
            report,
            duplicates: duplicates.to_vec(),
        })
    }

    fn belongs_to(&self, object: &StoredIncident) -> bool {
        let (own, stored) = (&self.report, &object.report);
        if object.name == self.new_name || Some(&object.name) == self.known_name.as_ref() {
            return true;
        }
        if stored.node != own.node
            || stored.cause() != own.cause()
            || !is_same_boot(stored.boot, own.boot)
            || self.other_names.contains(&object.name)
        {
            return false;
        }
        if self.is_only_return {
            return stored.has_failed() && !stored.timeline.iter().any(|step| step.step == Step::Returned);
        }
        own.started_ms <= failed_until_ms(stored) && stored.started_ms <= failed_until_ms(own)
    }
}

/// Whether two ids can mean the same boot. A steward that only knows the taint of a node has none.
pub(super) fn is_same_boot(a: BootId, b: BootId) -> bool {
    a == b || a == BootId(0) || b == BootId(0)
}

/// The latest start of a silence that belongs to this incident, in ms since the epoch. If a later one begins, the host was
/// heard in between, also if no steward has recorded that.
fn failed_until_ms(report: &NodeIncident) -> u64 {
    let since_start = match (report.heard_again_ms, report.verdict) {
        (Some(heard_ms), _) => heard_ms,
        // Such a host is still heard.
        (None, Some(Verdict::Leaving | Verdict::Deaf)) => u64::MAX,
        (None, _) if report.sick.is_some() => u64::MAX,
        (None, _) => report
            .last_failure_ms()
            .unwrap_or_default()
            .saturating_add(2 * CLOCK_TOLERANCE_MS),
    };
    report.started_ms.saturating_add(since_start)
}

/// Name of a new object. Kubernetes limits its length.
pub(super) fn object_name(node: &str, incident: IncidentId) -> String {
    let end = format!(".{incident}");
    let length = node.floor_char_boundary(MAX_NAME - end.len());
    let node = node.get(..length).unwrap_or_default();
    format!("{}{end}", node.trim_end_matches(['.', '-']))
}
