//! Tables of measured figures, from the JSON files in `tests/lab/measured`.

mod new_connections;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result};

pub(super) use self::new_connections::headline;
use super::{Part, root, table};
use crate::origin::UNKNOWN;
use crate::{Report, Series};

/// The parts of the page of figures.
pub(super) const PARTS: &[Part] = &[
    ("budget", budget),
    ("detection", detection),
    ("scheduling", scheduling),
    ("requests", requests),
    ("failover", failover),
    ("new-connections", new_connections::failures),
    ("redraws", new_connections::redraws),
    ("lookups", new_connections::lookups),
    ("full-node", new_connections::full_node),
    ("production", production),
    ("groups", groups),
    ("simulated-zones", simulated_zones),
    ("sick-nodes", sick_nodes),
    ("add-ons", add_ons),
    ("late-requests", late_requests),
    ("connections", connections),
    ("networks", networks),
    ("returns", returns),
    ("gaps", gaps),
    ("databases", databases),
    ("scale", scale),
    ("api-server", api_server),
    ("peers", peers),
    ("priority", priority),
    ("tradeoff", tradeoff),
    ("overhead", overhead),
    ("soak", soak),
    ("echo", echo),
    ("cost", cost),
    ("signals", signals),
    ("softirq", softirq),
];

/// A file of samples, and the arguments of `cargo xtask bench` that wrote it.
#[derive(Clone, Copy)]
struct Source(&'static str, &'static str);

const FAILOVER: Source = Source("failover-handover", "failover --kills 10 --skip-stock");
const STOCK: Source = Source("failover", "failover");
const PRODUCTION: Source = Source("failover-production", "failover --production --kills 10");
const PEERS: Source = Source("peers", "peers");

/// The benches whose tables name their total of false verdicts. The others have a column for them, or count none.
const WITH_FALSE_VERDICTS: [&str; 6] = ["cost", "detection", "failover", "signals", "soak", "stateful"];

type Statistic = fn(&Series) -> Option<f64>;

const N: Statistic = |series| Some(series.samples.len() as f64);
const P50: Statistic = Series::p50;
const P99: Statistic = Series::p99;
const MAX: Statistic = Series::max;
const MEAN: Statistic = Series::mean;
const SUM: Statistic = |series| Some(series.samples.iter().sum());

impl Source {
    fn path(self) -> PathBuf {
        root().join(format!("tests/lab/measured/{}.json", self.0))
    }
}

/// One run of a bench.
struct Run {
    source: Source,
    report: Report,
}

impl Run {
    fn load(source: Source) -> Result<Self> {
        let report = Report::read(&source.path())?;
        Ok(Self { source, report })
    }

    fn figure(&self, series: &str, statistic: Statistic) -> Result<f64> {
        let figure = self.report.get(series).and_then(statistic);
        figure.with_context(|| format!("{}.json has no samples of {series}", self.source.0))
    }

    /// A figure and its unit. Empty if it was not measured.
    fn cell(&self, series: &str, statistic: Statistic, unit: &str) -> String {
        self.figure(series, statistic)
            .map_or_else(|_| String::new(), |figure| number(figure) + unit)
    }

    /// What precedes `suffix` in the names of the series, such as the sizes that were measured.
    fn cases(&self, suffix: &str) -> impl Iterator<Item = &str> {
        self.report
            .series
            .iter()
            .filter_map(move |series| series.name.strip_suffix(suffix))
    }

    fn p50(&self, series: &str) -> Result<String> {
        self.figure(series, P50).map(number)
    }

    /// The median as a whole number. A series without samples stands for something that did not happen.
    fn p50_or_never(&self, series: &str) -> Result<String> {
        if self.figure(series, N)? > 0.0 {
            self.figure(series, P50).map(whole_number)
        } else {
            Ok("never".to_owned())
        }
    }

    fn row(&self, label: &str, series: &str) -> Result<Vec<String>> {
        let (max, n) = (self.figure(series, MAX)?, self.figure(series, N)?);
        Ok(vec![
            label.to_owned(),
            self.p50(series)?,
            number(max),
            n.to_string(),
        ])
    }

