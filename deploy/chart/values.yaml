# Values of the chart node-failure-detector. Helm refuses unknown names and wrong values. `cargo xtask docs` writes the lists of
# options in this file, and values.schema.json, from detector/options/src/table.rs.

# Image of agents and stewards. One text also works in place of this map: NAME:TAG or NAME@sha256:…
# The two forms do not merge. If your release has the text, set `repository` along with `tag`.
image:
  repository: node-failure-detector
  # A text, so quote a number, or use --set-string.
  tag: dev
  # sha256:…. It wins over the tag.
  digest: ""
  # Always, IfNotPresent or Never. By default, Kubernetes chooses by the tag.
  pullPolicy: ""

# Secrets for the registry of the image, in the namespace node-failure-detector: [{name: NAME}]
imagePullSecrets: []

# Labels of all objects, and of the pods.
commonLabels: {}

# For the pods of agents and stewards. An entry of the same name below `agent` or `steward` wins.
podLabels: {}
podAnnotations: {}
# By default, agents have system-node-critical and stewards system-cluster-critical. Others can be preempted.
priorityClassName: ""

namespace:
  # Whether the namespace node-failure-detector, with its label for privileged pods, is an object of the release: true,
  # false or auto. With auto it is, unless it exists already, or Helm 3 puts the release itself into it. Set false for
  # Helm 4 with --create-namespace and --server-side=false.
  create: auto

crds:
  # Whether `helm uninstall` keeps the resource NodeIncident, and so the incidents.
  keep: true

# The reaction of the stewards to failed hosts: observe (only record what they would write) or enforce (also write).
mode: observe

# Options of agents and stewards. An option of the same name below `agent` or `steward` wins.
# The stewards' `move-after` may stand here too.
options: {}
  # Time without echoes before a host is declared dead: fast (60 ms), lan (120 ms), cloud (500 ms), wan (2 s), or a
  # window from 20ms to 10s, such as 40ms or 1.5s. It must be the same for all agents and stewards.
  #   profile: lan
  # UDP port of all agents, 1-65535. It must be the same for all agents and stewards. CNI plugins do not rewrite ports
  # below 1024.
  #   port: 273
  # Kubeconfig file. The default is the service account of the pod.
  #   kubeconfig: ""
  # The causes for which the pods of a living node are moved: kubelet, runtime, kernel, storage, network, link, pods,
  # all (these seven), and conditions of the Node as TYPE=STATUS or TYPE=STATUS:SECONDS, which must last for 10 s by
  # default. The default is none. Example: all,GPUHealthy=False
  #   evacuate: ""
  # Whether connections to dead pods are rejected instead of getting no answer: auto or on (yes, as far as the network
  # plugin lets nftables see them), or off
  #   refuse-connections: auto
  # Whether a new connection that a Service has sent to a dead pod gets another pod instead of being rejected: on or
  # off. It needs refuse-connections, and kube-proxy with iptables or nftables
  #   redraw: on
  # Address ranges of the pods, if they are not private: up to 16. Only inside them are connections to dead pods
  # rejected, and pods pinged. By default, agents and stewards find them. Example: 2001:db8:42::/56
  #   pod-ranges: ""
  # Directory of the key, the copy of the roster and the incidents. Its mode must be 0700.
  #   state-dir: /var/lib/node-failure-detector
  # Unix socket for `detector status`. The default is /run/node-failure-detector/<role>.sock.
  #   status-socket: ""
  # Scheduling of the thread that sends and receives packets: fifo (SCHED_FIFO, or nice -20 if it is refused) or normal
  #   realtime: fifo
  # Format of the log: text or json
  #   log-format: text
  # Log levels, also by module, such as info or warn,detector=debug
  #   log: info

