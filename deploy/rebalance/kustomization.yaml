# The right to evict pods, for stewards with DETECTOR_REBALANCE=on or DETECTOR_EVACUATE. Apply it beside deploy/base or deploy/openshift:
#   kubectl apply -k deploy/rebalance
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rights.yaml
