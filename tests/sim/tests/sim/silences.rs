//! Gaps of known length, and what follows from them: the advice on the window, and the `move-after` of each node.

use std::time::Duration;

use detector_core::judge::JudgeRequest;
use detector_core::message::{Drill, GoodbyeReason};
use detector_core::move_after::Pauses;
use detector_core::profile::Profile;
use detector_core::steward::silences::{
    SeenSilences, SilenceHistory, SilenceRecorder, WindowAdvice, resolution,
};
use detector_core::time::{Wall, nanos};
use detector_core::verdict::Verdict;
use detector_sim::cluster::{Cluster, Fault, MS, Program, SECOND, Setup};
use detector_sim::network::{ProcessId, Rule};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::{members, seeds};

const LOSES_ALL: Rule = Rule { loss: 1.0, delay: 0 };

/// What this steward has seen since it was last asked, and its clocks.
fn take_silences(cluster: &mut Cluster, steward: usize) -> Option<(SeenSilences, Wall)> {
    let process = cluster.stewards().get(steward)?.process();
    let ms = 1_800_000_000_000 + cluster.world().now() / MS;
    let seen = cluster
        .world_mut()
        .with_process(process, |program, at| match program {
            Program::Steward(steward) => Some((steward.take_silences(at), Wall { at, ms })),
            Program::Agent(_) => None,
        });
    seen.flatten()
}

/// The lengths of the silences that all stewards have seen, in ms.
fn lengths(cluster: &mut Cluster) -> Vec<u64> {
    let seen = (0..3).filter_map(|steward| take_silences(cluster, steward));
    let silences = seen.flat_map(|(seen, _)| seen.silences);
    silences.map(|silence| nanos(silence.length) / MS).collect()
}

/// Runs for this time. Each steward has a new recorder, which it then saves.
fn watch(cluster: &mut Cluster, profile: Profile, time: u64, history: &mut SilenceHistory) {
    let mut recorders = [(); 3].map(|()| SilenceRecorder::new(profile));
    for until in [0, time].map(|after| cluster.world().now() + after) {
        cluster.run(until);
        for (steward, recorder) in recorders.iter_mut().enumerate() {
            if let Some((seen, now)) = take_silences(cluster, steward) {
                recorder.handle_seen(&seen, |id| cluster.host_of(id).map(members::name), now);
                *history = recorder.merge(history, now.ms);
            }
        }
    }
}

fn cut(cluster: &mut Cluster, host: u32, at: u64, length: u64) {
    cluster.at(at, Fault::CutUplink(host, true));
    cluster.at(at + length, Fault::CutUplink(host, false));
}

/// Host 0 has the first steward, which cannot see its own silence. All stewards are replaced in between.
#[test]
fn advice_follows_gaps_of_known_length() {
    seeds::each(3, |seed| {
        let mut cluster = settled(Setup::new(seed, 9), 0.0);
        let mut history = SilenceHistory::default();
        cut(&mut cluster, 5, SETTLED + SECOND, 115 * MS);
        cluster.at(SETTLED + 2 * SECOND, Fault::Pause(0, 230 * MS));
        cut(&mut cluster, 5, SETTLED + 3 * SECOND, 330 * MS);
        watch(&mut cluster, Profile::LAN, 5 * SECOND, &mut history);
        for steward in 0..3 {
            cluster.at(SETTLED + 5 * SECOND, Fault::KillSteward(steward));
            cluster.at(SETTLED + 6 * SECOND, Fault::StartSteward(steward));
        }
        cluster.run(SETTLED + 10 * SECOND);
        cluster.at(SETTLED + 11 * SECOND, Fault::Pause(7, 450 * MS));
        watch(&mut cluster, Profile::LAN, 3 * SECOND, &mut history);

        let advice = WindowAdvice::new(&history).expect("the stewards have watched");
        let rows = advice.windows.iter().take(7).map(|row| {
            let nodes = row.nodes.iter().map(|(name, count)| format!(" {name}:{count}"));
            let nodes: String = nodes.collect();
            format!("{}ms {}{nodes}", row.window_ms, row.mistaken_verdicts)
        });
        let rows: Vec<String> = rows.filter(|row| !row.starts_with("80ms")).collect();
        let expected = [
            "60ms 4 n0:1 n5:2 n7:1",
            "120ms 3 n0:1 n5:1 n7:1",
            "160ms 3 n0:1 n5:1 n7:1",
            "250ms 2 n5:1 n7:1",
            "350ms 1 n7:1",
            "500ms 0",
        ];
        assert_eq!(rows, expected);
        assert_eq!(advice.safe_window_ms, Some(1_000));
        // The clock of the first steward stood still in its pause.
        assert!(advice.watched_ms.abs_diff(8_000 - 230) <= 5, "{advice:?}");
    });
}

