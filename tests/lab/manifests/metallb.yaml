# MetalLB's speakers in layer 2, and their pool. `add_on::metallb` applies the CustomResourceDefinitions first.
apiVersion: v1
kind: Namespace
metadata: {name: metallb}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: metallb}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: default, namespace: metallb}]
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb, name: lan}
spec: {addresses: [10.99.0.100-10.99.0.149]}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {namespace: metallb, name: lan}
spec: {interfaces: [eth0]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {namespace: metallb, name: metallb}
spec:
  selector: {matchLabels: {app: metallb}}
  template:
    metadata: {labels: {app: metallb}}
    spec:
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists, effect: NoSchedule}]
      containers:
      - name: speaker
        image: lab.local/metallb:1
        imagePullPolicy: Never
        args: [--namespace=metallb, --ml-labels=app=metallb, --port=0]
        env:
        - {name: METALLB_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: METALLB_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: METALLB_ML_BIND_ADDR, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        securityContext: {capabilities: {add: [NET_RAW]}}
        resources: {requests: {cpu: 100m}}
        readinessProbe: {httpGet: {host: 127.0.0.1, port: 17472, path: /readyz}, periodSeconds: 1}
