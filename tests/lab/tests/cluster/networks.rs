//! Other pod networks than the lab's plain routes: real flannel, and a double of the plugins that use eBPF.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::gate::GateState;
use detector_lab::bpf::require_tcx;
use detector_lab::failover::await_alive;
use detector_lab::failover::callers::network_of_nginx_on;
use detector_lab::failover::callers::{Route, Task};
use detector_lab::failover::gap::single_pod;
use detector_lab::failover::gate::{await_state, await_status, opt_in, while_dropping};
use detector_lab::failover::networks::{END_AFTER, cut_under_calls, options};
use detector_lab::failover::round::heal;
use detector_lab::failover::sickness::{Sickness, diagnoses, evacuating};
use detector_lab::firewall::{Direction, Firewall, Port};
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::netns::{Bridge, Namespace, udp_socket};
use detector_lab::network::{self, Network, VXLAN_PORT};
use detector_lab::options::{EnvVar, Options};
use detector_lab::skip::skipped;
use detector_lab::topology::Host;
use detector_lab::wait::until;
use detector_lab::workload::{NGINX_PODS, crowd_nginx, deploy_nginx, spread_nginx};
use serde_json::json;

use crate::evacuation::await_elsewhere;
use crate::{LIMIT, agents_and_stewards, detector, up};

const VICTIM: &str = "node-2";

