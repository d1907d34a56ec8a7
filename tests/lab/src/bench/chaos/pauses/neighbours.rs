//! The programs that run beside the detector, and their clients.
//!
//! Each neighbour has pods of its own. If they shared pods, a step that waits for the sake of one Service would hide the harm to another.

use std::iter::repeat_with;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::LIMIT;
use super::callers::{self, Caller, PATIENCE};
use super::clients::Client;
use crate::add_on::descheduler::Descheduler;
use crate::add_on::{self, AddOn, TRAEFIK_PORT, metallb};
use crate::api::Cluster;
use crate::database::Engine;
use crate::failover::add_ons::INGRESS;
use crate::failover::callers::namespace_of_pod;
use crate::failover::connections::clients::{deploy_pod, pod_network};
use crate::failover::connections::{Entry, locks};
use crate::failover::watcher::ObjectState;
use crate::failover::{Watcher, gate};
use crate::kubeconfig::{self, Credential};
use crate::lab::Lab;
use crate::netns::add_address;
use crate::topology::{API_SERVICE, Host, on_lan, spare_client};
use crate::wait::until;
use crate::webhook::{self, FailurePolicy, Rule, Webhook};
use crate::{images, process};

/// The node of the clients. It has no gaps, and no pod of a neighbour.
pub(super) const ENTRY: Host = Host(1);
/// The nodes that have the gaps. Each runs one of the two pods of a neighbour.
pub(super) const VICTIMS: [Host; 2] = [FIRST_VICTIM, Host(3)];
/// It also runs the Job, and the holders of the lock and of the Lease.
pub(super) const FIRST_VICTIM: Host = Host(2);

/// The number of streams, flows or sticky addresses of one client.
const CALLERS: usize = 8;
const RESPONDER: &str = "lab.local/responder:1";
const STICKY_PORT: u16 = 30_100;
/// MetalLB elects by a hash of node and address. For these addresses, a victim wins.
const LOCAL_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 103);
const CLUSTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 102);

const WEBHOOK: Webhook = Webhook {
    rule: Rule::ValidateIngresses,
    failure_policy: FailurePolicy::Fail,
    delay: Duration::ZERO,
    nodes: &["node-2", "node-3"],
    cold_start: Duration::ZERO,
};

/// A program that a pause could harm.
pub(super) struct Neighbour {
    pub(super) name: &'static str,
    /// The add-on that it needs.
    pub(super) add_on: Option<AddOn>,
    /// Creates its objects.
    deploy: fn(&Lab) -> Result<()>,
    /// Makes its clients for one run.
    pub(super) clients: fn(&Lab) -> Result<Vec<Client>>,
}

pub(super) static NEIGHBOURS: [Neighbour; 12] = [
    Neighbour {
        name: "plain",
        add_on: None,
        deploy: |lab| serve(lab, "plain", json!({})),
        clients: |lab| http_clients(lab, "default", "plain"),
    },
    Neighbour {
        name: "webhook",
        add_on: None,
        deploy: deploy_webhook,
        clients: webhook_clients,
    },
    Neighbour {
        name: "udp",
        add_on: None,
        deploy: |lab| serve(lab, "udp", json!({"ports": [{"port": 80, "protocol": "UDP"}]})),
        clients: |lab| {
            let flows = many(callers::flow, cluster_address(lab, "default", "udp")?);
            Ok(vec![Client::new("flows", &pod_network(lab, ENTRY)?, flows)])
        },
    },
    Neighbour {
        name: "sticky",
        add_on: None,
        deploy: deploy_sticky,
        clients: sticky_clients,
    },
    Neighbour {
        name: "metallb-local",
        add_on: Some(AddOn::Metallb),
        deploy: |lab| balance(lab, "local", "Local", LOCAL_ADDRESS),
        clients: |lab| outside_clients(lab, LOCAL_ADDRESS),
    },
    Neighbour {
        name: "metallb-cluster",
        add_on: Some(AddOn::Metallb),
        deploy: |lab| balance(lab, "cluster", "Cluster", CLUSTER_ADDRESS),
        clients: |lab| outside_clients(lab, CLUSTER_ADDRESS),
    },
    Neighbour {
        name: "headless",
        add_on: Some(AddOn::Coredns),
        deploy: |lab| {
            lab.apply(&responders("StatefulSet", "db", "serviceName: db"))?;
            expose(lab, "default", "db", "db", json!({"clusterIP": "None"}))
        },
        clients: |lab| {
            let lookup = |pod| callers::lookup(&format!("{pod}.db.default.svc.cluster.local"));
            Ok(vec![Client::new(
                "lookups",
                &pod_network(lab, ENTRY)?,
                [lookup("db-0")?, lookup("db-1")?],
            )])
        },
    },
    Neighbour {
        name: "traefik",
        add_on: Some(AddOn::Traefik),
        deploy: |lab| {
            serve(lab, "web", json!({}))?;
            add_on::apply_when_admitted(lab, &INGRESS.replace("nginx", "web"))
        },
        // With a second caller, Traefik would dial during a gap, and its `dialTimeout` would fail that call in both modes.
        clients: |lab| {
            let requests = callers::any_pod((ENTRY.address(), TRAEFIK_PORT).into());
            Ok(vec![Client::new("requests", &lab.client()?, [requests])])
        },
    },
    Neighbour {
        name: "postgres",
        add_on: None,
        deploy: |lab| locks::deploy(lab).and_then(|()| locks::arrange(lab, &[FIRST_VICTIM])),
        clients: lock_clients,
    },
    Neighbour {
        name: "job",
        add_on: None,
        deploy: |lab| {
            lab.apply(include_str!("../../../../manifests/job.yaml"))?;
            await_field(lab, "{.status.ready}=1", &["job/job"])
        },
        clients: job_clients,
    },
    Neighbour {
        name: "lease",
        add_on: None,
        deploy: |lab| {
            lab.kubectl(&[
                "create",
                "rolebinding",
                "leader",
                "--clusterrole=edit",
                "--serviceaccount=default:default",
            ])?;
            lab.apply(&responders("Deployment", "leader", ""))
        },
        clients: lease_clients,
    },
    Neighbour {
        name: "pods",
        add_on: None,
        deploy: |_| Ok(()),
        clients: turnover_clients,
    },
];

