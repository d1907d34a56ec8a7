//! The agent beside a full conntrack table. `bench large-host` measures the same at full size.

use std::net::{TcpListener, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use detector::refusals::{RefusalChoice, RefusalThread};
use detector_core::message::refusal_list::RefusalScope::{All, New};
use detector_lab::ballast::{track, tracked};
use detector_lab::netns::Namespace;
use detector_lab::skip::skipped;
use detector_lab::stalls::{MAX_STALL, Waiter, longest_stall};
use detector_lab::wait::until;

use crate::bypass::hosts::{start, with_hosts};
use crate::faults::GUEST;
use crate::refusals::{FAMILIES, Hosts, LIMIT, PORT, open, send_list, start_refusals};

const DEAD: &str = FAMILIES[0][0];
const FLOWS: u32 = 240_000;

/// Runs a test on a host that tracks so many connections of its own.
fn with_agent(
    flows: u32,
    may_redraw: bool,
    test: impl FnOnce(&Hosts, &RefusalThread) -> Result<()>,
) -> Result<()> {
    if std::env::var_os(GUEST).is_some() {
        return skipped("real CPUs", "emulated ones are too slow for so many connections");
    }
    let hosts = Hosts::create()?;
    track(&hosts.router, flows)?;
    let agent = hosts
        .router
        .enter(|| start_refusals(RefusalChoice::Auto, may_redraw))??;
    until("the agent runs", LIMIT, || Ok(agent.status().works))?;
    test(&hosts, &agent)
}

/// Two nodes track 240,000 connections each, in one table. This host is one of them, or a third. The hypervisor can spoil a round.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn ending_connections_freezes_no_cpu() -> Result<()> {
    for (own, others) in [(FLOWS, 1), (0, 2)] {
        with_agent(own, false, |hosts, agent| {
            let others = (0..others)
                .map(|_| Namespace::create("busy"))
                .collect::<Result<Vec<_>>>()?;
            others.iter().try_for_each(|other| track(other, FLOWS))?;
            let listener = hosts.server.enter(|| TcpListener::bind((DEAD, PORT)))??;
            let mut stalls = Vec::new();
            while stalls.last().is_none_or(|stall| *stall > MAX_STALL) {
                ensure!(stalls.len() < 5, "with {own} entries of its own: {stalls:?}");
                let (client, _server) = open(&hosts.client, DEAD, &listener)?;
                let (stall, ()) = longest_stall(Waiter::Realtime, || {
                    send_list(agent, &[(DEAD, New)])?;
                    until("the pod is refused", LIMIT, || Ok(agent.status().refused == 1))?;
                    send_list(agent, &[(DEAD, All)])?;
                    until("the connection ends", 3 * LIMIT, || {
                        Ok(client.peer_addr().is_err())
                    })
                })?;
                stalls.push(stall);
                send_list(agent, &[])?;
                until("the list ends", LIMIT, || Ok(agent.status().refused == 0))?;
            }
            eprintln!("with {own} entries of its own, the longest stalls were {stalls:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn list_that_ends_during_a_walk_saves_the_connections() -> Result<()> {
    with_agent(FLOWS, true, |hosts, agent| {
        let listener = hosts.server.enter(|| TcpListener::bind((DEAD, PORT)))??;
        let (client, _server) = open(&hosts.client, DEAD, &listener)?;
        send_list(agent, &[(DEAD, All)])?;
        until("the list applies", LIMIT, || Ok(agent.status().ended == 1))?;
        let sent = Instant::now();
        send_list(agent, &[])?;
        until("the list ends", LIMIT, || Ok(agent.status().refused == 0))?;
        let waited = sent.elapsed();
        std::thread::sleep(Duration::from_secs(3));
        ensure!(
            client.peer_addr().is_ok(),
            "the end of the list waited for {waited:?}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn unanswered_connections_of_several_batches_are_forgotten() -> Result<()> {
    const UNANSWERED: u16 = 50_000;
    const SPACERS: u32 = 2_048;
    for (may_redraw, scope) in [(false, New), (true, All)] {
        with_agent(10_000, may_redraw, |hosts, agent| {
            let service = format!(
                "table ip proxy {{ chain in {{ type nat hook prerouting priority -100; dnat to {DEAD}; }}; }}"
            );
            hosts.router.exec(&["nft", &service])?;
            hosts.set_server(false)?;
            let others = tracked(&hosts.router)?;
            let client = hosts.client.enter(|| UdpSocket::bind("0.0.0.0:0"))??;
            until("all are tracked", LIMIT, || {
                (1..=UNANSWERED).try_for_each(|port| client.send_to(&[], ("10.9.2.100", port)).map(drop))?;
                Ok(tracked(&hosts.router)? == others + u32::from(UNANSWERED))
            })?;
            send_list(agent, &[(DEAD, scope)])?;
            until("only the others are left", 3 * LIMIT, || {
                Ok(tracked(&hosts.router)? == others + SPACERS)
            })
        })?;
    }
    Ok(())
}

/// Only the walk finds the host's connection through a Service, and ends it when it is over.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn sweep_through_pods_waits_for_no_walk() -> Result<()> {
    if std::env::var_os(GUEST).is_some() {
        return skipped("real CPUs", "emulated ones are too slow for so many connections");
    }
    with_hosts(|hosts| {
        hosts.connect_host()?;
        track(&hosts.host, FLOWS)?;
        let service = format!(
            "table ip proxy {{ chain out {{ type nat hook output priority -100; tcp dport {PORT} dnat to {DEAD}; }}; \
             chain post {{ type nat hook postrouting priority 100; ct status dnat oif tunnel0 masquerade; }}; }}"
        );
        hosts.host.exec(&["nft", &service])?;
        let listener = hosts.remote.enter(|| TcpListener::bind((DEAD, PORT)))??;
        let (of_pod, _server) = open(&hosts.pod, DEAD, &listener)?;
        let (of_host, _server) = open(&hosts.host, "10.9.2.100", &listener)?;
        hosts.silence(&[DEAD])?;
        let agent = start(&hosts.host)?;
        send_list(&agent, &[(DEAD, All)])?;
        until("the sweep is over", LIMIT, || Ok(of_pod.peer_addr().is_err()))?;
        ensure!(of_host.peer_addr().is_ok(), "the walk has ended first");
        until("the walk is over", 3 * LIMIT, || Ok(of_host.peer_addr().is_err()))
    })
}
