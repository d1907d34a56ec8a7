//! Starts a lab: from the certificates to Ready nodes and running agents.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use super::Supervisor;
use super::component::Component;
use crate::api::{Cluster, PodState, is_ready};
use crate::certificates::Authority;
use crate::components::{
    API_SERVER, AUDIT_POLICY, CONTROLLER_MANAGER, LOCAL_PROXY, SCHEDULER, hollow_name, server_names,
};
use crate::kubeconfig::{self, Credential};
use crate::machine::Power;
use crate::network::{Network, PLUGIN};
use crate::progress::Progress;
use crate::service::last_lines;
use crate::topology::{API_PORT, CLUSTER_DNS, CONTROL_PLANE_ROLE, HUB, Host, STEWARDS, VIRTUAL_API};
use crate::{detector, helm};

/// Time limit from the certificates to the API server, on a machine where three of them share two busy cores.
const API_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for nodes to become Ready. Real nodes register within seconds, and hollow ones need more.
const NODES_LIMIT: Duration = Duration::from_secs(120);
/// Time limit for the pods of agents and stewards.
const PODS_LIMIT: Duration = Duration::from_secs(90);
/// A hollow node that is not Ready after this time is started again. It may have registered too late for its
/// own CSINode.
const HOLLOW_PATIENCE: Duration = Duration::from_secs(45);

impl Supervisor {
    /// Runs all steps from the certificates to Ready nodes and running agents.
    pub(super) fn bring_up(&mut self, progress: &mut Progress) -> Result<()> {
        progress.stage("certificates", |_| self.credentials())?;
        progress.stage("API server ready", |_| self.api_server())?;
        progress.stage("controllers started", |_| self.controllers())?;
        let count = self.options().booted_by_lab();
        if count > 0 {
            progress.stage(&format!("{count} real nodes Ready"), |_| self.await_nodes(false))?;
        }
        if self.options().network != Network::Routes {
            let stage = format!("network {} runs", self.options().network.name());
            progress.stage(&stage, |_| self.pod_network())?;
        }
        self.label_control_plane()?;
        if self.options().hollow > 0 {
            let count = self.options().hollow;
            progress.print(format!("starting {count} hollow nodes: about half a minute"));
            progress.stage(&format!("{count} hollow nodes Ready"), |_| self.hollow_nodes())?;
        }
        if self.options().detector.is_some() {
            let stage = if count == 0 {
                "agents and stewards installed"
            } else {
                "agents and stewards run as pods"
            };
            progress.stage(stage, |_| self.install_detector())?;
        }
        Ok(())
    }

    /// Writes certificates and kubeconfigs of all users, and files that never change.
    fn credentials(&self) -> Result<()> {
        let (layout, options) = (&self.layout, self.options());
        fs::create_dir_all(layout.kubeconfig("admin").parent().context("no folder")?)?;
        let authority = Authority::create(&layout.pki())?;
        authority.service_accounts()?;
        authority.server("server", &server_names(options))?;
        let local = format!("https://127.0.0.1:{API_PORT}");
        let mut users = vec![(
            "admin".to_owned(),
            "admin".to_owned(),
            "system:masters",
            local.clone(),
        )];
        for name in [CONTROLLER_MANAGER, SCHEDULER] {
            users.push((name.to_owned(), format!("system:{name}"), "", local.clone()));
        }
        let server = format!(
            "https://{}",
            SocketAddr::new(options.stack.primary(HUB), API_PORT)
        );
        users.push((
            "kube-proxy".to_owned(),
            "system:kube-proxy".to_owned(),
            "",
            server.clone(),
        ));
        if options.network != Network::Routes {
            users.push((
                PLUGIN.to_owned(),
                PLUGIN.to_owned(),
                "system:masters",
                server.clone(),
            ));
        }
        let node = |name: String, server: &String| {
            let user = format!("system:node:{name}");
            (name, user, "system:nodes", server.clone())
        };
        // As in k3s, a stacked node uses its own API server, unless there is a virtual address.
        let stacked = if options.keepalived {
            format!("https://{VIRTUAL_API}:{API_PORT}")
        } else {
            local
        };
        let nearest = |host| {
            if options.is_stacked(host) {
                &stacked
            } else {
                &server
            }
        };
        users.extend(options.nodes().map(|host| node(host.name(), nearest(host))));
        users.extend((1..=options.hollow).map(|number| node(hollow_name(number), &server)));
        users.push((
            LOCAL_PROXY.to_owned(),
            "system:kube-proxy".to_owned(),
            "",
            stacked.clone(),
        ));
        users.extend(options.stacked_nodes().map(|host| {
            let server = format!("https://{}", host.api_server());
            (admin_of(host), "admin".to_owned(), "system:masters", server)
        }));
        for (name, user, group, server) in users {
            let pair = authority.client(&name, &user, group)?;
            let credential = Credential::Certificate(&pair);
            kubeconfig::write(
                &layout.kubeconfig(&name),
                &server,
                &authority.certificate(),
                &credential,
            )?;
        }
        fs::write(layout.root().join("audit-policy.json"), AUDIT_POLICY)?;
        // Pods cannot resolve names, as a lab has no DNS.
        fs::write(
            layout.root().join("resolv.conf"),
            format!("nameserver {CLUSTER_DNS}\n"),
        )?;
        Ok(())
    }

