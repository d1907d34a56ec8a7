//! The timeline of the demo as an animated SVG, for the README. This module does no IO.
//!
//! GitHub runs no scripts in pictures, so CSS moves a curtain off the finished drawing. A viewer without animations shows
//! that drawing. The picture has its own background, because a page's theme may differ from the one that CSS reports.

use detector_bench::Report;

use super::steps::{MARKS, Step, decades, time};

/// Size of the picture, in pixels.
const WIDTH: f64 = 760.0;
const HEIGHT: f64 = BOTTOM + 54.0;
/// Space around the text.
const MARGIN: f64 = 20.0;
/// Left, upper and lower edge of the bars.
const LEFT: f64 = 176.0;
const TOP: f64 = 96.0;
const BOTTOM: f64 = TOP + ROWS as f64 * ROW;
/// Number and height of the rows.
const ROWS: usize = 7;
const ROW: f64 = 36.0;
/// Width of a factor of ten in time.
const DECADE: f64 = 112.0;

const STYLE: &str = "\
svg { font: 12px system-ui, sans-serif }
text { fill: #59636e }
.title { fill: #1f2328; font-size: 16px; font-weight: 600 }
.label { fill: #1f2328; font-size: 14px }
.paper { fill: #fff }
.ours { fill: #0969da; font-weight: 600 }
rect.stock { fill: #afb8c1 }
.grid { stroke: #59636e; stroke-opacity: .2 }
@media (prefers-color-scheme: dark) { text { fill: #9198a1 } .title, .label { fill: #f0f6fc } .paper { fill: #0d1117 }
  .ours { fill: #4493f8 } rect.stock { fill: #59636e } .grid { stroke: #9198a1 } }
.curtain { animation: open 15s linear infinite }
@media (prefers-reduced-motion: reduce) { .curtain { animation: none } }";

/// Draws the steps of the run that `report` describes.
pub(super) fn svg(steps: &[Step; ROWS], report: &Report) -> String {
    let tops = (0..).map(|row| TOP + f64::from(row) * ROW);
    let rows: String = steps.iter().zip(tops).map(|(step, top)| row(step, top)).collect();
    let scale: String = (0..).zip(MARKS).map(|(index, text)| mark(index, text)).collect();
    let profile = report.config.get("profile").and_then(|name| name.as_str());
    let profile = escape(profile.unwrap_or_default());
    let machine = escape(&report.machine);
    let (shift, rows_height) = (WIDTH - LEFT, BOTTOM - TOP);
    let (run_y, machine_y) = (BOTTOM + 22.0, BOTTOM + 39.0);
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">
<title>Timeline of a power cut, with the detector and with stock Kubernetes</title>
<style>
{STYLE}
@keyframes open {{ from {{ transform: translateX(-{shift}px) }} 30%, to {{ transform: none }} }}
</style>
<rect class="paper" width="{WIDTH}" height="{HEIGHT}" rx="6"/>
<text class="title" x="{MARGIN}" y="32">A node loses power</text>
<text x="{MARGIN}" y="52">Time from the cut, on a logarithmic scale</text>
<rect class="ours" x="570" y="22" width="18" height="12" rx="2"/><text x="596" y="32">with the detector</text>
<rect class="stock" x="570" y="42" width="18" height="12" rx="2"/><text x="596" y="52">stock Kubernetes</text>
{rows}<rect class="paper curtain" x="{WIDTH}" y="{TOP}" width="{shift}" height="{rows_height}"/>
{scale}<text x="{MARGIN}" y="{run_y}">One run of cargo xtask demo, profile {profile}. Stock Kubernetes: medians of cargo xtask bench failover.</text>
<text x="{MARGIN}" y="{machine_y}">{machine}</text>
</svg>
"#
    )
}

/// Draws the label of a step, our bar, and that of stock Kubernetes below it.
fn row(step: &Step, top: f64) -> String {
    let label = format!(
        r#"<text class="label" x="{MARGIN}" y="{}">{}</text>"#,
        top + 22.0,
        step.label
    );
    let bars = match step.stock {
        Some(_) => bar("ours", step.ours, top + 4.0) + &bar("stock", step.stock, top + 18.0),
        None => bar("ours", step.ours, top + 11.0),
    };
    format!("{label}{bars}\n")
}

/// Draws a bar with its time behind it.
fn bar(class: &str, ms: Option<f64>, top: f64) -> String {
    let width = ms.map_or(0.0, |ms| (decades(ms).min(MARKS.len() as f64) * DECADE).max(2.0));
    format!(
        r#"<rect class="{class}" x="{LEFT}" y="{top}" width="{width:.0}" height="12" rx="2"/><text class="{class}" x="{:.0}" y="{}">{}</text>"#,
        LEFT + width + 6.0,
        top + 10.0,
        time(ms)
    )
}

/// Draws a mark of the scale with its line.
fn mark(index: u8, text: &str) -> String {
    let (x, y) = (LEFT + f64::from(index) * DECADE, TOP - 10.0);
    format!(
        r#"<path class="grid" d="M{x} {TOP}V{BOTTOM}"/><text x="{x}" y="{y}" text-anchor="middle">{text}</text>"#
    ) + "\n"
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use serde_json::json;

    use super::super::steps::{Clients, steps};
    use super::super::stock::Stock;
    use super::{Report, bar, svg};
    use crate::failover::timeline::Timeline;

    #[test]
    fn bar_ends_at_its_time_on_the_scale() {
        for (ms, width) in [
            (Some(1_000.0), 224),
            (Some(-3.0), 2),
            (Some(1e12), 560),
            (None, 0),
        ] {
            let bar = bar("ours", ms, 0.0);
            assert!(bar.contains(&format!(r#"width="{width}""#)), "{bar}");
        }
    }

    #[test]
    fn picture_shows_the_times_and_the_machine_of_its_run() -> Result<()> {
        let timeline = Timeline {
            verdict: Some(141.3),
            ..Timeline::default()
        };
        let mut report = Report::new("demo", json!({"profile": "cloud"}));
        report.machine = "<A&B>".to_owned();
        let clients = Clients {
            last_end: Some(10_900.0),
            ..Clients::default()
        };
        let picture = svg(&steps(&timeline, clients, &Stock::committed()?), &report);
        for text in [
            ">141 ms<",
            ">11 s<",
            ">not seen<",
            "profile cloud",
            ">&lt;A&amp;B><",
        ] {
            assert!(picture.contains(text), "{text} in\n{picture}");
        }
        Ok(())
    }
}
