//! IO: `detector plan`. It reads what decides about the pods of a node, from an API server or from files.

mod addresses;
mod control_plane;
mod damage;
mod group;
mod inventory;
mod leases;
mod loss;
mod overview;
pub(super) mod plugin;
mod quota;
mod recovery;
mod report;
mod room;
mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use futures::FutureExt as _;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use crate::read::listed::Listed;
use crate::read::platform;
use crate::read::saved_objects::{SavedFiles, SavedObjects};
use damage::{Damage, Scene};
use detector_controller::Force;
use detector_controller::cache::Cache;
use detector_controller::decide::room::Room;
use detector_controller::plan::{AllNodes, DecidingKind, NodePlan, Prospects};
use detector_core::move_after::{MoveAfter, Pauses};
use detector_core::names;
use detector_k8s::call::{Call, build_request};
use detector_k8s::http::get;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Labels, Node};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::view::{ConfigMapView, NodeView, Page, ResourceClaimView};
use detector_options::plan::{PlanConfig, Subject};
use detector_support::operator::OperatorApi;
use group::GroupPlan;
use inventory::{Inventory, Lists};
use recovery::Moving;
pub use report::PlanReport;

/// Number of requests at once.
const PARALLEL: usize = 8;

/// The versions of `resource.k8s.io` that a cluster may serve, the newest first.
const RESOURCE_VERSIONS: [&str; 3] = ["v1", "v1beta2", "v1beta1"];

/// The reads so far. The search for ways out plans each pod again, and the plans of several nodes share most objects.
#[derive(Default)]
struct Reads {
    cache: Cache,
    /// The resources that a proof depends on, and that could not be read.
    refused: BTreeSet<&'static str>,
    nodes: OnceCell<Vec<(NodeView, Node)>>,
    pauses: OnceCell<Pauses>,
    candidates: OnceCell<Arc<AllNodes>>,
}

impl Reads {
    /// Calls `make` until it lacks no read.
    async fn complete<T>(
        &mut self,
        source: &impl Source,
        scope: &Scope,
        mut make: impl FnMut(&Cache) -> Result<T, Vec<Read>>,
    ) -> anyhow::Result<T> {
        loop {
            let missing = match make(&self.cache) {
                Ok(made) => return Ok(made),
                Err(missing) => Vec::from_iter(BTreeSet::from_iter(missing)),
            };
            for some in missing.chunks(PARALLEL) {
                let calls: Vec<Call> = some.iter().cloned().map(Call::Read).collect();
                let outcomes = join_all(calls.iter().map(|call| source.read(call, scope))).await;
                for (read, outcome) in some.iter().zip(outcomes) {
                    let outcome = outcome?;
                    if matches!(outcome, Outcome::Refused(_)) {
                        self.refused.extend(resource_for_proof(read));
                    }
                    self.cache.insert(read.clone(), outcome);
                }
            }
        }
    }

    /// Empty: the Nodes could not be read.
    async fn node_views(&self, source: &impl Source, scope: &Scope) -> anyhow::Result<&[(NodeView, Node)]> {
        let read = async || {
            let views = source.list::<NodeView>(Listed::NODES).await?.unwrap_or_default();
            let nodes = Vec::from_iter(views.iter().map(|view| view.node(scope)));
            anyhow::Ok(views.into_iter().zip(nodes).collect::<Vec<_>>())
        };
        Ok(self.nodes.get_or_try_init(read).await?.as_slice())
    }

    async fn nodes(&self, source: &impl Source, scope: &Scope) -> anyhow::Result<Vec<Node>> {
        let views = self.node_views(source, scope).await?;
        Ok(views.iter().map(|(_, node)| node.clone()).collect())
    }

    /// The Nodes that replacements may go to. A plan ignores its own, so only nodes that die together need a mark.
    async fn candidates(
        &self,
        source: &impl Source,
        scope: &Scope,
        lost: &BTreeSet<String>,
    ) -> anyhow::Result<Arc<AllNodes>> {
        let read = async || {
            let mut nodes = self.nodes(source, scope).await?;
            for node in &mut nodes {
                node.is_lost |= lost.len() > 1 && lost.contains(&node.name);
            }
            anyhow::Ok(Arc::new(AllNodes::from_iter(nodes)))
        };
        self.candidates.get_or_try_init(read).await.cloned()
    }

