{{/*
The options of a role, as environment variables. Its own options win over those of both roles. The argument is a list
of the root context and the role.
*/}}
{{- define "detector.options" -}}
{{- $root := index . 0 }}
{{- $role := index . 1 }}
{{- $options := include "detector.ports" . | fromYaml }}
{{- /* `merge` would take the value false for a missing one. */}}
{{- range list $root.Values.options (index $root.Values $role "options") }}
{{- range $name, $value := . }}
{{- $_ := set $options $name $value }}
{{- end }}
{{- end }}
{{- /* Only stewards have this option, so a change must not restart the agents. */}}
{{- if eq $role "agent" }}
{{- $_ := unset $options "move-after" }}
{{- end }}
{{- if $root.Values.metrics.enabled }}
{{- $_ := set $options "metrics" (index $root.Values.metrics $role) }}
{{- end }}
{{- if and (eq $role "steward") $root.Values.mode }}
{{- $_ := set $options "mode" $root.Values.mode }}
{{- end }}
{{- range $name, $value := $options }}
- {name: DETECTOR_{{ $name | upper | replace "-" "_" }}, value: {{ include "detector.text" $value | quote }}}
{{- end }}
{{- end }}

{{/* Not empty on OpenShift. */}}
{{- define "detector.isOpenShift" -}}
{{- if kindIs "bool" .Values.openshift }}
{{- if .Values.openshift }}yes{{ end }}
{{- else if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}yes{{ end }}
{{- end }}

{{/* Not empty if Helm talks to a cluster, which `helm template` does not. Only then can it tell an install from an upgrade. */}}
{{- define "detector.seesCluster" -}}
{{- if lookup "v1" "Namespace" "" "kube-system" }}yes{{ end }}
{{- end }}

{{/*
The number of stewards: one for each Node, up to three. The stewards set the same number, and Helm 4 would refuse to overwrite
it with another. While three of them run, the Nodes are not listed, because that is slow in a large cluster.
*/}}
{{- define "detector.stewards" -}}
{{- $nodes := 0 }}
{{- if lt (lookup "apps/v1" "Deployment" "node-failure-detector" "steward" | dig "status" "readyReplicas" 0 | int) 3 }}
{{- $nodes = lookup "v1" "Node" "" "" | dig "items" list | len }}
{{- end }}
{{- min 3 ($nodes | default 3) }}
{{- end }}

{{/*
The ports of a role on OpenShift, as options. Its installer opens UDP 9000-9999 between the nodes, but not the default ports. A
running installation keeps its ports, because old and new agents would not hear each other. The argument is as above.
*/}}
{{- define "detector.ports" -}}
{{- $root := index . 0 }}
{{- if and (include "detector.isOpenShift" $root) (include "detector.seesCluster" $root) }}
{{- $ports := dict "DETECTOR_PORT" "9273" "DETECTOR_STEWARD_PORT" "9274" }}
{{- with lookup "apps/v1" "Deployment" "node-failure-detector" "steward" }}
{{- $ports = dict }}
{{- range (first .spec.template.spec.containers).env }}{{ $_ := set $ports .name .value }}{{ end }}
{{- end }}
{{- with $ports.DETECTOR_PORT }}
port: {{ quote . }}
{{- end }}
{{- with and (eq (index . 1) "steward") $ports.DETECTOR_STEWARD_PORT }}
steward-port: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The value of an option, as the program reads it. YAML reads the words `on` and `off` as booleans. */}}
{{- define "detector.text" -}}
{{- if kindIs "bool" . }}
{{- ternary "on" "off" . }}
{{- else if kindIs "slice" . }}
{{- join "," . }}
{{- else }}
{{- toString . }}
{{- end }}
{{- end }}

{{/* Not empty if a switch among the stewards' options is on. The argument is a list of the root context and its name. */}}
{{- define "detector.isOn" -}}
{{- $value := get ((index . 0).Values.steward.options | default dict) (index . 1) }}
{{- if eq (include "detector.text" $value) "on" }}on{{ end }}
{{- end }}

{{/* The words of a list among the stewards' options, in JSON. The argument is as above. */}}
{{- define "detector.words" -}}
{{- $value := get ((index . 0).Values.steward.options | default dict) (index . 1) | default "" }}
{{- include "detector.text" $value | nospace | splitList "," | compact | uniq | toJson }}
{{- end }}

{{/* The port in the address at which a role offers its metrics. The argument is a list of the root context and the role. */}}
{{- define "detector.metricsPort" -}}
{{- index (index . 0).Values.metrics (index . 1) | regexFind "[0-9]+$" }}
{{- end }}

{{/* Annotations of the pods of a role. The argument is as above. */}}
{{- define "detector.annotations" -}}
{{- $values := (index . 0).Values }}
{{- $own := index $values (index . 1) }}
{{- $annotations := dict }}
{{- range list $values.podAnnotations $own.annotations $own.podAnnotations }}
{{- range $key, $value := . }}
{{- $_ := set $annotations $key $value }}
{{- end }}
{{- end }}
{{- if $values.metrics.scrapeAnnotations }}
{{- $port := include "detector.metricsPort" . }}
{{- $annotations = merge (dict "prometheus.io/scrape" "true" "prometheus.io/port" $port) $annotations }}
{{- end }}
{{- with $annotations }}
{{- toYaml . }}
{{- end }}
{{- end }}