/// The same gaps happen again with other profiles.
#[test]
fn predicted_mistakes_are_those_that_a_profile_makes() {
    seeds::each(2, |seed| {
        let run = |profile| {
            let setup = Setup {
                profile,
                ..Setup::with_separate_stewards(seed, 9)
            };
            let mut cluster = settled(setup, 0.0);
            for (host, length) in (0..).zip([30, 115, 115, 200, 400, 700]) {
                cut(
                    &mut cluster,
                    host,
                    SETTLED + u64::from(host + 1) * SECOND,
                    length * MS,
                );
            }
            let mut history = SilenceHistory::default();
            watch(&mut cluster, profile, 8 * SECOND, &mut history);
            let dead = cluster.results().with_verdict(Verdict::Dead);
            (dead.filter(|record| record.steward == 0).count() as u64, history)
        };
        let (in_lan, history) = run(Profile::LAN);
        let advice = WindowAdvice::new(&history).expect("the stewards have watched");
        let predicted = [60, 120, 500].map(|window_ms| {
            let mut rows = advice.windows.iter();
            rows.find(|row| row.window_ms == window_ms)
                .map(|row| row.mistaken_verdicts)
        });
        let made = [run(Profile::FAST).0, in_lan, run(Profile::CLOUD).0];
        assert_eq!((made, predicted), ([5, 3, 1], made.map(Some)));
    });
}

/// A gap is up to one slot longer than its silence, which begins with the first lost probe.
#[test]
fn each_silence_as_long_as_the_resolution_is_seen() {
    const GAPS: u32 = 20;
    seeds::each(2, |seed| {
        for (profile, nodes) in [
            (Profile::LAN, 9),
            (Profile::LAN, 3),
            (Profile::FAST, 9),
            (Profile::CLOUD, 9),
        ] {
            let setup = Setup {
                profile,
                ..Setup::with_separate_stewards(seed, nodes)
            };
            let mut cluster = settled(setup, 0.0);
            let (length, mut rng) = (
                nanos(resolution(&profile, nodes as usize) + profile.slot),
                Rng::new(seed, 1),
            );
            for gap in 0..GAPS {
                let at = SETTLED + u64::from(gap) * SECOND + rng.below(200 * MS);
                cut(&mut cluster, gap % nodes, at, length);
            }
            cluster.run(SETTLED + u64::from(GAPS) * SECOND);
            let lengths = lengths(&mut cluster);
            let are_shorter = lengths.iter().all(|ms| ms * MS <= length);
            assert!(
                lengths.len() == 3 * GAPS as usize && are_shorter,
                "{profile:?}, {nodes} nodes: {lengths:?}"
            );
        }
    });
}

#[test]
fn silence_is_measured_while_the_observers_rest() {
    seeds::each(1, |seed| {
        let mut cluster = settled(Setup::with_separate_stewards(seed, 9), 0.0);
        cut(&mut cluster, 5, SETTLED, 8 * SECOND);
        cluster.run(SETTLED + 10 * SECOND);
        let lengths = lengths(&mut cluster);
        let is_whole = |ms: &u64| (7_900..8_200).contains(ms);
        assert!(lengths.len() == 3 && lengths.iter().all(is_whole), "{lengths:?}");
    });
}

/// The longest pause of each host in whole seconds, after all stewards have added what they have seen.
fn learned(cluster: &mut Cluster) -> Vec<(u32, u64)> {
    let mut pauses = Pauses::default();
    for steward in 0..3 {
        let (seen, now) = take_silences(cluster, steward).expect("the steward runs");
        let mut recorder = SilenceRecorder::new(Profile::LAN);
        recorder.handle_seen(&seen, |id| cluster.host_of(id).map(members::name), now);
        pauses = recorder.learn(&pauses, now.ms);
    }
    let seconds = |host| (nanos(pauses.longest(&members::name(host))) + SECOND / 2) / SECOND;
    let all = (0..9).map(|host| (host, seconds(host)));
    all.filter(|(_, seconds)| *seconds > 0).collect()
}

