//! Keeps the backends of all Services in the maps of the double.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use aya::maps::{HashMap, MapData};
use aya::{Ebpf, Pod};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::WatchParams;
use kube::{Api, Client, ResourceExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::take_map;
use crate::failover::watcher::follow;

/// An address and a port, both in the byte order of the network, and the number of a protocol.
type Endpoint = [u32; 3];

/// The backends of each port of each Service, and whether they are ready.
type Backends = BTreeMap<Endpoint, BTreeMap<Endpoint, bool>>;

/// Objects by namespace and name.
type Objects<K> = BTreeMap<(Option<String>, String), K>;

/// The maps `SERVICES`, `BACKENDS` and `LISTED`.
pub(super) struct ServiceMaps {
    counts: HashMap<MapData, Endpoint, u32>,
    backends: HashMap<MapData, [u32; 4], Endpoint>,
    listed: HashMap<MapData, Endpoint, u8>,
}

impl ServiceMaps {
    pub(super) fn new(ebpf: &mut Ebpf) -> Result<Self> {
        Ok(Self {
            counts: take_map(ebpf, "SERVICES")?,
            backends: take_map(ebpf, "BACKENDS")?,
            listed: take_map(ebpf, "LISTED")?,
        })
    }

    /// Writes the maps after each change in the cluster, or at the next tick of this period. It ends only if that fails.
    pub(super) async fn follow(mut self, client: Client, period: Option<Duration>) -> Result<()> {
        let (services, slices, changed) = (RefCell::default(), RefCell::default(), Notify::new());
        let write = async {
            let started = Instant::now();
            loop {
                changed.notified().await;
                if let Some(period) = period {
                    sleep(period.mul_f64(1.0 - started.elapsed().div_duration_f64(period).fract())).await;
                }
                self.write(&backends(&services.borrow(), &slices.borrow()))?;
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
    fn write(&mut self, wanted: &Backends) -> Result<()> {
        let mut listed = BTreeMap::new();
        for (&backend, &is_ready) in wanted.values().flatten() {
            *listed.entry(backend).or_default() |= u8::from(is_ready);
        }
        let mut counts = BTreeMap::new();
        for (&service @ [address, port, protocol], backends) in wanted {
            let count = counts.entry(service).or_default();
            for (backend, _) in backends.iter().filter(|(_, is_ready)| **is_ready) {
                self.backends
                    .insert([address, port, protocol, *count], backend, 0)?;
                *count += 1;
            }
        }
        replace(&mut self.counts, &counts)?;
        replace(&mut self.listed, &listed)
    }
}

/// Gives a map exactly these entries.
fn replace<V: Pod>(map: &mut HashMap<MapData, Endpoint, V>, wanted: &BTreeMap<Endpoint, V>) -> Result<()> {
    for (key, value) in wanted {
        map.insert(key, value, 0)?;
    }
    let present: Vec<_> = map.keys().collect::<Result<_, _>>()?;
    let mut others = present.iter().filter(|key| !wanted.contains_key(*key));
    Ok(others.try_for_each(|key| map.remove(key))?)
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

fn backends(services: &Objects<Service>, slices: &Objects<EndpointSlice>) -> Backends {
    let mut found = Backends::new();
    for ((namespace, _), slice) in slices {
        let name = slice.labels().get("kubernetes.io/service-name");
        let service = name.and_then(|name| services.get(&(namespace.clone(), name.clone()))?.spec.as_ref());
        let Some(service) = service else { continue };
        for port in slice.ports.iter().flatten() {
            let protocol = match port.protocol.as_deref() {
                Some("TCP") => 6,
                Some("UDP") => 17,
                _ => continue,
            };
            let name = port.name.as_deref().unwrap_or_default();
            let mut fronts = service.ports.iter().flatten();
            let front = fronts.find(|front| front.name.as_deref().unwrap_or_default() == name);
            let front = front.and_then(|front| endpoint(service.cluster_ip.as_ref()?, front.port, protocol));
            let Some(front) = front else { continue };
            let backends = slice.endpoints.iter().filter_map(|backend| {
                let ready = backend
                    .conditions
                    .as_ref()
                    .and_then(|conditions| conditions.ready);
                Some((
                    endpoint(backend.addresses.first()?, port.port?, protocol)?,
                    ready != Some(false),
                ))
            });
            found.entry(front).or_default().extend(backends);
        }
    }
    found
}

fn endpoint(address: &str, port: i32, protocol: u32) -> Option<Endpoint> {
    let address = u32::from_ne_bytes(address.parse::<Ipv4Addr>().ok()?.octets());
    Some([address, u16::try_from(port).ok()?.to_be().into(), protocol])
}
