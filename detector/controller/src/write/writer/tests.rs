//! The caps and times of the writer. The steward's tests send its tries to a server, and change the verdict meanwhile.

use super::places::MAX_NAMESPACED;
use super::*;
use detector_core::identity::IncidentId;
use detector_k8s::objects::{EventObject, Pod, PodRef};
use detector_k8s::read::Read;

const START: Instant = Instant(1_000_000_000_000);

/// A writer whose pause switch is off, and that has got these calls. Their ids count from 0.
fn writer(calls: impl IntoIterator<Item = Call>) -> Writer {
    let verdicts = Verdicts::default();
    verdicts.set_paused(false);
    let mut writer = Writer::new(verdicts);
    for (id, call) in (0..).map(RequestId).zip(calls) {
        let request = Request {
            id,
            incident: IncidentId(1),
            precondition: None,
            undoes: false,
            call,
        };
        writer.handle_request(request, START);
    }
    writer
}

fn evict(namespace: usize) -> Call {
    let pod = PodRef {
        namespace: namespace.to_string(),
        ..PodRef::default()
    };
    Call::Evict { pod }
}

fn list() -> Call {
    Call::Read(Read::pods_in("shop"))
}

/// Takes all commands: the ids of the prepared tries, and the answers.
fn take(writer: &mut Writer) -> (Vec<u64>, Vec<(u64, Outcome)>) {
    let (mut prepared, mut answers) = (Vec::new(), Vec::new());
    while let Some(command) = writer.poll_command() {
        match command {
            WriterCommand::Prepare(next) => prepared.push(next.request.id.0),
            WriterCommand::Answer { request, outcome, .. } => answers.push((request.id.0, outcome)),
        }
    }
    (prepared, answers)
}

fn answer(writer: &mut Writer, id: u64, result: TryResult, next: Option<&str>) {
    let next = next.map(|token| NextPage(token.to_owned()));
    writer.handle_result(RequestId(id), (result, next), 0, START);
}

fn pods(nodes: &[&str]) -> Outcome {
    let pod = |node: &&str| Pod {
        node: (*node).to_owned(),
        ..Pod::default()
    };
    Outcome::Done(Answer::Pods(nodes.iter().map(pod).collect()))
}

#[test]
fn place_in_a_lane_goes_to_the_oldest_call_that_still_waits() {
    let mut writer = writer((0..19).map(|_| evict(0)));
    assert_eq!(take(&mut writer).0, Vec::from_iter(0..16));
    writer.handle_cancel(RequestId(16), START);
    assert_eq!(take(&mut writer), (vec![], vec![(16, Outcome::Stale)]));
    answer(&mut writer, 3, TryResult::Final(Outcome::Missing), None);
    assert_eq!(take(&mut writer), (vec![17], vec![(3, Outcome::Missing)]));
    writer.handle_cancel(RequestId(0), START);
    assert_eq!(take(&mut writer), (vec![18], vec![(0, Outcome::Stale)]));
    // The try of the cancelled call ends later.
    assert!(!writer.start_try(RequestId(0), START));
    answer(&mut writer, 0, TryResult::Final(Outcome::Missing), None);
    assert_eq!(take(&mut writer), (vec![], vec![]));
}

#[test]
fn namespaces_share_places_which_a_slow_write_gives_up() {
    let mut writer = writer((0..100).map(evict).chain([Call::Read(Read::Ledger)]));
    let shared = MAX_NAMESPACED as u64;
    assert_eq!(take(&mut writer).0, Vec::from_iter((0..shared).chain([100])));
    answer(&mut writer, 0, TryResult::Final(Outcome::Missing), None);
    assert_eq!(take(&mut writer).0, [shared]);
    assert_eq!(writer.poll_timeout(), START + WRITE_TIMEOUT);
    writer.handle_timeout(START + WRITE_TIMEOUT);
    assert_eq!(
        take(&mut writer),
        (Vec::from_iter(shared + 1..=shared * 2), vec![])
    );
}

#[test]
fn event_waits_for_the_writes_of_the_remediation() {
    let mut writer = writer([Call::Event {
        object: EventObject::default(),
        warning: false,
        reason: "X",
        note: String::new(),
        at_ms: 0,
    }]);
    assert_eq!(take(&mut writer), (vec![], vec![]));
    assert_eq!(writer.poll_timeout(), START + EVENT_DELAY);
    writer.handle_timeout(START + EVENT_DELAY);
    assert_eq!(take(&mut writer).0, [0]);
}

#[test]
fn call_beyond_the_cap_is_counted_and_a_pause_answers_all_others() {
    let mut writer = writer((0..=MAX_OPEN).map(|_| evict(0)));
    let refused = Outcome::GaveUp("20000 calls are already waiting".into());
    assert_eq!(take(&mut writer).1, [(MAX_OPEN as u64, refused)]);
    assert_eq!(writer.caps().get(Cap::OpenCalls), 1);
    writer.verdicts.set_paused(true);
    writer.handle_timeout(START + WRITE_TIMEOUT);
    let stale = (0..MAX_OPEN as u64).map(|id| (id, Outcome::Stale));
    assert_eq!(take(&mut writer), (vec![], stale.collect()));
    assert_eq!(writer.poll_timeout(), Instant::NEVER);
}

#[test]
fn pause_stops_no_write_that_undoes() {
    let mut writer = writer([]);
    writer.verdicts.set_paused(true);
    for (id, undoes) in [(0, false), (1, true)] {
        let request = Request {
            id: RequestId(id),
            incident: IncidentId(1),
            precondition: None,
            undoes,
            call: evict(0),
        };
        writer.handle_request(request, START);
    }
    assert_eq!(take(&mut writer), (vec![1], vec![(0, Outcome::Stale)]));
}

#[test]
fn list_has_all_its_pages_and_repeats_only_the_one_that_failed() {
    let mut writer = writer([list()]);
    let mut asked = Vec::new();
    for (result, next) in [
        (TryResult::Final(pods(&["a"])), Some("2")),
        (TryResult::Again("no answer".into()), None),
        (TryResult::Final(pods(&[])), Some("3")),
        (TryResult::Final(pods(&["b", "c"])), None),
    ] {
        let Some(WriterCommand::Prepare(Try { tried, page, .. })) = writer.poll_command() else {
            panic!("no try after {asked:?}");
        };
        asked.push(format!("{}/{tried}", page.map(|page| page.0).unwrap_or_default()));
        answer(&mut writer, 0, result, next);
    }
    assert_eq!(asked, ["/0", "2/0", "2/1", "3/0"]);
    assert_eq!(take(&mut writer), (vec![], vec![(0, pods(&["a", "b", "c"]))]));
}

/// A part of a list would say that pods or attachments do not exist.
#[test]
fn list_that_fails_or_never_ends_gives_none_of_its_pages() {
    let mut writer = writer([list(), list()]);
    answer(&mut writer, 0, TryResult::Final(pods(&["a"])), Some("2"));
    let expired = Outcome::GaveUp("410".into());
    answer(&mut writer, 0, TryResult::Final(expired.clone()), None);
    for _ in 0..MAX_PAGES {
        answer(&mut writer, 1, TryResult::Final(pods(&["a"])), Some("2"));
    }
    let endless = Outcome::GaveUp("the list has more than 1000 pages".into());
    assert_eq!(take(&mut writer).1, [(0, expired), (1, endless)]);
    assert_eq!(writer.caps().get(Cap::ListPages), 1);
}
