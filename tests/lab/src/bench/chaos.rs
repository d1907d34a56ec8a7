//! `lab bench chaos`: random faults on real nodes, several at once, and judges that stand outside the detector.
//!
//! ```text
//! schedule ─▶ faults ─▶ five nodes ─▶ witness, storage log, audit log ─▶ judge, requests ─▶ calm ─▶ the next round
//! ```
#![expect(clippy::print_stdout, reason = "a report for a terminal")]

mod calm;
mod faults;
mod judge;
mod maintenance;
mod pauses;
mod requests;
mod schedule;
mod witness;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use detector_bench::{Report, Unit};
use detector_core::gate::GateState;
use detector_core::names::GATE;
use detector_k8s::objects::fence::Proof;
use serde::Serialize;
use serde_json::json;
use xtask_options::ChaosOptions;

use self::faults::{Caused, Faults};
use self::schedule::{NODES, Round};
use self::witness::{Event, Log, OldPod, Seen};
use crate::client::{Client, Outcome};
use crate::database::{Database, Engine};
use crate::detector::NAMESPACE;
use crate::failover::gate::{await_state, host, opt_in};
use crate::failover::stateful::{self, LIMIT};
use crate::lab::{Lab, Launcher};
use crate::mesh::load::Load;
use crate::options::Options;
use crate::pods::agent_status;
use crate::process;
use crate::storage::Storage;
use crate::topology::Host;
use crate::wait::until;
use crate::webhook::{self, FailurePolicy, Rule, Webhook};
use crate::workload::{NGINX, nginx_targets};

/// Stewards are replaced after this number of rounds, because the recovery time of a host doubles with each death.
const ROUNDS_OF_STEWARDS: usize = 5;
/// An hour with fewer faults or forced moves shows too little.
const FAULTS_AN_HOUR: u64 = 100;
const MOVES_AN_HOUR: u64 = 30;

/// The webhook that a fault can freeze.
const WEBHOOK: Webhook = Webhook {
    rule: Rule::ValidateBoth,
    failure_policy: FailurePolicy::Ignore,
    delay: Duration::ZERO,
    nodes: &["node-1"],
    cold_start: Duration::ZERO,
};

/// What happened in a round.
#[derive(Debug, Default, Serialize)]
struct Record {
    round: usize,
    faults: Vec<Caused>,
    seen: Vec<Seen>,
    /// Each forced move, as `DATABASE/PROOF`.
    moves: Vec<String>,
    /// Time from the end of the faults to the calm.
    calm_ms: u64,
    /// The traces that went last.
    last_traces: Vec<String>,
    /// Calls of the Deployment through all nodes, also dead ones, and those without an answer.
    calls: usize,
    failed_calls: usize,
    /// Requests of all agents and stewards.
    requests: usize,
    violations: Vec<String>,
}

/// Runs the bench until its time is over, or until the first violation.
pub(super) fn run(wanted: &ChaosOptions, detector: &Path) -> Result<ExitCode> {
    if wanted.planned.maintenance {
        return maintenance::run(wanted, detector);
    }
    if wanted.short.pauses {
        return pauses::run(wanted, detector);
    }
    println!(
        "seed {}; a host without a fault may pay these prices:",
        wanted.seed
    );
    judge::PRICES.iter().for_each(|price| println!("- {price}"));
    let config = json!({
        "minutes": wanted.minutes, "seed": wanted.seed, "first_round": wanted.first_round, "control": wanted.control,
        "nodes": NODES, "calm_limit_s": calm::LIMIT.as_secs(), "prices": judge::PRICES,
    });
    detector_bench::run("chaos", config, wanted.json.as_deref(), |report| {
        measure(wanted, detector, report)
    })
}