agent:
  # Options of agents.
  options: {}
    # What answers probes: auto or tc (eBPF program at TC ingress), xdp (eBPF program at XDP) or user (socket of the
    # agent). If the kernel refuses XDP, TC is used. If it refuses TC, the socket is used.
    #   echo: auto
    # Mount point of the BPF file system. The agent mounts it if necessary.
    #   bpffs: /sys/fs/bpf
    # IP:PORT of the kubelet's health check, or off. The agent calls it every second.
    #   kubelet-healthz: 127.0.0.1:10248
    # Seconds for which the kubelet's health check must fail until the kubelet counts as down, 1-3600. It should outlast
    # a restart. With k3s and RKE2, the default is 45.
    #   kubelet-down-after: 3
    # Seconds for which the container runtime must be gone until it counts as down, 1-3600. It should outlast a restart.
    # With k3s and RKE2, the default is 45. ContainerRuntimeNotRunning.lasts in --problem-rules overrides it.
    #   runtime-down-after: 15
    # IP:PORT of kube-proxy's health check, or off. The agent calls it every second. A kube-proxy that never answered is
    # not missed.
    #   kube-proxy-healthz: 127.0.0.1:10256
    # TCP port of all kubelets, or off. If a host falls silent, agents send a TCP ping to this port. An answer delays
    # the verdict by up to 1 s.
    #   kubelet-port: 10250
    # Container runtimes, of which at least one must run: up to 8 names of processes, of systemd units such as
    # containerd.service, or of cgroups such as /podruntime/runtime. The default is dockerd if cri-dockerd runs, and
    # crio if that runs. A runtime that never ran on this host is not missed.
    #   container-runtimes: containerd,crio
    # Programs for the network of the pods, of which at least one must run. The names are as in --container-runtimes.
    # Unless the option is set, each of them that has run for ten minutes must go on running.
    #   network-agents: calico-node,calico,cilium-agent,flanneld,aws-k8s-agent,antrea-agent,kube-router,ovnkube
    # Names of the Node's health conditions: own (with our prefix), shared (without a prefix, such as KernelReady) or
    # off (no conditions). With shared, EKS and Karpenter replace a machine if a condition is False.
    #   conditions: own
    # Rules for single problems of the host: severity (ignore, event or condition), lasts (seconds until a problem is
    # reported), calms (seconds until it counts as over) and times (how often it must happen). Example:
    # InterfaceNotUp.lasts=30,TaskHung.severity=condition,TaskHung.times=3
    #   problem-rules: ""
    # Your own rules for the kernel log, or a file with them: lines REASON=PATTERN or CONDITION/REASON=PATTERN, or the
    # JSON of node-problem-detector's kernel monitor
    #   kernel-log-rules: ""
    # What the agent changes if the kernel delays received packets while CPUs are busy: auto (fifo, unless the kernel
    # sets no limit for real-time threads), leave (nothing, but this host has a longer window), fifo (real-time priority
    # for ksoftirqd) or threaded (real-time NAPI threads)
    #   softirq: auto

  # With false, the container has only the capabilities below, and a privileged init container mounts the BPF file
  # system. The agent then cannot read the kernel's log. deploy/docs/reference/installation.md explains each capability.
  privileged: true
  capabilities: [SYS_ADMIN, NET_ADMIN, NET_RAW, NET_BIND_SERVICE, SYS_NICE, IPC_LOCK, SYS_PTRACE]

  # Do not set a CPU limit. It would stop the thread that sends probes for some time.
  resources:
    requests: {cpu: 20m, memory: 20Mi}
    limits: {memory: 96Mi}

  # By default, each Node has an agent. A Node without an agent gets no verdict.
  tolerations: [{operator: Exists}]
  nodeSelector: {}
  # Further expressions of the node affinity, such as {key: pool, operator: NotIn, values: [edge]}.
  nodeExpressions: []

  podLabels: {}
  podAnnotations: {}
  # Another name for podAnnotations.
  annotations: {}
  priorityClassName: ""

  # Replaces that of the DaemonSet, which updates 10 % at a time. Two agents cannot share a node, so set no maxSurge.
  updateStrategy: {}
  serviceAccount:
    annotations: {}

  # Further volumes, for example with a file that an option names.
  volumes: []
  volumeMounts: []

