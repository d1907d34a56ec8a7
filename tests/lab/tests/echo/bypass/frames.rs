//! The answers of the program, byte by byte. A veth checks no checksum, so the other tests would miss a wrong one.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use aya::programs::{TestRun as _, TestRunOptions};
use detector::clock;
use detector::datapath::RejectPrograms;
use detector_core::message::refusal_list::RefusalScope;
use detector_lab::skip::skipped;
use etherparse::PacketBuilder;

use super::hosts::{CLIENT, DEAD, GO_ON, LIVING};
use crate::net::no_tcx;

const REDIRECT: i32 = 7;
const TCP: u8 = 6;
const UDP: u8 = 17;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

fn octets(address: &str) -> Result<Vec<u8>> {
    Ok(match address.parse()? {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    })
}

fn frame(from: &str, to: &str, protocol: u8, payload: &[u8]) -> Result<Vec<u8>> {
    let link = PacketBuilder::ethernet2([2, 0, 0, 0, 0, 2], [2, 0, 0, 0, 0, 1]);
    let ip = match (from.parse()?, to.parse()?) {
        (IpAddr::V4(from), IpAddr::V4(to)) => link.ipv4(from.octets(), to.octets(), 64),
        (IpAddr::V6(from), IpAddr::V6(to)) => link.ipv6(from.octets(), to.octets(), 64),
        _ => bail!("{from} and {to} have different families"),
    };
    let mut frame = Vec::new();
    ip.write(&mut frame, protocol.into(), payload)?;
    Ok(frame)
}

/// A segment from port 1 to port 2 with three bytes of data. Its sequence number is about to wrap.
fn segment(flags: u8) -> Vec<u8> {
    vec![
        0, 1, 0, 2, 255, 255, 255, 254, 9, 8, 7, 6, 0x50, flags, 1, 0, 0, 0, 0, 0, 1, 2, 3,
    ]
}

fn is_summed(parts: &[&[u8]]) -> bool {
    crate::wire::sum(parts) == 0xffff
}

fn run(programs: &mut RejectPrograms, frame: &[u8]) -> Result<(i32, Vec<u8>)> {
    let mut after = vec![0; 256];
    let ran = programs.program("reject")?.test_run(TestRunOptions {
        data_in: Some(frame),
        data_out: Some(&mut after),
        ..TestRunOptions::new()
    })?;
    after.truncate(ran.data_size_out as usize);
    Ok((ran.return_value.cast_signed(), after))
}

#[test]
fn answers_are_valid_and_other_packets_stay_unchanged() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    let mut programs = RejectPrograms::load()?;
    for (family, header, icmp, no_port) in [(0, 20, 1, [3, 3]), (1, 40, 58, [1, 4])] {
        let (client, dead) = (CLIENT[family], DEAD[family]);
        let reject = |programs: &mut RejectPrograms, scope, seconds| {
            let until = clock::now() + Duration::from_secs(seconds);
            anyhow::Ok(programs.replace(&[(dead.parse()?, scope)].into(), until)?)
        };
        // Returns the payload of the answer.
        let answer = |programs: &mut RejectPrograms, sent: &[u8], protocol: u8| {
            let (action, after) = run(programs, sent)?;
            assert_eq!(action, REDIRECT);
            assert_eq!(after[..12], [&sent[6..12], &sent[..6]].concat());
            let (ip, payload) = after[14..].split_at(header);
            let addresses = [octets(dead)?, octets(client)?].concat();
            assert!(ip.ends_with(&addresses));
            assert!(family == 1 || is_summed(&[ip]), "{ip:?}");
            let pseudo = [&addresses[..], &[0, protocol, 0, u8::try_from(payload.len())?]].concat();
            assert!(
                is_summed(&[if protocol == 1 { &[] } else { &pseudo }, payload]),
                "{payload:?}"
            );
            anyhow::Ok(payload.to_vec())
        };
        let [syn, ack, rst] = [SYN, ACK, RST].map(|flags| frame(client, dead, TCP, &segment(flags)));
        let (syn, ack) = (syn?, ack?);
        let datagram = frame(client, dead, UDP, &[0, 1, 0, 2, 0, 9, 0, 0, 1])?;

        reject(&mut programs, RefusalScope::New, 30)?;
        let reset = answer(&mut programs, &syn, TCP)?;
        assert_eq!(reset[..14], [0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0x50, RST | ACK]);
        let error = answer(&mut programs, &datagram, icmp)?;
        assert_eq!(
            (&error[..2], &error[8..]),
            (&no_port[..], &datagram[14..14 + header + 8])
        );
        assert_eq!(run(&mut programs, &ack)?, (GO_ON, ack.clone()));
        reject(&mut programs, RefusalScope::All, 30)?;
        let reset = answer(&mut programs, &ack, TCP)?;
        assert_eq!(reset[..14], [0, 2, 0, 1, 9, 8, 7, 6, 0, 0, 0, 0, 0x50, RST]);

        let mut others = vec![
            rst?,
            frame(client, LIVING[family], TCP, &segment(SYN))?,
            frame(dead, client, TCP, &segment(SYN))?,
            frame(client, dead, icmp, &[0; 8])?,
        ];
        others.extend((14 + header..14 + header + 20).map(|cut| syn[..cut].to_vec()));
        others.extend((14 + header..14 + header + 8).map(|cut| datagram[..cut].to_vec()));
        for other in others {
            assert_eq!(run(&mut programs, &other)?, (GO_ON, other));
        }
        // No agent has to remove an address that has expired.
        reject(&mut programs, RefusalScope::All, 0)?;
        assert_eq!(run(&mut programs, &syn)?, (GO_ON, syn));
    }
    Ok(())
}
