# `cargo xtask docs` renders this file from deploy/chart/templates/flowschema.yaml.

apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: node-failure-detector-steward}
spec:
  priorityLevelConfiguration: {name: node-failure-detector-steward}
  matchingPrecedence: 450
  distinguisherMethod: {type: ByUser}
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount: {name: steward, namespace: node-failure-detector}
    resourceRules:
    - {apiGroups: ["*"], resources: ["*"], verbs: ["*"], clusterScope: true, namespaces: ["*"]}
    # A steward asks each API server for its version every two seconds. Without an answer, it replaces its connections and watches.
    nonResourceRules:
    - {verbs: [get], nonResourceURLs: [/version]}
---
# After an outage of the API, agents write that their nodes live. A busy controller must not delay this either.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: {name: node-failure-detector-agent}
spec:
  priorityLevelConfiguration: {name: node-high}
  matchingPrecedence: 450
  distinguisherMethod: {type: ByUser}
  rules:
  - subjects:
    - kind: ServiceAccount
      serviceAccount: {name: agent, namespace: node-failure-detector}
    resourceRules:
    - {apiGroups: [""], resources: [nodes], verbs: [get, patch], clusterScope: true}
---
# By default, service accounts outside kube-system share the priority level `workload-low` with all controllers of the users.
# A busy controller would then delay a taint. In `node-high`, the stewards' burst after a death would delay the kubelets' heartbeats.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: PriorityLevelConfiguration
metadata: {name: node-failure-detector-steward}
spec:
  type: Limited
  limited:
    nominalConcurrencyShares: 30
    # Lent seats take up to 10 s to come back, which is too late for a failover.
    lendablePercent: 25
    limitResponse:
      type: Queue
      # All stewards are one flow. Its queues hold all requests that three stewards can have in flight.
      queuing: {queues: 4, handSize: 4, queueLengthLimit: 150}