    fn api_server(&mut self) -> Result<()> {
        if !self.options().stacked {
            self.launch(self.components().etcd(None))?;
            self.launch(self.components().api_server(None))?;
        }
        // The nodes start now, as containerd takes some time. The API server is ready when they need it.
        self.boot_all()?;
        for host in self.options().stacked_nodes() {
            self.await_api_server(&admin_of(host), &format!("{}/{API_SERVER}", host.name()))?;
            self.balance(host, Power::On);
        }
        self.cluster = Some(self.await_api_server("admin", &self.log_of(API_SERVER))?);
        Ok(())
    }

    fn await_api_server(&mut self, user: &str, log: &str) -> Result<Cluster> {
        let cluster = Cluster::new(&self.layout.kubeconfig(user))?;
        self.wait("the API server is not ready", log, API_LIMIT, |_| {
            Ok(cluster.is_ready())
        })?;
        Ok(cluster)
    }

    fn controllers(&mut self) -> Result<()> {
        if self.options().stacked {
            self.reload()?;
        } else {
            self.launch(self.components().controller_manager(None))?;
            self.launch(self.components().scheduler(None))?;
        }
        // No pod can be created before its namespace has a service account.
        let works = |supervisor: &mut Self| supervisor.cluster()?.has_service_account();
        self.wait(
            "there is no default service account",
            &self.log_of(CONTROLLER_MANAGER),
            API_LIMIT,
            works,
        )
    }

    /// Gives each Node its subnet, starts the network plugin, and waits for its routes.
    fn pod_network(&mut self) -> Result<()> {
        for host in self.options().nodes() {
            let path = format!("/api/v1/nodes/{}", host.name());
            let patch = json!({"spec": {"podCIDR": host.pods()}});
            self.cluster()?
                .request("PATCH", &path, "application/merge-patch+json", &patch)?;
        }
        self.reload()?;
        for (place, host) in self.options().nodes().enumerate() {
            let has_routes = |supervisor: &mut Self| {
                let machine = supervisor.machines.get(place).context("no such host")?;
                machine.reaches_pods_of(supervisor.options().nodes())
            };
            let problem = format!("{} has no routes to the pods of the others", host.name());
            self.wait(
                &problem,
                &format!("{}/{PLUGIN}", host.name()),
                PODS_LIMIT,
                has_routes,
            )?;
        }
        Ok(())
    }

    /// The log of a component of the control plane. Of several, it is that of the first node.
    fn log_of(&self, component: &str) -> String {
        let first = self.options().stacked_nodes().next();
        first.map_or_else(
            || component.to_owned(),
            |host| format!("{}/{component}", host.name()),
        )
    }

    /// Gives stacked nodes the labels that they have in k3s, and no taint. A kubelet may not set these labels.
    fn label_control_plane(&self) -> Result<()> {
        let patch = json!({"metadata": {"labels": {
            CONTROL_PLANE_ROLE: "true",
            "node-role.kubernetes.io/etcd": "true",
        }}});
        for host in self.options().stacked_nodes() {
            let path = format!("/api/v1/nodes/{}", host.name());
            self.cluster()?
                .request("PATCH", &path, "application/merge-patch+json", &patch)?;
        }
        Ok(())
    }

