//! Keeps the ready backends of all Services with TCP in the maps of the double.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Result;
use aya::maps::{HashMap, MapData};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::WatchParams;
use kube::{Api, Client, ResourceExt};
use tokio::sync::Notify;

use crate::failover::watcher::follow;

/// An address and a port, both in the byte order of the network.
type Endpoint = [u32; 2];

/// Objects by namespace and name.
type Objects<K> = BTreeMap<(Option<String>, String), K>;

/// The maps `SERVICES` and `BACKENDS`.
pub(super) struct ServiceMaps {
    counts: HashMap<MapData, Endpoint, u32>,
    backends: HashMap<MapData, [u32; 3], Endpoint>,
}

impl ServiceMaps {
    pub(super) const fn new(
        counts: HashMap<MapData, Endpoint, u32>,
        backends: HashMap<MapData, [u32; 3], Endpoint>,
    ) -> Self {
        Self { counts, backends }
    }

    /// Writes the maps after each change in the cluster. It ends only if that fails.
    pub(super) async fn follow(mut self, client: Client) -> Result<()> {
        let (services, slices, changed) = (RefCell::default(), RefCell::default(), Notify::new());
        let write = async {
            loop {
                changed.notified().await;
                self.write(&ready_backends(&services.borrow(), &slices.borrow()))?;
            }
        };
        let all = WatchParams::default;
        tokio::select! {
            () = follow(Api::all(client.clone()), all(), store(&services, &changed)) => Ok(()),
            () = follow(Api::all(client), all(), store(&slices, &changed)) => Ok(()),
            failed = write => failed,
        }
    }

    /// Backends beyond the count of their Service stay in the map, because a program may have read the former count.
    fn write(&mut self, wanted: &BTreeMap<Endpoint, Vec<Endpoint>>) -> Result<()> {
        for (service @ &[address, port], backends) in wanted {
            for (number, backend) in (0..).zip(backends) {
                self.backends.insert([address, port, number], backend, 0)?;
            }
            self.counts.insert(service, u32::try_from(backends.len())?, 0)?;
        }
        let present: Vec<_> = self.counts.keys().collect::<Result<_, _>>()?;
        for service in present.iter().filter(|service| !wanted.contains_key(*service)) {
            self.counts.remove(service)?;
        }
        Ok(())
    }
}

fn store<'a, K: ResourceExt>(objects: &'a RefCell<Objects<K>>, changed: &'a Notify) -> impl Fn(K, bool) + 'a {
    move |object, is_gone| {
        let key = (object.namespace(), object.name_any());
        if is_gone {
            objects.borrow_mut().remove(&key);
        } else {
            objects.borrow_mut().insert(key, object);
        }
        changed.notify_one();
    }
}

/// The ready backends of each port of each Service.
fn ready_backends(
    services: &Objects<Service>,
    slices: &Objects<EndpointSlice>,
) -> BTreeMap<Endpoint, Vec<Endpoint>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for ((namespace, _), slice) in slices {
        let name = slice.labels().get("kubernetes.io/service-name");
        let service = name.and_then(|name| services.get(&(namespace.clone(), name.clone()))?.spec.as_ref());
        let Some(service) = service else { continue };
        let ports = slice.ports.iter().flatten();
        for port in ports.filter(|port| port.protocol.as_deref() == Some("TCP")) {
            let name = port.name.as_deref().unwrap_or_default();
            let mut fronts = service.ports.iter().flatten();
            let front = fronts.find(|front| front.name.as_deref().unwrap_or_default() == name);
            let front = front.and_then(|front| endpoint(service.cluster_ip.as_ref()?, front.port));
            let Some(front) = front else { continue };
            let ready = slice.endpoints.iter().filter(|backend| {
                backend
                    .conditions
                    .as_ref()
                    .and_then(|conditions| conditions.ready)
                    != Some(false)
            });
            let backends = ready.filter_map(|backend| endpoint(backend.addresses.first()?, port.port?));
            found.entry(front).or_default().extend(backends);
        }
    }
    found
}

fn endpoint(address: &str, port: i32) -> Option<Endpoint> {
    let address = u32::from_ne_bytes(address.parse::<Ipv4Addr>().ok()?.octets());
    Some([address, u16::try_from(port).ok()?.to_be().into()])
}
