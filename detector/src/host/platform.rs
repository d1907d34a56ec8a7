//! The defaults that follow from the programs on this host. The kubelet has started the agent, so they run at its start.

use super::processes::running;
use detector_options::raw::RawOptions;
use detector_options::table::{CONTAINER_RUNTIMES, KUBELET_DOWN_AFTER, RUNTIME_DOWN_AFTER};

/// A restart of k3s or RKE2 also stops their kubelet and containerd, while the pods run on. Kubernetes tolerates that for 45 s.
const SLOW_RESTART: &[(&str, &str)] = &[(KUBELET_DOWN_AFTER.name, "45"), (RUNTIME_DOWN_AFTER.name, "45")];

/// Names of processes, each with options and their defaults. Docker has a containerd of its own, which would hide the end of the
/// kubelet's runtime.
const DEFAULTS: [(&str, &[(&str, &str)]); 5] = [
    ("k3s-server", SLOW_RESTART),
    ("k3s-agent", SLOW_RESTART),
    ("rke2", SLOW_RESTART),
    ("cri-dockerd", &[(CONTAINER_RUNTIMES.name, "dockerd")]),
    ("crio", &[(CONTAINER_RUNTIMES.name, "crio")]),
];

/// Gives an agent's options the defaults for this host. Processes in pods do not count.
pub fn adapt(raw: &mut RawOptions) {
    let names = DEFAULTS.map(|(name, _)| (name.to_owned(), false));
    let found = running(&names.into()).unwrap_or_default();
    adapt_to(raw, |name| found.contains_key(name));
}

fn adapt_to(raw: &mut RawOptions, runs: impl Fn(&str) -> bool) {
    let fitting = DEFAULTS.into_iter().filter(|(name, _)| runs(name));
    for (option, default) in fitting.flat_map(|(_, defaults)| defaults) {
        raw.set_default(option, default);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use detector_options::raw::Role;
    use detector_options::table::TABLE;

    use super::*;

    #[test]
    fn defaults_follow_the_host_and_options_win() {
        for (process, set, expected) in [
            ("kubelet", None, (3, 15, "containerd,crio")),
            ("k3s-agent", None, (45, 45, "containerd,crio")),
            ("rke2", Some("3"), (3, 45, "containerd,crio")),
            ("cri-dockerd", None, (3, 15, "dockerd")),
        ] {
            let environment = |name: &str| {
                set.filter(|_| name == "DETECTOR_KUBELET_DOWN_AFTER")
                    .map(str::to_owned)
            };
            let mut raw =
                RawOptions::collect(TABLE, Role::Agent, &BTreeMap::new(), environment, None).unwrap();
            adapt_to(&mut raw, |name| name == process);
            let [kubelet, runtime] =
                [KUBELET_DOWN_AFTER, RUNTIME_DOWN_AFTER].map(|option| raw.get(option).unwrap().as_secs());
            let runtimes = raw.get(CONTAINER_RUNTIMES).unwrap().join(",");
            assert_eq!((kubelet, runtime, runtimes.as_str()), expected, "{process}");
        }
    }
}
