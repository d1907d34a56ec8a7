# `cargo xtask docs` renders this file from deploy/chart/templates/admission.yaml.

# 3. Of a Node's status, a steward writes the conditions `Reachable` and `FenceWanted`, and an agent writes four health conditions. On a
# fenced Node, a steward also sets `Ready` to Unknown.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-node-status}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [nodes/status]}]}
  matchConditions: [{name: ours, expression: "request.userInfo.username in ['system:serviceaccount:node-failure-detector:steward', 'system:serviceaccount:node-failure-detector:agent']"}]
  variables:
  - {name: parts, expression: "['KernelReady', 'NetworkingReady', 'StorageReady', 'ContainerRuntimeReady']"}
  - {name: own, expression: "request.userInfo.username.endsWith(':steward') ? ['node-failure-detector.io/Reachable', 'node-failure-detector.io/FenceWanted', 'Ready'] : variables.parts + variables.parts.map(p, 'node-failure-detector.io/' + p)"}
  - {name: new, expression: "has(object.status.conditions) ? object.status.conditions : []"}
  - {name: old, expression: "has(oldObject.status.conditions) ? oldObject.status.conditions : []"}
  - {name: forceReady, expression: "variables.new.filter(c, c.type == 'Ready')"}
  - {name: oldReady, expression: "variables.old.filter(c, c.type == 'Ready')"}
  - {name: keepsReady, expression: "variables.forceReady == variables.oldReady"}
  - {name: isFenced, expression: "has(oldObject.metadata.annotations) && 'node-failure-detector.io/fenced' in oldObject.metadata.annotations"}
  - {name: ours, expression: "['status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead', 'status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-degraded', 'node-failure-detector.io/dead', 'node-failure-detector.io/degraded']"}
  - {name: isReserved, expression: "has(oldObject.metadata.labels) && ['node-role.kubernetes.io/control-plane', 'node-role.kubernetes.io/etcd', 'node.kubernetes.io/microk8s-controlplane'].exists(l, l in oldObject.metadata.labels) && has(oldObject.spec.taints) && oldObject.spec.taints.exists(t, t.effect != 'PreferNoSchedule' && !t.key.startsWith('node.kubernetes.io/') && !t.key.startsWith('node.cloudprovider.kubernetes.io/') && !(t.key in variables.ours))"}
  - {name: isDead, expression: "has(oldObject.spec.taints) && oldObject.spec.taints.exists(t, t.key in ['status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead', 'node-failure-detector.io/dead'])"}
  validations:
  - {expression: "variables.new.filter(c, !(c.type in variables.own)) == variables.old.filter(c, !(c.type in variables.own))", message: "conditions that are not ours"}
  - {expression: "variables.new.all(c, c.type != 'node-failure-detector.io/FenceWanted' || c in variables.old || c.status == 'False' || (c.status == 'True' && (variables.isDead || variables.isFenced)))", message: "FenceWanted is False, or True on a Node that is fenced or has the taint dead"}
  - {expression: "!variables.isReserved || variables.isFenced || variables.new.all(c, c.type != 'node-failure-detector.io/FenceWanted' || c in variables.old || c.status == 'False')", message: "no FenceWanted on a tainted control-plane Node"}
  - {expression: "variables.keepsReady || variables.isFenced", message: "Ready only on a fenced Node"}
  - {expression: "variables.keepsReady || (size(variables.forceReady) == 1 && variables.forceReady.all(c, c.status == 'Unknown' && has(c.reason) && c.reason == 'NodeFailureDetected'))", message: "Ready only to Unknown, with our reason"}
  # The node controller takes a new heartbeat for a sign of life.
  - {expression: "variables.forceReady.map(c, has(c.lastHeartbeatTime) ? [c.lastHeartbeatTime] : []) == variables.oldReady.map(c, has(c.lastHeartbeatTime) ? [c.lastHeartbeatTime] : [])", message: "the heartbeat of Ready"}
  - {expression: "(has(object.status.addresses) ? object.status.addresses : []) == (has(oldObject.status.addresses) ? oldObject.status.addresses : [])", message: "addresses"}
  - {expression: "(has(object.status.capacity) ? object.status.capacity : {}) == (has(oldObject.status.capacity) ? oldObject.status.capacity : {}) && (has(object.status.allocatable) ? object.status.allocatable : {}) == (has(oldObject.status.allocatable) ? oldObject.status.allocatable : {})", message: "capacity"}
  - {expression: "(has(object.status.volumesAttached) ? object.status.volumesAttached : []) == (has(oldObject.status.volumesAttached) ? oldObject.status.volumesAttached : []) && (has(object.status.volumesInUse) ? object.status.volumesInUse : []) == (has(oldObject.status.volumesInUse) ? oldObject.status.volumesInUse : [])", message: "volumes"}
  - {expression: "object.status.daemonEndpoints == oldObject.status.daemonEndpoints && object.status.nodeInfo == oldObject.status.nodeInfo", message: "node info"}
  - {expression: "(has(object.metadata.labels) ? object.metadata.labels : {}) == (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})", message: "labels"}
  - {expression: "(has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {})", message: "annotations"}
  - {expression: "(has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "finalizers"}
  # With an owner that does not exist, the garbage collector would delete the Node.
  - {expression: "(has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []) == (has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : [])", message: "owners"}
