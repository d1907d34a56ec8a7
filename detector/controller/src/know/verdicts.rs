//! The current verdict about each member, and the pause switch. The remediation reads them for each decision,
//! and the writer before each try.
//!
//! The pause switch stops all new steps of the remediation in the whole cluster. This command sets it:
//!
//! ```sh
//! kubectl -n node-failure-detector patch configmap node-failure-detector --type merge -p '{"data":{"paused":"true"}}'
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::model::api::{Precondition, RequiredVerdict};
use detector_core::identity::{BootId, MemberId};
use detector_core::judge::JudgeEvent;
use detector_core::message::GoodbyeReason;
use detector_core::profile::ALIVE_BY_API_VALID;
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Causes, Hold, Verdict};

/// The data key of the pause switch in the ConfigMap [`detector_core::names::SETTINGS`].
pub const PAUSED: &str = "paused";

/// Whether this value of the pause switch stops the writes. Only `false` and a missing value do not. Somebody
/// who changed the switch wanted to stop the writes.
#[must_use]
pub fn is_paused(value: Option<&str>) -> bool {
    !matches!(value.map(str::trim), None | Some("false"))
}

/// The newest verdict about each member, and the pause switch.
///
/// All clones share one table. The remediation changes it before it does anything else with an event. The
/// writer only reads it, and it may start a try at any time.
#[derive(Clone, Debug, Default)]
pub struct Verdicts(Arc<Mutex<Table>>);

/// What is known about one boot.
#[derive(Clone, Copy, Debug)]
struct Row {
    boot: BootId,
    verdict: Verdict,
    causes: Causes,
    lasting: Causes,
    /// Until then, the API server vouches for this boot.
    vouched_until: Instant,
    /// Whether its silence may be a firewall that no agent reports, until its kubelet is found silent too.
    is_doubted: bool,
    /// When this boot announced its shutdown, unless it has been found running since.
    shutdown_at: Option<Instant>,
}

impl Row {
    /// Whether only the API server hears the host.
    fn is_vouched(&self, now: Instant) -> bool {
        self.verdict == Verdict::Partial && now < self.vouched_until
    }

    fn lives(&self, now: Instant) -> bool {
        is_heard(self.verdict) || self.is_vouched(now)
    }
}

#[derive(Debug)]
struct Table {
    by_member: BTreeMap<MemberId, Row>,
    /// The members whose [`Row::vouched_until`] may be in the future.
    vouched: BTreeSet<MemberId>,
    is_paused: bool,
}

impl Default for Table {
    /// There are no verdicts yet, and writes are paused until the pause switch has been read.
    fn default() -> Self {
        Self {
            by_member: BTreeMap::new(),
            vouched: BTreeSet::new(),
            is_paused: true,
        }
    }
}

/// Whether no pod can start on a member with this verdict. None: nobody knows, or the member needs
/// remediation, which is more important.
fn starts_no_pod(verdict: Verdict, causes: Causes) -> Option<bool> {
    match verdict {
        verdict if verdict.needs_remediation() => None,
        Verdict::Degraded if causes.is_empty() => None,
        Verdict::Degraded => Some(causes.starts_no_pod()),
        _ => Some(false),
    }
}

/// Whether this verdict says that the observers hear the host. `Partial` does not: a storm turns `Dead` into it.
const fn is_heard(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Alive | Verdict::Degraded | Verdict::Away)
}

impl Verdicts {
    /// Locks the table. A method must not call another one while it holds this lock.
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a new verdict, and the reasons to doubt the next `Dead`.
    pub(crate) fn note(&self, event: &JudgeEvent) {
        let mut table = self.table();
        match *event {
            JudgeEvent::Changed {
                subject,
                boot,
                verdict,
                causes,
                lasting,
                farewell,
                at,
                ..
            } => {
                let same_boot = table.by_member.get(&subject).filter(|old| old.boot == boot);
                let same_silence = same_boot.filter(|_| !is_heard(verdict));
                let is_leaving = verdict == Verdict::Leaving;
                let shutdown_at = same_boot
                    .and_then(|old| old.shutdown_at)
                    .filter(|_| !matches!(verdict, Verdict::Alive | Verdict::Degraded));
                // The kubelet's report of a shutdown hides the verdict `Away`.
                let is_away = verdict == Verdict::Away
                    || (is_leaving && matches!(farewell, Some(GoodbyeReason::Restart { .. })));
                let has_no_agent = is_away || causes.iter().any(|cause| cause == Cause::Agent);
                let row = Row {
                    boot,
                    verdict,
                    causes,
                    lasting,
                    vouched_until: same_silence.map_or(Instant(0), |old| old.vouched_until),
                    is_doubted: has_no_agent || same_silence.is_some_and(|old| old.is_doubted),
                    shutdown_at: shutdown_at.or(is_leaving.then_some(at)),
                };
                table.by_member.insert(subject, row);
            }
            JudgeEvent::Held {
                subject: Some(subject),
                hold: Some(Hold::Answered),
                ..
            } => {
                table
                    .by_member
                    .entry(subject)
                    .and_modify(|row| row.is_doubted = true);
            }
            _ => {}
        }
    }

