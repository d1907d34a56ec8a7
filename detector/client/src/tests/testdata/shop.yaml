# The cluster of the manual: node-2 runs a pod of a Deployment, of a Job, and of a StatefulSet with a cloud disk.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Node, metadata: {name: node-1, uid: n1, annotations: {node-failure-detector.io/public-key: abababababababababababababababababababababababababababababababab}}, status: {conditions: [{type: Ready, status: "True"}]}}
- apiVersion: v1
  kind: Node
  metadata: {name: node-2, uid: n2, annotations: {node-failure-detector.io/public-key: abababababababababababababababababababababababababababababababab}}
  status: {conditions: [{type: Ready, status: "True"}]}
- {apiVersion: v1, kind: Node, metadata: {name: node-3, uid: n3, annotations: {node-failure-detector.io/public-key: abababababababababababababababababababababababababababababababab}}, status: {conditions: [{type: Ready, status: "True"}]}}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
- {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: node-2, namespace: kube-node-lease}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, namespace: shop, uid: d}
  spec: {replicas: 3, strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%}}}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata:
    name: web-578c958dbb
    namespace: shop
    uid: r
    ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: web, uid: d, controller: true}]
  spec: {replicas: 3}
- apiVersion: v1
  kind: Pod
  metadata:
    name: web-578c958dbb-g588m
    namespace: shop
    uid: p1
    ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web-578c958dbb, uid: r, controller: true}]
  spec: {nodeName: node-2}
  status: {phase: Running}
- {apiVersion: batch/v1, kind: Job, metadata: {name: report, namespace: shop, uid: j}}
- apiVersion: v1
  kind: Pod
  metadata:
    name: report-x7k2p
    namespace: shop
    uid: p2
    ownerReferences: [{apiVersion: batch/v1, kind: Job, name: report, uid: j, controller: true}]
  spec: {nodeName: node-2}
  status: {phase: Running}
- apiVersion: v1
  kind: Pod
  metadata:
    name: postgres-0
    namespace: shop
    uid: p3
    ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: postgres, uid: s, controller: true}]
  spec:
    nodeName: node-2
    containers: [{name: postgres, volumeMounts: [{name: data, mountPath: /var/lib/postgresql}]}]
    volumes: [{name: data, persistentVolumeClaim: {claimName: data-postgres-0}}]
  status: {phase: Running}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data-postgres-0, namespace: shop}
  spec: {accessModes: [ReadWriteOnce], volumeName: disk}
  status: {phase: Bound, accessModes: [ReadWriteOnce]}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: disk}
  spec: {accessModes: [ReadWriteOnce], claimRef: {namespace: shop, name: data-postgres-0}, csi: {driver: ebs.csi.aws.com, volumeHandle: disk}}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: ebs.csi.aws.com}, spec: {attachRequired: true}}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  metadata: {name: disk}
  spec: {attacher: ebs.csi.aws.com, nodeName: node-2, source: {persistentVolumeName: disk}}
  status: {attached: true}
