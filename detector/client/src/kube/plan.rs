//! IO: `detector plan`. It reads what decides about the pods of a node, from an API server or from files.

mod group;
mod inventory;
mod overview;
mod report;
mod room;
mod services;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::FutureExt as _;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use crate::kube::listed::Listed;
use crate::kube::platform;
use crate::kube::saved_objects::{SavedFiles, SavedObjects};
use detector_controller::Force;
use detector_controller::cache::Cache;
use detector_controller::plan::{DecidingKind, NodePlan, Prospects};
use detector_k8s::call::{Call, build_request};
use detector_k8s::http::get;
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::objects::{Labels, Node};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::view::{LeaseView, NodeView, Page, ResourceClaimView, SliceView};
use detector_options::plan::{PlanConfig, Subject};
use detector_support::operator::OperatorApi;
use group::GroupPlan;
use inventory::{Inventory, Offer};
pub use report::PlanReport;
use services::{Services, WaitingService};

/// Number of requests at once.
const PARALLEL: usize = 8;

/// The versions of `resource.k8s.io` that a cluster may serve, the newest first.
const RESOURCE_VERSIONS: [&str; 3] = ["v1", "v1beta2", "v1beta1"];

/// The reads so far. The search for ways out plans each pod again, and the plans of several nodes share most objects.
#[derive(Default)]
struct Reads {
    cache: Cache,
    nodes: OnceCell<Option<Vec<Offer>>>,
    inventory: Option<Inventory>,
    leases: OnceCell<Option<Vec<Lease>>>,
    services: OnceCell<Option<Services>>,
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
                    self.cache.insert(read.clone(), outcome?);
                }
            }
        }
    }

    /// None: the Nodes could not be read.
    async fn offers(&self, source: &impl Source, scope: &Scope) -> anyhow::Result<Option<&[Offer]>> {
        let offer = |view: &NodeView| (view.node(scope), view.allocatable());
        let read = async || {
            anyhow::Ok(
                source
                    .list::<NodeView>(Listed::NODES)
                    .await?
                    .map(|views| views.iter().map(offer).collect()),
            )
        };
        Ok(self.nodes.get_or_try_init(read).await?.as_deref())
    }

    /// Empty: they could not be read.
    async fn nodes(&self, source: &impl Source, scope: &Scope) -> anyhow::Result<Vec<Node>> {
        let offers = self.offers(source, scope).await?.unwrap_or_default();
        Ok(offers.iter().map(|(node, _)| node.clone()).collect())
    }

    /// Reads all Nodes and pods, unless that was done.
    async fn inventory<S: Source>(&mut self, source: &S, scope: &Scope) -> anyhow::Result<&Inventory> {
        if let Some(inventory) = self.inventory.take() {
            return Ok(self.inventory.insert(inventory));
        }
        let nodes = self.offers(source, scope).await?.unwrap_or_default();
        let mut inventory = Inventory::new(nodes, source.list(Listed::PODS).await?, S::HAS_ALL_NODES);
        let names = inventory.needed_namespaces();
        let read_all = |cache: &Cache| {
            let reads = names.iter().map(|name| Read::namespace(name));
            let missing = Vec::from_iter(reads.filter(|read| cache.last(read).is_none()));
            if missing.is_empty() { Ok(()) } else { Err(missing) }
        };
        self.complete(source, scope, read_all).await?;
        for name in names {
            let mut labels = match self.cache.last(&Read::namespace(&name)) {
                Some(Outcome::Done(Answer::Namespace { labels, .. })) => labels.clone(),
                _ => Labels::new(),
            };
            labels.insert("kubernetes.io/metadata.name".to_owned(), name.clone());
            inventory.namespaces.insert(name, labels);
        }
        Ok(self.inventory.insert(inventory))
    }

    /// None: the EndpointSlices could not be read.
    async fn services(&self, source: &impl Source) -> anyhow::Result<Option<&Services>> {
        let read = async || {
            let views = source.list(Listed::SERVICES).await?.unwrap_or_default();
            let slices = source.list::<SliceView>(Listed::SLICES).await?;
            anyhow::Ok(slices.map(|slices| services::join(views, &slices)))
        };
        Ok(self.services.get_or_try_init(read).await?.as_ref())
    }

    /// The resources that a proof depends on, and that could not be read.
    fn refused(&self) -> BTreeSet<&'static str> {
        let resources = self.cache.refused().filter_map(|read| match read {
            Read::Claim { .. } => Some("persistentvolumeclaims"),
            Read::Volume { .. } => Some("persistentvolumes"),
            Read::Driver { .. } => Some("csidrivers"),
            Read::Attachments { .. } => Some("volumeattachments"),
            _ => None,
        });
        resources.collect()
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

