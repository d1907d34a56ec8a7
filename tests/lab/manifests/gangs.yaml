# Three runs of two pods each that hang if a pod does not end: an indexed Job, a JobSet and a LeaderWorkerSet. They have the
# settings of deploy/docs/stateful.md#jobs-and-training-runs. One pod of each prefers node-4, and fails on SIGUSR1.
apiVersion: v1
kind: List
items:
- apiVersion: batch/v1
  kind: Job
  metadata: {name: job, namespace: gangs}
  spec:
    completionMode: Indexed
    completions: 2
    parallelism: 2
    podReplacementPolicy: Failed
    podFailurePolicy:
      rules: [{action: Ignore, onPodConditions: [{type: DisruptionTarget, status: "True"}]}]
    template:
      metadata:
        labels: {run: job}
        # Labs cut the same host again and again, so the stewards would soon suspect these workloads.
        annotations: &annotations {node-failure-detector.io/release: "true", node-failure-detector.io/suspect: never}
      spec:
        <<: &pod
          automountServiceAccountToken: false
          containers:
          - name: rank
            image: lab.local/pause:1
            imagePullPolicy: Never
            command: [/bin/sh, -c, "trap 'exit 143' TERM; trap 'exit 1' USR1; sleep 1000000 & wait"]
            resources: {requests: {cpu: 100m}}
          affinity:
            nodeAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
              - {weight: 100, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-4]}]}}
            podAntiAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
              - {topologyKey: kubernetes.io/hostname, labelSelector: {}, matchLabelKeys: [run]}
        restartPolicy: Never
- apiVersion: jobset.x-k8s.io/v1alpha2
  kind: JobSet
  metadata: {name: jobset, namespace: gangs}
  spec:
    failurePolicy: {maxRestarts: 10}
    replicatedJobs:
    - name: ranks
      template:
        spec:
          completions: 2
          parallelism: 2
          backoffLimit: 0
          template:
            metadata: {labels: {run: jobset}, annotations: *annotations}
            spec: {<<: *pod, restartPolicy: Never}
- apiVersion: leaderworkerset.x-k8s.io/v1
  kind: LeaderWorkerSet
  metadata: {name: leaderworkerset, namespace: gangs}
  spec:
    leaderWorkerTemplate:
      size: 2
      workerTemplate:
        metadata: {labels: {run: leaderworkerset}, annotations: *annotations}
        spec: *pod