    /// The pauses that the nodes have survived. Empty: they could not be read.
    async fn pauses(&self, source: &impl Source) -> anyhow::Result<&Pauses> {
        let read = async || {
            let maps = source
                .list::<ConfigMapView>(Listed::SILENCES)
                .await?
                .unwrap_or_default();
            let map = maps.iter().find(|map| map.metadata.name == names::SILENCES);
            anyhow::Ok(
                map.and_then(|map| Pauses::decode(&map.data).ok())
                    .unwrap_or_default(),
            )
        };
        self.pauses.get_or_try_init(read).await
    }

    /// Reads the whole cluster.
    async fn inventory<S: Source>(&mut self, source: &S, scope: &Scope) -> anyhow::Result<Inventory> {
        let nodes = self.node_views(source, scope).await?;
        let mut inventory = Inventory::new(nodes, read_lists(source).await?, S::HAS_ALL_NODES);
        let names = inventory.needed_namespaces();
        let read_all = |cache: &Cache| {
            let reads = names.iter().map(|name| Read::namespace(name));
            let missing = Vec::from_iter(reads.filter(|read| cache.last(read).is_none()));
            if missing.is_empty() { Ok(()) } else { Err(missing) }
        };
        self.complete(source, scope, read_all).await?;
        for name in names {
            inventory.namespaces.insert(name.clone(), self.labels_of(&name));
        }
        Ok(inventory)
    }

    /// The labels of a namespace. If it was not read, only its name is known.
    fn labels_of(&self, namespace: &str) -> Labels {
        let mut labels = match self.cache.last(&Read::namespace(namespace)) {
            Some(Outcome::Done(Answer::Namespace { labels, .. })) => labels.clone(),
            _ => Labels::new(),
        };
        labels.insert("kubernetes.io/metadata.name".to_owned(), namespace.to_owned());
        labels
    }
}

/// The resource of a read that a proof depends on.
const fn resource_for_proof(read: &Read) -> Option<&'static str> {
    match read {
        Read::Claim { .. } => Some("persistentvolumeclaims"),
        Read::Volume { .. } => Some("persistentvolumes"),
        Read::Driver { .. } => Some("csidrivers"),
        Read::Attachments { .. } => Some("volumeattachments"),
        _ => None,
    }
}

/// Where the objects come from: an API server, or saved lists.
trait Source {
    /// Whether its list of Nodes is whole. A user may have saved only one of them.
    const HAS_ALL_NODES: bool;

    async fn read(&self, call: &Call, scope: &Scope) -> anyhow::Result<Outcome>;

    /// All objects of a kind. None: they could not be read.
    async fn list<T: DeserializeOwned>(&self, listed: Listed) -> anyhow::Result<Option<Vec<T>>>;

    /// The Nodes that can use the devices of a ResourceClaim. None: it could not be read.
    async fn resource_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Option<NodeSelector>>;

    /// Tells how to get the objects that could not be read. `others` are resources that only a proof needs.
    fn hint(&self, node: &str, kinds: BTreeSet<DecidingKind>, others: BTreeSet<&str>) -> Option<String>;
}

async fn read_lists(source: &impl Source) -> anyhow::Result<Lists> {
    async fn read<T: DeserializeOwned>(
        source: &impl Source,
        listed: Listed,
        unread: &mut BTreeSet<Listed>,
    ) -> anyhow::Result<Vec<T>> {
        let objects = source.list(listed).await?;
        unread.extend(objects.is_none().then_some(listed));
        Ok(objects.unwrap_or_default())
    }
    let mut unread = BTreeSet::new();
    Ok(Lists {
        pods: read(source, Listed::PODS, &mut unread).await?,
        services: read(source, Listed::SERVICES, &mut unread).await?,
        slices: read(source, Listed::SLICES, &mut unread).await?,
        leases: read(source, Listed::LEASES, &mut unread).await?,
        volumes: read(source, Listed::VOLUMES, &mut unread).await?,
        webhooks: [
            read(source, Listed::MUTATING, &mut unread).await?,
            read(source, Listed::VALIDATING, &mut unread).await?,
        ],
        announcements: read(source, Listed::ANNOUNCEMENTS, &mut unread).await?,
        quotas: read(source, Listed::QUOTAS, &mut unread).await?,
        unread,
    })
}

