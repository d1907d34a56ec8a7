//! `detector cluster fence`: an operator's word that a machine is off. It is a taint that names the boot, and stewards
//! take it as the proof Off.

mod volumes;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::plan::from_cluster;
use crate::read::api::{ClusterApi, has_code};
use crate::read::incident_list::IncidentList;
use crate::read::installation::{Installation, is_stale};
use crate::tell::story::{count, results};
use crate::terminal::paragraph::hang;
use crate::terminal::{confirm, pause, print, print_error, yes};
use detector_controller::Force;
use detector_controller::decide::policy;
use detector_controller::node_incident::NodeIncident;
use detector_core::identity::BootId;
use detector_core::judge::Extent;
use detector_core::mesh_status::MeshStatus;
use detector_core::mode::Mode;
use detector_core::names;
use detector_k8s::http::{Http, MERGE, node_path, patch};
use detector_k8s::objects::Taint;
use detector_k8s::objects::fence::{BootTaint, Fence};
use detector_k8s::read::Read;
use detector_k8s::scope::Scope;
use detector_k8s::view::{ConditionView, LeaseView, NodeView};
use detector_options::plan;
use detector_support::text::{explain_hold, list};

/// Interval between two requests while the command waits.
const POLL: Duration = Duration::from_secs(1);

/// Time from the taint to the commit, besides the option `force-after`. Another steward may have to take over.
const COMMIT_LIMIT: Duration = Duration::from_secs(30);

/// Time for which the replacements are followed. A cloud may need minutes to detach a volume.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);

/// A kubelet that runs has renewed its Lease within this time, in ms. It does so every 10 s.
const FRESH_LEASE_MS: u64 = 20_000;

/// Number of tries for a Node that others change at the same time.
const TRIES: usize = 10;

