//! The tables of the README and of the page of figures.

use anyhow::{Context as _, Result, ensure};
use xtask_options::FIGURES;

use super::samples::Samples;
use super::samples::Statistic::{self, Max, Mean, N, P50, P50AndMax, Seconds, Sum};
use super::{Part, full_node, pauses};

/// The parts of the page of figures.
pub(super) const PARTS: &[Part] = &[
    ("origin", origin),
    ("detection", detection),
    ("peers", peers),
    ("failover", failover),
    ("new-connections", new_connections),
    ("lookups", lookups),
    ("open-connections", open_connections),
    ("full-node", full_node::section),
    ("pauses", pauses::section),
    ("production", production),
    ("groups", groups),
    ("databases", databases),
    ("sick", sick),
    ("overhead", overhead),
    ("echo", echo),
];

/// A [`Samples::grid`] of the stored samples.
fn grid(subject: &str, rows: &[(&str, &str)], columns: &[(&str, &str, Statistic)]) -> Result<String> {
    Samples::stored()?.grid(subject, rows, columns)
}

/// The README's figures. The page of figures has the same series.
pub(super) fn headline() -> Result<String> {
    let rows = [
        ("Node declared dead", "verdict"),
        ("New connections fail or are slow for", "client_window"),
        ("No endpoint on it is ready", "endpoints"),
        ("All replacement pods Ready", "ready"),
    ];
    let columns = [
        ("With the detector", "ours/{}", Seconds),
        ("Kubernetes alone", "stock/{}", Seconds),
    ];
    let samples = Samples::stored()?;
    ensure!(
        samples.report().false_verdicts == 0,
        "a living node was declared dead"
    );
    let sum = |count| samples.cell(&format!("connections/quiet/ours/*/{count}"), Sum);
    Ok(format!(
        "{}\nNo node was declared dead unless the test had cut it off. Clients that wait for 3 s lost {} of {} new connections. An agent needs {} MiB.\n\n\
         - {}\n\
         - If the node also led the control plane, its pods are Ready after {}.\n\
         - With the option `force`, PostgreSQL commits again after {}. Our test storage locks the node out at once, but cloud disks can need minutes.\n",
        grid("A node with two pods loses power", &rows, &columns)?,
        sum("failed")?,
        sum("sent")?,
        samples.cell("50/idle/rss_mib", Max)?,
        full_node::headline()?,
        samples.cell("production/leaders/ready", Seconds)?,
        samples.cell("default_kubelet/answers", Seconds)?,
    ))
}

/// The README's picture. It shows the same samples as [`headline`], with ten marks for each power of ten above 10 ms.
pub(super) fn timeline() -> Result<String> {
    let steps = [
        ("Node declared dead", "verdict"),
        ("No endpoint on it is ready", "endpoints"),
        ("All replacement pods Ready", "ready"),
    ];
    let samples = Samples::stored()?;
    let bar = |name: String| -> Result<String> {
        let median = samples.series(&name)?.p50();
        let ms = median.with_context(|| format!("{name} has no median"))?;
        let length = (ms / 10.0).log10() * 10.0;
        let marks = (1..=u8::MAX)
            .take_while(|&mark| f64::from(mark) <= length)
            .count();
        Ok(format!("{} {}", "█".repeat(marks), samples.cell(&name, Seconds)?))
    };
    let mut parts = vec!["Time after a power cut, on a logarithmic scale\n".to_owned()];
    for (label, key) in steps {
        let (ours, stock) = (bar(format!("ours/{key}"))?, bar(format!("stock/{key}"))?);
        parts.push(format!(
            "{label}\n  with the detector {ours}\n  Kubernetes alone  {stock}\n"
        ));
    }
    Ok(format!("```text\n{}```\n", parts.join("\n")))
}

fn origin() -> Result<String> {
    Ok(format!(
        "Unless a section has a run of its own, its tables are from {}\n",
        Samples::stored()?.origin("an idle machine")
    ))
}

