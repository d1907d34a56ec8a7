//! Objects from files, as `kubectl get -o json` prints them. They answer the same calls as an API server.

mod files;
mod outline;

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::listed::Listed;
use detector_k8s::call::{Call, build_request};
use detector_k8s::objects::WorkloadKind;
use detector_k8s::objects::placement::HOSTNAME;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::view::ResourceClaimView;
use detector_support::bounded;
pub(crate) use files::SavedFiles;
pub(crate) use files::to_json;

/// How deep lists may be in other lists. `kubectl` prints one, and people join several.
const MAX_DEPTH: usize = 8;

/// How to make a file that can be read.
const CURE: &str = "save it again with `kubectl get … -o json`";

/// An object, and the file that it is from.
#[derive(Clone, Copy)]
struct SavedObject<'a> {
    file: &'a Path,
    json: &'a RawValue,
}

impl SavedObject<'_> {
    fn view<T: DeserializeOwned>(self, kind: &str, name: &str) -> Result<T, String> {
        serde_json::from_str(self.json.get())
            .and_then(|json| serde_json::from_value(without_nulls(json)))
            .map_err(|error| format!("{}: {kind} {name}: {error}; {CURE}", self.file.display()))
    }
}

/// Objects that belong to a node.
#[derive(Default)]
struct OnNodes<'a> {
    /// The node of each object.
    nodes: BTreeMap<String, String>,
    /// The objects of each node.
    objects: BTreeMap<String, BTreeMap<String, SavedObject<'a>>>,
}

impl<'a> OnNodes<'a> {
    fn insert(&mut self, name: String, Placement { node_name }: Placement, object: SavedObject<'a>) {
        let node = node_name.unwrap_or_default();
        if let Some(earlier) = self.nodes.insert(name.clone(), node.clone()) {
            self.objects.entry(earlier).or_default().remove(&name);
        }
        self.objects.entry(node).or_default().insert(name, object);
    }

    fn on(&self, node: &str) -> impl Iterator<Item = (&String, &SavedObject<'a>)> {
        self.objects.get(node).into_iter().flatten()
    }
}

/// The objects of all files. If two files have the same object, the last one counts.
#[derive(Default)]
pub(crate) struct SavedObjects<'a> {
    /// Pods by namespace and name.
    pods: OnNodes<'a>,
    /// The other objects that decide about pods, by path.
    others: BTreeMap<String, SavedObject<'a>>,
    /// The objects that are read as whole lists: Nodes by name, and the others by namespace and name.
    listed: BTreeMap<Listed, BTreeMap<String, SavedObject<'a>>>,
    /// ResourceClaims by namespace and name.
    resource_claims: BTreeMap<String, SavedObject<'a>>,
    /// VolumeAttachments by name.
    attachments: OnNodes<'a>,
    has_namespaces: bool,
    /// The errors of files in directories.
    left_out: Vec<String>,
    /// Name the files that may have been cut off.
    warnings: Vec<String>,
}

/// The fields that tell what an object is. The other fields of unknown kinds may have any form.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Header<'a> {
    api_version: Option<String>,
    kind: Option<String>,
    #[serde(borrow)]
    metadata: Option<&'a RawValue>,
    #[serde(borrow)]
    spec: Option<&'a RawValue>,
    #[serde(borrow)]
    items: Option<&'a RawValue>,
}

#[derive(Default, Deserialize)]
struct ObjectName {
    name: Option<String>,
    namespace: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Placement {
    node_name: Option<String>,
}

/// `apiVersion` and `kind`. The items of a list such as `PodList` have none of their own.
#[derive(Clone, Default)]
struct ObjectType {
    api_version: String,
    kind: String,
}

impl<'a> SavedObjects<'a> {
    /// Adds all objects of a file. It may have several documents.
    ///
    /// # Errors
    /// The text is not JSON, or an object has no type or no name. The error names the file, the place and the cure.
    pub(crate) fn add_file(&mut self, file: &'a Path, text: &'a str) -> Result<(), String> {
        let explain = |problem: String| format!("{}: {problem}; {CURE}", file.display());
        if text.trim().is_empty() {
            return Err(explain("the file is empty".to_owned()));
        }
        let documents = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
        for document in documents {
            let json = document.map_err(|error| explain(format!("not JSON: {error}")))?;
            self.add(SavedObject { file, json }, &ObjectType::default(), 0)
                .map_err(explain)?;
        }
        Ok(())
    }

