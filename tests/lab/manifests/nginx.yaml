# The web server that demo, tests and benchmarks watch: six pods, spread by the scheduler, behind one NodePort.
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx}
spec:
  replicas: 6
  selector: {matchLabels: {app: nginx}}
  template:
    # Labs cut the power of one host after the other, so the stewards would soon suspect this workload.
    metadata: {labels: {app: nginx}, annotations: {node-failure-detector.io/suspect: never}}
    spec:
      automountServiceAccountToken: false
      topologySpreadConstraints:
      - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: nginx}}}
      containers:
      - name: nginx
        image: lab.local/nginx:1
        imagePullPolicy: Never
        ports: [{containerPort: 80}]
        # Without a request it would get next to no CPU on a machine that has other work: a client would measure that.
        resources: {requests: {cpu: 100m}}
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: nginx}
spec:
  type: NodePort
  selector: {app: nginx}
  ports: [{port: 80, nodePort: 30080}]
