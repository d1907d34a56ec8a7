//! Findings about the kernel: its features, and what it allows this process to do.

use super::facts::{Capabilities, Cgroups, Config, Facts};
use super::finding::Finding;
use crate::datapath::{EchoChoice, EchoMode, KernelSupport};
use crate::realtime::socket::RECEIVE_BUFFER;
use crate::thread::Scheduling;
use detector_support::diagnosis::{Level, OLDEST_KERNEL, UNPRIVILEGED_PLATFORMS, version};

const SOCKET_ANSWERS: &str = "the agent's socket answers probes. It is slower on a busy host, and does not answer while the agent restarts";

pub(super) fn findings(config: &Config, facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![
        release(facts),
        btf(facts),
        capabilities(config, facts),
        lockdown(facts),
        cgroups(facts),
    ];
    match &facts.trial {
        _ if !facts.has_programs => findings.push(absent_program(config)),
        Ok(trial) => findings.extend([
            bpffs(config, trial),
            program(config, trial),
            tc(config, trial),
            xdp(config, trial),
        ]),
        Err(why) => findings.push(untested_program(config, facts, why)),
    }
    findings.extend([
        packet_filter(facts),
        jit(facts),
        unprivileged(facts),
        realtime(config, facts),
        memory(facts),
        receive_buffer(facts),
        clock(facts),
    ]);
    findings
}

/// With `--echo user`, the agent uses no kernel program. So a feature that only this program needs is not
/// missing.
fn fine_if_socket_is_chosen(config: &Config, finding: Finding) -> Finding {
    if config.echo == EchoChoice::User && finding.level == Level::Degraded {
        return Finding::fine(
            finding.feature,
            format!("{}; not needed with --echo user", finding.found),
        );
    }
    finding
}

fn release(facts: &Facts) -> Finding {
    let found = facts.kernel.clone();
    match version(&found) {
        Some(version) if version >= OLDEST_KERNEL => Finding::fine("kernel", found),
        Some(_) => Finding::degraded(
            "kernel",
            format!("{found} is older than 5.10"),
            SOCKET_ANSWERS,
            "use Linux 5.10 or later",
        ),
        None => Finding::degraded(
            "kernel",
            format!("{found:?} has no version number"),
            SOCKET_ANSWERS,
            "use Linux 5.10 or later",
        ),
    }
}

fn btf(facts: &Facts) -> Finding {
    if facts.btf {
        Finding::fine("BTF", "/sys/kernel/btf/vmlinux")
    } else {
        Finding::fine(
            "BTF",
            "no /sys/kernel/btf/vmlinux; the kernel program that answers probes does not need it",
        )
    }
}

fn capabilities(config: &Config, facts: &Facts) -> Finding {
    let Some(found) = facts.capabilities else {
        return Finding::degraded(
            "capabilities",
            "unknown: /proc/self/status does not list them",
            "the lines below show what the kernel refuses",
            "mount /proc",
        );
    };
    let mut missing = found.missing();
    // CAP_SYS_ADMIN includes CAP_BPF.
    if found.has("CAP_SYS_ADMIN") {
        missing.retain(|name| *name != "CAP_BPF");
    }
    if config.echo == EchoChoice::User {
        missing.retain(|name| !["CAP_BPF", "CAP_NET_ADMIN", "CAP_SYS_ADMIN"].contains(name));
    }
    if !config.realtime {
        missing.retain(|name| *name != "CAP_SYS_NICE");
    }
    if missing.is_empty() {
        return Finding::fine("capabilities", "the agent has all that it uses");
    }
    let node_name = config.node_name.as_deref().unwrap_or_default();
    let platform = UNPRIVILEGED_PLATFORMS
        .iter()
        .find(|(prefix, _)| node_name.starts_with(prefix));
    let cure = match platform {
        Some((_, platform)) => format!(
            "use other Nodes. By its name, {node_name:?} belongs to {platform}, which refuses privileged pods"
        ),
        None => format!(
            "add to the container's securityContext.capabilities.add: {}. GKE Autopilot, EKS Fargate and virtual nodes \
             refuse this, so no agent can run there",
            missing.join(", ").replace("CAP_", "")
        ),
    };
    Finding::degraded(
        "capabilities",
        format!("missing: {}", missing.join(", ")),
        "the lines below show what the agent does without them",
        cure,
    )
}

fn lockdown(facts: &Facts) -> Finding {
    match facts.lockdown.as_deref() {
        None => Finding::fine(
            "lockdown",
            "unknown: no /sys/kernel/security/lockdown; lockdown does not stop the kernel program that answers probes",
        ),
        Some("none") => Finding::fine("lockdown", "none"),
        Some(mode) => Finding::fine(
            "lockdown",
            format!("{mode}; it does not stop the kernel program that answers probes"),
        ),
    }
}

