//! The terminal output of the steps: a line for each finished step, and below them a progress bar for each
//! running one.

use std::fmt::Write;
use std::io::{self, Write as _};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressFinish, ProgressState, ProgressStyle};

/// Time between two updates of the progress bars.
const REDRAW: Duration = Duration::from_millis(500);
/// Characters of a progress bar.
const BAR: usize = 20;

/// Prints to standard error. Several threads may use it.
#[derive(Default)]
pub(super) struct Terminal(MultiProgress);

impl Terminal {
    /// Shows a step as running, until the result is dropped. A file gets a line in place of the bar.
    pub(super) fn begin(&self, name: &str, expected: Duration) -> ProgressBar {
        if self.0.is_hidden() {
            self.print(&format!(
                "           {name}: started, about {}",
                rounded(expected)
            ));
        }
        let name = name.to_owned();
        let draw = move |state: &ProgressState, line: &mut dyn Write| {
            _ = line.write_str(&bar(&name, state.elapsed(), expected));
        };
        let style = ProgressStyle::default_spinner().with_key("spinner", draw);
        let bar = self.0.add(
            ProgressBar::new_spinner()
                .with_style(style)
                .with_finish(ProgressFinish::AndClear),
        );
        bar.enable_steady_tick(REDRAW);
        bar
    }

    /// Prints text above the progress bars. An error has no effect: the terminal may be closed.
    pub(super) fn print(&self, text: &str) {
        self.0
            .suspend(|| _ = writeln!(io::stderr(), "{}", text.trim_end()));
    }
}

/// `[#####---------------]   1:02 of about 4 min  detector`, at most 80 characters.
fn bar(name: &str, elapsed: Duration, expected: Duration) -> String {
    let part = elapsed.as_secs_f64() / expected.as_secs_f64().max(1.0);
    // The last character stays free, as a full bar would mean that the step has ended.
    let full = (0..BAR - 1).filter(|&at| (at as f64) < part * BAR as f64).count();
    let seconds = elapsed.as_secs();
    let line = format!(
        "[{}{}] {:>3}:{:02} of about {}  {name}",
        "#".repeat(full),
        "-".repeat(BAR - full),
        seconds / 60,
        seconds % 60,
        rounded(expected)
    );
    line.chars().take(80).collect()
}

/// A time in seconds or minutes: `40 s`, `4 min`.
pub(super) fn rounded(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..=90 => format!("{} s", seconds.max(1)),
        seconds => format!("{} min", (seconds + 30) / 60),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{bar, rounded};

    #[test]
    fn bar_is_never_full_before_the_step_ends() {
        let minute = Duration::from_secs(60);
        assert_eq!(
            bar("detector", minute / 2, minute),
            "[##########----------]   0:30 of about 60 s  detector"
        );
        assert!(bar("detector", 3 * minute, minute).contains("#-]   3:00"));
        assert_eq!(bar(&"x".repeat(99), minute, minute).len(), 80);
    }

    #[test]
    fn time_is_rounded_to_seconds_or_minutes() {
        let texts = [0, 40, 100, 359].map(|seconds| rounded(Duration::from_secs(seconds)));
        assert_eq!(texts, ["1 s", "40 s", "2 min", "6 min"]);
    }
}