/// What the loss of one node, or of several at once, would do.
struct Forecast {
    /// The plan for each of them.
    plans: Vec<(String, PlanReport)>,
    damage: Arc<Damage>,
    /// The pods whose replacements fit on no Node.
    without_room: Vec<String>,
}

/// What stewards would do with the pods of one of the `lost` nodes, and how to get the objects that are missing for this.
async fn decide<S: Source>(
    node: &str,
    lost: &BTreeSet<String>,
    source: &S,
    scope: &Scope,
    force: Option<&Force>,
    reads: &mut Reads,
) -> anyhow::Result<(NodePlan, Option<String>)> {
    let mut plan = reads
        .complete(source, scope, |cache| NodePlan::new(node, force, cache))
        .await?;
    if plan.node().and_then(platform::unsupported).is_some() {
        plan.rule_out_agent();
    }
    for (namespace, name) in plan.needed_resource_claims() {
        let nodes = source.resource_claim(&namespace, &name).await?;
        plan.set_resource_claim(namespace, name, nodes);
    }
    let mut lacks_nodes = false;
    if plan.needs_nodes() {
        plan.set_nodes(reads.candidates(source, scope, lost).await?);
        lacks_nodes = reads.node_views(source, scope).await?.is_empty();
    }
    let mut kinds = plan.unreadable_kinds();
    if !lacks_nodes && S::HAS_ALL_NODES {
        kinds.remove(&DecidingKind::Node);
    }
    let hint = source.hint(
        node,
        kinds,
        force.map(|_| reads.refused.clone()).unwrap_or_default(),
    );
    Ok((plan, hint))
}

async fn forecast<'a, S: Source>(
    lost: &BTreeSet<String>,
    inventory: &'a Inventory,
    room: &mut Room<'a>,
    source: &S,
    config: &PlanConfig,
    reads: &mut Reads,
) -> anyhow::Result<Forecast> {
    // The plan for several nodes counts no pod as moved that needs a proof.
    let force = config
        .force
        .as_ref()
        .filter(|_| matches!(config.subject, Subject::Node(_) | Subject::EachNode));
    let mut decided = Vec::new();
    for node in lost {
        decided.push((
            node,
            decide(node, lost, source, &config.scope, force, reads).await?,
        ));
    }
    let survivors = inventory.survivors(lost);
    let pauses = reads.pauses(source).await?;
    let times = BTreeMap::from_iter(lost.iter().map(|name| {
        let floor = inventory.nodes.get(name).and_then(|node| node.floor);
        (name, MoveAfter::of(config.move_after, name, floor, pauses))
    }));
    // Several nodes count with the longest of their times.
    let move_after = times.values().map(|time| time.time()).max().unwrap_or_default();
    let mut prospects = Prospects {
        nothing_moves: survivors.standstill().is_some(),
        restraint: survivors.restraint(),
        move_after,
        ..Prospects::default()
    };
    let (mut replacements, mut remediated) = (Vec::new(), BTreeSet::new());
    for (node, (plan, _)) in &mut decided {
        plan.set_prospects(Arc::new(prospects.clone()));
        replacements.extend(plan.replacements());
        remediated.extend((plan.left_alone().is_none() && !prospects.nothing_moves).then(|| (*node).clone()));
    }
    prospects.set_backlog(&replacements);
    let room = room::check(inventory, room, lost, &replacements);
    let without_room = room.obstacles.keys().cloned().collect();
    prospects.obstacles = room.obstacles;
    let old = inventory.tenants_of(lost);
    (prospects.obstacles).extend(quota::check(&inventory.quotas, &old, &replacements));
    let tenants = inventory.tenants_of(&remediated);
    let placed = replacements
        .iter()
        .filter(|new| !prospects.obstacles.contains_key(&new.of.to_string()));
    let moving = placed.filter_map(|new| {
        Some(Moving {
            pod: tenants.get(&new.of)?,
            namespace: reads.labels_of(&new.of.namespace),
            after: new.after?,
        })
    });
    let scene = Scene {
        inventory,
        config,
        move_after,
        survivors: &survivors,
        lost,
        remediated,
        moving: moving.collect(),
    };
    let damage = Arc::new(scene.damage(&mut prospects));

    let (prospects, mut plans) = (Arc::new(prospects), Vec::new());
    for (node, (mut plan, hint)) in decided {
        plan.set_prospects(Arc::clone(&prospects));
        let ways_out = reads
            .complete(source, &config.scope, |cache| plan.ways_out(cache))
            .await?;
        let hint = lines(hint.as_deref().into_iter().chain(room.hint));
        let mut report = PlanReport::new(node, &plan, ways_out, force.is_some(), hint)?;
        (report.standstill, report.is_certain) = (survivors.standstill(), S::HAS_ALL_NODES);
        (report.restraint, report.stops_evictions) = (survivors.restraint(), survivors.stops_evictions);
        report.earlier_losses = report.restraint.and(survivors.earlier_losses());
        report.move_after = times.get(node).copied();
        report.damage = Arc::clone(&damage);
        plans.push((node.clone(), report));
    }
    Ok(Forecast {
        plans,
        damage,
        without_room,
    })
}

