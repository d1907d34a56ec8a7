# A Job that logs a line each second, and fails if it loses its pod.
apiVersion: batch/v1
kind: Job
metadata: {name: job}
spec:
  backoffLimit: 0
  template:
    metadata: {labels: {app: job}}
    spec:
      nodeName: node-2
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: lab.local/pause:1
        command: [/bin/sh, -c, "while echo working; do /bin/sleep 1; done"]
        resources: {requests: {cpu: 50m}}
