//! IO: `detector plan`. It reads what decides about the pods of a node, from an API server or from files.

mod group;
mod overview;
mod report;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use futures::FutureExt as _;
use futures::future::join_all;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use crate::kube::saved_objects::{SavedFiles, SavedObjects};
use detector_controller::Force;
use detector_controller::cache::Cache;
use detector_controller::plan::{DecidingKind, NodePlan};
use detector_k8s::call::{Call, build_request};
use detector_k8s::http::get;
use detector_k8s::objects::Node;
use detector_k8s::objects::lease::{LIST_PATH, Lease};
use detector_k8s::objects::selector::NodeSelector;
use detector_k8s::read::Read;
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::view::{LeaseView, NodeView, Page, ResourceClaimView};
use detector_options::plan::{PlanConfig, Subject};
use detector_support::operator::OperatorApi;
use group::{GroupPlan, Inventory};
pub use report::PlanReport;

/// Number of requests at once.
const PARALLEL: usize = 8;

/// Nodes come in pages, because 5,000 of them would not arrive within the time limit of one request.
const NODES_PATH: &str = "/api/v1/nodes?limit=500";

/// The versions of `resource.k8s.io` that a cluster may serve, the newest first.
const RESOURCE_VERSIONS: [&str; 3] = ["v1", "v1beta2", "v1beta1"];

/// The reads so far. The search for ways out plans each pod again, and the plans of several nodes share most objects.
#[derive(Default)]
struct Reads {
    cache: Cache,
    nodes: OnceCell<Option<Vec<Node>>>,
    leases: OnceCell<Option<Vec<Lease>>>,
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

    /// None: they could not be read.
    async fn nodes(&self, scope: &Scope) -> anyhow::Result<Option<Vec<Node>>>;

    /// What a plan for several nodes needs.
    async fn inventory(&self) -> anyhow::Result<Inventory>;

    /// The Nodes that can use the devices of a ResourceClaim. None: it could not be read.
    async fn resource_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Option<NodeSelector>>;

    /// None: they could not be read.
    async fn leases(&self) -> anyhow::Result<Option<Vec<Lease>>>;

    /// Tells how to get the objects that could not be read. `others` are resources that only a proof needs.
    fn hint(&self, node: &str, kinds: BTreeSet<DecidingKind>, others: BTreeSet<&str>) -> Option<String>;
}

async fn make<S: Source>(
    node: &str,
    source: &S,
    scope: &Scope,
    force: Option<&Force>,
    reads: &mut Reads,
) -> anyhow::Result<PlanReport> {
    let mut plan = reads
        .complete(source, scope, |cache| NodePlan::new(node, force, cache))
        .await?;
    for (namespace, name) in plan.needed_resource_claims() {
        let nodes = source.resource_claim(&namespace, &name).await?;
        plan.set_resource_claim(namespace, name, nodes);
    }
    let mut lacks_nodes = false;
    if plan.needs_nodes() {
        let nodes = reads.nodes.get_or_try_init(|| source.nodes(scope)).await?;
        lacks_nodes = nodes.is_none();
        plan.set_nodes(nodes.clone().unwrap_or_default());
    }
    let mut kinds = plan.unreadable_kinds();
    if !lacks_nodes && S::HAS_ALL_NODES {
        kinds.remove(&DecidingKind::Node);
    }
    let hint = source.hint(node, kinds, force.map(|_| reads.refused()).unwrap_or_default());
    let ways_out = reads
        .complete(source, scope, |cache| plan.ways_out(cache))
        .await?;
    let report = PlanReport::new(node, &plan, ways_out, force.is_some(), hint)?;
    let leases = reads.leases.get_or_try_init(|| source.leases()).await?;
    Ok(report.with_leases(
        leases.as_deref(),
        node,
        plan.node().and_then(|node| node.hostname.as_deref()),
    ))
}

/// The texts of `plan --all-nodes`.
async fn make_all(source: &impl Source, config: &PlanConfig) -> anyhow::Result<(String, String)> {
    let (scope, mut reads, mut plans) = (&config.scope, Reads::default(), Vec::new());
    let nodes = reads.nodes.get_or_try_init(|| source.nodes(scope)).await?;
    let names: Vec<String> = nodes.iter().flatten().map(|node| node.name.clone()).collect();
    ensure!(
        !names.is_empty(),
        "no Node could be read; --all-nodes needs the output of `kubectl get nodes -o json`, or the right to run it"
    );
    for name in names {
        let plan = make(&name, source, scope, config.force.as_ref(), &mut reads).await?;
        plans.push((name, plan));
    }
    Ok(overview::texts(&plans, config.json)?)
}

