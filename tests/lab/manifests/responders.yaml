# Two pods of `bin/responder.rs` on different nodes. `bench chaos --pauses` fills in the variables.
apiVersion: apps/v1
kind: $KIND
metadata: {name: $NAME}
spec:
  $EXTRA
  replicas: 2
  selector: {matchLabels: {app: $NAME}}
  template:
    metadata: {labels: {app: $NAME}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: $NAME}}}
      containers:
      - name: responder
        image: lab.local/responder:1
        resources: {requests: {cpu: 50m}}
        readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1}