fn measure(wanted: &ChaosOptions, detector: &Path, report: &mut Report) -> Result<()> {
    let options = Options {
        real: NODES,
        ..stateful::options(Some(detector))
    };
    let lab = stateful::up(&options, &Launcher::this())?;
    let mut records = Vec::new();
    let outcome = play(&lab, wanted, &mut records);
    for record in &records {
        report.count("faults", record.faults.len());
        report.count("forced_moves", record.moves.len());
        report.push("calm", Unit::Ms, record.calm_ms as f64);
        report.record(record)?;
    }
    if outcome.is_err() {
        save_logs(&lab, wanted)?;
    }
    let faults = records
        .iter()
        .map(|record| record.faults.len() as u64)
        .sum::<u64>();
    let mut moves = BTreeMap::<_, u64>::new();
    for name in records.iter().flat_map(|record| &record.moves) {
        *moves.entry(name).or_default() += 1;
    }
    let forced: u64 = moves.values().sum();
    println!(
        "{} rounds, {faults} faults, {forced} forced moves: {moves:?}",
        records.len()
    );
    outcome.with_context(|| format!("seed {}", wanted.seed))?;
    lab.down()?;
    let hours = wanted.minutes / 60;
    ensure!(
        faults >= hours * FAULTS_AN_HOUR && forced >= hours * MOVES_AN_HOUR,
        "no violation, but an hour needs {FAULTS_AN_HOUR} faults and {MOVES_AN_HOUR} forced moves: use a quieter machine"
    );
    println!("no violation");
    Ok(())
}

/// Deploys the workloads, and plays the rounds.
fn play(lab: &Lab, wanted: &ChaosOptions, records: &mut Vec<Record>) -> Result<()> {
    let mut storage = Storage::start(lab)?;
    let deploy = |engine| Database::deploy(lab, &mut storage, engine, schedule::driver(wanted.seed, engine));
    let databases = Engine::ALL.into_iter().map(deploy).collect::<Result<_>>()?;
    deploy_others(lab)?;
    let mut chaos = Chaos {
        lab,
        databases,
        storage,
        load: Load::loops()?,
        audit_offset: 0,
    };
    chaos.await_calm()?;
    let end = Instant::now() + Duration::from_mins(wanted.minutes);
    let rounds: Box<dyn Iterator<Item = _>> = if wanted.control {
        Box::new(std::iter::once((1, schedule::control(wanted.seed))))
    } else {
        Box::new(
            (1..)
                .zip(schedule::rounds(wanted.seed))
                .skip(usize::from(wanted.first_round) - 1),
        )
    };
    for (number, round) in rounds.take_while(|_| Instant::now() < end) {
        if !records.is_empty() && records.len().is_multiple_of(ROUNDS_OF_STEWARDS) {
            lab.restart_stewards()?;
            chaos
                .await_calm()
                .context("VIOLATION after all stewards were replaced")?;
        }
        let mut record = Record {
            round: number,
            ..Record::default()
        };
        let played = chaos.play(&round, &mut record);
        record.print(played.is_err() || !record.violations.is_empty());
        let violations = record.violations.join("\n");
        records.push(record);
        ensure!(
            violations.is_empty(),
            "VIOLATION in round {number}:\n{violations}"
        );
        played.with_context(|| format!("round {number}: {round:?}"))?;
    }
    chaos
        .databases
        .into_iter()
        .try_for_each(|database| database.audit()?.check())
}

/// Deploys nginx and the webhook, and gives the client routes to all pods.
fn deploy_others(lab: &Lab) -> Result<()> {
    lab.apply(NGINX)?;
    webhook::install(lab, &std::env::current_exe()?.with_file_name("webhook"))?;
    WEBHOOK.start(lab, LIMIT)?.register(lab)?;
    // No gate is armed while a webhook can delay its agent's write for long.
    let timeout = r#"--patch=[{"op": "replace", "path": "/webhooks/0/timeoutSeconds", "value": 4}]"#;
    lab.kubectl(&[
        "patch",
        "validatingwebhookconfiguration",
        webhook::NAME,
        "--type=json",
        timeout,
    ])?;
    for host in (1..=NODES).map(Host) {
        lab.client()?.exec(&[
            "ip",
            "route",
            "add",
            &host.pods(),
            "via",
            &host.address().to_string(),
        ])?;
    }
    Ok(())
}

