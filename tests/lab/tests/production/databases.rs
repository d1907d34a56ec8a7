//! Databases on network volumes, whose pods move only on a proof.
#![expect(
    clippy::disallowed_methods,
    reason = "the tests wait to show that nothing happens"
)]

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use detector_lab::database::{Database, Engine, FIRST_NODE, SECOND_NODE};
use detector_lab::failover::stateful::{self, Fence, LIMIT, Move, OUT_OF_SERVICE, boot, declare_off};
use detector_lab::lab::{Lab, Launcher};
use detector_lab::storage::{Driver, Storage};
use detector_lab::wait::until;

use crate::{LAB, detector};

/// The default of `force-after`, in ms.
const FORCE_AFTER_MS: f64 = 3_500.0;
/// Time in which a steward would have forced a pod, or removed a taint.
const PATIENCE: Duration = Duration::from_secs(6);

/// Runs a test in a lab with a storage server. The end of the lab fails if a process still waits for a volume.
pub(crate) fn in_lab(
    detector: Option<&Path>,
    test: impl FnOnce(&Lab, &mut Storage) -> Result<()>,
) -> Result<()> {
    let lab = stateful::up(&stateful::options(detector), &Launcher::program(LAB))?;
    test(&lab, &mut Storage::start(&lab)?)?;
    lab.down()
}

/// Checks that the data is intact after one move.
pub(crate) fn audit(database: Database<'_>) -> Result<()> {
    assert_eq!(database.volume().writers()?.mounts, [FIRST_NODE, SECOND_NODE]);
    let audit = database.audit()?;
    eprintln!("{audit:?}");
    audit.check()
}

/// Without this, the other tests could pass because the lab is unable to show a second writer.
#[test]
#[ignore = "required: .ci/run"]
fn force_without_a_proof_makes_a_second_writer() -> Result<()> {
    in_lab(None, |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Attaching)?;
        Move::watch(lab, &database)?.force_without_proof()?;
        let writers = database.volume().writers()?;
        eprintln!("{writers:?}");
        assert_eq!(writers.mounts, [FIRST_NODE, SECOND_NODE]);
        ensure!(
            writers.second_writes > 0,
            "the judge has missed the second writer"
        );
        Ok(())
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn revoking_driver_moves_a_database_after_a_power_cut() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        let failure = Move::watch(lab, &database)?;
        let cut = lab.cut(FIRST_NODE)?;
        let moved = failure.finish(cut.ended)?;
        let [forced, answers] = [moved.forced, moved.answers].map(|at| at.ms_since(cut.started));
        eprintln!("forced after {forced:.0} ms, commits after {answers:.0} ms");
        // The silence counts from the last echo, which is up to one probe before the cut.
        ensure!(forced > FORCE_AFTER_MS - 100.0, "forced after {forced:.0} ms");
        let fence = Fence::read(lab, FIRST_NODE)?;
        assert_eq!(fence.proof(), Some("storage"));
        ensure!(!fence.is_ready && !fence.is_wanted, "{fence:?}");
        ensure!(fence.taint.is_some_and(|value| value.starts_with("steward.")));
        boot(lab, FIRST_NODE)?;
        audit(database)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn node_that_was_only_cut_off_cannot_write_and_stays_fenced_until_it_boots() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        Move::watch(lab, &database)?.pull_cable(|| Ok(()))?;
        ensure!(
            database.volume().rejected_packets()? > 0,
            "the old node has not tried to write"
        );
        Fence::wait(lab, FIRST_NODE, "the node is back, and needs a reboot", |fence| {
            fence.is_ready && fence.is_wanted
        })?;
        std::thread::sleep(PATIENCE);
        let fence = Fence::read(lab, FIRST_NODE)?;
        ensure!(
            fence.proof() == Some("storage") && fence.taint.is_some(),
            "{fence:?}"
        );
        lab.cut(FIRST_NODE)?;
        boot(lab, FIRST_NODE)?;
        audit(database)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn volume_without_attach_blocks_the_move_until_the_operator_says_off() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let postgres = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        let mariadb = Database::deploy(lab, storage, Engine::MariaDb, Driver::Plain)?;
        let failures = [Move::watch(lab, &postgres)?, Move::watch(lab, &mariadb)?];
        ensure!(
            declare_off(lab, FIRST_NODE).is_err(),
            "a node that is heard was declared off"
        );
        assert_eq!(Fence::read(lab, FIRST_NODE)?.taint, None);

        let cut = lab.cut(FIRST_NODE)?;
        Fence::wait(lab, FIRST_NODE, "a fence is wanted", |fence| fence.is_wanted)?;
        std::thread::sleep(PATIENCE);
        let fence = Fence::read(lab, FIRST_NODE)?;
        ensure!(
            fence.record.is_none() && fence.taint.is_none() && fence.is_ready,
            "{fence:?}"
        );
        for failure in &failures {
            ensure!(failure.is_waiting()?, "a pod was deleted without a proof");
        }

        eprintln!("{}", declare_off(lab, FIRST_NODE)?);
        for failure in failures {
            failure.finish(cut.ended)?;
        }
        assert_eq!(Fence::read(lab, FIRST_NODE)?.proof(), Some("off"));
        boot(lab, FIRST_NODE)?;
        audit(postgres).and(audit(mariadb))
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn unlisted_driver_waits_for_a_fence_agent_whose_taint_stays() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Attaching)?;
        let failure = Move::watch(lab, &database)?;
        let cut = lab.cut(FIRST_NODE)?;
        Fence::wait(lab, FIRST_NODE, "a fence is wanted", |fence| fence.is_wanted)?;
        std::thread::sleep(PATIENCE);
        ensure!(failure.is_waiting()?, "the pod was deleted without a proof");

        let taint = format!("{OUT_OF_SERVICE}=nodeshutdown:NoExecute");
        lab.kubectl(&["taint", "node", FIRST_NODE, &taint])?;
        failure.finish(cut.ended)?;
        assert_eq!(Fence::read(lab, FIRST_NODE)?.proof(), Some("off"));

        lab.heal(FIRST_NODE)?;
        std::thread::sleep(PATIENCE);
        assert_eq!(
            Fence::read(lab, FIRST_NODE)?.taint.as_deref(),
            Some("nodeshutdown")
        );
        lab.kubectl(&["taint", "node", FIRST_NODE, &format!("{taint}-")])?;
        Fence::wait(lab, FIRST_NODE, "the fence is lifted", |fence| {
            fence.record.is_none() && fence.taint.is_none() && !fence.is_wanted
        })?;
        audit(database)
    })
}

