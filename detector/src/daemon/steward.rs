//! `detector steward`. This file starts the judge's thread and the remediation task, and connects them. With a
//! static roster, there is no API server, and the remediation only records its decisions.
#![expect(
    clippy::disallowed_methods,
    reason = "slow work has tasks of its own, so that it delays no verdict"
)]

mod silences;

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use detector::cli::config::{RosterConfig, StewardConfig};
use detector::clock;
use detector::disk::{IncidentLog, RosterFile, StateDir};
use detector::kube::agent::AgentApi;
use detector::kube::client::Servers;
use detector::kube::steward::{STATUS_INTERVAL, StewardIdentity, StewardInput, StewardOutput};
use detector::mailbox::Outbox;
use detector::metrics;
use detector::metrics::server::MetricsServer;
use detector::metrics::steward::StewardMetrics;
use detector::realtime::steward::{FromSteward, StewardLoop, StewardSnapshot, ToSteward};
use detector::status::{self, Demand, StatusServer};
use detector_controller::Remediator;
use detector_controller::api::{ApiEvent, Command};
use detector_controller::incident::IncidentRecord;
use detector_controller::ledger::history::Suspect;
use detector_core::caps::CapCounts;
use detector_core::identity::MemberId;
use detector_core::judge::JudgeRequest;
use detector_core::keys::HostKey;
use detector_core::mode::Mode;
use detector_core::move_after;
use detector_core::roster::{Roster, RosterRevision, StewardEntry};
use detector_core::steward::silences::SeenSilences;
use detector_core::steward::{Steward, StewardRoster};
use detector_k8s::reply::Outcome;
use prometheus_client::registry::Registry;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};

use super::roster::{Names, PairSecrets, names};
use super::{WorkerThread, return_start_memory};
use silences::{SilenceKeeper, SilenceStore};

/// Capacity of each mailbox of the real-time thread, in messages. It holds two verdicts on each of 1,000 members.
const MAILBOX: usize = 2_048;

/// Interval at which a steward reads its Node again while this has no address.
const ADDRESS_RETRY: Duration = Duration::from_secs(2);

/// Time after which a snapshot is requested again. The mailbox may have been full.
const STATUS_RETRY: Duration = Duration::from_secs(1);

/// JSON document of `detector status` for a steward.
#[derive(Serialize)]
struct Status<'a> {
    /// Whether the steward executes its decisions or only records them.
    mode: Mode,
    /// Names of the members and stewards whose ids are in this document.
    names: &'a Names,
    #[serde(flatten)]
    snapshot: &'a StewardSnapshot,
}

/// Runs the steward until a Unix signal or a request on the status socket ends it.
pub(crate) fn run(config: StewardConfig) -> anyhow::Result<()> {
    super::prepare(&config.common)?;
    super::runtime()?.block_on(steward(config))
}

