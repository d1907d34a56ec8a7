//! What systemd does on a real node: it stops the kubelet, and shuts the host down.

use std::time::Duration;

use anyhow::{Context, Result};
use detector::host::systemd::SYSTEMD_SOCKET;
use rustix::process::{Signal, kill_process};
use serde_json::json;
use tokio::net::UnixListener;
use zbus::connection::Builder;
use zbus::zvariant::ObjectPath;

use crate::control::{Request, send_request};
use crate::failover::gate::host;
use crate::lab::Lab;
use crate::processes::{command_line, find_child, find_role, tree};
use crate::wait::{runtime, until};

/// Time limit for a kubelet to end or start, and for an agent to ask why it must end.
const LIMIT: Duration = Duration::from_secs(30);
/// The kernel answers for this long after the processes have got their signal.
const LAST_PACKETS: Duration = Duration::from_secs(4);
const MANAGER: &str = "/org/freedesktop/systemd1";

/// A double of systemd during a reboot.
struct Rebooting;

#[zbus::interface(name = "org.freedesktop.systemd1.Manager")]
impl Rebooting {
    fn list_jobs(&self) -> Vec<(u32, &str, &str, &str, ObjectPath<'_>, ObjectPath<'_>)> {
        let path = ObjectPath::from_static_str_unchecked(MANAGER);
        vec![(1, "reboot.target", "start", "waiting", path.clone(), path)]
    }
}

impl Lab {
    /// Stops a host's kubelet, or starts it again. Its containers run on. The next boot also starts it.
    pub(crate) fn set_kubelet(&self, name: &str, runs: bool) -> Result<()> {
        let () = send_request(&self.layout, &Request::Kubelet(name.to_owned(), runs))?;
        let init = host(self, name)?.init;
        until("the kubelet has ended or started", LIMIT, || {
            Ok(find_child(init, "kubelet")?.is_some() == runs)
        })
    }

    /// Imitates the first step of a kubelet's graceful shutdown. The real kubelet would take the report back, so it is stopped.
    pub(crate) fn report_shutdown(&self, name: &str) -> Result<()> {
        self.set_kubelet(name, false)?;
        let ready = json!({"type": "Ready", "status": "False", "reason": "KubeletNotReady", "message": "node is shutting down"});
        let patch = json!({"status": {"conditions": [ready]}}).to_string();
        self.kubectl(&["patch", "node", name, "--subresource=status", "--patch", &patch])
            .map(drop)
    }

    /// Shuts a host down as `reboot` does without the kubelet's graceful shutdown, and leaves it off.
    pub fn shut_down(&self, name: &str) -> Result<()> {
        self.set_kubelet(name, false)?;
        let init = host(self, name)?.init;
        let has_agent = !find_role(init, "detector", "agent")?.is_empty();
        runtime()?.block_on(async {
            // Each boot of a host has a `/run` of its own.
            let socket = format!("/proc/{init}/root{SYSTEMD_SOCKET}");
            let listener = has_agent
                .then(|| UnixListener::bind(&socket))
                .transpose()
                .context(socket)?;
            end_containers(init)?;
            let mut _connection = None;
            if let Some(listener) = listener {
                let asked = tokio::time::timeout(LIMIT, listener.accept()).await;
                let (stream, _) = asked.context("the agent has not asked systemd")??;
                let server = Builder::unix_stream(stream).server(zbus::Guid::generate())?.p2p();
                let served = server.serve_at(MANAGER, Rebooting)?.build().await;
                _connection = Some(served.context("the agent has not waited for systemd")?);
            }
            tokio::time::sleep(LAST_PACKETS).await;
            anyhow::Ok(())
        })?;
        self.switch_off(name)
    }
}

/// Sends SIGTERM to nginx, the agent, the steward and the speaker of MetalLB.
fn end_containers(init: u32) -> Result<()> {
    let is_one = |word: &String| word.ends_with("nginx") || word.ends_with("detector");
    let is_speaker = |word: &String| word == "--namespace=metallb";
    let mut processes = tree(init)?;
    processes.retain(|process| {
        let words = command_line(*process);
        words.first().is_some_and(is_one) || words.iter().any(is_speaker)
    });
    for process in processes {
        // The process may have ended meanwhile.
        let _ = kill_process(process, Signal::TERM);
    }
    Ok(())
}
