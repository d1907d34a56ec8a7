//! IO: reads the `NodeIncident` objects for a subcommand, from a cluster or from a saved file.
//!
//! Names in them may come from anybody. So characters that change what a terminal shows are replaced here, before any
//! subcommand sees them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, ArgMatches};
use serde_json::Value;

use super::api::{ClusterApi, NamedIncident};
use super::incident_parts;
use super::saved_objects::to_json;
use detector_controller::node_incident::PATH;
use detector_core::mesh_status::{KEY, MeshStatus};
use detector_core::names;
use detector_support::text::printable;
use detector_support::{bounded, saved_file};

/// The command that saves what `--from` reads.
const SAVE: &str = "kubectl get nodeincidents -o json";

/// Limit of that file, in bytes. A cluster keeps 200 incidents.
const MAX_FILE: u64 = 128 << 20;

/// All incidents of a cluster.
#[derive(Debug, Default)]
pub(crate) struct IncidentList {
    /// The incidents, the oldest first.
    pub(crate) incidents: Vec<NamedIncident>,
    /// Names of the objects that this program cannot read, and why.
    pub(crate) unreadable: Vec<(String, String)>,
    /// The state of the mesh, if the file has it.
    pub(crate) mesh: Option<MeshStatus>,
    /// Our ConfigMaps in the file. A pipe cannot be read a second time.
    pub(crate) config_maps: Vec<Value>,
    /// Says that the file may have been cut off.
    pub(crate) warning: Option<String>,
}

/// Defines the option `--from`.
pub(crate) fn from() -> Arg {
    Arg::new("from")
        .long("from")
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help(format!(
            "Read a file instead of the cluster. `{SAVE}` writes it, and so does `-o yaml`."
        ))
}

/// The objects in a saved file, and the warning about it. A list of another kind counts as one object.
fn saved_objects(text: &str) -> anyhow::Result<(Vec<Value>, Option<String>)> {
    // An object is copied while it becomes an incident.
    let check_memory =
        |text: &str| bounded::check_memory(bounded::memory_for_json(text).saturating_mul(2), MAX_FILE);
    check_memory(text)?;
    let documents = to_json(text).map_err(anyhow::Error::msg)?;
    let json = &documents.json;
    check_memory(json)?;
    ensure!(!json.trim().is_empty(), "the file is empty");
    let mut objects = Vec::new();
    for document in serde_json::Deserializer::from_str(json).into_iter::<Value>() {
        let mut document = document.context("no valid JSON")?;
        let items = document.get_mut("items").map(Value::take);
        match (items, text_at(&document, "/kind")) {
            (Some(Value::Array(items)), "" | "List" | "NodeIncidentList" | "ConfigMapList") => {
                objects.extend(items);
            }
            (_, "" | "List" | "NodeIncidentList") => bail!("it has no list `items` and is no NodeIncident"),
            _ => objects.push(document),
        }
    }
    Ok((objects, documents.warning()))
}

fn text_at<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The API server may leave out the kind in the items of a list.
fn kind_of(object: &Value) -> &str {
    match text_at(object, "/kind") {
        "" if object.get("data").is_some() => "ConfigMap",
        "" if object.get("spec").is_none() => "NodeIncident",
        kind => kind,
    }
}

impl IncidentList {
    /// Reads the file of `--from`, or else the cluster.
    ///
    /// # Errors
    /// The file cannot be read, or the API server does not answer.
    pub(crate) async fn read(api: anyhow::Result<ClusterApi>, matches: &ArgMatches) -> anyhow::Result<Self> {
        match matches.get_one::<PathBuf>("from") {
            Some(path) => Self::from_file(path),
            None => Self::from_cluster(&api?).await,
        }
    }

    /// Reads the objects of a cluster.
    ///
    /// # Errors
    /// The API server does not answer.
    pub(crate) async fn from_cluster(api: &ClusterApi) -> anyhow::Result<Self> {
        Ok(Self::new(api.list(PATH).await?))
    }

    fn from_file(path: &Path) -> anyhow::Result<Self> {
        let text = saved_file::read(path, MAX_FILE)
            .with_context(|| format!("{}: give a file that `{SAVE}` has written", path.display()))?;
        Self::from_text(&text).with_context(|| path.display().to_string())
    }

    fn from_text(text: &str) -> anyhow::Result<Self> {
        let (objects, warning) = saved_objects(text)
            .map_err(|error| anyhow!("{error:#}; `{SAVE}` writes a file that can be read"))?;
        let first_kind = objects.first().map(|object| kind_of(object).to_owned());
        let list = Self {
            warning,
            ..Self::new(objects)
        };
        if let Some(kind) = first_kind
            && list.incidents.is_empty()
            && list.unreadable.is_empty()
            && list.config_maps.is_empty()
        {
            bail!("it has objects of the kind {kind:?}, and no NodeIncident; `{SAVE}` saves those");
        }
        Ok(list)
    }