pub(super) fn command() -> Command {
    Command::new("fence")
        .about("Say that the machine of a dead node is off, so that stewards force its pods. It then needs a reset.")
        .arg(plan::node())
        .arg(yes())
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    let node = options.get_one::<String>("node").cloned().unwrap_or_default();
    let refuse = |reason: String| anyhow!("no fence of {node}: {reason}");
    let (host, installation, mesh) =
        tokio::try_join!(Host::read(api, &node), Installation::read(api), api.mesh_status(),)?;
    let (scope, force) = check_stewards(&installation, mesh.as_ref(), host.now_ms).map_err(refuse)?;
    if let Some(fence) = host.fence() {
        print(&format!(
            "{} `kubectl detector explain {node}` shows its pods.\n",
            fenced(&node, fence)
        ))?;
        return Ok(ExitCode::SUCCESS);
    }
    let boot = host.check(&scope, &force).map_err(refuse)?;

    let plan = from_cluster(&node, api, &scope, Some(&force)).await?;
    if let Some(hint) = &plan.hint {
        bail!(
            "no fence of {node}: its plan is incomplete, so it is not known which pods would be forced. {hint}"
        );
    }
    let pods: Vec<&str> = plan.forced().collect();
    let claims = if pods.is_empty() {
        let claims = volumes::waiting(api, &node, &scope).await;
        claims
            .with_context(|| format!("no fence of {node}: no pod waits, and its volumes could not be read"))?
    } else {
        Vec::new()
    };
    let Some(announcement) = announce(&pods, &claims) else {
        print(&format!(
            "no pod on {node} waits for a proof, nor does a volume, so nothing was changed; `kubectl detector plan {node}` says why\n"
        ))?;
        return Ok(ExitCode::SUCCESS);
    };
    print(&announcement)?;
    print(&plan.data_warning())?;
    let question = format!(
        "If {node} still runs, two pods write to one volume and can destroy its data. Is the machine off?"
    );
    if !confirm(options, &question)? {
        print_error("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }

    add_taint(api, &node, boot, &scope, &force).await?;
    print(&format!(
        "{node} has the taint {}; waiting for the stewards\n",
        names::OUT_OF_SERVICE
    ))?;
    let fence = await_fence(api, &node, boot, force.after + COMMIT_LIMIT).await?;
    print(&format!("{}\n", fenced(&node, fence)))?;
    if !installation.has_incidents {
        print("The resource NodeIncident is missing, so look at the pods yourself.\n")?;
        return Ok(ExitCode::SUCCESS);
    }
    let report = await_recovery(api, &node, boot, &pods).await?;
    print(&describe(&node, &report, &pods))?;
    Ok(ExitCode::from(u8::from(!unforced(&report, &pods).is_empty())))
}

/// Describes the effect of a fence on these pods, or else on the volumes of these claims. None: nothing.
fn announce(pods: &[&str], claims: &[String]) -> Option<String> {
    let first = match (pods, claims) {
        ([], []) => return None,
        ([], _) => format!(
            "No pod waits. Kubernetes will detach the volumes of these claims, whose pods are gone:\n  {}\nThe stewards",
            claims.join("\n  ")
        ),
        _ => format!(
            "The stewards will force {}:\n  {}\nThey",
            count(pods.len(), "waiting pod"),
            pods.join("\n  ")
        ),
    };
    Some(format!(
        "{first} also remove old pods that have a replacement already.\n"
    ))
}

/// Returns the options of the stewards if they would act on the taint. The error says why they would not.
fn check_stewards(
    installation: &Installation,
    mesh: Option<&MeshStatus>,
    now_ms: u64,
) -> Result<(Scope, Force), String> {
    let settings = installation.settings()?;
    let force = settings
        .force
        .ok_or("the stewards do not have the option `force: on`: see deploy/docs/stateful.md")?;
    let mesh = mesh
        .filter(|mesh| !is_stale(mesh, now_ms))
        .ok_or("no steward works: see `kubectl detector status`")?;
    if mesh.mode != Mode::Enforce {
        return Err("the stewards are in mode observe: see deploy/docs/production.md".to_owned());
    }
    if let Some(reason) = &installation.paused {
        return Err(format!("the pause switch is on ({reason})"));
    }
    if let Some(hold) = mesh.hold {
        return Err(format!("all verdicts are on hold: {}", explain_hold(hold)));
    }
    let silent = mesh.nodes.values().filter(|node| node.silent).count();
    if Extent::of(silent, mesh.members) != Extent::UpToAThird {
        return Err(format!(
            "{silent} of {} nodes are silent, and stewards fence no node while more than a third are. \
             If the machine is off, delete its Node instead, which frees its pods",
            mesh.members
        ));
    }
    Ok((settings.scope, force))
}

/// A Node, and the last sign of life of its kubelet. Times are in ms since the epoch.
struct Host {
    view: NodeView,
    /// When the kubelet last renewed its Lease.
    renewed_ms: Option<u64>,
    /// The time of the API server.
    now_ms: u64,
}

impl Host {
    async fn read(api: &ClusterApi, node: &str) -> anyhow::Result<Self> {
        let view: Option<NodeView> = api.get(&node_path(node)).await?;
        let view =
            view.with_context(|| format!("there is no Node {node:?}; `kubectl get nodes` lists the names"))?;
        let lease = Read::KubeletLease {
            node: node.to_owned(),
        }
        .path();
        let (lease, now_ms) = tokio::try_join!(api.get(&lease), api.time_ms())?;
        Ok(Self::new(view, lease.as_ref(), now_ms))
    }

    fn new(view: NodeView, lease: Option<&LeaseView>, now_ms: u64) -> Self {
        Self {
            view,
            renewed_ms: lease.map(LeaseView::renewed_ms),
            now_ms,
        }
    }

    /// The fence, unless the Node shows a later boot.
    fn fence(&self) -> Option<Fence> {
        self.view.node(&Scope::default()).present_fence()
    }

    /// Returns the boot that has ended. The error says why the host may live, or why the taint would lead to nothing.
    fn check(&self, scope: &Scope, force: &Force) -> Result<BootId, String> {
        let node = self.view.node(scope);
        match node.reachable.as_deref() {
            Some(names::REASON) => {}
            Some("Leaving") => return Err(
                "it is still shutting down: try again when it is Dead. If its shutdown hangs, cut its power"
                    .to_owned(),
            ),
            _ if !node.has_key => {
                return Err("it has no agent, so stewards do not notice its death".to_owned());
            }
            _ => {
                return Err(
                    "the stewards have not declared it dead, so the host may run: see `kubectl detector status`. \
                     After a power-off, try again in 2 s"
                        .to_owned(),
                );
            }
        }
        if let Some(renewed_ms) = self.renewed_ms {
            let verdict_ms = self
                .view
                .condition(names::REACHABLE)
                .and_then(ConditionView::since_ms);
            // The time of a condition is rounded down to seconds.
            let is_after_verdict = verdict_ms.is_none_or(|ms| renewed_ms >= ms.saturating_add(1_000));
            if is_after_verdict && self.now_ms < renewed_ms.saturating_add(FRESH_LEASE_MS) {
                return Err(format!(
                    "its kubelet renewed its Lease {} s ago, after the verdict, so the host runs. Power it off, and try again in {} s",
                    self.now_ms.saturating_sub(renewed_ms) / 1_000,
                    FRESH_LEASE_MS / 1_000
                ));
            }
        }
        if node.is_observed {
            return Err(
                "stewards only observe it, as their option enforce-nodes names other nodes".to_owned(),
            );
        }
        if node.is_reserved() {
            return Err("stewards fence no tainted node of the control plane".to_owned());
        }
        if let Some(reason) = policy::why_spared(&node, Some(force)) {
            return Err(format!("stewards leave it alone: {reason}"));
        }
        // A Node can have only one taint with this key and effect.
        let is_in_the_way =
            |taint: &Taint| taint.key == names::OUT_OF_SERVICE && taint.effect == names::NO_SCHEDULE;
        if node.taints.iter().any(is_in_the_way) {
            return Err(format!(
                "it has the taint out-of-service already, and that has led to no fence. A taint that is older than the host's last \
                 sign of life proves nothing. Remove it with {}, wait 5 s, and run this command again. If it is newer, \
                 `kubectl detector explain {}` says what is missing",
                untaint_command(&node.name),
                node.name
            ));
        }
        let boot = self.view.boot();
        boot.ok_or_else(|| "its Node has no bootID, and a proof is about one boot".to_owned())
    }

    /// The request that adds the taint. It replaces all taints, so the API server must refuse it if the Node has changed.
    fn taint(&self, boot: BootId) -> Http {
        let mut node = self.view.node(&Scope::default());
        node.taints.push(BootTaint::Operator(boot).taint());
        let body =
            json!({"metadata": {"resourceVersion": node.resource_version}, "spec": {"taints": node.taints}});
        patch(node_path(&node.name), MERGE, body)
    }
}

/// The command that removes the taint from a Node, in backquotes.
pub(super) fn untaint_command(node: &str) -> String {
    format!(
        "`kubectl taint node {node} {}:{}-`",
        names::OUT_OF_SERVICE,
        names::NO_SCHEDULE
    )
}

/// Checks the host again before each try, because the user may have thought for a while.
async fn add_taint(
    api: &ClusterApi,
    node: &str,
    boot: BootId,
    scope: &Scope,
    force: &Force,
) -> anyhow::Result<()> {
    for _ in 0..TRIES {
        let host = Host::read(api, node).await?;
        match host.check(scope, force) {
            Ok(present) if present == boot => {}
            Ok(_) => bail!("no fence of {node}: it has rebooted in the meantime"),
            // Another proof was faster.
            Err(_) if host.fence().is_some() => return Ok(()),
            Err(reason) => bail!("no fence of {node}: {reason}"),
        }
        match api.send::<Value>(&host.taint(boot)).await {
            Err(error) if has_code(&error, 409) => {}
            done => return done.map(drop),
        }
    }
    bail!("no fence of {node}: others change the Node all the time; run this command again")
}

/// Repeats `look` until it finds something. None: the time is over, perhaps during a slow request.
#[expect(
    clippy::disallowed_methods,
    reason = "a user waits for a change in the cluster"
)]
async fn poll_for<T>(
    limit: Duration,
    mut look: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<Option<T>> {
    let polls = async {
        loop {
            if let Some(found) = look().await? {
                return Ok(found);
            }
            pause(POLL).await;
        }
    };
    tokio::time::timeout(limit, polls).await.ok().transpose()
}

/// Waits for the commit of a steward.
async fn await_fence(api: &ClusterApi, node: &str, boot: BootId, limit: Duration) -> anyhow::Result<Fence> {
    let look = async || {
        let host = Host::read(api, node).await?;
        if !BootTaint::Operator(boot).holds_in(host.view.boot()) {
            bail!("{node} has rebooted, so the stewards force no more pods, and remove the taint");
        }
        Ok(host.fence())
    };
    if let Some(fence) = poll_for(limit, look).await? {
        return Ok(fence);
    }
    let missing = incident(api, node, boot).await?.force.unwrap_or_default().missing;
    let missing: String = missing.iter().map(|reason| format!(" {reason}.")).collect();
    bail!(
        "no steward has fenced {node} within {} s: see `kubectl detector explain {node}`.{missing} The taint stays. \
         If the machine runs after all, remove it at once: {}",
        limit.as_secs(),
        untaint_command(node)
    )
}

/// The newest incident of this boot. It is empty if there is none.
async fn incident(api: &ClusterApi, node: &str, boot: BootId) -> anyhow::Result<NodeIncident> {
    let incidents = IncidentList::from_cluster(api).await?.incidents.into_iter();
    let mut reports = incidents.map(|incident| incident.report);
    let own = reports.rfind(|report| report.node == node && [boot, BootId(0)].contains(&report.boot));
    Ok(own.unwrap_or_default())
}

/// Waits until these pods have Ready replacements, or the time is over. Returns the last state of the incident.
async fn await_recovery(
    api: &ClusterApi,
    node: &str,
    boot: BootId,
    pods: &[&str],
) -> anyhow::Result<NodeIncident> {
    let mut report = NodeIncident::default();
    let look = async || {
        report = incident(api, node, boot).await?;
        Ok(has_recovered(&report, pods).then_some(()))
    };
    poll_for(RECOVERY_LIMIT, look).await?;
    Ok(report)
}

/// Those of these pods whose forced delete the API server has not accepted.
fn unforced<'a>(report: &NodeIncident, pods: &[&'a str]) -> Vec<&'a str> {
    let forced_ms = |name: &str| report.pods.get(name)?.force.as_ref()?.written_ms;
    pods.iter()
        .copied()
        .filter(|name| forced_ms(name).is_none())
        .collect()
}

