//! What any release has stored opens whole in every later one.
//!
//! `stored/RELEASE/FORMAT` has a sample of each format that a release added or changed, with one text on each line. A second sample
//! of one format is `FORMAT.more`. The formats of 0.1.0 came in three commits, which its directories name. Never change a sample.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Error, Result, bail, ensure};
use detector_controller::api::ApiEvent;
use detector_controller::incident::IncidentRecord;
use detector_controller::node_incident::NodeIncident;
use detector_controller::rehearsal::report::Report;
use detector_controller::{Config, Remediator, Settings};
use detector_core::agent::alive::Announcement;
use detector_core::gate::Record;
use detector_core::identity::MemberId;
use detector_core::keys::record::KeyRecord;
use detector_core::mesh_status::MeshStatus;
use detector_core::names;
use detector_core::profile::Profile;
use detector_core::roster::Roster;
use detector_core::roster::shard::{self, Shards};
use detector_core::steward::silences::SilenceHistory;
use detector_core::time::{Instant, Wall};
use detector_k8s::objects::fence::{Fence, FenceRequest};
use detector_k8s::objects::ledger::{Ledger, LedgerObject};
use detector_k8s::objects::{OwnTaint, Taint};
use detector_k8s::view::{NodeView, PodView};
use serde_json::{Value, json};

const RELEASES: [&str; 7] = [
    "0.1.0-0d864b3",
    "0.1.0-89207b5",
    "0.1.0-cff910b",
    "0.2.0",
    "0.3.0",
    "0.4.0",
    "0.5.0",
];

/// Decodes one text as the product does, and encodes the result again.
fn reopen(format: &str, text: &str) -> Result<String> {
    Ok(match format {
        // The state directory has these files.
        "key" => KeyRecord::decode(text)?.encode(),
        "incident-log" => String::from_utf8(IncidentRecord::decode(text.as_bytes())?.encode()?)?,
        "roster-copy" => {
            let (roster, revision) = shard::decode_stored(text)?;
            shard::encode_stored(&roster, revision)
        }
        // ConfigMaps have these texts.
        "roster-stewards" => shard::encode_stewards(&Roster::new([], shard::decode_stewards(text)?)),
        "ledger" => reopen_ledger(text)?,
        "status" => MeshStatus::decode(text).map_err(Error::msg)?.encode()?,
        "silences" => SilenceHistory::decode(text).map_err(Error::msg)?.encode()?,
        "rehearsal" => serde_json::to_string(&Report::decode(text).map_err(Error::msg)?)?,
        // Nodes, pods and our own objects have the rest.
        "node-incident" => serde_json::to_string(&serde_json::from_str::<NodeIncident>(text)?)?,
        "public-key" => {
            let node: NodeView = serde_json::from_value(annotated(names::PUBLIC_KEY, text))?;
            node.member().key.context("no key")?.to_string()
        }
        "handed-over" => {
            let pod: PodView = serde_json::from_value(annotated(names::HANDED_OVER, text))?;
            serde_json::to_string(&pod.pod().handover.context("no handover")?)?
        }
        "alive" => reopen_alive(text)?,
        "taint" => reopen_taint(text)?,
        "gate" => Record::parse(text).context("no record")?.to_string(),
        "fenced" => Fence::parse(text).context("no fence")?.to_string(),
        "fence-wanted" => FenceRequest::parse(text).describe().1,
        _ => bail!("this test knows no format {format:?}"),
    })
}

fn annotated(name: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {name: value}}})
}

/// A ledger also writes back the fields and steps that it does not understand, so these count as lost.
fn reopen_ledger(text: &str) -> Result<String> {
    let mut ledger = Ledger::parse(Some(text))?;
    ledger.unknown.clear();
    ledger.entries.iter_mut().for_each(|entry| entry.unknown.clear());
    Ok(ledger.text())
}

/// The second word only makes each value differ from the last one, so no decoder reads it. A later version may add words.
fn reopen_alive(text: &str) -> Result<String> {
    let nonce = text.split(' ').nth(1).context("no nonce")?.parse()?;
    let again = Announcement::parse(text)
        .context("no announcement")?
        .annotation(nonce);
    Ok(Vec::from_iter(again.split(' ').take(text.split(' ').count())).join(" "))
}

