//! Draws the curves: one panel for the mix, and one for each kind of fault. This module does no IO.
//!
//! The picture has its own background, because a page's theme may differ from the one that CSS reports.

use detector_bench::{figure, median};

use super::NODES;
use super::contender::CONTENDERS;
use super::results::{MIX, Point};
use super::trace::Fault;

/// Size of the picture, in pixels.
const WIDTH: f64 = 880.0;
const HEIGHT: f64 = 672.0;
/// Upper edge of the first panel, and the distances between panels.
const TOP: f64 = 76.0;
const COLUMN: f64 = 286.0;
const ROW: f64 = 284.0;
/// Left and upper edge of a panel's plot, within the panel, and its size.
const LEFT: f64 = 64.0;
const HEAD: f64 = 44.0;
const PLOT_WIDTH: f64 = 226.0;
const PLOT_HEIGHT: f64 = 150.0;
/// Points without a mistake lie below the plot, in a band with one lane for each detector.
const BAND: f64 = HEAD + PLOT_HEIGHT + 6.0;
const LANE: f64 = 8.0;
const BAND_HEIGHT: f64 = LANE * (CONTENDERS.len() + 1) as f64;
/// The ends of the time axis, in ms. Points beyond them lie on the edge.
const TIMES: [f64; 2] = [20.0, 450.0];
/// The axis of mistakes reaches so many times beyond a panel's points.
const MARGIN: f64 = 1.5;
/// If none of a Poisson process's events was seen, fewer than so many were to be expected, with a confidence of 95 %.
const UNSEEN: f64 = 3.0;

/// The shape of each detector's points, so that they differ without colours too.
const SHAPES: [&str; CONTENDERS.len()] = [
    "m-4 0a4 4 0 1 0 8 0a4 4 0 1 0-8 0",
    "m-3-3h6v6h-6z",
    "m0-4.5 4.5 4.5-4.5 4.5-4.5-4.5z",
    "m0-4 4 7h-8z",
];

