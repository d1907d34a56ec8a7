//! The encoding of pings to pods, and of their results.

use std::net::{IpAddr, SocketAddr};

use super::reader::Reader;
use super::{DecodeError, POD_PING, POD_PING_RESULT, put};
use crate::message::{PodAnswer, PodPing, PodPingResult};

/// The byte before an address.
const NO_ADDRESS: u8 = 0;
const IPV4: u8 = 4;
const IPV6: u8 = 6;

pub(super) fn encode_ping(ping: &PodPing, out: &mut Vec<u8>) {
    out.push(POD_PING);
    put(out, ping.subject.0);
    encode_address(ping.pod, out);
    match ping.control {
        Some(control) => encode_address(control, out),
        None => out.push(NO_ADDRESS),
    }
}

pub(super) fn decode_ping(reader: &mut Reader<'_>) -> Result<PodPing, DecodeError> {
    Ok(PodPing {
        subject: reader.member()?,
        pod: decode_address(reader)?.ok_or(DecodeError::Value)?,
        control: decode_address(reader)?,
    })
}

pub(super) fn encode_result(result: &PodPingResult, out: &mut Vec<u8>) {
    out.push(POD_PING_RESULT);
    put(out, result.subject.0);
    encode_address(result.pod, out);
    out.push(result.answer as u8);
}

pub(super) fn decode_result(reader: &mut Reader<'_>) -> Result<PodPingResult, DecodeError> {
    let subject = reader.member()?;
    let pod = decode_address(reader)?.ok_or(DecodeError::Value)?;
    let byte = reader.u8()?;
    let mut answers = [PodAnswer::Nobody, PodAnswer::Pod, PodAnswer::OnlyControl].into_iter();
    let answer = answers
        .find(|answer| *answer as u8 == byte)
        .ok_or(DecodeError::Value)?;
    Ok(PodPingResult { subject, pod, answer })
}

fn encode_address(address: SocketAddr, out: &mut Vec<u8>) {
    match address.ip() {
        IpAddr::V4(ip) => {
            out.push(IPV4);
            out.extend(ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(IPV6);
            out.extend(ip.octets());
        }
    }
    out.extend(address.port().to_be_bytes());
}

fn decode_address(reader: &mut Reader<'_>) -> Result<Option<SocketAddr>, DecodeError> {
    let ip = match reader.u8()? {
        NO_ADDRESS => return Ok(None),
        IPV4 => IpAddr::from(reader.take::<4>()?),
        IPV6 => IpAddr::from(reader.take::<16>()?),
        _ => return Err(DecodeError::Value),
    };
    Ok(Some(SocketAddr::new(ip, u16::from_be_bytes(reader.take()?))))
}