/// Workloads appear in the report after their pods, so it is complete once they account for all pods. That of an old pod
/// that was replaced before its forced delete does not count as forced.
fn has_recovered(report: &NodeIncident, pods: &[&str]) -> bool {
    let workloads = || report.workloads.values();
    let followed = workloads().fold(0, |sum: usize, workload| sum.saturating_add(workload.pods));
    unforced(report, pods).is_empty()
        && followed >= report.followed_pods().count()
        && workloads().all(|workload| !workload.forced || workload.state.is_final())
}

fn fenced(node: &str, fence: Fence) -> String {
    format!(
        "{node} is fenced (proof {}), and gets no pods until it is reset. Do not shut it down cleanly.",
        fence.proof.word()
    )
}

/// What came of these pods.
fn describe(node: &str, report: &NodeIncident, pods: &[&str]) -> String {
    let mut forced = report.clone();
    forced.workloads.retain(|_, workload| workload.forced);
    let mut text: String = results::workloads(&forced)
        .iter()
        .map(|line| hang("- ", line))
        .collect();
    if !text.is_empty() {
        text.insert_str(0, "Counted from the node's death:\n");
    }
    let unforced = unforced(report, pods);
    if !unforced.is_empty() {
        text.push_str(&format!(
            "No forced delete is recorded for {}.\n",
            list(&unforced)
        ));
    }
    if !has_recovered(report, pods) {
        text.push_str(&format!(
            "`kubectl detector explain {node}` shows how it goes on.\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests;