/// Stewards write today's key, so the old key only has to name the same kind of taint.
fn reopen_taint(text: &str) -> Result<String> {
    let old: Taint = serde_json::from_str(text)?;
    let mut kinds = [OwnTaint::Evacuation, OwnTaint::Degraded, OwnTaint::Dead].into_iter();
    let kind = kinds.find(|kind| kind.is(&old)).context("no taint of ours")?;
    let new = kind
        .add_to(&[], old.incident().context("no incident")?)
        .pop()
        .context("no taint")?;
    ensure!(
        new.key.ends_with("dead") == old.key.ends_with("dead"),
        "it has become {}",
        new.key
    );
    Ok(serde_json::to_string(&Taint { key: old.key, ..new })?)
}

/// The lines are the shards of one roster, which opens only with all of them.
fn reopen_shards(texts: &[&str]) -> Result<Vec<String>> {
    let mut shards = Shards::default();
    texts.iter().try_for_each(|text| shards.handle_members(text))?;
    let members = shards
        .whole_members()
        .context("the shards do not belong together")?;
    Ok(shard::encode_members(
        &Roster::new(members, Vec::new()),
        texts.len(),
    ))
}

/// The suspects that a steward finds in a history of workloads, five seconds after the epoch.
///
/// The controller keeps this decoder and its encoder private. Its test `first_version_of_the_text_is_read_and_written` therefore
/// checks each field of the same text.
fn suspects(history: &str) -> Vec<String> {
    let config = Config {
        own: MemberId(1),
        own_node: "n9".to_owned(),
        profile: Profile::LAN,
        settings: Settings::default(),
        seed: 1,
    };
    let now = Instant(0);
    let mut steward = Remediator::new(config, Wall { at: now, ms: 5_000 });
    let ledger = LedgerObject {
        resource_version: "1".to_owned(),
        text: None,
        history: Some(history.to_owned()),
    };
    steward.handle_api(ApiEvent::Ledger(ledger), now);
    steward.suspects(now).iter().map(ToString::to_string).collect()
}

/// Fails unless `new` has all of `old`. An object may have gained fields.
fn ensure_whole(place: &str, old: &Value, new: Option<&Value>) -> Result<()> {
    let new = new.with_context(|| format!("{place} is lost"))?;
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old
            .iter()
            .try_for_each(|(key, old)| ensure_whole(&format!("{place}/{key}"), old, new.get(key))),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .enumerate()
            .try_for_each(|(index, old)| ensure_whole(&format!("{place}/{index}"), old, new.get(index))),
        _ if old == new => Ok(()),
        _ => bail!("{place} was {old}, and has become {new}"),
    }
}

fn open(file: &Path) -> Result<()> {
    let format = file.file_stem().unwrap_or_default().to_string_lossy();
    let content = fs::read_to_string(file)?;
    let old = Vec::from_iter(content.lines());
    ensure!(!old.is_empty(), "it is empty");
    let new = match &*format {
        "workloads" => {
            let found = Vec::from_iter(old.iter().copied().flat_map(suspects));
            ensure!(
                found == ["Deployment shop/web was on n1, n2"],
                "its suspects are {found:?}"
            );
            return Ok(());
        }
        "roster-members" => reopen_shards(&old)?,
        format => {
            let reopen = |(number, text): (usize, &&str)| {
                reopen(format, text).with_context(|| format!("line {number}"))
            };
            (1..).zip(&old).map(reopen).collect::<Result<_>>()?
        }
    };
    ensure!(new.len() == old.len(), "{} of its lines are left", new.len());
    let value = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_else(|_| json!(text));
    let mut lines = (1..).zip(old.iter().zip(&new));
    lines.try_for_each(|(number, (old, new))| {
        ensure_whole(&format!("line {number}"), &value(old), Some(&value(new)))
    })
}

fn entries(directory: &Path) -> Result<BTreeSet<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

#[test]
fn each_sample_of_each_release_opens_whole() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/contract/stored");
    let releases = entries(&root)?;
    assert_eq!(
        releases,
        BTreeSet::from(RELEASES.map(|release| root.join(release)))
    );
    let mut faults = Vec::new();
    for release in releases {
        for file in entries(&release)? {
            faults.extend(
                open(&file)
                    .err()
                    .map(|error| format!("{}: {error:#}", file.display())),
            );
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}
