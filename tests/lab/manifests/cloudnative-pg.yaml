# Three instances of PostgreSQL on local volumes, and a Service for the lab's clients. `add_on::cloudnative_pg` fills in the name.
apiVersion: v1
kind: Service
metadata: {name: postgres}
spec:
  type: NodePort
  selector: {cnpg.io/cluster: $NAME, cnpg.io/instanceRole: primary}
  ports: [{port: 5432, nodePort: 30081}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $NAME}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: $NAME}
spec:
  instances: 3
  imageName: $IMAGE
  storage: {size: 1Gi, storageClass: $NAME}
  resources: {requests: {cpu: 200m}}
  # By default, a deposed primary serves its open sessions for 3 minutes more.
  smartShutdownTimeout: 5
  postgresql:
    pg_hba: [host all all all trust]
