use super::history::MAX_HOSTS;
use super::*;

const EPOCH_MS: u64 = 1_800_000_000_000;

/// One steward. Its wall clock is ahead by `skew_ms`.
struct Watcher {
    recorder: SilenceRecorder,
    skew_ms: u64,
    now: Wall,
}

impl Watcher {
    fn new(profile: Profile, skew_ms: u64) -> Self {
        Self {
            recorder: SilenceRecorder::new(profile),
            skew_ms,
            now: Wall::default(),
        }
    }

    /// At this second, the judge returns these silences: host, start in ms, and length in ms.
    fn see(&mut self, second: u64, silences: &[(u64, u64, u64)]) -> &mut Self {
        let silences = silences.iter().map(|&(host, began_ms, length_ms)| Silence {
            is_own: true,
            subject: MemberId(host),
            began_at: Instant(began_ms * 1_000_000),
            length: Duration::from_millis(length_ms),
        });
        let seen = SeenSilences {
            silences: silences.collect(),
            is_watching: true,
            members: 9,
        };
        self.now = Wall {
            at: Instant(second * 1_000_000_000),
            ms: EPOCH_MS + second * 1_000 + self.skew_ms,
        };
        let name = |id: MemberId| Some(format!("n{}", id.0));
        self.recorder.handle_seen(&seen, name, self.now);
        self
    }

    /// Saves through the text, as a steward does.
    fn save(&mut self, history: &mut SilenceHistory) {
        let text = self.recorder.merge(history, self.now.ms).encode().unwrap();
        *history = SilenceHistory::decode(&text).unwrap();
        self.recorder.handle_saved();
    }
}

fn advice(history: &SilenceHistory) -> WindowAdvice {
    WindowAdvice::new(history).unwrap()
}

/// The mistaken verdicts of these windows.
fn mistakes<const N: usize>(history: &SilenceHistory, windows_ms: [u64; N]) -> [u64; N] {
    let windows = advice(history).windows;
    windows_ms.map(|ms| {
        let window = windows.iter().find(|window| window.window_ms == ms);
        window.unwrap().mistaken_verdicts
    })
}

#[test]
fn three_stewards_count_each_silence_and_each_second_once() {
    let mut history = SilenceHistory::default();
    for skew_ms in [400, 0, 700] {
        let silences = [(1, 2_000, 130), (1, 2_500, 70), (2, 9_000, 300)];
        let mut steward = Watcher::new(Profile::LAN, skew_ms);
        steward.see(0, &[]).see(10, &silences).save(&mut history);
    }
    assert_eq!(mistakes(&history, [60, 120, 250, 350]), [3, 2, 1, 0]);
    let advice = advice(&history);
    assert_eq!(advice.watched_ms / 1_000, 10);
    assert_eq!(advice.safe_window_ms, Some(750));
    assert_eq!(advice.longest.unwrap().node.as_deref(), Some("n2"));
}

#[test]
fn write_whose_answer_was_lost_counts_once() {
    let mut steward = Watcher::new(Profile::LAN, 0);
    steward.see(0, &[]).see(10, &[(1, 2_000, 130)]);
    let mut history = steward.recorder.merge(&SilenceHistory::default(), steward.now.ms);
    steward.see(20, &[(1, 12_000, 130)]).save(&mut history);
    assert_eq!(mistakes(&history, [120]), [2]);
    assert_eq!(advice(&history).watched_ms, 20_000);
}

#[test]
fn longer_silence_that_only_a_later_steward_saw_is_not_lost() {
    let mut history = SilenceHistory::default();
    let mut paused = Watcher::new(Profile::LAN, 0);
    paused.see(0, &[]).see(10, &[(1, 8_000, 70)]).save(&mut history);
    let mut other = Watcher::new(Profile::LAN, 0);
    other
        .see(11, &[(1, 2_000, 400), (1, 8_000, 70)])
        .save(&mut history);
    assert_eq!(mistakes(&history, [350, 500]), [1, 0]);
    assert_eq!(advice(&history).safe_window_ms, Some(1_000));
}

#[test]
fn clock_that_was_far_ahead_hides_no_later_silence() {
    let mut history = SilenceHistory::default();
    let mut wrong = Watcher::new(Profile::LAN, 86_400_000);
    wrong.see(0, &[]).see(10, &[(1, 2_000, 130)]).save(&mut history);
    let mut right = Watcher::new(Profile::LAN, 0);
    right.see(10, &[]).see(20, &[]).save(&mut history);
    right.see(30, &[(1, 25_000, 130)]).save(&mut history);
    assert_eq!(mistakes(&history, [120]), [2]);
    assert_eq!(advice(&history).watched_ms, 20_000);
}

