use std::net::Ipv4Addr;

use detector_core::message::refusal_list::RefusalScope::{All, BothWays, New, Redraw};

use super::Step::{Close, Keep, Spare};
use super::*;

const fn end(host: u8, port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 1, 0, host)), port)
}

const CLIENT: SocketAddr = end(1, 40_000);
const DEAD: SocketAddr = end(2, 443);
const OTHER_PORT: SocketAddr = end(2, 80);
const LIVING: SocketAddr = end(3, 443);
const SERVICE: SocketAddr = end(100, 443);

/// When the list arrives, and when a pod is visited 20 ms later.
const LISTED_AT: Instant = Instant(10_000_000_000);
const NOW: Instant = Instant(10_020_000_000);
const PORTS: &RangeInclusive<u16> = &(32_768..=60_999);

/// A list with this scope for the dead pod, and perhaps with one of its ports.
fn refused(scope: Option<RefusalScope>, port: Option<SocketAddr>) -> Refused {
    Refused {
        addresses: scope.map(|scope| (DEAD.ip(), scope)).into_iter().collect(),
        ports: port.map(|port| (port, All)).into_iter().collect(),
    }
}

fn tcp(client: SocketAddr, called: SocketAddr, server: SocketAddr) -> Connection {
    Connection {
        client: client.ip(),
        server,
        is_answered: true,
        is_translated: called != server,
        client_socket: Some((client, called)),
        key: Vec::new(),
    }
}

/// The names of the steps for one connection.
fn tracked(connection: &Connection, due: &Refused) -> String {
    let steps = for_tracked(std::slice::from_ref(connection), due);
    let all = [
        ("server", steps.servers.len()),
        ("close", steps.close.len()),
        ("forget", steps.forget.len()),
        ("forget-if-bridged", steps.forget_if_bridged.len()),
        ("client", steps.clients.len()),
    ];
    let names = all.map(|(name, count)| vec![name; count]).concat();
    assert!(names.is_empty() || has_step(connection, due));
    names.join(" ")
}

#[test]
fn steps_for_a_tracked_connection_follow_from_the_scope() {
    let unanswered = |called| Connection {
        is_answered: false,
        ..tcp(CLIENT, called, DEAD)
    };
    let udp = Connection {
        client_socket: None,
        ..tcp(CLIENT, SERVICE, end(2, 0))
    };
    let of_service = "close forget-if-bridged client";
    let lists = [
        refused(Some(New), None),
        refused(None, Some(DEAD)),
        refused(Some(All), None),
        refused(Some(BothWays), None),
    ];
    for (connection, expected) in [
        (tcp(CLIENT, DEAD, DEAD), ["", "client", "client", "client"]),
        (
            tcp(CLIENT, SERVICE, DEAD),
            ["", of_service, of_service, of_service],
        ),
        (tcp(CLIENT, OTHER_PORT, OTHER_PORT), ["", "", "client", "client"]),
        (tcp(CLIENT, SERVICE, OTHER_PORT), ["", "", of_service, of_service]),
        (tcp(CLIENT, SERVICE, LIVING), [""; 4]),
        (tcp(end(2, 40_000), SERVICE, LIVING), ["", "", "", "server"]),
        (unanswered(SERVICE), ["forget"; 4]),
        (unanswered(DEAD), [""; 4]),
        (udp, ["", "", "forget-if-bridged", "forget-if-bridged"]),
    ] {
        assert_eq!(
            lists.each_ref().map(|due| tracked(&connection, due)),
            expected,
            "{connection:?}"
        );
    }
}

#[test]
fn connection_of_a_service_is_forgotten_if_a_direct_one_has_its_port() {
    let connections @ [through_service, _] = &[tcp(CLIENT, SERVICE, DEAD), tcp(CLIENT, DEAD, DEAD)];
    let steps = for_tracked(connections, &refused(Some(All), None));
    assert_eq!(steps.forget, [through_service]);
    assert_eq!(
        steps.clients,
        [SERVICE, DEAD].map(|peer| Challenge::to_socket(CLIENT, peer))
    );
}

fn socket(peer: SocketAddr, silent_ms: u64) -> Socket {
    Socket::new(CLIENT, peer, Some(Duration::from_millis(silent_ms)))
}