const STYLE: &str = "\
svg { font: 12px system-ui, sans-serif }
text { fill: #59636e }
.title { fill: #1f2328; font-size: 16px; font-weight: 600 }
.label { fill: #1f2328; font-size: 13px; font-weight: 600 }
.middle { text-anchor: middle }
.end { text-anchor: end }
.paper { fill: #fff }
.band { fill: #f0f3f6 }
.grid { stroke: #59636e; stroke-opacity: .25 }
.c0 { color: #0969da } .c1 { color: #bc4c00 } .c2 { color: #1a7f37 } .c3 { color: #a040a0 }
.curve { fill: none; stroke: currentColor; stroke-width: 1.3 }
.ours .curve { stroke-width: 2.6 }
.seen { fill: currentColor }
.unseen { fill: #fff; stroke: currentColor; stroke-width: 1.5 }
@media (prefers-color-scheme: dark) { text { fill: #9198a1 } .title, .label { fill: #f0f6fc }
  .paper, .unseen { fill: #0d1117 } .band { fill: #1c222b } .grid { stroke: #9198a1 }
  .c0 { color: #58a6ff } .c1 { color: #f0883e } .c2 { color: #3fb950 } .c3 { color: #db8fdb } }";

/// Draws the points that were measured on this machine.
pub(super) fn draw(points: &[Point], machine: &str) -> String {
    let titles = [
        (MIX, "The mix", "All four faults"),
        (
            Fault::Loss.word(),
            "Independent loss",
            "1, 5 and 20 % on all links",
        ),
        (
            Fault::Starved.word(),
            "Starved processes",
            "5 ms to 2 s; the kernel runs",
        ),
        (Fault::Burst.word(), "Bursts of loss", "5 to 500 ms"),
        (Fault::Pause.word(), "Paused hosts", "5 ms to 2 s; packets wait"),
    ];
    let panels = titles.map(|(fault, title, detail)| {
        let points: Vec<_> = points.iter().filter(|point| point.fault == fault).collect();
        format!(
            "<text class=\"label\" x=\"{LEFT}\" y=\"16\">{title}</text><text x=\"{LEFT}\" y=\"32\">{detail}</text>\n{}",
            panel(&points)
        )
    });
    let cells = (0..).zip(panels.into_iter().chain([legend(points)]));
    let cells: String = cells
        .map(|(cell, content)| {
            let (x, y) = (f64::from(cell % 3) * COLUMN, TOP + f64::from(cell / 3) * ROW);
            format!("<g transform=\"translate({x} {y})\">\n{content}</g>\n")
        })
        .collect();
    let machine = machine.replace('&', "&amp;").replace('<', "&lt;");
    let foot = HEIGHT - 14.0;
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">
<title>Detection time against mistaken verdicts, for four failure detectors</title>
<style>
{STYLE}
</style>
<rect class="paper" width="{WIDTH}" height="{HEIGHT}" rx="6"/>
<text class="title" x="20" y="32">Detection time against mistaken verdicts</text>
<text x="20" y="52">Up: living nodes declared dead, per node and hour. Right: median time to detect a death. Lower left is better.</text>
{cells}<text x="20" y="{foot}">cargo xtask bench tradeoff: {NODES} nodes, one trace of very dense faults. {machine}</text>
</svg>
"#
    )
}

/// The place of a value on a logarithmic axis, from 0 to 1.
fn share(value: f64, [least, most]: [f64; 2]) -> f64 {
    ((value / least).ln() / (most / least).ln()).clamp(0.0, 1.0)
}

fn x_of(ms: f64) -> f64 {
    LEFT + share(ms, TIMES) * PLOT_WIDTH
}

fn y_of(rate: f64, rates: [f64; 2]) -> f64 {
    HEAD + (1.0 - share(rate, rates)) * PLOT_HEIGHT
}

/// Mistakes for each node and hour of the whole trace, so that all points of a panel stand for the same faults.
fn rate(point: &Point) -> f64 {
    point.mistakes_per_node_hour.unwrap_or_default()
}

/// Draws the axes and the curves of one kind of fault.
fn panel(points: &[&Point]) -> String {
    let (middle, bottom, labels) = (BAND + BAND_HEIGHT / 2.0, BAND + BAND_HEIGHT, LEFT - 6.0);
    let (unseen, seen): (Vec<&Point>, Vec<&Point>) = points.iter().partition(|point| point.mistakes == 0);
    let bound = unseen
        .iter()
        .map(|point| (UNSEEN / point.node_hours).ceil())
        .reduce(f64::max);
    let bound = bound.map_or_else(String::new, |bound| format!("&lt; {bound}"));
    let extreme = |of: fn(f64, f64) -> f64| seen.iter().copied().map(rate).reduce(of).unwrap_or(100.0);
    let axis = [extreme(f64::min) / MARGIN, extreme(f64::max) * MARGIN];
    let band = format!(
        r#"<rect class="band" x="{LEFT}" y="{BAND}" width="{PLOT_WIDTH}" height="{BAND_HEIGHT}"/>
<text class="end" x="{labels}" y="{middle}" dy="-3">none:</text><text class="end" x="{labels}" y="{middle}" dy="11">{bound}</text>
"#
    );
    let times = [25.0, 50.0, 100.0, 200.0].map(|ms| {
        let x = x_of(ms);
        format!(
            "<path class=\"grid\" d=\"M{x:.1} {HEAD}V{bottom}\"/><text class=\"middle\" x=\"{x:.1}\" y=\"{bottom}\" dy=\"15\">{ms}</text>\n"
        )
    });
    let unit = format!(
        "<text class=\"end\" x=\"{}\" y=\"{bottom}\" dy=\"15\">ms</text>\n",
        LEFT + PLOT_WIDTH
    );
    let rates = (0..6).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)));
    let rates = rates.filter(|rate| (axis[0]..=axis[1]).contains(rate)).map(|rate| {
        let y = y_of(rate, axis);
        format!(
            "<path class=\"grid\" d=\"M{LEFT} {y:.1}h{PLOT_WIDTH}\"/><text class=\"end\" x=\"{labels}\" y=\"{y:.1}\" dy=\"4\">{rate}</text>\n"
        )
    });
    // Ours is the first detector, and lies on top.
    let curves = CONTENDERS.iter().enumerate().rev().map(|(index, contender)| {
        let of_setting = |setting| {
            let mut points = points.iter().copied();
            points.find(|point| point.peer == contender.name() && point.setting == contender.label(setting))
        };
        curve(index, &(1..=5).filter_map(of_setting).collect::<Vec<_>>(), axis)
    });
    [band, times.concat(), unit, rates.collect(), curves.collect()].concat()
}

/// Draws the points of one detector, and a line through them. A point that missed most deaths lies on the right edge.
fn curve(index: usize, points: &[&Point], rates: [f64; 2]) -> String {
    let places = points.iter().map(|point| {
        let x = x_of(point.detect_p50_ms.unwrap_or(f64::INFINITY));
        match point.mistakes {
            0 => (x, BAND + LANE * (CONTENDERS.len() - index) as f64, "unseen"),
            _ => (x, y_of(rate(point), rates), "seen"),
        }
    });
    series(index, &places.collect::<Vec<_>>())
}

/// Draws marks with these places and classes in the style of a detector, and connects them.
fn series(index: usize, places: &[(f64, f64, &str)]) -> String {
    let shape = SHAPES.get(index).copied().unwrap_or_default();
    let line: Vec<_> = places.iter().map(|(x, y, _)| format!("{x:.1},{y:.1}")).collect();
    let marks = places
        .iter()
        .map(|(x, y, class)| format!("<path class=\"{class}\" d=\"M{x:.1} {y:.1}{shape}\"/>"));
    format!(
        "<g class=\"{} c{index}\"><polyline class=\"curve\" points=\"{}\"/>{}</g>\n",
        if index == 0 { "ours" } else { "peer" },
        line.join(" "),
        marks.collect::<String>()
    )
}

/// Names each detector, with its settings and its costs.
fn legend(points: &[Point]) -> String {
    let rows = CONTENDERS.iter().enumerate().map(|(index, contender)| {
        let (name, y) = (contender.name(), 16.0 + 54.0 * index as f64);
        let labels = (1..=5).map(|setting| contender.label(setting));
        let is_measured = |label: &String| points.iter().any(|point| point.peer == name && point.setting == *label);
        let labels: Vec<String> = labels.filter(is_measured).collect();
        let cost = |of: fn(&Point) -> Option<f64>, digits| {
            let own = points.iter().filter(|point| point.peer == name);
            figure(median(own.filter_map(of).collect()), digits)
        };
        format!(
            r#"{}<text class="label" x="{LEFT}" y="{y}">{name}</text>
<text x="{LEFT}" y="{y}" dy="16">{} {} to {}</text><text x="{LEFT}" y="{y}" dy="31">{} KiB/s and {} % CPU a node</text>
"#,
            series(index, &[(LEFT - 14.0, y - 4.0, "seen")]),
            contender.knob,
            labels.first().map_or("", String::as_str),
            labels.last().map_or("", String::as_str),
            cost(|point| point.tx_kib_s, 0),
            cost(|point| point.cpu_percent, 1),
        )
    });
    let note = format!(
        "<text x=\"{LEFT}\" y=\"238\">Hollow: no mistake was seen.</text><text x=\"{LEFT}\" y=\"253\">The bound has 95 % confidence.</text>\n"
    );
    rows.chain([note]).collect()
}

#[cfg(test)]
mod tests {
    use super::{Point, panel};

    fn point(setting: &str, ms: f64, mistakes: usize) -> Point {
        let mut point = Point::default();
        (point.peer, point.setting) = ("foca".to_owned(), setting.to_owned());
        (point.detect_p50_ms, point.mistakes, point.node_hours) = (Some(ms), mistakes, 0.05);
        point.mistakes_per_node_hour = Some(mistakes as f64 / 0.05);
        point
    }

    #[test]
    fn point_lies_on_the_lines_of_its_time_and_rate() {
        let drawn = panel(&[&point("3x", 50.0, 5)]);
        for part in [
            r#"class="seen" d="M130.5 119.0m"#,
            r#"x="130.5" y="240" dy="15">50<"#,
            r#"y="119.0" dy="4">100<"#,
        ] {
            assert!(drawn.contains(part), "{part}: {drawn}");
        }
    }

    #[test]
    fn no_mistake_is_drawn_as_a_bound() {
        let drawn = panel(&[&point("3x", 50.0, 0)]);
        assert!(
            drawn.contains("&lt; 60<") && drawn.contains(r#"class="unseen" d="M130.5 224.0m"#),
            "{drawn}"
        );
    }
}
