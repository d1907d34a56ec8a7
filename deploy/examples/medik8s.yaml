# Lets medik8s power-cycle a dead machine as soon as the stewards ask for it, for the option `force`. It needs the operators
# node-healthcheck-operator and fence-agents-remediation. The fields are checked against their schemas, but the operators were not run.
#
# Use fence-agents-remediation v0.7.0 or later. Up to v0.6.1, it sets a NoExecute taint before it cuts the power. Kubernetes then
# replaces the pods of Deployments while the old ones can still write.
#
# 1. A steward sets the condition FenceWanted, because pods on a dead node wait for a proof.
# 2. The fence agent resets the machine. When it has succeeded, the operator sets the taint node.kubernetes.io/out-of-service.
# 3. That taint is the proof, and the steward forces the pods.
# 4. After the reboot, the steward sets FenceWanted to False, and the operator removes its taint.
apiVersion: remediation.medik8s.io/v1alpha1
kind: NodeHealthCheck
metadata: {name: node-failure-detector}
spec:
  # No other NodeHealthCheck should select these Nodes.
  selector:
    matchExpressions:
    - {key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}
  minHealthy: 51%
  # The stewards have already waited for `force-after`. Do not use the condition Reachable: it is also False during a clean shutdown.
  unhealthyConditions:
  - {type: node-failure-detector.io/FenceWanted, status: "True", duration: 0s}
  remediationTemplate:
    apiVersion: fence-agents-remediation.medik8s.io/v1alpha1
    kind: FenceAgentsRemediationTemplate
    name: node-failure-detector
    namespace: medik8s
---
apiVersion: fence-agents-remediation.medik8s.io/v1alpha1
kind: FenceAgentsRemediationTemplate
# Here and above: the namespace in which fence-agents-remediation runs.
metadata: {name: node-failure-detector, namespace: medik8s}
spec:
  template:
    spec:
      # The default strategy sets no such taint, so the stewards would get no proof.
      remediationStrategy: OutOfServiceTaint
      # A BMC that has lost its power with the machine cannot answer. Then use `kubectl detector fence`.
      agent: fence_ipmilan
      # A Secret in the same namespace, with the keys --username and --password.
      sharedSecretName: bmc-credentials
      sharedparameters:
        --action: reboot
        --lanplus: ""
      # The address of each Node's BMC.
      nodeparameters:
        --ip:
          node-1: 192.0.2.1
          node-2: 192.0.2.2
          node-3: 192.0.2.3
