//! The outside addresses that nodes announce, as far as objects show them. This file does no IO.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::inventory::Inventory;
use super::loss::{Kind, Loss, Outage};
use super::services::{Announcement, Service, Services, announcers};
use detector_k8s::objects::lease::LeaseName;

/// The times in which these programs notice a death by themselves.
const METALLB: Outage = Outage::Between(5, 9);
const PURELB: Outage = Outage::Between(5, 15);

/// The start of the names of Cilium's Leases. Namespace and name of a Service follow.
const CILIUM: &str = "cilium-l2announce-";

/// A Service with its outside addresses, as a part of a sentence.
fn describe(name: &str, services: &Services) -> String {
    let addresses = services
        .get(name)
        .into_iter()
        .flat_map(Service::outside_addresses);
    match Vec::from_iter(addresses.map(|address| address.to_string())).join(", ") {
        none if none.is_empty() => format!("the Service {name}"),
        addresses => format!("the Service {name} at {addresses}"),
    }
}

/// What the holder of a Lease of kube-vip or Cilium announces. None: it is any other Lease.
pub(super) fn of_lease(lease: &LeaseName, services: &Services) -> Option<String> {
    let is_announced: &dyn Fn(&str, &Service) -> bool = match lease.name.as_str() {
        "plndr-cp-lock" => return Some("the virtual address of the API servers".to_owned()),
        "plndr-svcs-lock" => &|_, service| service.outside_addresses().next().is_some(),
        // Namespaces and names may have hyphens too.
        name if name.starts_with(CILIUM) => {
            &|key, _| lease.name == CILIUM.to_owned() + &key.replace('/', "-")
        }
        name => {
            let service = name.strip_prefix("kubevip-")?;
            return Some(describe(&format!("{}/{service}", lease.namespace), services));
        }
    };
    let announced = services.iter().filter(|(key, one)| is_announced(key, one));
    let names = announced.map(|(key, _)| describe(key, services));
    let names = names.reduce(|all, next| all + " and " + &next);
    names.or_else(|| Some("the address of a Service".to_owned()))
}

/// The addresses of these nodes that need no such Lease.
pub(super) fn without_lease(inventory: &Inventory, lost: &BTreeSet<String>) -> Vec<Loss> {
    let (mut losses, services) = (Vec::new(), &inventory.services);
    let mut add = |name: &str, what: String, outage: Outage, end: &str| {
        let text = format!("Outside clients cannot reach {what} {outage}, {end}.");
        losses.push(Loss::new(Kind::Address, name, outage, text));
    };
    for Announcement { status } in inventory.announcements_on(lost) {
        let name = format!("{}/{}", status.service_namespace, status.service_name);
        add(
            &name,
            describe(&name, services),
            METALLB,
            "until MetalLB moves it. With the selector that `check` advises, it moves after move-after",
        );
    }
    let is_of_lost = |address: &IpAddr| {
        inventory
            .addresses
            .get(address)
            .is_some_and(|node| lost.contains(node))
    };
    for (name, service) in inventory.services_on(lost) {
        if announcers(service).any(|node| lost.contains(node)) {
            add(name, describe(name, services), PURELB, "until PureLB moves it");
        }
        // The ServiceLB of k3s lists the addresses of nodes.
        for address in service.outside_addresses().filter(is_of_lost) {
            let what = format!("the Service {name} at {address}");
            add(name, what, Outage::Open, "because that is the node's own address");
        }
    }
    losses
}