{{/* Entries that continue a map of labels in flow style. The argument is a list of maps, of which the last one wins. */}}
{{- define "detector.moreLabels" -}}
{{- $labels := dict }}
{{- range . }}
{{- range $key, $value := . }}
{{- if has $key (list "app.kubernetes.io/name" "app.kubernetes.io/component") }}
{{- fail (printf "the label %s: %s would hide the pods from their workload; use other keys in commonLabels and podLabels" $key $value) }}
{{- end }}
{{- $_ := set $labels $key $value }}
{{- end }}
{{- end }}
{{- range $key, $value := $labels }}, {{ quote $key }}: {{ quote $value }}{{ end }}
{{- end }}

{{/* The field with the `commonLabels`, which continues an object's metadata in flow style. */}}
{{- define "detector.labelsField" -}}
{{- with .Values.commonLabels }}, labels: {{ toJson . }}{{ end }}
{{- end }}

{{/* The fields of a container about its image. The value `image` is a text or a map. */}}
{{- define "detector.image" -}}
{{- with .Values.image }}
{{- if kindIs "string" . -}}
image: {{ . }}
{{- else }}
{{- $image := .repository }}
{{- with .tag }}{{ $image = printf "%s:%s" $image . }}{{ end }}
{{- /* The tag of a published chart ends with a digest. */}}
{{- with .digest }}{{ $image = printf "%s@%s" ($image | splitList "@" | first) . }}{{ end -}}
image: {{ $image }}
{{- with .pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Not empty if the namespace is an object of the release. Once it is, it stays one, as Helm would otherwise delete it with
all its content.

A release can own it only if nobody else has created it. For a release in this very namespace, Helm 4 applies our labels over
the namespace of `--create-namespace`, but Helm 3 would fail. `helm template`, which Argo CD runs, sees no cluster.
*/}}
{{- define "detector.ownsNamespace" -}}
{{- $create := (.Values.namespace).create }}
{{- $live := lookup "v1" "Namespace" "" "node-failure-detector" }}
{{- $owner := dig "metadata" "annotations" dict $live }}
{{- if and (eq (get $owner "meta.helm.sh/release-name") .Release.Name) (eq (get $owner "meta.helm.sh/release-namespace") .Release.Namespace) -}}
yes
{{- else if kindIs "bool" $create }}
{{- if $create }}yes{{ end }}
{{- else if not $live }}
{{- if or (ne .Release.Namespace "node-failure-detector") (semverCompare ">=4.0.0-0" .Capabilities.HelmVersion.Version) (not (include "detector.seesCluster" .)) }}yes{{ end }}
{{- end }}
{{- end }}

{{/* Terms for Nodes that can run pods with the network of the host. The argument is the list of further expressions. */}}
{{- define "detector.nodeSelectorTerms" -}}
# NotIn also matches nodes without the label.
- matchExpressions:
  - {key: kubernetes.io/os, operator: In, values: [linux]}
  - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
  - {key: type, operator: NotIn, values: [virtual-kubelet]}
  - {key: liqo.io/type, operator: NotIn, values: [virtual-node]}
  {{- with . }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{/* The variables by which an admission policy knows whether the old pod may be released. It cannot see the access modes of a claim. */}}
{{- define "detector.isReleased" -}}
- {name: release, expression: "'node-failure-detector.io/release'"}
- {name: requests, expression: "[dyn(oldObject.metadata), dyn(namespaceObject.metadata)].map(m, has(m.annotations) && variables.release in m.annotations ? (m.annotations[variables.release].trim().lowerAscii() == 'true' ? 'yes' : 'no') : '')"}
- {name: lasting, expression: "has(oldObject.spec.volumes) ? dyn(oldObject.spec.volumes).filter(v, !(has(v.emptyDir) || has(v.ephemeral) || has(v.gitRepo) || has(v.configMap) || has(v.secret) || has(v.downwardAPI) || has(v.projected) || has(v.image) || (has(v.persistentVolumeClaim) && has(v.persistentVolumeClaim.readOnly) && v.persistentVolumeClaim.readOnly) || (has(v.csi) && has(v.csi.readOnly) && v.csi.readOnly))).map(v, v.name) : []"}
- {name: writes, expression: "(dyn(oldObject.spec.containers) + (has(oldObject.spec.initContainers) ? dyn(oldObject.spec.initContainers) : [])).exists(c, (has(c.volumeDevices) && c.volumeDevices.exists(d, d.name in variables.lasting)) || (has(c.volumeMounts) && c.volumeMounts.exists(m, m.name in variables.lasting && !(has(m.readOnly) && m.readOnly))))"}
- {name: isReleased, expression: "variables.requests[0] == 'yes' || (variables.requests == ['', 'yes'] && !variables.writes)"}
{{- end }}
