# A worker that locks the row in the table of its name, and then sends nothing.
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: kube-public, name: $NAME, labels: {app: worker}}
spec:
  replicas: 0
  selector: {matchLabels: {worker: $NAME}}
  template:
    metadata:
      labels: {app: worker, worker: $NAME}
      annotations:
        node-failure-detector.io/suspect: never
        $ANNOTATION
    spec:
      automountServiceAccountToken: false
      containers:
      - name: psql
        image: lab.local/psql:1
        args:
        - |
          trap exit TERM
          until /usr/lib/postgresql/*/bin/psql -h $POSTGRES_SERVICE_HOST -U postgres \
            -c 'BEGIN; SELECT FROM $NAME FOR UPDATE' -c '\! /bin/sleep 1000000'; do /bin/sleep 1; done &
          wait
        resources: {requests: {cpu: 50m}}
