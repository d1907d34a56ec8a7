//! Checks of this observer itself: whether the silence that it observes may count.

use crate::canary::ReceivePathState;
use crate::identity::MemberId;
use crate::message::Ability;
use crate::profile::Profile;
use crate::time::Instant;

use super::subject::Subject;

/// Reasons why the silence that this observer reports may be its own fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct SelfCheck {
    /// The last late tick counts until this time.
    late_until: Instant,
    /// The last stall of the receive path counts until this time.
    stalled_until: Instant,
    is_stalled: bool,
    /// Arrival of the newest late canary that was handled.
    canary_late_at: Instant,
    has_link: bool,
    /// The last change of the link counts until this time.
    link_changed_until: Instant,
}

impl SelfCheck {
    pub(super) fn new() -> Self {
        Self {
            late_until: Instant(0),
            stalled_until: Instant(0),
            is_stalled: false,
            canary_late_at: Instant(0),
            has_link: true,
            link_changed_until: Instant(0),
        }
    }

    /// Handles a tick at `now` that was due at `due_at`. Returns whether it was late. Then this host may have
    /// stalled, and not its subjects.
    pub(super) fn handle_tick(&mut self, due_at: Instant, now: Instant, profile: &Profile) -> bool {
        let is_late = now.since(due_at) >= profile.stall_limit();
        if is_late {
            self.late_until = now + profile.window;
        }
        is_late
    }

    /// Handles the state of the receive path. Returns whether a stall begins, or whether a late canary shows
    /// that there was one.
    pub(super) fn handle_receive_path(
        &mut self,
        state: &ReceivePathState,
        now: Instant,
        profile: &Profile,
    ) -> bool {
        let is_stalled = state.is_stalled(profile.stall_limit(), now);
        let has_begun = is_stalled && !self.is_stalled;
        let has_ended = state.late_at > self.canary_late_at;
        self.is_stalled = is_stalled;
        self.canary_late_at = self.canary_late_at.max(state.late_at);
        if is_stalled || has_ended {
            self.stalled_until = now + profile.window;
        }
        has_begun || has_ended
    }

    /// Handles the carrier of the link. Returns whether it changed.
    pub(super) fn handle_link(&mut self, has_link: bool, now: Instant, profile: &Profile) -> bool {
        let has_changed = has_link != self.has_link;
        if has_changed {
            self.has_link = has_link;
            self.link_changed_until = now + profile.window;
        }
        has_changed
    }

    /// The first reason why a silence of `subject` does not count. [`Ability::Able`] if there is none.
    pub(super) fn ability(&self, subject: &Subject, silent: &SilentSubjects, now: Instant) -> Ability {
        if now < self.late_until {
            Ability::LateTick
        } else if !self.has_link || now < self.link_changed_until {
            Ability::LinkDown
        } else if !subject.boot.is_known() {
            Ability::NeverHeard
        } else if now < self.stalled_until {
            Ability::Starved
        } else if silent.are_most(subject.has_rested()) {
            // This comes last, as a steward may count it.
            Ability::MostSilent
        } else {
            Ability::Able
        }
    }
}

/// Number of own subjects that are silent. A subject that was never heard cannot become silent, so it is left
/// out.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SilentSubjects {
    /// Subjects that are heard, or whose silence is new.
    recent: Count,
    /// Subjects from whose silence this observer has rested.
    old: Count,
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    silent: usize,
    all: usize,
}

impl SilentSubjects {
    pub(super) fn count(subjects: &[Subject]) -> Self {
        let mut counts = Self::default();
        for subject in subjects.iter().filter(|subject| subject.boot.is_known()) {
            let count = if subject.has_rested() {
                &mut counts.old
            } else {
                &mut counts.recent
            };
            count.all += 1;
            count.silent += usize::from(subject.is_missed());
        }
        counts
    }

    /// Whether more than half of the subjects are silent. `is_old` says whether the silence in question is
    /// old. Old silences are left out if it is new, as they say nothing about the current minute. The result
    /// is false for a single subject. Its observer is [`Ability::Alone`] instead.
    fn are_most(&self, is_old: bool) -> bool {
        let (silent, all) = if is_old {
            (
                self.recent.silent + self.old.silent,
                self.recent.all + self.old.all,
            )
        } else {
            (self.recent.silent, self.recent.all)
        };
        all > 1 && silent * 2 > all
    }
}

