{{- $labels := include "detector.labelsField" . }}
{{- if include "detector.ownsNamespace" . }}
{{- $annotations := list }}
apiVersion: v1
kind: Namespace
metadata:
  name: node-failure-detector
  labels:
    # The agent loads kernel programs and uses the network of the host.
    pod-security.kubernetes.io/enforce: privileged
    {{- range $key, $value := omit (.Values.commonLabels | default dict) "pod-security.kubernetes.io/enforce" }}
    {{ quote $key }}: {{ quote $value }}
    {{- end }}
  {{- if eq .Release.Namespace "node-failure-detector" }}
  # The namespace also has the records of the release, and perhaps Secrets of the user.
  {{- $annotations = append $annotations "helm.sh/resource-policy: keep" }}
  {{- end }}
  {{- if include "detector.isOpenShift" . }}
  # A node selector of the cluster would keep agents off some nodes. The DaemonSet would then create their pods again and again.
  {{- $annotations = append $annotations `openshift.io/node-selector: ""` }}
  {{- end }}
  {{- with $annotations }}
  annotations: { {{- join ", " . -}} }
  {{- end }}
---
{{- end }}
# Some providers allow critical priority classes outside kube-system only if a quota names them.
apiVersion: v1
kind: ResourceQuota
metadata: {name: critical-pods, namespace: node-failure-detector{{ $labels }}}
spec:
  hard: {pods: "15000"}
  scopeSelector:
    matchExpressions:
    - operator: In
      scopeName: PriorityClass
      values: [system-node-critical, system-cluster-critical]
{{- range list "agent" "steward" }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ . }}, namespace: node-failure-detector{{ $labels }}{{ with (index $.Values . "serviceAccount").annotations }}, annotations: {{ toJson . }}{{ end }}}
{{- end }}