    /// Adds an object, or each object of a list.
    fn add(&mut self, object: SavedObject<'a>, of_list: &ObjectType, depth: usize) -> Result<(), String> {
        if depth > MAX_DEPTH {
            return Err(format!("lists are in each other more than {MAX_DEPTH} times"));
        }
        let json = object.json.get();
        if json.starts_with('[') {
            return self.add_items(object, of_list, depth);
        }
        if !json.starts_with('{') {
            let start: String = json.chars().take(20).collect();
            return Err(format!("{start} is no object of Kubernetes"));
        }
        let header: Header = serde_json::from_str(json).map_err(|error| error.to_string())?;
        let own = ObjectType {
            api_version: header.api_version.unwrap_or_else(|| of_list.api_version.clone()),
            kind: header.kind.unwrap_or_else(|| of_list.kind.clone()),
        };
        if let Some(items) = header
            .items
            .filter(|_| own.kind.is_empty() || own.kind.ends_with("List"))
        {
            // The items of a `List` have their own types.
            let kind = own.kind.trim_end_matches("List").to_owned();
            let of_items = ObjectType { kind, ..own };
            return self.add_items(
                SavedObject {
                    json: items,
                    ..object
                },
                &of_items,
                depth,
            );
        }
        if own.kind.is_empty() || own.api_version.is_empty() {
            return Err("an object has no `kind` or no `apiVersion`".to_owned());
        }
        let listed = Listed::find(&own.api_version, &own.kind);
        let is_attachment =
            (own.api_version.as_str(), own.kind.as_str()) == ("storage.k8s.io/v1", "VolumeAttachment");
        let is_resource_claim =
            own.api_version.starts_with("resource.k8s.io/") && own.kind == "ResourceClaim";
        if !(listed.is_some() || is_attachment || is_resource_claim)
            && read_call(&own, String::new(), String::new()).is_none()
        {
            return Ok(());
        }
        bounded::check_memory(bounded::memory_for_json(json), files::MAX_TEXT)
            .map_err(|error| error.to_string())?;
        let part = |error: serde_json::Error| format!("an object of kind {}: {error}", own.kind);
        let id: ObjectName = parse_part(header.metadata).map_err(part)?;
        let Some(name) = id.name.filter(|name| !name.is_empty()) else {
            return Err(format!("an object of kind {} has no `metadata.name`", own.kind));
        };
        let namespace = id.namespace.unwrap_or_default();
        if let Some(listed) = listed {
            let key = if listed == Listed::NODES {
                name.clone()
            } else {
                format!("{namespace}/{name}")
            };
            self.listed.entry(listed).or_default().insert(key, object);
        }
        if listed == Some(Listed::PODS) {
            self.pods.insert(
                format!("{namespace}/{name}"),
                parse_part(header.spec).map_err(part)?,
                object,
            );
        } else if is_resource_claim {
            self.resource_claims.insert(format!("{namespace}/{name}"), object);
        } else if is_attachment {
            self.attachments
                .insert(name, parse_part(header.spec).map_err(part)?, object);
        } else if let Some(call) = read_call(&own, namespace, name) {
            self.others.insert(build_request(&call, "").path, object);
            self.has_namespaces |= matches!(call, Call::Read(Read::Namespace { .. }));
        }
        Ok(())
    }

    fn add_items(&mut self, list: SavedObject<'a>, kind: &ObjectType, depth: usize) -> Result<(), String> {
        let items: Option<Vec<&'a RawValue>> =
            serde_json::from_str(list.json.get()).map_err(|error| format!("`items`: {error}"))?;
        for (index, json) in items.unwrap_or_default().into_iter().enumerate() {
            self.add(SavedObject { json, ..list }, kind, depth + 1)
                .map_err(|problem| format!("item {}: {problem}", index + 1))?;
        }
        Ok(())
    }

