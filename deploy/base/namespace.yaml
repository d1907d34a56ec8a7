# `cargo xtask docs` renders this file from deploy/chart/templates/namespace.yaml.

apiVersion: v1
kind: Namespace
metadata:
  name: node-failure-detector
  labels:
    # The agent loads kernel programs and uses the network of the host.
    pod-security.kubernetes.io/enforce: privileged
---
# Some providers allow critical priority classes outside kube-system only if a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata: {name: critical-pods, namespace: node-failure-detector}
spec:
  hard: {pods: "15000"}
  scopeSelector:
    matchExpressions:
    - operator: In
      scopeName: PriorityClass
      values: [system-node-critical, system-cluster-critical]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: agent, namespace: node-failure-detector}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: steward, namespace: node-failure-detector}