/// Proof that the own receive path works. A loss counts only if another host was heard after its deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReceiveProof {
    /// The newest authentic packet of all hosts.
    newest: (Instant, MemberId),
    /// The newest one that came from a different host.
    other: (Instant, MemberId),
    /// Canaries have proven the receive path up to this time.
    canaries_until: Instant,
}

impl ReceiveProof {
    pub(super) fn new() -> Self {
        Self {
            newest: Default::default(),
            other: Default::default(),
            canaries_until: Instant::NEVER,
        }
    }

    /// Notes an authentic packet from `host` that arrived at `at`.
    pub(super) fn note(&mut self, host: MemberId, at: Instant) {
        if host == self.newest.1 {
            self.newest.0 = self.newest.0.max(at);
        } else if at > self.newest.0 {
            self.other = self.newest;
            self.newest = (at, host);
        } else if at > self.other.0 {
            self.other = (at, host);
        }
    }

    /// Sets the time up to which canaries have proven the receive path. [`Instant::NEVER`] if no proof by
    /// canaries is needed.
    pub(super) fn set_canaries(&mut self, proven_until: Instant) {
        self.canaries_until = proven_until;
    }

    /// Losses of `subject` with an earlier deadline than this count. 0 means that none counts.
    pub(super) fn proven_until(&self, subject: MemberId) -> Instant {
        let heard_at = if self.newest.1 == subject {
            self.other.0
        } else {
            self.newest.0
        };
        heard_at.min(self.canaries_until)
    }

    /// Whether no host but `subject` was heard since this time, although the receive path did not stall.
    pub(super) fn is_alone(&self, subject: MemberId, since: Instant) -> bool {
        self.proven_until(subject) <= since && self.canaries_until > since
    }

    /// Whether packets after `deadline` prove the receive path for each subject. Then no more records need to
    /// be read.
    pub(super) fn covers(&self, deadline: Instant) -> bool {
        self.other.0 > deadline
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a failed test panics")]
mod tests {
    use super::ReceiveProof;
    use crate::identity::MemberId;
    use crate::time::Instant;

    #[test]
    fn packets_of_the_subject_do_not_prove_its_silence() {
        let (a, b, c) = (MemberId(1), MemberId(2), MemberId(3));
        let mut proof = ReceiveProof::new();
        assert_eq!(proof.proven_until(a), Instant(0));
        proof.note(a, Instant(50));
        assert_eq!(proof.proven_until(a), Instant(0));
        assert_eq!(proof.proven_until(b), Instant(50));
        proof.note(b, Instant(40));
        proof.note(a, Instant(60));
        assert_eq!(
            (proof.proven_until(a), proof.proven_until(b)),
            (Instant(40), Instant(60))
        );
        proof.note(c, Instant(70));
        proof.note(b, Instant(55));
        assert_eq!(
            (proof.proven_until(c), proof.proven_until(a)),
            (Instant(60), Instant(70))
        );
        assert!(proof.covers(Instant(59)) && !proof.covers(Instant(60)));
    }

    #[test]
    fn proof_does_not_depend_on_the_order_of_packets() {
        let hosts = [MemberId(1), MemberId(2), MemberId(3)];
        for seed in 0..729_usize {
            let mut proof = ReceiveProof::new();
            let mut newest = [Instant(0); 3];
            let mut digits = seed;
            for step in 0..6_u64 {
                let host = digits % 3;
                digits /= 3;
                let at = Instant((step * 7 + seed as u64 * 13) % 17 + 1);
                newest[host] = newest[host].max(at);
                proof.note(hosts[host], at);
            }
            for (index, host) in hosts.iter().enumerate() {
                let expected = (0..3)
                    .filter(|other| *other != index)
                    .map(|other| newest[other])
                    .max();
                assert_eq!(Some(proof.proven_until(*host)), expected, "seed {seed}");
            }
        }
    }
}
