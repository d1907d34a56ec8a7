{{- $labels := include "detector.labelsField" . -}}
{{- $force := include "detector.isOn" (list . "force") -}}
{{- $onlyRelease := and (include "detector.isOn" (list . "release-pods")) (not $force) -}}
{{- $endsPods := or $force $onlyRelease -}}
{{- $ourTaints := "['status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead', 'status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-degraded', 'node-failure-detector.io/dead', 'node-failure-detector.io/degraded']" -}}
{{- $isControlPlane := "has(oldObject.metadata.labels) && ['node-role.kubernetes.io/control-plane', 'node-role.kubernetes.io/etcd', 'node.kubernetes.io/microk8s-controlplane'].exists(l, l in oldObject.metadata.labels)" -}}
{{- $reserves := "t.effect != 'PreferNoSchedule' && !t.key.startsWith('node.kubernetes.io/') && !t.key.startsWith('node.cloudprovider.kubernetes.io/') && !(t.key in variables.ours)" -}}
# Limits for agents and stewards that roles cannot express.
#
# - A policy can read a second object only as a parameter. To check the node of a pod, it would read all Nodes, which takes the API server
#   1 ms for each Node at each delete. So a steward marks a pod first, and a policy allows the delete of marked pods only.
# - An agent needs a bound (projected) token. A token without the claim authentication.kubernetes.io/node-name is refused.
# - CEL omits empty fields of `request`, for example `subResource`. So the expressions ask with `has` first.