    /// The host says through the API server that this boot lives. A verdict of `Deaf`, `Leaving` or `Dead`
    /// then becomes `Partial`, until the judge sends another one. Returns whether it did.
    pub(crate) fn says_alive(&self, subject: MemberId, boot: BootId, now: Instant) -> bool {
        let Table {
            by_member, vouched, ..
        } = &mut *self.table();
        let Some(row) = by_member.get_mut(&subject).filter(|row| row.boot == boot) else {
            return false;
        };
        vouched.insert(subject);
        (row.vouched_until, row.is_doubted) = (now + ALIVE_BY_API_VALID, true);
        let verdict = row.verdict.min(Verdict::Partial);
        std::mem::replace(&mut row.verdict, verdict).needs_remediation()
    }

    /// The members that only the API server hears, each with the time at which its word expires.
    pub(crate) fn vouched(&self, now: Instant) -> Vec<(MemberId, Instant)> {
        let Table {
            by_member, vouched, ..
        } = &mut *self.table();
        vouched.retain(|member| by_member.get(member).is_some_and(|row| now < row.vouched_until));
        let rows = vouched
            .iter()
            .filter_map(|member| Some((*member, by_member.get(member)?)));
        rows.filter(|(_, row)| row.is_vouched(now))
            .map(|(member, row)| (member, row.vouched_until))
            .collect()
    }

    /// Whether a silent member may live behind a firewall without saying so: its agent was down, its kubelet's port has
    /// answered, or the API server has heard it during this silence.
    pub(crate) fn is_doubted(&self, subject: MemberId) -> bool {
        self.row(subject).is_some_and(|row| row.is_doubted)
    }

    /// When this steward learned of the shutdown of a member.
    pub(crate) fn shutdown_at(&self, subject: MemberId) -> Option<Instant> {
        self.row(subject)?.shutdown_at
    }

    /// The kubelet of this member is silent too.
    pub(crate) fn end_doubt(&self, subject: MemberId) {
        let mut table = self.table();
        table
            .by_member
            .entry(subject)
            .and_modify(|row| row.is_doubted = false);
    }

    fn row(&self, subject: MemberId) -> Option<Row> {
        self.table().by_member.get(&subject).copied()
    }

    /// Stores the state of the pause switch. Returns whether it has changed.
    pub(crate) fn set_paused(&self, is_paused: bool) -> bool {
        std::mem::replace(&mut self.table().is_paused, is_paused) != is_paused
    }

    /// Whether the pause switch stops the writes, or has not been read yet.
    pub(crate) fn is_paused(&self) -> bool {
        self.table().is_paused
    }

    /// Removes the verdicts about members that do not exist any more.
    pub(crate) fn keep(&self, is_known: impl Fn(MemberId) -> bool) {
        self.table().by_member.retain(|&subject, _| is_known(subject));
    }

    /// The verdict about a member, and the boot it is about.
    pub(crate) fn get(&self, subject: MemberId) -> Option<(BootId, Verdict)> {
        self.row(subject).map(|row| (row.boot, row.verdict))
    }

    /// The boot of a member, if the observers hear it.
    pub(crate) fn heard_boot(&self, subject: MemberId) -> Option<BootId> {
        let (boot, verdict) = self.get(subject)?;
        is_heard(verdict).then_some(boot)
    }

