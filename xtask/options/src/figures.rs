//! The runs of `cargo xtask figures`. The manual's tables come from their samples, except for the pauses and the real clients.

/// The folder of the stored samples, from the top of the repository.
pub const SAMPLES: &str = "tests/lab/measured";

/// Each file of samples, and the arguments of `cargo xtask bench` that write it. The goal for all together is 90 minutes
/// on two cores, which they already exceed. A fix needs a new commit, and so a new run. The comparison therefore comes first,
/// because `.ci/run` does not compile it. The benches with a cluster follow, because they have the most ways to fail.
pub const FIGURES: [(&str, &str); 10] = [
    (
        "peers.json",
        "peers --peer node-failure-detector,foca --setting tuned --row idle/9,busy/9 --kills 20",
    ),
    (
        "connections.json",
        "failover --connections --scene quiet,busy,without_api,two_of_five,gaps,dns --skip-previous",
    ),
    ("groups.json", "failover --groups 3"),
    ("sick.json", "failover --sick 1"),
    (
        "production.json",
        "failover --production webhook_pods,webhook_only_pod,leaders,leaders_released --kills 3",
    ),
    ("failover.json", "failover --kills 5 --skip-busy --skip-returns"),
    (
        "stateful.json",
        "stateful --only control,storage,default_kubelet,off,gate --kills 3",
    ),
    ("detection.json", "detection --load --echo tc --kills 20"),
    ("overhead.json", "overhead --nodes 9,50 --seconds 10"),
    ("echo.json", "echo --rounds 5 --seconds 1"),
];
