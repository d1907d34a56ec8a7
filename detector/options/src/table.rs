//! All options of agents and stewards. Daemon and client read an option through its constant, which has its type.
//!
//! The flags, the chart's schema and the manual follow from [`TABLE`].

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::choices::{ConditionNames, EchoChoice, RefusalChoice, SoftirqMode};
use super::evacuate::Evacuate;
use super::parse::{self, one_of, optional};
use super::raw::{Kind, OptionSpec, Role};
use detector_core::mode::Mode;
use detector_core::pod_ranges::PodRanges;
use detector_core::profile::Profile;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::scope::Labels;

/// Makes a constant of each row, and lists all rows in `TABLE`.
macro_rules! options {
    ($($id:ident: $value:ty = $name:literal, $role:ident, $syntax:expr, default $default:literal, $help:literal;)*) => {
        $(
            #[doc = concat!("The option `", $name, "`.")]
            pub const $id: &OptionSpec<$value> = {
                const SYNTAX: Syntax<$value> = $syntax;
                &OptionSpec { name: $name, role: Role::$role, kind: SYNTAX.0, parse: SYNTAX.1, default: $default, help: $help }
            };
        )*

        /// All options of both roles, without their types.
        pub const TABLE: &[OptionSpec] = &[$(
            OptionSpec { name: $name, role: Role::$role, kind: $id.kind, parse: unparsed, default: $default, help: $help }
        ),*];
    };
}

/// The syntax of an option that is one of these words.
macro_rules! words {
    ($($word:literal => $value:expr),*) => {
        (Kind::OneOf(&[$($word),*]), |text| one_of(text, &[$(($word, $value)),*]))
    };
}

/// What the chart allows for an option, and the parser of these values.
type Syntax<T> = (Kind, fn(&str) -> Result<T, String>);

const PORT_NUMBER: Syntax<u16> = (Kind::Port, parse::port);
const SECONDS: Syntax<Duration> = (Kind::Seconds, parse::seconds);
const PATH: Syntax<PathBuf> = (Kind::Path, parse::path);
const OPTIONAL_PATH: Syntax<Option<PathBuf>> = (Kind::Path, |text| optional(text, parse::path));
const ADDRESS_OR_OFF: Syntax<Option<SocketAddr>> = (Kind::AddressOrOff, parse::address_or_off);
const LABELS: Syntax<Labels> = (Kind::Text, Labels::parse);
const PROCESSES: Syntax<Vec<String>> = (Kind::ProcessNames, parse::process_names);
const SWITCH: Syntax<bool> = words!("off" => false, "on" => true);
const REFUSALS: Syntax<RefusalChoice> = words!(
    "auto" => RefusalChoice::Auto,
    "on" => RefusalChoice::On,
    "off" => RefusalChoice::Off
);
const ECHOES: Syntax<EchoChoice> = words!(
    "auto" => EchoChoice::Auto,
    "tc" => EchoChoice::Tc,
    "xdp" => EchoChoice::Xdp,
    "user" => EchoChoice::User
);
const CONDITION_NAMES: Syntax<Option<ConditionNames>> = words!(
    "own" => Some(ConditionNames::Own),
    "shared" => Some(ConditionNames::Shared),
    "off" => None
);
const SOFTIRQ_MODES: Syntax<SoftirqMode> = words!(
    "auto" => SoftirqMode::Auto,
    "leave" => SoftirqMode::Leave,
    "fifo" => SoftirqMode::Fifo,
    "threaded" => SoftirqMode::Threaded
);

/// Stands in for a parser that only the daemon has, because it needs the health checks or the logger.
fn unparsed(_: &str) -> Result<(), String> {
    Ok(())
}

