//! Gives the CPUs first to the processes that a remediation waits for.
//!
//! All hosts of a lab share one machine. While replacements start, kubelets and container runtimes keep its CPUs busy,
//! and a steward or an API server can wait for longer than a confirmation is valid.

use std::io::Write as _;

use anyhow::{Context, Result};

use crate::components::{API_SERVER, ETCD};
use crate::cpu_group::{CpuGroup, DEFAULT_SHARES, LARGE_SHARES};
use crate::lab::Lab;
use crate::processes;

impl Lab {
    /// Runs `work` while etcd, the API servers and all pods, including agents and stewards, have a large share of the
    /// CPUs. Without cgroups of version 1, it only runs `work`.
    pub fn favouring_remediation<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        if !CpuGroup::is_available() {
            return work();
        }
        let state = self.state()?;
        let mut servers = Vec::new();
        for program in [API_SERVER, ETCD] {
            let server = processes::find_child(state.supervisor, program)?;
            servers.push(server.with_context(|| format!("no {program} runs in the hub"))?);
        }
        let mut groups = Vec::new();
        for host in &state.hosts {
            servers.extend(processes::find_program(host.init, API_SERVER)?);
            groups.push(CpuGroup::named(&self.layout, &host.name));
        }
        for server in servers {
            let id = server.as_raw_pid().to_string();
            let group = CpuGroup::create(&self.layout, &format!("server-{id}"), DEFAULT_SHARES)?;
            group.processes()?.write_all(id.as_bytes())?;
            groups.push(group);
        }
        set_shares(&groups, LARGE_SHARES)?;
        let result = work()?;
        set_shares(&groups, DEFAULT_SHARES)?;
        Ok(result)
    }
}

/// A host has a group only while it runs a kubelet, so missing groups are skipped.
fn set_shares(groups: &[CpuGroup], shares: u32) -> Result<()> {
    let mut existing = groups.iter().filter(|group| group.exists());
    existing.try_for_each(|group| group.set_shares(shares))
}
