//! The scenarios that share a cluster. Each can run alone, and they can run in any order. In the order of their
//! numbers, which is that of the test harness, one cluster serves them all.

use anyhow::Result;

use crate::shared::State::{Damaged, Enforcing, New, Observing};
use crate::shared::{self, run};
use crate::{connections, failover, gaps, kubeconfigs, lab, no_api_server, pause, taints};

#[test]
#[ignore = "required: .ci/run"]
fn s01_each_node_sends_clients_to_pods() -> Result<()> {
    run(New, New, lab::sends_clients_to_pods)
}

#[test]
#[ignore = "required: .ci/run"]
fn s01_kubeconfigs_are_read_as_by_kubectl() -> Result<()> {
    run(New, New, kubeconfigs::are_read_as_by_kubectl)
}

#[test]
#[ignore = "required: .ci/run"]
fn s02_death_is_only_recorded_in_mode_observe() -> Result<()> {
    run(New, Observing, failover::observe)
}

#[test]
#[ignore = "required: .ci/run"]
fn s03_new_mode_replaces_only_the_stewards() -> Result<()> {
    run(Observing, Enforcing, lab::changes_mode)
}

#[test]
fn s04_pods_of_a_dead_node_run_elsewhere() -> Result<()> {
    run(Enforcing, Enforcing, failover::enforce)
}

#[test]
#[ignore = "required: .ci/run"]
fn s05_paused_machine_keeps_its_pods() -> Result<()> {
    run(Enforcing, Enforcing, failover::stands_still)
}

#[test]
#[ignore = "required: .ci/run"]
fn s06_connections_end_with_their_node() -> Result<()> {
    run(Enforcing, Enforcing, connections::end_with_the_node)
}

#[test]
#[ignore = "required: .ci/run"]
fn s07_connections_survive_a_pause() -> Result<()> {
    run(Enforcing, Enforcing, connections::survive_a_standstill)
}

#[test]
#[ignore = "required: .ci/run"]
fn s08_node_with_a_hanging_kubelet_is_only_tainted() -> Result<()> {
    run(Enforcing, Enforcing, failover::kubelet_down)
}

#[test]
#[ignore = "required: .ci/run"]
fn s09_problem_of_a_host_is_a_condition_and_an_event() -> Result<()> {
    run(Enforcing, Enforcing, failover::loopback_down)
}

#[test]
#[ignore = "required: .ci/run"]
fn s10_pods_return_after_a_long_outage() -> Result<()> {
    run(Enforcing, Enforcing, failover::long_outage)
}

#[test]
#[ignore = "required: .ci/run"]
fn s11_roles_grant_exactly_the_rights_that_are_used() -> Result<()> {
    // Together, these use all rights. Each runs once in a process, and fails in its own test.
    for scenario in [
        s02_death_is_only_recorded_in_mode_observe,
        s03_new_mode_replaces_only_the_stewards,
        s04_pods_of_a_dead_node_run_elsewhere,
        s09_problem_of_a_host_is_a_condition_and_an_event,
        s10_pods_return_after_a_long_outage,
    ] {
        if let Err(error) = scenario() {
            eprintln!("a scenario has failed, so rights may be unused: {error:#}");
        }
    }
    shared::with_former_logs(failover::rights)
}

#[test]
#[ignore = "required: .ci/run"]
fn s12_killed_agent_runs_again() -> Result<()> {
    run(Enforcing, Enforcing, lab::restarts_an_agent)
}

#[test]
#[ignore = "required: .ci/run"]
fn s13_host_with_stopped_processes_is_alive_again() -> Result<()> {
    run(Enforcing, Enforcing, lab::pauses_a_host)
}

#[test]
#[ignore = "required: .ci/run"]
fn s14_host_without_api_server_is_reported_and_gets_the_roster() -> Result<()> {
    run(
        Enforcing,
        Enforcing,
        no_api_server::host_is_reported_and_gets_the_roster,
    )
}

#[test]
#[ignore = "required: .ci/run"]
fn s15_gap_gets_a_hard_taint_only_while_pods_move() -> Result<()> {
    run(Enforcing, Enforcing, taints::are_hard_only_while_pods_move)
}

#[test]
#[ignore = "required: .ci/run"]
fn s15_pause_below_move_after_moves_no_pod() -> Result<()> {
    run(Enforcing, Enforcing, pause::moves_no_pod)
}

#[test]
#[ignore = "required: .ci/run"]
fn s15_short_gap_takes_no_single_pod_out_of_its_service() -> Result<()> {
    run(Enforcing, Enforcing, gaps::record)?;
    gaps::check_short_gap_is_free()
}

#[test]
#[ignore = "required: .ci/run"]
fn s16_steward_makes_a_pod_ready_again_after_a_long_gap() -> Result<()> {
    run(Enforcing, Enforcing, gaps::record)?;
    gaps::check_steward_restores_pod()
}

#[test]
#[ignore = "required: .ci/run"]
fn s17_pod_of_a_custom_resource_is_not_marked_in_a_gap() -> Result<()> {
    run(Enforcing, Enforcing, gaps::record)?;
    gaps::check_pod_of_operator_waits()
}

#[test]
#[ignore = "required: .ci/run"]
fn s18_slice_that_publishes_unready_addresses_is_left_alone() -> Result<()> {
    run(Enforcing, Enforcing, gaps::record)?;
    gaps::check_published_addresses_stay()
}

#[test]
#[ignore = "required: .ci/run"]
fn s19_pods_are_replaced_when_an_api_server_dies_with_their_node() -> Result<()> {
    run(Enforcing, Damaged, failover::api_server_dies)
}

#[test]
fn s20_lab_leaves_nothing() -> Result<()> {
    shared::end_with(lab::leaves_nothing)
}
