//! MetalLB in layer 2. A lab runs only its speakers, which elect the node that announces an address. [`assign`] does the work of its
//! controller.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use super::{AddOn, await_pods};
use crate::go_program;
use crate::lab::Lab;
use crate::wait::until;

/// Starts a speaker on each node. The nodes must have its image.
pub(super) fn install(lab: &Lab) -> Result<()> {
    let definitions = go_program::find("metallb-definitions/metallb")?;
    let definitions = definitions.display().to_string();
    lab.kubectl(&["apply", "--server-side", "-f", &definitions])?;
    lab.kubectl(&["wait", "--for=condition=Established", "-f", &definitions])?;
    lab.apply(include_str!("../../manifests/metallb.yaml"))?;
    await_pods(lab, AddOn::Metallb)?;
    // A speaker lists its peers only every five minutes, and at the first start they may have had no address yet.
    lab.kubectl(&["-n", AddOn::Metallb.name(), "rollout", "restart", "daemonsets"])?;
    await_pods(lab, AddOn::Metallb)?;
    await_members(lab)
}

/// Waits until all speakers know each other. After a restart that can take a minute, in which two would take over an address.
fn await_members(lab: &Lab) -> Result<()> {
    let kubectl = |words: &[&str]| lab.kubectl(&[&["-n", AddOn::Metallb.name()], words].concat());
    until("all speakers know each other", Duration::from_secs(120), || {
        let pods = kubectl(&["get", "pods", "-o=name"])?;
        for pod in pods.lines() {
            let log = kubectl(&["logs", pod])?;
            let count = |event| log.matches(&format!(r#""node event":"{event}""#)).count();
            if count("NodeJoin") != count("NodeLeave") + pods.lines().count() {
                return Ok(false);
            }
        }
        Ok(true)
    })
}

/// Gives a LoadBalancer Service in `default` an address from 10.99.0.100 to 10.99.0.149.
pub fn assign(lab: &Lab, service: &str, address: Ipv4Addr) -> Result<()> {
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}).to_string();
    lab.kubectl(&["patch", "service", service, "--subresource=status", "-p", &status])
        .map(drop)
}

/// The MAC address to which this thread's network namespace sends the packets for an address on its link.
pub(crate) fn announcer(address: Ipv4Addr) -> Result<Option<String>> {
    const COMPLETE: &str = "0x2";
    let (table, address) = (
        std::fs::read_to_string("/proc/thread-self/net/arp")?,
        address.to_string(),
    );
    Ok(table
        .lines()
        .find_map(|line| match *Vec::from_iter(line.split_whitespace()) {
            [ip, _, COMPLETE, mac, ..] if ip == address => Some(mac.to_owned()),
            _ => None,
        }))
}

/// Runs the command that `check` prints, so that MetalLB follows the label `withdrawn`.
pub fn follow_label(lab: &Lab) -> Result<()> {
    // Other findings decide the exit code.
    let mut command = crate::detector::cluster(lab.layout());
    lab.hub()?.enter_command(&mut command);
    let output = String::from_utf8(command.arg("check").output()?.stdout)?;
    let line = output.lines().find(|line| line.contains("patch l2advertisement"));
    let words = line.with_context(|| output.clone())?.split_whitespace().skip(1);
    lab.kubectl(&Vec::from_iter(words.map(|word| word.trim_matches('\''))))
        .map(drop)
}