    /// Rows for [`times`], from pairs of a label and a series.
    fn rows(&self, rows: &[(&str, &str)]) -> Result<Vec<Vec<String>>> {
        rows.iter()
            .map(|(label, series)| self.row(label, series))
            .collect()
    }

    /// A paragraph with the command, and with all that the file says about machine, commit and wrong verdicts.
    fn method(&self) -> String {
        let Source(file, arguments) = self.source;
        let report = &self.report;
        let mut facts = Vec::from_iter((report.machine != UNKNOWN).then(|| machine(&report.machine)));
        let mut commits: BTreeSet<_> = report.parts.iter().map(|part| &part.commit).collect();
        commits.insert(&report.commit);
        // The page itself names the commit of the peers.
        commits.retain(|commit| *commit != UNKNOWN && report.bench != "peers");
        let commits = commits.into_iter().map(|commit| {
            let modified = if commit.ends_with("-dirty") { "+" } else { "" };
            format!("`{commit:.7}`{modified}")
        });
        match commits.collect::<Vec<_>>().as_slice() {
            [one] => facts.push(format!("commit {one}")),
            [one, other] => facts.push(format!("commits {one} and {other}")),
            // The page names the first and the last.
            _ => {}
        }
        if WITH_FALSE_VERDICTS.contains(&report.bench.as_str()) {
            facts.push(format!("{} false verdicts", report.false_verdicts));
        }
        facts.push(format!("[samples]({file}.json)"));
        format!("\n`cargo xtask bench {arguments}`: {}.\n", facts.join(", "))
    }
}

/// The description of a machine without what the page says of all machines, and without the build of its kernel.
fn machine(description: &str) -> String {
    let cpu = description.strip_prefix("2 processors (");
    match cpu.and_then(|rest| rest.split_once("), 24 GiB")) {
        Some((cpu, kernel)) => format!("{cpu}{}", kernel.split('-').next().unwrap_or(kernel)),
        None => description.to_owned(),
    }
}

/// Two digits below 10, and a whole number with separators above.
fn number(value: f64) -> String {
    match value {
        ..0.01 => format!("{value:.3}"),
        ..0.995 => format!("{value:.2}"),
        ..10.0 => format!("{value:.1}"),
        _ => whole_number(value),
    }
}

fn whole_number(value: f64) -> String {
    let mut digits = format!("{:.0}", value.abs());
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    if value <= -1.0 {
        format!("−{digits}")
    } else {
        digits
    }
}

fn times(subject: &str, rows: Vec<Vec<String>>) -> String {
    table(&[subject, "p50", "max", "n"], rows)
}

/// The parts of the time to a verdict, with one column for each profile.
fn budget() -> Result<String> {
    let sources = [
        Source("detection-lan", "detection --only idle/tc --kills 80"),
        Source(
            "detection-fast",
            "detection --only idle/tc --kills 40 --profile fast",
        ),
        Source(
            "detection-20ms",
            "detection --only idle/tc --kills 50 --profile 20ms",
        ),
    ];
    let runs: Vec<Run> = sources.into_iter().map(Run::load).collect::<Result<_>>()?;
    let parts = [
        ("To the first lost probe, p50", "first_loss", P50),
        ("To the last one: the window, p50", "span", P50),
        ("Timeout, report and judge, p50", "after_span", P50),
        ("**Verdict, p50**", "verdict", P50),
        ("Verdict, max", "verdict", MAX),
    ];
    let rows = parts.into_iter().map(|(label, part, of)| {
        let series = format!("idle/tc/{part}");
        let figures = runs.iter().map(|run| run.figure(&series, of).map(number));
        [Ok(label.to_owned())].into_iter().chain(figures).collect()
    });
    let rows: Vec<Vec<String>> = rows.collect::<Result<_>>()?;
    let methods: String = runs.iter().map(Run::method).collect();
    Ok(table(&["Idle", "`lan`", "`fast`", "`20ms`"], rows) + &methods)
}

