//! The subcommand `detector plan`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::raw::{ConfigError, Role};
use super::{config_file, flags, is_json, raw, steward, table};
use detector_controller::Force;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::scope::Scope;

/// Options of the steward that `detector plan` has, too.
const OPTIONS: &[&str] = &[
    table::ENFORCE_NODES.name,
    table::ENFORCE_NAMESPACES.name,
    table::PROTECT_NODES.name,
    table::PROTECT_REMOVED_NODES.name,
    table::RELEASE_PODS.name,
    table::RELEASE_LEASES.name,
    table::MOVE_AFTER.name,
    table::FORCE.name,
    table::FORCE_DRIVERS.name,
    table::FORCE_OFF_TAINTS.name,
];

/// The resources that a plan reads and that each cluster has, for `kubectl get`.
pub const RESOURCES: &str = "nodes,namespaces,pods,pvc,pv,rc,replicasets,deployments,jobs,services,endpointslices,leases,csidrivers,\
    volumeattachments,resourcequotas,mutatingwebhookconfigurations,validatingwebhookconfigurations";

/// The validated options of `detector plan`.
#[derive(Debug)]
pub struct PlanConfig {
    /// The nodes to plan for.
    pub subject: Subject,
    /// Saved lists of objects. Empty: ask the API server.
    pub files: Vec<PathBuf>,
    /// Access to Kubernetes. None: the service account of the pod.
    pub kubeconfig: Option<PathBuf>,
    /// The nodes and namespaces in the stewards' own options.
    pub scope: Scope,
    /// The stewards' options of the forced move. None: it is off.
    pub force: Option<Force>,
    /// The silence after which they give pods up. None: each node has its own.
    pub move_after: Option<Duration>,
    /// The Leases that they release.
    pub release_leases: Vec<LeaseName>,
    /// Whether to print JSON lines instead of a table.
    pub json: bool,
}

/// The nodes that a plan is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The Node with this name.
    Node(String),
    /// All Nodes, each on its own.
    EachNode,
    /// The Nodes with these names, all at once.
    Nodes(Vec<String>),
    /// The Nodes of this zone, all at once.
    Zone(String),
}

/// Defines `detector plan`.
#[must_use]
pub fn command() -> Command {
    cluster_command().args(flags(|option| option.name == table::KUBECONFIG.name))
}

/// The argument `NODE`.
#[must_use]
pub fn node() -> Arg {
    Arg::new("node")
        .value_name("NODE")
        .required(true)
        .value_parser(clap::builder::NonEmptyStringValueParser::new())
        .help("Name of the Node")
}

/// Defines `detector cluster plan`. All commands of `detector cluster` have their own option for the kubeconfig.
#[must_use]
pub fn cluster_command() -> Command {
    Command::new("plan")
        .about("Print what stewards would do with the pods of a node, or of a whole zone, if it died now")
        .arg(
            node()
                .required(false)
                .required_unless_present_any(["all-nodes", "zone"])
                .action(ArgAction::Append)
                .help("Name of the Node. With several, it prints what the loss of all at once would do."),
        )
        .arg(
            Arg::new("zone")
                .long("zone")
                .value_name("NAME")
                .value_parser(clap::builder::NonEmptyStringValueParser::new())
                .conflicts_with_all(["node", "all-nodes"])
                .help("Print what the loss of this zone would do: to Services, stewards and etcd, and whether the pods fit elsewhere"),
        )
        .arg(
            Arg::new("all-nodes")
                .long("all-nodes")
                .action(ArgAction::SetTrue)
                .conflicts_with("node")
                .help("Print one row for each node instead: how many of its pods would move"),
        )
        .arg(
            Arg::new("from")
                .long("from")
                .value_name("FILES")
                .value_delimiter(',')
                .value_parser(clap::value_parser!(PathBuf))
                .action(ArgAction::Append)
                .help(format!(
                    "Saved lists instead of the API server, with commas between them: JSON, YAML, the output of \
                     `kubectl cluster-info dump`, directories, or - for standard input. Up to 2 GiB in all, and 128 MiB \
                     in a YAML file. \
                     `kubectl get {RESOURCES} -A -o json` \
                     prints all that is needed, except for resourceclaims, and MetalLB's servicel2statuses.",
                )),
        )
        .arg(
            crate::output("table")
                .help("Format of the plan: table, or json (a line for each pod, with pod, action, why, wait, force, cannot_start, way_out, node_nothing_moves, node_move_share, node_losses, node_waiting_services, node_unchecked and node_leases)"),
        )
        .arg(config_file())
        .args(flags(|option| OPTIONS.contains(&option.name)))
}

/// Validates the options of both commands. `environment` looks up an environment variable.
///
/// # Errors
/// The first invalid value.
pub fn config(
    matches: &ArgMatches,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<PlanConfig, ConfigError> {
    let raw = raw(Role::Steward, matches, environment)?;
    let nodes: Vec<String> = matches.get_many("node").into_iter().flatten().cloned().collect();
    let subject = match (matches.get_one::<String>("zone"), nodes.as_slice()) {
        (Some(zone), _) => Subject::Zone(zone.clone()),
        (None, []) => Subject::EachNode,
        (None, [node]) => Subject::Node(node.clone()),
        (None, _) => Subject::Nodes(nodes),
    };
    Ok(PlanConfig {
        subject,
        files: matches.get_many("from").into_iter().flatten().cloned().collect(),
        kubeconfig: raw.get(table::KUBECONFIG)?,
        scope: steward::scope(&raw)?,
        force: steward::force(&raw)?,
        move_after: raw.get(table::MOVE_AFTER)?,
        release_leases: raw.get(table::RELEASE_LEASES)?,
        json: is_json(matches),
    })
}
