//! The goodbyes of an agent whose systemd answers late. The test plays systemd, in the host's own `/run`.

use std::fs;
use std::io::Write as _;
use std::os::unix::net::UnixListener;

use anyhow::{Context as _, Result};
use detector_core::verdict::Verdict;
use detector_lab::mesh::Mesh;
use detector_lab::wait::until;
use rustix::process::Signal;

use crate::VERDICT_LIMIT;

const NODE: &str = "node-1";

/// systemd's greeting, and its answer to `ListJobs` as a little-endian D-Bus message, with one job.
const ANSWER: [&[u8]; 7] = [
    b"OK 0123456789abcdef0123456789abcdef\r\n",
    // A method return: the length of its body, its serial, and the length of its fields.
    b"l\x02\0\x01\x46\0\0\0\x01\0\0\0\x17\0\0\0",
    // The serial of the call, and the signature.
    b"\x05\x01u\0\x01\0\0\0\x08\x01g\0\x09a(usssoo)\0\0",
    // The length of the list, and the job's id.
    b"\x3e\0\0\0\0\0\0\0\x01\0\0\0",
    b"\x0d\0\0\0reboot.target\0\0\0",
    b"\x05\0\0\0start\0\0\0\x07\0\0\0waiting\0",
    b"\x01\0\0\0/\0\0\0\x01\0\0\0/\0",
];

/// Stewards hear of a restart before systemd answers, and of the reboot after that.
pub(crate) fn reboot(mesh: &mut Mesh) -> Result<()> {
    let directory = mesh.root(NODE)?.join("run/systemd");
    fs::create_dir(&directory)?;
    let systemd = UnixListener::bind(directory.join("private"))?;
    systemd.set_nonblocking(true)?;

    mesh.signal(NODE, Signal::TERM)?;
    mesh.await_each(NODE, VERDICT_LIMIT, |status| status.verdict == Verdict::Away)?;
    let mut agent = None;
    until("the agent asks systemd", VERDICT_LIMIT, || {
        agent = systemd.accept().ok();
        Ok(agent.is_some())
    })?;
    let (mut agent, _) = agent.context("no connection")?;
    agent
        .write_all(&ANSWER.concat())
        .context("the agent has not waited")?;
    mesh.await_each(NODE, VERDICT_LIMIT, |status| status.verdict == Verdict::Leaving)?;
    mesh.await_end(NODE)?;

    fs::remove_dir_all(directory)?;
    mesh.start(NODE)
}