    /// Whether there are pods, but no Namespace. Neither `kubectl get all` nor `kubectl cluster-info dump` saves any.
    #[must_use]
    pub(crate) fn lacks_namespaces(&self) -> bool {
        self.has_pods() && !self.has_namespaces
    }

    /// Whether the Node with this name is in no file.
    #[must_use]
    pub(crate) fn lacks_node(&self, name: &str) -> bool {
        !self
            .listed
            .get(&Listed::NODES)
            .is_some_and(|nodes| nodes.contains_key(name))
    }

    /// What a user should know about the files.
    #[must_use]
    pub(crate) fn remarks(&self) -> Vec<String> {
        let left_out = self.left_out.first().map(|first| {
            let number = self.left_out.len();
            format!("Files that were left out, wholly or in part: {number}. The first is {first}.")
        });
        let namespaces = self.lacks_namespaces().then(|| {
            "The files have no Namespaces, so their labels and an opt-out of a namespace could not be checked.".to_owned()
        });
        self.warnings
            .iter()
            .cloned()
            .chain(left_out)
            .chain(namespaces)
            .collect()
    }

    /// Whether there is a pod on any node.
    #[must_use]
    pub(crate) fn has_pods(&self) -> bool {
        !self.pods.nodes.is_empty()
    }

    /// Whether an object or a pod shows that there is a node with this name.
    #[must_use]
    pub(crate) fn has_node(&self, name: &str) -> bool {
        !self.lacks_node(name) || self.pods.on(name).next().is_some()
    }

    /// All objects of a kind. None: the files have none. The error is as for [`Self::answer`].
    pub(crate) fn views<T: DeserializeOwned>(&self, listed: Listed) -> Result<Option<Vec<T>>, String> {
        let Some(objects) = self.listed.get(&listed) else {
            return Ok(None);
        };
        let views = objects
            .iter()
            .map(|(name, object)| object.view(listed.kind, name));
        views.collect::<Result<_, _>>().map(Some)
    }

    /// The Nodes that can use the devices of a ResourceClaim. None: it is in no file.
    ///
    /// # Errors
    /// As for [`Self::answer`].
    pub(crate) fn resource_claim(&self, namespace: &str, name: &str) -> Result<Option<NodeSelector>, String> {
        let key = format!("{namespace}/{name}");
        let claim = self.resource_claims.get(&key);
        let view = claim.map(|claim| claim.view("ResourceClaim", &key)).transpose()?;
        Ok(view.map(ResourceClaimView::nodes))
    }