#[test]
fn outage_is_counted_apart_and_a_long_silence_leaves_no_safe_window() {
    let mut history = SilenceHistory::default();
    let mut steward = Watcher::new(Profile::LAN, 0);
    steward
        .see(60, &[])
        .see(70, &[(1, 2_000, 60_000), (2, 2_000, 19)]);
    steward.save(&mut history);
    let first = advice(&history);
    assert_eq!(
        (first.outages, first.longest, first.safe_window_ms),
        (1, None, Some(60))
    );
    steward.see(80, &[(1, 72_000, 5_001)]).save(&mut history);
    assert_eq!(advice(&history).safe_window_ms, None);
    let (total_ms, counts) = history.histogram();
    assert_eq!((total_ms, counts.last_chunk()), (65_001, Some(&[0, 1, 1])));
}

#[test]
fn window_is_rated_only_for_the_time_in_which_its_silences_could_be_seen() {
    let mut history = SilenceHistory::default();
    assert_eq!(WindowAdvice::new(&history), None);
    let mut slow = Watcher::new(Profile::WAN, 0);
    slow.see(0, &[]).see(10, &[]).save(&mut history);
    assert_eq!(advice(&history).safe_window_ms, Some(350));
    // The steward is paused for a minute.
    let mut fast = Watcher::new(Profile::LAN, 0);
    fast.see(20, &[]).see(80, &[]).see(85, &[]).save(&mut history);
    let advice = advice(&history);
    let first = advice.windows.first().unwrap();
    assert_eq!(
        (first.window_ms, first.watched_ms, advice.watched_ms),
        (60, 5_000, 15_000)
    );
}

#[test]
fn idle_steward_saves_ever_more_rarely() {
    let mut history = SilenceHistory::default();
    let mut steward = Watcher::new(Profile::LAN, 0);
    let mut saves = Vec::new();
    for second in (0..2_000).step_by(10) {
        if steward.see(second, &[]).recorder.is_due() {
            steward.save(&mut history);
            saves.push(second);
        }
    }
    assert_eq!(saves, [0, 10, 20, 40, 80, 160, 320, 640, 1_240, 1_840]);
    assert!(steward.see(2_000, &[(1, 1_999_000, 70)]).recorder.is_due());
}

#[test]
fn history_of_5000_hosts_is_bounded_and_loses_no_count() {
    let mut history = SilenceHistory::default();
    for round in 0..2 {
        let silence = |host| (host, round * 10_000 + 1_000 + host, 60 + host / 10);
        let silences: Vec<_> = (0..5_000).map(silence).collect();
        for _ in 0..3 {
            let mut steward = Watcher::new(Profile::LAN, 0);
            steward.see(round * 10, &[]).see(round * 10 + 10, &silences);
            steward.save(&mut history);
        }
    }
    assert_eq!(mistakes(&history, [60, 500]), [10_000, 1_200]);
    assert_eq!(history.hosts.len(), MAX_HOSTS);
    assert!(history.hosts.contains_key("n4999") && history.hosts.contains_key("n4900"));

    let hosts = std::mem::take(&mut history.hosts).into_iter();
    let largest = hosts.map(|(name, mut host)| {
        host.at_least.fill(u64::MAX);
        (format!("{name:x<253}"), host)
    });
    history.hosts = largest.collect();
    assert!(history.encode().unwrap().len() < MAX_TEXT);
}

#[test]
fn flood_keeps_the_longest_silences() {
    let mut waiting = LongestSilences::new();
    (0..20_000).for_each(|length| waiting.push(length));
    assert_eq!(
        (waiting.iter().count(), waiting.iter().min()),
        (15_000, Some(&5_000))
    );
}

#[test]
fn bad_text_is_refused_with_its_reason() {
    let long = " ".repeat(MAX_TEXT + 1);
    for (text, reason) in [
        (r#"{"v":2}"#, "version 2"),
        (r#"{"v":1}"#, "missing field"),
        ("", "EOF"),
        (&long, "100001 bytes"),
    ] {
        let error = SilenceHistory::decode(text).unwrap_err();
        assert!(error.starts_with(KEY) && error.contains(reason), "{error}");
    }
}
