# A Deployment of `bin/responder.rs`. `bench chaos --pauses --long` fills in the variables.
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: $NAMESPACE, name: $NAME}
spec:
  replicas: $REPLICAS
  selector: {matchLabels: {app: $NAME}}
  template:
    metadata: {labels: {app: $NAME, version: v1}}
    spec:
      automountServiceAccountToken: false
      tolerations: [{key: lab.local/no-stewards, operator: Exists, effect: NoSchedule}]
      # As process 1, the responder ignores SIGTERM, and serves until its grace period is over.
      shareProcessNamespace: $ENDS_AT_ONCE
      terminationGracePeriodSeconds: 3
      containers:
      - name: responder
        image: lab.local/responder:1
        env:
        - {name: VERSION, valueFrom: {fieldRef: {fieldPath: "metadata.labels['version']"}}}
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: COLD_START, value: "$COLD_START"}
        - {name: WARM_NODE, value: $WARM_NODE}
        resources: {requests: {cpu: 50m, memory: 100Mi}}
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