    /// The boot of a member, if the observers or the API server hear it.
    pub(crate) fn living_boot(&self, subject: MemberId, now: Instant) -> Option<BootId> {
        self.row(subject).filter(|row| row.lives(now)).map(|row| row.boot)
    }

    /// Why a member is `Degraded`.
    pub(crate) fn causes(&self, subject: MemberId) -> Causes {
        self.row(subject).map_or(Causes::NONE, |row| row.causes)
    }

    /// Those of these causes that are more than a restart of a service.
    pub(crate) fn lasting_causes(&self, subject: MemberId) -> Causes {
        self.row(subject).map_or(Causes::NONE, |row| row.lasting)
    }

    /// Whether no pod can start on this member. None: nobody knows, or the member needs remediation, which is
    /// more important.
    pub(crate) fn starts_no_pod(&self, subject: MemberId) -> Option<bool> {
        let row = self.row(subject)?;
        starts_no_pod(row.verdict, row.causes)
    }

    /// Whether a request with this precondition may be tried now.
    #[must_use]
    pub fn allow(&self, precondition: &Precondition, now: Instant) -> bool {
        !self.is_paused() && self.fulfil(precondition, now)
    }

    /// The same for a request that the pause switch does not stop. A member without a verdict fulfils no precondition.
    pub(crate) fn fulfil(&self, precondition: &Precondition, now: Instant) -> bool {
        let table = self.table();
        if now > precondition.not_after {
            return false;
        }
        let Some(
            &row @ Row {
                boot,
                verdict,
                causes,
                ..
            },
        ) = table.by_member.get(&precondition.subject)
        else {
            return false;
        };
        let needs_remediation = verdict.needs_remediation();
        match precondition.required {
            RequiredVerdict::Dead => boot == precondition.boot && verdict == Verdict::Dead,
            RequiredVerdict::NeedsRemediation => boot == precondition.boot && needs_remediation,
            RequiredVerdict::Back => !needs_remediation,
            RequiredVerdict::Heard => boot == precondition.boot && is_heard(verdict),
            RequiredVerdict::Lives => boot == precondition.boot && row.lives(now),
            RequiredVerdict::StartsNoPod => {
                boot == precondition.boot && starts_no_pod(verdict, causes) == Some(true)
            }
            RequiredVerdict::StartsPods => starts_no_pod(verdict, causes) == Some(false),
            RequiredVerdict::Exactly(wanted) => verdict == wanted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detector_core::verdict::Evidence;
    use std::time::Duration;

    const SUBJECT: MemberId = MemberId(7);
    const BOOT: BootId = BootId(1);

    fn verdicts(boot: BootId, verdict: Verdict) -> Verdicts {
        because(boot, verdict, Causes::NONE)
    }

    fn because(boot: BootId, verdict: Verdict, causes: Causes) -> Verdicts {
        let verdicts = Verdicts::default();
        verdicts.set_paused(false);
        verdicts.note(&changed(boot, verdict, causes));
        verdicts
    }

    fn changed(boot: BootId, verdict: Verdict, causes: Causes) -> JudgeEvent {
        JudgeEvent::Changed {
            subject: SUBJECT,
            boot,
            incident: None,
            verdict,
            causes,
            lasting: causes,
            evidence: Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            farewell: None,
            longest_silence: Duration::ZERO,
            at: Instant(1),
        }
    }

    fn precondition(required: RequiredVerdict) -> Precondition {
        Precondition {
            subject: SUBJECT,
            boot: BOOT,
            required,
            not_after: Instant(100),
        }
    }

    fn allowed(verdicts: &Verdicts, required: RequiredVerdict) -> bool {
        verdicts.allow(&precondition(required), Instant(100))
    }

    #[test]
    fn precondition_allows_only_its_verdicts() {
        use Verdict::{Alive, Away, Dead, Deaf, Degraded, Leaving, Partial, Unknown};
        for verdict in [Unknown, Alive, Degraded, Away, Partial, Deaf, Leaving, Dead] {
            let now = verdicts(BOOT, verdict);
            assert_eq!(allowed(&now, RequiredVerdict::Dead), verdict == Dead);
            assert_eq!(
                allowed(&now, RequiredVerdict::NeedsRemediation),
                matches!(verdict, Dead | Leaving | Deaf)
            );
            assert_eq!(
                allowed(&now, RequiredVerdict::Back),
                !matches!(verdict, Dead | Leaving | Deaf)
            );
            assert_eq!(
                allowed(&now, RequiredVerdict::Heard),
                matches!(verdict, Alive | Degraded | Away)
            );
            assert!(!allowed(&verdicts(BootId(2), verdict), RequiredVerdict::Heard));
            assert!(allowed(&now, RequiredVerdict::Exactly(verdict)));
            assert!(!allowed(&now, RequiredVerdict::StartsNoPod));
            assert_eq!(
                allowed(&now, RequiredVerdict::StartsPods),
                !matches!(verdict, Dead | Leaving | Deaf | Degraded)
            );
        }
    }

    #[test]
    fn node_without_kubelet_starts_no_pod() {
        let degraded = |boot, causes| because(boot, Verdict::Degraded, causes);
        let kubelet = Causes::NONE.with(Cause::Kubelet);
        for (now, starts_no_pod) in [
            (degraded(BOOT, kubelet), Some(true)),
            (degraded(BOOT, Causes::NONE.with(Cause::Agent)), Some(false)),
            (degraded(BOOT, Causes::NONE.with(Cause::Key)), Some(false)),
            (degraded(BOOT, kubelet.with(Cause::Key)), Some(true)),
            (degraded(BOOT, Causes::NONE), None),
        ] {
            assert_eq!(now.starts_no_pod(SUBJECT), starts_no_pod, "{now:?}");
            assert_eq!(
                allowed(&now, RequiredVerdict::StartsNoPod),
                starts_no_pod == Some(true)
            );
            assert_eq!(
                allowed(&now, RequiredVerdict::StartsPods),
                starts_no_pod == Some(false)
            );
        }
        let another = degraded(BootId(2), kubelet);
        assert!(
            !allowed(&another, RequiredVerdict::StartsNoPod),
            "the verdict is about another boot"
        );
        let nobody = Verdicts::default();
        assert!(
            !allowed(&nobody, RequiredVerdict::StartsNoPod) && !allowed(&nobody, RequiredVerdict::StartsPods)
        );
    }

    #[test]
    fn nothing_is_allowed_for_other_boots_too_late_or_paused() {
        let dead = verdicts(BOOT, Verdict::Dead);
        assert!(allowed(&dead, RequiredVerdict::Dead));
        assert!(!allowed(
            &verdicts(BootId(2), Verdict::Dead),
            RequiredVerdict::Dead
        ));
        assert!(!dead.allow(&precondition(RequiredVerdict::Dead), Instant(101)));
        assert!(dead.set_paused(true));
        assert!(!allowed(&dead, RequiredVerdict::Dead));
        let unread = Verdicts::default();
        unread.note(&changed(BOOT, Verdict::Dead, Causes::NONE));
        assert!(
            !allowed(&unread, RequiredVerdict::Dead),
            "paused until the pause switch has been read"
        );
        let nobody = Verdicts::default();
        nobody.set_paused(false);
        assert!(!allowed(&nobody, RequiredVerdict::Dead) && !allowed(&nobody, RequiredVerdict::Back));
    }

    #[test]
    fn alive_annotation_ends_dead_only_for_its_own_boot() {
        let dead = verdicts(BOOT, Verdict::Dead);
        dead.says_alive(SUBJECT, BootId(2), Instant(0));
        assert!(allowed(&dead, RequiredVerdict::Dead));
        dead.says_alive(SUBJECT, BOOT, Instant(0));
        assert!(!allowed(&dead, RequiredVerdict::Dead));
        assert!(allowed(&dead, RequiredVerdict::Exactly(Verdict::Partial)));
        let alive = verdicts(BOOT, Verdict::Alive);
        alive.says_alive(SUBJECT, BOOT, Instant(0));
        assert!(
            allowed(&alive, RequiredVerdict::Exactly(Verdict::Alive)),
            "a better verdict stays"
        );
    }

    #[test]
    fn any_value_but_false_stops_the_writes() {
        for (value, paused) in [
            (None, false),
            (Some("false"), false),
            (Some(" false\n"), false),
            (Some("true"), true),
            (Some("True"), true),
            (Some("yes"), true),
            (Some(""), true),
        ] {
            assert_eq!(is_paused(value), paused, "{value:?}");
        }
    }
}
