//! Dead hosts in the same subnet. Once ARP has forgotten them, the datagrams for them wait in the sender's kernel.

use std::time::Duration;

use anyhow::{Context, Result};
use detector_lab::mesh::Mesh;
use detector_lab::progress::Progress;

use crate::options;

/// Observers rest for 5 s between their runs of dense probes, so this time includes one.
const PROBING_TIME: Duration = Duration::from_secs(8);

/// Number of datagrams that this host's kernel has refused, because a send buffer was full.
fn refused(mesh: &Mesh, host: &str) -> Result<u64> {
    let counters = mesh.network(host)?.exec(&["nstat", "-asz", "UdpSndbufErrors"])?;
    let mut words = counters
        .split_whitespace()
        .skip_while(|word| *word != "UdpSndbufErrors");
    Ok(words.nth(1).context("no counter")?.parse()?)
}

#[test]
#[ignore = "required: .ci/run"]
fn datagrams_for_dead_hosts_block_none_for_the_living() -> Result<()> {
    const LIVING: [&str; 3] = ["node-1", "node-2", "node-3"];
    let mut mesh = Mesh::up(&options(5)?, &mut Progress::terminal())?;
    for dead in ["node-4", "node-5"] {
        let address = mesh.address(dead)?.to_string();
        mesh.cut(dead)?;
        for host in LIVING {
            mesh.network(host)?
                .exec(&["ip", "neighbour", "flush", "to", &address])?;
        }
    }
    std::thread::sleep(PROBING_TIME);
    for host in LIVING {
        assert_eq!(refused(&mesh, host)?, 0, "{host}");
    }
    assert_eq!(mesh.false_verdicts()?, []);
    mesh.down()
}