/// The choice for a list that has just arrived.
fn after(list: &Refused, is_api_server: bool, can_reset: bool) -> PodChoice {
    let (mut listed, mut choice) = (Listed::default(), PodChoice::default());
    listed.update(list, |_| is_api_server, LISTED_AT);
    choice.dead.insert(DEAD.ip());
    choice.update(&listed, &list.all_addresses(), can_reset);
    choice
}

#[test]
fn socket_in_a_pod_is_closed_only_if_its_own_peer_is_dead() {
    let choice = after(&refused(Some(All), None), false, true);
    for (socket, expected) in [
        (socket(DEAD, 150), Close),
        (Socket::new(CLIENT, DEAD, None), Close),
        (socket(DEAD, 10), Spare),
        (socket(SERVICE, 150), Step::Challenge),
        (socket(SERVICE, 10), Keep),
        (Socket::new(CLIENT, SERVICE, None), Keep),
        (Socket::new(end(1, 80), LIVING, Some(AFTER_RETURN)), Keep),
        (socket(([127, 0, 0, 1], 443).into(), 150), Keep),
    ] {
        assert_eq!(choice.step(&socket, PORTS, NOW), expected, "{socket:?}");
    }
}

/// The pod has last sent a packet one window before the list.
#[test]
fn port_ends_at_the_verdict_only_if_its_pod_is_not_rejected() {
    for (scope, is_api_server, expected) in [
        (None, false, [Close, Step::Challenge, Keep]),
        (Some(Redraw), false, [Close, Step::Challenge, Keep]),
        (Some(New), false, [Spare, Keep, Keep]),
        (None, true, [Spare, Keep, Keep]),
    ] {
        let choice = after(&refused(scope, Some(DEAD)), is_api_server, true);
        let steps = [DEAD, SERVICE, OTHER_PORT].map(|peer| choice.step(&socket(peer, 150), PORTS, NOW));
        assert_eq!(steps, expected, "{scope:?}, API server: {is_api_server}");
    }
}

#[test]
fn one_socket_that_has_heard_the_pod_saves_all_others() {
    let mut choice = after(&refused(Some(All), None), false, true);
    let first_pod = vec![socket(DEAD, 5_000), socket(OTHER_PORT, 10)];
    for sockets in [first_pod, vec![socket(DEAD, 5_000)]] {
        assert_eq!(choice.choose(sockets, PORTS, NOW), (Vec::new(), Vec::new()));
    }
}

#[test]
fn sockets_are_challenged_only_if_a_program_would_reset_them() {
    for (can_reset, peers) in [(true, [DEAD, SERVICE].as_slice()), (false, &[])] {
        let mut choice = after(&refused(Some(All), None), false, can_reset);
        let chosen = choice.choose(vec![socket(SERVICE, 150), socket(DEAD, 150)], PORTS, NOW);
        let challenges = peers.iter().map(|peer| Challenge::to_socket(CLIENT, *peer));
        assert_eq!(chosen, (challenges.collect(), vec![socket(DEAD, 150)]));
    }
}

#[test]
fn running_sweep_spares_a_pod_that_is_heard_or_no_longer_listed() {
    for (scope, is_heard) in [(None, false), (Some(New), false), (Some(All), true)] {
        let mut choice = after(&refused(Some(All), None), false, true);
        let mut listed = choice.listed.clone();
        listed.update(&refused(scope, None), |_| false, NOW);
        choice.update(
            &listed,
            &BTreeSet::from_iter((!is_heard).then_some(DEAD.ip())),
            true,
        );
        assert!(choice.dead.is_empty(), "{scope:?}, heard: {is_heard}");
    }
}

#[test]
fn return_challenges_silent_sockets_and_closes_none() {
    let mut choice = PodChoice {
        goal: Goal::Return,
        ..PodChoice::default()
    };
    let loopback = ([127, 0, 0, 1], 443).into();
    let sockets = vec![
        socket(LIVING, 1_000),
        socket(SERVICE, 999),
        socket(loopback, 5_000),
    ];
    let expected = (vec![Challenge::to_socket(CLIENT, LIVING)], Vec::new());
    assert_eq!(choice.choose(sockets, PORTS, NOW), expected);
}
