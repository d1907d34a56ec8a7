# `cargo xtask docs` renders this file from deploy/chart/templates/rebalance.yaml.

# With the option `rebalance` or `evacuate`, a steward evicts pods. An admission policy does not see the pod of an eviction, so this role
# allows the eviction of any pod, within its PodDisruptionBudget.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-steward-rebalance}
rules:
- {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-steward-rebalance}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-steward-rebalance}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