async fn steward(config: StewardConfig) -> anyhow::Result<()> {
    let common = &config.common;
    let state = StateDir::open(&common.state_dir)?;
    let (entry, key, api) = load_identity(&config, &state).await?;
    let own = entry.id;

    let socket = super::bind_mesh_socket(
        "steward-port",
        config.steward_port,
        "--steward-port chooses another",
    )?;
    // With a static roster, this steward keeps its id and its key. The wall clock then tells its processes apart.
    let steward = Steward::new(own, clock::random()?, common.profile, clock::now())
        .with_news(key.clone(), clock::wall().ms);
    let mut thread = WorkerThread::start("judge", common.realtime, MAILBOX, |inbox, outbox| {
        let steward_loop = StewardLoop {
            steward,
            socket,
            inbox,
            outbox,
        };
        move |scheduling| steward_loop.run(scheduling)
    })?;

    let mut metrics = Registry::default();
    let (names_sender, names) = watch::channel(Names::new());
    let steward_metrics = StewardMetrics::new(&mut metrics);
    steward_metrics.set_move_after(config.remediation.move_after.unwrap_or(move_after::SHORTEST));
    let silence_keeper = SilenceKeeper {
        store: match &api {
            Some(servers) => SilenceStore::ConfigMap(Arc::clone(servers)),
            None => SilenceStore::File(state.clone()),
        },
        judge: thread.inbox().clone(),
        names: names.clone(),
        metric: steward_metrics.silences(),
    };
    let (silence_sender, seen_silences) = mpsc::channel(MAILBOX);
    tokio::spawn(silence_keeper.run(common.profile, seen_silences));
    let service = StewardService {
        own,
        port: common.port,
        judge: thread.inbox().clone(),
        pair_secrets: PairSecrets::new(key),
        incidents: state.incidents(),
        metrics: steward_metrics,
        names: names_sender,
    };
    let identity = StewardIdentity {
        entry,
        has_fixed_address: config.address.is_some(),
        settings: config.remediation.clone(),
        profile: common.profile,
    };
    let (input_sender, inputs) = mpsc::channel(MAILBOX);
    let remediation: Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> =
        match (api, &common.roster) {
            (Some(servers), _) => Box::pin(async move {
                Ok(detector::kube::steward::run(servers, identity, inputs, service).await?)
            }),
            (None, RosterConfig::File(path)) => {
                Box::pin(observe(RosterFile::new(path.clone()), identity, inputs, service))
            }
            (None, RosterConfig::Kubernetes { .. }) => anyhow::bail!("no API server is known"),
        };
    let remediation = tokio::spawn(remediation);

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tracing::info!(
        node = %common.node_name,
        id = %own,
        mode = ?config.remediation.mode,
        port = config.steward_port,
        "steward started"
    );
    return_start_memory();
    // Requests to end are heard even while a verdict waits for the remediation.
    tokio::select! {
        biased;
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        ended = remediation => {
            ended.context("remediation")??;
            anyhow::bail!("remediation ended without a request");
        }
        ended = main_loop(&config, &mut thread, &input_sender, &silence_sender, &metrics, &names) => {
            if let Err(error) = ended {
                return Err(thread.explain_end(error));
            }
        }
    }
    thread.inbox().post(ToSteward::Stop);
    thread.end()
}

/// Passes on what the judge says, until a client asks the steward to leave. It fails if the judge's thread has ended.
async fn main_loop(
    config: &StewardConfig,
    judge: &mut WorkerThread<ToSteward, FromSteward>,
    inputs: &mpsc::Sender<StewardInput>,
    silences: &mpsc::Sender<SeenSilences>,
    registry: &Registry,
    names: &watch::Receiver<Names>,
) -> std::io::Result<()> {
    let mut demands = StatusServer::listen(config.common.status_socket.clone());
    let mut metrics_requests = MetricsServer::listen(config.common.metrics);
    let mut status_readers: Option<oneshot::Sender<String>> = None;
    let mut publish_at = clock::now() + STATUS_INTERVAL;
    let mut asked_at = clock::now();
    loop {
        tokio::select! {
            biased;
            // 1. Verdicts. They wait here if remediation is slow. Verdicts that find the mailbox full are counted.
            message = judge.next() => match message? {
                FromSteward::JudgeEvent(event) => _ = inputs.send(StewardInput::JudgeEvent(event)).await,
                FromSteward::OtherSteward(other) => _ = inputs.send(StewardInput::Steward(other)).await,
                FromSteward::Silences(seen) => _ = silences.try_send(seen),
                FromSteward::SocketFault(error) => {
                    tracing::error!(%error, "the mesh socket receives nothing; the steward keeps trying");
                }
                FromSteward::Status(snapshot) => {
                    if publish_at <= clock::now() {
                        publish_at = clock::now() + STATUS_INTERVAL;
                        let status = Box::new(snapshot.steward.clone());
                        _ = inputs.send(StewardInput::Status(status)).await;
                    }
                    // The document grows with the cluster, so neither this loop nor a thread of the remediation encodes it.
                    if let Some(readers) = status_readers.take() {
                        let (mode, names) = (config.remediation.mode, names.clone());
                        tokio::task::spawn_blocking(move || {
                            // A borrow would block the next roster.
                            let names = names.borrow().clone();
                            let _gone = readers.send(status::encode(&Status { mode, names: &names, snapshot: &snapshot }));
                        });
                    }
                }
            },
            // 2. The state that is published. The snapshot sets the next time.
            () = clock::sleep_until(publish_at.max(asked_at + STATUS_RETRY)) => {
                asked_at = clock::now();
                judge.inbox().post(ToSteward::Status);
            }
            // 3. Requests for metrics, and on the status socket. Their servers pace them.
            client = metrics_requests.next() => drop(client.send(metrics::encode(registry))),
            demand = demands.next() => match demand {
                Demand::Document(readers) => {
                    status_readers = Some(readers);
                    judge.inbox().post(ToSteward::Status);
                }
                Demand::Leave(client) => {
                    status::answer(client, "{}").await;
                    return Ok(());
                }
            },
        }
    }
}

