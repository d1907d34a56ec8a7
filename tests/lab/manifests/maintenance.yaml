# The workloads of one round of `bench chaos --maintenance`, which fills in the variables.
apiVersion: v1
kind: Namespace
metadata: {name: $NAMESPACE}
---
apiVersion: v1
kind: ResourceQuota
metadata: {namespace: $NAMESPACE, name: pods}
spec: {hard: {pods: "$QUOTA"}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: $NAMESPACE, name: web}
spec:
  replicas: 5
  selector: {matchLabels: {app: web}}
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: $UNAVAILABLE}}
  template:
    metadata: {labels: {app: web}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 2
      affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [$APART]}}
      # Both labs begin with one pod on each node.
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: DoNotSchedule
        nodeTaintsPolicy: Honor
        labelSelector: {matchLabels: {app: web}}
      containers:
      - name: nginx
        image: lab.local/nginx:1
        imagePullPolicy: Never
        ports: [{containerPort: 80, hostPort: $HOST_PORT}]
        resources: {requests: {cpu: 100m}}
        readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {namespace: $NAMESPACE, name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {namespace: $NAMESPACE, name: web}
spec: {maxUnavailable: 3, selector: {matchLabels: {app: web}}}
---
# The StatefulSet and the Job each prefer a pod on the first and on the last node of the round.
apiVersion: apps/v1
kind: StatefulSet
metadata: {namespace: $NAMESPACE, name: db}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 2
      affinity:
        nodeAffinity: $PLACES
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}]
      containers: [{name: nginx, image: lab.local/nginx:1, imagePullPolicy: Never, resources: {requests: {cpu: 100m}}}]
---
apiVersion: batch/v1
kind: Job
metadata: {namespace: $NAMESPACE, name: train}
spec:
  parallelism: 2
  completions: 100
  backoffLimit: 100
  template:
    metadata: {labels: {app: train}, annotations: {node-failure-detector.io/release: "true"}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 2
      restartPolicy: Never
      affinity:
        nodeAffinity: $PLACES
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: train}}}]
      containers: [{name: nginx, image: lab.local/nginx:1, imagePullPolicy: Never, resources: {requests: {cpu: 100m}}}]