# The same for the stewards. Each runs on a Node of its own, so there are three, or one for each Node of a smaller cluster.
steward:
  # Options of stewards.
  options: {}
    # UDP port of this steward, 1-65535
    #   steward-port: 274
    # IP address at which agents reach this steward. The default is the address of its Node, also if it changes.
    #   address: ""
    # With mode enforce: only for nodes with one of these labels, as KEY or KEY=VALUE. All others are observed. The
    # default is all nodes. Example: pool=canary
    #   enforce-nodes: ""
    # With mode enforce: only for pods in namespaces with one of these labels. The default is all namespaces. Example:
    # kubernetes.io/metadata.name=shop
    #   enforce-namespaces: ""
    # Nodes that stewards only report: labels as KEY or KEY=VALUE, or control-plane for all nodes of the control plane.
    # Example: control-plane,pool=database
    #   protect-nodes: ""
    # What happens if a node dies that an autoscaler or a spot handler has tainted for removal: off (it is remediated
    # like any other), or on (it only gets a condition and Events)
    #   protect-removed-nodes: off
    # Seconds for which a node may stay down after an announced shutdown, 1-3600. Only then do stewards ask for a fence,
    # and count its pods for the alerts. A proof counts at once.
    #   shutdown-grace: 900
    # Whether pods return to a host after a long outage: off, or on (evict one after another from the other hosts)
    #   rebalance: off
    # What happens if the observers cannot decide, as with two nodes or if more than a third are silent: off (pods are
    # handed over once the API server does not hear these nodes either), or on (nothing)
    #   hold-storms: off
    # Seconds of silence after which the pods of any node are given up and replaced, 0-60. A shorter pause only shifts
    # traffic to other pods. By default, each node has its own time from 1 to 40 s, by its kind of machine and the
    # pauses that it has survived. Example: 5
    #   move-after: ""
    # Seconds after a host's death when existing connections to its pods end, 1-3600, but not before move-after. Unless
    # it is set, clients that have another pod lose theirs after about a second. Most pods without a replacement keep
    # them until Kubernetes has seen the death, too.
    #   end-connections-after: 10
    # Leader election Leases that stewards release if their holder's node is dead, so that another replica takes over
    # sooner: up to 16, as NAMESPACE/NAME. If the node was only paused, there are two leaders for some seconds. Only the
    # Helm chart grants the permission. Example: kube-system/kube-scheduler
    #   release-leases: ""
    # Whether pods that must run only once, such as databases, move when there is a proof that their host writes no
    # more: off or on. Such a host then needs a reset.
    #   force: off
    # Whether pods with the annotation node-failure-detector.io/release are set to Failed and deleted without a proof,
    # so that Jobs and training runs continue: off or on. If the node was only paused, such a pod has a twin for a
    # while. Only the Helm chart grants the permission.
    #   release-pods: off
    # With force or release-pods: seconds of silence before pods are forced or released, or a fence is asked for,
    # 2-3600. It should outlast the longest gap of your network.
    #   force-after: 3.5
    # With force: CSI drivers whose attach fails while another host has access, for the proof Storage. Any other driver
    # can give a volume two writers. Example: ebs.csi.aws.com
    #   force-drivers: ""
    # With force: keys of taints that prove that a host is off, beside node.kubernetes.io/out-of-service. Example:
    # node.cloudprovider.kubernetes.io/shutdown
    #   force-off-taints: ""
    # With force: namespaces in which stewards release the leader election Leases of a host that is off, such as that of
    # a CSI attacher. Only the Helm chart grants the permission. Example: vmware-system-csi
    #   force-lease-namespaces: ""

  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}

  # How many stewards may be missing after an eviction: 1, 2 or 100%. With 1 or 2, a drain waits for ever if their
  # replacements have no node.
  maxUnavailable: 100%

  # Further tolerations. Stewards always tolerate the usual taints of a control plane, but prefer other nodes.
  tolerations: []
  nodeSelector: {}
  nodeExpressions: []

  podLabels: {}
  podAnnotations: {}
  annotations: {}
  priorityClassName: ""

  # Replaces the strategy of the Deployment, which updates one steward at a time. With up to three nodes, keep maxSurge: 0.
  updateStrategy: {}
  serviceAccount:
    annotations: {}

  volumes: []
  volumeMounts: []

# Metrics for Prometheus. They have no login and no encryption, so a firewall must limit who can read them.
metrics:
  enabled: false
  # IP:PORT on each host. Both roles use the network of the host, so they need different ports.
  agent: 0.0.0.0:9273
  steward: 0.0.0.0:9274
  # A PodMonitor of the Prometheus operator.
  podMonitor: false
  # Annotations prometheus.io/scrape and prometheus.io/port of the pods.
  scrapeAnnotations: false
  # Alert rules, as a PrometheusRule of the Prometheus operator.
  alerts: false
  # URL of the directory deploy in your copy of the repository. Each alert's runbook_url leads to docs/runbook.md there.
  runbookBase: ""
  # A dashboard, as a ConfigMap with the label `grafana_dashboard: "1"`. Grafana's sidecar imports it.
  dashboard: false
  # Labels of the PodMonitor, the PrometheusRule and the dashboard, by which others may select them.
  labels: {}

# Security context constraints and other rights that only OpenShift needs, and its ports for a first install: true, false or auto.
openshift: auto
