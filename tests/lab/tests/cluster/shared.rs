//! The cluster that the scenarios share, as each cluster takes 20 s to start.
//!
//! A scenario gets the cluster of the one before it, if that one has passed and has left it in a state that fits.
//! Otherwise it gets a new one. A cluster that is still there at the end stops with this process.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, anyhow};
use detector_lab::failover::await_alive;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::workload::deploy_nginx;

use crate::plan::audit_logs;
use crate::{LIMIT, agents_and_stewards, up};

/// The state of the cluster. It only moves on in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// Mode `observe`, and there has been no incident.
    New,
    /// Mode `observe`, and all nodes are alive.
    Observing,
    /// Mode `enforce`, and all nodes are alive.
    Enforcing,
    /// A node may be off.
    Damaged,
}

struct Shared {
    /// None while a scenario runs, so that a panic ends the cluster too.
    cluster: Option<(Lab, State)>,
    /// The result of each scenario that has run, by its type. Each function and each closure has a type of its own.
    results: BTreeMap<TypeId, Result<(), String>>,
    /// The audit logs of clusters that have ended.
    former_logs: Vec<String>,
}

static SHARED: Mutex<Shared> = Mutex::new(Shared::new());

fn lock() -> MutexGuard<'static, Shared> {
    SHARED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a scenario that finds the cluster in one state, and leaves it in another. If it has run before, it only
/// returns its result.
pub(crate) fn run<F>(finds: State, leaves: State, scenario: F) -> Result<()>
where
    F: FnOnce(&Lab) -> Result<()> + 'static,
{
    lock().once(scenario, |shared, scenario| shared.run(finds, leaves, scenario))
}

/// Runs a check that needs a cluster in any state, and the audit logs of all earlier clusters.
pub(crate) fn with_former_logs(check: impl FnOnce(&Lab, &[String]) -> Result<()>) -> Result<()> {
    let mut shared = lock();
    let (lab, state) = shared.take_any()?;
    let result = check(&lab, &shared.former_logs);
    shared.cluster = Some((lab, state));
    result
}

/// Runs a check that ends the cluster.
pub(crate) fn end_with(check: impl FnOnce(Lab) -> Result<()>) -> Result<()> {
    let mut shared = lock();
    let (lab, _) = shared.take_any()?;
    shared.former_logs.extend(audit_logs(&lab)?);
    check(lab)
}

impl Shared {
    const fn new() -> Self {
        Self {
            cluster: None,
            results: BTreeMap::new(),
            former_logs: Vec::new(),
        }
    }

    /// Gives the scenario to `play`, unless it has a result already.
    fn once<F: 'static>(&mut self, scenario: F, play: impl FnOnce(&mut Self, F) -> Result<()>) -> Result<()> {
        // One type must mean one scenario, which a function pointer or a closure with captured values does not.
        const { assert!(size_of::<F>() == 0) };
        if let Some(result) = self.results.get(&TypeId::of::<F>()) {
            return result.clone().map_err(|error| anyhow!(error));
        }
        let result = play(self, scenario);
        let text = result.as_ref().map_err(|error| format!("{error:#}"));
        self.results.insert(TypeId::of::<F>(), text.copied());
        result
    }

    fn run(&mut self, finds: State, leaves: State, scenario: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
        let lab = self.take(finds).context("preparing the cluster")?;
        let result = scenario(&lab);
        if result.is_ok() {
            self.cluster = Some((lab, leaves));
        } else {
            // The error of the scenario matters more than one of its logs.
            self.former_logs.extend(audit_logs(&lab).unwrap_or_default());
        }
        result
    }

    /// Takes the cluster and brings it into this state, or starts a new one.
    fn take(&mut self, wanted: State) -> Result<Lab> {
        match self.cluster.take() {
            Some((lab, state)) if state <= wanted => {
                if state < State::Enforcing && wanted == State::Enforcing {
                    lab.reconfigure(&agents_and_stewards("enforce"))?;
                    await_alive(&lab, LIMIT)?;
                }
                Ok(lab)
            }
            Some((lab, _)) => {
                self.former_logs.extend(audit_logs(&lab)?);
                lab.down()?;
                start(wanted)
            }
            None => start(wanted),
        }
    }

    fn take_any(&mut self) -> Result<(Lab, State)> {
        match self.cluster.take() {
            Some(cluster) => Ok(cluster),
            None => Ok((start(State::Enforcing)?, State::Enforcing)),
        }
    }
}

/// Starts a cluster with nginx, and waits until the stewards find all nodes alive.
fn start(state: State) -> Result<Lab> {
    let mode = if state < State::Enforcing {
        "observe"
    } else {
        "enforce"
    };
    let lab = up(&Options {
        detector: Some(agents_and_stewards(mode)),
        // The second API server dies with its node.
        api_servers: 2,
        ..Options::unique("cluster")
    })?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    Ok(lab)
}

#[test]
fn each_scenario_runs_once_and_keeps_its_own_result() {
    let mut shared = Shared::new();
    let (passes, fails) = (|| Ok(()), || Err(anyhow!("it fails")));
    assert!(shared.once(passes, |_, scenario| scenario()).is_ok());
    assert!(shared.once(fails, |_, scenario| scenario()).is_err());
    assert!(shared.once(fails, |_, _| Ok(())).is_err());
}
