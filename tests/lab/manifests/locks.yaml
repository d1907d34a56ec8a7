# PostgreSQL with its default settings, and without a network volume.
apiVersion: v1
kind: Pod
metadata: {namespace: kube-public, name: postgres, labels: {app: postgres}}
spec:
  nodeName: node-3
  securityContext: {runAsUser: 999, runAsGroup: 999}
  containers:
  - name: postgres
    image: lab.local/postgres:1
    args:
    - |
      bin=$(echo /usr/lib/postgresql/*/bin)
      $bin/initdb --no-sync --auth=trust --username=postgres /data/postgres
      echo 'host all all all trust' >>/data/postgres/pg_hba.conf
      exec $bin/postgres -D /data/postgres -h 0.0.0.0 -k ''
    resources: {requests: {cpu: 200m}}
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, emptyDir: {}}]
---
apiVersion: v1
kind: Service
metadata: {namespace: kube-public, name: postgres}
spec:
  type: NodePort
  selector: {app: postgres}
  ports: [{port: 5432, nodePort: 30081}]
