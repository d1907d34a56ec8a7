//! Whether MetalLB moves its addresses when stewards withdraw a node.

use serde_json::json;

use super::facts::{Advertisement, Facts, Pool};
use super::finding::Finding;
use detector_core::names::WITHDRAWN;
use detector_k8s::view::Meta;
use detector_support::diagnosis::Level;
use detector_support::text::list;

const CHECK: &str = "outside addresses";
const DOCS: &str = "deploy/docs/traffic.md#metallb";

pub(super) const PATH: &str = "/apis/metallb.io/v1beta1/l2advertisements";
pub(super) const POOLS: &str = "/apis/metallb.io/v1beta1/ipaddresspools";

/// MetalLB announces nothing from a Node with this label, unless it is told to ignore it.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

impl Advertisement {
    fn has_selector(&self) -> bool {
        let selectors = &self.spec.node_selectors;
        !selectors.is_empty() && selectors.iter().all(|selector| selector.excludes(WITHDRAWN))
    }

    /// A pool without a name stands for those that cannot be read.
    fn covers(&self, Pool { metadata }: &Pool) -> bool {
        let (names, selectors) = (&self.spec.ip_address_pools, &self.spec.ip_address_pool_selectors);
        metadata.name.is_empty()
            || (names.is_empty() && selectors.is_empty())
            || names.contains(&metadata.name)
            || selectors.iter().any(|one| one.selects(&metadata.labels))
    }

    /// The command that adds our label to each of its selectors.
    fn command(&self) -> String {
        let expression = json!({"key": WITHDRAWN, "operator": "DoesNotExist"});
        let selectors = self.spec.node_selectors.iter().enumerate();
        let open = selectors.filter(|(_, selector)| !selector.excludes(WITHDRAWN));
        let additions = Vec::from_iter(open.map(|(index, selector)| {
            let path = format!("/spec/nodeSelectors/{index}/matchExpressions");
            if selector.has_expressions() {
                json!({"op": "add", "path": path + "/-", "value": expression})
            } else {
                json!({"op": "add", "path": path, "value": [expression]})
            }
        }));
        let (kind, patch) = if additions.is_empty() {
            (
                "merge",
                json!({"spec": {"nodeSelectors": [{"matchExpressions": [expression]}]}}),
            )
        } else {
            ("json", json!(additions))
        };
        let Meta { namespace, name, .. } = &self.metadata;
        format!("kubectl -n {namespace} patch l2advertisement {name} --type {kind} -p '{patch}'")
    }
}

/// Whether the addresses of a pool have a second node to move to. MetalLB unites the nodes of all its advertisements.
fn has_successor(pool: &Pool, facts: &Facts) -> bool {
    let of_pool = facts.advertisements.iter().filter(|one| one.covers(pool));
    let is_for_all = of_pool.clone().any(|one| one.spec.node_selectors.is_empty());
    let selectors = of_pool.flat_map(|one| &one.spec.node_selectors);
    let labels = facts.nodes.iter().map(|node| &node.metadata.labels);
    let (excluded, others): (Vec<_>, Vec<_>) = labels
        .filter(|labels| is_for_all || selectors.clone().any(|one| one.selects(labels)))
        .partition(|labels| labels.contains_key(EXCLUDED));
    // If all have the label, MetalLB must be ignoring it.
    others.len() > 1 || (others.is_empty() && excluded.len() > 1)
}

/// None: no address of MetalLB could move, or the user may not see that.
pub(super) fn finding(facts: &Facts) -> Option<Finding> {
    let unknown = facts.pools.is_empty().then(Pool::default);
    let pools = facts.pools.iter().chain(&unknown);
    let (movable, fixed): (Vec<_>, Vec<_>) = pools.partition(|pool| has_successor(pool, facts));
    let (ready, lacking): (Vec<_>, Vec<_>) = (facts.advertisements.iter())
        .filter(|one| movable.iter().any(|pool| one.covers(pool)))
        .partition(|one| one.has_selector());
    if lacking.is_empty() {
        let found = "in mode enforce, MetalLB moves the addresses of a lost node after move-after";
        return (!ready.is_empty()).then(|| Finding::fine(CHECK, found, DOCS));
    }
    let name = |one: &&Advertisement| format!("{}/{}", one.metadata.namespace, one.metadata.name);
    let names = list(&Vec::from_iter(lacking.iter().map(name)));
    let found = format!("MetalLB needs 5 to 9 s to move an address away from a dead node, with {names}");
    let advice =
        "let it follow our label. A pause longer than move-after then ends the connections to that address";
    // Our label would take the only node from the other pool of such an advertisement.
    let fix = |one: &&Advertisement| match fixed.iter().find(|pool| one.covers(pool)) {
        Some(pool) => name(one) + &format!(": first give the pool {} a second node", pool.metadata.name),
        None => one.command(),
    };
    Some(Finding {
        lines: lacking.iter().map(fix).collect(),
        ..Finding::new(CHECK, Level::Fine, found, advice, DOCS)
    })
}
