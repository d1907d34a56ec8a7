//! A death in a cluster that has what production clusters have: webhooks, a distant API server, or a control plane on
//! the nodes. The bench repeats these scenarios, and the tests check each one.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use detector_controller::incident::IncidentRecord;

use super::gap::Reaction;
use super::round::{Goal, PROXY_IDLE, Round, await_alive, await_recovery};
use super::{Timeline, Watcher};
use crate::api::Cluster;
use crate::lab::{Lab, Launcher};
use crate::machine::Cut;
use crate::options::{DetectorOptions, Options};
use crate::progress::Progress;
use crate::wait::until;
use crate::webhook::{self, FailurePolicy, Rule, Webhook};
use crate::workload::{NGINX, NGINX_PODS, nginx_on, remove_pods, scale};

/// The node that dies. The lab's own clients use the API server of the first node, so their watches go on.
pub const VICTIM: &str = "node-3";
/// The nodes that live.
pub const SURVIVORS: [&str; 2] = ["node-1", "node-2"];
/// Number of pods of nginx on the victim.
pub const VICTIM_PODS: usize = 2;
/// The Leases of the control plane, as the option `release-leases` takes them.
pub const LEASES: [&str; 2] = [
    "kube-system/kube-scheduler",
    "kube-system/kube-controller-manager",
];

const NODES: [&str; 3] = [SURVIVORS[0], SURVIVORS[1], VICTIM];
/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(90);
/// Stewards have noticed a new distance after this time, as they have long since in a real cluster.
const DISTANCE_NOTICED: Duration = Duration::from_secs(3);

/// Round trip to a distant API server.
const DISTANCE: Duration = Duration::from_millis(100);

/// A policy engine that needs longer than the first try of a steward's write. Its pods survive.
pub const SLOW_WEBHOOK: Webhook = Webhook {
    rule: Rule::ValidatePods,
    failure_policy: FailurePolicy::Ignore,
    delay: Duration::from_millis(600),
    nodes: &SURVIVORS,
    cold_start: Duration::ZERO,
};

/// A policy engine that loses one of its three pods.
pub const REPLICATED_WEBHOOK: Webhook = Webhook {
    rule: Rule::ValidatePods,
    failure_policy: FailurePolicy::Fail,
    delay: Duration::ZERO,
    nodes: &NODES,
    cold_start: Duration::ZERO,
};

/// A policy engine that loses its only pod. No pod can be changed or created until its replacement has started.
pub const SINGLE_WEBHOOK: Webhook = Webhook {
    nodes: &[VICTIM],
    cold_start: Duration::from_secs(5),
    ..REPLICATED_WEBHOOK
};

/// Where the control plane runs. A lab cannot change this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlPlane {
    /// Beside the nodes.
    Near,
    /// Beside the nodes, with a round trip of 100 ms.
    Distant,
    /// On all three nodes.
    Stacked,
    /// The same, and the stewards release its [`LEASES`].
    StackedWithRelease,
    /// On all three nodes, without aggregator routing: API servers call a webhook through kube-proxy.
    StackedWithoutRouting,
}

/// The cluster in which the victim dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scenario {
    /// Where the control plane runs.
    pub control_plane: ControlPlane,
    /// Whether the victim leads etcd, the controller manager and the scheduler of a stacked control plane. Otherwise
    /// it leads none.
    pub victim_leads: bool,
    /// The webhook, if there is one.
    pub webhook: Option<Webhook>,
}

impl Scenario {
    /// No webhook, and no leader on the victim.
    #[must_use]
    pub const fn new(control_plane: ControlPlane) -> Self {
        Self {
            control_plane,
            victim_leads: false,
            webhook: None,
        }
    }

    /// The same with a webhook.
    #[must_use]
    pub const fn with(self, webhook: Webhook) -> Self {
        Self {
            webhook: Some(webhook),
            ..self
        }
    }

    /// The same with all leaders on the victim.
    #[must_use]
    pub const fn with_leaders(self) -> Self {
        Self {
            victim_leads: true,
            ..self
        }
    }

