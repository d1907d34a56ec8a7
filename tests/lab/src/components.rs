//! Command lines and configuration files of the control plane and of a node's Kubernetes components.

use std::path::PathBuf;

use anyhow::Result;
use serde_json::{Value, json};

use crate::go_program::{self, CSI_DRIVER};
use crate::lab::Programs;
use crate::layout::Layout;
use crate::network::Network;
use crate::options::{Options, ProxyOptions};
use crate::service::Service;
use crate::storage::Driver;
use crate::topology::{API_PORT, API_SERVICE, CLUSTER_DNS, ETCD_PORT, HUB, Host, Stack, VIRTUAL_API};

/// Names of the components of the control plane. They also name logs, kubeconfigs and Leases.
pub(crate) const ETCD: &str = "etcd";
pub(crate) const API_SERVER: &str = "kube-apiserver";
pub(crate) const CONTROLLER_MANAGER: &str = "kube-controller-manager";
pub(crate) const SCHEDULER: &str = "kube-scheduler";
/// The kubeconfig of a kube-proxy that uses the API server of its own node.
pub(crate) const LOCAL_PROXY: &str = "kube-proxy-local";

/// The audit log holds only requests of our own service accounts. A test compares them with the rights that
/// the roles grant.
pub(crate) const AUDIT_POLICY: &str = r#"{"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": [
  {"level": "Metadata", "userGroups": ["system:serviceaccounts:node-failure-detector"]},
  {"level": "None"}]}"#;

/// Creates services from the command lines of components.
pub(crate) struct Components<'a> {
    pub(crate) programs: &'a Programs,
    /// Paths of the lab's files.
    pub(crate) layout: &'a Layout,
    pub(crate) options: &'a Options,
}

