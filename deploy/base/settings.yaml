# `cargo xtask docs` renders this file from deploy/chart/templates/settings.yaml.

# The pause switch. With `paused: "true"`, stewards decide and log, and write nothing of the remediation. Any other text but "false"
# pauses too, and is shown as the reason.
#   kubectl -n node-failure-detector patch configmap node-failure-detector --type merge -p '{"data":{"paused":"upgrade"}}'
# To go on:
#   kubectl -n node-failure-detector patch configmap node-failure-detector --type merge -p '{"data":{"paused":null}}'
apiVersion: v1
kind: ConfigMap
metadata:
  name: node-failure-detector
  namespace: node-failure-detector
  # Otherwise Flux removes the fields that kubectl has added, and so ends the pause at its next reconcile.
  annotations: {kustomize.toolkit.fluxcd.io/ssa: Merge}