/// Reads the cluster for a single forecast.
async fn only_forecast(
    lost: &BTreeSet<String>,
    source: &impl Source,
    config: &PlanConfig,
    mut reads: Reads,
) -> anyhow::Result<(Forecast, Inventory)> {
    let inventory = reads.inventory(source, &config.scope).await?;
    let mut room = room::of(&inventory);
    let forecast = forecast(lost, &inventory, &mut room, source, config, &mut reads).await?;
    Ok((forecast, inventory))
}

/// The plan for one node.
async fn make(node: &str, source: &impl Source, config: &PlanConfig) -> anyhow::Result<PlanReport> {
    let (lost, mut reads) = (BTreeSet::from([node.to_owned()]), Reads::default());
    // A wrong name must not wait for the lists of a large cluster.
    reads
        .complete(source, &config.scope, |cache| NodePlan::new(node, None, cache))
        .await?;
    let (mut forecast, _) = only_forecast(&lost, source, config, reads).await?;
    Ok(forecast.plans.pop().context("the plan is missing")?.1)
}

/// The texts that are not empty, each on a line. None: there is none.
fn lines<'a>(texts: impl IntoIterator<Item = &'a str>) -> Option<String> {
    let texts = Vec::from_iter(texts.into_iter().filter(|text| !text.is_empty()));
    (!texts.is_empty()).then(|| texts.join("\n"))
}

/// The texts of `plan --all-nodes`.
async fn make_all(source: &impl Source, config: &PlanConfig) -> anyhow::Result<(String, String)> {
    let (scope, mut reads, mut plans) = (&config.scope, Reads::default(), Vec::new());
    let nodes = reads.nodes(source, scope).await?;
    let names: Vec<String> = nodes.into_iter().map(|node| node.name).collect();
    ensure!(
        !names.is_empty(),
        "no Node could be read; --all-nodes needs the output of `kubectl get nodes -o json`, or the right to run it"
    );
    let inventory = reads.inventory(source, scope).await?;
    let mut room = room::of(&inventory);
    for name in names {
        plans.extend(
            forecast(&[name].into(), &inventory, &mut room, source, config, &mut reads)
                .await?
                .plans,
        );
    }
    Ok(overview::texts(&plans, config.json)?)
}

/// The texts of a plan for several nodes at once.
async fn make_group<S: Source>(source: &S, config: &PlanConfig) -> anyhow::Result<(String, String)> {
    let reads = Reads::default();
    let lost = group::select(&reads.nodes(source, &config.scope).await?, &config.subject)?;
    let (forecast, inventory) = only_forecast(&lost, source, config, reads).await?;
    let plan = GroupPlan::new(&forecast, &inventory);
    let output = if config.json {
        plan.json()?
    } else {
        plan.text(&config.subject, S::HAS_ALL_NODES)
    };
    Ok((output, overview::hints(&forecast.plans)))
}

/// What `plan --from` prints: the text for standard output, and that for standard error.
///
/// # Errors
/// A file cannot be read, or no file knows the node.
pub fn texts_from_files(config: &PlanConfig) -> anyhow::Result<(String, String)> {
    let files = SavedFiles::read(&config.files).map_err(anyhow::Error::msg)?;
    let saved = files.objects().map_err(anyhow::Error::msg)?;
    match &config.subject {
        Subject::Node(node) => Ok(from_saved(node, &saved, config)?.texts(config.json)?),
        Subject::EachNode => at_once(make_all(&saved, config)),
        Subject::Nodes(_) | Subject::Zone(_) => at_once(make_group(&saved, config)),
    }
}