impl Components<'_> {
    fn service(&self, host: Option<Host>, name: &str, flags: Vec<String>) -> Service {
        let log = host.map_or_else(|| name.to_owned(), |host| format!("{}/{name}", host.name()));
        let (program, subcommand) = self.programs.command(name);
        let argv = std::iter::once(program.display().to_string()).chain(subcommand.map(str::to_owned));
        let mut service = Service::new(name, &self.layout.log(&log), argv.chain(flags));
        service
            .environment
            .push(("HOME".to_owned(), self.layout.root().display().to_string()));
        service
    }

    fn pki(&self, file: &str) -> String {
        self.layout.pki().join(file).display().to_string()
    }

    fn kubeconfig(&self, user: &str) -> String {
        self.layout.kubeconfig(user).display().to_string()
    }

    /// etcd in the hub, or a member on a stacked node.
    pub(crate) fn etcd(&self, on: Option<Host>) -> Service {
        let mut listen = format!("http://127.0.0.1:{ETCD_PORT}");
        // A second API server needs the hub's etcd, and the lab asks the members who leads.
        let shared = on
            .map(Host::address)
            .or(self.options.second_api_server().map(|_| HUB));
        if let Some(address) = shared {
            listen.push_str(&format!(",http://{address}:{ETCD_PORT}"));
        }
        let disk = on.map_or_else(
            || self.layout.root().to_owned(),
            |host| self.layout.disk(&host.name()),
        );
        let mut flags = vec![
            format!("--data-dir={}", disk.join("etcd").display()),
            format!("--listen-client-urls={listen}"),
            format!("--advertise-client-urls={listen}"),
            // A lab does not survive a restart of its machine, and the page cache survives the power cut of a node.
            "--unsafe-no-fsync".to_owned(),
            "--log-level=warn".to_owned(),
        ];
        if let Some(host) = on {
            let url = |host: Host| format!("http://{}:2380", host.address());
            let members = self.options.stacked_nodes();
            let members: Vec<_> = members
                .map(|host| format!("{}={}", host.name(), url(host)))
                .collect();
            flags.extend([
                format!("--name={}", host.name()),
                format!("--listen-peer-urls={}", url(host)),
                format!("--initial-advertise-peer-urls={}", url(host)),
                format!("--initial-cluster={}", members.join(",")),
            ]);
        }
        self.service(on, ETCD, flags)
    }

    /// The API server in the hub, or one on a node.
    pub(crate) fn api_server(&self, on: Option<Host>) -> Service {
        let (address, etcd, number) = match on {
            None => (HUB, "127.0.0.1".to_owned(), 1),
            Some(host) if self.options.stacked => (host.address(), "127.0.0.1".to_owned(), host.0),
            Some(host) => (host.address(), HUB.to_string(), 2),
        };
        let mut members = vec![format!("http://{etcd}:{ETCD_PORT}")];
        if self.options.all_etcd_members {
            let others = self.options.stacked_nodes().filter(|host| Some(*host) != on);
            members.extend(others.map(|host| format!("http://{}:{ETCD_PORT}", host.address())));
        }
        let flags = vec![
            format!("--etcd-servers={}", members.join(",")),
            format!("--advertise-address={}", self.options.stack.primary(address)),
            format!("--secure-port={API_PORT}"),
            format!("--tls-cert-file={}", self.pki("server.crt")),
            format!("--tls-private-key-file={}", self.pki("server.key")),
            format!("--client-ca-file={}", self.pki("ca.crt")),
            "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
            format!("--service-account-key-file={}", self.pki("sa.pub")),
            format!("--service-account-signing-key-file={}", self.pki("sa.key")),
            format!(
                "--service-cluster-ip-range={}",
                self.options.stack.service_subnets()
            ),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            format!("--enable-bootstrap-token-auth={}", self.options.guests > 0),
            "--allow-privileged=true".to_owned(),
            "--profiling=false".to_owned(),
            format!("--enable-aggregator-routing={}", self.options.aggregator_routing),
            // The API server uses a kubelet's address and a certificate for exec and logs.
            "--kubelet-preferred-address-types=InternalIP".to_owned(),
            format!("--kubelet-client-certificate={}", self.pki("admin.crt")),
            format!("--kubelet-client-key={}", self.pki("admin.key")),
            format!(
                "--audit-policy-file={}",
                self.layout.root().join("audit-policy.json").display()
            ),
            format!("--audit-log-path={}", self.layout.audit_log(number).display()),
            // The temporary certificate must not be among the files of a node's container runtime.
            format!("--cert-dir={}", self.layout.root().join("apiserver").display()),
        ];
        self.service(on, API_SERVER, flags)
    }

    /// The controller manager. It starts when the API server is ready. Before that, its requests are forbidden.
    pub(crate) fn controller_manager(&self, on: Option<Host>) -> Service {
        let mut flags = self.controller(CONTROLLER_MANAGER);
        flags.extend([
            format!("--service-account-private-key-file={}", self.pki("sa.key")),
            format!("--root-ca-file={}", self.pki("ca.crt")),
            "--use-service-account-credentials=true".to_owned(),
            format!("--cluster-signing-cert-file={}", self.pki("ca.crt")),
            format!("--cluster-signing-key-file={}", self.pki("ca.key")),
            // A claim that it sees before its volume is bound only at the next sync, by default after 15 s.
            "--pvclaimbinder-sync-period=1s".to_owned(),
        ]);
        flags.extend((self.options.guests > 0).then(|| "--controllers=*,bootstrapsigner".to_owned()));
        flags.extend_from_slice(&self.options.controller_flags);
        self.service(on, CONTROLLER_MANAGER, flags)
    }

    /// The scheduler.
    pub(crate) fn scheduler(&self, on: Option<Host>) -> Service {
        self.service(on, SCHEDULER, self.controller(SCHEDULER))
    }

    fn controller(&self, name: &str) -> Vec<String> {
        let mut flags = vec![
            format!("--kubeconfig={}", self.kubeconfig(name)),
            format!("--leader-elect={}", self.options.stacked),
            // Nothing reads its metrics. With a port, it would end whenever it starts before its API server.
            "--secure-port=0".to_owned(),
        ];
        flags.extend_from_slice(&self.options.election_flags);
        flags
    }

    /// Writes the configuration of a node's keepalived, with its default times, and returns the service.
    pub(crate) fn keepalived(&self, host: Host) -> Result<Service> {
        let (file, priority) = (
            self.layout.config(&host.name()).join("keepalived.conf"),
            100 + host.0,
        );
        let instance = format!(
            "vrrp_instance api {{\n interface eth0\n virtual_router_id 51\n priority {priority}\n virtual_ipaddress {{\n  {VIRTUAL_API}\n }}\n}}\n"
        );
        std::fs::write(&file, instance)?;
        let argv = [
            "keepalived",
            "--dont-fork",
            "--log-console",
            "--vrrp",
            "--use-file",
        ]
        .map(str::to_owned);
        let log = self.layout.log(&format!("{}/keepalived", host.name()));
        Ok(Service::new(
            "keepalived",
            &log,
            argv.into_iter().chain([file.display().to_string()]),
        ))
    }

    /// A kubelet without containers. All of them share the hub's network, so each has a port of its own.
    pub(crate) fn hollow(&self, number: u16) -> Service {
        let name = hollow_name(number);
        let flags = vec![
            "--morph=kubelet".to_owned(),
            format!("--name={name}"),
            format!("--kubeconfig={}", self.kubeconfig(&name)),
            format!("--kubelet-port={}", 20_000 + number),
            "--kubelet-read-only-port=0".to_owned(),
            "--use-host-image-service=false".to_owned(),
            // Its pods do not really run. So only pods that tolerate everything may be there.
            "--register-with-taints=hollow=true:NoSchedule".to_owned(),
            format!(
                "--node-labels=topology.kubernetes.io/zone=zone-{}",
                (number + 2) % 3 + 1
            ),
        ];
        let mut service = self.service(None, "kubemark", flags);
        service.log = self.layout.log(&name);
        // The process keeps its state in TMPDIR. In a shared folder it would use the state of another one.
        service
            .environment
            .push(("TMPDIR".to_owned(), self.layout.disk(&name).display().to_string()));
        service.name = name;
        service
    }

    /// A node's kubelet.
    pub(crate) fn kubelet(&self, host: Host) -> Service {
        let name = host.name();
        let addresses = self.options.stack.addresses(host.address());
        let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        let flags = vec![
            format!(
                "--config={}",
                self.layout.config(&name).join("kubelet.json").display()
            ),
            format!("--kubeconfig={}", self.kubeconfig(&name)),
            format!("--hostname-override={name}"),
            format!("--node-ip={}", addresses.join(",")),
            format!("--node-labels=topology.kubernetes.io/zone={}", host.zone()),
        ];
        self.service(Some(host), "kubelet", flags)
    }

    /// The node plugin of all CSI drivers.
    pub(crate) fn csi_driver(&self, host: Host) -> Result<Service> {
        let argv = [go_program::find(CSI_DRIVER)?.display().to_string(), host.name()];
        let drivers = Driver::ALL.map(|driver| driver.name().to_owned());
        let log = self.layout.log(&format!("{}/{CSI_DRIVER}", host.name()));
        Ok(Service::new(CSI_DRIVER, &log, argv.into_iter().chain(drivers)))
    }

    /// A node's kube-proxy.
    pub(crate) fn proxy(&self, host: Host, options: &ProxyOptions) -> Service {
        let config = self.proxy_config_file(host, options);
        self.service(
            Some(host),
            "kube-proxy",
            vec![format!("--config={}", config.display())],
        )
    }

    /// Path of a kube-proxy configuration. Each setting has its own file. So the command line changes, which
    /// shows that the proxy must be restarted.
    pub(crate) fn proxy_config_file(&self, host: Host, options: &ProxyOptions) -> PathBuf {
        let name = format!("kube-proxy-{:?}-{}ms.json", options.mode, options.min_sync_ms);
        self.layout.config(&host.name()).join(name)
    }

    /// Content of the kubelet's `--config` file.
    pub(crate) fn kubelet_config(&self, host: Host) -> Value {
        let name = host.name();
        let status_period = if self.options.quick_node_status {
            "1s"
        } else {
            "10s"
        };
        json!({
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "failCgroupV1": false,
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": format!("/{}", self.layout.cgroup(&name)),
            "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
            "failSwapOn": false,
            // Room for 110 pods of a workload beside ours.
            "maxPods": 120,
            "nodeStatusUpdateFrequency": status_period,
            // The default, unless the line above is set: a kubelet would then also write each unchanged status.
            "nodeStatusReportFrequency": "5m",
            // kube-proxy needs none of them. So kubelet creates no iptables chains, as iptables may be missing.
            "makeIPTablesUtilChains": false,
            "address": self.options.stack.primary(host.address()),
            "authentication": {
                "anonymous": {"enabled": false},
                "webhook": {"enabled": false},
                "x509": {"clientCAFile": self.pki("ca.crt")},
            },
            "authorization": {"mode": "AlwaysAllow"},
            // Only the add-on CoreDNS answers at this address. Without an address, kubelet warns about every pod.
            "clusterDNS": [CLUSTER_DNS],
            "clusterDomain": "cluster.local",
            "resolvConf": self.layout.root().join("resolv.conf"),
            "localStorageCapacityIsolation": false,
            // The machine's disk may be fuller than a node's should be. The images exist nowhere else, so
            // kubelet must keep them.
            "evictionHard": {"memory.available": "50Mi"},
            "imageGCHighThresholdPercent": 100,
        })
    }

    /// Content of kube-proxy's `--config` file.
    pub(crate) fn proxy_config(&self, host: Host, options: &ProxyOptions) -> Value {
        let user = if self.options.is_stacked(host) {
            LOCAL_PROXY
        } else {
            "kube-proxy"
        };
        // The double redirects replies to pods past conntrack, so those of kube-proxy's Services must go to the host.
        let masquerades = !matches!(self.options.network, Network::Routes | Network::Flannel);
        let settings =
            json!({"minSyncPeriod": format!("{}ms", options.min_sync_ms), "masqueradeAll": masquerades});
        json!({
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "mode": options.mode,
            "clientConnection": {"kubeconfig": self.layout.kubeconfig(user)},
            "hostnameOverride": host.name(),
            "clusterCIDR": self.options.stack.pod_subnets(),
            // These sysctls belong to the machine and not to a namespace.
            "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
            "nftables": settings,
            "iptables": settings,
        })
    }
}

/// `hollow-1`.
pub(crate) fn hollow_name(number: u16) -> String {
    format!("hollow-{number}")
}

/// All names and addresses under which an API server is reached.
pub(crate) fn server_names(options: &Options) -> Vec<String> {
    let names = [
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
        "localhost",
        "127.0.0.1",
    ];
    let nodes = options.stacked_nodes().chain(options.second_api_server());
    let addresses = [HUB, API_SERVICE, VIRTUAL_API]
        .into_iter()
        .chain(nodes.map(Host::address));
    let addresses = addresses.flat_map(|address| Stack::Dual.addresses(address));
    names
        .into_iter()
        .map(str::to_owned)
        .chain(addresses.map(|address| address.to_string()))
        .collect()
}
