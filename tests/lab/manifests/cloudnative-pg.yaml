# A Service for the lab's clients, and the class of the instances' local volumes. `add_on::cloudnative_pg` fills in the name.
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
