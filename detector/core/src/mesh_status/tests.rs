use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{LinkStatus, MAX_ROWS, MeshFacts, MeshStatus};
use crate::identity::{BootId, MemberId};
use crate::judge::{JudgeCounters, LostPath, SubjectStatus};
use crate::long_window::{LongWindow, WindowReason};
use crate::message::{AgentInfo, Link};
use crate::mode::Mode;
use crate::move_after::{MoveAfter, Reason};
use crate::roster::{Member, Roster};
use crate::steward::StewardStatus;
use crate::verdict::{Causes, Verdict};

const FACTS: MeshFacts<'static> = MeshFacts {
    own_node: "n0",
    mode: Mode::Observe,
    is_paused: false,
    wall_ms: 1_000,
    own_times: &BTreeMap::new(),
};

/// The members `n0` to `n{count}`. Each is observed by the next eight, as far as there are so many.
fn mesh(count: u64) -> (StewardStatus, Roster) {
    let member = |id: u64| Member {
        name: format!("n{id}"),
        uid: format!("uid-{id}"),
        addresses: Vec::new(),
        zone: String::new(),
        key: None,
        control_plane: false,
        leaving: false,
    };
    let members = (0..count).map(|id| (MemberId(id + 1), member(id)));
    let subject = |id: u64| SubjectStatus {
        subject: MemberId(id + 1),
        boot: BootId(1),
        verdict: Verdict::Alive,
        causes: Causes::NONE,
        window_ms: 120,
        long_window: None,
        suspected: false,
        silent: false,
        blocked: None,
        hold: None,
        incident: None,
        heard_by: 8,
        observers: 8,
        message_ms: Some(3),
        other_profile: false,
        refuses_partly: false,
        lacks_realtime: false,
    };
    let info = |id: u64| {
        let links = (1..=8.min(count - 1)).map(|step| Link {
            subject: MemberId((id + step) % count + 1),
            round_trip: Some(Duration::from_micros(100 * step)),
            loss_permille: 0,
        });
        AgentInfo {
            version: "0.1.0".to_owned(),
            echo_mode: "tcx".to_owned(),
            links: links.collect(),
        }
    };
    let status = StewardStatus {
        caps: crate::caps::CapCounts::default(),
        gates: BTreeMap::new(),
        id: MemberId(1_000_000),
        roster: 1,
        hold: None,
        subjects: (0..count).map(subject).collect(),
        control_lost: Vec::new(),
        fellows: Vec::new(),
        judge: JudgeCounters::default(),
        control: BTreeMap::new(),
        agent_infos: (0..count)
            .map(|id| (MemberId(id + 1), Arc::new(info(id))))
            .collect(),
    };
    let roster = Roster {
        members: members.collect(),
        stewards: Vec::new(),
    };
    (status, roster)
}

#[test]
fn links_are_listed_by_the_observed_member() {
    let (mut status, roster) = mesh(3);
    status.control_lost = vec![LostPath {
        from: MemberId(2),
        to: MemberId(3),
    }];
    let document = MeshStatus::new(&status, &roster, FACTS);
    assert_eq!(document.stewards, ["n0"]);
    assert_eq!(document.lost_paths, [("n1".to_owned(), "n2".to_owned())]);
    let node = document.nodes.get("n1").unwrap();
    assert_eq!((node.version.as_str(), node.echo.as_str()), ("0.1.0", "tcx"));
    let link = |rtt_us| LinkStatus {
        rtt_us: Some(rtt_us),
        loss: 0,
    };
    let links = BTreeMap::from([("n0".to_owned(), link(100)), ("n2".to_owned(), link(200))]);
    assert_eq!(node.links, links);
    assert_eq!((node.round_trip_us(), node.loss_permille()), (Some(200), Some(0)));
    let text = document.encode().unwrap();
    assert_eq!(MeshStatus::decode(&text), Ok(document));
}

