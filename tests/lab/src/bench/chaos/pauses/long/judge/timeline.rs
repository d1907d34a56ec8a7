//! What happened around a gap, for whoever looks for the cause of a violation.

use std::iter::once;

use super::Case;
use crate::bench::chaos::pauses::long::history::{Pod, time};
use crate::bench::chaos::pauses::long::workloads::Workload;

impl Case<'_> {
    /// A line for each change of a pod, and for each call whose outcome differs from the one before it.
    pub(super) fn timeline(self) -> Vec<String> {
        let mut lines = Vec::new();
        let worlds = || self.worlds().map(|(_, world)| world);
        for ((at, world), before) in self.worlds().zip(once(None).chain(worlds().map(Some))) {
            let old = |name| before.and_then(|before| before.pods.get(name));
            let changed = world.pods.iter().filter(|(name, pod)| old(*name) != Some(pod));
            lines.extend(changed.map(|(name, pod)| (at, format!("{name} {}", state(pod)))));
            let names = before.iter().flat_map(|before| before.pods.keys());
            let ended = names.filter(|name| !world.pods.contains_key(*name));
            lines.extend(ended.map(|name| (at, format!("{name} ends"))));
        }
        for workload in Workload::SERVING {
            let mut calls = Vec::from_iter(self.calls(workload));
            // Several pods take turns anyway.
            let is_balanced = workload == Workload::Web;
            calls.dedup_by(|a, b| {
                a.outcome == b.outcome || (is_balanced && a.outcome.is_ok() && b.outcome.is_ok())
            });
            let line = |outcome| format!("{} is called: {outcome:?}", workload.name());
            lines.extend(calls.iter().map(|call| (time(call.began), line(&call.outcome))));
        }
        lines.sort();
        let lines = lines.iter();
        lines
            .map(|(at, line)| format!("{} {line}", self.when(*at)))
            .collect()
    }
}

fn state(pod: &Pod) -> String {
    let node = pod.node.as_deref().unwrap_or("no node");
    let ready = if pod.is_ready { "Ready" } else { "not Ready" };
    let owner = if pod.is_handed_over { ", handed over" } else { "" };
    format!("is on {node}, {ready}{owner}")
}