pub(super) fn runs() -> Result<String> {
    let line = |(file, arguments)| format!("- [`{arguments}`](../lab/measured/{file})\n");
    Ok(FIGURES.map(line).concat())
}

fn detection() -> Result<String> {
    let rows = [
        ("Idle", "idle"),
        ("Busy", "busy"),
        ("1 ± 0.5 ms of delay each way", "delayed"),
    ];
    let columns = [
        ("To the first lost probe", "{}/tc/first_loss", P50),
        ("Window", "{}/tc/span", P50),
        ("Report and judge", "{}/tc/after_span", P50),
        ("**Verdict**", "{}/tc/verdict", P50AndMax),
        ("n", "{}/tc/verdict", N),
    ];
    grid("Hosts", &rows, &columns)
}

fn peers() -> Result<String> {
    let rows = [("Ours", "node-failure-detector"), ("foca", "foca")];
    let columns = [
        ("Idle", "{} tuned, idle/9/detect", P50AndMax),
        ("Busy", "{} tuned, busy/9/detect", P50AndMax),
        ("Sent, KiB/s", "{} tuned, idle/9/tx_kib_s", Mean),
        ("CPU, %", "{} tuned, idle/9/cpu_percent", Mean),
        ("False verdicts", "{} tuned, */false", Sum),
    ];
    grid("Detector", &rows, &columns)
}

fn failover() -> Result<String> {
    let rows = [
        ("Six pods", "ours"),
        ("Six pods, deleted", "ours_by_delete"),
        ("Kubernetes alone", "stock"),
        ("The same with `tolerationSeconds: 0`", "stock_toleration_0"),
    ];
    let columns = [
        ("Declared dead", "{}/verdict", P50),
        ("Last failed or slow request", "{}/client_window", P50),
        ("Endpoints gone for good", "{}/endpoints", P50AndMax),
        ("Replacements created", "{}/created", P50),
        ("All Ready", "{}/ready", P50AndMax),
        ("n", "{}/ready", N),
    ];
    grid("Scene", &rows, &columns)
}

fn new_connections() -> Result<String> {
    let rows = [
        ("Six pods", "quiet/ours"),
        ("Another Service changes every 0.4 s", "busy/ours"),
        ("The API server is stopped for 8 s", "without_api/ours"),
        ("Two of five nodes die", "two_of_five/ours"),
        ("No death, but gaps of 0.2 to 2 s", "gaps/ours"),
        ("The gaps in mode `observe`", "gaps/observe"),
    ];
    let columns = [
        ("New connections", "connections/{}/*/sent", Sum),
        ("Failed", "connections/{}/*/failed", Sum),
        ("Took over 250 ms", "connections/{}/*/delayed", Sum),
        ("Open ones that failed", "connections/{}/*/failed_open", Sum),
    ];
    let delay = Samples::stored()?.cell("connections/*/ours/node_port/added_delay", P50AndMax)?;
    Ok(format!(
        "{}\nOnce the agent knows of the death, a redraw adds {delay} ms for the client of the NodePort.\n",
        grid("Scene", &rows, &columns)?
    ))
}

fn lookups() -> Result<String> {
    let samples = Samples::stored()?;
    let sum = |count| samples.cell(&format!("connections/dns/ours/*/{count}"), Sum);
    Ok(format!(
        "Of {} queries, {} failed, including {} sent after the agent knew of the death.\n",
        sum("sent")?,
        sum("failed")?,
        sum("failed_once_known")?
    ))
}

fn open_connections() -> Result<String> {
    let rows = [
        (
            "From the verdict until new connections are rejected",
            "hang/refused_after_verdict",
        ),
        ("From the cut until an open connection ends", "hang/learned"),
        (
            "The same with `refuse-connections: off`",
            "hang_without_refusals/learned",
        ),
    ];
    grid("Step", &rows, &[("Time", "{}", P50AndMax), ("n", "{}", N)])
}