/// The same without `--from`.
///
/// # Errors
/// As for [`from_cluster`].
pub async fn texts_from_cluster(
    config: &PlanConfig,
    api: &impl OperatorApi,
) -> anyhow::Result<(String, String)> {
    match &config.subject {
        Subject::Node(node) => {
            let plan = make(node, &Cluster(api), config).await?;
            Ok(plan.texts(config.json)?)
        }
        Subject::EachNode => make_all(&Cluster(api), config).await,
        Subject::Nodes(_) | Subject::Zone(_) => make_group(&Cluster(api), config).await,
    }
}

/// Saved objects answer without a wait, so they need no runtime.
fn at_once<T>(plan: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let plan = tokio::task::unconstrained(plan).now_or_never();
    plan.context("a saved object did not answer")?
}

/// Makes the plan for a node from saved lists.
fn from_saved(node: &str, saved: &SavedObjects, config: &PlanConfig) -> anyhow::Result<PlanReport> {
    ensure!(
        saved.has_node(node),
        "the files have no Node {node:?} and no pod on it; `kubectl get nodes` lists the names, and \
         `kubectl get nodes,pods -A -o json` prints what is needed{}",
        saved
            .remarks()
            .iter()
            .map(|remark| format!("\n{remark}"))
            .collect::<String>()
    );
    let mut report = at_once(make(node, saved, config))?;
    if saved.lacks_node(node) {
        report.remark = Some(format!(
            "{node} was not checked, as its Node could not be read. If it has an agent and no opt-out, and another node is left, stewards would do this:"
        ));
    }
    Ok(report)
}

/// Makes the plan for a node from the present objects of the cluster. `scope` and `force` have the stewards' own options.
/// It has only the actions, because a fence must not wait for a list of all pods.
///
/// # Errors
/// The API server does not answer, or there is no such Node.
pub async fn from_cluster(
    node: &str,
    api: &impl OperatorApi,
    scope: &Scope,
    force: Option<&Force>,
) -> anyhow::Result<PlanReport> {
    let (source, mut reads) = (Cluster(api), Reads::default());
    let (plan, hint) = decide(node, &BTreeSet::new(), &source, scope, force, &mut reads).await?;
    let ways_out = reads
        .complete(&source, scope, |cache| plan.ways_out(cache))
        .await?;
    PlanReport::new(node, &plan, ways_out, force.is_some(), hint)
}

impl Source for SavedObjects<'_> {
    const HAS_ALL_NODES: bool = false;

    async fn read(&self, call: &Call, scope: &Scope) -> anyhow::Result<Outcome> {
        self.answer(call, scope).map_err(anyhow::Error::msg)
    }

    async fn list<T: DeserializeOwned>(&self, listed: Listed) -> anyhow::Result<Option<Vec<T>>> {
        self.views(listed).map_err(anyhow::Error::msg)
    }

    async fn resource_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Option<NodeSelector>> {
        self.resource_claim(namespace, name).map_err(anyhow::Error::msg)
    }

    fn hint(&self, node: &str, mut kinds: BTreeSet<DecidingKind>, others: BTreeSet<&str>) -> Option<String> {
        kinds.extend(self.lacks_node(node).then_some(DecidingKind::Node));
        kinds.extend(self.lacks_namespaces().then_some(DecidingKind::Namespace));
        let missing = resources(&kinds, others);
        let hint = if !self.has_pods() {
            Some(format!(
                "The files have no pods. Save them with `kubectl get pods -A --field-selector spec.nodeName={node} -o json`, \
                 and add this file to --from."
            ))
        } else if missing.is_empty() {
            None
        } else {
            Some(format!(
                "Some rows depend on objects that are in none of the files. Save them with \
                 `kubectl get {missing} -A -o json`, and add this file to --from."
            ))
        };
        lines(self.remarks().iter().chain(&hint).map(String::as_str))
    }
}

struct Cluster<'a, A>(&'a A);