fn detection() -> Result<String> {
    let run = Run::load(Source("detection", "detection --load --kills 40"))?;
    let rows = run.rows(&[
        ("Idle, eBPF answers", "idle/tc/verdict"),
        ("Idle, the socket answers", "idle/user/verdict"),
        ("Busy, eBPF answers", "busy/tc/verdict"),
        ("Busy, the socket answers", "busy/user/verdict"),
        ("1 ± 0.5 ms of delay each way", "delayed/tc/verdict"),
    ])?;
    Ok(times("Situation", rows) + &run.method())
}

fn scheduling() -> Result<String> {
    let run = Run::load(Source(
        "detection-scheduling",
        "detection --load --realtime fifo,nice,normal --only busy/tc --echo tc --kills 20",
    ))?;
    let rows = run.rows(&[
        ("`SCHED_FIFO`", "busy/tc/verdict"),
        ("Nice −20", "busy/tc/nice/verdict"),
        ("Normal", "busy/tc/normal/verdict"),
    ])?;
    Ok(times("Scheduling", rows) + &run.method())
}

fn requests() -> Result<String> {
    let run = Run::load(Source(
        "detection-requests",
        "detection --load --realtime nice --request 20,100,250,500 --only busy/tc --echo tc --kills 20",
    ))?;
    let rows = ["20m", "100m", "250m", "500m"].into_iter().map(|request| {
        let series = format!("busy/tc/nice/{request}/verdict");
        if run.figure(&series, N)? == 0.0 {
            return Ok([request, "none", "none", "0"].map(str::to_owned).into());
        }
        run.row(request, &series)
    });
    Ok(times("CPU request", rows.collect::<Result<_>>()?) + &run.method())
}

fn failover() -> Result<String> {
    let (run, stock) = (Run::load(FAILOVER)?, Run::load(STOCK)?);
    let steps = [
        ("Node declared dead", "verdict"),
        ("Node tainted", "tainted"),
        ("Last failed request begins", "client_window"),
        ("No endpoint is ready, for good", "endpoints"),
        ("Replacements created", "created"),
        ("Replacements Ready", "ready"),
    ];
    let rows = steps.into_iter().map(|(label, step)| {
        let mut row = run.row(label, &format!("ours/{step}"))?;
        row.push(run.p50(&format!("ours_by_delete/{step}"))?);
        row.push(stock.p50(&format!("stock/{step}"))?);
        Ok(row)
    });
    let header = ["Step", "p50", "max", "n", "Deleted, p50", "Kubernetes alone, p50"];
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?) + &run.method() + &stock.method())
}

/// One row for each scenario that was measured. A step that never happened has an empty cell.
fn production() -> Result<String> {
    if !PRODUCTION.path().exists() {
        return Ok("No samples are stored for these clusters.\n".to_owned());
    }
    let run = Run::load(PRODUCTION)?;
    let scenarios = [
        ("Empty", "empty"),
        ("Webhook of 0.6 s for pods, `Ignore`", "webhook_pods"),
        ("Webhook of 0.6 s for Nodes, `Ignore`", "webhook_nodes"),
        ("API server 100 ms away", "distant_api"),
        ("Stacked, no leader dies", "stacked"),
        (
            "Stacked, one of three webhook pods dies, `Fail`",
            "webhook_one_of_three",
        ),
        (
            "Stacked, the only webhook pod dies and needs 5 s to start, `Fail`",
            "webhook_only_pod",
        ),
        ("Stacked, all three leaders die", "leaders"),
        (
            "Stacked, all three leaders die, `release-leases`",
            "leaders_released",
        ),
    ];
    let rows = scenarios.into_iter().filter_map(|(label, scenario)| {
        let figure = |step, of| run.figure(&format!("production/{scenario}/{step}"), of).ok();
        let time = |step, of| figure(step, of).map(number).unwrap_or_default();
        Some(vec![
            label.to_owned(),
            time("tainted", P50),
            time("created", P50),
            time("ready", P50),
            time("ready", MAX),
            format!("{} of {}", figure("ready", N).unwrap_or(0.0), figure("cut", N)?),
        ])
    });
    let header = [
        "Cluster",
        "Tainted, p50",
        "Replacements created, p50",
        "Ready, p50",
        "max",
        "Cuts with Ready pods in 40 s",
    ];
    Ok(table(&header, rows) + &run.method())
}

