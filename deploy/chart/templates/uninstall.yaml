{{- /* `helm template` sees no cluster. It gets no hook, because whoever applies its output would create these rights for good. */}}
{{- if include "detector.seesCluster" . }}
{{- $labels := include "detector.labelsField" . }}
{{- $hook := "helm.sh/hook: pre-delete, helm.sh/hook-delete-policy: 'before-hook-creation,hook-succeeded,hook-failed'" }}
# `helm uninstall` first runs this Job, which undoes what agents and stewards have done. Its rights exist only for that time.
apiVersion: v1
kind: ServiceAccount
metadata: {name: uninstall, namespace: node-failure-detector, annotations: { {{- $hook -}} }{{ $labels }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: node-failure-detector-uninstall, annotations: { {{- $hook -}} }{{ $labels }}}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, patch]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
# Some clusters let only those change the owner of a pod who may delete it.
- {apiGroups: [""], resources: [pods], verbs: [list, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: node-failure-detector-uninstall, annotations: { {{- $hook -}} }{{ $labels }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: node-failure-detector-uninstall}
subjects: [{kind: ServiceAccount, name: uninstall, namespace: node-failure-detector}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: uninstall, namespace: node-failure-detector, annotations: { {{- $hook -}} }{{ $labels }}}
rules:
- {apiGroups: [""], resources: [configmaps], verbs: [patch, delete]}
- {apiGroups: [apps], resources: [deployments], verbs: [list, delete]}
# A temporary DaemonSet cleans the hosts.
- {apiGroups: [apps], resources: [daemonsets], verbs: [list, create, delete]}
- {apiGroups: [batch], resources: [jobs], resourceNames: [uninstall], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: uninstall, namespace: node-failure-detector, annotations: { {{- $hook -}} }{{ $labels }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: uninstall}
subjects: [{kind: ServiceAccount, name: uninstall, namespace: node-failure-detector}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: uninstall
  namespace: node-failure-detector
  labels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: uninstall{{ include "detector.moreLabels" (list .Values.commonLabels) }}}
  annotations: { {{- $hook }}, helm.sh/hook-weight: "1", helm.sh/hook-output-log-policy: 'hook-succeeded,hook-failed'}
spec:
  activeDeadlineSeconds: 290
  template:
    metadata:
      labels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: uninstall{{ include "detector.moreLabels" (list .Values.commonLabels .Values.podLabels) }}}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: uninstall
      restartPolicy: Never
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      priorityClassName: {{ coalesce .Values.steward.priorityClassName .Values.priorityClassName "system-cluster-critical" }}
      dnsPolicy: Default
      terminationGracePeriodSeconds: 1
      # It runs where stewards can. If it lands on a node that has just died, Kubernetes replaces it as soon as it notices.
      tolerations:
      - {operator: Exists, key: node.kubernetes.io/unreachable, effect: NoExecute, tolerationSeconds: 0}
      {{- range .Values.steward.tolerations }}
      - {{ toJson . }}
      {{- end }}
      {{- range list "control-plane" "controlplane" "master" "etcd" "arbiter" }}
      - {operator: Exists, key: node-role.kubernetes.io/{{ . }}}
      {{- end }}
      - {operator: Exists, key: CriticalAddonsOnly}
      {{- with .Values.steward.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            {{- include "detector.nodeSelectorTerms" .Values.steward.nodeExpressions | nindent 12 }}
      containers:
      - name: uninstall
        {{- include "detector.image" . | nindent 8 }}
        command: [detector, cluster, uninstall, --helm-hook]
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          seccompProfile: {type: RuntimeDefault}
          capabilities: {drop: [ALL]}
        resources:
          {{- toYaml .Values.steward.resources | nindent 10 }}
{{- end }}