/// Kubernetes' controller would repair the phase of a claim at once.
const HOLD_CLAIMS: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: hold-claims}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [persistentvolumeclaims/status]}]
  validations:
  - {expression: "object.status.phase != 'Lost' && !request.userInfo.username.endsWith(':persistent-volume-binder')"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: hold-claims}
spec: {policyName: hold-claims, validationActions: [Deny]}
"#;

/// The API server refuses a kubelet the claim of a pod that its authorizer has not seen yet. No test can time that, so here the
/// claim is not `Bound` for a moment, which fails the same step of the kubelet.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn failed_read_of_the_claim_costs_no_back_off() -> Result<()> {
    /// The kubelet tries again by itself after 10 to 15 s.
    const BACK_OFF_MS: f64 = 10_000.0;
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::MariaDb, Driver::Plain)?;
        let set_phase = |phase: &str, dry_run: &str| {
            let patch = format!(r#"--patch={{"status":{{"phase":"{phase}"}}}}"#);
            lab.kubectl(&["patch", "pvc/mariadb", "--subresource=status", &patch, dry_run])
        };
        lab.apply(HOLD_CLAIMS)?;
        until("the policy holds the claim", LIMIT, || {
            let answer = set_phase("Lost", "--dry-run=server");
            Ok(answer.is_err_and(|error| format!("{error:#}").contains("hold-claims")))
        })?;
        let failure = Move::watch(lab, &database)?;
        let cut = lab.cut(FIRST_NODE)?;
        set_phase("Pending", "--dry-run=none")?;
        Fence::wait(lab, FIRST_NODE, "a fence is wanted", |fence| fence.is_wanted)?;
        std::thread::scope(|scope| {
            // The command waits for the replacement.
            let fence = scope.spawn(|| declare_off(lab, FIRST_NODE));
            until("the new kubelet fails to read the claim", LIMIT, || {
                let events = lab.kubectl(&["get", "events", "--field-selector=reason=FailedMount"])?;
                Ok(events.contains("PVC is not bound"))
            })?;
            set_phase("Bound", "--dry-run=none")?;
            fence.join().map_err(|_| anyhow!("the fence has panicked"))?
        })?;

        let moved = failure.finish(cut.ended)?;
        let ready = moved.ready.ms_since(moved.forced);
        eprintln!("Ready {ready:.0} ms after the forced delete");
        ensure!(ready < BACK_OFF_MS, "the kubelet has backed off");
        boot(lab, FIRST_NODE)?;
        audit(database)
    })
}
