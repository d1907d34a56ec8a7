# Installs the chart with Flux 2.6 or later. Replace git.example by your copy of this repository, and registry.example by the
# registry that has your image.
#
# The release is in flux-system, and the chart creates the namespace node-failure-detector with its label for privileged pods.
#
# To uninstall, run `flux suspend helmrelease node-failure-detector` and `kubectl detector uninstall`, and then delete these objects.
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: node-failure-detector, namespace: flux-system}
spec:
  interval: 1h
  url: https://git.example/node-failure-detector.git
  # The commit from which you have built the image, as its full hash. Chart and image must change together.
  ref: {commit: COMMIT}
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: node-failure-detector, namespace: flux-system}
spec:
  interval: 1h
  chart:
    spec:
      chart: deploy/chart
      sourceRef: {kind: GitRepository, name: node-failure-detector}
      # By default, Flux ignores a new commit whose chart has the same version.
      reconcileStrategy: Revision
  # The agent of a dead node is never ready, which must not fail an upgrade.
  install: {disableWait: true}
  upgrade: {disableWait: true}
  values:
    image: {repository: registry.example/node-failure-detector, tag: "1"}
    # Set enforce when you have gone through deploy/docs/production.md.
    mode: observe