#[test]
fn members_that_refuse_partly_are_counted() {
    let (mut status, roster) = mesh(3);
    let text = |status: &StewardStatus| MeshStatus::new(status, &roster, FACTS).encode().unwrap();
    assert_eq!(MeshStatus::decode(&text(&status)).unwrap().refusing_partly, 0);
    assert!(!text(&status).contains("refusing_partly"));
    status.subjects.last_mut().unwrap().refuses_partly = true;
    assert!(text(&status).contains(r#""refusing_partly":1"#));
}

#[test]
fn link_without_an_echo_is_listed_only_while_an_observer_is_missing() {
    let (mut status, roster) = mesh(3);
    for link in &mut Arc::make_mut(status.agent_infos.get_mut(&MemberId(1)).unwrap()).links {
        (link.round_trip, link.loss_permille) = (None, 500);
    }
    status.subjects.last_mut().unwrap().heard_by = 7;
    let document = MeshStatus::new(&status, &roster, FACTS);
    let is_listed = |node: &str| document.nodes.get(node).unwrap().links.contains_key("n0");
    assert_eq!((is_listed("n1"), is_listed("n2")), (false, true));
}

#[test]
fn large_document_keeps_what_is_wrong() {
    let (mut status, roster) = mesh(10_000);
    status.subjects.last_mut().unwrap().verdict = Verdict::Dead;
    let lossy = status.agent_infos.get_mut(&MemberId(9_000)).unwrap();
    Arc::make_mut(lossy).links.last_mut().unwrap().loss_permille = 300;
    let document = MeshStatus::new(&status, &roster, FACTS);
    assert!(document.encode().unwrap().len() < 900_000);
    assert_eq!(document.members, 10_000);
    assert_eq!(document.nodes.len() + document.omitted_nodes, 10_000);
    assert!(document.nodes.len() >= MAX_ROWS / 2);
    assert_eq!(document.nodes.get("n9999").unwrap().verdict, Verdict::Dead);
    let (small, roster) = mesh(400);
    let small = MeshStatus::new(&small, &roster, FACTS);
    assert_eq!((small.nodes.len(), small.omitted_links), (400, 0));
}

#[test]
fn longer_windows_are_counted_and_are_left_out_last() {
    let long = Some(LongWindow {
        ms: 3_000,
        reason: WindowReason::MayStall,
    });
    let (mut status, roster) = mesh(10_000);
    assert!(
        !MeshStatus::new(&status, &roster, FACTS)
            .encode()
            .unwrap()
            .contains("long_window")
    );
    status.subjects.first_mut().unwrap().long_window = long;
    let document = MeshStatus::new(&status, &roster, FACTS);
    assert_eq!(
        (
            document.long_windows,
            document.nodes.get("n0").unwrap().long_window
        ),
        (1, long)
    );
    assert!(
        document
            .encode()
            .unwrap()
            .contains(r#""long_window":{"ms":3000,"reason":"may_stall"}"#)
    );

    status
        .subjects
        .iter_mut()
        .for_each(|subject| subject.long_window = long);
    status.subjects.first_mut().unwrap().verdict = Verdict::Dead;
    let document = MeshStatus::new(&status, &roster, FACTS);
    assert!(document.encode().unwrap().len() < 900_000);
    assert_eq!(document.long_windows, 10_000);
    assert_eq!(document.nodes.get("n0").unwrap().verdict, Verdict::Dead);
}

#[test]
fn own_times_of_all_members_fit_into_the_text() {
    let (mut status, roster) = mesh(10_000);
    let (ms, reason) = (3_000, WindowReason::MayStall);
    for subject in &mut status.subjects {
        subject.long_window = Some(LongWindow { ms, reason });
    }
    let (ms, reason) = (20_000, Reason::HyperV);
    let own_times = &BTreeMap::from_iter(roster.members.keys().map(|id| (*id, MoveAfter { ms, reason })));
    let text = MeshStatus::new(&status, &roster, MeshFacts { own_times, ..FACTS })
        .encode()
        .unwrap();
    assert!(text.len() < 900_000 && text.contains(r#""move_after":{"ms":20000,"reason":"hyper_v"}"#));
}

#[test]
fn other_versions_are_refused_with_their_place() {
    let (status, roster) = mesh(2);
    let document = MeshStatus {
        v: 2,
        ..MeshStatus::new(&status, &roster, FACTS)
    };
    let error = MeshStatus::decode(&document.encode().unwrap()).unwrap_err();
    assert!(
        error.contains("node-failure-detector-status") && error.contains("version 2"),
        "{error}"
    );
    assert!(MeshStatus::decode("{}").is_err());
}

#[test]
fn members_that_have_left_are_named_up_to_a_limit() {
    let text = |members| {
        let (mut status, mut roster) = mesh(members);
        status.subjects.truncate(2);
        roster
            .members
            .values_mut()
            .skip(2)
            .for_each(|member| member.leaving = true);
        let document = MeshStatus::new(&status, &roster, FACTS);
        assert_eq!(document.active_members(), 2);
        document.encode().unwrap()
    };
    assert!(!text(2).contains("left_nodes"));
    assert!(text(3).contains(r#""left_nodes":["n2"]"#));
    assert!(text(10_000).len() < 40_000);
}
