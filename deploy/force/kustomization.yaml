# Switches the option `force` on, and grants what it needs. Add it to a kustomization that has deploy/base or deploy/openshift:
#   kustomize edit add component ../force
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- rights.yaml
patches:
# Each file replaces the rules of one admission policy. Before version 5.2, kustomize reads only one patch from a file.
- path: node-status.yaml
- path: steward-nodes.yaml
- path: steward-pod-owner.yaml
- path: steward-pod-status.yaml
- path: steward-pods.yaml
- patch: |
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: steward, namespace: node-failure-detector}
    spec: {template: {spec: {containers: [{name: steward, env: [{name: DETECTOR_FORCE, value: "on"}]}]}}}
