# The policies for the status of pods and for EndpointSlices, of version 0.1.0 (commit 89207b5). They refuse `ContainersReady`
# and `serving`. A cluster has them if only its image was upgraded.
---
# 5. Of a pod's status, a steward writes Ready=False and DisruptionTarget with our reason. It never writes the phase, as phase=Failed is
# as strong as a forced delete. With `--rebalance on`, it also evicts pods. A PodDisruptionBudget can refuse that.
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
  - {name: two, expression: "['Ready','DisruptionTarget']"}
  - {name: nc, expression: "variables.isStatus && has(object.status.conditions) ? object.status.conditions : []"}
  - {name: oc, expression: "variables.isStatus && has(oldObject.status.conditions) ? oldObject.status.conditions : []"}
  validations:
  - {expression: "variables.isStatus || variables.isEviction", message: "status and evictions only"}
  - {expression: "!variables.isStatus || object.metadata.uid == oldObject.metadata.uid", message: "by UID"}
  - {expression: "!variables.isStatus || (has(object.metadata.labels) ? object.metadata.labels : {}) == (has(oldObject.metadata.labels) ? oldObject.metadata.labels : {})", message: "labels"}
  - {expression: "!variables.isStatus || (has(object.metadata.annotations) ? object.metadata.annotations : {}) == (has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {})", message: "annotations"}
  - {expression: "!variables.isStatus || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "finalizers"}
  - {expression: "!variables.isStatus || (has(object.status.phase) ? object.status.phase : '') == (has(oldObject.status.phase) ? oldObject.status.phase : '')", message: "phase"}
  - {expression: "!variables.isStatus || (has(object.status.podIPs) ? object.status.podIPs : []) == (has(oldObject.status.podIPs) ? oldObject.status.podIPs : [])", message: "addresses"}
  - {expression: "!variables.isStatus || (has(object.status.containerStatuses) ? object.status.containerStatuses : []) == (has(oldObject.status.containerStatuses) ? oldObject.status.containerStatuses : [])", message: "containers"}
  - {expression: "variables.nc.filter(c, !(c.type in variables.two)) == variables.oc.filter(c, !(c.type in variables.two))", message: "conditions that are not ours to write"}
  - {expression: "variables.nc.filter(c, c.type == 'Ready' && c.status != 'False').all(c, c in variables.oc)", message: "Ready only to False"}
  - {expression: "variables.nc.filter(c, c.type == 'DisruptionTarget' && !(c.status == 'True' && has(c.reason) && c.reason == 'NodeFailureDetected')).all(c, c in variables.oc)", message: "DisruptionTarget only with our reason"}
---
# 7. A steward changes `ready` from true to false, in slices of the EndpointSlice controller only. This controller corrects a mistake.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-slices}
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
  # `ready` counts as ready.
  - {expression: "variables.nn.map(e, has(e.conditions.ready) && !e.conditions.ready ? '-' : 'r').join().matches(variables.oo.map(e, has(e.conditions.ready) && !e.conditions.ready ? '-' : '.').join())", message: "ready only from true to false"}
  - {expression: "variables.nn.map(e, [has(e.conditions.serving) ? e.conditions.serving : true, has(e.conditions.terminating) ? e.conditions.terminating : false]) == variables.oo.map(e, [has(e.conditions.serving) ? e.conditions.serving : true, has(e.conditions.terminating) ? e.conditions.terminating : false])", message: "other conditions"}
