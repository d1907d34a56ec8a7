//! One round of each bench, for `cargo xtask test --all`.

use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use crate::command::{run, with_time_limit};
use crate::host::stages::{Deadline, Table};
use crate::host::workspace::Workspace;

/// Time limit of one bench, with the builds that it needs.
pub(crate) const LIMIT: Duration = Duration::from_mins(45);

/// The shortest run of each bench. Kubernetes alone is left out, because it takes minutes for each death.
const ROUNDS: &[&str] = &[
    "api-server --nodes 100 --kills 1 --seconds 5",
    "chaos --minutes 1",
    "chaos --maintenance --only rollout --rounds 1",
    "chaos --pauses --gaps 4 --death",
    "chaos --pauses --long --gaps 5",
    "cost --pairs 1",
    "detection --kills 1",
    "echo --rounds 1 --seconds 1",
    "failover --kills 1 --skip-stock",
    "failover --addons 1 --skip-stock",
    "failover --all-in-one 1 --skip-stock --only announcer,reboot,gap,short_elections_released,keepalived,recipe_death",
    "failover --connections 1",
    "failover --connections 1 --variant ours --scene packed_gaps,bypass_gaps,flapping,prefer_close,late_move,traefik,many_gaps",
    "failover --connections 1 --variant ours --scene pools,locks,long_gap,api_server,control_plane_dns",
    "failover --gaps 1",
    "failover --groups 1",
    "failover --networks 1",
    "failover --production --kills 1",
    "failover --sick 1 --skip-stock",
    "large-host --percent 25",
    "overhead --nodes 9 --seconds 2",
    "papers --only rapid/crash",
    "peers --row idle/9 --setting default --kills 1",
    "scale --nodes 100 --kills 1",
    "scale --groups --nodes 9",
    "signals --faults 1 --rounds 1 --goodbyes 1",
    "soak --minutes 2",
    "soak --gates --minutes 1",
    "softirq --kernel 6.1 --cure auto --case subject --seconds 5",
    "stateful --only control,storage,off,cable,gate,gate_cable,gate_switch --kills 1 --cables 1",
    "tradeoff --rounds 1 --setting 3",
];

/// A bench as a user would start it.
pub(crate) fn command(workspace: &Workspace, arguments: &str, limit: Duration) -> Command {
    with_time_limit(workspace.xtask("bench").args(arguments.split(' ')), limit)
}

/// Runs each bench in a stage of its own.
pub(crate) fn run_rounds(workspace: &Workspace, deadline: Deadline, table: &mut Table) {
    for &arguments in ROUNDS {
        table.run_stage("bench", || {
            run(&mut command(workspace, arguments, deadline.at_most(LIMIT))).context(arguments)?;
            Ok(arguments.to_owned())
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Args, Command};
    use xtask_options::{BenchOptions, FIGURES};

    use super::ROUNDS;

    #[test]
    fn each_bench_has_a_round_with_valid_options() -> Result<(), clap::Error> {
        let command = BenchOptions::augment_args(Command::new("bench").no_binary_name(true));
        let mut missing: BTreeSet<_> = command.get_subcommands().map(Command::get_name).collect();
        for round in ROUNDS {
            let matches = command.clone().try_get_matches_from(round.split(' '))?;
            missing.remove(matches.subcommand_name().unwrap_or_default());
        }
        assert!(missing.is_empty(), "{missing:?}");
        for (_, arguments) in FIGURES {
            command.clone().try_get_matches_from(arguments.split(' '))?;
        }
        Ok(())
    }
}