    fn place_leaders(self, lab: &Lab) -> Result<()> {
        if !self.control_plane.is_stacked() {
            return Ok(());
        }
        lab.move_leaders_to(if self.victim_leads { VICTIM } else { SURVIVORS[0] })
    }
}

impl ControlPlane {
    const fn is_stacked(self) -> bool {
        match self {
            Self::Near | Self::Distant => false,
            Self::Stacked | Self::StackedWithRelease | Self::StackedWithoutRouting => true,
        }
    }
}

/// The programs that a lab runs.
#[derive(Debug)]
pub struct Programs<'a> {
    /// The program `lab`.
    pub launcher: Launcher,
    /// The program `webhook`.
    pub webhook: &'a Path,
    /// The detector.
    pub detector: &'a Path,
}

/// Starts a lab of three nodes with nginx. The chart installs the detector, in mode `enforce`.
pub fn up(control_plane: ControlPlane, programs: &Programs<'_>, profile: &str) -> Result<Lab> {
    let options = options(control_plane, programs.detector, profile, &[]);
    let lab = Lab::up(&options, &programs.launcher, &mut Progress::terminal())?;
    lab.apply(NGINX)?;
    webhook::install(&lab, programs.webhook)?;
    Ok(lab)
}

/// The options of that lab, with further values for the chart.
pub(super) fn options(
    control_plane: ControlPlane,
    detector: &Path,
    profile: &str,
    more: &[String],
) -> Options {
    let mut values = vec!["mode=enforce".to_owned(), format!("options.profile={profile}")];
    if control_plane == ControlPlane::StackedWithRelease {
        values.push(format!("steward.options.release-leases={{{}}}", LEASES.join(",")));
    }
    values.extend_from_slice(more);
    Options {
        stacked: control_plane.is_stacked(),
        aggregator_routing: control_plane != ControlPlane::StackedWithoutRouting,
        api_delay: (control_plane == ControlPlane::Distant).then_some(Duration::ZERO),
        detector: Some(DetectorOptions {
            chart: Some(values),
            ..DetectorOptions::new(detector, profile, "enforce")
        }),
        ..Options::unique("production")
    }
}

/// One death in a scenario. No client sends requests.
#[derive(Debug)]
pub struct Trial<'a> {
    lab: &'a Lab,
    scenario: Scenario,
    nginx: Round<'a>,
    /// The webhook's pods, if the victim has one of them.
    backends: Option<Round<'a>>,
}

/// What came of a cut.
#[derive(Debug)]
pub struct Outcome {
    /// The cut itself.
    pub cut: Cut,
    /// The times of nginx.
    pub timeline: Timeline,
    /// Time from the cut until the replacement of the webhook's pod was Ready, in ms.
    pub webhook_ready: Option<f64>,
    /// Records of the stewards since the trial began.
    pub records: Vec<IncidentRecord>,
}

impl<'a> Trial<'a> {
    /// Sets the scenario up in a lab with its control plane, and waits until the cluster is idle.
    pub fn prepare(lab: &'a Lab, scenario: Scenario) -> Result<Self> {
        scenario.place_leaders(lab)?;
        let start = |webhook: Webhook| webhook.start(lab, LIMIT);
        let webhook = beside(|| spread_evenly(lab), || scenario.webhook.map(start).transpose())?;
        let idle = Instant::now() + PROXY_IDLE;
        let loses_backend = scenario.webhook.filter(|webhook| webhook.nodes.contains(&VICTIM));
        let trial = Self {
            lab,
            scenario,
            nginx: Round::of_nginx(lab, &[VICTIM])?,
            backends: loses_backend
                .map(|_| Watcher::in_namespace(lab, webhook::NAME, webhook::NAME))
                .transpose()?
                .map(|watcher| Round::watching(lab, &[VICTIM], watcher)),
        };
        if let Some(webhook) = &webhook {
            webhook.register(lab)?;
            trial.for_each_api_server(|server| webhook.await_calls(server, LIMIT))?;
        }
        await_alive(lab, LIMIT)?;
        for round in [&trial.nginx].into_iter().chain(&trial.backends) {
            round.await_pods(LIMIT)?;
        }
        if scenario.control_plane == ControlPlane::Distant {
            lab.set_api_delay(DISTANCE)?;
            std::thread::sleep(DISTANCE_NOTICED);
        }
        std::thread::sleep(idle.saturating_duration_since(Instant::now()));
        Ok(trial)
    }

