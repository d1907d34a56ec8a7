//! Findings about port, files and interfaces of the host, and about the running agent.

use super::facts::{Config, Facts, Port, RunningAgent};
use super::finding::Finding;
use crate::datapath::EchoChoice;
use detector_core::identity::MemberId;
use detector_support::diagnosis::{Level, window_level};

pub(super) fn findings(config: &Config, facts: &Facts) -> Vec<Finding> {
    let mut findings = vec![port(config, facts), state(config, facts), interfaces(facts)];
    match &facts.agent {
        Ok(Some(agent)) => findings.extend([
            running_agent(agent),
            echo(config, agent),
            scheduling(config, agent),
            window(agent),
            control(config, agent),
            signals(agent),
            parts(agent),
        ]),
        Ok(None) => findings.push(Finding::fine(
            "agent",
            format!("not running: nothing answers at {}", config.socket.display()),
        )),
        Err(why) => findings.push(Finding::degraded(
            "agent",
            format!("{}: {why}", config.socket.display()),
            "the doctor cannot check the running agent",
            "see its log. `detector doctor` and the agent should have the same version",
        )),
    }
    findings
}

fn port(config: &Config, facts: &Facts) -> Finding {
    let number = config.port;
    let may_bind = number >= facts.unprivileged_port
        || facts
            .capabilities
            .is_none_or(|found| found.has("CAP_NET_BIND_SERVICE"));
    match (&facts.port, &facts.agent) {
        (Ok(Port::Bound), Ok(Some(_))) => Finding::fine("port", format!("UDP {number}: used by the agent")),
        (Ok(Port::Bound), _) => Finding::cannot_run(
            "port",
            format!(
                "UDP {number} is in use, but no agent answers at {}",
                config.socket.display()
            ),
            format!(
                "`ss -ulpn sport = :{number}` shows the program that uses it. Stop it, or change --port of all agents and stewards"
            ),
        ),
        (Ok(Port::Free), _) if !may_bind => Finding::cannot_run(
            "port",
            format!("UDP {number} needs CAP_NET_BIND_SERVICE"),
            "add to the container's securityContext.capabilities.add: NET_BIND_SERVICE",
        ),
        (Ok(Port::Free), _) => Finding::fine("port", format!("UDP {number}: free")),
        (Err(why), _) => Finding::fine("port", format!("UDP {number}: unknown ({why})")),
    }
}

fn state(config: &Config, facts: &Facts) -> Finding {
    let place = config.state_dir.display();
    match &facts.state {
        Ok(None) => Finding::fine(
            "state directory",
            format!("{place}: does not exist yet; the agent creates it"),
        ),
        Ok(Some(state)) => {
            let key = match &state.key_of {
                Some(owner) => format!("key of {owner:?}"),
                None => "no key yet".to_owned(),
            };
            let copy = match &state.members {
                Some(members) => format!("roster with {} addresses", members.len()),
                None => "no roster".to_owned(),
            };
            Finding::fine("state directory", format!("{place}: {key}, {copy}"))
        }
        Err(why) => Finding::cannot_run("state directory", why.clone(), "correct what the error names"),
    }
}

fn interfaces(facts: &Facts) -> Finding {
    let routes = match &facts.routes {
        None => return Finding::fine("interfaces", "no members are known yet"),
        Some(Err(why)) => {
            return Finding::fine("interfaces", format!("unknown: the routes cannot be read: {why}"));
        }
        Some(Ok(routes)) => routes,
    };
    let found = &routes.interfaces;
    let list: Vec<String> = found
        .iter()
        .map(|interface| {
            let state = if interface.running { "" } else { ", no carrier" };
            format!("{} ({} members{state})", interface.name, interface.members)
        })
        .collect();
    let list = if list.is_empty() {
        "none".to_owned()
    } else {
        list.join(", ")
    };
    if let Some(first) = routes.unreachable.first() {
        return Finding::degraded(
            "interfaces",
            format!(
                "{list}; no route to {} addresses of members, such as {first}",
                routes.unreachable.len()
            ),
            "these members and this host do not hear each other",
            "add routes to the InternalIPs of all Nodes",
        );
    }
    let unsupported = found.iter().find(|interface| !interface.is_supported);
    if let Some(interface) = unsupported {
        return Finding::degraded(
            "interfaces",
            format!(
                "{list}; {} is no Ethernet, WireGuard or tun interface",
                interface.name
            ),
            "the agent's socket answers the probes that arrive there",
            "none, because the eBPF program does not know the header of its frames",
        );
    }
    if let Some(down) = found.iter().find(|interface| !interface.running) {
        return Finding::degraded(
            "interfaces",
            list.clone(),
            "this observer's reports about the members behind it do not count",
            format!("run `ip link set {} up`, and check its cable", down.name),
        );
    }
    Finding::fine("interfaces", list)
}