/// How far the plan for one node looks.
#[derive(Clone, Copy)]
enum Extent<'a> {
    /// The actions, if these nodes are lost too.
    Actions(&'a BTreeSet<String>),
    /// Also whether stewards could act, and the replacements start, with this `move-after`. This lists all pods.
    Prospects(Duration),
}

async fn make<S: Source>(
    node: &str,
    extent: Extent<'_>,
    source: &S,
    scope: &Scope,
    force: Option<&Force>,
    reads: &mut Reads,
) -> anyhow::Result<PlanReport> {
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
        let mut nodes = reads.nodes(source, scope).await?;
        if let Extent::Actions(lost) = extent {
            for node in &mut nodes {
                node.is_lost |= lost.contains(&node.name);
            }
        }
        lacks_nodes = nodes.is_empty();
        plan.set_nodes(nodes);
    }
    let (replacements, mut standstill, mut room_hint) = (plan.replacements(), None, None);
    let mut restraint = None;
    if let Extent::Prospects(move_after) = extent {
        let (inventory, lost) = (
            reads.inventory(source, scope).await?,
            BTreeSet::from([node.to_owned()]),
        );
        let findings = room::check(inventory, &lost, &replacements);
        let survivors = inventory.survivors(&lost);
        (standstill, room_hint) = (survivors.standstill(), findings.hint);
        restraint = survivors.restraint().zip(survivors.earlier_losses());
        plan.set_prospects(Prospects {
            nothing_moves: standstill.is_some(),
            restraint: survivors.restraint(),
            move_after,
            obstacles: findings.obstacles,
        });
    }
    let mut kinds = plan.unreadable_kinds();
    if !lacks_nodes && S::HAS_ALL_NODES {
        kinds.remove(&DecidingKind::Node);
    }
    let hint = source.hint(node, kinds, force.map(|_| reads.refused()).unwrap_or_default());
    let ways_out = reads
        .complete(source, scope, |cache| plan.ways_out(cache))
        .await?;
    let hint = lines(hint.as_deref().into_iter().chain(room_hint));
    let mut report = PlanReport::new(node, &plan, ways_out, force.is_some(), hint)?;
    (report.standstill, report.is_certain) = (standstill, S::HAS_ALL_NODES);
    report.restraint = restraint;
    if let Extent::Prospects(move_after) = extent
        && standstill.is_none()
        && plan.left_alone().is_none()
    {
        let lost = BTreeSet::from([node.to_owned()]);
        report.waiting_services = waiting_services(reads.services(source).await?, &lost, move_after);
    }
    let read_leases = async || {
        let views = source.list::<LeaseView>(Listed::LEASES).await?;
        anyhow::Ok(views.map(|views| views.iter().map(LeaseView::lease).collect()))
    };
    let leases = reads.leases.get_or_try_init(read_leases).await?;
    Ok(report.with_leases(
        leases.as_deref(),
        node,
        plan.node().and_then(|node| node.hostname.as_deref()),
    ))
}