impl<A: OperatorApi> Source for Cluster<'_, A> {
    const HAS_ALL_NODES: bool = true;

    async fn read(&self, call: &Call, scope: &Scope) -> anyhow::Result<Outcome> {
        ask(self.0, call, scope).await
    }

    async fn list<T: DeserializeOwned>(&self, listed: Listed) -> anyhow::Result<Option<Vec<T>>> {
        match list(self.0, &listed.path()).await {
            Err(_) if !listed.decides() => Ok(None),
            result => result,
        }
    }

    async fn resource_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Option<NodeSelector>> {
        for version in RESOURCE_VERSIONS {
            let path =
                format!("/apis/resource.k8s.io/{version}/namespaces/{namespace}/resourceclaims/{name}");
            let reply = self.0.exchange(&get(path.clone())).await?;
            match reply.code {
                200 => {
                    let view = serde_json::from_slice(&reply.body).with_context(|| format!("GET {path}"))?;
                    return Ok(Some(ResourceClaimView::nodes(view)));
                }
                403 => return Ok(None),
                404 => {}
                code => bail!("GET {path}: status {code}; try again"),
            }
        }
        // A claim that does not exist is allocated nowhere.
        Ok(Some(NodeSelector::default()))
    }

    fn hint(&self, _node: &str, mut kinds: BTreeSet<DecidingKind>, others: BTreeSet<&str>) -> Option<String> {
        let to_list = kinds.remove(&DecidingKind::Node).then(|| "list nodes".to_owned());
        let missing = resources(&kinds, others);
        let to_get = (!missing.is_empty()).then(|| format!("get {missing}"));
        let rights = to_get
            .into_iter()
            .chain(to_list)
            .reduce(|all, next| all + ", and to " + &next)?;
        Some(format!(
            "Some rows depend on objects that you may not read. You need the right to {rights}."
        ))
    }
}

/// None: the user may not list them.
async fn list<T: DeserializeOwned>(
    api: &impl OperatorApi,
    first_page: &str,
) -> anyhow::Result<Option<Vec<T>>> {
    let (mut items, mut path) = (Vec::new(), first_page.to_owned());
    loop {
        let reply = api.exchange(&get(path.clone())).await?;
        let page: Page<T> = match reply.code {
            200 => serde_json::from_slice(&reply.body).with_context(|| format!("GET {path}"))?,
            403 => return Ok(None),
            code => bail!("GET {path}: status {code}; try again"),
        };
        items.extend(page.items);
        if page.metadata.r#continue.is_empty() {
            return Ok(Some(items));
        }
        path = format!("{first_page}&continue={}", page.metadata.r#continue);
    }
}

async fn ask(api: &impl OperatorApi, call: &Call, scope: &Scope) -> anyhow::Result<Outcome> {
    let request = build_request(call, "");
    let reply = api.exchange(&request).await?;
    match (call, reply::read(call, reply.code, &reply.body, scope)) {
        (Call::Read(Read::Node { name }), TryResult::Final(Outcome::Missing)) => {
            bail!("there is no Node {name:?}; `kubectl get nodes` lists the names")
        }
        // Nothing can be said without these.
        (
            Call::Read(Read::Node { .. }) | Call::Read(Read::PodsOn { .. }),
            TryResult::Final(Outcome::Refused(reason)),
        ) => {
            bail!("GET {}: refused: {reason}", request.path)
        }
        (_, TryResult::Final(outcome)) => Ok(outcome),
        (_, TryResult::Again(reason)) => bail!("GET {}: {reason}; try again", request.path),
    }
}

/// The names of these kinds for `kubectl get`, and the others. A ReplicaSet decides together with its Deployment.
fn resources(kinds: &BTreeSet<DecidingKind>, mut others: BTreeSet<&str>) -> String {
    let names = kinds.iter().map(|kind| match kind {
        DecidingKind::Node => "nodes",
        DecidingKind::Namespace => "namespaces",
        DecidingKind::PersistentVolumeClaim => "persistentvolumeclaims",
        DecidingKind::PersistentVolume => "persistentvolumes",
        DecidingKind::ReplicationController => "replicationcontrollers",
        DecidingKind::ReplicaSet | DecidingKind::Deployment => "replicasets,deployments",
        DecidingKind::Rollout => "rollouts.argoproj.io",
        DecidingKind::Job => "jobs",
        DecidingKind::ResourceClaim => "resourceclaims",
    });
    let mut names: Vec<&str> = names.collect();
    names.dedup();
    others.retain(|other| !names.contains(other));
    names.extend(others);
    names.join(",")
}

#[cfg(test)]
mod tests;
