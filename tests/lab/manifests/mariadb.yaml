# MariaDB in a Deployment of one pod. It avoids the first node, through which its client connects.
apiVersion: apps/v1
kind: Deployment
metadata: {name: mariadb}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: mariadb}}
  template:
    # Labs cut the power of one host after the other, so the stewards would soon suspect this workload.
    metadata: {labels: {app: mariadb}, annotations: {node-failure-detector.io/suspect: never}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 2
      securityContext: {runAsUser: 999, runAsGroup: 999}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [node-1]}]}]
      containers:
      - name: mariadb
        image: lab.local/mariadb:1
        imagePullPolicy: Never
        args:
        - |
          # Without accounts, it needs no system tables.
          server="/usr/sbin/mariadbd --no-defaults --datadir=/data/mariadb --skip-grant-tables --skip-name-resolve
            --socket=/dev/shm/socket --tmpdir=/dev/shm --innodb-log-file-size=16M"
          if [ ! -e /data/mariadb ]; then
            # New InnoDB files survive a crash only after their first clean shutdown.
            mkdir /data/mariadb
            $server --bootstrap </dev/null
            sync -f /data
          fi
          exec $server
        resources: {requests: {cpu: 200m}}
        readinessProbe: {tcpSocket: {port: 3306}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: mariadb}}]
---
apiVersion: v1
kind: Service
metadata: {name: mariadb}
spec:
  type: NodePort
  selector: {app: mariadb}
  ports: [{port: 3306, nodePort: 30082}]