    fn boot_all(&mut self) -> Result<()> {
        for host in self.options().nodes() {
            for (subnet, gateway) in self.options().stack.routes_to(host) {
                self.hub
                    .exec(&["ip", "route", "add", &subnet, "via", &gateway.to_string()])?;
            }
            if host.0 <= self.options().booted_by_lab() {
                self.write_services(host)?;
                let machine = self.boot(host)?;
                self.machines.push(machine);
            }
        }
        Ok(())
    }

    fn await_nodes(&mut self, hollow: bool) -> Result<()> {
        let real = (1..=self.options().booted_by_lab()).map(|number| Host(number).name());
        let hollow = (1..=self.options().hollow).filter(|_| hollow).map(hollow_name);
        let wanted: Vec<_> = real.chain(hollow).collect();
        let mut missing = wanted.clone();
        let mut check = |supervisor: &mut Self| {
            let nodes = supervisor.cluster()?.nodes()?;
            let ready = |name: &String| {
                nodes
                    .iter()
                    .any(|node| node.metadata.name.as_ref() == Some(name) && is_ready(node, None))
            };
            missing = wanted.iter().filter(|name| !ready(name)).cloned().collect();
            supervisor.restart_late(&missing)?;
            Ok(missing.is_empty())
        };
        let outcome = self.wait(
            "not every node is Ready",
            &self.log_of(CONTROLLER_MANAGER),
            NODES_LIMIT,
            &mut check,
        );
        let Some(first) = missing.first() else {
            return outcome;
        };
        let log = if first.starts_with("hollow") {
            first.clone()
        } else {
            format!("{first}/kubelet")
        };
        outcome.with_context(|| {
            format!(
                "missing: {}\n{}",
                missing.join(", "),
                last_lines(&self.layout.log(&log), 12)
            )
        })
    }

    fn hollow_nodes(&mut self) -> Result<()> {
        for number in 1..=self.options().hollow {
            fs::create_dir_all(self.layout.disk(&hollow_name(number)))?;
            self.launch(self.components().hollow(number))?;
        }
        self.await_nodes(true)
    }

    fn restart_late(&mut self, missing: &[String]) -> Result<()> {
        for component in &mut self.components {
            if missing.contains(&component.service.name) && component.age() > HOLLOW_PATIENCE {
                *component = Component::start(component.service.clone())?;
            }
        }
        Ok(())
    }

    /// Installs the chart or the manifests, and waits until an agent runs on each node, and all stewards for which there is a node.
    fn install_detector(&mut self) -> Result<()> {
        let options = self.options();
        let detector = options.detector.as_ref();
        match detector.and_then(|detector| detector.chart.as_ref()) {
            Some(values) => helm::install(&self.setup.programs, &self.layout, values)?,
            None => detector::apply(&self.setup.programs, &self.layout, detector)?,
        }
        // Guests boot later.
        let agents = usize::from(options.booted_by_lab());
        let wanted = (agents, agents.min(STEWARDS));
        let mut found = String::new();
        let mut run = |supervisor: &mut Self| {
            let pods = supervisor.cluster()?.pods(detector::NAMESPACE)?;
            let ready = |name: &str| {
                let on_node =
                    |pod: &PodState| pod.node.as_ref().is_some_and(|node| node.starts_with("node-"));
                let ready = pods
                    .iter()
                    .filter(|pod| pod.ready && pod.name.starts_with(name) && on_node(pod));
                ready.count()
            };
            found = format!("{pods:#?}");
            Ok((ready("agent-"), ready("steward-")) == wanted)
        };
        let outcome = self.wait(
            "not all agents and stewards run",
            &self.log_of(CONTROLLER_MANAGER),
            PODS_LIMIT,
            &mut run,
        );
        outcome.with_context(|| found)
    }
}

/// The administrator's kubeconfig for the API server of one stacked node.
fn admin_of(host: Host) -> String {
    format!("admin-{}", host.name())
}