/// It looks at the pods of all other neighbours. It must be compiled like an add-on, but runs in no pod.
pub(super) static DESCHEDULER: Neighbour = Neighbour {
    name: "descheduler",
    add_on: None,
    deploy: |_| Ok(()),
    clients: |lab| {
        let mut descheduler = Descheduler::start(lab)?;
        let evicted: Caller = Box::new(move || Ok(format!("{:?}", descheduler.evicted()?)));
        Ok(vec![Client::new("evicted pods", &lab.hub()?, [evicted]).slow()])
    },
};

/// Gives all hosts the image of the responder, and starts the pod of the clients.
pub(super) fn prepare_responders(lab: &Lab) -> Result<()> {
    let archive = lab.layout().root().join("responder.tar");
    images::of_program(
        RESPONDER,
        &std::env::current_exe()?.with_file_name("responder"),
        &archive,
    )?;
    lab.import(&archive)?;
    deploy_pod(lab, Entry::Host(ENTRY))
}

/// Starts these neighbours on the victims, and waits until their pods are Ready.
pub(super) fn deploy(lab: &Lab, neighbours: &[&Neighbour]) -> Result<()> {
    const TAINT: &str = "lab.local/clients:NoSchedule";
    prepare_responders(lab)?;
    lab.kubectl(&["taint", "node", &ENTRY.name(), TAINT])?;
    let mut installed = Vec::new();
    for neighbour in neighbours {
        if let Some(add_on) = neighbour.add_on.filter(|add_on| !installed.contains(add_on)) {
            add_on::install(lab, add_on)?;
            installed.push(add_on);
        }
        (neighbour.deploy)(lab).context(neighbour.name)?;
    }
    await_field(
        lab,
        "{.status.readyReplicas}=2",
        &["deployments,statefulsets", "--all"],
    )?;
    // A replacement must be able to start there.
    lab.kubectl(&["taint", "node", &ENTRY.name(), &format!("{TAINT}-")])
        .map(drop)
}

fn await_field(lab: &Lab, field: &str, objects: &[&str]) -> Result<()> {
    let (condition, timeout) = (
        format!("--for=jsonpath={field}"),
        format!("--timeout={}s", LIMIT.as_secs()),
    );
    lab.kubectl(&[&["wait", &condition, &timeout], objects].concat())
        .map(drop)
}

/// The manifest of a workload of two pods. `extra` is a further line of its `spec`.
fn responders(kind: &str, name: &str, extra: &str) -> String {
    include_str!("../../../../manifests/responders.yaml")
        .replace("$KIND", kind)
        .replace("$NAME", name)
        .replace("$EXTRA", extra)
}