fn running_agent(agent: &RunningAgent) -> Finding {
    let found = format!(
        "runs with id {}, and {} members in its roster",
        agent.id, agent.members
    );
    if let Some(fault) = &agent.socket_fault {
        return Finding::degraded(
            "agent",
            format!("{found}; its socket receives nothing: {fault}"),
            "the kernel program still answers probes",
            "see the log of the agent",
        );
    }
    match &agent.alarm {
        Some(alarm) => Finding::degraded(
            "agent",
            format!("{found}; alarm: {alarm}"),
            "the agent continues to run",
            "correct what the alarm names",
        ),
        None => Finding::fine("agent", found),
    }
}

fn echo(config: &Config, agent: &RunningAgent) -> Finding {
    let found = format!("{} ({})", agent.echo_mode, agent.echo_reason);
    if let Some(obstacle) = &agent.echo_obstacle {
        return Finding::degraded(
            "agent's echo",
            format!("{found}; the kernel program of an earlier agent cannot be removed: {obstacle}"),
            "while the earlier program answers, this agent hears no echoes, and observes nobody",
            "run `detector cleanup` as root on the host. Or correct the problems above, and restart the agent",
        );
    }
    if agent.echo_mode == "user" && config.echo != EchoChoice::User {
        return Finding::degraded(
            "agent's echo",
            found,
            "the agent's socket answers probes",
            "correct the problems above, then restart the agent",
        );
    }
    Finding::fine("agent's echo", found)
}

fn scheduling(config: &Config, agent: &RunningAgent) -> Finding {
    if config.realtime && !agent.scheduling.starts_with("SCHED_FIFO") {
        return Finding::degraded(
            "agent's thread",
            agent.scheduling.clone(),
            "on a busy host the thread is late, and this observer's reports do not count then",
            "allow SCHED_FIFO in the cgroup of the agent: see the line real time above",
        );
    }
    Finding::fine("agent's thread", agent.scheduling.clone())
}

fn window(agent: &RunningAgent) -> Finding {
    let Some(window) = agent.long_window else {
        return Finding::fine("window", "the agent reports no longer one than the profile's");
    };
    let mut found = format!("{} ms, because {}", window.ms, window.reason.text());
    found.extend(
        agent
            .softirq_fault
            .iter()
            .map(|fault| format!("; softirq: {fault}")),
    );
    if window_level(window.reason) == Level::Fine {
        return Finding::fine("window", found).with_advice(window.reason.fix());
    }
    Finding::degraded(
        "window",
        found,
        "stewards wait longer than the profile says before they declare this host dead",
        "use --softirq auto, and correct what prevents it. --softirq fifo needs neither throttling nor a test result. \
         Or use Linux 6.5 or later",
    )
}

fn control(config: &Config, agent: &RunningAgent) -> Finding {
    let name = |id: &MemberId| agent.names.get(id).cloned().unwrap_or_else(|| id.to_string());
    let lost: Vec<String> = agent.control_lost.iter().map(name).collect();
    if lost.is_empty() {
        return Finding::fine("control path", "the agents of all subjects answer");
    }
    Finding::degraded(
        "control path",
        format!("the kernel answers, but the agent does not: {}", lost.join(", ")),
        "if a host dies, its verdict may come late or not at all",
        format!(
            "in the firewalls of these hosts and of this one, allow UDP to port {} (agents) and to the port of the stewards",
            config.port
        ),
    )
}

fn signals(agent: &RunningAgent) -> Finding {
    let Some(first) = agent.signals_missing.first() else {
        return Finding::fine("kernel's signals", "the kernel reports all events");
    };
    let names: Vec<&str> = agent
        .signals_missing
        .iter()
        .map(|missing| missing.signal.as_str())
        .collect();
    Finding::degraded(
        "kernel's signals",
        format!("not reported: {} ({})", names.join(", "), first.reason),
        "the agent uses other checks: `detector status` lists them in signals_missing",
        "allow kprobes: they need CAP_SYS_ADMIN or CAP_PERFMON, no lockdown, and performance counters in a virtual machine",
    )
}

fn parts(agent: &RunningAgent) -> Finding {
    let with_problem = agent.conditions.iter().filter(|part| !part.ready);
    let messages: Vec<&str> = with_problem.map(|part| part.message.as_str()).collect();
    if messages.is_empty() {
        return Finding::fine("host's parts", "the agent finds no problem");
    }
    Finding::degraded(
        "host's parts",
        messages.join("; "),
        "the verdict of the stewards is Degraded",
        "correct the problem. If it is intended, ignore it with --problem-rules",
    )
}