fn cgroups(facts: &Facts) -> Finding {
    let found = match facts.cgroups {
        Cgroups::V2 => "v2",
        Cgroups::Both => "v1 and v2",
        Cgroups::V1 => "v1: the agent reports pods without room for processes, but does not count TCP checks",
        Cgroups::None => {
            "none: the agent does not report pods without room for processes, and does not count TCP checks"
        }
    };
    Finding::fine("cgroups", found)
}

fn bpffs(config: &Config, trial: &KernelSupport) -> Finding {
    let place = config.bpffs.display();
    let finding = match &trial.mountable {
        _ if trial.mounted => Finding::fine("bpffs", format!("mounted at {place}")),
        Ok(()) => Finding::fine("bpffs", format!("not mounted; the agent mounts it at {place}")),
        Err(why) => Finding::degraded(
            "bpffs",
            format!("not mounted at {place}, and the agent cannot mount it there: {why}"),
            SOCKET_ANSWERS,
            format!(
                "run `mount -t bpf bpf {place}` on the host, and mount this path into the pod as a hostPath. A privileged agent with hostPID mounts it itself"
            ),
        ),
    };
    fine_if_socket_is_chosen(config, finding)
}

fn program(config: &Config, trial: &KernelSupport) -> Finding {
    let finding = match &trial.program {
        Ok(()) => Finding::fine("kernel program", "the kernel accepts it"),
        Err(why) => Finding::degraded(
            "kernel program",
            why.clone(),
            SOCKET_ANSWERS,
            "see the lines bpffs, capabilities and kernel",
        ),
    };
    fine_if_socket_is_chosen(config, finding)
}

fn tc(config: &Config, trial: &KernelSupport) -> Finding {
    let finding = match &trial.tc {
        Ok((EchoMode::Tcx, _)) => Finding::fine("TC ingress", "tcx"),
        Ok((mode, why)) => Finding::fine(
            "TC ingress",
            format!("{}; no tcx: {}", mode.as_str(), why.as_deref().unwrap_or("unknown reason")),
        )
        .with_advice("none needed. Some CNI plugins (Cilium, Calico) delete the filters of others. The agent then attaches its program again"),
        Err(why) => Finding::degraded("TC ingress", why.clone(), SOCKET_ANSWERS, "load the kernel modules cls_bpf and sch_ingress, and add CAP_NET_ADMIN"),
    };
    fine_if_socket_is_chosen(config, finding)
}

fn xdp(config: &Config, trial: &KernelSupport) -> Finding {
    match &trial.xdp {
        Ok(()) => Finding::fine("XDP", "the kernel accepts the program (generic XDP)"),
        Err(why) if config.echo == EchoChoice::Xdp => Finding::degraded(
            "XDP",
            why.clone(),
            "the kernel program at TC ingress answers probes",
            "use --echo auto",
        ),
        Err(why) => Finding::fine("XDP", format!("{why}; only needed with --echo xdp")),
    }
}

/// Finding about a binary that was built where the tools for the kernel programs are missing. Nothing on the host
/// can correct this.
fn absent_program(config: &Config) -> Finding {
    let finding = Finding::degraded(
        "kernel program",
        "this binary was built without it",
        SOCKET_ANSWERS,
        "use an image of `cargo xtask image`. Or install bpf-linker and a compiler for kernel programs, and build again",
    );
    fine_if_socket_is_chosen(config, finding)
}

/// Finding about the kernel program if it could not be tested: the capabilities show whether it can be
/// loaded.
fn untested_program(config: &Config, facts: &Facts, why: &str) -> Finding {
    let loads = |found: Capabilities| {
        found.has("CAP_BPF") && found.has("CAP_NET_ADMIN") || found.has("CAP_SYS_ADMIN")
    };
    let finding = if facts.capabilities.is_some_and(loads) {
        Finding::fine(
            "kernel program",
            format!("not tested ({why}); a running agent shows whether it works"),
        )
    } else {
        Finding::degraded(
            "kernel program",
            format!("needs CAP_BPF and CAP_NET_ADMIN, or CAP_SYS_ADMIN ({why})"),
            SOCKET_ANSWERS,
            "add CAP_BPF and CAP_NET_ADMIN, and also CAP_SYS_ADMIN if bpffs is not mounted",
        )
    };
    fine_if_socket_is_chosen(config, finding)
}