/// Creates a Service for the pods of an `app`. It has port 80, unless `spec` names other ports.
pub(super) fn expose(lab: &Lab, namespace: &str, name: &str, app: &str, mut spec: Value) -> Result<()> {
    let fields = spec.as_object_mut().context("the spec is no object")?;
    fields.insert("selector".to_owned(), json!({"app": app}));
    fields.entry("ports").or_insert(json!([{"port": 80}]));
    let metadata = json!({"namespace": namespace, "name": name});
    lab.apply(&json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}).to_string())
}

/// Creates a Deployment and its Service.
fn serve(lab: &Lab, name: &str, spec: Value) -> Result<()> {
    lab.apply(&responders("Deployment", name, ""))?;
    expose(lab, "default", name, name, spec)
}

fn balance(lab: &Lab, name: &str, policy: &str, address: Ipv4Addr) -> Result<()> {
    serve(
        lab,
        name,
        json!({"type": "LoadBalancer", "externalTrafficPolicy": policy}),
    )?;
    metallb::assign(lab, name, address)
}

/// Like those of ingress-nginx, its pods serve clients and a webhook for Ingresses, each behind a Service.
fn deploy_webhook(lab: &Lab) -> Result<()> {
    webhook::install(lab, &std::env::current_exe()?.with_file_name("webhook"))?;
    let responder =
        json!({"name": "responder", "image": RESPONDER, "resources": {"requests": {"cpu": "50m"}}});
    let running = WEBHOOK.start_beside(lab, &[responder], LIMIT)?;
    expose(lab, webhook::NAME, "streams", webhook::NAME, json!({}))?;
    running.register(lab)?;
    lab.with_cluster(|cluster| running.await_calls(cluster, LIMIT))
}

fn deploy_sticky(lab: &Lab) -> Result<()> {
    for source in (0..2 * CALLERS).map(spare_client) {
        add_address(&lab.client()?, "eth0", &on_lan(source))?;
    }
    let ports = json!([{"port": 80, "nodePort": STICKY_PORT}]);
    let spec = json!({"type": "NodePort", "sessionAffinity": "ClientIP", "ports": ports});
    serve(lab, "sticky", spec)
}

pub(super) fn cluster_address(lab: &Lab, namespace: &str, service: &str) -> Result<SocketAddr> {
    let address = lab.kubectl(&[
        "-n",
        namespace,
        "get",
        "service",
        service,
        "-o=jsonpath={.spec.clusterIP}",
    ])?;
    Ok(SocketAddr::new(address.parse()?, 80))
}

/// The name and the address of an app's pod on the first victim.
fn pod_of(lab: &Lab, app: &str) -> Result<(String, Ipv4Addr)> {
    let (label, node) = (
        format!("-l=app={app}"),
        format!("--field-selector=spec.nodeName={}", FIRST_VICTIM.name()),
    );
    let fields = "-o=jsonpath={.items[0].metadata.name} {.items[0].status.podIP}";
    let found = lab.kubectl(&["get", "pods", &label, &node, fields])?;
    let (name, address) = found.split_once(' ').context("no pod")?;
    Ok((name.to_owned(), address.parse()?))
}

/// A client of the API server for a caller in the hub.
fn administrator(lab: &Lab) -> Result<Cluster> {
    Cluster::new(&lab.layout().kubeconfig("admin"))
}

fn many(caller: fn(SocketAddr) -> Caller, target: SocketAddr) -> impl Iterator<Item = Caller> {
    repeat_with(move || caller(target)).take(CALLERS)
}

/// Streams and new connections from a pod to a Service.
fn http_clients(lab: &Lab, namespace: &str, service: &str) -> Result<Vec<Client>> {
    let (network, target) = (
        pod_network(lab, ENTRY)?,
        cluster_address(lab, namespace, service)?,
    );
    Ok(vec![
        Client::new("streams", &network, many(callers::stream, target)),
        Client::new("new connections", &network, [callers::any_pod(target)]),
    ])
}

/// The same from outside to an address of MetalLB, and a look at the node that announces it.
fn outside_clients(lab: &Lab, address: Ipv4Addr) -> Result<Vec<Client>> {
    let (network, target) = (lab.client()?, (address, 80).into());
    Ok(vec![
        Client::new("streams", &network, many(callers::stream, target)),
        Client::new("new connections", &network, [callers::any_pod(target)]),
        Client::new("announcer", &network, [callers::announcer(address)]),
    ])
}

/// Each caller has an address of its own.
fn sticky_clients(lab: &Lab) -> Result<Vec<Client>> {
    let (network, target) = (lab.client()?, (ENTRY.address(), STICKY_PORT).into());
    let patient = (0..CALLERS).map(|number| callers::visitor(spare_client(number), target));
    let impatient =
        (CALLERS..2 * CALLERS).map(|number| callers::impatient_visitor(spare_client(number), target));
    Ok(vec![
        Client::new("visitors", &network, patient),
        Client::new("impatient visitors", &network, impatient),
    ])
}

