# Each node runs one instance of each store, and a Sentinel. `failover::redis` gives them their roles.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  serviceName: redis
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: redis}}}
      containers:
      - name: redis
        image: lab.local/redis:1
        args:
        - |
          for port in 6379 6380 6381; do
            redis-server --port $port --protected-mode no --dir /data --dbfilename $port.rdb --save '' --repl-diskless-sync-delay 0 &
          done
          echo >/data/sentinel.conf
          exec redis-server /data/sentinel.conf --sentinel
        env: [{name: PATH, value: /bin}]
        resources: {requests: {cpu: 200m}}
        readinessProbe: {tcpSocket: {port: 26379}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, emptyDir: {medium: Memory}}]
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  clusterIP: None
  selector: {app: redis}
  ports: [{name: redis, port: 6379}, {name: sentinel, port: 26379}]
---
# The networks of the clients. Each has its own address, because the kernel limits its ICMP errors by address.
apiVersion: apps/v1
kind: Deployment
metadata: {name: clients}
spec:
  replicas: 9
  selector: {matchLabels: {app: clients}}
  template:
    metadata: {labels: {app: clients}}
    spec:
      nodeName: node-1
      containers: [{name: pause, image: lab.local/pause:1}]
