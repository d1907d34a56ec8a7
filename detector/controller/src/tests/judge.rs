//! The fake judge of these tests. It reports the verdicts that a test chooses. It confirms the silence of all
//! members in `silent`.

use std::time::Duration;

use super::world::{Post, RemediationHarness, id, ms};
use detector_core::identity::{BootId, IncidentId};
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::message::GoodbyeReason;
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Causes, Evidence, Verdict};

pub(super) const BOOT: BootId = BootId(0xb007);
pub(super) const INCIDENT: IncidentId = IncidentId(0x1c);

/// A new verdict, as the judge reports it.
pub(super) fn changed(
    name: &str,
    boot: BootId,
    verdict: Verdict,
    causes: Causes,
    farewell: Option<GoodbyeReason>,
    at: Instant,
) -> JudgeEvent {
    let needs_remediation = verdict.needs_remediation();
    JudgeEvent::Changed {
        subject: id(name),
        boot,
        incident: needs_remediation.then_some(INCIDENT),
        verdict,
        causes,
        lasting: causes,
        evidence: Evidence::default(),
        heard_by: None,
        reports: Vec::new(),
        farewell,
        longest_silence: Duration::ZERO,
        at,
    }
}

impl RemediationHarness {
    /// Sends this event to all stewards.
    pub(super) fn judge(&mut self, event: &JudgeEvent) {
        for n in 0..self.stewards.len() {
            self.post(n, Duration::ZERO, Post::Judgement(event.clone()));
        }
    }

    /// Reports a suspicion.
    pub(super) fn suspect_node(&mut self, name: &str) {
        self.judge(&JudgeEvent::Suspected {
            subject: id(name),
            boot: BOOT,
            incident: INCIDENT,
            at: self.now,
        });
    }

    /// Reports a suspicion and, 60 ms later, the verdict `Dead`.
    pub(super) fn kill_node(&mut self, name: &str) {
        self.silent.insert(id(name));
        self.suspect_node(name);
        self.run(ms(60));
        self.verdict(name, Verdict::Dead, None);
    }

    pub(super) fn verdict(&mut self, name: &str, verdict: Verdict, farewell: Option<GoodbyeReason>) {
        if verdict == Verdict::Dead {
            self.silent.insert(id(name));
        } else {
            self.silent.remove(&id(name));
        }
        self.judge(&changed(name, BOOT, verdict, Causes::NONE, farewell, self.now));
    }

    /// Reports the verdict `Degraded` with these causes.
    pub(super) fn degrade(&mut self, name: &str, causes: &[Cause]) {
        let causes = causes.iter().copied().collect();
        self.judge(&changed(name, BOOT, Verdict::Degraded, causes, None, self.now));
    }

    pub(super) fn good(&mut self, name: &str, rounds: u32) {
        self.judge(&JudgeEvent::HealthyRounds {
            subject: id(name),
            boot: BOOT,
            rounds,
            at: self.now,
        });
    }

    /// Handles a request of this steward to its judge.
    pub(super) fn ask(&mut self, n: usize, request: &JudgeRequest) {
        self.stewards[n].asks.push(request.clone());
        match *request {
            JudgeRequest::Confirm { subject, boot, nonce } => {
                let dead = self.silent.contains(&subject);
                if dead {
                    self.confirmations.insert(subject, self.now + ms(20));
                }
                // Without enough answers, a confirmation ends after three windows.
                let after = ms(if dead { 20 } else { 360 });
                let result = JudgeEvent::ConfirmationResult {
                    subject,
                    boot,
                    nonce,
                    dead,
                    evidence: Evidence::default(),
                    at: self.now + after,
                };
                if self.answers_looks {
                    self.post(n, after, Post::Judgement(result));
                }
            }
            JudgeRequest::AliveByApi { subject, .. } => {
                self.silent.remove(&subject);
            }
            JudgeRequest::ProveGate { ref node, .. } if self.guards_vote => {
                let (subject, resource_version) = (node.member, node.resource_version.clone());
                self.post(
                    n,
                    ms(1),
                    Post::Judgement(JudgeEvent::GateProven {
                        subject,
                        resource_version,
                    }),
                );
            }
            JudgeRequest::ProveGate { .. }
            | JudgeRequest::SendGateNotices(_)
            | JudgeRequest::InRemediation(_)
            | JudgeRequest::Gone(_)
            | JudgeRequest::RollCall(_)
            | JudgeRequest::Lost(_)
            | JudgeRequest::Departing(_)
            | JudgeRequest::Kubelet { .. }
            | JudgeRequest::PodTargets(_)
            | JudgeRequest::SharedIdentity(_)
            | JudgeRequest::SendStuckPods { .. }
            | JudgeRequest::SendRefusalList { .. }
            | JudgeRequest::Drill { .. } => {}
        }
    }
}
