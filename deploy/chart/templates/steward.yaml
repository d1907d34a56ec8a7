{{- $labels := include "detector.labelsField" . }}
{{- $role := list . "steward" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: steward
  namespace: node-failure-detector
  labels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: steward{{ include "detector.moreLabels" (list .Values.commonLabels) }}}
spec:
  # With one or two nodes, the stewards lower this number, and they raise it again when the cluster grows.
  replicas: {{ include "detector.stewards" . }}
  selector:
    matchLabels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: steward}
  # Stewards use the network of the host. So two of them on one node would need the same port.
  strategy: {{ with .Values.steward.updateStrategy }}{{ toJson . }}{{ else }}{rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}{{ end }}
  # An image that crashes soon after its start replaces only one steward. A readiness probe would fail on a busy host.
  minReadySeconds: 15
  template:
    metadata:
      labels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: steward{{ include "detector.moreLabels" (list .Values.commonLabels .Values.podLabels .Values.steward.podLabels) }}}
      # Cluster Autoscaler keeps the node of a pod with emptyDir volumes, unless an annotation lists them. And `maxSurge: 0` would keep
      # the steward of a dead node from being replaced early, although two of them at once do no harm.
      annotations:
        {{- $defaults := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "state,run" "node-failure-detector.io/move-early" "true" }}
        {{- merge (include "detector.annotations" $role | fromYaml) $defaults | toYaml | nindent 8 }}
    spec:
      serviceAccountName: steward
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      priorityClassName: {{ coalesce .Values.steward.priorityClassName .Values.priorityClassName "system-cluster-critical" }}
      hostNetwork: true
      dnsPolicy: Default
      terminationGracePeriodSeconds: 5
      tolerations:
      {{- /* Kubernetes takes the time limit of the first toleration that matches, so those of the user come first. */}}
      {{- range .Values.steward.tolerations }}
      - {{ toJson . }}
      {{- end }}
      # With two workers, the third steward needs the control plane, or the arbiter of OpenShift.
      - {operator: Exists, key: node-role.kubernetes.io/control-plane}
      - {operator: Exists, key: node-role.kubernetes.io/controlplane}
      - {operator: Exists, key: node-role.kubernetes.io/master}
      - {operator: Exists, key: node-role.kubernetes.io/etcd}
      - {operator: Exists, key: node-role.kubernetes.io/arbiter}
      - {operator: Exists, key: CriticalAddonsOnly}
      # After a cold start, each node may have our taint, which only a steward removes. The pod on a dead node is replaced all
      # the same, and while it is terminating, its anti-affinity keeps the replacement off that node.
      - {operator: Exists, key: status-taint.cluster-autoscaler.kubernetes.io/node-failure-detector-dead, effect: NoSchedule}
      # Kubernetes replaces a steward on a protected node, or one that was assigned to a node just after its death.
      - {operator: Exists, key: node.kubernetes.io/unreachable, effect: NoExecute, tolerationSeconds: 30}
      {{- with .Values.steward.nodeSelector }}
      nodeSelector: {{ toJson . }}
      {{- end }}
      affinity:
        # Virtual nodes have no host network.
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            {{- include "detector.nodeSelectorTerms" .Values.steward.nodeExpressions | nindent 12 }}
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            preference:
              matchExpressions:
              - {operator: DoesNotExist, key: node-role.kubernetes.io/control-plane}
              - {operator: DoesNotExist, key: node-role.kubernetes.io/controlplane}
              - {operator: DoesNotExist, key: node-role.kubernetes.io/master}
              - {operator: DoesNotExist, key: node-role.kubernetes.io/etcd}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: steward}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: steward}
      containers:
      - name: steward
        {{- include "detector.image" . | nindent 8 }}
        command: [detector, steward]
        env:
        - name: DETECTOR_NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- with include "detector.options" $role }}
        {{- trim . | nindent 8 }}
        {{- end }}
        # Without DETECTOR_MODE, a steward observes: it decides and logs, and writes nothing of the remediation. deploy/base does not
        # set it, so that `kubectl apply` keeps the value that `kubectl set env` has set.
        {{- if .Values.metrics.enabled }}
        ports: [{name: metrics, containerPort: {{ include "detector.metricsPort" $role }}}]
        {{- end }}
        {{- if and .Release.IsInstall (include "detector.seesCluster" .) (ne (include "detector.stewards" .) "1") }}
        # Closed ports let the install fail. An upgrade has no such probe, because it may be meant to end an outage.
        # A single node has no observer, so it could never pass.
        startupProbe:
          exec: {command: [detector, probe-mesh]}
          periodSeconds: 2
          timeoutSeconds: 10
          failureThreshold: 1000000000
        {{- end }}
        securityContext:
          # Capabilities work for root only. So the user does not depend on the image.
          runAsUser: 0
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          seccompProfile: {type: RuntimeDefault}
          capabilities:
            drop: [ALL]
            # For a port below 1024, for SCHED_FIFO, and for memory that is never swapped out.
            add: [NET_BIND_SERVICE, SYS_NICE, IPC_LOCK]
        resources:
          {{- toYaml .Values.steward.resources | nindent 10 }}
        volumeMounts:
        - {name: state, mountPath: /var/lib/node-failure-detector}
        - {name: run, mountPath: /run/node-failure-detector}
        {{- with .Values.steward.volumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
      # The file of incidents ends with the pod. The log of the pod has them too.
      - {name: state, emptyDir: {}}
      - {name: run, emptyDir: {}}
      {{- with .Values.steward.volumes }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
---
# By default, this allows each eviction: any other budget blocks a drain for ever once the replacements have no node. It limits
# only evictions, so stewards always replace one of them whose node is dead.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: steward, namespace: node-failure-detector{{ $labels }}}
spec:
  maxUnavailable: {{ .Values.steward.maxUnavailable }}
  # A steward that does not run must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: node-failure-detector, app.kubernetes.io/component: steward}
