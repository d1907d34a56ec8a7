//! The tables of labels, annotations, taints and conditions, with the keys that the program uses.

use detector::host::rules::HostPart;
use detector_core::names;

use super::table;

/// A key, its kind, the objects that have it, and its meaning.
type Row = [&'static str; 4];

fn keys(last_column: &str, rows: impl IntoIterator<Item = Row>) -> String {
    let rows = rows.into_iter().map(|[key, kind, on, meaning]| {
        let key = format!("`{}`", key.trim_start_matches(names::PREFIX));
        vec![key, kind.to_owned(), on.to_owned(), meaning.to_owned()]
    });
    table(&["Key", "Kind", "On", last_column], rows)
}

pub(super) fn set_by_users() -> String {
    let rows = [
        [
            names::REMEDIATION,
            "Annotation",
            "Node, namespace, pod",
            "`off` [protects it](../production.md#opt-out) from the stewards.",
        ],
        [
            names::MOVE_EARLY,
            "Annotation",
            "Pod, Deployment, Argo Rollout",
            "`\"true\"` accepts a twin despite `Recreate`, `maxSurge: 0` or a long toleration, and lets a [delete](../../../detector/controller/remediation.md#which-pods-move) wait only for the confirmation.",
        ],
        [
            names::MOVE_WITH_VOLUMES,
            "Annotation",
            "Pod, ReplicaSet, Deployment",
            "`\"true\"` or `\"false\"` decides whether a pod with a [shared volume](../../../detector/controller/remediation.md#which-pods-move) or a `hostPath` moves.",
        ],
        [
            names::END_CONNECTIONS_AFTER,
            "Annotation",
            "Pod",
            "`\"1\"` to `\"600\"` seconds, or `never`: when its [connections end](../../../detector/controller/remediation.md#when-open-connections-end), in both directions. For an operator's database, that can [lose commits](../stateful.md#cloudnativepg) without synchronous replication.",
        ],
        [
            names::FAIL_OVER_AFTER,
            "Annotation",
            "Pod",
            "After `\"1\"` to `\"600\"` seconds of silence, it is marked and the connections to it end, so that its operator [fails over](../stateful.md#cloudnativepg). **Without synchronous replication, that loses commits.**",
        ],
        [
            names::SUSPECT,
            "Annotation",
            "Pod",
            "`never` exempts it from the rule for [pods that kill their hosts](../which-pods-move.md#pods-that-kill-their-hosts).",
        ],
        [
            names::FORCE,
            "Annotation",
            "Pod",
            "`gate`, `\"true\"` or `always` says [what you accept](storage.md#the-annotation-force) in a forced move.",
        ],
        [
            names::RELEASE,
            "Annotation",
            "Pod, namespace",
            "`\"true\"` says that a twin does no harm, so the pod may be [released](../stateful.md#jobs-and-training-runs) without a proof.",
        ],
        [
            names::GATE,
            "Label",
            "Node",
            "`on`, or the machine's longest pause, [opts in](../stateful.md#longhorn-ceph-nfs-and-iscsi) to the gate.",
        ],
        [
            "topology.kubernetes.io/zone",
            "Label",
            "Node",
            "Spreads observers and guards over zones, and gives each zone a [budget](../../../detector/controller/remediation.md#budget).",
        ],
        [
            "node.kubernetes.io/exclude-disruption",
            "Label",
            "Node",
            "[Protects it](../production.md#opt-out) from the stewards.",
        ],
    ];
    keys("Value and effect", rows)
}

pub(super) fn written() -> String {
    let rows = [
        [
            names::PUBLIC_KEY,
            "Annotation",
            "Node",
            "The key of its agent. Without it, the node is not observed.",
        ],
        [
            names::MACHINE,
            "Annotation",
            "Node",
            "`vmware`, `tun` or `hyper-v`, if the agent finds a kind of machine that [pauses](../how-it-works.md#when-pods-move)",
        ],
        [
            names::ALIVE,
            "Annotation",
            "Node",
            "The node lives, but probes or echoes are lost. The last word says which: `inbound` or `outbound`.",
        ],
        [
            names::GATE,
            "Annotation",
            "Node",
            "The agent's record of the gate and its guards",
        ],
        [
            names::FENCED,
            "Annotation",
            "Node",
            "`BOOT/PROOF`: the node gets no pods until it is [reset](../stateful.md#bring-the-node-back).",
        ],
        [
            names::DRILL,
            "Annotation",
            "Node",
            "The request of `kubectl detector drill`",
        ],
        [
            names::WITHDRAWN,
            "Label",
            "Node",
            "Other nodes should [announce its addresses](../traffic.md#metallb).",
        ],
        [
            names::HANDED_OVER,
            "Label and annotation",
            "Pod",
            "The pod belongs to its Deployment [for a while](../../../detector/controller/remediation.md#after-a-handover).",
        ],
        [
            names::DELETION_COST,
            "Annotation",
            "Pod",
            "Marks the pods that their ReplicaSet should delete when handed-over pods return.",
        ],
        [
            names::NUDGED,
            "Annotation",
            "Pod",
            "The time at which a steward last asked the kubelet to [try again](../../../detector/controller/forced-move.md#the-kubelets-back-off) to start the replacement of a forced pod",
        ],
        [
            names::SUBCHART,
            "Annotation",
            "The agents' ClusterRole",
            "The chart is part of another one, so `uninstall` keeps the release.",
        ],
        [
            names::DEAD_TAINT,
            "Taint",
            "Node",
            "It is [dead or recovering](../../../detector/controller/remediation.md#taints). Stewards also remove the older key `dead`.",
        ],
        [
            names::DEGRADED_TAINT,
            "Taint",
            "Node",
            "It has no kubelet or runtime, or is [evacuated](../unhealthy-nodes.md). Stewards also remove the older key `degraded`.",
        ],
        [
            names::OUT_OF_SERVICE,
            "Taint",
            "Node",
            "It is [fenced](../../../detector/controller/forced-move.md#steps-of-a-forced-move).",
        ],
        [
            names::REACHABLE,
            "Condition",
            "Node",
            "The [verdict](../../../detector/verdicts.md#all-verdicts)",
        ],
        [
            names::FENCE_WANTED,
            "Condition",
            "Node",
            "Pods wait for a [proof](../../../detector/controller/forced-move.md#proof-off), or a fenced node needs a reset.",
        ],
    ];
    let health = HostPart::ALL.map(|part| [part.condition(), "Condition", "Node", "Its [health](health.md)"]);
    keys("Meaning", rows.into_iter().chain(health))
}
