//! The permissions that `check` asks about. The tests list all others, and compare them with the roles in `deploy/`.

/// Path of the requests that keep connections open. The FlowSchema of the stewards names it.
pub const PING_PATH: &str = "/version";

/// One verb on one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// API group. Empty for the core group.
    pub group: &'static str,
    /// Resource, with its subresource.
    pub resource: &'static str,
    /// Verb.
    pub verb: &'static str,
    /// Names of our own objects. `None` means all objects of the cluster.
    pub names: Option<&'static [&'static str]>,
}

const fn cluster(group: &'static str, resource: &'static str, verb: &'static str) -> Permission {
    Permission {
        group,
        resource,
        verb,
        names: None,
    }
}

/// What a steward also needs with the option `force`. Further roles grant `get` on the Leases of kubelets, and `patch` on
/// those in the `force-lease-namespaces`.
pub const FORCE: &[Permission] = &[
    cluster("storage.k8s.io", "csidrivers", "get"),
    cluster("storage.k8s.io", "volumeattachments", "list"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use detector_core::names;
    use std::collections::BTreeSet;

    const fn own(verb: &'static str, names: &'static [&'static str]) -> Permission {
        Permission {
            group: "",
            resource: "configmaps",
            verb,
            names: Some(names),
        }
    }

    const ADMISSION: &str = "admissionregistration.k8s.io";

    /// Only stewards of 0.5.0 use it, during an upgrade.
    const fn node_policy(verb: &'static str) -> Permission {
        Permission {
            names: Some(&["node-failure-detector-steward-nodes"]),
            ..cluster(ADMISSION, "validatingadmissionpolicies", verb)
        }
    }

    /// Permissions of an agent. Admission policies limit them to its own Node, and to certain annotations and
    /// conditions.
    const AGENT: &[Permission] = &[
        cluster("", "nodes", "get"),
        cluster("", "nodes", "patch"),
        cluster("", "nodes/status", "patch"),
        cluster("events.k8s.io", "events", "create"),
        own("list", &names::ROSTER_SHARDS),
        own("watch", &names::ROSTER_SHARDS),
        own("list", &[names::STEWARDS]),
        own("watch", &[names::STEWARDS]),
    ];

    /// Permissions of a steward. An admission policy limits `create` to our names of ConfigMaps, as RBAC cannot
    /// do so. With the option `release-leases`, the chart also grants `patch` on the listed Leases.
    const STEWARD: &[Permission] = &[
        cluster("", "nodes", "get"),
        cluster("", "nodes", "list"),
        cluster("", "nodes", "watch"),
        cluster("", "nodes", "patch"),
        cluster("", "nodes/status", "patch"),
        cluster("", "pods", "list"),
        cluster("", "pods", "watch"),
        cluster("", "pods", "patch"),
        cluster("", "pods", "delete"),
        cluster("", "pods/status", "patch"),
        cluster("", "namespaces", "get"),
        cluster("", "namespaces", "list"),
        cluster("", "namespaces", "watch"),
        cluster("", "persistentvolumeclaims", "get"),
        cluster("", "persistentvolumes", "get"),
        cluster("", "replicationcontrollers", "get"),
        cluster("", "services", "list"),
        cluster("", "services", "watch"),
        cluster("apps", "replicasets", "get"),
        cluster("apps", "deployments", "get"),
        cluster("argoproj.io", "rollouts", "get"),
        cluster("batch", "jobs", "get"),
        cluster("scheduling.k8s.io", "priorityclasses", "list"),
        cluster("scheduling.k8s.io", "priorityclasses", "watch"),
        cluster("discovery.k8s.io", "endpointslices", "list"),
        cluster("discovery.k8s.io", "endpointslices", "watch"),
        cluster("discovery.k8s.io", "endpointslices", "patch"),
        cluster("events.k8s.io", "events", "create"),
        cluster(ADMISSION, "mutatingwebhookconfigurations", "list"),
        cluster(ADMISSION, "mutatingwebhookconfigurations", "watch"),
        cluster(ADMISSION, "validatingwebhookconfigurations", "list"),
        cluster(ADMISSION, "validatingwebhookconfigurations", "watch"),
        node_policy("list"),
        node_policy("watch"),
        cluster("coordination.k8s.io", "leases", "list"),
        cluster("coordination.k8s.io", "leases", "watch"),
        cluster("node-failure-detector.io", "nodeincidents", "create"),
        cluster("node-failure-detector.io", "nodeincidents", "patch"),
        cluster("node-failure-detector.io", "nodeincidents", "list"),
        cluster("node-failure-detector.io", "nodeincidents", "delete"),
        Permission {
            names: Some(&["steward"]),
            ..cluster("apps", "deployments/scale", "patch")
        },
        own("create", &[""]),
        own("get", &[names::LEDGER]),
        own("list", &[names::LEDGER]),
        own("watch", &[names::LEDGER]),
        own("patch", &[names::LEDGER]),
        own("list", &names::ROSTER_SHARDS),
        own("watch", &names::ROSTER_SHARDS),
        own("patch", &names::ROSTER_SHARDS),
        own("list", &[names::STEWARDS]),
        own("watch", &[names::STEWARDS]),
        own("patch", &[names::STEWARDS]),
        own("patch", &[names::STATUS]),
        own("get", &[names::SILENCES]),
        own("list", &[names::SILENCES]),
        own("watch", &[names::SILENCES]),
        own("patch", &[names::SILENCES]),
        own("list", &[names::SETTINGS]),
        own("watch", &[names::SETTINGS]),
        own("patch", &[names::SETTINGS]),
    ];

    /// What a steward also needs with the options `rebalance` and `evacuate`. It has a role of its own, because no admission policy can
    /// limit it to certain pods.
    const REBALANCE: Permission = cluster("", "pods/eviction", "create");

    type Granted = BTreeSet<(String, String, String, Option<String>)>;

    /// The words of `key: [a, b]`, or of a block list below `key:`. The files in deploy/ have both forms.
    fn words(rule: &str, key: &str) -> Vec<String> {
        let Some((_, rest)) = rule.split_once(&format!("{key}:")) else {
            return Vec::new();
        };
        let rest = rest.trim_start();
        let list = match rest.strip_prefix('[') {
            Some(inline) => inline.split(']').next().unwrap_or_default().replace(',', "\n"),
            None => {
                let lines = rest.lines().map(str::trim_start);
                let block = lines.take_while(|line| line.starts_with("- "));
                block
                    .map(|line| line.trim_start_matches("- "))
                    .collect::<Vec<_>>()
                    .join("\n")
            }
        };
        list.lines()
            .map(|word| word.trim().trim_matches('"').to_owned())
            .collect()
    }

    /// Permissions that are granted by the roles whose name ends with `role`.
    fn granted(yaml: &str, role: &str) -> Granted {
        let mut granted = Granted::new();
        for document in yaml.split("\n---\n") {
            let is_role = document.contains("kind: Role\n") || document.contains("kind: ClusterRole\n");
            let named = document.lines().any(|line| {
                let name = line.split_once("{name: ").map(|(_, rest)| rest);
                let name = name.and_then(|rest| rest.split([',', '}']).next());
                name.is_some_and(|name| name.ends_with(role))
            });
            if !is_role || !named {
                continue;
            }
            let Some((_, rules)) = document.split_once("rules:\n") else {
                continue;
            };
            let rules: Vec<&str> = rules
                .lines()
                .filter(|line| !line.trim_start().starts_with('#'))
                .collect();
            for rule in rules
                .join("\n")
                .split("\n- ")
                .map(|rule| rule.trim_start_matches("- "))
            {
                let names = words(rule, "resourceNames");
                let is_own = document.contains("kind: Role\n");
                for group in words(rule, "apiGroups") {
                    for resource in words(rule, "resources") {
                        for verb in words(rule, "verbs") {
                            let mut grant = |name: Option<String>| {
                                granted.insert((group.clone(), resource.clone(), verb.clone(), name));
                            };
                            if names.is_empty() {
                                grant(is_own.then(String::new));
                            }
                            names.iter().for_each(|name| grant(Some(name.clone())));
                        }
                    }
                }
            }
        }
        granted
    }

    #[test]
    fn roles_grant_exactly_the_used_permissions() {
        let base = include_str!("../../../deploy/base/rbac.yaml");
        let rebalance = include_str!("../../../deploy/rebalance/rights.yaml");
        let force = include_str!("../../../deploy/force/rights.yaml");
        for (yaml, role, rights) in [
            (base, "agent", AGENT),
            (base, "steward", STEWARD),
            (rebalance, "steward-rebalance", &[REBALANCE]),
            (force, "steward-force", FORCE),
        ] {
            let mut used = Granted::new();
            for right in rights {
                let names = right
                    .names
                    .map_or(vec![None], |names| names.iter().map(Some).collect());
                used.extend(names.into_iter().map(|name| {
                    let name = name.map(|name| (*name).to_owned());
                    (right.group.into(), right.resource.into(), right.verb.into(), name)
                }));
            }
            assert_eq!(granted(yaml, role), used, "{role}");
        }
    }

    #[test]
    fn ping_of_a_steward_has_its_priority() {
        let yaml = include_str!("../../../deploy/base/flowschema.yaml");
        let of_steward = yaml.split("\n---\n").find(|document| {
            document.contains("serviceAccount: {name: steward, namespace: node-failure-detector}")
        });
        let (_, rule) = of_steward
            .and_then(|document| document.split_once("nonResourceRules:\n"))
            .unwrap_or_default();
        let verbs = words(rule, "verbs");
        let paths = words(rule, "nonResourceURLs");
        assert_eq!((verbs, paths), (vec!["get".into()], vec![PING_PATH.into()]));
    }
}
