//! Tests of hosts whose traffic goes through IPsec in tunnel mode. The kernel program sees the decrypted probe. Its
//! echo would leave without encryption, and the observer's host would drop it.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector_common::packet::health;
use detector_lab::netns::Namespace;
use detector_lab::skip::skipped;

use crate::net::{WatchedHost, in_a_net, subject, v4};

/// Key of the authentication.
const KEY: &str = "0x000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// Sends all traffic between the two hosts through IPsec, in the namespace of the one whose address ends in `own`. The
/// cipher changes nothing, as others need more kernel modules.
fn encrypt(namespace: &Namespace, own: u8, other: u8) -> Result<()> {
    for (from, to) in [(2, 3), (3, 2)] {
        let (source, destination) = (v4(from).to_string(), v4(to).to_string());
        let spi = from.to_string();
        namespace.exec(&[
            "ip",
            "xfrm",
            "state",
            "add",
            "src",
            &source,
            "dst",
            &destination,
            "proto",
            "esp",
            "spi",
            &spi,
            "reqid",
            "1",
            "mode",
            "tunnel",
            "enc",
            "ecb(cipher_null)",
            "",
            "auth",
            "hmac(sha256)",
            KEY,
        ])?;
    }
    for (from, to, direction) in [(own, other, "out"), (other, own, "in")] {
        let (source, destination) = (v4(from).to_string(), v4(to).to_string());
        namespace.exec(&[
            "ip",
            "xfrm",
            "policy",
            "add",
            "src",
            &source,
            "dst",
            &destination,
            "dir",
            direction,
            "tmpl",
            "src",
            &source,
            "dst",
            &destination,
            "proto",
            "esp",
            "reqid",
            "1",
            "mode",
            "tunnel",
        ])?;
    }
    Ok(())
}

#[test]
fn encrypted_probes_are_left_to_the_socket() -> Result<()> {
    in_a_net(|net| {
        for (namespace, own, other) in [(&net.subject, 2, 3), (&net.observer, 3, 2)] {
            if let Err(error) = encrypt(namespace, own, other) {
                return skipped("ipsec", &format!("{error:#}"));
            }
        }
        let mut host = WatchedHost::start(net, &subject("tc"))?;
        let mut prober = net.prober(v4(3), v4(2))?;
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let echo = prober.get_echo().context("no echo through the tunnel")?;
            ensure!(echo.health() & health::USER_ECHO != 0, "{echo:?}");
            if host.last().starts_with("user: ") {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "the status does not name the socket: {}",
                host.last()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    })
}
