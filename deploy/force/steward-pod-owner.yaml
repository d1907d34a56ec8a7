# `cargo xtask docs` renders this file from deploy/chart/templates/admission.yaml.

# 6. A steward hands a pod over from its ReplicaSet to a Deployment, and gives it back to the same ReplicaSet. The label and two
# annotations that go with this are the only other changes.
# With the option `force`, it also sets the annotation `nudged`, which nothing reads.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-pod-owner}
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
  - {expression: "variables.na.all(k, k in [variables.ours, variables.cost, 'node-failure-detector.io/nudged'] || (k in variables.oa && variables.oa[k] == variables.na[k])) && variables.oa.all(k, k in [variables.ours, variables.cost] || k in variables.na)", message: "annotations that are not ours"}
  - {expression: "variables.costs[0] == variables.costs[1] || variables.costs.all(c, c in variables.ourCosts)", message: "a deletion cost that is not ours"}
  - {expression: "!variables.isUpdate || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "a steward does not write finalizers"}
  - {expression: "variables.nr.filter(o, !has(o.controller) || !o.controller) == variables.or.filter(o, !has(o.controller) || !o.controller)", message: "owners that are not the controller"}
  - {expression: "variables.nc == variables.oc || variables.isThere || variables.isBack", message: "a controller changes only from a ReplicaSet to a Deployment, and back"}
  - {expression: "!(variables.ours in variables.na) || (variables.isThere ? variables.na[variables.ours].contains(variables.oc[0].uid) : (variables.ours in variables.oa && variables.oa[variables.ours] == variables.na[variables.ours]))", message: "an annotation that does not name the ReplicaSet"}
