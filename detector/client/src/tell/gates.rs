//! Sentences about the gates, for `status`, `check` and `score`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::story::{count, duration};
use detector_core::gate::{GateState, GateStatus, LapseStatus, Obstacle};
use detector_core::mesh_status::MeshStatus;
use detector_support::text::{list, printable};

/// `score` names at most this many gates.
const MAX_NAMED: usize = 20;

/// The gate of each Node that has opted in.
pub(crate) type Gates = BTreeMap<String, GateStatus>;

pub(crate) fn of(mesh: &MeshStatus) -> Gates {
    let nodes = mesh.nodes.iter();
    nodes
        .filter_map(|(name, node)| Some((name.clone(), node.gate?)))
        .collect()
}

/// The number of gates in each state. None: there are no gates.
pub(crate) fn summary(gates: &Gates) -> Option<String> {
    let part = |state: GateState| {
        let number = gates.values().filter(|gate| gate.state == state).count();
        (number > 0).then(|| format!("{number} {}", state.word()))
    };
    let parts: Vec<String> = GateState::ALL.into_iter().rev().filter_map(part).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Names the nodes whose gate is off or shut, in one sentence for each obstacle.
pub(crate) fn obstacles(gates: &Gates) -> Vec<(Obstacle, String)> {
    let mut by_obstacle: BTreeMap<(Obstacle, GateState), Vec<String>> = BTreeMap::new();
    for (name, gate) in gates {
        if let (Some(obstacle), GateState::Off | GateState::Shut) = (gate.obstacle, gate.state) {
            by_obstacle
                .entry((obstacle, gate.state))
                .or_default()
                .push(printable(name));
        }
    }
    let sentence = |((obstacle, state), nodes): ((Obstacle, GateState), Vec<String>)| {
        let (state, why) = (state.word(), obstacle.describe().0);
        (
            obstacle,
            format!("the gate is {state} on {}, because {why}", list(&nodes)),
        )
    };
    by_obstacle.into_iter().map(sentence).collect()
}

/// Says for how long which gate was shut, or would have been. The longest come first.
pub(crate) fn lapses(gates: &Gates) -> Vec<String> {
    let all = gates.iter().flat_map(|(name, gate)| {
        [
            (name, "would have been", gate.observed),
            (name, "was", gate.enforced),
        ]
    });
    let mut all: Vec<_> = all.filter(|(.., lapses)| !lapses.is_empty()).collect();
    all.sort_by_key(|(.., lapses)| Reverse(lapses.total_ms));
    let sentence = |(name, verb, lapses): &(&String, &str, LapseStatus)| {
        let number = |number| usize::try_from(number).unwrap_or(usize::MAX);
        format!(
            "The gate of {} {verb} shut {}, for {} in all and {} at most, against {}.",
            printable(name),
            count(number(lapses.times), "time"),
            duration(lapses.total_ms),
            duration(lapses.longest_ms),
            count(number(lapses.packets), "packet"),
        )
    };
    let mut lines: Vec<String> = all.iter().take(MAX_NAMED).map(sentence).collect();
    if all.len() > MAX_NAMED {
        lines.push(format!("--output json lists {} more.", all.len() - MAX_NAMED));
    } else if all.is_empty() {
        lines.push("No gate was shut, or would have been.".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_name_nodes_reasons_and_times() {
        let gate = |state, obstacle| GateStatus {
            state,
            obstacle,
            ..GateStatus::default()
        };
        let mut gates = Gates::from([
            ("a".to_owned(), gate(GateState::Off, Some(Obstacle::NoTcx))),
            ("b".to_owned(), gate(GateState::Off, Some(Obstacle::NoTcx))),
        ]);
        assert_eq!(lapses(&gates), ["No gate was shut, or would have been."]);
        let observed = LapseStatus {
            times: 2,
            total_ms: 31_000,
            longest_ms: 28_000,
            packets: 900,
        };
        gates.insert(
            "c".to_owned(),
            GateStatus {
                observed,
                ..gate(GateState::Observing, None)
            },
        );
        assert_eq!(summary(&gates).as_deref(), Some("1 observing, 2 off"));
        let sentence = "the gate is off on a, b, because the kernel has no tcx";
        assert_eq!(obstacles(&gates), [(Obstacle::NoTcx, sentence.to_owned())]);
        assert_eq!(
            lapses(&gates),
            [
                "The gate of c would have been shut 2 times, for 31 s in all and 28 s at most, against 900 packets."
            ]
        );
    }
}
