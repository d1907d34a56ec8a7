//! The heat map of the mesh: a row for each host, and a column for each observer.

use std::collections::BTreeSet;

use detector_core::mesh_status::{LinkStatus, MemberStatus, MeshStatus};
use detector_core::verdict::Verdict;

use super::html::Html;

/// Maximum number of hosts in the map. In a larger cluster, it shows those with a problem.
const MAX_HOSTS: usize = 400;

/// Width of a letter in a name, in pixels.
const LETTER: f64 = 6.6;

/// Smallest distance of two names, in pixels.
const NAME_HEIGHT: f64 = 12.0;

/// Maximum number of hosts for which each cell also has its value as text.
const MAX_VALUES: usize = 10;

/// Longest name in the map, in characters. The rest is in its tooltip.
const NAME_LENGTH: usize = 20;

/// Loss in thousandths from which on a cell shows it instead of the round trip. Agents never estimate less than 2 %.
pub(super) const LOSSY: u16 = 30;

/// Loss in thousandths from which on a link is bad.
const BAD: u16 = 100;

/// Upper limits of the round trips with one colour, in µs, with their class.
const ROUND_TRIPS: [(u32, &str); 4] = [(300, "r1"), (1_000, "r2"), (5_000, "r3"), (20_000, "r4")];

/// Class of a cell.
fn class(link: LinkStatus) -> &'static str {
    match (link.loss, link.rtt_us) {
        (BAD.., _) => "l2",
        (LOSSY.., _) => "l1",
        (_, None) => "r0",
        (_, Some(time)) => {
            let known = ROUND_TRIPS.iter().find(|(limit, _)| time <= *limit);
            known.map_or("r5", |(_, class)| class)
        }
    }
}

/// Formats a round trip.
pub(super) fn round_trip(link: LinkStatus) -> String {
    let Some(us) = link.rtt_us else {
        return "?".to_owned();
    };
    let ms = f64::from(us) / 1e3;
    let digits = if ms < 1.0 { 2 } else { 1 };
    format!("{ms:.digits$} ms")
}

/// Formats a loss rate.
pub(super) fn loss(permille: u16) -> String {
    if permille < LOSSY {
        "no loss worth a mention".to_owned()
    } else {
        format!("{} % lost", f64::from(permille) / 10.0)
    }
}

/// Class, value and tooltip of a cell. A dead host has no round trip, and what a dead observer said is old.
fn cell(mesh: &MeshStatus, observer: &str, subject: &str) -> Option<(&'static str, String, String)> {
    let is_dead = |name: &str| {
        mesh.nodes
            .get(name)
            .is_some_and(|member| member.verdict == Verdict::Dead)
    };
    let link = *mesh.nodes.get(subject)?.links.get(observer)?;
    if is_dead(observer) {
        return Some((
            "r0",
            "-".to_owned(),
            format!("{observer} is dead, so it hears nobody"),
        ));
    }
    if is_dead(subject) {
        return Some((
            "l2",
            "dead".to_owned(),
            format!("{observer} does not hear {subject}"),
        ));
    }
    let (round_trip, loss) = (round_trip(link), loss(link.loss));
    let title = format!("{observer} hears {subject}: round trip {round_trip}, {loss}");
    let value = if link.loss >= LOSSY { loss } else { round_trip };
    Some((class(link), value, title))
}

/// Whether the map of a large cluster must show this host.
fn is_interesting(member: &MemberStatus) -> bool {
    member.has_problem() || member.links.values().any(|link| link.loss >= LOSSY)
}

/// Names of the hosts in the map.
fn hosts(mesh: &MeshStatus) -> Vec<&str> {
    let observers = mesh.nodes.values().flat_map(|member| member.links.keys());
    let all: BTreeSet<&str> = mesh.nodes.keys().chain(observers).map(String::as_str).collect();
    if all.len() <= MAX_HOSTS {
        return all.into_iter().collect();
    }
    let problems = mesh.nodes.iter().filter(|(_, member)| is_interesting(member));
    problems.map(|(name, _)| name.as_str()).take(MAX_HOSTS).collect()
}

/// Places in the drawing, in pixels.
struct Grid {
    /// Space for the names beside the map.
    left: f64,
    /// Space for the names above the map.
    top: f64,
    /// Size of a cell.
    cell: (f64, f64),
}

impl Grid {
    fn new(hosts: &[&str]) -> Self {
        let longest = hosts.iter().map(|name| name.chars().count()).max();
        let left = LETTER * longest.unwrap_or_default().min(NAME_LENGTH) as f64 + 14.0;
        let cell = match hosts.len() {
            0..=MAX_VALUES => (76.0, 34.0),
            many if many <= 40 => (22.0, 22.0),
            many => (900.0 / many as f64, 900.0 / many as f64),
        };
        // The names above the map are turned by 60 degrees.
        let top = left * 0.87 + 6.0;
        Self { left, top, cell }
    }

