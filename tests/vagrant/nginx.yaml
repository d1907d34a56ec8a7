# Six pods, spread over the workers. Each node answers for them on port 30080.
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx}
spec:
  replicas: 6
  selector: {matchLabels: {app: nginx}}
  template:
    metadata:
      labels: {app: nginx}
      # If you switch off one worker after the other, the stewards would suspect that these pods kill their nodes.
      annotations: {node-failure-detector.io/suspect: never}
    spec:
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: nginx}}}
      containers:
      - name: nginx
        image: docker.io/library/nginx:stable
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 2, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: nginx}
spec:
  type: NodePort
  selector: {app: nginx}
  ports: [{port: 80, nodePort: 30080}]