/// Whether a packet from one socket reaches the other. A second packet, between ports that are always open, ends the wait.
fn arrives([from, open_from]: [&UdpSocket; 2], [to, open_to]: [&UdpSocket; 2]) -> Result<bool> {
    from.send_to(b"?", to.local_addr()?)?;
    open_from.send_to(b"?", open_to.local_addr()?)?;
    open_to.set_read_timeout(Some(LIMIT))?;
    open_to.recv(&mut [0])?;
    to.set_read_timeout(Some(Duration::from_millis(100)))?;
    Ok(to.recv(&mut [0]).is_ok())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn firewall_closes_only_its_direction_and_port() -> Result<()> {
    if let Err(error) = require_tcx() {
        return skipped("tcx", &error.to_string());
    }
    let (hub, host) = (Namespace::create("hub")?, Namespace::create("host")?);
    Bridge::create(&hub, "10.0.0.1/24")?.connect(&host, "host", "10.0.0.2/24")?;
    let outside = [
        &udp_socket(&hub, "10.0.0.1:273")?,
        &udp_socket(&hub, "10.0.0.1:274")?,
    ];
    let inside = [
        &udp_socket(&host, "10.0.0.2:273")?,
        &udp_socket(&host, "10.0.0.2:274")?,
    ];
    for (rule, in_and_out) in [
        ((Direction::Ingress, Port::AGENT), [false, true]),
        ((Direction::Egress, Port::AGENT), [true, false]),
        ((Direction::Egress, Port::Tcp(273)), [true, true]),
    ] {
        let _firewall = Firewall::close_in(&host, &[rule])?;
        let found = [arrives(outside, inside)?, arrives(inside, outside)?];
        assert_eq!(found, in_and_out, "{rule:?}");
    }
    Ok(())
}

/// Runs a test in a lab with nginx, if the program of its network is built and the kernel has tcx.
fn in_lab(options: &Options, body: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
    if let Err(error) = network::program(options.network).and_then(|_| require_tcx()) {
        return skipped("a pod network", &error.to_string());
    }
    let lab = up(options)?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    body(&lab)?;
    lab.down()
}

/// A node dies. New connections to its pods are rejected, open ones end, and the pods are replaced. After its boot, all nodes
/// reach its new pods.
fn connections_end(network: Network) -> Result<()> {
    in_lab(&options(network, &detector(), "lan"), |lab| {
        let death = cut_under_calls(lab, VICTIM, Duration::ZERO)?;
        let (cut, mut faults) = (death.cut.started, Vec::new());
        eprintln!(
            "verdict after {:.0} ms, end ordered after {:.0?} ms",
            death.verdict, death.end_ordered
        );
        for calls in &death.calls {
            let (task, route) = (calls.task, calls.route);
            let (rejected, ended) = (
                calls.first_refused_ms(cut),
                calls.ended.map(|at| at.ms_since(cut)),
            );
            eprintln!(
                "{task:?} {route:?}: rejected after {rejected:.0?} ms, ended after {ended:.0?} ms, gave up: {}",
                calls.gave_up
            );
            if let Route::Service(service) = route {
                let is_translated = calls.peer != Some(service);
                ensure!(is_translated == network.translates_at_connect(), "{calls:?}");
            }
            if matches!((task, route), (Task::Connect, Route::Pod(_))) && rejected.is_none() {
                faults.push(format!("{route:?}: no new connection was rejected"));
            }
            if calls.gave_up || ended >= Some(END_AFTER.as_secs_f64() * 1e3) {
                faults.push(format!("{task:?} {route:?}: the open connection hung"));
            } else if ended < Some(death.verdict) {
                faults.push(format!(
                    "{task:?} {route:?}: the open connection ended before the verdict"
                ));
            }
        }
        ensure!(
            death.calls.iter().any(|calls| calls.task == Task::Idle),
            "no client was idle"
        );
        assert_eq!(death.false_verdicts, 0);
        await_elsewhere(lab, "nginx-", NGINX_PODS, VICTIM)?;
        heal(lab, VICTIM, LIMIT)?;
        spread_nginx(lab, LIMIT)?;
        ensure!(faults.is_empty(), "{faults:#?}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn connections_end_under_bypass() -> Result<()> {
    connections_end(Network::Bypass)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn connections_end_under_translation_at_connect_with_tunnel_keys() -> Result<()> {
    connections_end(Network::BypassAtConnect)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn connections_end_under_translation_of_each_packet() -> Result<()> {
    connections_end(Network::BypassPerPacket)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn double_of_cilium_keeps_a_udp_flow_until_its_backend_is_gone() -> Result<()> {
    in_lab(&options(Network::BypassPerPacket, &detector(), "lan"), |lab| {
        let (clients, _) = network_of_nginx_on(lab, "node-1")?;
        let backend = |node| {
            let (network, address) = network_of_nginx_on(lab, node)?;
            let socket = udp_socket(&network, "0.0.0.0:9")?;
            socket.set_read_timeout(Some(Duration::from_millis(100)))?;
            anyhow::Ok((socket, address))
        };
        let ((old, old_address), (new, new_address)) = (backend("node-2")?, backend("node-3")?);
        let ports = json!([{"port": 9, "protocol": "UDP"}]);
        let list = |backends: &[(IpAddr, bool)]| {
            let endpoints = backends
                .iter()
                .map(|(address, ready)| json!({"addresses": [address], "conditions": {"ready": ready}}));
            let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": {"name": "udp", "labels": {"kubernetes.io/service-name": "udp"}},
                "ports": ports, "endpoints": Vec::from_iter(endpoints)});
            lab.apply(&slice.to_string())
        };
        lab.apply(&json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "udp"}, "spec": {"ports": ports}}).to_string())?;
        let service = lab.kubectl(&["get", "service", "udp", "-o=jsonpath={.spec.clusterIP}:9"])?;
        // The double keeps the source address. kube-proxy, which gets what the double does not know, would replace it.
        let reaches = |client: &UdpSocket, server: &UdpSocket| {
            client.send_to(b"?", &service)?;
            let own = network_of_nginx_on(lab, "node-1")?.1;
            let sender = SocketAddr::from((own, client.local_addr()?.port()));
            anyhow::Ok(
                std::iter::from_fn(|| server.recv_from(&mut [0]).ok())
                    .filter(|(_, from)| *from == sender)
                    .count()
                    > 0,
            )
        };
        let flow = udp_socket(&clients, "0.0.0.0:0")?;
        list(&[(old_address, true)])?;
        until("the flow has a backend", LIMIT, || reaches(&flow, &old))?;

        list(&[(old_address, false), (new_address, true)])?;
        until("new flows get the ready backend", LIMIT, || {
            reaches(&udp_socket(&clients, "0.0.0.0:0")?, &new)
        })?;
        ensure!(
            reaches(&flow, &old)?,
            "the flow has left a backend that is only unready"
        );

        list(&[(new_address, true)])?;
        until("the flow has moved", LIMIT, || reaches(&flow, &new))
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn connections_end_under_flannel() -> Result<()> {
    connections_end(Network::Flannel)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn gate_stops_pods_in_the_overlay_of_flannel() -> Result<()> {
    let mut options = options(Network::Flannel, &detector(), "lan");
    let stewards = &mut options.detector.as_mut().context("no detector")?.steward_env;
    stewards.push(EnvVar::new("DETECTOR_FORCE", "on"));
    in_lab(&options, |lab| {
        let (from, _) = network_of_nginx_on(lab, VICTIM)?;
        let (to, address) = network_of_nginx_on(lab, "node-1")?;
        let server = SocketAddr::from((address, 9));
        let (sender, receiver) = (
            udp_socket(&from, "0.0.0.0:0")?,
            udp_socket(&to, &server.to_string())?,
        );
        receiver.set_read_timeout(Some(Duration::from_millis(100)))?;
        let mut number = 0_u64;
        let mut passes = || {
            number += 1;
            sender.send_to(&number.to_ne_bytes(), server)?;
            let mut packet = [0; 8];
            while receiver.recv(&mut packet).is_ok() {
                if packet == number.to_ne_bytes() {
                    return Ok(true);
                }
            }
            anyhow::Ok(false)
        };
        // A node gets a gate only for a pod that would wait for a proof.
        lab.apply(&single_pod("default", "db", &Host(2).zone()))?;
        opt_in(lab)?;
        await_state(lab, VICTIM, GateState::Armed)?;
        // Nothing but the gate stops the overlay.
        let hook = format!("ingress device \"{VICTIM}\"");
        let all_but_vxlan = format!("ether type ip th dport != {VXLAN_PORT}");
        while_dropping(lab, ("netdev", &hook), &all_but_vxlan, || {
            until("a packet passes the open gate", LIMIT, &mut passes)?;
            await_status(lab, VICTIM, |gate| gate.state == GateState::Shut)?;
            (0..10).try_for_each(|_| {
                ensure!(!passes()?, "a packet has passed the shut gate");
                Ok(())
            })
        })
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn node_with_a_broken_overlay_loses_its_pods() -> Result<()> {
    let options = Options {
        real: 4,
        network: Network::Flannel,
        detector: Some(evacuating(agents_and_stewards("enforce"))),
        ..Options::unique("overlay")
    };
    in_lab(&options, |lab| {
        crowd_nginx(lab, VICTIM, 2, LIMIT)?;
        Sickness::Pods.settle();
        let began = Moment::now();
        let _firewall = Firewall::close(lab, VICTIM, &[(Direction::Ingress, Port::Udp(VXLAN_PORT))])?;
        await_elsewhere(lab, "nginx-", NGINX_PODS, VICTIM)?;
        let found = diagnoses(lab, began)?;
        let is_right = |(cause, evidence): &(&str, String)| *cause == "pods" && evidence.starts_with(VICTIM);
        ensure!(!found.is_empty() && found.iter().all(is_right), "{found:?}");
        Ok(())
    })
}