    /// Left edge of a column, and upper edge of a row.
    fn corner(&self, column: usize, row: usize) -> (f64, f64) {
        let (width, height) = self.cell;
        (self.left + column as f64 * width, self.top + row as f64 * height)
    }
}

/// Draws the map.
pub(super) fn draw(mesh: &MeshStatus) -> Html {
    let hosts = hosts(mesh);
    let grid = Grid::new(&hosts);
    let (width, height) = grid.corner(hosts.len(), hosts.len());
    let mut html = Html::default();
    html.add(
        "<div class=\"map\"><svg width=\"{}\" height=\"{}\" role=\"img\" aria-label=\"Round trip and loss between the hosts\">\n",
        // The last name above the map needs some room.
        &[&round(width + grid.left / 2.0), &round(height + 1.0)],
    );
    html.add(
        "<path class=\"frame\" d=\"M{} {}H{}V{}H{}Z\"></path>\n",
        &[
            &round(grid.left - 1.0),
            &round(grid.top - 1.0),
            &round(width),
            &round(height),
            &round(grid.left - 1.0),
        ],
    );
    for (row, subject) in hosts.iter().enumerate() {
        for (column, observer) in hosts.iter().enumerate() {
            if let Some((class, value, title)) = cell(mesh, observer, subject) {
                add_cell(&mut html, &grid, (column, row), class, &title);
                if hosts.len() <= MAX_VALUES {
                    let (x, y) = grid.corner(column, row);
                    let (x, y) = (x + grid.cell.0 / 2.0 - 1.0, y + grid.cell.1 / 2.0 + 3.0);
                    html.add(
                        "<text class=\"value {}\" x=\"{}\" y=\"{}\">{}</text>\n",
                        &[&class, &round(x), &round(y), &value],
                    );
                }
            } else if row == column {
                add_cell(&mut html, &grid, (column, row), "self", subject);
            }
        }
    }
    add_names(&mut html, mesh, &hosts, &grid);
    html.add("</svg></div>\n", &[]);
    html
}

fn add_cell(html: &mut Html, grid: &Grid, (column, row): (usize, usize), class: &str, title: &str) {
    let (x, y) = grid.corner(column, row);
    let (width, height) = grid.cell;
    // A problem in a large map is as large as two cells, as nobody would see it otherwise.
    let (x, y, gap) = match width {
        12.0.. => (x, y, 2.0),
        _ if class.starts_with('l') => (x - width / 2.0, y - height / 2.0, -width),
        _ => (x, y, 0.5),
    };
    html.add(
        "<rect class=\"{}\" x=\"{}\" y=\"{}\" width=\"{}\" height=\"{}\"><title>{}</title></rect>\n",
        &[
            &class,
            &round(x),
            &round(y),
            &round(width - gap),
            &round(height - gap),
            &title,
        ],
    );
}

/// Adds the names. If there is no room for all, every second or third one is there.
fn add_names(html: &mut Html, mesh: &MeshStatus, hosts: &[&str], grid: &Grid) {
    let (mut next_x, mut next_y) = (0.0, 0.0);
    for (index, name) in hosts.iter().enumerate() {
        let class = match mesh.nodes.get(*name) {
            Some(member) if member.has_problem() => "bad",
            _ => "name",
        };
        let short: String = if name.chars().count() > NAME_LENGTH {
            name.chars().take(NAME_LENGTH - 1).chain(['…']).collect()
        } else {
            (*name).to_owned()
        };
        let (x, y) = grid.corner(index, index);
        let (x, y) = (x + grid.cell.0 / 2.0 + 3.0, y + grid.cell.1 / 2.0 + 3.0);
        if y >= next_y {
            next_y = y + NAME_HEIGHT;
            html.add(
                "<text class=\"{} row\" x=\"{}\" y=\"{}\">{}<title>{}</title></text>\n",
                &[&class, &round(grid.left - 8.0), &round(y), &short, name],
            );
        }
        if x >= next_x {
            next_x = x + NAME_HEIGHT;
            html.add(
                "<text class=\"{}\" transform=\"translate({} {}) rotate(-60)\">{}<title>{}</title></text>\n",
                &[&class, &round(x), &round(grid.top - 6.0), &short, name],
            );
        }
    }
}

fn round(pixels: f64) -> f64 {
    (pixels * 10.0).round() / 10.0
}