fn webhook_clients(lab: &Lab) -> Result<Vec<Client>> {
    let cluster = administrator(lab)?;
    let admission: Caller = Box::new(move || {
        let answer = WEBHOOK.probe(&cluster, 1)?.concat();
        ensure!(
            answer.contains(&format!("{} answered on", webhook::PROBE)),
            "{answer}"
        );
        Ok(String::new())
    });
    let mut clients = http_clients(lab, webhook::NAME, "streams")?;
    clients.push(Client::new("admission", &lab.hub()?, [admission]).slow());
    Ok(clients)
}

/// Asks PostgreSQL for the sessions that hold the locks.
fn lock_clients(lab: &Lab) -> Result<Vec<Client>> {
    const HOLDERS: &str =
        "SELECT array_agg(pid ORDER BY pid) FROM pg_stat_activity WHERE state = 'idle in transaction'";
    let network = lab.client()?;
    let holders: Caller = Box::new(move || {
        let pids = process::output(&mut Engine::Postgres.client(&network, Some(HOLDERS)), PATIENCE)?;
        ensure!(!pids.trim().is_empty(), "no session holds a lock");
        Ok(pids.trim().to_owned())
    });
    Ok(vec![
        Client::new("lock holders", &lab.client()?, [holders]).slow(),
    ])
}

fn job_clients(lab: &Lab) -> Result<Vec<Client>> {
    const PATH: &str = "/apis/batch/v1/namespaces/default/jobs/job";
    let cluster = administrator(lab)?;
    let progress: Caller = Box::new(move || {
        let job = cluster.request("GET", PATH, "application/json", &Value::Null)?;
        let count = |pointer| job.pointer(pointer).and_then(Value::as_u64).unwrap_or_default();
        Ok(format!(
            "{} active, {} failed",
            count("/status/active"),
            count("/status/failed")
        ))
    });
    let log = callers::log(administrator(lab)?, pod_of(lab, "job")?.0);
    Ok(vec![
        Client::new("status", &lab.hub()?, [progress]).slow(),
        Client::new("followed log", &lab.hub()?, [log]),
    ])
}

/// Takes a Lease in the name of a pod, and renews it from that pod's network, through the Service `kubernetes`.
fn lease_clients(lab: &Lab) -> Result<Vec<Client>> {
    const PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases/leader";
    let (pod, address) = pod_of(lab, "leader")?;
    let spec = json!({"holderIdentity": pod, "leaseDurationSeconds": 15});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "leader"}, "spec": spec});
    lab.apply(&lease.to_string())?;
    let token = lab.with_cluster(|cluster| cluster.token("default", "default", None))?;
    let (file, authority) = (
        lab.layout().kubeconfig("leader"),
        lab.layout().pki().join("ca.crt"),
    );
    kubeconfig::write(
        &file,
        &format!("https://{API_SERVICE}"),
        &authority,
        &Credential::Token(&token),
    )?;
    let cluster = Cluster::new(&file)?;
    let renew: Caller = Box::new(move || {
        let renewal = json!({"spec": {"renewTime": format!("{:.6}", Timestamp::now())}});
        let lease = cluster.request("PATCH", PATH, "application/merge-patch+json", &renewal)?;
        Ok(lease
            .pointer("/spec/holderIdentity")
            .context("the Lease has no holder")?
            .to_string())
    });
    let (network, _) = namespace_of_pod(gate::host(lab, &FIRST_VICTIM.name())?.init, address.into())?;
    Ok(vec![Client::new("leader", &network, [renew]).slow()])
}

fn turnover_clients(lab: &Lab) -> Result<Vec<Client>> {
    // No pod runs in that namespace, so these are all pods.
    let watcher = Watcher::of_other_pods(lab, "kube-node-lease")?;
    until(
        "the watch has seen each pod, which would else count as new",
        LIMIT,
        || {
            let listed = lab.kubectl(&["get", "pods", "-A", "-o=jsonpath={.items[*].metadata.uid}"])?;
            let changes = watcher.changes();
            let is_seen = |uid| {
                changes
                    .iter()
                    .any(|change| matches!(&change.object, ObjectState::Pod(pod) if pod.uid == uid))
            };
            Ok(listed.split_whitespace().all(is_seen))
        },
    )?;
    let turnover = callers::last_turnover(watcher);
    Ok(vec![
        Client::new("created or ended", &lab.hub()?, [turnover]).slow(),
    ])
}