/// Loads this steward's roster entry and its key. With Kubernetes, it also returns the connection to the API
/// servers.
async fn load_identity(
    config: &StewardConfig,
    state: &StateDir,
) -> anyhow::Result<(StewardEntry, HostKey, Option<Arc<Servers>>)> {
    let common = &config.common;
    match &common.roster {
        RosterConfig::File(path) => {
            let record = state.read_key()?.with_context(|| {
                format!(
                    "state-dir: {} holds no key; `detector keygen` creates one",
                    common.state_dir.display()
                )
            })?;
            let public = record.key.public();
            let roster = RosterFile::new(path.clone())
                .next()
                .await
                .map_err(anyhow::Error::msg)?;
            let entry = roster.stewards.into_iter().find(|steward| steward.key == public);
            let entry = entry
                .with_context(|| format!("roster: no steward entry has the key {public} of this steward"))?;
            Ok((entry, record.key, None))
        }
        RosterConfig::Kubernetes { kubeconfig } => {
            let servers = Servers::connect(kubeconfig.as_deref()).await?;
            let ip = match config.address {
                Some(ip) => ip,
                None => {
                    let api = AgentApi::new(Arc::clone(&servers), common.node_name.clone());
                    wait_for_address(&api, &common.node_name).await?
                }
            };
            // The key stays in memory. A restarted steward has a new key and a new id.
            let key = HostKey(clock::random_key()?);
            let entry = StewardEntry {
                id: StewardEntry::id_of(&key.public()),
                node: common.node_name.clone(),
                address: (ip, config.steward_port).into(),
                key: key.public(),
            };
            Ok((entry, key, Some(servers)))
        }
    }
}

/// Returns the address of this steward's Node. A Node can lose its addresses for a while, for example when the cloud
/// does not answer.
async fn wait_for_address(api: &AgentApi, node_name: &str) -> anyhow::Result<IpAddr> {
    let mut is_logged = false;
    loop {
        let node = api.own_node().await?;
        if let Some(first) = node.addresses.first() {
            return Ok(*first);
        }
        if !std::mem::replace(&mut is_logged, true) {
            tracing::error!(
                "Node {node_name} has neither an InternalIP nor an ExternalIP; the steward waits for one (--address sets one)"
            );
        }
        tokio::time::sleep(ADDRESS_RETRY).await;
    }
}

