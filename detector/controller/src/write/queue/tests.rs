//! Tests of when the queue sends a write.

use std::time::Duration;

use super::*;
use crate::model::task::RuleId;
use detector_core::identity::MemberId;
use detector_k8s::read::Answer;

const TASK: Task = Task {
    subject: MemberId(1),
    rule: RuleId::Cluster(0),
};
const START: Instant = Instant(1);

fn queue() -> Queue {
    Queue::new(String::new(), Wall { at: START, ms: 0 })
}

fn write(kind: WriteKind) -> Write {
    let pod = PodRef::default();
    Write::new(kind, Call::Evict { pod }).then(Event::normal("Done", ""))
}

fn sends(queue: &mut Queue, write: Write, now: Instant) -> bool {
    queue
        .ensure(TASK, &Incident::default(), write, false, now)
        .is_none()
}

/// Ends the last call, and returns whether its Event is due.
fn end(queue: &mut Queue, outcome: &Outcome, now: Instant) -> bool {
    let pending = queue.end(queue.last_call, 1, outcome, now).unwrap();
    matches!(pending.purpose, Purpose::Write { event: Some(_), .. })
}

fn failure() -> Outcome {
    Outcome::GaveUp("no answer".into())
}

#[test]
fn failing_write_is_sent_once_at_a_time_with_growing_pauses() {
    let (mut queue, mut now, mut pauses) = (queue(), START, Vec::new());
    for _ in 0..8 {
        assert!(sends(&mut queue, write(WriteKind::GiveBack), now));
        assert!(!sends(
            &mut queue,
            write(WriteKind::GiveBack),
            now + Duration::from_mins(1)
        ));
        assert!(!end(&mut queue, &failure(), now));
        let due = queue.due_at(TASK, WriteKind::GiveBack, "");
        assert!(!sends(
            &mut queue,
            write(WriteKind::GiveBack),
            due.before(Duration::from_nanos(1))
        ));
        pauses.push(due.since(now).as_secs());
        now = due;
    }
    assert_eq!(pauses, [1, 1, 1, 2, 4, 8, 10, 10]);
}

#[test]
fn write_that_rests_on_a_list_is_repeated_only_by_a_later_one() {
    let (mut queue, kind) = (queue(), WriteKind::Restore);
    let list = |queue: &mut Queue| {
        let call = (Call::Read(Read::Leases), None);
        queue.send(&Incident::default(), call, Purpose::Event, Delivery::Sent, START);
        queue.moment(START)
    };
    let first = list(&mut queue);
    assert!(sends(&mut queue, write(kind).based_on(first), START));
    let (id, during) = (queue.last_call, list(&mut queue));
    queue.end(id, 1, &Outcome::Conflict, START);
    assert!(!sends(&mut queue, write(kind).based_on(during), START));
    assert!(queue.next_list(TASK, &[kind], during).is_some());
    let later = list(&mut queue);
    assert_eq!(queue.next_list(TASK, &[kind], later), None);
    assert!(sends(&mut queue, write(kind).based_on(later), START));
    end(&mut queue, &Outcome::Refused("403".into()), START);
    let last = list(&mut queue);
    assert!(
        !sends(&mut queue, write(kind).based_on(last), START),
        "a refusal is final"
    );
}

#[test]
fn cancelled_write_has_no_event_and_does_not_end_its_successor() {
    let (mut queue, kind, done) = (queue(), WriteKind::Mark, Outcome::Done(Answer::Nothing));
    sends(&mut queue, write(kind), START);
    let first = queue.last_call;
    let other = Task {
        rule: RuleId::Remediation,
        ..TASK
    };
    queue.cancel(other, |_, _| true);
    assert!(queue.is_writing(TASK, &[kind]), "it belongs to another rule");
    queue.cancel(TASK, |_, _| true);
    assert_eq!(queue.commands.back(), Some(&Command::Cancel(first)));
    assert!(sends(&mut queue, write(kind), START));
    let cancelled = queue.end(first, 1, &done, START).unwrap();
    assert!(matches!(cancelled.purpose, Purpose::Write { event: None, .. }));
    assert!(queue.is_writing(TASK, &[kind]));
    assert!(end(&mut queue, &done, START));
}

#[test]
fn sweep_keeps_writes_in_flight_and_final_ones() {
    let mut queue = queue();
    for kind in [WriteKind::GiveBack, WriteKind::Lease] {
        sends(&mut queue, write(kind), START);
        end(&mut queue, &Outcome::Conflict, START);
    }
    sends(&mut queue, write(WriteKind::Mark), START);
    queue.sweep(START + FORGET_AFTER * 2);
    let kinds: Vec<WriteKind> = queue.writes.keys().map(|(_, kind)| *kind).collect();
    assert_eq!(kinds, [WriteKind::Mark, WriteKind::Lease]);
}
