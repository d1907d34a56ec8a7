//! The encoding of the messages about gates.

use detector_common::gate::GuardId;

use super::reader::Reader;
use super::{DecodeError, GATE_NOTICE, GATE_STATUS, put, put_age};
use crate::gate::{Ballot, GateNotice, GateState, GateStatus, LapseStatus, Obstacle};
use crate::identity::BootId;
use crate::mode::Mode;

/// The byte of a gate without an obstacle.
const NO_OBSTACLE: u8 = 0;

pub(super) fn encode_ballot(kind: u8, ballot: &Ballot, out: &mut Vec<u8>) {
    out.push(kind);
    put(out, ballot.guard.member);
    put(out, ballot.guard.run);
    put(out, ballot.host.0);
    put(out, ballot.boot.0);
    out.extend(ballot.epoch.to_be_bytes());
    put_age(out, Some(ballot.pause));
}

pub(super) fn decode_ballot(reader: &mut Reader<'_>) -> Result<Ballot, DecodeError> {
    Ok(Ballot {
        guard: GuardId {
            member: reader.not_zero()?,
            run: reader.not_zero()?,
        },
        host: reader.member()?,
        boot: BootId(reader.u64()?),
        epoch: reader.u32()?,
        pause: reader.age()?,
    })
}

pub(super) fn encode_notice(notice: &GateNotice, out: &mut Vec<u8>) {
    let has_waiting_pod = notice.has_waiting_pod.map_or(2, u8::from);
    out.extend([
        GATE_NOTICE,
        (notice.mode == Mode::Enforce).into(),
        has_waiting_pod,
    ]);
    put(out, notice.digest);
}

pub(super) fn decode_notice(reader: &mut Reader<'_>) -> Result<GateNotice, DecodeError> {
    Ok(GateNotice {
        mode: pick(&[Mode::Observe, Mode::Enforce], reader)?,
        has_waiting_pod: pick(&[Some(false), Some(true), None], reader)?,
        digest: reader.u64()?,
    })
}

pub(super) fn encode_status(status: &GateStatus, out: &mut Vec<u8>) {
    let obstacle = status.obstacle.map_or(NO_OBSTACLE, |obstacle| obstacle as u8);
    out.extend([GATE_STATUS, status.state as u8, obstacle]);
    for lapses in [status.observed, status.enforced] {
        for number in [lapses.times, lapses.total_ms, lapses.longest_ms, lapses.packets] {
            put(out, number);
        }
    }
}

pub(super) fn decode_status(reader: &mut Reader<'_>) -> Result<GateStatus, DecodeError> {
    let obstacle = |byte| {
        let known = Obstacle::KNOWN.into_iter().find(|known| *known as u8 == byte);
        (byte != NO_OBSTACLE).then_some(known.unwrap_or(Obstacle::Unknown))
    };
    Ok(GateStatus {
        state: pick(&GateState::ALL, reader)?,
        obstacle: obstacle(reader.u8()?),
        observed: decode_lapses(reader)?,
        enforced: decode_lapses(reader)?,
    })
}

fn decode_lapses(reader: &mut Reader<'_>) -> Result<LapseStatus, DecodeError> {
    Ok(LapseStatus {
        times: reader.u64()?,
        total_ms: reader.u64()?,
        longest_ms: reader.u64()?,
        packets: reader.u64()?,
    })
}

/// The value whose index is the next byte.
fn pick<T: Copy>(values: &[T], reader: &mut Reader<'_>) -> Result<T, DecodeError> {
    values
        .get(usize::from(reader.u8()?))
        .copied()
        .ok_or(DecodeError::Value)
}