fn production() -> Result<String> {
    let rows = [
        ("A webhook for pods takes 0.6 s", "webhook_pods"),
        (
            "Stacked; a required webhook loses its only pod, which needs 5 s to start",
            "webhook_only_pod",
        ),
        ("Stacked; all three leaders die", "leaders"),
        ("The same with `release-leases`", "leaders_released"),
    ];
    let columns = [
        ("Tainted", "production/{}/tainted", P50),
        ("Replacements created", "production/{}/created", P50),
        ("All Ready", "production/{}/ready", P50AndMax),
        ("Cuts that took over 40 s", "production/{}/missed", N),
    ];
    grid("Cluster", &rows, &columns)
}

fn groups() -> Result<String> {
    let rows = [
        ("One of six", "one_of_six"),
        ("Two of six, one of three zones", "two_of_six"),
    ];
    let columns = [
        ("Last verdict", "group/{}/verdict", P50),
        ("Endpoints gone", "group/{}/endpoints", P50),
        ("All Ready", "group/{}/ready", P50AndMax),
    ];
    grid("Nodes lost", &rows, &columns)
}

fn databases() -> Result<String> {
    let rows = [
        ("Storage", "storage"),
        ("Storage, with default kubelets", "default_kubelet"),
        ("Gate", "gate"),
        ("Off, from `kubectl detector fence`", "off"),
    ];
    let columns = [
        ("Forced", "{}/forced", P50),
        ("Commits again", "{}/answers", P50AndMax),
        ("Lost rows", "{}/lost_rows", Sum),
        ("Late writes of the old node", "{}/second_writes", Sum),
    ];
    let samples = Samples::stored()?;
    Ok(format!(
        "{}\nA move without a proof had {} such writes. An open gate costs each packet {} ns.\n",
        grid("Proof", &rows, &columns)?,
        samples.cell("control/second_writes", Sum)?,
        samples.cell("gate/open_gate_ns", P50)?
    ))
}

fn sick() -> Result<String> {
    let rows = [
        ("Its link loses 30 % of the packets", "link"),
        ("It forwards nothing to its pods", "pods"),
        ("All processes stop", "frozen"),
        ("The kubelet stops", "kubelet"),
        ("The container runtime ends", "runtime"),
        ("No process can start", "no_pids"),
        ("Its default route's interface is down", "interface"),
        ("A disk turns read-only", "read_only"),
        ("A disk hangs", "hung_disk"),
        ("A named condition, without a wait", "condition"),
    ];
    let columns = [
        ("No pod on it is Ready", "sick/{}/out", Seconds),
        ("The same, alone", "sick/stock/{}/out", Seconds),
        ("Failed or slow requests", "sick/{}/failed_requests", Sum),
        ("The same, alone", "sick/stock/{}/failed_requests", Sum),
    ];
    grid("Fault", &rows, &columns)
}

fn overhead() -> Result<String> {
    let rows = [("9", "9/idle"), ("50", "50/idle"), ("50, one dead", "50/dead")];
    let columns = [
        ("CPU, %", "{}/cpu_percent", Mean),
        ("Largest memory, MiB", "{}/rss_mib", Max),
        ("Sent, KiB/s", "{}/tx_kib_s", Mean),
        ("Wake-ups/s", "{}/wakeups_s", Mean),
    ];
    grid("Nodes", &rows, &columns)
}

fn echo() -> Result<String> {
    let columns = [
        ("Unrelated packet, ns", "{}/tcp_ns", P50),
        ("Forged probe, ns", "{}/forged_ns", P50),
        ("Answered probe, ns", "{}/probe_ns", P50),
        ("Round trip, µs", "idle/{}/p50_us", P50),
    ];
    grid("Hook", &[("TC", "tc"), ("Generic XDP", "xdp")], &columns)
}