    /// Reads objects one by one, so that a strange one does not hide the others. Ignores objects of other kinds.
    fn new(items: Vec<Value>) -> Self {
        let (mut list, mut seen) = (Self::default(), BTreeSet::new());
        // Lists that were appended to one file repeat objects, and the last copy is the newest.
        for item in items.into_iter().rev().map(make_printable) {
            let name = text_at(&item, "/metadata/name").to_owned();
            if !name.is_empty() && !seen.insert((kind_of(&item).to_owned(), name.clone())) {
                continue;
            }
            if kind_of(&item) == "ConfigMap" && name.starts_with(names::NAMESPACE) {
                list.config_maps.push(item.clone());
            }
            if name == names::STATUS {
                let document = item.pointer("/data").and_then(|data| data.get(KEY)?.as_str());
                match document.map(MeshStatus::decode) {
                    Some(Ok(mesh)) => list.mesh = Some(mesh),
                    Some(Err(problem)) => list.unreadable.push((name, problem)),
                    None => {}
                }
            } else if kind_of(&item) == "NodeIncident" {
                match incident_parts::read(item) {
                    Ok(incident) => list.incidents.push(incident),
                    Err(error) => list.unreadable.push((name, error.to_string())),
                }
            }
        }
        list.incidents.reverse();
        list.incidents.sort_by_key(|incident| incident.report.started_ms);
        list
    }

    /// Says what may be missing: the end of the file, objects, and parts of the `shown` incidents. Empty: nothing is.
    pub(crate) fn remark<'a>(&self, shown: impl IntoIterator<Item = &'a NamedIncident>) -> String {
        let lines = self.unreadable.iter().map(|(name, problem)| {
            format!("{name:?} is left out, as this version of the program cannot read it: {problem}\n")
        });
        let warning = self.warning.iter().map(|warning| format!("{warning}\n"));
        warning
            .chain(lines)
            .chain(shown.into_iter().filter_map(incident_parts::remark))
            .collect()
    }
}

/// Replaces control characters in all texts of a document.
fn make_printable(value: Value) -> Value {
    match value {
        Value::String(text) => Value::String(printable(&text)),
        Value::Array(values) => values.into_iter().map(make_printable).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter();
            fields
                .map(|(key, value)| (printable(&key), make_printable(value)))
                .collect()
        }
        other => other,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use serde_json::json;

    use super::*;

    /// Incidents of a lab in mode `observe`, as `kubectl get nodeincidents -o json` printed them.
    pub(crate) fn observed() -> IncidentList {
        IncidentList::from_text(include_str!("../tests/testdata/observed.json")).unwrap()
    }

    /// The same from version 0.5.0 with its default options, for the manual: a gap of 1.5 s, and a power cut.
    pub(crate) fn with_defaults() -> IncidentList {
        IncidentList::from_text(include_str!("../tests/testdata/defaults.json")).unwrap()
    }

    /// A list with an incident that has these fields.
    pub(crate) fn incident(report: Value) -> NamedIncident {
        let mut item = report;
        item["metadata"] = json!({"name": "node-2.0000000000000007"});
        let mut list = IncidentList::new(vec![item]);
        assert_eq!(list.unreadable, []);
        list.incidents.pop().unwrap()
    }

    #[test]
    fn unreadable_object_does_not_hide_the_others() {
        let good = json!({"kind": "NodeIncident", "metadata": {"name": "a"}, "node": "n", "startedMs": 2});
        let older = json!({"metadata": {"name": "b"}, "startedMs": 1});
        let bad = json!({"kind": "NodeIncident", "metadata": {"name": "c"}, "startedMs": "soon"});
        let pod = json!({"kind": "Pod", "metadata": {"name": "d"}});
        let text = json!({"items": [good, older, bad, pod]}).to_string();
        let list = IncidentList::from_text(&text).unwrap();
        let names: Vec<_> = list.incidents.iter().map(NamedIncident::name).collect();
        assert_eq!(names, ["b", "a"]);
        assert_eq!(list.unreadable.len(), 1);
        assert!(
            list.remark([]).contains("\"c\" is left out"),
            "{}",
            list.remark([])
        );
    }

    #[test]
    fn real_incidents_are_read_whole() {
        for list in [observed(), with_defaults()] {
            assert_eq!(list.remark(&list.incidents), "");
        }
    }

    #[test]
    fn single_object_and_output_of_explain_are_accepted() {
        let object = json!({"kind": "NodeIncident", "metadata": {"name": "a"}}).to_string();
        assert_eq!(IncidentList::from_text(&object).unwrap().incidents.len(), 1);
        for wrong in ["kind: List", "7", "{}", r#"{"kind": "Pod"}"#, r#"{"items": 7}"#] {
            let error = format!("{:#}", IncidentList::from_text(wrong).unwrap_err());
            assert!(error.contains(SAVE), "{wrong}: {error}");
        }
    }

    #[test]
    fn texts_cannot_change_the_terminal() {
        let pods = json!({"shop/\u{1b}[2Ja": {"outcome": "stayed", "decidedMs": 1, "why": "\u{202e}x\r\n"}});
        let incident = incident(json!({"node": "n\u{7}\u{9b}", "pods": pods}));
        assert_eq!(incident.report.node, "n\u{fffd}\u{fffd}");
        let (name, pod) = incident.report.pods.first_key_value().unwrap();
        assert_eq!(name, "shop/\u{fffd}[2Ja");
        assert_eq!(pod.why.as_deref(), Some("\u{fffd}x\u{fffd}\u{fffd}"));
    }

    #[test]
    fn file_may_also_have_the_state_of_the_mesh() {
        let document = json!({"v": 1, "steward": "n", "written_ms": 1, "mode": "observe", "paused": false,
            "stewards": [], "members": 3, "nodes": {}});
        let map = json!({"kind": "ConfigMap", "metadata": {"name": names::STATUS}, "data": {KEY: document.to_string()}});
        let list = IncidentList::new(vec![map]);
        assert_eq!(list.mesh.map(|mesh| mesh.members), Some(3));
    }
}
