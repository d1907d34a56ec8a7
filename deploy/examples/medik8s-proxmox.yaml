# Lets medik8s power-cycle a VM on Proxmox as soon as the stewards ask for it. Use it instead of medik8s.yaml, which explains
# the sequence. Neither the operators nor Proxmox were run. See deploy/docs/stateful.md#vms-on-your-own-hypervisor.
#
# For vSphere, keep the operator's own image, and set the agent to fence_vmware_rest. --ip is then your vCenter, --plug is the
# name of each VM, and --ssl replaces --pve-node-auto. The operator's container must trust vCenter's certificate.
apiVersion: fence-agents-remediation.medik8s.io/v1alpha1
kind: FenceAgentsRemediationTemplate
metadata: {name: proxmox, namespace: medik8s}
spec:
  template:
    spec:
      # The default strategy sets no such taint, so the stewards would get no proof.
      remediationStrategy: OutOfServiceTaint
      agent: fence_pve
      sharedSecretName: proxmox-credentials
      sharedparameters:
        # The agent stops the VM, waits until it is off, and starts it. Do not add `--method: cycle`, which does not wait.
        --action: reboot
        # Any host of the Proxmox cluster, by a name or address in its certificate. While it is down, no VM is fenced.
        --ip: pve-1.example
        # The agent looks for the VM on all hosts, so it still finds it after a migration.
        --pve-node-auto: ""
      nodeparameters:
        # The id of each Node's VM. Check them twice: a wrong id stops another VM, and gives a volume two writers.
        --plug:
          node-1: "101"
          node-2: "102"
          node-3: "103"
---
# No other NodeHealthCheck should select these Nodes. With 50%, one of two workers can be fenced.
apiVersion: remediation.medik8s.io/v1alpha1
kind: NodeHealthCheck
metadata: {name: node-failure-detector-workers}
spec:
  selector:
    matchExpressions:
    - {key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}
  minHealthy: 50%
  unhealthyConditions:
  - {type: node-failure-detector.io/FenceWanted, status: "True", duration: 0s}
  remediationTemplate:
    apiVersion: fence-agents-remediation.medik8s.io/v1alpha1
    kind: FenceAgentsRemediationTemplate
    name: proxmox
    namespace: medik8s
---
# For servers that also run pods, as in k3s. medik8s advises against one check for both kinds of Nodes.
# Stewards never ask for the fence of a tainted control-plane node.
apiVersion: remediation.medik8s.io/v1alpha1
kind: NodeHealthCheck
metadata: {name: node-failure-detector-servers}
spec:
  selector:
    matchExpressions:
    - {key: node-role.kubernetes.io/control-plane, operator: Exists}
  minHealthy: 51%
  unhealthyConditions:
  - {type: node-failure-detector.io/FenceWanted, status: "True", duration: 0s}
  remediationTemplate:
    apiVersion: fence-agents-remediation.medik8s.io/v1alpha1
    kind: FenceAgentsRemediationTemplate
    name: proxmox
    namespace: medik8s