    /// Answers a read. An object that is in no file counts as unreadable, as it may exist. A plain one stands in for a
    /// Node, and for each Namespace if none was saved, because no pod would move without them.
    ///
    /// # Errors
    /// A field of an object has another type than in Kubernetes. The error names the file, the object and the cure.
    pub(crate) fn answer(&self, call: &Call, scope: &Scope) -> Result<Outcome, String> {
        let as_list = |item| json!({ "items": [item] });
        match call {
            Call::Read(Read::PodsOn { node }) => {
                let mut all = Vec::new();
                for (name, object) in self.pods.on(node) {
                    if let Outcome::Done(Answer::Pods(pods)) = read(call, *object, name, scope, as_list)? {
                        all.extend(pods);
                    }
                }
                Ok(Outcome::Done(Answer::Pods(all)))
            }
            Call::Read(Read::Attachments { node }) if !self.attachments.nodes.is_empty() => {
                let mut all = Vec::new();
                for (name, object) in self.attachments.on(node) {
                    if let Outcome::Done(Answer::Attachments(some)) =
                        read(call, *object, name, scope, as_list)?
                    {
                        all.extend(some);
                    }
                }
                Ok(Outcome::Done(Answer::Attachments(all)))
            }
            Call::Read(Read::Namespace { name }) if self.lacks_namespaces() => {
                let labels = json!({"kubernetes.io/metadata.name": name});
                read_json(
                    call,
                    &json!({"metadata": {"name": name, "labels": labels}}),
                    scope,
                )
            }
            Call::Read(Read::Node { name }) if self.lacks_node(name) => read_json(
                call,
                &json!({"metadata": {"name": name, "labels": {HOSTNAME: name}}}),
                scope,
            ),
            _ => {
                let path = build_request(call, "").path;
                match self.others.get(&path) {
                    Some(object) => read(call, *object, &path, scope, |json| json),
                    None => Ok(Outcome::Refused("it is in none of the files".to_owned())),
                }
            }
        }
    }
}

/// Reads an object like an answer of the API server.
fn read(
    call: &Call,
    object: SavedObject,
    name: &str,
    scope: &Scope,
    wrap: impl Fn(Value) -> Value,
) -> Result<Outcome, String> {
    let explain = |problem: String| format!("{}: {name}: {problem}; {CURE}", object.file.display());
    let json: Value = serde_json::from_str(object.json.get()).map_err(|error| explain(error.to_string()))?;
    read_json(call, &wrap(without_nulls(json)), scope).map_err(explain)
}

fn read_json(call: &Call, body: &Value, scope: &Scope) -> Result<Outcome, String> {
    match reply::read(call, 200, body.to_string().as_bytes(), scope) {
        TryResult::Final(outcome) => Ok(outcome),
        TryResult::Again(problem) => Err(problem),
    }
}

/// Removes fields that are null. In Kubernetes, they mean the same as missing ones, and some programs write them.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(fields.map(|(name, value)| (name, without_nulls(value))).collect())
        }
        Value::Array(values) => Value::Array(values.into_iter().map(without_nulls).collect()),
        other => other,
    }
}

fn parse_part<'a, T: Default + Deserialize<'a>>(part: Option<&'a RawValue>) -> serde_json::Result<T> {
    part.map_or_else(|| Ok(T::default()), |part| serde_json::from_str(part.get()))
}

/// The call that reads this object. None: the object decides nothing.
fn read_call(object: &ObjectType, namespace: String, name: String) -> Option<Call> {
    Some(match (object.api_version.as_str(), object.kind.as_str()) {
        ("v1", "Node") => Call::Read(Read::Node { name }),
        ("v1", "Namespace") => Call::Read(Read::Namespace { name }),
        ("v1", "PersistentVolumeClaim") => Call::Read(Read::Claim { namespace, name }),
        ("v1", "PersistentVolume") => Call::Read(Read::Volume { name }),
        ("storage.k8s.io/v1", "CSIDriver") => Call::Read(Read::Driver { name }),
        (api_version, kind) => Call::Read(Read::workload(
            WorkloadKind::of(api_version, kind),
            namespace,
            name,
        )?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drivers_and_attachments_are_answered_if_they_were_saved() {
        let object = |kind: &str, name: &str, node: &str| {
            json!({"apiVersion": "storage.k8s.io/v1", "kind": kind, "metadata": {"name": name},
                "spec": {"nodeName": node, "source": {"persistentVolumeName": name}}})
        };
        let text = json!([
            object("CSIDriver", "disks.example", ""),
            object("VolumeAttachment", "a", "n1"),
            object("VolumeAttachment", "b", "n2"),
        ])
        .to_string();
        let calls = [
            Call::Read(Read::Driver {
                name: "disks.example".to_owned(),
            }),
            Call::Read(Read::Attachments {
                node: "n1".to_owned(),
            }),
        ];
        let answers = |saved: &SavedObjects| {
            calls
                .each_ref()
                .map(|call| saved.answer(call, &Scope::default()).unwrap())
        };
        let mut saved = SavedObjects::default();
        assert!(matches!(
            answers(&saved),
            [Outcome::Refused(_), Outcome::Refused(_)]
        ));
        saved.add_file(Path::new("storage.json"), &text).unwrap();
        let [Outcome::Done(_), Outcome::Done(Answer::Attachments(attached))] = answers(&saved) else {
            panic!("{:?}", answers(&saved));
        };
        assert!(attached.iter().map(|one| &one.volume).eq(["a"]), "{attached:?}");
    }
}
