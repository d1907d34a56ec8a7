//! Finds broken promises in what was seen of a round. This module does no IO, and trusts no record of the detector.

use std::collections::BTreeSet;

use detector_k8s::objects::fence::Proof;

use super::faults::Caused;
use super::schedule::{Kind, Program};
use super::witness::{Event, Seen};

/// The prices of the manual that a host without a fault may pay.
pub(super) const PRICES: [&str; 2] = [
    "its gate drops packets if two other hosts or their agents fail, which may be all its guards, while its own agent, \
     the API server, etcd, a webhook or the CPUs fail too",
    "a ReplicaSet deletes any of its pods as surplus after a failed host has got its own back",
];

/// What a database's volume and rows show.
#[derive(Debug, Clone, Copy)]
pub(super) struct Data {
    pub(super) database: &'static str,
    pub(super) second_writes: usize,
    pub(super) lost_rows: usize,
}

/// No second write, and no lost row.
pub(super) fn data(data: &Data) -> Option<String> {
    let Data {
        database,
        second_writes,
        lost_rows,
    } = *data;
    (second_writes + lost_rows > 0)
        .then(|| format!("{database} has {second_writes} second writes and {lost_rows} lost rows"))
}

/// No pod answers after its boot was fenced on the proof Gate.
pub(super) fn late_answers(seen: &[Seen]) -> Vec<String> {
    let late = |answer: &Seen| {
        let Event::Answered { database, boot } = answer.event else {
            return None;
        };
        let fence = Event::Fenced {
            boot,
            proof: Proof::Gate,
        };
        let commit = seen
            .iter()
            .find(|seen| seen.event == fence && seen.first < answer.last)?;
        Some(format!(
            "the old pod of {database} on {} answered {} ms after the commit on the proof Gate",
            answer.host,
            answer.last - commit.first
        ))
    };
    seen.iter().filter_map(late).collect()
}

/// A host that kept its power and its network loses no pod and no packet, beyond the [`PRICES`]. The end of its agent,
/// its steward or its kubelet is no excuse.
pub(super) fn bystanders(faults: &[Caused], seen: &[Seen]) -> Vec<String> {
    let is_harm = |seen: &&Seen| match seen.event {
        Event::Answered { .. } => false,
        Event::LostPacket => !may_be_shut(faults, seen),
        Event::Fenced { .. } | Event::Marked(_) | Event::Replaced(_) | Event::Off => true,
    };
    let has_failed = |host| {
        faults
            .iter()
            .any(|fault| fault.kind.hits_host() && fault.hosts.contains(host))
    };
    let harms = seen.iter().filter(|seen| !has_failed(&seen.host)).filter(is_harm);
    harms
        .map(|seen| {
            format!(
                "{} had no fault, but {:?} from {} to {} ms",
                seen.host, seen.event, seen.first, seen.last
            )
        })
        .collect()
}

/// The first of the [`PRICES`].
fn may_be_shut(faults: &[Caused], loss: &Seen) -> bool {
    let earlier = || faults.iter().filter(|fault| fault.from <= loss.first);
    let ends_guards =
        |fault: &&Caused| fault.kind.hits_host() || fault.kind.program() == Some(Program::Agent);
    let guards: BTreeSet<_> = earlier()
        .filter(ends_guards)
        .flat_map(|fault| &fault.hosts)
        .collect();
    let hinders_write = |fault: &Caused| match fault.kind.program() {
        Some(Program::Agent) => fault.hosts.contains(&loss.host),
        Some(Program::ApiServer | Program::Etcd | Program::Webhook) => true,
        Some(Program::Steward | Program::Kubelet) | None => fault.kind == Kind::BusyCpus,
    };
    guards.iter().filter(|host| ***host != loss.host).count() >= 2 && earlier().any(hinders_write)
}

#[cfg(test)]
mod tests {
    use detector_core::identity::BootId;

    use super::*;

    fn seen(event: Event, first: u64, last: u64) -> Seen {
        Seen {
            host: "a".to_owned(),
            event,
            first,
            last,
        }
    }

    fn fault(kind: Kind, hosts: &str, from: u64) -> Caused {
        Caused {
            kind,
            hosts: hosts.chars().map(String::from).collect(),
            from,
            until: from + 1_000,
        }
    }

    #[test]
    fn second_write_or_lost_row_is_a_violation() {
        let of = |second_writes, lost_rows| {
            data(&Data {
                database: "db",
                second_writes,
                lost_rows,
            })
            .is_some()
        };
        assert_eq!([of(0, 0), of(1, 0), of(0, 1)], [false, true, true]);
    }

    #[test]
    fn answer_is_late_only_in_the_fenced_boot_and_after_a_commit_on_the_gate() {
        let late = |proof, boot, last| {
            let fence = Event::Fenced {
                boot: BootId::of("1"),
                proof,
            };
            let answer = Event::Answered {
                database: "db",
                boot: BootId::of(boot),
            };
            late_answers(&[seen(answer, 0, last), seen(fence, 4_000, 9_000)]).len()
        };
        assert_eq!(late(Proof::Gate, "1", 4_001), 1);
        assert_eq!(late(Proof::Gate, "1", 3_999), 0);
        assert_eq!(late(Proof::Gate, "2", 4_001), 0);
        assert_eq!(late(Proof::Storage, "1", 4_001), 0);
    }

    #[test]
    fn only_a_host_that_lost_power_or_network_may_be_harmed() {
        let fence = Event::Fenced {
            boot: BootId::of("1"),
            proof: Proof::Gate,
        };
        for event in [
            fence,
            Event::Marked("pod".to_owned()),
            Event::Replaced("db"),
            Event::Off,
            Event::LostPacket,
        ] {
            let harms = |fault| bystanders(&[fault], &[seen(event.clone(), 3_000, 3_000)]).len();
            assert_eq!(harms(fault(Kind::Mute, "a", 0)), 0, "{event:?}");
            assert_eq!(harms(fault(Kind::Power, "b", 0)), 1, "{event:?}");
            assert_eq!(harms(fault(Kind::Kill(Program::Agent), "a", 0)), 1, "{event:?}");
        }
    }

    #[test]
    fn gate_may_drop_packets_only_without_guards_and_without_a_way_to_write() {
        let agents = |hosts| fault(Kind::Kill(Program::Agent), hosts, 0);
        let etcd = |from| fault(Kind::Freeze(Program::Etcd), "", from);
        let harms = |faults: &[Caused], event| bystanders(faults, &[seen(event, 3_000, 4_000)]).len();
        assert_eq!(harms(&[agents("abc")], Event::LostPacket), 0);
        assert_eq!(harms(&[agents("bc"), etcd(0)], Event::LostPacket), 0);
        assert_eq!(harms(&[agents("bcd")], Event::LostPacket), 1);
        assert_eq!(harms(&[agents("ab"), etcd(0)], Event::LostPacket), 1);
        assert_eq!(harms(&[agents("bc"), etcd(3_500)], Event::LostPacket), 1);
        assert_eq!(harms(&[agents("abc")], Event::Replaced("db")), 1);
    }
}