# 1. An agent patches four annotations and the conditions (policy 3) of its own Node, and creates Events about this Node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-agent{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: ["*"], apiVersions: ["*"], operations: ["*"], resources: ["*/*"]}]}
  matchConditions: [{name: agent, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:agent'"}]
  variables:
  - {name: node, expression: "'authentication.kubernetes.io/node-name' in request.userInfo.extra ? request.userInfo.extra['authentication.kubernetes.io/node-name'][0] : ''"}
  - {name: own, expression: "['node-failure-detector.io/public-key', 'node-failure-detector.io/alive', 'node-failure-detector.io/gate', 'node-failure-detector.io/machine']"}
  - {name: isNode, expression: "request.operation == 'UPDATE' && request.resource.resource == 'nodes' && !has(request.subResource)"}
  - {name: isStatus, expression: "request.operation == 'UPDATE' && request.resource.resource == 'nodes' && has(request.subResource) && request.subResource == 'status'"}
  - {name: isEvent, expression: "request.operation == 'CREATE' && request.resource.group == 'events.k8s.io' && request.resource.resource == 'events'"}
  - {name: new, expression: "variables.isNode && has(object.metadata.annotations) ? object.metadata.annotations : {}"}
  - {name: old, expression: "variables.isNode && has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"}
  validations:
  - {expression: "variables.isNode || variables.isStatus || variables.isEvent", message: "an agent writes nothing but annotations and conditions of a Node, and Events about it"}
  - {expression: "variables.node != '' && (variables.isEvent ? has(object.regarding) && object.regarding.kind == 'Node' && object.regarding.name == variables.node : has(request.name) && request.name == variables.node)", message: "an agent writes about its own Node only, with a bound token"}
  - {expression: "!variables.isEvent || object.reportingController == 'node-failure-detector.io/agent'", message: "an Event that is not an agent's"}
  - {expression: "variables.new.all(k, k in variables.own || (k in variables.old && variables.old[k] == variables.new[k]))", message: "annotations that are not an agent's"}
  - {expression: "variables.old.all(k, k in variables.own || k in variables.new)", message: "annotations that are not an agent's"}
  - {expression: "!variables.isNode || object.spec == oldObject.spec", message: "an agent does not write a Node's spec"}
  - {expression: "!variables.isNode || (has(object.metadata.labels) ? object.metadata.labels : {}) == (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})", message: "an agent does not write labels"}
  - {expression: "!variables.isNode || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "an agent does not write finalizers"}
  - {expression: "!variables.isNode || (has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []) == (has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : [])", message: "an agent does not write owners"}
---
# 2. Of a Node, a steward changes only our taints and our label. The taints evict no pod. To a tainted control-plane Node, it adds only `dead`.
{{- if $force }}
# With the option `force`, it also fences a Node that has our taint `dead`, and lifts the fence. A fence is an annotation and the taint
# `out-of-service`. Both name the boot by a hash that CEL cannot compute, so no rule can wait for the next boot.
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-nodes{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [nodes]}]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: isUpdate, expression: "request.operation == 'UPDATE'"}
  # The last two are from earlier versions.
  - {name: ours, expression: "{{ $ourTaints }}"}
  - {name: new, expression: "variables.isUpdate && has(object.spec.taints) ? object.spec.taints : []"}
  - {name: old, expression: "variables.isUpdate && has(oldObject.spec.taints) ? oldObject.spec.taints : []"}
  - {name: label, expression: "'node-failure-detector.io/withdrawn'"}
  - {name: nl, expression: "variables.isUpdate && has(object.metadata.labels) ? object.metadata.labels : {}"}
  - {name: ol, expression: "variables.isUpdate && has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"}
  - {name: isControlPlane, expression: "variables.isUpdate && {{ $isControlPlane }}"}
  # Taints with the first two prefixes show a state of the Node.
  - {name: isReserved, expression: "variables.isControlPlane && variables.old.exists(t, {{ $reserves }})"}
  {{- if $force }}
  - {name: forceKey, expression: "'node-failure-detector.io/fenced'"}
  - {name: outOfService, expression: "'node.kubernetes.io/out-of-service'"}
  - {name: na, expression: "variables.isUpdate && has(object.metadata.annotations) ? object.metadata.annotations : {}"}
  - {name: oa, expression: "variables.isUpdate && has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"}
  - {name: isFenced, expression: "variables.forceKey in variables.na"}
  - {name: wasFenced, expression: "variables.forceKey in variables.oa"}
  - {name: isCommit, expression: "variables.isFenced && !(variables.wasFenced && variables.oa[variables.forceKey] == variables.na[variables.forceKey])"}
  # The taints of stewards and of `kubectl detector fence`. One with another value or effect belongs to somebody else.
  - {name: fences, expression: "(variables.old + variables.new).filter(t, t.key == variables.outOfService && t.effect == 'NoSchedule' && has(t.value) && t.value.matches('^(steward|operator)[.][0-9a-f]{16}$'))"}
  - {name: added, expression: "variables.fences.filter(t, !(t in variables.old))"}
  - {name: isDead, expression: "[variables.old, variables.new].all(taints, taints.exists(t, t.key in variables.ours && t.key.endsWith('dead')))"}
  {{- end }}
  validations:
  - {expression: "variables.isUpdate", message: "a steward neither creates nor deletes a Node"}
  {{- if $force }}
  - {expression: "variables.new.filter(t, !(t.key in variables.ours || t in variables.fences)) == variables.old.filter(t, !(t.key in variables.ours || t in variables.fences))", message: "taints that are not ours"}
  {{- else }}
  - {expression: "variables.new.filter(t, !(t.key in variables.ours)) == variables.old.filter(t, !(t.key in variables.ours))", message: "taints that are not ours"}
  {{- end }}
  - {expression: "variables.new.all(t, !(t.key in variables.ours) || t.effect in ['NoSchedule', 'PreferNoSchedule'])", message: "our taint is NoSchedule or PreferNoSchedule"}
  - {expression: "!variables.isReserved || variables.new.all(t, !(t.key in variables.ours) || t.key.endsWith('dead') || variables.old.exists(o, o.key == t.key))", message: "a tainted control-plane Node gets only the taint dead"}
  - {expression: "!variables.isUpdate || (has(object.spec.unschedulable) && object.spec.unschedulable) == (has(oldObject.spec.unschedulable) && oldObject.spec.unschedulable)", message: "a steward does not cordon"}
  - {expression: "!variables.isUpdate || (has(object.spec.providerID) ? object.spec.providerID : '') == (has(oldObject.spec.providerID) ? oldObject.spec.providerID : '')", message: "a steward writes only taints of a spec"}
  - {expression: "!variables.isUpdate || (has(object.spec.podCIDRs) ? object.spec.podCIDRs : []) == (has(oldObject.spec.podCIDRs) ? oldObject.spec.podCIDRs : [])", message: "a steward writes only taints of a spec"}
  - {expression: "variables.nl.all(k, k == variables.label || (k in variables.ol && variables.ol[k] == variables.nl[k])) && variables.ol.all(k, k == variables.label || k in variables.nl)", message: "a steward does not write labels other than withdrawn"}
  - {expression: "!(variables.label in variables.nl) || variables.label in variables.ol || variables.new.exists(t, t.key in variables.ours)", message: "the label withdrawn only with our taint"}
  {{- if $force }}
  - {expression: "variables.na.all(k, k == variables.forceKey || (k in variables.oa && variables.oa[k] == variables.na[k])) && variables.oa.all(k, k == variables.forceKey || k in variables.na)", message: "a steward does not write annotations, an agent's key least of all"}
  - {expression: "variables.isDead || !(variables.isCommit || size(variables.added) > 0)", message: "a fence only for a Node with the taint dead"}
  - {expression: "!variables.isReserved || !(variables.isCommit || size(variables.added) > 0)", message: "no fence for a tainted control-plane Node"}
  - {expression: "!variables.isCommit || variables.na[variables.forceKey].matches('^[0-9a-f]{16}/(off|storage|gate)$')", message: "the annotation fenced is BOOT/off, BOOT/storage or BOOT/gate"}
  - {expression: "!variables.isCommit || variables.new.exists(t, t.key == variables.outOfService && t.effect == 'NoSchedule')", message: "the annotation fenced only with the taint out-of-service"}
  - {expression: "variables.added.all(t, variables.isFenced && t.value == 'steward.' + variables.na[variables.forceKey].split('/')[0])", message: "the taint out-of-service only as steward.BOOT, with the boot of the annotation fenced"}
  - {expression: "variables.isFenced || !variables.wasFenced || !variables.fences.exists(t, t in variables.new && t.value.startsWith('steward.'))", message: "the annotation fenced stays as long as the steward's taint out-of-service"}
  {{- else }}
  - {expression: "!variables.isUpdate || (has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {})", message: "a steward does not write annotations, an agent's key least of all"}
  {{- end }}
  - {expression: "!variables.isUpdate || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "a steward does not write finalizers"}
  - {expression: "!variables.isUpdate || (has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []) == (has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : [])", message: "a steward does not write owners"}
---
{{- if $force }}
# 3. Of a Node's status, a steward writes the conditions `Reachable` and `FenceWanted`, and an agent writes four health conditions. On a
# fenced Node, a steward also sets `Ready` to Unknown.
{{- else }}
# 3. Of a Node's status, a steward writes the condition `Reachable`, and an agent writes four health conditions. Nobody writes `Ready`.
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-node-status{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [nodes/status]}]}
  matchConditions: [{name: ours, expression: "request.userInfo.username in ['system:serviceaccount:node-failure-detector:steward', 'system:serviceaccount:node-failure-detector:agent']"}]
  variables:
  - {name: parts, expression: "['KernelReady', 'NetworkingReady', 'StorageReady', 'ContainerRuntimeReady']"}
  - {name: own, expression: "request.userInfo.username.endsWith(':steward') ? ['node-failure-detector.io/Reachable'{{ if $force }}, 'node-failure-detector.io/FenceWanted', 'Ready'{{ end }}] : variables.parts + variables.parts.map(p, 'node-failure-detector.io/' + p)"}
  - {name: new, expression: "has(object.status.conditions) ? object.status.conditions : []"}
  - {name: old, expression: "has(oldObject.status.conditions) ? oldObject.status.conditions : []"}
  {{- if $force }}
  - {name: forceReady, expression: "variables.new.filter(c, c.type == 'Ready')"}
  - {name: oldReady, expression: "variables.old.filter(c, c.type == 'Ready')"}
  - {name: keepsReady, expression: "variables.forceReady == variables.oldReady"}
  - {name: isFenced, expression: "has(oldObject.metadata.annotations) && 'node-failure-detector.io/fenced' in oldObject.metadata.annotations"}
  - {name: ours, expression: "{{ $ourTaints }}"}
  - {name: isReserved, expression: "{{ $isControlPlane }} && has(oldObject.spec.taints) && oldObject.spec.taints.exists(t, {{ $reserves }})"}
  - {name: isDead, expression: "has(oldObject.spec.taints) && oldObject.spec.taints.exists(t, t.key in ['status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead', 'node-failure-detector.io/dead'])"}
  {{- end }}
  validations:
  - {expression: "variables.new.filter(c, !(c.type in variables.own)) == variables.old.filter(c, !(c.type in variables.own))", message: "conditions that are not ours"}
  {{- if $force }}
  - {expression: "variables.new.all(c, c.type != 'node-failure-detector.io/FenceWanted' || c in variables.old || c.status == 'False' || (c.status == 'True' && (variables.isDead || variables.isFenced)))", message: "FenceWanted is False, or True on a Node that is fenced or has the taint dead"}
  - {expression: "!variables.isReserved || variables.isFenced || variables.new.all(c, c.type != 'node-failure-detector.io/FenceWanted' || c in variables.old || c.status == 'False')", message: "no FenceWanted on a tainted control-plane Node"}
  - {expression: "variables.keepsReady || variables.isFenced", message: "Ready only on a fenced Node"}
  - {expression: "variables.keepsReady || (size(variables.forceReady) == 1 && variables.forceReady.all(c, c.status == 'Unknown' && has(c.reason) && c.reason == 'NodeFailureDetected'))", message: "Ready only to Unknown, with our reason"}
  # The node controller takes a new heartbeat for a sign of life.
  - {expression: "variables.forceReady.map(c, has(c.lastHeartbeatTime) ? [c.lastHeartbeatTime] : []) == variables.oldReady.map(c, has(c.lastHeartbeatTime) ? [c.lastHeartbeatTime] : [])", message: "the heartbeat of Ready"}
  {{- end }}
  - {expression: "(has(object.status.addresses) ? object.status.addresses : []) == (has(oldObject.status.addresses) ? oldObject.status.addresses : [])", message: "addresses"}
  - {expression: "(has(object.status.capacity) ? object.status.capacity : {}) == (has(oldObject.status.capacity) ? oldObject.status.capacity : {}) && (has(object.status.allocatable) ? object.status.allocatable : {}) == (has(oldObject.status.allocatable) ? oldObject.status.allocatable : {})", message: "capacity"}
  - {expression: "(has(object.status.volumesAttached) ? object.status.volumesAttached : []) == (has(oldObject.status.volumesAttached) ? oldObject.status.volumesAttached : []) && (has(object.status.volumesInUse) ? object.status.volumesInUse : []) == (has(oldObject.status.volumesInUse) ? oldObject.status.volumesInUse : [])", message: "volumes"}
  - {expression: "object.status.daemonEndpoints == oldObject.status.daemonEndpoints && object.status.nodeInfo == oldObject.status.nodeInfo", message: "node info"}
  - {expression: "(has(object.metadata.labels) ? object.metadata.labels : {}) == (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})", message: "labels"}
  - {expression: "(has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {})", message: "annotations"}
  - {expression: "(has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "finalizers"}
  # With an owner that does not exist, the garbage collector would delete the Node.
  - {expression: "(has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []) == (has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : [])", message: "owners"}
---
# 4. A steward deletes marked pods of ReplicaSets and ReplicationControllers, also those that it has handed over (policy 6): one at a
# time, by UID, with a grace period.
{{- if $force }}
# With the option `force`, it also deletes marked pods of other owners, but only with the grace period 0 and by resourceVersion.
{{- else if $onlyRelease }}
# With the option `release-pods`, it also deletes marked pods with the grace period 0, if an annotation asks for their release.
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-pods{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: owner, expression: "has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences.filter(o, has(o.controller) && o.controller) : []"}
  - {name: marks, expression: "has(oldObject.status.conditions) ? oldObject.status.conditions.filter(c, c.type == 'DisruptionTarget' && c.status == 'True' && has(c.reason) && c.reason == 'NodeFailureDetected') : []"}
  {{- if $endsPods }}
  - {name: forceDelete, expression: "has(request.options.gracePeriodSeconds) && request.options.gracePeriodSeconds == 0"}
  {{- end }}
  {{- if $onlyRelease }}
  {{- include "detector.isReleased" . | nindent 2 }}
  {{- end }}
  validations:
  - {expression: "has(request.name)", message: "no collection"}
  - {expression: "has(request.options.preconditions) && has(request.options.preconditions.uid) && request.options.preconditions.uid == oldObject.metadata.uid", message: "by UID"}
  - {expression: "{{ if $endsPods }}variables.forceDelete || {{ end }}size(variables.owner) == 1 && (variables.owner[0].kind in ['ReplicaSet','ReplicationController'] || (variables.owner[0].kind == 'Deployment' && has(oldObject.metadata.annotations) && 'node-failure-detector.io/handed-over' in oldObject.metadata.annotations))", message: "owner"}
  - {expression: "!has(oldObject.metadata.annotations) || !('kubernetes.io/config.mirror' in oldObject.metadata.annotations)", message: "mirror pod"}
  - {expression: "size(variables.marks) == 1", message: "not marked DisruptionTarget/NodeFailureDetected"}
  {{- if $onlyRelease }}
  - {expression: "!variables.forceDelete || variables.isReleased", message: "a forced delete only of a pod that may be released"}
  {{- end }}
  {{- if $endsPods }}
  - {expression: "!variables.forceDelete || (has(request.options.preconditions) && has(request.options.preconditions.resourceVersion))", message: "a forced delete only by resourceVersion"}
  - {expression: "!variables.forceDelete || (has(oldObject.metadata.ownerReferences) && !variables.owner.exists(o, o.kind == 'DaemonSet'))", message: "a forced delete only of a pod that its owner replaces on another node"}
  {{- else }}
  - {expression: "!has(request.options.gracePeriodSeconds) || request.options.gracePeriodSeconds > 0", message: "forced deletion is not enabled"}
  {{- end }}
---
# 5. Of a pod's status, a steward writes its mark: Ready=False, ContainersReady=False and DisruptionTarget, all with our reason. It
# restores a marked pod only if it was ready before, and still is by the kubelet's last report. It never writes the phase, as
# phase=Failed is as strong as a forced delete. Evictions pass this policy, but need the role of the option `rebalance`.
{{- if $endsPods }}
# The option `{{ if $force }}force{{ else }}release-pods{{ end }}` makes one exception: a marked pod may become Failed if policy 4 allows its forced delete.
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-pod-status{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods/*]}]
    # `pods/*` includes `pods` itself, see policy 6.
    excludeResourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}]
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: isStatus, expression: "request.operation == 'UPDATE' && has(request.subResource) && request.subResource == 'status'"}
  - {name: isEviction, expression: "request.operation == 'CREATE' && has(request.subResource) && request.subResource == 'eviction'"}
  - {name: readiness, expression: "['Ready', 'ContainersReady']"}
  - {name: own, expression: "variables.readiness + ['DisruptionTarget']"}
  - {name: nc, expression: "variables.isStatus && has(object.status.conditions) ? object.status.conditions : []"}
  - {name: oc, expression: "variables.isStatus && has(oldObject.status.conditions) ? oldObject.status.conditions : []"}
  - {name: marks, expression: "variables.oc.filter(c, has(c.reason) && c.reason == 'NodeFailureDetected')"}
  # Each change of readiness that is not a mark must meet the rules of a restore.
  - {name: restored, expression: "variables.nc.filter(c, c.type in variables.readiness && !(c in variables.oc) && !(c.status == 'False' && has(c.reason) && c.reason == 'NodeFailureDetected'))"}
  - {name: isRestore, expression: "size(variables.restored) > 0"}
  - {name: containers, expression: "variables.isStatus && has(oldObject.status.containerStatuses) ? oldObject.status.containerStatuses : []"}
  - {name: initContainers, expression: "variables.isStatus && has(oldObject.status.initContainerStatuses) ? oldObject.status.initContainerStatuses : []"}
  - {name: runs, expression: "has(oldObject.status.phase) && oldObject.status.phase == 'Running'"}
  - {name: containersReady, expression: "oldObject.spec.containers.all(c, variables.containers.exists(s, s.name == c.name && s.ready))"}
  - {name: sidecarsReady, expression: "!has(oldObject.spec.initContainers) || oldObject.spec.initContainers.all(c, !has(c.restartPolicy) || c.restartPolicy != 'Always' || variables.initContainers.exists(s, s.name == c.name && s.ready))"}
  - {name: gatesTrue, expression: "!has(oldObject.spec.readinessGates) || oldObject.spec.readinessGates.all(g, variables.oc.exists(c, c.type == g.conditionType && c.status == 'True'))"}
  # The message of a mark says if the pod was ready before. The node controller sets only Ready=False, so the containers cannot show that.
  - {name: phrase, expression: "'the pod was ready'"}
  - {name: wasReady, expression: "variables.marks.exists(m, m.type == 'Ready' && has(m.message) && m.message.contains(variables.phrase))"}
  - {name: saysReady, expression: "variables.nc.exists(c, c.type == 'Ready' && has(c.message) && c.message.contains(variables.phrase))"}
  {{- if $onlyRelease }}
  {{- include "detector.isReleased" . | nindent 2 }}
  {{- end }}
  {{- if $endsPods }}
  - {name: forcePhase, expression: "variables.isStatus && has(object.status.phase) && object.status.phase == 'Failed' && !(has(oldObject.status.phase) && oldObject.status.phase in ['Failed', 'Succeeded']) && variables.marks.exists(m, m.type == 'DisruptionTarget' && m.status == 'True')"}
  {{- end }}
  validations:
  - {expression: "variables.isStatus || variables.isEviction", message: "status and evictions only"}
  - {expression: "!variables.isStatus || object.metadata.uid == oldObject.metadata.uid", message: "by UID"}
  - {expression: "!variables.isStatus || (has(object.metadata.labels) ? object.metadata.labels : {}) == (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})", message: "labels"}
  - {expression: "!variables.isStatus || (has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {})", message: "annotations"}
  - {expression: "!variables.isStatus || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "finalizers"}
  - {expression: "!variables.isStatus || (has(object.status.phase) ? object.status.phase : '') == (has(oldObject.status.phase) ? oldObject.status.phase : ''){{ if $endsPods }} || variables.forcePhase{{ end }}", message: "phase"}
  {{- if $onlyRelease }}
  - {expression: "!variables.forcePhase || variables.isReleased", message: "Failed only for a pod that may be released"}
  {{- end }}
  {{- if $endsPods }}
  - {expression: "!variables.forcePhase || (has(oldObject.metadata.ownerReferences) && !oldObject.metadata.ownerReferences.exists(o, has(o.controller) && o.controller && o.kind == 'DaemonSet') && !(has(oldObject.metadata.annotations) && 'kubernetes.io/config.mirror' in oldObject.metadata.annotations))", message: "Failed only for a pod that its owner replaces on another node"}
  {{- end }}
  - {expression: "!variables.isStatus || (has(object.status.podIPs) ? object.status.podIPs : []) == (has(oldObject.status.podIPs) ? oldObject.status.podIPs : [])", message: "addresses"}
  - {expression: "!variables.isStatus || (has(object.status.containerStatuses) ? object.status.containerStatuses : []) == variables.containers", message: "containers"}
  - {expression: "!variables.isStatus || (has(object.status.initContainerStatuses) ? object.status.initContainerStatuses : []) == variables.initContainers", message: "init containers"}
  - {expression: "variables.nc.filter(c, !(c.type in variables.own)) == variables.oc.filter(c, !(c.type in variables.own))", message: "conditions that are not ours to write"}
  - {expression: "variables.oc.all(o, variables.nc.exists(c, c.type == o.type) || (o.type == 'DisruptionTarget' && o in variables.marks))", message: "a steward removes only its own DisruptionTarget"}
  - {expression: "variables.restored.all(c, c.status == 'True' && !has(c.reason))", message: "readiness only to False with our reason, or to True without a reason"}
  - {expression: "variables.restored.all(c, variables.marks.exists(m, m.type == c.type && m.status == 'False'))", message: "a restore only over our own mark"}
  - {expression: "!variables.isRestore || variables.wasReady", message: "a restore only of a pod that was ready before its mark"}
  - {expression: "!variables.isRestore || variables.runs", message: "a restore only of a running pod"}
  - {expression: "!variables.isRestore || variables.containersReady", message: "a restore only if all containers are ready"}
  - {expression: "!variables.isRestore || variables.sidecarsReady", message: "a restore only if all sidecars are ready"}
  - {expression: "!variables.isRestore || variables.gatesTrue", message: "a restore only if all readiness gates are True"}
  # A pod may stop between a steward's read and its mark. That mark is allowed, as the rules above prevent its restore.
  - {expression: "!variables.saysReady || variables.wasReady || variables.oc.exists(c, c.type == 'Ready' && c.status == 'True') || !(variables.runs && variables.containersReady && variables.sidecarsReady && variables.gatesTrue)", message: "the mark says that the pod was ready, but it is not"}
  - {expression: "variables.nc.filter(c, c.type == 'DisruptionTarget' && !(c.status == 'True' && has(c.reason) && c.reason == 'NodeFailureDetected')).all(c, c in variables.oc)", message: "DisruptionTarget only with our reason"}
---
# 6. A steward hands a pod over from its ReplicaSet to a Deployment, and gives it back to the same ReplicaSet. The label and two
# annotations that go with this are the only other changes.
{{- if $force }}
# With the option `force`, it also sets the annotation `nudged`, which nothing reads.
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-pod-owner{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: isUpdate, expression: "request.operation == 'UPDATE'"}
  - {name: ours, expression: "'node-failure-detector.io/handed-over'"}
  - {name: cost, expression: "'controller.kubernetes.io/pod-deletion-cost'"}
  - {name: nl, expression: "has(object.metadata.labels) ? object.metadata.labels : {}"}
  - {name: ol, expression: "variables.isUpdate && has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"}
  - {name: na, expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"}
  - {name: oa, expression: "variables.isUpdate && has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"}
  # No cost, ours, and the one that stewards of 0.5.0 write.
  - {name: ourCosts, expression: "['', '-2147483647', '2147483646']"}
  - {name: costs, expression: "[variables.oa, variables.na].map(a, variables.cost in a ? a[variables.cost] : '')"}
  - {name: nr, expression: "has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []"}
  - {name: or, expression: "variables.isUpdate && has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : []"}
  - {name: nc, expression: "variables.nr.filter(o, has(o.controller) && o.controller)"}
  - {name: oc, expression: "variables.or.filter(o, has(o.controller) && o.controller)"}
  - {name: isThere, expression: "size(variables.oc) == 1 && size(variables.nc) == 1 && variables.oc[0].kind == 'ReplicaSet' && variables.nc[0].kind == 'Deployment' && variables.nc[0].apiVersion == 'apps/v1'"}
  - {name: isBack, expression: "size(variables.nc) == 1 && variables.oc.all(o, o.kind == 'Deployment' || o.uid == variables.nc[0].uid) && variables.nc[0].kind == 'ReplicaSet' && variables.ours in variables.oa && variables.oa[variables.ours].contains(variables.nc[0].uid)"}
  validations:
  - {expression: "variables.isUpdate", message: "a steward creates no pod"}
  - {expression: "!variables.isUpdate || object.spec == oldObject.spec", message: "a steward does not write a pod's spec"}
  - {expression: "variables.nl.all(k, k == variables.ours || (k in variables.ol && variables.ol[k] == variables.nl[k])) && variables.ol.all(k, k == variables.ours || k in variables.nl)", message: "labels that are not ours"}
  - {expression: "variables.na.all(k, k in [variables.ours, variables.cost{{ if $force }}, 'node-failure-detector.io/nudged'{{ end }}] || (k in variables.oa && variables.oa[k] == variables.na[k])) && variables.oa.all(k, k in [variables.ours, variables.cost] || k in variables.na)", message: "annotations that are not ours"}
  - {expression: "variables.costs[0] == variables.costs[1] || variables.costs.all(c, c in variables.ourCosts)", message: "a deletion cost that is not ours"}
  - {expression: "!variables.isUpdate || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "a steward does not write finalizers"}
  - {expression: "variables.nr.filter(o, !has(o.controller) || !o.controller) == variables.or.filter(o, !has(o.controller) || !o.controller)", message: "owners that are not the controller"}
  - {expression: "variables.nc == variables.oc || variables.isThere || variables.isBack", message: "a controller changes only from a ReplicaSet to a Deployment, and back"}
  - {expression: "!(variables.ours in variables.na) || (variables.isThere ? variables.na[variables.ours].contains(variables.oc[0].uid) : (variables.ours in variables.oa && variables.oa[variables.ours] == variables.na[variables.ours]))", message: "an annotation that does not name the ReplicaSet"}
---
# 7. A steward changes `ready` and `serving` from true to false, in slices of the EndpointSlice controller only. This controller corrects
# a mistake.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-slices{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [discovery.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [endpointslices]}]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: isUpdate, expression: "request.operation == 'UPDATE'"}
  - {name: nn, expression: "variables.isUpdate && has(object.endpoints) && object.endpoints != null ? object.endpoints : []"}
  - {name: oo, expression: "variables.isUpdate && has(oldObject.endpoints) && oldObject.endpoints != null ? oldObject.endpoints : []"}
  validations:
  - {expression: "variables.isUpdate", message: "a steward neither creates nor deletes a slice"}
  - {expression: "!variables.isUpdate || (has(oldObject.metadata.labels) && 'endpointslice.kubernetes.io/managed-by' in oldObject.metadata.labels && oldObject.metadata.labels['endpointslice.kubernetes.io/managed-by'] == 'endpointslice-controller.k8s.io')", message: "another controller's slice: nobody would put it right"}
  - {expression: "!variables.isUpdate || (object.metadata.labels == oldObject.metadata.labels && object.addressType == oldObject.addressType && (has(object.ports) ? object.ports : []) == (has(oldObject.ports) ? oldObject.ports : []))", message: "labels, ports"}
  - {expression: "!variables.isUpdate || ((has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}) && (has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []) == (has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : []))", message: "annotations, owners"}
  - {expression: "!variables.isUpdate || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "finalizers"}
  - {expression: "variables.nn.map(e, e.addresses) == variables.oo.map(e, e.addresses)", message: "addresses"}
  - {expression: "variables.nn.map(e, has(e.nodeName) ? e.nodeName : '') == variables.oo.map(e, has(e.nodeName) ? e.nodeName : '')", message: "node names"}
  - {expression: "variables.nn.map(e, has(e.targetRef) ? [e.targetRef] : []) == variables.oo.map(e, has(e.targetRef) ? [e.targetRef] : [])", message: "targets"}
  - {expression: "variables.nn.map(e, has(e.hints) ? [e.hints] : []) == variables.oo.map(e, has(e.hints) ? [e.hints] : [])", message: "hints"}
  - {expression: "variables.nn.map(e, [has(e.zone) ? e.zone : '', has(e.hostname) ? e.hostname : '']) == variables.oo.map(e, [has(e.zone) ? e.zone : '', has(e.hostname) ? e.hostname : ''])", message: "zones, host names"}
  # One character for each endpoint: `r` is ready, `-` is not. The old ones form a pattern, in which `.` allows both. An endpoint without
  # `ready` counts as ready. The same goes for `serving`.
  - {expression: "variables.nn.map(e, has(e.conditions.ready) && !e.conditions.ready ? '-' : 'r').join().matches(variables.oo.map(e, has(e.conditions.ready) && !e.conditions.ready ? '-' : '.').join())", message: "ready only from true to false"}
  - {expression: "variables.nn.map(e, has(e.conditions.serving) && !e.conditions.serving ? '-' : 's').join().matches(variables.oo.map(e, has(e.conditions.serving) && !e.conditions.serving ? '-' : '.').join())", message: "serving only from true to false"}
  - {expression: "variables.nn.map(e, has(e.conditions.terminating) && e.conditions.terminating) == variables.oo.map(e, has(e.conditions.terminating) && e.conditions.terminating)", message: "terminating"}
---
# 8. A steward writes its own ConfigMaps, and can turn the pause switch on but not off. In its own name, it creates Events about Nodes, pods and Deployments.
# It scales the stewards to one, two or three.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-own{{ $labels }}}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [configmaps]}
    - {apiGroups: [events.k8s.io], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [events]}
    - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [deployments/scale]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: isScale, expression: "request.resource.resource == 'deployments'"}
  - {name: isMap, expression: "request.resource.resource == 'configmaps'"}
  - {name: maps, expression: "['node-failure-detector-ledger', 'node-failure-detector-roster-0', 'node-failure-detector-roster-1', 'node-failure-detector-roster-2', 'node-failure-detector-roster-3', 'node-failure-detector-roster-4', 'node-failure-detector-stewards', 'node-failure-detector-status', 'node-failure-detector-silences']"}
  - {name: pauses, expression: "object.metadata.name == 'node-failure-detector' && has(object.data) && 'paused' in object.data && object.data.paused.trim() != 'false'"}
  validations:
  - {expression: "request.operation != 'DELETE'", message: "a steward deletes neither"}
  - {expression: "request.operation == 'DELETE' || !variables.isMap || (request.namespace == 'node-failure-detector' && (object.metadata.name in variables.maps || variables.pauses))", message: "a ConfigMap that is not a steward's"}
  - {expression: "request.operation == 'DELETE' || variables.isMap || variables.isScale || (object.reportingController == 'node-failure-detector.io/steward' && object.regarding.kind in ['Node', 'Pod', 'Deployment'])", message: "an Event that is not a steward's"}
  - {expression: "!variables.isScale || (has(object.spec.replicas) && object.spec.replicas in [1, 2, 3])", message: "one to three stewards"}
{{- range list "agent" "steward-nodes" "node-status" "steward-pods" "steward-pod-status" "steward-pod-owner" "steward-slices" "steward-own" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: node-failure-detector-{{ . }}{{ $labels }}}
spec: {policyName: node-failure-detector-{{ . }}, validationActions: [Deny]}
{{- end }}