/// A lab with its workloads.
struct Chaos<'a> {
    lab: &'a Lab,
    databases: Vec<Database<'a>>,
    storage: Storage,
    load: Load,
    /// The part of the audit log that was judged.
    audit_offset: u64,
}

impl Chaos<'_> {
    fn await_calm(&self) -> Result<()> {
        calm::wait(self.lab, &self.databases)
            .map(drop)
            .map_err(|left| anyhow!("no calm after {:?}: {left:#?}", calm::LIMIT))
    }

    /// Plays a round, and fills in as much of its record as it can.
    fn play(&mut self, round: &Round, record: &mut Record) -> Result<()> {
        let lab = self.lab;
        let pods = self
            .databases
            .iter()
            .map(|database| old_pod(lab, database))
            .collect::<Result<Vec<_>>>()?;
        let mut databases = self.databases.iter().zip(&pods);
        let (database, pod) = databases
            .find(|(database, _)| database.engine() == round.database)
            .context("no database")?;
        if round.has_restore() {
            lab.back_up_etcd()?;
        }
        set_gates(lab, &pods, (round.proof != Proof::Gate).then_some(&pod.host))?;
        let mut hosts: Vec<_> = (1..=NODES).map(|number| Host(number).name()).collect();
        hosts.sort_by_key(|name| *name != pod.host);
        let starts_before = starts(lab)?;
        let client = Client::start(lab.client()?, &nginx_targets(&lab.state()?))?;
        let log = Log::start();
        let faults = Faults {
            lab,
            storage: &self.storage,
            load: &self.load,
            log: &log,
            database,
            hosts,
            off: Mutex::default(),
        };
        let watched = log.watch(lab, &pods, || {
            record.faults = faults.cause(round)?;
            let ended = log.now();
            // A damaged database may never be calm.
            record.violations = self.judge_data(false)?;
            if record.violations.is_empty() {
                let calm = calm::wait(lab, &self.databases);
                record.calm_ms = log.now() - ended;
                record.violations = self.judge_data(calm.is_ok())?;
                match calm {
                    Ok(last) => {
                        record.last_traces = last;
                        record.violations.extend(calm::overdue(lab)?);
                    }
                    Err(left) => record.violations.extend(
                        left.iter()
                            .map(|trace| format!("after {:?}: {trace}", calm::LIMIT)),
                    ),
                }
            }
            Ok(())
        });
        let calls = client.stop()?;
        record.calls = calls.len();
        record.failed_calls = calls
            .iter()
            .filter(|call| call.outcome != Outcome::Answered)
            .count();
        for (database, old) in self.databases.iter().zip(&pods) {
            if database.pod().is_ok_and(|pod| pod.uid != old.uid) {
                log.note(&old.host, Event::Replaced(old.database), log.now());
                record
                    .moves
                    .extend(log.seen().iter().find_map(|seen| match seen.event {
                        Event::Fenced { proof, .. } if seen.host == old.host => {
                            Some(format!("{}/{}", old.database, proof.word()))
                        }
                        _ => None,
                    }));
            }
        }
        record.seen = log.seen().clone();
        watched?;
        record.violations.extend(judge::late_answers(&record.seen));
        record
            .violations
            .extend(judge::bystanders(&record.faults, &record.seen));
        let requests = requests::read(&lab.layout().audit_log(1), &mut self.audit_offset)?;
        record.requests = requests.values().map(Vec::len).sum();
        let starts_after = starts(lab)?;
        let restarts = |pod: &str| match starts_after.get(pod) {
            Some(after) => after.saturating_sub(starts_before.get(pod).copied().unwrap_or_default()),
            // Its pod is gone, and so is the count.
            None => 1,
        };
        record
            .violations
            .extend(requests::judge(&requests, &record.faults, restarts));
        let has_answered = record
            .seen
            .iter()
            .any(|seen| matches!(seen.event, Event::Answered { .. }));
        ensure!(
            has_answered && record.requests > 0,
            "the judges have seen no answer of a database, or no request"
        );
        Ok(())
    }

    fn judge_data(&self, reads_rows: bool) -> Result<Vec<String>> {
        let mut violations = Vec::new();
        for database in &self.databases {
            violations.extend(judge::data(&judge::Data {
                database: database.engine().name(),
                second_writes: database.volume().writers()?.second_writes,
                lost_rows: if reads_rows { database.lost_rows()? } else { 0 },
            }));
        }
        Ok(violations)
    }
}

