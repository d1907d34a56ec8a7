//! The startup probe of the stewards of a new installation. It fails while our ports are closed, and so does `helm install --wait`.

use anyhow::ensure;
use detector::cli::config::StewardConfig;
use detector::status::{self, StatusRequest};
use detector_core::judge::SubjectStatus;
use detector_support::runtime::small_runtime;
use serde::Deserialize;

#[derive(Deserialize)]
struct Status {
    subjects: Vec<SubjectStatus>,
}

pub(crate) fn run(config: &StewardConfig) -> anyhow::Result<()> {
    let answer = status::ask(&config.common.status_socket, StatusRequest::Status);
    let Status { subjects } = serde_json::from_str(&small_runtime()?.block_on(answer)?)?;
    let is_open = |subject: &&SubjectStatus| subject.message_ms.is_some() && subject.heard_by > 0;
    let (open, all) = (subjects.iter().filter(is_open).count(), subjects.len());
    ensure!(
        open * 2 > all,
        "only {open} of {all} agents are heard: allow UDP {} between all Nodes, and UDP {} to the stewards",
        config.common.port,
        config.steward_port
    );
    Ok(())
}