// CONSTANT: type = name, role, syntax, default value, help text;
options! {
    NODE_NAME: String = "node-name", Both, (Kind::Text, parse::member_name), default "",
        "Name of the Node on which this process runs. In a pod, set it from spec.nodeName.";

    PROFILE: Profile = "profile", Both, (Kind::Profile, Profile::parse), default "lan",
        "Time without echoes before a host is declared dead: fast (60 ms), lan (120 ms), cloud (500 ms), wan (2 s), \
         or a window from 20ms to 10s, such as 40ms or 1.5s. It must be the same for all agents and stewards.";

    PORT: u16 = "port", Both, PORT_NUMBER, default "273",
        "UDP port of all agents, 1-65535. It must be the same for all agents and stewards. \
         CNI plugins do not rewrite ports below 1024.";

    STEWARD_PORT: u16 = "steward-port", Steward, PORT_NUMBER, default "274",
        "UDP port of this steward, 1-65535";

    ADDRESS: Option<IpAddr> = "address", Steward,
        (Kind::IpAddress, |text| optional(text, parse::ip_address)), default "",
        "IP address at which agents reach this steward. The default is the address of its Node, also if it changes.";

    // The path may be relative, as it is for labs and trials.
    ROSTER: Option<PathBuf> = "roster", Both,
        (Kind::Text, |text| optional(text, |path| Ok(PathBuf::from(path)))), default "",
        "TOML file with a static list of members, for labs without Kubernetes";

    KUBECONFIG: Option<PathBuf> = "kubeconfig", Both, OPTIONAL_PATH, default "",
        "Kubeconfig file. The default is the service account of the pod.";

    MODE: Mode = "mode", Steward, words!("observe" => Mode::Observe, "enforce" => Mode::Enforce), default "observe",
        "What a steward does for failed hosts: observe (only record what it would write) or enforce (also write)";

    ENFORCE_NODES: Labels = "enforce-nodes", Steward, LABELS, default "",
        "With mode enforce: only for nodes with one of these labels, as KEY or KEY=VALUE. All others are observed. \
         The default is all nodes. Example: pool=canary";

    ENFORCE_NAMESPACES: Labels = "enforce-namespaces", Steward, LABELS, default "",
        "With mode enforce: only for pods in namespaces with one of these labels. The default is all namespaces. \
         Example: kubernetes.io/metadata.name=shop";

    PROTECT_NODES: Labels = "protect-nodes", Steward, LABELS, default "",
        "Nodes that stewards only report: labels as KEY or KEY=VALUE, or control-plane for all nodes of the control plane. \
         Example: control-plane,pool=database";

    PROTECT_REMOVED_NODES: bool = "protect-removed-nodes", Steward, SWITCH, default "off",
        "What happens if a node dies that an autoscaler or a spot handler has tainted for removal: off (it is remediated like any \
         other), or on (it only gets a condition and Events)";

    SHUTDOWN_GRACE: Duration = "shutdown-grace", Steward, SECONDS, default "900",
        "Seconds for which a node may stay down after an announced shutdown, 1-3600. Only then do stewards ask for a fence, and \
         count its pods for the alerts. A proof counts at once.";

    REBALANCE: bool = "rebalance", Steward, SWITCH, default "off",
        "Whether pods return to a host after a long outage: off, or on (evict one after another from the other hosts)";

    HOLD_STORMS: bool = "hold-storms", Steward, SWITCH, default "off",
        "What happens if the observers cannot decide, as with two nodes or if more than a third are silent: off (pods are handed \
         over once the API server does not hear these nodes either), or on (nothing)";

    EVACUATE: Evacuate = "evacuate", Both, (Kind::Causes, Evacuate::parse), default "",
        "The causes for which the pods of a living node are moved: kubelet, runtime, kernel, storage, network, link, pods, all (these seven), and \
         conditions of the Node as TYPE=STATUS or TYPE=STATUS:SECONDS, which must last for 10 s by default. The default is none. \
         Example: all,GPUHealthy=False";

    REFUSE_CONNECTIONS: RefusalChoice = "refuse-connections", Both, REFUSALS, default "auto",
        "Whether connections to dead pods are rejected instead of getting no answer: auto or on (yes, as far as the network plugin \
         lets nftables see them), or off";

    REDRAW: bool = "redraw", Both, SWITCH, default "on",
        "Whether a new connection that a Service has sent to a dead pod gets another pod instead of being rejected: on or off. It \
         needs refuse-connections, and kube-proxy with iptables or nftables";

    POD_RANGES: PodRanges = "pod-ranges", Both, (Kind::Ranges, PodRanges::parse), default "",
        "Address ranges of the pods, if they are not private: up to 16. Only inside them are connections to dead pods rejected, and pods pinged. \
         By default, agents and stewards find them. Example: 2001:db8:42::/56";

    MOVE_AFTER: Option<Duration> = "move-after", Steward, (Kind::MoveDelay, |text| optional(text, parse::move_delay)), default "",
        "Seconds of silence after which the pods of any node are given up and replaced, 0-60. A shorter pause only shifts traffic to \
         other pods. By default, each node has its own time from 1 to 40 s, by its kind of machine and the pauses that it has \
         survived. Example: 5";

    END_CONNECTIONS_AFTER: Duration = "end-connections-after", Steward, SECONDS, default "10",
        "Seconds after a host's death when existing connections to its pods end, 1-3600, but not before move-after. \
         Unless it is set, clients that have another pod lose theirs after about a second. Most pods without a replacement \
         keep them until Kubernetes has seen the death, too.";

    RELEASE_LEASES: Vec<LeaseName> = "release-leases", Steward, (Kind::Leases, parse::leases), default "",
        "Leader election Leases that stewards release if their holder's node is dead, so that another replica takes over \
         sooner: up to 16, as NAMESPACE/NAME. If the node was only paused, there are two leaders for some seconds. \
         Only the Helm chart grants the permission. Example: kube-system/kube-scheduler";

    FORCE: bool = "force", Steward, SWITCH, default "off",
        "Whether pods that must run only once, such as databases, move when there is a proof that their host writes no \
         more: off or on. Such a host then needs a reset.";

    RELEASE_PODS: bool = "release-pods", Steward, SWITCH, default "off",
        "Whether pods with the annotation node-failure-detector.io/release are set to Failed and deleted without a proof, so that \
         Jobs and training runs continue: off or on. If the node was only paused, such a pod has a twin for a while. Only the \
         Helm chart grants the permission.";

    FORCE_AFTER: Duration = "force-after", Steward, (Kind::ForceDelay, parse::force_delay), default "3.5",
        "With force or release-pods: seconds of silence before pods are forced or released, or a fence is asked for, 2-3600. It should outlast the \
         longest gap of your network.";

    FORCE_DRIVERS: Vec<String> = "force-drivers", Steward, (Kind::Keys, parse::drivers), default "",
        "With force: CSI drivers whose attach fails while another host has access, for the proof Storage. Any other \
         driver can give a volume two writers. Example: ebs.csi.aws.com";

    FORCE_OFF_TAINTS: Vec<String> = "force-off-taints", Steward, (Kind::Keys, parse::off_taints), default "",
        "With force: keys of taints that prove that a host is off, beside node.kubernetes.io/out-of-service. \
         Example: node.cloudprovider.kubernetes.io/shutdown";

    FORCE_LEASE_NAMESPACES: Vec<String> = "force-lease-namespaces", Steward,
        (Kind::Namespaces, parse::lease_namespaces), default "",
        "With force: namespaces in which stewards release the leader election Leases of a host that is off, such as that \
         of a CSI attacher. Only the Helm chart grants the permission. Example: vmware-system-csi";

    ECHO: EchoChoice = "echo", Agent, ECHOES, default "auto",
        "What answers probes: auto or tc (eBPF program at TC ingress), xdp (eBPF program at XDP) or user (socket of \
         the agent). If the kernel refuses XDP, TC is used. If it refuses TC, the socket is used.";

    BPFFS: PathBuf = "bpffs", Agent, PATH, default "/sys/fs/bpf",
        "Mount point of the BPF file system. The agent mounts it if necessary.";

    STATE_DIR: PathBuf = "state-dir", Both, PATH, default "/var/lib/node-failure-detector",
        "Directory of the key, the copy of the roster and the incidents. Its mode must be 0700.";

    STATUS_SOCKET: Option<PathBuf> = "status-socket", Both, OPTIONAL_PATH, default "",
        "Unix socket for `detector status`. The default is /run/node-failure-detector/<role>.sock.";

    METRICS: Option<SocketAddr> = "metrics", Both, ADDRESS_OR_OFF, default "off",
        "IP:PORT at which this process offers Prometheus metrics, or off. There is no login and no encryption.";

    KUBELET_HEALTHZ: Option<SocketAddr> = "kubelet-healthz", Agent, ADDRESS_OR_OFF, default "127.0.0.1:10248",
        "IP:PORT of the kubelet's health check, or off. The agent calls it every second.";

    KUBELET_DOWN_AFTER: Duration = "kubelet-down-after", Agent, SECONDS, default "3",
        "Seconds for which the kubelet's health check must fail until the kubelet counts as down, 1-3600. It should outlast a restart. \
         With k3s and RKE2, the default is 45.";

    RUNTIME_DOWN_AFTER: Duration = "runtime-down-after", Agent, SECONDS, default "15",
        "Seconds for which the container runtime must be gone until it counts as down, 1-3600. It should outlast a restart. \
         With k3s and RKE2, the default is 45. ContainerRuntimeNotRunning.lasts in --problem-rules overrides it.";

    KUBE_PROXY_HEALTHZ: Option<SocketAddr> = "kube-proxy-healthz", Agent, ADDRESS_OR_OFF, default "127.0.0.1:10256",
        "IP:PORT of kube-proxy's health check, or off. The agent calls it every second. \
         A kube-proxy that never answered is not missed.";

    KUBELET_PORT: Option<u16> = "kubelet-port", Agent, (Kind::PortOrOff, parse::port_or_off), default "10250",
        "TCP port of all kubelets, or off. If a host falls silent, agents send a TCP ping to this port. \
         An answer delays the verdict by up to 1 s.";

    CONTAINER_RUNTIMES: Vec<String> = "container-runtimes", Agent, PROCESSES, default "containerd,crio",
        "Container runtimes, of which at least one must run: up to 8 names of processes, of systemd units such as \
         containerd.service, or of cgroups such as /podruntime/runtime. The default is dockerd if cri-dockerd runs, and crio if that runs. \
         A runtime that never ran on this host is not missed.";

    NETWORK_AGENTS: Vec<String> = "network-agents", Agent, PROCESSES,
        default "calico-node,calico,cilium-agent,flanneld,aws-k8s-agent,antrea-agent,kube-router,ovnkube",
        "Programs for the network of the pods, of which at least one must run. The names are as in --container-runtimes. \
         Unless the option is set, each of them that has run for ten minutes must go on running.";

    CONDITIONS: Option<ConditionNames> = "conditions", Agent, CONDITION_NAMES, default "own",
        "Names of the Node's health conditions: own (with our prefix), shared (without a prefix, such as KernelReady) or \
         off (no conditions). With shared, EKS and Karpenter replace a machine if a condition is False.";

    PROBLEM_RULES: () = "problem-rules", Agent, (Kind::ProblemRules, unparsed), default "",
        "Rules for single problems of the host: severity (ignore, event or condition), lasts (seconds until a problem is \
         reported), calms (seconds until it counts as over) and times (how often it must happen). \
         Example: InterfaceNotUp.lasts=30,TaskHung.severity=condition,TaskHung.times=3";

    KERNEL_LOG_RULES: () = "kernel-log-rules", Agent, (Kind::Text, unparsed), default "",
        "Your own rules for the kernel log, or a file with them: lines REASON=PATTERN or CONDITION/REASON=PATTERN, or the \
         JSON of node-problem-detector's kernel monitor";

    REALTIME: bool = "realtime", Both, words!("fifo" => true, "normal" => false), default "fifo",
        "Scheduling of the thread that sends and receives packets: fifo (SCHED_FIFO, or nice -20 if it is refused) or normal";

    SOFTIRQ: SoftirqMode = "softirq", Agent, SOFTIRQ_MODES, default "auto",
        "What the agent changes if the kernel delays received packets while CPUs are busy: auto (fifo, unless the \
         kernel sets no limit for real-time threads), leave (nothing, but this host has a longer window), fifo \
         (real-time priority for ksoftirqd) or threaded (real-time NAPI threads)";

    LOG_FORMAT: bool = "log-format", Both, words!("text" => false, "json" => true), default "text",
        "Format of the log: text or json";

    LOG: () = "log", Both, (Kind::Text, unparsed), default "info",
        "Log levels, also by module, such as info or warn,detector=debug";
}
