//! How often the timer wakes an idle agent. Wake-ups cause much of its processor time. Labs show fewer of them, as their
//! hosts share one clock, and so the slots of several subjects coincide.

use detector_sim::cluster::{Cluster, Program, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const NODES: u32 = 30;
const SECONDS: u64 = 10;

fn agent_wakeups(cluster: &Cluster) -> u64 {
    let world = cluster.world();
    let processes = world.process_ids().filter_map(|id| world.process(id));
    let agents = processes.filter(|process| matches!(process.machine, Program::Agent(_)));
    agents.map(|agent| agent.wakeups).sum()
}

/// An agent sends 50 probes a second. It reads most echoes when it wakes up for the next probe.
#[test]
fn idle_agent_wakes_up_mostly_for_its_probes() {
    seeds::each(3, |seed| {
        let mut cluster = settled(Setup::new(seed, NODES), 0.0);
        let before = agent_wakeups(&cluster);
        cluster.run(SETTLED + SECONDS * SECOND);
        let rate = (agent_wakeups(&cluster) - before) / (u64::from(NODES) * SECONDS);
        eprintln!("{rate} wake-ups a second");
        assert!((45..=73).contains(&rate), "{rate} wake-ups a second");
    });
}