fn groups() -> Result<String> {
    let run = Run::load(Source("failover-groups", "failover --groups 5"))?;
    let groups = [
        ("One of six", "one_of_six"),
        ("Two of six, one of three zones", "two_of_six"),
        ("Two of five", "two_of_five"),
        ("Three of six, one of two zones", "three_of_six"),
    ];
    let rows = groups.into_iter().map(|(label, group)| {
        let figure = |step, of| run.figure(&format!("group/{group}/{step}"), of).map(number);
        Ok(vec![
            label.to_owned(),
            figure("verdict", P50)?,
            figure("client_window", P50)?,
            figure("client_window", MAX)?,
            figure("ready", P50)?,
            figure("ready", MAX)?,
            run.figure(&format!("group/{group}/ready"), N)?.to_string(),
        ])
    });
    let header = [
        "Nodes lost",
        "Last verdict, p50",
        "Last failed request begins, p50",
        "max",
        "All replacements Ready, p50",
        "max",
        "n",
    ];
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?) + &run.method())
}

fn networks() -> Result<String> {
    let run = Run::load(Source("failover-networks", "failover --networks 10"))?;
    let steps = [
        ("Verdict", "verdict"),
        ("A new connection is rejected", "rejected"),
        ("A busy connection to the pod ends", "busy_direct"),
        ("An idle one", "idle_direct"),
        ("A busy connection through a Service ends", "busy_service"),
        ("An idle one", "idle_service"),
        ("A busy connection through a NodePort ends", "busy_node_port"),
        ("An idle one", "idle_node_port"),
    ];
    let header = ["p50 (max)", "routes", "flannel", "bypass", "bypass-per-packet"];
    let rows = steps.into_iter().map(|(label, step)| {
        let cells = header.iter().skip(1).map(|network| {
            let figure = |of| {
                run.figure(&format!("networks/{network}/{step}"), of)
                    .map(whole_number)
            };
            Ok(format!("{} ({})", figure(P50)?, figure(MAX)?))
        });
        std::iter::once(Ok(label.to_owned())).chain(cells).collect()
    });
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?) + &run.method())
}

fn sick_nodes() -> Result<String> {
    let run = Run::load(Source("failover-sick", "failover --sick 1"))?;
    let faults = [
        ("The link loses 30 % of the node's packets", "link"),
        ("The node forwards nothing to its pods", "pods"),
        ("All processes stop", "frozen"),
        ("The kubelet stops", "kubelet"),
        ("The container runtime stops", "runtime"),
        ("No process can start", "no_pids"),
        ("An interface goes down", "interface"),
        ("A file system turns read-only", "read_only"),
        ("A disk stops answering", "hung_disk"),
        ("A named condition, without a wait", "condition"),
    ];
    let rows = faults.into_iter().map(|(label, fault)| {
        let mut row = vec![label.to_owned()];
        for step in ["out", "client_window", "failed_requests"] {
            let p50 = |prefix| run.p50_or_never(&format!("{prefix}/{fault}/{step}"));
            row.push(format!("{} ({})", p50("sick")?, p50("sick/stock")?));
        }
        Ok(row)
    });
    let header = [
        "Fault (in brackets: Kubernetes alone)",
        "No pod of the node is Ready",
        "Last failed request begins",
        "Failed requests",
    ];
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?) + &run.method())
}

