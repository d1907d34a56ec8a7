# PostgreSQL in a StatefulSet. It avoids the first node, through which its client connects.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres}
spec:
  serviceName: postgres
  selector: {matchLabels: {app: postgres}}
  template:
    # Labs cut the power of one host after the other, so the stewards would soon suspect this workload.
    metadata: {labels: {app: postgres}, annotations: {node-failure-detector.io/suspect: never}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 2
      securityContext: {runAsUser: 999, runAsGroup: 999}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: NotIn, values: [node-1]}]}]
      containers:
      - name: postgres
        image: lab.local/postgres:1
        imagePullPolicy: Never
        args:
        - |
          bin=$(echo /usr/lib/postgresql/*/bin)
          if [ ! -e /data/postgres ]; then
            $bin/initdb --no-sync --auth=trust --username=postgres /data/postgres
            echo 'host all all all trust' >>/data/postgres/pg_hba.conf
            sync -f /data
          fi
          # By default, a recovery first syncs each of a thousand files.
          exec $bin/postgres -D /data/postgres -h 0.0.0.0 -k '' -c recovery_init_sync_method=syncfs
        resources: {requests: {cpu: 200m}}
        readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 1}
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: postgres}}]
---
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  type: NodePort
  selector: {app: postgres}
  ports: [{port: 5432, nodePort: 30081}]