fn packet_filter(facts: &Facts) -> Finding {
    match &facts.packet_filter {
        Ok(None) => Finding::fine("packet filter", "clients of dead pods get a refusal"),
        Ok(Some(plugin)) => Finding::fine(
            "packet filter",
            format!(
                "{plugin} can forward the packets of pods past nftables; `refusals` in `detector status` says whether \
                 eBPF programs reject their connections to dead pods"
            ),
        ),
        Err(why) => Finding::degraded(
            "packet filter",
            why.clone(),
            "clients of dead pods wait for an answer until their own limit",
            "load the kernel modules nf_tables and nft_reject_inet, and add CAP_NET_ADMIN",
        ),
    }
}

fn jit(facts: &Facts) -> Finding {
    match facts.jit {
        Some(0) => Finding::degraded(
            "BPF JIT",
            "net.core.bpf_jit_enable = 0",
            "the kernel interprets its programs, so each packet takes several times as long",
            "run `sysctl -w net.core.bpf_jit_enable=1`",
        ),
        Some(_) => Finding::fine("BPF JIT", "on"),
        None => Finding::fine("BPF JIT", "unknown: net.core.bpf_jit_enable cannot be read"),
    }
}

fn unprivileged(facts: &Facts) -> Finding {
    match facts.unprivileged_bpf_disabled {
        Some(0) => Finding::fine("unprivileged BPF", "allowed, but the agent does not need it")
            .with_advice("to forbid it, run `sysctl -w kernel.unprivileged_bpf_disabled=2`"),
        Some(_) => Finding::fine("unprivileged BPF", "off, as recommended"),
        None => Finding::fine(
            "unprivileged BPF",
            "unknown: kernel.unprivileged_bpf_disabled cannot be read",
        ),
    }
}

fn realtime(config: &Config, facts: &Facts) -> Finding {
    let cure = if facts.capabilities.is_none_or(|found| found.has("CAP_SYS_NICE")) {
        "the kernel has RT_GROUP_SCHED, and this cgroup has no time for real-time threads. Run `sysctl -w \
         kernel.sched_rt_runtime_us=-1` on the host. This also removes the limit for all other real-time threads, \
         so Linux before 6.5 then needs --softirq fifo. With cgroups v1, a privileged agent with hostPID needs no such change"
    } else {
        "add CAP_SYS_NICE"
    };
    match &facts.scheduling {
        _ if !config.realtime => Finding::fine("real time", "not needed with --realtime normal"),
        Scheduling::Fifo => Finding::fine("real time", facts.scheduling.to_string()),
        Scheduling::Nice(_) => Finding::degraded(
            "real time",
            facts.scheduling.to_string(),
            "a thread with nice -20 sends probes. On a busy host it can be late, and this observer's reports do not count then",
            cure,
        ),
        Scheduling::Normal(_) => Finding::degraded(
            "real time",
            facts.scheduling.to_string(),
            "an ordinary thread sends probes. On a busy host it is often late, and most of this observer's reports do not count",
            cure,
        ),
    }
}

fn memory(facts: &Facts) -> Finding {
    match &facts.memlock {
        Ok(()) => Finding::fine("locked memory", "allowed"),
        Err(why) => Finding::degraded(
            "locked memory",
            why.clone(),
            "the kernel may swap out the agent's memory, and each page fault then delays probes",
            "add CAP_IPC_LOCK, or raise RLIMIT_MEMLOCK",
        ),
    }
}

fn receive_buffer(facts: &Facts) -> Finding {
    match &facts.receive_buffer {
        Ok(size) if *size >= RECEIVE_BUFFER => {
            Finding::fine("receive buffer", format!("{} KiB", size / 1024))
        }
        Ok(size) => Finding::degraded(
            "receive buffer",
            format!("{} KiB instead of {} KiB", size / 1024, RECEIVE_BUFFER / 1024),
            "if the thread that receives packets is late, the kernel drops some of them sooner",
            format!("add CAP_NET_ADMIN, or run `sysctl -w net.core.rmem_max={RECEIVE_BUFFER}` on the host"),
        ),
        Err(why) => Finding::fine("receive buffer", format!("unknown: {why}")),
    }
}

fn clock(facts: &Facts) -> Finding {
    match facts.clocksource.as_deref() {
        Some(slow @ ("hpet" | "acpi_pm" | "jiffies" | "refined-jiffies")) => Finding::degraded(
            "clock source",
            slow,
            "reading the time takes microseconds, or the time is too coarse",
            "`dmesg | grep -i clocksource` shows why the kernel does not use a better one",
        ),
        Some(source) => Finding::fine("clock source", source),
        None => Finding::fine("clock source", "unknown: this kernel does not show it"),
    }
}
