//! The controller of the lab's CSI drivers. It answers VolumeAttachments, as external-attacher and a driver's
//! `ControllerPublishVolume` do together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::TryStreamExt;
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::api::{ListParams, Patch, PatchParams, WatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::Driver;
use crate::api::Cluster;
use crate::lab::Lab;
use crate::netns::Namespace;

/// Keeps a VolumeAttachment until its node has lost the access.
const FINALIZER: &str = "lab.local/attacher";
/// Length of a watch, in seconds. The thread then checks whether it must end.
const WATCH_SECONDS: u32 = 2;
/// Delay after an error.
const AGAIN: Duration = Duration::from_millis(200);
/// Time in which no further error is printed. Each try fails while the API server is down.
const QUIET: Duration = Duration::from_secs(60);

/// A thread that works until this value is dropped.
#[derive(Debug)]
pub(super) struct Attacher {
    is_over: Arc<AtomicBool>,
    detaches_fail: Arc<AtomicBool>,
}

struct Controller {
    /// The network of the storage server.
    network: Arc<Namespace>,
    addresses: BTreeMap<String, IpAddr>,
    detaches_fail: Arc<AtomicBool>,
    /// Each volume with each node that has been granted access to it.
    access: BTreeSet<(String, String)>,
}

impl Attacher {
    pub(super) fn start(lab: &Lab, network: Arc<Namespace>) -> Result<Self> {
        let hosts = lab.state()?.hosts.into_iter();
        let addresses = hosts.map(|host| (host.name, host.address)).collect();
        let detaches_fail = Arc::<AtomicBool>::default();
        let mut controller = Controller {
            network,
            addresses,
            detaches_fail: Arc::clone(&detaches_fail),
            access: BTreeSet::new(),
        };
        let (hub, kubeconfig) = (lab.hub()?, lab.layout().kubeconfig("admin"));
        let is_over = Arc::new(AtomicBool::new(false));
        let attacher = Self {
            is_over: Arc::clone(&is_over),
            detaches_fail,
        };
        std::thread::spawn(move || {
            let mut run = || -> Result<()> {
                let cluster = Cluster::new(&kubeconfig)?;
                while !is_over.load(Ordering::Relaxed) {
                    controller.reconcile(&cluster)?;
                }
                Ok(())
            };
            let mut printed: Option<Instant> = None;
            while let Err(error) = hub.enter(&mut run).flatten()
                && !is_over.load(Ordering::Relaxed)
            {
                if printed.is_none_or(|at| at.elapsed() > QUIET) {
                    eprintln!("the attacher starts again: {error:#}");
                    printed = Some(Instant::now());
                }
                std::thread::sleep(AGAIN);
            }
        });
        Ok(attacher)
    }

    pub(super) fn fail_detaches(&self, fail: bool) {
        self.detaches_fail.store(fail, Ordering::Relaxed);
    }
}

impl Drop for Attacher {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

impl Controller {
    /// Answers all VolumeAttachments, and waits for the next change.
    fn reconcile(&mut self, cluster: &Cluster) -> Result<()> {
        let api: Api<VolumeAttachment> = Api::all(cluster.client());
        let list = cluster.run(api.list(&ListParams::default()))?;
        let parameters = PatchParams::default();
        for attachment in &list.items {
            let name = attachment.name_any();
            let set_finalizers = |finalizers: &[&str]| {
                let patch = Patch::Merge(json!({"metadata": {"finalizers": finalizers}}));
                cluster.run(api.patch(&name, &parameters, &patch))
            };
            let set_status = |status| {
                let patch = Patch::Merge(json!({"status": status}));
                cluster.run(api.patch_status(&name, &parameters, &patch))
            };
            let status = attachment.status.clone().unwrap_or_default();
            if attachment.metadata.deletion_timestamp.is_some() {
                if !self.detaches_fail.load(Ordering::Relaxed) {
                    self.set_access(attachment, false)?;
                    set_finalizers(&[])?;
                } else if status.detach_error.is_none() {
                    set_status(json!({"detachError": {"message": "the storage does not answer"}}))?;
                }
            } else if !status.attached {
                set_finalizers(&[FINALIZER])?;
                if !self.refuses(attachment) {
                    self.set_access(attachment, true)?;
                    set_status(json!({"attached": true, "attachError": null}))?;
                } else if status.attach_error.is_none() {
                    set_status(json!({"attachError": {"message": "another node has access"}}))?;
                }
            }
        }
        let version = list.metadata.resource_version.unwrap_or_default();
        let watch = WatchParams::default().timeout(WATCH_SECONDS);
        cluster.run(async {
            std::pin::pin!(api.watch(&watch, &version).await?)
                .try_next()
                .await
        })?;
        Ok(())
    }

    /// Whether the attach fails, because another node has access.
    fn refuses(&self, attachment: &VolumeAttachment) -> bool {
        let spec = &attachment.spec;
        let is_rival = |(volume, node): &(String, String)| {
            Some(volume) == spec.source.persistent_volume_name.as_ref() && *node != spec.node_name
        };
        spec.attacher == Driver::Revoking.name() && self.access.iter().any(is_rival)
    }

    /// Grants or revokes the access of the attachment's node, if its driver restricts it.
    fn set_access(&mut self, attachment: &VolumeAttachment, is_granted: bool) -> Result<()> {
        let spec = &attachment.spec;
        if !Driver::ALL
            .iter()
            .any(|driver| driver.revokes() && driver.name() == spec.attacher)
        {
            return Ok(());
        }
        let volume = spec.source.persistent_volume_name.as_deref();
        let volume = volume.context("an attachment without a PersistentVolume")?;
        let address = self.addresses.get(&spec.node_name).context("an unknown node")?;
        let element = format!("element ip {volume} attached {{ {address} }}");
        let script = if is_granted {
            format!("add {element}")
        } else {
            // nft refuses to delete an element that is not there.
            format!("add {element}; delete {element}")
        };
        self.network.exec(&["nft", &script])?;
        let pair = (volume.to_owned(), spec.node_name.clone());
        if is_granted {
            self.access.insert(pair);
        } else {
            self.access.remove(&pair);
        }
        Ok(())
    }
}

/// Lets only attached nodes reach a volume. The server resets the connections of all others, also open ones.
pub(super) fn restrict(network: &Namespace, volume: &str, port: u16) -> Result<()> {
    let script = format!(
        "add table ip {volume}; add set ip {volume} attached {{ type ipv4_addr; }}; \
         add chain ip {volume} access {{ type filter hook input priority 0; }}; \
         add rule ip {volume} access tcp dport {port} ip saddr != @attached counter reject with tcp reset"
    );
    network.exec(&["nft", &script]).map(drop)
}

/// Reads the counter of the rule that [`restrict`] has made.
pub(super) fn rejected_packets(network: &Namespace, volume: &str) -> Result<u64> {
    let rules = network.exec(&["nft", "list", "table", "ip", volume])?;
    let mut words = rules.split_whitespace().skip_while(|word| *word != "packets");
    Ok(words.nth(1).context("no counter")?.parse()?)
}
