{{- $labels := include "detector.labelsField" . -}}
{{- if include "detector.isOpenShift" . }}
# OpenShift refuses each change of an EndpointSlice with addresses of pods, also if only `ready` changes. This permission
# lifts the refusal. admission.yaml still allows stewards only to set endpoints to not ready.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-steward-openshift{{ $labels }}}
rules:
- {apiGroups: [discovery.k8s.io], resources: [endpointslices/restricted], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-steward-openshift{{ $labels }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-steward-openshift}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: steward-scc, namespace: node-failure-detector{{ $labels }}}
rules:
- apiGroups: [security.openshift.io]
  resources: [securitycontextconstraints]
  resourceNames: [node-failure-detector-steward]
  verbs: [use]
---
# OpenShift starts a pod only if its service account may use security context constraints that allow the pod.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: agent-scc, namespace: node-failure-detector{{ $labels }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:privileged"}
subjects: [{kind: ServiceAccount, name: agent, namespace: node-failure-detector}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: steward-scc, namespace: node-failure-detector{{ $labels }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: steward-scc}
subjects: [{kind: ServiceAccount, name: steward, namespace: node-failure-detector}]
---
# Exactly what steward.yaml asks for. Of OpenShift's own constraints, only `privileged` allows it.
apiVersion: security.openshift.io/v1
kind: SecurityContextConstraints
metadata: {name: node-failure-detector-steward{{ $labels }}}
allowHostNetwork: true
# The port of the metrics.
allowHostPorts: {{ .Values.metrics.enabled }}
allowHostPID: false
allowHostIPC: false
allowHostDirVolumePlugin: false
allowPrivilegedContainer: false
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
runAsUser: {type: MustRunAs, uid: 0}
requiredDropCapabilities: [ALL]
allowedCapabilities: [NET_BIND_SERVICE, SYS_NICE, IPC_LOCK]
defaultAddCapabilities: []
seccompProfiles: [runtime/default]
seLinuxContext: {type: MustRunAs}
# Another group would get access to the state directory.
fsGroup: {type: RunAsAny}
supplementalGroups: {type: RunAsAny}
# The pod itself needs `emptyDir` and `projected`. The others are for the options `config` and `kubeconfig`.
volumes: [configMap, emptyDir, projected, secret]
priority: 0
{{- end }}
