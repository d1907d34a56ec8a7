# `cargo xtask docs` renders this file from deploy/chart/templates/admission.yaml.

# 5. Of a pod's status, a steward writes its mark: Ready=False, ContainersReady=False and DisruptionTarget, all with our reason. It
# restores a marked pod only if it was ready before, and still is by the kubelet's last report. It never writes the phase, as
# phase=Failed is as strong as a forced delete. Evictions pass this policy, but need the role of the option `rebalance`.
# The option `force` makes one exception: a marked pod may become Failed if policy 4 allows its forced delete.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-pod-status}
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
  - {name: forcePhase, expression: "variables.isStatus && has(object.status.phase) && object.status.phase == 'Failed' && !(has(oldObject.status.phase) && oldObject.status.phase in ['Failed', 'Succeeded']) && variables.marks.exists(m, m.type == 'DisruptionTarget' && m.status == 'True')"}
  validations:
  - {expression: "variables.isStatus || variables.isEviction", message: "status and evictions only"}
  - {expression: "!variables.isStatus || object.metadata.uid == oldObject.metadata.uid", message: "by UID"}
  - {expression: "!variables.isStatus || (has(object.metadata.labels) ? object.metadata.labels : {}) == (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})", message: "labels"}
  - {expression: "!variables.isStatus || (has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {})", message: "annotations"}
  - {expression: "!variables.isStatus || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "finalizers"}
  - {expression: "!variables.isStatus || (has(object.status.phase) ? object.status.phase : '') == (has(oldObject.status.phase) ? oldObject.status.phase : '') || variables.forcePhase", message: "phase"}
  - {expression: "!variables.forcePhase || (has(oldObject.metadata.ownerReferences) && !oldObject.metadata.ownerReferences.exists(o, has(o.controller) && o.controller && o.kind == 'DaemonSet') && !(has(oldObject.metadata.annotations) && 'kubernetes.io/config.mirror' in oldObject.metadata.annotations))", message: "Failed only for a pod that its owner replaces on another node"}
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
