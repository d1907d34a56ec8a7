# `cargo xtask docs` renders this file from deploy/chart/templates/force.yaml.

# With the option `force`, a steward reads whether a volume must be detached before another node gets it. Its writes need no further
# verbs: the admission policies allow them.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-steward-force}
rules:
- {apiGroups: [storage.k8s.io], resources: [csidrivers], verbs: [get]}
- {apiGroups: [storage.k8s.io], resources: [volumeattachments], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-steward-force}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-steward-force}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
---
# A kubelet that renews its Lease lives, so a steward reads this Lease before it fences a Node or releases a pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: node-failure-detector-steward-leases, namespace: kube-node-lease}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: node-failure-detector-steward-leases, namespace: kube-node-lease}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: node-failure-detector-steward-leases}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