fn add_ons() -> Result<String> {
    let run = Run::load(Source("failover-addons", "failover --addons 10"))?;
    let gangs = [
        ("Indexed Job", "job"),
        ("JobSet", "jobset"),
        ("LeaderWorkerSet", "leaderworkerset"),
    ];
    let gangs = gangs.into_iter().map(|(label, name)| {
        let series = [
            ("", "failed"),
            ("", "running"),
            ("", "restart"),
            ("living/", "restart"),
            ("stock/", "running"),
        ];
        let cells = series.map(|(kind, step)| run.p50_or_never(&format!("addons/{kind}{name}/{step}")));
        std::iter::once(Ok(label.to_owned())).chain(cells).collect()
    });
    let gang_header = [
        "Run",
        "The lost pod has failed",
        "All pods are Ready again",
        "From the failure to Ready",
        "The same after a failure on a living node",
        "Kubernetes alone: Ready again",
    ];
    let clients = [
        ("Traefik: the last failed request begins", "traefik/client_window"),
        ("Traefik: the last failed request ends", "traefik/last_answer"),
        ("CoreDNS: the last failed lookup begins", "coredns/client_window"),
    ];
    let clients = clients.into_iter().map(|(label, series)| {
        let mut row = run.rows(&[(label, &format!("addons/{series}"))])?.concat();
        row.push(run.p50_or_never(&format!("addons/stock/{series}"))?);
        Ok(row)
    });
    Ok(format!(
        "{}\n{}{}",
        table(&gang_header, gangs.collect::<Result<Vec<_>>>()?),
        table(
            &["Clients", "p50", "max", "n", "Kubernetes alone"],
            clients.collect::<Result<Vec<_>>>()?
        ),
        run.method()
    ))
}

fn simulated_zones() -> Result<String> {
    let run = Run::load(Source("scale-groups", "scale --groups --nodes 9,30,300,3000"))?;
    let rows = run.cases("/zone/hosts").map(|nodes| {
        let count = |name| run.figure(&format!("{nodes}/zone/{name}"), SUM);
        let time = |name| run.cell(&format!("{nodes}/{name}"), P50, " ms");
        Ok(vec![
            whole_number(nodes.parse()?),
            format!("{} of {}", count("judged")?, count("hosts")?),
            time("zone/verdict"),
            time("single/verdict"),
            time("zone/out_of_services"),
            count("wrong_verdicts")?.to_string(),
        ])
    });
    let rows: Vec<_> = rows.collect::<Result<_>>()?;
    let header = [
        "Nodes",
        "Hosts of the zone with a verdict",
        "Last verdict",
        "A single death",
        "Last host out of its Services",
        "False verdicts",
    ];
    Ok(table(&header, rows) + &run.method())
}

fn late_requests() -> Result<String> {
    let rows = [
        ("1 s (default)", "busy/client_window"),
        ("100 ms", "busy100/client_window"),
    ];
    Ok(times("`minSyncPeriod`", Run::load(FAILOVER)?.rows(&rows)?))
}

fn connections() -> Result<String> {
    let run = Run::load(FAILOVER)?;
    let rows = run.rows(&[
        (
            "Verdict to rejected TCP connections",
            "hang/refused_after_verdict",
        ),
        (
            "Verdict to rejected UDP packets",
            "hang/refused_udp_after_verdict",
        ),
        ("Power cut to the end of an open connection", "hang/learned"),
        (
            "The same with `refuse-connections: off`",
            "hang_without_refusals/learned",
        ),
    ])?;
    Ok(times("Step", rows))
}

fn returns() -> Result<String> {
    let rows = [
        ("Paused for 0.4 s", "standstill_400/pods_back"),
        ("Paused for 3 s", "standstill_3000/pods_back"),
        ("Paused for 20 s", "standstill_20000/pods_back"),
        ("Reboot", "reboot/pods_back"),
    ];
    Ok(times("Outage", Run::load(FAILOVER)?.rows(&rows)?))
}

/// Maxima, because a mistaken verdict must be cheap every time. A pod that never left its Service has no time of return.
fn gaps() -> Result<String> {
    let run = Run::load(Source("failover-gaps", "failover --gaps"))?;
    let lengths = [("0.4 s", 400), ("3 s", 3_000), ("20 s", 20_000)];
    let rows = lengths.into_iter().map(|(label, length)| {
        let figure = |step, of| run.figure(&format!("gap/{length}/{step}"), of);
        let max = |step| figure(step, MAX).map(whole_number);
        Ok(vec![
            label.to_owned(),
            max("out_of_service")?,
            max("back_after_gap").unwrap_or_default(),
            max("failed_requests")?,
            max("failed_requests_observe")?,
            format!("{} of {}", figure("confirmed", N)?, figure("verdict", N)?),
        ])
    });
    let header = [
        "Gap",
        "Out of its Service, max ms",
        "Back after the gap, max ms",
        "Failed requests, max",
        "The same in mode `observe`",
        "Gaps with a confirmation",
    ];
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?) + &run.method())
}