/// The texts of a plan for several nodes at once.
async fn make_group(source: &impl Source, config: &PlanConfig) -> anyhow::Result<(String, String)> {
    let inventory = source.inventory().await?;
    let lost = inventory.select(&config.subject)?;
    let nodes = inventory.nodes_without(&lost, &config.scope);
    let mut reads = Reads {
        nodes: OnceCell::from(Some(nodes.clone())),
        ..Reads::default()
    };
    let mut plans = Vec::new();
    for name in lost {
        let plan = make(&name, source, &config.scope, None, &mut reads).await?;
        plans.push((name, plan));
    }
    let plan = GroupPlan::new(&plans, &nodes, &inventory);
    let output = if config.json {
        plan.json()?
    } else {
        plan.text(&config.subject)
    };
    Ok((output, overview::hints(&plans)))
}

/// What `plan --from` prints: the text for standard output, and that for standard error.
///
/// # Errors
/// As for [`from_files`].
pub fn texts_from_files(config: &PlanConfig) -> anyhow::Result<(String, String)> {
    if let Subject::Node(node) = &config.subject {
        let plan = from_files(node, &config.files, &config.scope, config.force.as_ref())?;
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
            let plan = from_cluster(node, api, &config.scope, config.force.as_ref()).await?;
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

/// Makes the plan for a node from saved lists. `scope` and `force` have the stewards' own options.
///
/// # Errors
/// A file cannot be read, or no file knows the node.
pub fn from_files(
    node: &str,
    files: &[PathBuf],
    scope: &Scope,
    force: Option<&Force>,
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
    at_once(make(node, &saved, scope, force, &mut Reads::default()))
}

/// Makes the plan for a node from the present objects of the cluster. `scope` and `force` have the stewards' own options.
///
/// # Errors
/// The API server does not answer, or there is no such Node.
pub async fn from_cluster(
    node: &str,
    api: &impl OperatorApi,
    scope: &Scope,
    force: Option<&Force>,
) -> anyhow::Result<PlanReport> {
    make(node, &Cluster(api), scope, force, &mut Reads::default()).await
}

impl Source for SavedObjects<'_> {
    const HAS_ALL_NODES: bool = false;

    async fn read(&self, call: &Call, scope: &Scope) -> anyhow::Result<Outcome> {
        self.answer(call, scope).map_err(anyhow::Error::msg)
    }

    async fn nodes(&self, scope: &Scope) -> anyhow::Result<Option<Vec<Node>>> {
        self.nodes(scope).map(Some).map_err(anyhow::Error::msg)
    }

    async fn inventory(&self) -> anyhow::Result<Inventory> {
        let nodes = self.node_views().map_err(anyhow::Error::msg)?;
        let (pods, slices) = (self.pod_views(), self.slice_views());
        Ok(Inventory {
            nodes,
            pods: pods.map_err(anyhow::Error::msg)?,
            slices: slices.map_err(anyhow::Error::msg)?,
        })
    }

    async fn resource_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Option<NodeSelector>> {
        self.resource_claim(namespace, name).map_err(anyhow::Error::msg)
    }

    async fn leases(&self) -> anyhow::Result<Option<Vec<Lease>>> {
        self.leases().map_err(anyhow::Error::msg)
    }

    fn hint(&self, node: &str, kinds: BTreeSet<DecidingKind>, others: BTreeSet<&str>) -> Option<String> {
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
        let lines = self.remarks().into_iter().chain(hint);
        lines.reduce(|all, next| all + "\n" + &next)
    }
}

struct Cluster<'a, A>(&'a A);

impl<A: OperatorApi> Source for Cluster<'_, A> {
    const HAS_ALL_NODES: bool = true;

    async fn read(&self, call: &Call, scope: &Scope) -> anyhow::Result<Outcome> {
        ask(self.0, call, scope).await
    }

    async fn nodes(&self, scope: &Scope) -> anyhow::Result<Option<Vec<Node>>> {
        let nodes = list::<NodeView>(self.0, NODES_PATH).await?;
        Ok(nodes.map(|nodes| nodes.iter().map(|view| view.node(scope)).collect()))
    }

    async fn inventory(&self) -> anyhow::Result<Inventory> {
        Ok(Inventory {
            nodes: list(self.0, NODES_PATH).await?.unwrap_or_default(),
            pods: list(self.0, "/api/v1/pods?limit=500").await?,
            slices: list(self.0, "/apis/discovery.k8s.io/v1/endpointslices?limit=500").await?,
        })
    }

    async fn resource_claim(&self, namespace: &str, name: &str) -> anyhow::Result<Option<NodeSelector>> {
        for version in RESOURCE_VERSIONS {
            let path =
                format!("/apis/resource.k8s.io/{version}/namespaces/{namespace}/resourceclaims/{name}");
            let reply = self
                .0
                .exchange(&get(path.clone()))
                .await
                .map_err(anyhow::Error::msg)?;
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

    async fn leases(&self) -> anyhow::Result<Option<Vec<Lease>>> {
        let leases = list::<LeaseView>(self.0, LIST_PATH).await?;
        Ok(leases.map(|leases| leases.iter().map(LeaseView::lease).collect()))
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
        let reply = api
            .exchange(&get(path.clone()))
            .await
            .map_err(anyhow::Error::msg)?;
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
    let reply = api.exchange(&request).await;
    let reply = reply.map_err(anyhow::Error::msg)?;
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