    /// Cuts the victim's power, and waits until the replacements of nginx are Ready. If they are not Ready within the
    /// limit, their time is missing.
    ///
    /// # Errors
    /// Fails if the leaders have moved since the preparation, or if the lab has ended.
    pub fn cut(&self, limit: Duration) -> Result<Outcome> {
        if self.scenario.victim_leads {
            let leaders = self.lab.leaders()?;
            ensure!(leaders.all_on(VICTIM), "not all on {VICTIM}: {leaders:?}");
        }
        let cut = self.nginx.cut_power()?;
        self.nginx.await_goal(cut.started, Goal::Replaced, limit)?;
        let Reaction { records, timeline } = self.nginx.read(cut.started, &[])?;
        Ok(Outcome {
            cut,
            timeline,
            webhook_ready: self
                .backends
                .as_ref()
                .and_then(|round| round.so_far(cut.started).ready),
            records,
        })
    }

    /// Boots the victim, and leaves the lab ready for the next trial. The delay, the webhook and the pods of nginx are
    /// removed, so that the recovery waits for none of them.
    pub fn reset(self) -> Result<()> {
        let lab = self.lab;
        if self.scenario.control_plane == ControlPlane::Distant {
            lab.set_api_delay(Duration::ZERO)?;
        }
        let remove = || {
            self.scenario
                .webhook
                .map_or(Ok(()), |webhook| webhook.remove(lab))?;
            remove_pods(lab)
        };
        beside(remove, || lab.heal(VICTIM))?;
        self.for_each_api_server(|server| until("the API server is ready", LIMIT, || Ok(server.is_ready())))?;
        beside(
            || self.scenario.place_leaders(lab),
            || await_recovery(lab, VICTIM, LIMIT),
        )?;
        // Stewards remember deaths, and the recovery time of a node doubles with each one.
        beside(|| spread_evenly(lab), || lab.restart_stewards())
    }

    /// Runs a closure with a client of each API server.
    fn for_each_api_server(&self, body: impl Fn(&Cluster) -> Result<()> + Sync) -> Result<()> {
        let users = if self.scenario.control_plane.is_stacked() {
            NODES.map(|node| format!("admin-{node}")).to_vec()
        } else {
            vec!["admin".to_owned()]
        };
        let hub = self.lab.hub()?;
        users.into_iter().try_for_each(|user| {
            let kubeconfig = self.lab.layout().kubeconfig(&user);
            hub.enter(|| body(&Cluster::new(&kubeconfig)?))?.context(user)
        })
    }
}

/// Runs two steps at the same time, and returns the result of the second one.
fn beside<T>(first: impl FnOnce() -> Result<()> + Send, second: impl FnOnce() -> Result<T>) -> Result<T> {
    std::thread::scope(|scope| {
        let first = scope.spawn(first);
        let result = second();
        first
            .join()
            .map_err(|_| anyhow!("a thread of the trial panicked"))??;
        result
    })
}

/// Starts nginx with [`VICTIM_PODS`] on the victim, unless it runs so already. The scheduler only prefers an even spread.
fn spread_evenly(lab: &Lab) -> Result<()> {
    until("nginx is spread evenly", LIMIT, || {
        scale(lab, NGINX_PODS, LIMIT)?;
        let is_even = nginx_on(lab, VICTIM)?.len() == VICTIM_PODS;
        if !is_even {
            remove_pods(lab)?;
        }
        Ok(is_even)
    })
}