/// One row for each part that was measured.
fn databases() -> Result<String> {
    let arguments = "stateful --only control,storage,off,cable,gate,default_kubelet";
    let run = Run::load(Source("stateful", arguments))?;
    let parts = [
        ("Power cut, proof Storage", "storage"),
        ("The same with default kubelets", "default_kubelet"),
        ("Cut off and reconnected, proof Storage", "cable"),
        ("From `kubectl detector fence`, proof Off", "off"),
        ("Power cut, proof Gate", "gate"),
    ];
    let rows = parts.into_iter().filter_map(|(label, part)| {
        let mut row = run.row(label, &format!("{part}/answers")).ok()?;
        row.insert(1, run.p50(&format!("{part}/forced")).ok()?);
        Some(row)
    });
    let header = ["Case", "Forced, p50", "Commits again, p50", "max", "n"];
    Ok(table(&header, rows) + &run.method())
}

fn scale() -> Result<String> {
    let run = Run::load(Source("scale", "scale --nodes 100,1000,10000"))?;
    let rows = run.cases("/verdict_p50").map(|nodes| {
        let cell = |name, unit| run.cell(&format!("{nodes}/{name}"), P50, unit);
        Ok(vec![
            whole_number(nodes.parse()?),
            cell("verdict_p50", " ms"),
            cell("verdict_p99", " ms"),
            cell("tx_kib_s", " KiB/s"),
            cell("api_requests_death", ""),
            run.figure(&format!("{nodes}/false_verdicts"), SUM)?.to_string(),
        ])
    });
    let rows: Vec<_> = rows.collect::<Result<_>>()?;
    let header = [
        "Nodes",
        "Verdict, p50",
        "p99",
        "Sent by an idle node",
        "API requests for a death",
        "False verdicts",
    ];
    Ok(table(&header, rows) + &run.method())
}

fn api_server() -> Result<String> {
    let source = Source(
        "api-server",
        "api-server --nodes 5000 --lease-seconds 30 --kills 3 --seconds 20",
    );
    let run = Run::load(source)?;
    let rows = [
        ("Power cut to verdict, ms", "verdict"),
        ("Verdict to taint, ms", "verdict_to_taint"),
        ("Memory of a steward, MiB", "steward/memory"),
        ("Its peak, MiB", "steward/peak_memory"),
    ];
    let rows = rows.into_iter().map(|(label, series)| {
        let samples = run.report.get(series).context(series)?.samples.iter().copied();
        Ok(vec![
            label.to_owned(),
            Vec::from_iter(samples.map(number)).join(", "),
        ])
    });
    Ok(table(&["Figure", "Samples"], rows.collect::<Result<Vec<_>>>()?) + &run.method())
}

/// One row for each detector and setting.
fn peers() -> Result<String> {
    let run = Run::load(PEERS)?;
    let rows = run.cases(", idle/9/detect").map(|peer| {
        let cell = |name, statistic| run.cell(&format!("{peer}, {name}"), statistic, "");
        let wrong = |load| {
            run.figure(&format!("{peer}, {load}/9/false"), SUM)
                .map(whole_number)
        };
        vec![
            peer.replace(' ', ", "),
            cell("idle/9/detect", P50),
            cell("idle/9/detect", P99),
            cell("idle/9/tx_kib_s", MEAN),
            cell("idle/9/cpu_percent", MEAN),
            cell("busy/9/detect", P50),
            cell("idle/50/detect", P50),
            ["idle", "busy"]
                .map(|load| wrong(load).unwrap_or_default())
                .join(" / "),
        ]
    });
    let mut rows: Vec<_> = rows.collect();
    rows.sort();
    let header = [
        "Detector",
        "p50",
        "p99",
        "Sent, KiB/s",
        "CPU, %",
        "Busy, p50",
        "50 nodes, p50",
        "Wrong",
    ];
    Ok(table(&header, rows) + &run.method())
}

