# `cargo xtask docs` renders this file from deploy/chart/templates/admission.yaml.

# 2. Of a Node, a steward changes only our taints and our label. The taints evict no pod. To a tainted control-plane Node, it adds only `dead`.
# With the option `force`, it also fences a Node that has our taint `dead`, and lifts the fence. A fence is an annotation and the taint
# `out-of-service`. Both name the boot by a hash that CEL cannot compute, so no rule can wait for the next boot.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: node-failure-detector-steward-nodes}
spec:
  failurePolicy: Fail
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE, DELETE], resources: [nodes]}]}
  matchConditions: [{name: steward, expression: "request.userInfo.username == 'system:serviceaccount:node-failure-detector:steward'"}]
  variables:
  - {name: isUpdate, expression: "request.operation == 'UPDATE'"}
  # The last two are from earlier versions.
  - {name: ours, expression: "['status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead', 'status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-degraded', 'node-failure-detector.io/dead', 'node-failure-detector.io/degraded']"}
  - {name: new, expression: "variables.isUpdate && has(object.spec.taints) ? object.spec.taints : []"}
  - {name: old, expression: "variables.isUpdate && has(oldObject.spec.taints) ? oldObject.spec.taints : []"}
  - {name: label, expression: "'node-failure-detector.io/withdrawn'"}
  - {name: nl, expression: "variables.isUpdate && has(object.metadata.labels) ? object.metadata.labels : {}"}
  - {name: ol, expression: "variables.isUpdate && has(oldObject.metadata.labels) ? oldObject.metadata.labels : {}"}
  - {name: isControlPlane, expression: "variables.isUpdate && has(oldObject.metadata.labels) && ['node-role.kubernetes.io/control-plane', 'node-role.kubernetes.io/etcd', 'node.kubernetes.io/microk8s-controlplane'].exists(l, l in oldObject.metadata.labels)"}
  # Taints with the first two prefixes show a state of the Node.
  - {name: isReserved, expression: "variables.isControlPlane && variables.old.exists(t, t.effect != 'PreferNoSchedule' && !t.key.startsWith('node.kubernetes.io/') && !t.key.startsWith('node.cloudprovider.kubernetes.io/') && !(t.key in variables.ours))"}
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
  validations:
  - {expression: "variables.isUpdate", message: "a steward neither creates nor deletes a Node"}
  - {expression: "variables.new.filter(t, !(t.key in variables.ours || t in variables.fences)) == variables.old.filter(t, !(t.key in variables.ours || t in variables.fences))", message: "taints that are not ours"}
  - {expression: "variables.new.all(t, !(t.key in variables.ours) || t.effect in ['NoSchedule', 'PreferNoSchedule'])", message: "our taint is NoSchedule or PreferNoSchedule"}
  - {expression: "!variables.isReserved || variables.new.all(t, !(t.key in variables.ours) || t.key.endsWith('dead') || variables.old.exists(o, o.key == t.key))", message: "a tainted control-plane Node gets only the taint dead"}
  - {expression: "!variables.isUpdate || (has(object.spec.unschedulable) && object.spec.unschedulable) == (has(oldObject.spec.unschedulable) && oldObject.spec.unschedulable)", message: "a steward does not cordon"}
  - {expression: "!variables.isUpdate || (has(object.spec.providerID) ? object.spec.providerID : '') == (has(oldObject.spec.providerID) ? oldObject.spec.providerID : '')", message: "a steward writes only taints of a spec"}
  - {expression: "!variables.isUpdate || (has(object.spec.podCIDRs) ? object.spec.podCIDRs : []) == (has(oldObject.spec.podCIDRs) ? oldObject.spec.podCIDRs : [])", message: "a steward writes only taints of a spec"}
  - {expression: "variables.nl.all(k, k == variables.label || (k in variables.ol && variables.ol[k] == variables.nl[k])) && variables.ol.all(k, k == variables.label || k in variables.nl)", message: "a steward does not write labels other than withdrawn"}
  - {expression: "!(variables.label in variables.nl) || variables.label in variables.ol || variables.new.exists(t, t.key in variables.ours)", message: "the label withdrawn only with our taint"}
  - {expression: "variables.na.all(k, k == variables.forceKey || (k in variables.oa && variables.oa[k] == variables.na[k])) && variables.oa.all(k, k == variables.forceKey || k in variables.na)", message: "a steward does not write annotations, an agent's key least of all"}
  - {expression: "variables.isDead || !(variables.isCommit || size(variables.added) > 0)", message: "a fence only for a Node with the taint dead"}
  - {expression: "!variables.isReserved || !(variables.isCommit || size(variables.added) > 0)", message: "no fence for a tainted control-plane Node"}
  - {expression: "!variables.isCommit || variables.na[variables.forceKey].matches('^[0-9a-f]{16}/(off|storage|gate)$')", message: "the annotation fenced is BOOT/off, BOOT/storage or BOOT/gate"}
  - {expression: "!variables.isCommit || variables.new.exists(t, t.key == variables.outOfService && t.effect == 'NoSchedule')", message: "the annotation fenced only with the taint out-of-service"}
  - {expression: "variables.added.all(t, variables.isFenced && t.value == 'steward.' + variables.na[variables.forceKey].split('/')[0])", message: "the taint out-of-service only as steward.BOOT, with the boot of the annotation fenced"}
  - {expression: "variables.isFenced || !variables.wasFenced || !variables.fences.exists(t, t in variables.new && t.value.startsWith('steward.'))", message: "the annotation fenced stays as long as the steward's taint out-of-service"}
  - {expression: "!variables.isUpdate || (has(object.metadata.finalizers) ? object.metadata.finalizers : []) == (has(oldObject.metadata.finalizers) ? oldObject.metadata.finalizers : [])", message: "a steward does not write finalizers"}
  - {expression: "!variables.isUpdate || (has(object.metadata.ownerReferences) ? object.metadata.ownerReferences : []) == (has(oldObject.metadata.ownerReferences) ? oldObject.metadata.ownerReferences : [])", message: "a steward does not write owners"}
