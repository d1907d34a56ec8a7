//! All names that this project uses in Kubernetes.

/// Prefix of our annotations, labels and condition types. Taints have the prefix that Cluster Autoscaler ignores.
pub const PREFIX: &str = "node-failure-detector.io/";

/// The namespace of agents, stewards and their ConfigMaps.
pub const NAMESPACE: &str = "node-failure-detector";

/// Annotation of a Node: the public key of its agent, in hexadecimal. The agent writes it.
pub const PUBLIC_KEY: &str = "node-failure-detector.io/public-key";

/// Annotation of a Node: the boot id, and a value that changes with each write. The agent writes it when no
/// probe reaches the host.
pub const ALIVE: &str = "node-failure-detector.io/alive";

/// Annotation of a Node: the [kind of its machine](crate::move_after::Floor), if that is known to pause. The agent writes it.
pub const MACHINE: &str = "node-failure-detector.io/machine";

/// The taint of a dead Node. Its value is the id of the incident. Cluster Autoscaler ignores taints with this prefix.
/// Otherwise, it would expect the taint on new machines of the same group, and add none.
pub const DEAD_TAINT: &str = "status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead";

/// The taint of a degraded Node that can start no pod. Its value is the id of the incident.
pub const DEGRADED_TAINT: &str =
    "status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-degraded";

/// The key of [`DEAD_TAINT`] in earlier versions. Stewards still remove it.
pub const OLD_DEAD_TAINT: &str = "node-failure-detector.io/dead";

/// The key of [`DEGRADED_TAINT`] in earlier versions.
pub const OLD_DEGRADED_TAINT: &str = "node-failure-detector.io/degraded";

/// The effect of a hard taint. It keeps new pods away, and evicts no running pod.
pub const NO_SCHEDULE: &str = "NoSchedule";

/// The effect of a soft taint. The scheduler prefers other nodes, and the descheduler ignores it.
pub const PREFER_NO_SCHEDULE: &str = "PreferNoSchedule";

/// Condition type of a Node: whether its observers hear it.
pub const REACHABLE: &str = "node-failure-detector.io/Reachable";

/// Annotation of a Node, Namespace or Pod. The value `off` protects the object from remediation.
pub const REMEDIATION: &str = "node-failure-detector.io/remediation";

/// The value of [`REMEDIATION`] that protects an object.
pub const OFF: &str = "off";

/// Label and annotation of a pod that a steward has handed over from its ReplicaSet to its Deployment. The label finds
/// these pods. The annotation says how to give the pod back.
pub const HANDED_OVER: &str = "node-failure-detector.io/handed-over";

/// Annotation of a pod, ReplicaSet or Deployment: `true` or `false` decides if pods that can write to a persistent
/// volume may be moved. Without it, they are moved only if there are several of them.
pub const MOVE_WITH_VOLUMES: &str = "node-failure-detector.io/move-with-volumes";

/// Annotation of a pod or Deployment: `true` allows the delete of a pod that cannot be handed over right after the
/// confirmation. If its host is only paused, the pod then runs beside its replacement for a while.
pub const MOVE_EARLY: &str = "node-failure-detector.io/move-early";

/// Annotation of a pod: the seconds after its host's death when the connections to it and from it end, or [`NEVER`].
pub const END_CONNECTIONS_AFTER: &str = "node-failure-detector.io/end-connections-after";

/// Annotation of a pod: the seconds of silence after which it is marked and the connections to it end, so that its operator
/// fails over.
pub const FAIL_OVER_AFTER: &str = "node-failure-detector.io/fail-over-after";

/// Label of a Node that should announce no address. It has no effect until a selector names it, as that of MetalLB can.
pub const WITHDRAWN: &str = "node-failure-detector.io/withdrawn";

/// Annotation of a pod: with [`NEVER`], it is moved although its hosts keep dying, and their deaths do not count against its
/// workload.
pub const SUSPECT: &str = "node-failure-detector.io/suspect";

/// The value of [`SUSPECT`] that exempts a pod.
pub const NEVER: &str = "never";

/// Annotation of a Node: the record of a forced move, as `BOOT/PROOF`. The host gets no pods until its next boot.
pub const FENCED: &str = "node-failure-detector.io/fenced";

/// Label of a Node that opts in to the [gate](crate::gate), and annotation with its agent's record of it.
pub const GATE: &str = "node-failure-detector.io/gate";

/// Condition type of a Node: pods wait for a proof that the host is off, or the host is fenced and needs a reboot.
pub const FENCE_WANTED: &str = "node-failure-detector.io/FenceWanted";

/// Kubernetes' own taint of a Node that is off. Its volumes are then detached without a word from its kubelet.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Annotation of a pod: `gate`, `true` or `always` says what its owner accepts in a forced move.
pub const FORCE: &str = "node-failure-detector.io/force";

/// Annotation of a pod or a namespace. `true` says that a twin of the pod does no harm, so it may end without a proof.
pub const RELEASE: &str = "node-failure-detector.io/release";

/// Kubernetes' own annotation of a pod. If a ReplicaSet has too many pods, it deletes those with the lowest value
/// first.
pub const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Our value of [`DELETION_COST`] for a pod that is to go when handed-over ones return. It is one more than the lowest, which
/// users may set themselves.
pub const SURPLUS_COST: &str = "-2147483647";

/// The value of [`DELETION_COST`] that releases up to 0.5.0 have left on the pods that were to stay.
pub const KEEP_COST: &str = "2147483646";

/// Annotation of the replacement of a forced pod: the time of the last nudge. Nothing reads it, but its change ends the
/// kubelet's back-off.
pub const NUDGED: &str = "node-failure-detector.io/nudged";

/// The reason in each of our marks. The admission policies check it.
pub const REASON: &str = "NodeFailureDetected";

/// Annotation of the agents' ClusterRole if the chart is a part of another one. Their release is then not ours alone.
pub const SUBCHART: &str = "node-failure-detector.io/subchart";

/// ConfigMap with the first shard of the members. In most clusters, it has all of them.
pub const ROSTER: &str = "node-failure-detector-roster-0";

/// ConfigMaps with all shards of the members, in their order.
pub const ROSTER_SHARDS: [&str; 5] = [
    ROSTER,
    "node-failure-detector-roster-1",
    "node-failure-detector-roster-2",
    "node-failure-detector-roster-3",
    "node-failure-detector-roster-4",
];

/// ConfigMap with the stewards.
pub const STEWARDS: &str = "node-failure-detector-stewards";

/// ConfigMap with the ledger: the Nodes in remediation.
pub const LEDGER: &str = "node-failure-detector-ledger";

/// ConfigMap with the state of the mesh, for `detector cluster status`.
pub const STATUS: &str = "node-failure-detector-status";

/// ConfigMap with the histogram of the silences from which hosts came back, and the [pauses](crate::move_after::Pauses)
/// of each. All stewards add to it.
pub const SILENCES: &str = "node-failure-detector-silences";

/// Annotation of a Node: an operator asks for a drill. It has the time of the request in ms since the epoch, and the
/// length in seconds.
pub const DRILL: &str = "node-failure-detector.io/drill";

/// ConfigMap with settings for the whole cluster, such as the pause switch.
pub const SETTINGS: &str = "node-failure-detector";

/// Name of the stewards as reporter of Events. Their writes name no field manager.
pub const CONTROLLER: &str = "node-failure-detector.io/steward";

/// Name of the agents as reporter of Events and as field manager of writes.
pub const AGENT: &str = "node-failure-detector.io/agent";