#[test]
#[ignore = "required: .ci/run"]
fn node_learns_only_from_its_own_pauses() {
    type Cause = fn(&mut Cluster);
    type Learned = &'static [(u32, u64)];
    let causes: [(&str, Cause, Learned); 8] = [
        ("gap", |cluster| cut(cluster, 5, SETTLED, 3 * SECOND), &[(5, 3)]),
        (
            "long gap",
            |cluster| cut(cluster, 5, SETTLED, 44 * SECOND),
            &[(5, 44)],
        ),
        (
            "pause of a steward's host",
            |cluster| cluster.at(SETTLED, Fault::Pause(0, 8 * SECOND)),
            &[(0, 8)],
        ),
        (
            "freeze of a hypervisor",
            |cluster| (5..7).for_each(|host| cluster.at(SETTLED, Fault::Pause(host, 19 * SECOND))),
            &[(5, 19), (6, 19)],
        ),
        (
            "crash",
            |cluster| {
                cluster.at(SETTLED, Fault::Crash(5));
                cluster.at(SETTLED + 10 * SECOND, Fault::Boot(5));
            },
            &[],
        ),
        (
            "reboot of the only switch, whose ports return one by one",
            |cluster| (0..9).for_each(|host| cut(cluster, host, SETTLED, u64::from(10 + host) * SECOND)),
            &[],
        ),
        (
            "reboot of a rack's switch",
            |cluster| (5..8).for_each(|host| cut(cluster, host, SETTLED, 44 * SECOND)),
            &[],
        ),
        (
            "gap that grows into an outage",
            |cluster| {
                cut(cluster, 8, SETTLED, 12 * SECOND);
                (0..8).for_each(|host| cut(cluster, host, SETTLED + 2 * SECOND, 6 * SECOND));
            },
            &[],
        ),
    ];
    seeds::each(1, |seed| {
        for (name, cause, expected) in causes {
            let mut cluster = settled(Setup::new(seed, 9), 0.0);
            cause(&mut cluster);
            cluster.run(SETTLED + 47 * SECOND);
            assert_eq!(learned(&mut cluster), expected, "{name}");
        }
    });
}

#[test]
fn faults_that_no_window_would_mistake_are_no_silence() {
    type Cause = fn(&mut Cluster);
    let causes: [(&str, Cause); 9] = [
        ("reboot", |cluster| {
            cluster.at(SETTLED, Fault::Crash(5));
            cluster.at(SETTLED + SECOND, Fault::Boot(5));
        }),
        ("drill", |cluster| {
            let request = JudgeRequest::Drill {
                subject: members::agent_id(5),
                drill: Drill {
                    id: 1,
                    length: Duration::from_secs(1),
                },
                is_own_host: false,
            };
            for process in (9..12).map(ProcessId::steward) {
                cluster.world_mut().with_process(process, |program, now| {
                    if let Program::Steward(steward) = program {
                        steward.handle_request(&request, now);
                    }
                });
            }
            // The simulated kernel answers during a drill.
            cut(cluster, 5, SETTLED + MS, SECOND);
        }),
        ("announced outage", |cluster| {
            let ttl = Duration::from_secs(15);
            cluster.at(SETTLED, Fault::Goodbye(5, GoodbyeReason::Outage { ttl }));
            cut(cluster, 5, SETTLED + 10 * MS, SECOND);
        }),
        ("observer that loses three subjects", |cluster| {
            (0..3).for_each(|subject| cluster.at(SETTLED, Fault::LinkRule(subject, 5, LOSES_ALL)));
        }),
        ("most observers lose the subject", |cluster| {
            (0..5).for_each(|observer| cluster.at(SETTLED, Fault::LinkRule(observer, 8, LOSES_ALL)));
        }),
        ("stopped agent", |cluster| {
            cluster.at(SETTLED, Fault::StopProcess(ProcessId::agent(5), SECOND));
        }),
        ("paused steward", |cluster| {
            cluster.at(SETTLED, Fault::Pause(9, SECOND));
        }),
        ("storm", |cluster| {
            (0..4).for_each(|host| cut(cluster, host, SETTLED, SECOND));
        }),
        ("independent loss", |cluster| {
            cluster.at(SETTLED, Fault::Loss(0.1));
        }),
    ];
    seeds::each(2, |seed| {
        for (name, cause) in causes {
            let mut cluster = settled(Setup::with_separate_stewards(seed, 9), 0.0);
            cause(&mut cluster);
            cluster.run(SETTLED + 4 * SECOND);
            assert_eq!(lengths(&mut cluster), [0; 0], "{name}");
        }
    });
}
