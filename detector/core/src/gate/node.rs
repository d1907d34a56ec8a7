//! The gate on a Node: the label by which it opts in, and the annotation with its agent's record.

use std::fmt;
use std::time::Duration;

use detector_common::gate::{GuardId, MAX_GUARDS};
use serde::{Deserialize, Serialize};

use crate::gate::Terms;
use crate::identity::{BootId, MemberId, hash64};
use crate::mode::Mode;

/// Longest pause that a label can declare. Kubernetes itself evicts the pods of a silent host after this time.
const MAX_PAUSE: Duration = Duration::from_mins(5);

/// The label [`crate::names::GATE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Label {
    /// There is none, or it is `off`.
    #[default]
    Off,
    /// `on`: the host is a physical machine.
    On,
    /// A time such as `30s` or `500ms`: the longest for which a hypervisor stops the host's clock.
    Pause(Duration),
    /// Any other value.
    Invalid,
}

impl Label {
    /// Reads the label's value.
    #[must_use]
    pub fn parse(value: Option<&str>) -> Self {
        let pause = |text: &str| match text.strip_suffix("ms") {
            Some(number) => number.parse().ok().map(Duration::from_millis),
            None => text.strip_suffix('s')?.parse().ok().map(Duration::from_secs),
        };
        match value {
            None | Some("off") => Self::Off,
            Some("on") => Self::On,
            Some(text) => pause(text)
                .filter(|pause| *pause <= MAX_PAUSE)
                .map_or(Self::Invalid, Self::Pause),
        }
    }
}

/// The annotation [`crate::names::GATE`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Record {
    /// The boot that wrote it.
    pub boot: BootId,
    /// The host's uptime at the write, in tenths of a second. No two writes of one boot have the same.
    pub epoch: u32,
    /// The terms of this epoch.
    pub terms: Terms,
}

/// The JSON form of a record. An unknown field may change its meaning, so such a record proves nothing.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RecordText {
    boot: BootId,
    epoch: u32,
    mode: Mode,
    pause_ms: u64,
    /// Each is `MEMBER/RUN`.
    guards: Vec<String>,
}

impl Record {
    /// Whether it says that the gate of this boot is on.
    #[must_use]
    pub fn is_on_in(&self, boot: BootId) -> bool {
        self.boot == boot && self.terms.is_on()
    }

    /// Reads the annotation. None: no agent of this version has written it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text: RecordText = serde_json::from_str(text).ok()?;
        let id = |text| u64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
        let guards = text.guards.iter().map(|guard| {
            let (member, run) = guard.split_once('/')?;
            Some(GuardId {
                member: id(member)?,
                run: id(run)?,
            })
        });
        let terms = Terms {
            guards: guards.collect::<Option<_>>()?,
            pause: Duration::from_millis(text.pause_ms),
            mode: text.mode,
        };
        (terms.guards.len() <= MAX_GUARDS && terms.pause <= MAX_PAUSE).then_some(Self {
            boot: text.boot,
            epoch: text.epoch,
            terms,
        })
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let guards = self.terms.guards.iter();
        let text = RecordText {
            boot: self.boot,
            epoch: self.epoch,
            mode: self.terms.mode,
            pause_ms: u64::try_from(self.terms.pause.as_millis()).unwrap_or(u64::MAX),
            guards: guards
                .map(|guard| format!("{:016x}/{:016x}", guard.member, guard.run))
                .collect(),
        };
        f.write_str(&serde_json::to_string(&text).map_err(|_| fmt::Error)?)
    }
}

/// One read of a Node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeState {
    /// The id that follows from its UID.
    pub member: MemberId,
    /// Version of this state.
    pub resource_version: String,
    /// Its label.
    pub label: Label,
    /// The host's record. It may be of an earlier boot.
    pub record: Option<Record>,
    /// The boot that is fenced, by any proof.
    pub fenced: Option<BootId>,
}

impl NodeState {
    /// The record, if it says that the gate of this boot is on.
    #[must_use]
    pub fn armed(&self, boot: BootId) -> Option<&Record> {
        self.record.as_ref().filter(|record| record.is_on_in(boot))
    }

    /// A hash of everything but the version. Agents do not watch their Nodes, so stewards send them this.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let label = match self.label {
            Label::Off => -1,
            Label::On => -2,
            Label::Invalid => -3,
            Label::Pause(pause) => pause.as_millis().cast_signed(),
        };
        let record = self.record.as_ref().map(Record::to_string).unwrap_or_default();
        let fenced = self.fenced.unwrap_or(BootId(0));
        hash64("gate", &format!("{} {label} {fenced} {record}", self.member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"{"boot":"000000000000b007","epoch":101,"mode":"enforce","pauseMs":30000,"guards":["0000000000000001/000000000000000a","0000000000000002/000000000000000b"]}"#;

    #[test]
    fn record_keeps_its_text() {
        let record = Record {
            boot: BootId(0xb007),
            epoch: 101,
            terms: Terms {
                guards: vec![GuardId { member: 1, run: 10 }, GuardId { member: 2, run: 11 }],
                pause: Duration::from_secs(30),
                mode: Mode::Enforce,
            },
        };
        assert_eq!(record.to_string(), TEXT);
        assert_eq!(Record::parse(TEXT), Some(record));
    }

    #[test]
    fn damaged_record_is_none() {
        for (good, bad) in [
            ("[\"", "[\"3/1\",\"4/1\",\""),
            ("/000000000000000a", "/0"),
            ("/000000000000000a", ""),
            ("30000", "300001"),
            ("\"epoch\"", "\"quorum\":1,\"epoch\""),
        ] {
            assert_eq!(Record::parse(&TEXT.replacen(good, bad, 1)), None, "{bad}");
        }
    }

    #[test]
    fn label_is_a_word_or_a_pause() {
        let pause = |ms| Label::Pause(Duration::from_millis(ms));
        let values = ["off", "on", "0s", "500ms", "300s"];
        let labels = [Label::Off, Label::On, pause(0), pause(500), pause(300_000)];
        assert_eq!(values.map(|value| Label::parse(Some(value))), labels);
        for value in ["", "true", "30", "1.5s", "301s", "1m"] {
            assert_eq!(Label::parse(Some(value)), Label::Invalid, "{value}");
        }
    }
}