/// Ours beside foca, once with each priority of ours.
fn priority() -> Result<String> {
    let realtime = "peers --peer node-failure-detector,foca --setting tuned --row idle/9 --realtime";
    let realtime = Run::load(Source("peers-realtime", realtime))?;
    let runs = [
        ("Nice −20, as foca", &Run::load(PEERS)?),
        ("Real time, as installed", &realtime),
    ];
    let rows = runs.into_iter().map(|(label, run)| {
        let p50 = |peer| run.figure(&format!("{peer} tuned, idle/9/detect"), P50);
        let (ours, foca) = (p50("node-failure-detector")?, p50("foca")?);
        Ok(vec![
            label.to_owned(),
            number(ours),
            number(foca),
            number(ours / foca),
        ])
    });
    let header = ["Our priority", "Ours, p50", "foca, p50", "Ratio"];
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?) + &realtime.method())
}

/// The mix of all faults, with one row for each detector and one column for each setting.
fn tradeoff() -> Result<String> {
    let run = Run::load(Source("tradeoff", "tradeoff"))?;
    let rows = ["node-failure-detector", "foca", "memberlist", "keepalived-bfd"].map(|peer| {
        let mut settings: Vec<_> = run
            .cases("/mix/detect_p50")
            .filter(|case| case.starts_with(peer))
            .collect();
        settings.sort_by_key(|setting| (setting.len(), *setting));
        let cells = settings.iter().map(|setting| {
            let cell = |name| run.cell(&format!("{setting}/mix/{name}"), P50, "");
            format!("{} / {}", cell("detect_p50"), cell("mistakes_per_node_hour"))
        });
        std::iter::once(peer.to_owned()).chain(cells).collect()
    });
    Ok(table(
        &[
            "The mix: p50 in ms / mistakes per node-hour",
            "Setting 1",
            "2",
            "3",
            "4",
            "5",
        ],
        rows,
    ) + &run.method())
}

fn overhead() -> Result<String> {
    let run = Run::load(Source("overhead", "overhead --nodes 9,50,200"))?;
    let rows = run.cases("/cpu_percent").map(|case| {
        let cell = |name| run.cell(&format!("{case}/{name}"), MEAN, "");
        vec![
            case.replace("/idle", "").replace("/dead", ", one dead"),
            cell("cpu_percent"),
            cell("bare_cpu_percent"),
            cell("rss_mib"),
            cell("tx_kib_s"),
            cell("rx_kib_s"),
            cell("wakeups_s"),
        ]
    });
    let header = [
        "Nodes",
        "CPU, %",
        "Bare sender, %",
        "Memory, MiB",
        "Sent, KiB/s",
        "Received, KiB/s",
        "Wake-ups/s",
    ];
    Ok(table(&header, rows) + &run.method())
}

fn soak() -> Result<String> {
    Ok(Run::load(Source("soak", "soak --minutes 60"))?.method())
}

fn echo() -> Result<String> {
    let run = Run::load(Source("echo", "echo"))?;
    let rows = |rows: &[(&str, &str)], hooks: &[&str]| -> Result<Vec<Vec<String>>> {
        let row = |&(label, series): &(&str, &str)| {
            let figures = hooks
                .iter()
                .map(|hook| run.figure(&series.replace('*', hook), P50).map(number));
            [Ok(label.to_owned())].into_iter().chain(figures).collect()
        };
        rows.iter().map(row).collect()
    };
    let packets = [
        ("Unrelated TCP packet", "*/tcp_ns"),
        ("Probe of a stranger", "*/stranger_ns"),
        ("Probe with a forged tag", "*/forged_ns"),
        ("Echo, noted", "*/echo_ns"),
        ("Probe, answered", "*/probe_ns"),
    ];
    let round_trips = [
        ("Idle, p50", "idle/*/p50_us"),
        ("Idle, p99", "idle/*/p99_us"),
        ("32 busy loops, p50", "loops/*/p50_us"),
        ("32 busy loops, p99", "loops/*/p99_us"),
    ];
    let rejections = [("Any packet, while no host is dead", "none_dead/*_ns")];
    Ok(format!(
        "{}\n{}\n{}{}",
        table(&["Packet, ns", "TC", "XDP"], rows(&packets, &["tc", "xdp"])?),
        table(
            &["Rejections, ns", "An empty program", "`reject`", "`heard`"],
            rows(&rejections, &["empty", "reject", "heard"])?
        ),
        table(
            &["Round trip, µs", "TC", "Generic XDP", "Socket"],
            rows(&round_trips, &["tc", "xdp", "user"])?
        ),
        run.method()
    ))
}