impl Record {
    /// Prints a line, and for a failed round also its faults and what was seen.
    fn print(&self, has_failed: bool) {
        let kinds: Vec<_> = self.faults.iter().map(|fault| fault.kind).collect();
        println!(
            "round {}: {kinds:?}; forced {:?}; calm after {} s",
            self.round,
            self.moves,
            self.calm_ms / 1_000
        );
        if has_failed {
            for Caused {
                kind,
                hosts,
                from,
                until,
            } in &self.faults
            {
                println!("  {from:>6} to {until:>6} ms  fault {kind:?} {}", hosts.join(" "));
            }
            for Seen {
                host,
                event,
                first,
                last,
            } in &self.seen
            {
                println!("  {first:>6} to {last:>6} ms  seen  {event:?} {host}");
            }
        }
    }
}

fn old_pod(lab: &Lab, database: &Database<'_>) -> Result<OldPod> {
    let pod = database.pod()?;
    let address = lab.kubectl(&["get", "pod", &pod.name, "--output=jsonpath={.status.podIP}"])?;
    Ok(OldPod {
        database: database.engine().name(),
        uid: pod.uid,
        host: pod.node.context("a pod without a node")?,
        address: SocketAddr::new(address.parse()?, database.engine().port()),
    })
}

/// Gives all hosts but one the gate's label, and waits for the gates of the databases' hosts.
fn set_gates(lab: &Lab, pods: &[OldPod], except: Option<&String>) -> Result<()> {
    opt_in(lab)?;
    if let Some(host) = except {
        lab.kubectl(&["label", "node", host, &format!("{GATE}-")])?;
    }
    for pod in pods {
        if except == Some(&pod.host) {
            until("the victim has no gate", LIMIT, || {
                let status = agent_status(lab, &host(lab, &pod.host)?)?;
                Ok(status.pointer("/gate/state").is_none_or(|state| state == "off"))
            })?;
        } else {
            await_state(lab, &pod.host, GateState::Armed)?;
        }
    }
    Ok(())
}

/// How often the kubelets have restarted each pod of the detector.
fn starts(lab: &Lab) -> Result<BTreeMap<String, u64>> {
    let output = r#"--output=jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[0].restartCount}{"\n"}{end}"#;
    let lines = lab.kubectl(&["-n", NAMESPACE, "get", "pods", output])?;
    let pairs = lines.lines().filter_map(|line| line.split_once(' '));
    Ok(pairs
        .map(|(pod, count)| (pod.to_owned(), count.parse().unwrap_or_default()))
        .collect())
}

/// Copies the logs of all components and pods, which end with the lab, beside the report.
fn save_logs(lab: &Lab, wanted: &ChaosOptions) -> Result<()> {
    let Some(json) = &wanted.json else { return Ok(()) };
    let to = &json.with_extension("logs");
    std::fs::create_dir_all(to)?;
    let mut copy = Command::new("sh");
    copy.args(["-c", r#"cp -r --parents logs audit-1.log disks/*/log/pods "$0""#])
        .arg(to);
    if let Err(error) = process::output(copy.current_dir(lab.layout().root()), LIMIT) {
        eprintln!("{error:#}");
    }
    println!("the logs are in {}", to.display());
    Ok(())
}
