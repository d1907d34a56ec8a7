# Installs the chart with Argo CD. Replace git.example by your copy of this repository, and registry.example by the
# registry that has your image.
#
# The chart itself renders the namespace with its label for privileged pods, so the Application needs neither CreateNamespace nor
# managedNamespaceMetadata. The pause switch is not in the manifests, so self-healing does not end a pause.
#
# To uninstall, remove `automated`, run `kubectl detector uninstall`, and then delete the Application.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: node-failure-detector, namespace: argocd}
spec:
  # The project must allow cluster-scoped resources.
  project: default
  destination: {name: in-cluster, namespace: node-failure-detector}
  syncPolicy:
    automated: {prune: true, selfHeal: true}
    syncOptions: [RespectIgnoreDifferences=true]
  # With one or two nodes, the stewards lower their own number.
  ignoreDifferences:
  - {group: apps, kind: Deployment, name: steward, jsonPointers: [/spec/replicas]}
  source:
    repoURL: https://git.example/node-failure-detector.git
    path: deploy/chart
    # The commit from which you have built the image. Chart and image must change together.
    targetRevision: COMMIT
    helm:
      valuesObject:
        image: {repository: registry.example/node-failure-detector, tag: "1"}
        # Set enforce when you have gone through deploy/docs/production.md.
        mode: observe