fn cost() -> Result<String> {
    let run = Run::load(Source("cost", "cost"))?;
    let rows = [
        ("System call", "syscall"),
        ("Process that starts and ends", "fork"),
        ("HTTP health check over loopback", "request"),
        ("Empty TCP connection over loopback", "connect"),
    ];
    let rows = rows.into_iter().map(|(label, work)| {
        let p50 = |programs| run.figure(&format!("guest/{work}/{programs}"), P50);
        let percent = (p50("with")? / p50("without")? - 1.0) * 100.0;
        Ok(vec![label.to_owned(), format!("{percent:.1} %")])
    });
    Ok(table(&["Work", "More instructions"], rows.collect::<Result<Vec<_>>>()?) + &run.method())
}

fn signals() -> Result<String> {
    let run = Run::load(Source("signals", "signals"))?;
    let rows = run.rows(&[
        ("Host: cable pulled", "guest/link down"),
        ("Host: watched process killed", "guest/process exit"),
        ("Host: no process can start", "guest/fork failure"),
        ("Stewards: cable pulled", "stewards/link cut"),
        (
            "Stewards: container runtime killed",
            "stewards/container runtime killed",
        ),
        (
            "Stewards: no process can start",
            "stewards/no process can be started",
        ),
        ("Stewards: `reboot -f`", "stewards/reboot -f"),
        ("Stewards: `poweroff -f`", "stewards/poweroff -f"),
        ("Stewards: `halt -f`", "stewards/halt -f"),
        ("Stewards: `kexec`", "stewards/kexec"),
        (
            "Stewards: SIGTERM to an agent, in a lab",
            "machine/goodbye to the last steward",
        ),
    ])?;
    Ok(times("Fault", rows) + &run.method())
}

/// The longest gap between echoes and the time to a verdict, with one column for each kernel.
fn softirq() -> Result<String> {
    let run = Run::load(Source("softirq", "softirq"))?;
    let cases = [
        ("Busy subject, also with its agent killed", "subject-auto"),
        ("Busy observers", "observers-auto"),
        ("One of twelve members", "twelve-auto"),
        ("Bulk traffic from an e1000e", "sender-auto"),
        ("Flood of 100,000 packets a second", "flood-auto"),
        ("Busy subject with `leave`", "subject-leave"),
        ("The e1000e with `leave`", "sender-leave"),
    ];
    let rows = cases.map(|(label, case)| {
        let cells = ["5.10", "6.1", "6.12"].map(|kernel| {
            let max = |name| run.figure(&format!("{kernel}-{case}/{name}"), MAX).map(number);
            let verdict = max("verdict").unwrap_or_else(|_| "none".to_owned());
            Some(format!("{} / {verdict}", max("longest_gap").ok()?))
        });
        [
            vec![label.to_owned()],
            cells.map(Option::unwrap_or_default).to_vec(),
        ]
        .concat()
    });
    Ok(table(&["Load", "Linux 5.10", "6.1", "6.12 (control)"], rows) + &run.method())
}

#[test]
fn number_keeps_two_digits_and_separates_thousands() {
    let numbers = [0.003, 0.44, 7.53, 141.8, 1747.7, 342_008.4, 1_234_567.0].map(number);
    assert_eq!(
        numbers,
        ["0.003", "0.44", "7.5", "142", "1,748", "342,008", "1,234,567"]
    );
}
