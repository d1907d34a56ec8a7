# `cargo xtask docs` renders this file from deploy/chart/templates/admission.yaml.

# 4. A steward deletes marked pods of ReplicaSets and ReplicationControllers, also those that it has handed over (policy 6): one at a
# time, by UID, with a grace period.
# With the option `force`, it also deletes marked pods of other owners, but only with the grace period 0 and by resourceVersion.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-pods}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: owner, expression: "has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences.filter(o, has(o.controller) && o.controller) : []"}
  - {name: marks, expression: "has(oldObject.status.conditions) ? oldObject.status.conditions.filter(c, c.type == 'DisruptionTarget' && c.status == 'True' && has(c.reason) && c.reason == 'NodeFailureDetected') : []"}
  - {name: forceDelete, expression: "has(request.options.gracePeriodSeconds) && request.options.gracePeriodSeconds == 0"}
  validations:
  - {expression: "has(request.name)", message: "no collection"}
  - {expression: "has(request.options.preconditions) && has(request.options.preconditions.uid) && request.options.preconditions.uid == oldObject.metadata.uid", message: "by UID"}
  - {expression: "variables.forceDelete || size(variables.owner) == 1 && (variables.owner[0].kind in ['ReplicaSet','ReplicationController'] || (variables.owner[0].kind == 'Deployment' && has(oldObject.metadata.annotations) && 'node-failure-detector.io/handed-over' in oldObject.metadata.annotations))", message: "owner"}
  - {expression: "!has(oldObject.metadata.annotations) || !('kubernetes.io/config.mirror' in oldObject.metadata.annotations)", message: "mirror pod"}
  - {expression: "size(variables.marks) == 1", message: "not marked DisruptionTarget/NodeFailureDetected"}
  - {expression: "!variables.forceDelete || (has(request.options.preconditions) && has(request.options.preconditions.resourceVersion))", message: "a forced delete only by resourceVersion"}
  - {expression: "!variables.forceDelete || (has(oldObject.metadata.ownerReferences) && !variables.owner.exists(o, o.kind == 'DaemonSet'))", message: "a forced delete only of a pod that its owner replaces on another node"}
