{{- $labels := include "detector.labelsField" . -}}
{{- if or (include "detector.isOn" (list . "rebalance")) (.Values.options).evacuate }}
# With the option `rebalance` or `evacuate`, a steward evicts pods. An admission policy does not see the pod of an eviction, so this role
# allows the eviction of any pod, within its PodDisruptionBudget.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-steward-rebalance{{ $labels }}}
rules:
- {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-steward-rebalance{{ $labels }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-steward-rebalance}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
{{- end }}