fn waiting_services(
    all: Option<&Services>,
    lost: &BTreeSet<String>,
    move_after: Duration,
) -> Vec<WaitingService> {
    let all = all.filter(|_| !move_after.is_zero());
    all.map(|all| services::waiting(all, lost)).unwrap_or_default()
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
    for name in names {
        let plan = make(
            &name,
            Extent::Prospects(config.move_after),
            source,
            scope,
            config.force.as_ref(),
            &mut reads,
        )
        .await?;
        plans.push((name, plan));
    }
    Ok(overview::texts(&plans, config.json)?)
}

/// The texts of a plan for several nodes at once.
async fn make_group<S: Source>(source: &S, config: &PlanConfig) -> anyhow::Result<(String, String)> {
    let (scope, mut reads, mut plans) = (&config.scope, Reads::default(), Vec::new());
    let lost = group::select(&reads.nodes(source, scope).await?, &config.subject)?;
    for name in &lost {
        let plan = make(name, Extent::Actions(&lost), source, scope, None, &mut reads).await?;
        plans.push((name.clone(), plan));
    }
    reads.inventory(source, scope).await?;
    let services = reads.services(source).await?;
    let waiting = waiting_services(services, &lost, config.move_after);
    let inventory = reads.inventory.as_ref().context("the pods were not read")?;
    let plan = GroupPlan::new(&plans, inventory, services, waiting);
    let output = if config.json {
        plan.json()?
    } else {
        plan.text(&config.subject, S::HAS_ALL_NODES)
    };
    let hints = lines([&overview::hints(&plans), plan.hint.unwrap_or_default()]);
    Ok((output, hints.unwrap_or_default()))
}

/// What `plan --from` prints: the text for standard output, and that for standard error.
///
/// # Errors
/// As for [`from_files`].
pub fn texts_from_files(config: &PlanConfig) -> anyhow::Result<(String, String)> {
    if let Subject::Node(node) = &config.subject {
        let plan = from_files(
            node,
            &config.files,
            &config.scope,
            config.force.as_ref(),
            config.move_after,
        )?;
        return Ok(plan.texts(config.json)?);
    }
    let files = SavedFiles::read(&config.files).map_err(anyhow::Error::msg)?;
    let saved = files.objects().map_err(anyhow::Error::msg)?;
    match config.subject {
        Subject::EachNode => at_once(make_all(&saved, config)),
        _ => at_once(make_group(&saved, config)),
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
            let (scope, force, reads) = (&config.scope, config.force.as_ref(), &mut Reads::default());
            let plan = make(
                node,
                Extent::Prospects(config.move_after),
                &Cluster(api),
                scope,
                force,
                reads,
            )
            .await?;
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

/// Makes the plan for a node from saved lists. `scope`, `force` and `move_after` have the stewards' own options.
///
/// # Errors
/// A file cannot be read, or no file knows the node.
pub fn from_files(
    node: &str,
    files: &[PathBuf],
    scope: &Scope,
    force: Option<&Force>,
    move_after: Duration,
) -> anyhow::Result<PlanReport> {
    let files = SavedFiles::read(files).map_err(anyhow::Error::msg)?;
    let saved = files.objects().map_err(anyhow::Error::msg)?;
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
    let mut report = at_once(make(
        node,
        Extent::Prospects(move_after),
        &saved,
        scope,
        force,
        &mut Reads::default(),
    ))?;
    if saved.lacks_node(node) {
        report.remark = Some(format!(
            "{node} was not checked, as its Node could not be read. If it has an agent and no opt-out, and two other nodes are left, stewards would do this:"
        ));
    }
    Ok(report)
}

/// Makes the plan for a node from the present objects of the cluster. `scope` and `force` have the stewards' own options.
/// It does not look for room for the replacements, because a fence must not wait for a list of all pods.
///
/// # Errors
/// The API server does not answer, or there is no such Node.
pub async fn from_cluster(
    node: &str,
    api: &impl OperatorApi,
    scope: &Scope,
    force: Option<&Force>,
) -> anyhow::Result<PlanReport> {
    make(
        node,
        Extent::Actions(&BTreeSet::new()),
        &Cluster(api),
        scope,
        force,
        &mut Reads::default(),
    )
    .await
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
