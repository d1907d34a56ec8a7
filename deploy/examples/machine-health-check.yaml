# Lets Cluster API replace a worker machine whose Node has been unhealthy for 10 to 15 minutes. Its local data is lost. Apply this in the
# management cluster, with the names of your Cluster, its namespace and its MachineDeployment. The agents need `conditions: own`, the
# default. The fields are checked against the schema of v1beta2, but Cluster API was not run.
#
# Cluster API ignores our mode, pause switch and opt-out. To keep a machine, annotate its Machine with cluster.x-k8s.io/skip-remediation.
# Our health conditions keep their value while no agent runs, so remove them from this list before you stop the agents.
#
# Also set these fields in the MachineDeployment:
# - spec.remediation.maxInFlight: 1 replaces one machine at a time.
# - spec.template.spec.deletion.nodeDrainTimeoutSeconds and nodeVolumeDetachTimeoutSeconds limit the wait for pods and volumes that a
#   broken node cannot release. By default, there is no limit.
apiVersion: cluster.x-k8s.io/v1beta2
kind: MachineHealthCheck
metadata: {name: my-cluster-workers, namespace: default}
spec:
  clusterName: my-cluster
  # No other MachineHealthCheck should select these Machines. If you have one, or your ClusterClass does, add the conditions there.
  selector:
    matchLabels: {cluster.x-k8s.io/deployment-name: my-cluster-workers}
  checks:
    # A new machine whose Node has not joined by then is replaced too. Physical machines may need longer.
    nodeStartupTimeoutSeconds: 600
    # One match is enough. Each timeout must outlast a reboot.
    unhealthyNodeConditions:
    # Kubernetes decides whether a machine is dead, so a mistaken verdict deletes none. Do not use the condition Reachable: it keeps
    # its last value while the stewards are down, paused or in mode observe.
    - {type: Ready, status: Unknown, timeoutSeconds: 600}
    # This also covers a container runtime that is down. ContainerRuntimeReady is left out, because one stuck pod makes it False.
    - {type: Ready, status: "False", timeoutSeconds: 600}
    # A file system that errors have made read-only does not recover by itself.
    - {type: node-failure-detector.io/StorageReady, status: "False", timeoutSeconds: 600}
    # These two get more time, because the cause may be a pod or an upgrade of the CNI plugin. If one of your `kernel-log-rules` sets
    # a listed condition, a single match keeps it False for an hour, and the machine is replaced.
    - {type: node-failure-detector.io/KernelReady, status: "False", timeoutSeconds: 900}
    - {type: node-failure-detector.io/NetworkingReady, status: "False", timeoutSeconds: 900}
  remediation:
    # If more machines are unhealthy, none is replaced, because they probably share a cause that new machines would have too.
    # A large pool can use a percentage. It is rounded down, so 20% of four machines allows no replacement.
    triggerIf: {unhealthyLessThanOrEqualTo: 2}
