//! All options of agents and stewards. The client needs them too: `plan` reads the stewards' configuration file, and
//! `check` their variables.
//!
//! Tests write the chart's schema and the manual from these rows.

use super::raw::{Kind, OptionSpec, Role};

const fn option(
    name: &'static str,
    role: Role,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> OptionSpec {
    OptionSpec {
        name,
        role,
        kind,
        default,
        help,
    }
}

/// All options of both roles: name, role, kind of value, default value and help text.
pub const TABLE: &[OptionSpec] = &[
    option(
        "node-name",
        Role::Both,
        Kind::Text,
        "",
        "Name of the Node on which this process runs. In a pod, set it from spec.nodeName.",
    ),
    option(
        "profile",
        Role::Both,
        Kind::Profile,
        "lan",
        "Time without echoes before a host is declared dead: fast (60 ms), lan (120 ms), cloud (500 ms), wan (2 s), \
         or a window from 20ms to 10s, such as 40ms or 1.5s. It must be the same for all agents and stewards.",
    ),
    option(
        "port",
        Role::Both,
        Kind::Port,
        "273",
        "UDP port of all agents, 1-65535. It must be the same for all agents and stewards. \
         CNI plugins do not rewrite ports below 1024.",
    ),
    option(
        "steward-port",
        Role::Steward,
        Kind::Port,
        "274",
        "UDP port of this steward, 1-65535",
    ),
    option(
        "address",
        Role::Steward,
        Kind::IpAddress,
        "",
        "IP address at which agents reach this steward. The default is the address of its Node, also if it changes.",
    ),
    option(
        "roster",
        Role::Both,
        Kind::Text,
        "",
        "TOML file with a static list of members, for labs without Kubernetes",
    ),
    option(
        "kubeconfig",
        Role::Both,
        Kind::Path,
        "",
        "Kubeconfig file. The default is the service account of the pod.",
    ),
    option(
        "mode",
        Role::Steward,
        Kind::OneOf(&["observe", "enforce"]),
        "observe",
        "What a steward does for failed hosts: observe (only record what it would write) or enforce (also write)",
    ),
    option(
        "enforce-nodes",
        Role::Steward,
        Kind::Text,
        "",
        "With mode enforce: only for nodes with one of these labels, as KEY or KEY=VALUE. All others are observed. \
         The default is all nodes. Example: pool=canary",
    ),
    option(
        "enforce-namespaces",
        Role::Steward,
        Kind::Text,
        "",
        "With mode enforce: only for pods in namespaces with one of these labels. The default is all namespaces. \
         Example: kubernetes.io/metadata.name=shop",
    ),
    option(
        "protect-nodes",
        Role::Steward,
        Kind::Text,
        "",
        "Nodes that stewards only report: labels as KEY or KEY=VALUE, or control-plane for all nodes of the control plane. \
         Example: control-plane,pool=database",
    ),
    option(
        "protect-removed-nodes",
        Role::Steward,
        Kind::OneOf(&["off", "on"]),
        "off",
        "What happens if a node dies that an autoscaler or a spot handler has tainted for removal: off (it is remediated like any \
         other), or on (it only gets a condition and Events)",
    ),
    option(
        "shutdown-grace",
        Role::Steward,
        Kind::Seconds,
        "900",
        "Seconds for which a node may stay down after an announced shutdown, 1-3600. Only then do stewards ask for a fence, and \
         count its pods for the alerts. A proof counts at once.",
    ),
    option(
        "rebalance",
        Role::Steward,
        Kind::OneOf(&["off", "on"]),
        "off",
        "Whether pods return to a host after a long outage: off, or on (evict one after another from the other hosts)",
    ),
    option(
        "hold-storms",
        Role::Steward,
        Kind::OneOf(&["off", "on"]),
        "off",
        "What happens if more than a third of the nodes are silent, but at most half: off (their pods are handed over once no kubelet \
         of theirs has renewed its Lease for a whole period), or on (nothing)",
    ),
    option(
        "evacuate",
        Role::Both,
        Kind::Causes,
        "",
        "The causes for which the pods of a living node are moved: kubelet, runtime, kernel, storage, network, link, pods, all (these seven), and \
         conditions of the Node as TYPE=STATUS or TYPE=STATUS:SECONDS, which must last for 10 s by default. The default is none. \
         Example: all,GPUHealthy=False",
    ),
    option(
        "refuse-connections",
        Role::Both,
        Kind::OneOf(&["auto", "on", "off"]),
        "auto",
        "Whether connections to dead pods are rejected instead of getting no answer: auto or on (yes, as far as the network plugin \
         lets nftables see them), or off",
    ),
    option(
        "redraw",
        Role::Both,
        Kind::OneOf(&["off", "on"]),
        "on",
        "Whether a new connection that a Service has sent to a dead pod gets another pod instead of being rejected: on or off. It \
         needs refuse-connections, and kube-proxy with iptables or nftables",
    ),
    option(
        "pod-ranges",
        Role::Both,
        Kind::Ranges,
        "",
        "Address ranges of the pods, if they are not private: up to 16. Only inside them are connections to dead pods rejected, and \
         pods pinged. Agents and stewards both need it, and `kubectl detector check` prints a value. Example: 2001:db8:42::/56",
    ),
    option(
        "move-after",
        Role::Steward,
        Kind::MoveDelay,
        "1",
        "Seconds of silence after which a node's pods are given up and replaced, 0-60. A shorter pause only shifts traffic to \
         other pods. It should outlast the pauses of your machines, which `kubectl detector score` shows.",
    ),
    option(
        "end-connections-after",
        Role::Steward,
        Kind::Seconds,
        "10",
        "Seconds after a host's death when existing connections to its pods end, 1-3600, but not before move-after. \
         Unless it is set, clients that have another pod lose theirs after about a second. Most pods without a replacement \
         keep them until Kubernetes has seen the death, too.",
    ),
    option(
        "release-leases",
        Role::Steward,
        Kind::Leases,
        "",
        "Leader election Leases that stewards release if their holder's node is dead, so that another replica takes over \
         sooner: up to 16, as NAMESPACE/NAME. If the node was only paused, there are two leaders for some seconds. \
         Only the Helm chart grants the permission. Example: kube-system/kube-scheduler",
    ),
    option(
        "force",
        Role::Steward,
        Kind::OneOf(&["off", "on"]),
        "off",
        "Whether pods that must run only once, such as databases, move when there is a proof that their host writes no \
         more: off or on. Such a host then needs a reset.",
    ),
    option(
        "release-pods",
        Role::Steward,
        Kind::OneOf(&["off", "on"]),
        "off",
        "Whether pods with the annotation node-failure-detector.io/release are set to Failed and deleted without a proof, so that \
         Jobs and training runs continue: off or on. If the node was only paused, such a pod has a twin for a while. Only the \
         Helm chart grants the permission.",
    ),
    option(
        "force-after",
        Role::Steward,
        Kind::ForceDelay,
        "3.5",
        "With force or release-pods: seconds of silence before pods are forced or released, or a fence is asked for, 2-3600. It should outlast the \
         longest gap of your network.",
    ),
    option(
        "force-drivers",
        Role::Steward,
        Kind::Keys,
        "",
        "With force: CSI drivers whose attach fails while another host has access, for the proof Storage. Any other \
         driver can give a volume two writers. Example: ebs.csi.aws.com",
    ),
    option(
        "force-off-taints",
        Role::Steward,
        Kind::Keys,
        "",
        "With force: keys of taints that prove that a host is off, beside node.kubernetes.io/out-of-service. \
         Example: node.cloudprovider.kubernetes.io/shutdown",
    ),
    option(
        "force-lease-namespaces",
        Role::Steward,
        Kind::Namespaces,
        "",
        "With force: namespaces in which stewards release the leader election Leases of a host that is off, such as that \
         of a CSI attacher. Only the Helm chart grants the permission. Example: vmware-system-csi",
    ),
    option(
        "echo",
        Role::Agent,
        Kind::OneOf(&["auto", "tc", "xdp", "user"]),
        "auto",
        "What answers probes: auto or tc (eBPF program at TC ingress), xdp (eBPF program at XDP) or user (socket of \
         the agent). If the kernel refuses XDP, TC is used. If it refuses TC, the socket is used.",
    ),
    option(
        "bpffs",
        Role::Agent,
        Kind::Path,
        "/sys/fs/bpf",
        "Mount point of the BPF file system. The agent mounts it if necessary.",
    ),
    option(
        "state-dir",
        Role::Both,
        Kind::Path,
        "/var/lib/node-failure-detector",
        "Directory of the key, the copy of the roster and the incidents. Its mode must be 0700.",
    ),
    option(
        "status-socket",
        Role::Both,
        Kind::Path,
        "",
        "Unix socket for `detector status`. The default is /run/node-failure-detector/<role>.sock.",
    ),
    option(
        "metrics",
        Role::Both,
        Kind::AddressOrOff,
        "off",
        "IP:PORT at which this process offers Prometheus metrics, or off. There is no login and no encryption.",
    ),
    option(
        "kubelet-healthz",
        Role::Agent,
        Kind::AddressOrOff,
        "127.0.0.1:10248",
        "IP:PORT of the kubelet's health check, or off. The agent calls it every second.",
    ),
    option(
        "kubelet-down-after",
        Role::Agent,
        Kind::Seconds,
        "3",
        "Seconds for which the kubelet's health check must fail until the kubelet counts as down, 1-3600. It should outlast a restart.",
    ),
    option(
        "runtime-down-after",
        Role::Agent,
        Kind::Seconds,
        "15",
        "Seconds for which the container runtime must be gone until it counts as down, 1-3600. It should outlast a restart. \
         ContainerRuntimeNotRunning.lasts in --problem-rules overrides it.",
    ),
    option(
        "kube-proxy-healthz",
        Role::Agent,
        Kind::AddressOrOff,
        "127.0.0.1:10256",
        "IP:PORT of kube-proxy's health check, or off. The agent calls it every second. \
         A kube-proxy that never answered is not missed.",
    ),
    option(
        "kubelet-port",
        Role::Agent,
        Kind::PortOrOff,
        "10250",
        "TCP port of all kubelets, or off. If a host falls silent, agents send a TCP ping to this port. \
         An answer delays the verdict by up to 1 s.",
    ),
    option(
        "container-runtimes",
        Role::Agent,
        Kind::ProcessNames,
        "containerd,crio",
        "Container runtimes, of which at least one must run: up to 8 names of processes, of systemd units such as \
         containerd.service, or of cgroups such as /podruntime/runtime. With cri-dockerd, set dockerd. \
         A runtime that never ran on this host is not missed.",
    ),
    option(
        "network-agents",
        Role::Agent,
        Kind::ProcessNames,
        "calico-node,calico,cilium-agent,flanneld,aws-k8s-agent,antrea-agent,kube-router,ovnkube",
        "Programs for the network of the pods, of which at least one must run. The names are as in --container-runtimes.",
    ),
    option(
        "conditions",
        Role::Agent,
        Kind::OneOf(&["own", "shared", "off"]),
        "own",
        "Names of the Node's health conditions: own (with our prefix), shared (without a prefix, such as KernelReady) or \
         off (no conditions). With shared, EKS and Karpenter replace a machine if a condition is False.",
    ),
    option(
        "problem-rules",
        Role::Agent,
        Kind::ProblemRules,
        "",
        "Rules for single problems of the host: severity (ignore, event or condition), lasts (seconds until a problem is \
         reported), calms (seconds until it counts as over) and times (how often it must happen). \
         Example: InterfaceNotUp.lasts=30,TaskHung.severity=condition,TaskHung.times=3",
    ),
    option(
        "kernel-log-rules",
        Role::Agent,
        Kind::Text,
        "",
        "Your own rules for the kernel log, or a file with them: lines REASON=PATTERN or CONDITION/REASON=PATTERN, or the \
         JSON of node-problem-detector's kernel monitor",
    ),
    option(
        "realtime",
        Role::Both,
        Kind::OneOf(&["fifo", "normal"]),
        "fifo",
        "Scheduling of the thread that sends and receives packets: fifo (SCHED_FIFO, or nice -20 if it is refused) or normal",
    ),
    option(
        "softirq",
        Role::Agent,
        Kind::OneOf(&["auto", "leave", "fifo", "threaded"]),
        "auto",
        "What the agent changes if the kernel delays received packets while CPUs are busy: auto (fifo, unless the \
         kernel sets no limit for real-time threads), leave (nothing, but this host has a longer window), fifo \
         (real-time priority for ksoftirqd) or threaded (real-time NAPI threads)",
    ),
    option(
        "log-format",
        Role::Both,
        Kind::OneOf(&["text", "json"]),
        "text",
        "Format of the log: text or json",
    ),
    option(
        "log",
        Role::Both,
        Kind::Text,
        "info",
        "Log levels, also by module, such as info or warn,detector=debug",
    ),
];
