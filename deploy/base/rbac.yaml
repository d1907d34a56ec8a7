# `cargo xtask docs` renders this file from deploy/chart/templates/rbac.yaml.

# The verbs that the code uses, and no others. Tests compare this file with the table in detector/k8s/src/rights.rs, and with the audit
# log of an API server.
#
# An agent reads Nodes and the roster. It patches annotations and conditions of Nodes, and creates Events. admission.yaml limits the
# writes to its own Node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-agent}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, patch]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-steward}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
- {apiGroups: [""], resources: [pods], verbs: [list, watch, patch, delete]}
- {apiGroups: [""], resources: [pods/status], verbs: [patch]}
# The watch lets redraws respect opt-outs while the API server is down.
- {apiGroups: [""], resources: [namespaces], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [persistentvolumeclaims, persistentvolumes, replicationcontrollers], verbs: [get]}
# To leave Services with `publishNotReadyAddresses` alone.
- {apiGroups: [""], resources: [services], verbs: [list, watch]}
- {apiGroups: [apps], resources: [replicasets, deployments], verbs: [get]}
# To respect `maxSurge: 0` in an Argo Rollout.
- {apiGroups: [argoproj.io], resources: [rollouts], verbs: [get]}
- {apiGroups: [batch], resources: [jobs], verbs: [get]}
# To know which replacements could preempt other pods.
- {apiGroups: [scheduling.k8s.io], resources: [priorityclasses], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch, patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
# To find the webhooks whose pods ran on a dead node, and the leaders that ran there.
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations], verbs: [list, watch]}
# The watch of a kubelet's Lease shows a restore of etcd.
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, watch]}
# A steward of 0.5.0 that restarts during the upgrade needs this to taint control-plane Nodes.
- {apiGroups: [admissionregistration.k8s.io], resources: [validatingadmissionpolicies], resourceNames: [node-failure-detector-steward-nodes], verbs: [list, watch]}
# Old incidents are deleted when there are too many.
- {apiGroups: [node-failure-detector.io], resources: [nodeincidents], verbs: [create, patch, list, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-agent}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-agent}
subjects: [{kind: ServiceAccount, name: agent, namespace: node-failure-detector}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-steward}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-steward}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: agent, namespace: node-failure-detector}
rules:
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [node-failure-detector-roster-0, node-failure-detector-roster-1, node-failure-detector-roster-2, node-failure-detector-roster-3, node-failure-detector-roster-4, node-failure-detector-stewards]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: steward, namespace: node-failure-detector}
rules:
# A role cannot limit `create` to a name. admission.yaml does so.
- {apiGroups: [""], resources: [configmaps], verbs: [create]}
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [node-failure-detector-ledger]
  verbs: [get, list, watch, patch]
# The first name is that of the pause switch. admission.yaml lets stewards only turn it on, which they do if a pause was lost.
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [node-failure-detector, node-failure-detector-roster-0, node-failure-detector-roster-1, node-failure-detector-roster-2, node-failure-detector-roster-3, node-failure-detector-roster-4, node-failure-detector-stewards]
  verbs: [list, watch, patch]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [node-failure-detector-status]
  verbs: [patch]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [node-failure-detector-silences]
  verbs: [get, list, watch, patch]
# Stewards fit their number to a cluster with one or two nodes. admission.yaml allows one to three.
- apiGroups: [apps]
  resources: [deployments/scale]
  resourceNames: [steward]
  verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: agent, namespace: node-failure-detector}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: agent}
subjects: [{kind: ServiceAccount, name: agent, namespace: node-failure-detector}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: steward, namespace: node-failure-detector}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: steward}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