/// Runs the remediation without Kubernetes until `inputs` is closed. There is a static roster, but no API server to
/// write to. So the mode is always `observe`.
async fn observe(
    mut roster_file: RosterFile,
    identity: StewardIdentity,
    mut inputs: mpsc::Receiver<StewardInput>,
    mut output: impl StewardOutput,
) -> anyhow::Result<()> {
    let mut remediator = Remediator::new(identity.config()?, clock::wall());
    loop {
        tokio::select! {
            input = inputs.recv() => match input {
                Some(StewardInput::JudgeEvent(event)) => {
                    // The wall clock may have been set since the last event.
                    remediator.set_wall(clock::wall());
                    remediator.handle_judge_event(&event, clock::now());
                }
                Some(StewardInput::Steward(_) | StewardInput::Status(_)) => {}
                None => return Ok(()),
            },
            roster = roster_file.next() => match roster {
                Ok(roster) => {
                    remediator.set_roster(&roster, clock::now());
                    output.roster(&roster, RosterRevision::default());
                }
                Err(error) => tracing::error!(%error, "cannot read the new roster; the steward keeps the last one"),
            },
            () = clock::sleep_until(remediator.poll_timeout()) => {}
        }
        remediator.set_wall(clock::wall());
        remediator.handle_timeout(clock::now());
        while let Some(command) = remediator.poll_command() {
            match command {
                Command::Call(request) => {
                    // Without an API, there is no ledger, no Node and no pod. A steward in mode `observe`
                    // finds the same before these objects are created.
                    let answer = ApiEvent::Answered {
                        id: request.id,
                        tries: 0,
                        outcome: Outcome::Missing,
                    };
                    remediator.handle_api(answer, clock::now());
                }
                // Each call is answered at once.
                Command::Cancel(_) | Command::Retire(_) => {}
                Command::DryRun(request) => tracing::debug!(
                    call = ?request.call,
                    "dry run: the call is not sent"
                ),
                Command::Ask(ask) => output.ask(ask),
                Command::Record(entry) => output.record(&entry),
                Command::Alarm(alarm) => output.alarm(&alarm),
            }
        }
        output.budget_used(remediator.budget_used());
    }
}

/// Output of the remediation: requests to the real-time thread, incident records and logs.
struct StewardService {
    own: MemberId,
    port: u16,
    judge: Outbox<ToSteward>,
    pair_secrets: PairSecrets,
    incidents: IncidentLog,
    metrics: StewardMetrics,
    names: watch::Sender<Names>,
}

impl StewardOutput for StewardService {
    fn ask(&mut self, ask: JudgeRequest) {
        self.judge.post(ToSteward::Ask(ask));
    }

    fn roster(&mut self, roster: &Roster, revision: RosterRevision) {
        self.metrics.set_roster(roster);
        self.names.send_replace(names(roster, roster.members.keys()));
        let pairs = self.pair_secrets.with(roster, self.own);
        let mut members = StewardRoster::new(self.own, self.port, roster, &pairs);
        members.version.revision = revision;
        tracing::info!(
            members = roster.members.len(),
            stewards = roster.stewards.len(),
            "received a new roster"
        );
        self.judge.post(ToSteward::Roster(Box::new(members)));
    }

    fn roster_revision(&mut self, revision: RosterRevision) {
        self.judge.post(ToSteward::RosterRevision(revision));
    }

    fn alarm(&mut self, text: &str) {
        tracing::error!(alarm = text, "an operator must act");
        self.metrics.count_alarm();
    }

    fn budget_used(&mut self, nodes: usize) {
        self.metrics.set_budget_used(nodes);
    }

    fn caps(&mut self, counts: &CapCounts) {
        self.metrics.set_caps(counts);
    }

    fn suspects(&mut self, suspects: Vec<Suspect>) {
        self.metrics.set_suspects(suspects);
    }

    fn move_after(&mut self, longest: Duration) {
        self.metrics.set_move_after(longest);
    }

    fn outage(&mut self, nodes: usize, lost_zones: &[String]) {
        self.metrics.set_outage(nodes, lost_zones);
    }

    fn stranded_pods(&mut self, pods: usize) {
        self.metrics.set_stranded_pods(pods);
    }

    fn fences(&mut self, fenced: usize, wanted: usize) {
        self.metrics.set_fences(fenced, wanted);
    }

    fn recovered(&mut self, after: Duration) {
        self.metrics.count_recovery(after);
    }

    fn record(&mut self, entry: &IncidentRecord) {
        self.metrics.handle_record(entry);
        match serde_json::to_string(entry) {
            Ok(line) => tracing::info!(target: "incident", "{line}"),
            Err(error) => tracing::error!(%error, "cannot encode an incident record"),
        }
        if let Err(error) = self.incidents.append(entry) {
            tracing::error!(
                %error,
                path = %self.incidents.path().display(),
                "cannot write the incident file; the record is in this log only"
            );
        }
    }
}
