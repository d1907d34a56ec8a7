# A cluster for `kind create cluster --config`. deploy/docs/reference/platforms.md#kind has the other steps.
apiVersion: kind.x-k8s.io/v1alpha4
kind: Cluster
nodes:
- role: control-plane
- role: worker
- role: worker
- role: worker
