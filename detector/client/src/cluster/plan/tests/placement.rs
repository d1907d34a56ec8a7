//! Where a pod can run, from the JSON of the objects to the row of the plan.

use super::*;
use detector_controller::decide::action::DeleteWait;

const HOSTNAME: &str = "kubernetes.io/hostname";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Two Nodes, and one pod of a Deployment on `worker-1`. The labels with the host names differ from the Nodes' names.
struct Cluster {
    host: Value,
    other: Value,
    pod: Value,
    set: Value,
    deployment: Value,
    rest: Vec<Value>,
}

impl Cluster {
    /// `spec` has further fields of the pod.
    fn new(spec: &Value) -> Self {
        let node = |name: &str, host: &str, cores: &str| {
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name,
                "labels": {HOSTNAME: host, "openebs.io/nodename": name, "zone": "a", "cores": cores}}})
        };
        let objects = objects();
        let mut pod = objects[5].clone();
        for (field, value) in spec.as_object().unwrap() {
            pod["spec"][field] = value.clone();
        }
        Self {
            host: node("worker-1", "host-1", "16"),
            other: node("worker-2", "host-2", "8"),
            pod,
            set: objects[3].clone(),
            deployment: objects[4].clone(),
            rest: vec![objects[1].clone()],
        }
    }

    /// The pod cannot be handed over, and is deleted after the confirmation if another Node fits.
    fn early(spec: &Value) -> Self {
        let mut cluster = Self::new(spec);
        cluster.deployment["spec"]["strategy"] = json!({"type": "Recreate"});
        cluster.deployment["metadata"]["annotations"] =
            json!({"node-failure-detector.io/move-early": "true"});
        cluster
    }

    /// Gives the pod a claim for many nodes. Without an affinity, its volume is in no file.
    fn with_volume(mut self, affinity: Option<Value>) -> Self {
        self.pod["spec"]["volumes"] =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "files"}}]);
        self.rest
            .push(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "files", "namespace": "shop"},
            "spec": {"accessModes": ["ReadWriteMany"], "volumeName": "pv-7"}}));
        self.rest.extend(affinity.map(|affinity| {
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-7"},
                "spec": {"nodeAffinity": affinity}})
        }));
        self
    }

    fn report(&self) -> PlanReport {
        let objects = [&self.host, &self.other, &self.pod, &self.set, &self.deployment];
        // These pods show further nodes. With fewer than nine, deletes can be held back.
        let elsewhere = [3, 4, 5, 6, 7, 8, 9].map(|number| format!("worker-{number}")).map(|node| {
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": node, "namespace": "shop"}, "spec": {"nodeName": node}})
        });
        let objects = objects
            .into_iter()
            .chain(&self.rest)
            .chain(&elsewhere)
            .filter(|object| !object.is_null());
        plan(&[list(&objects.cloned().collect::<Vec<_>>()).to_string().as_bytes()]).unwrap()
    }

    fn row(&self) -> PlannedPod {
        self.report().pods.swap_remove(0)
    }

    fn action(&self) -> &'static str {
        self.row().action.word()
    }

    fn is_deleted_early(&self) -> bool {
        let row = self.row();
        assert_eq!(row.action, PlannedAction::Delete, "{row:?}");
        assert_ne!(row.wait, Some(DeleteWait::TenSeconds), "{row:?}");
        row.wait == Some(DeleteWait::Confirmation)
    }
}

fn wanted(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"key": key, "operator": operator, "values": values})
}

fn term(key: &str, operator: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [wanted(key, operator, values)]})
}

fn by_name(operator: &str, name: &str) -> Value {
    json!({"matchFields": [wanted("metadata.name", operator, &[name])]})
}

fn affinity(terms: &[Value]) -> Value {
    json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}})
}

fn spread(key: &str, when: &str, app: &str) -> Value {
    json!({"topologySpreadConstraints": [
        {"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": when, "labelSelector": {"matchLabels": {"app": app}}}]})
}

#[test]
fn pod_stays_if_it_names_only_its_host() {
    let here = || term(HOSTNAME, "In", &["host-1"]);
    let preferred =
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": here()}]});
    for (spec, action) in [
        (json!({}), "move"),
        (json!({"nodeSelector": {HOSTNAME: "host-1", "zone": "a"}}), "stay"),
        (
            json!({"nodeSelector": {"openebs.io/nodename": "worker-1"}}),
            "stay",
        ),
        (affinity(&[here()]), "stay"),
        (affinity(&[by_name("In", "worker-1")]), "stay"),
        (affinity(&[here(), by_name("In", "worker-1"), json!({})]), "stay"),
        (affinity(&[here(), term("zone", "In", &["b"])]), "move"),
        (affinity(&[term(HOSTNAME, "In", &["host-1", "host-9"])]), "move"),
        (affinity(&[term(HOSTNAME, "NotIn", &["host-2"])]), "move"),
        (affinity(&[term(HOSTNAME, "Exists", &[])]), "move"),
        (json!({"affinity": {"nodeAffinity": preferred}}), "move"),
        // Only this host has the label today, but a new machine may get it.
        (json!({"nodeSelector": {"cores": "16"}}), "move"),
    ] {
        assert_eq!(Cluster::new(&spec).action(), action, "{spec}");
        assert_eq!(
            Cluster::early(&spec).action() == "stay",
            action == "stay",
            "{spec}"
        );
    }
    let mut pool = Cluster::new(&json!({"nodeSelector": {"pool": "worker-1"}}));
    pool.host["metadata"]["labels"]["pool"] = json!("worker-1");
    pool.other["metadata"]["labels"]["pool"] = json!("worker-1");
    assert_eq!(pool.action(), "move");
}

#[test]
fn pod_stays_if_its_template_names_its_host() {
    for (spec, stays) in [
        (json!({"nodeName": "worker-1"}), true),
        (json!({"nodeSelector": {HOSTNAME: "host-1"}}), true),
        (json!({"nodeName": "worker-2"}), false),
    ] {
        let mut cluster = Cluster::new(&json!({}));
        cluster.set["spec"]["template"] = json!({"spec": spec});
        assert_eq!(cluster.action(), if stays { "stay" } else { "move" }, "{spec}");

        cluster.set["metadata"]["ownerReferences"] = json!([]);
        for object in [
            &mut cluster.set,
            &mut cluster.pod["metadata"]["ownerReferences"][0],
        ] {
            object["apiVersion"] = json!("v1");
            object["kind"] = json!("ReplicationController");
        }
        assert_eq!(
            cluster.row().wait,
            (!stays).then_some(DeleteWait::TenSeconds),
            "{spec}"
        );
        cluster.set = Value::Null;
        assert_eq!(cluster.row().wait, None);
        assert!(
            cluster
                .report()
                .hint
                .unwrap()
                .contains("get replicationcontrollers -A")
        );
    }
}

#[test]
fn pod_stays_if_kubernetes_would_never_evict_it() {
    let limited =
        json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300});
    let any_key = json!({"operator": "Exists", "effect": "NoExecute"});
    for (tolerations, action) in [
        (
            json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute"}]),
            "stay",
        ),
        (json!([{"key": UNREACHABLE, "operator": "Exists"}]), "stay"),
        (json!([{"key": UNREACHABLE, "effect": "NoExecute"}]), "stay"),
        (json!([any_key]), "stay"),
        (json!([any_key, limited]), "stay"),
        (json!([limited, any_key]), "move"),
        (
            json!([{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}]),
            "move",
        ),
        (
            json!([{"key": UNREACHABLE, "operator": "Exists", "effect": "NoSchedule"}]),
            "move",
        ),
        (json!([{"key": UNREACHABLE, "value": "other"}]), "move"),
        (
            json!([{"key": "node.kubernetes.io/not-ready", "operator": "Exists"}]),
            "move",
        ),
    ] {
        assert_eq!(
            Cluster::new(&json!({"tolerations": tolerations})).action(),
            action,
            "{tolerations}"
        );
    }
}

#[test]
fn early_delete_needs_a_node_that_the_pod_selects() {
    let both = json!({"matchExpressions": [wanted("zone", "In", &["a"]), wanted("cores", "In", &["16"])]});
    for (spec, fits) in [
        (json!({"nodeSelector": {"zone": "a"}}), true),
        (json!({"nodeSelector": {"zone": "a", "cores": "16"}}), false),
        (affinity(&[both.clone(), json!({})]), false),
        (affinity(&[both, term("gpu", "DoesNotExist", &[])]), true),
        (affinity(&[term("gpu", "Exists", &[])]), false),
        (affinity(&[term("gpu", "NotIn", &["old"])]), true),
        (affinity(&[term("cores", "NotIn", &["8"])]), false),
        (affinity(&[term("cores", "Gt", &["7"])]), true),
        (affinity(&[term("cores", "Gt", &["8"])]), false),
        (affinity(&[term("cores", "Lt", &["17"])]), true),
        (affinity(&[term("zone", "Lt", &["17"])]), false),
        (affinity(&[term("zone", "Tomorrow", &["a"])]), false),
        (affinity(&[by_name("NotIn", "worker-2")]), false),
        (affinity(&[by_name("NotIn", "host-2")]), true),
        (spread("rack", "DoNotSchedule", "other"), false),
    ] {
        assert_eq!(Cluster::early(&spec).is_deleted_early(), fits, "{spec}");
        let row = Cluster::new(&spec).row();
        assert_eq!(
            (row.action.word(), row.why.contains("no other Node fits")),
            ("move", !fits),
            "{spec}"
        );
    }
}

#[test]
fn early_delete_needs_a_node_that_takes_the_pod() {
    let taint = |effect: &str| json!({"taints": [{"key": "tier", "value": "5", "effect": effect}]});
    let cordon = json!({"unschedulable": true});
    for (node, toleration, fits) in [
        (taint("PreferNoSchedule"), json!({"key": "x"}), true),
        (
            taint("NoSchedule"),
            json!({"key": "x", "operator": "Exists"}),
            false,
        ),
        (
            taint("NoSchedule"),
            json!({"key": "tier", "operator": "Exists"}),
            true,
        ),
        (taint("NoSchedule"), json!({"key": "tier", "value": "5"}), true),
        (taint("NoSchedule"), json!({"key": "tier", "value": "6"}), false),
        (
            taint("NoSchedule"),
            json!({"key": "tier", "operator": "Gt", "value": "4"}),
            true,
        ),
        (
            taint("NoExecute"),
            json!({"key": "tier", "value": "5", "effect": "NoSchedule"}),
            false,
        ),
        (
            taint("NoExecute"),
            json!({"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 9}),
            true,
        ),
        (cordon.clone(), json!({"key": "x"}), false),
        (
            cordon,
            json!({"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}),
            true,
        ),
    ] {
        let mut cluster = Cluster::early(&json!({"tolerations": [toleration]}));
        cluster.other["spec"] = node.clone();
        assert_eq!(cluster.is_deleted_early(), fits, "{node} {toleration}");
    }
    for (status, fits) in [("True", true), ("False", false), ("Unknown", false)] {
        let mut cluster = Cluster::early(&json!({}));
        cluster.other["status"] = json!({"conditions": [{"type": "Ready", "status": status}]});
        assert_eq!(cluster.is_deleted_early(), fits, "{status}");
    }
}

#[test]
fn node_affinity_of_a_volume_counts_like_that_of_its_pod() {
    let only = |term: Value| Some(json!({"required": {"nodeSelectorTerms": [term]}}));
    let (soon, late) = (Some(DeleteWait::Confirmation), Some(DeleteWait::Kubernetes));
    for (affinity, action, wait) in [
        (Some(Value::Null), "move", soon),
        (only(term("zone", "In", &["a"])), "move", soon),
        (only(term("cores", "In", &["16"])), "move", late),
        (only(term(HOSTNAME, "In", &["host-1"])), "stay", None),
        (
            only(term("openebs.io/nodename", "In", &["worker-1"])),
            "stay",
            None,
        ),
        (None, "move", late),
    ] {
        let surging = Cluster::new(&json!({})).with_volume(affinity.clone());
        let early = Cluster::early(&json!({})).with_volume(affinity.clone());
        assert_eq!(
            (surging.action(), early.row().wait),
            (action, wait),
            "{affinity:?}"
        );
    }
    let unread = Cluster::early(&json!({})).with_volume(None);
    assert!(unread.row().why.ends_with("(not read: PersistentVolume pv-7)"));
    assert!(unread.report().hint.unwrap().contains("get persistentvolumes -A"));
}

#[test]
fn hard_spread_is_kept_by_a_delete_if_the_domain_has_another_node() {
    let hard = spread("zone", "DoNotSchedule", "shop");
    assert!(Cluster::new(&hard).is_deleted_early() && Cluster::early(&hard).is_deleted_early());
    for spec in [
        spread("zone", "ScheduleAnyway", "shop"),
        spread(HOSTNAME, "DoNotSchedule", "shop"),
        spread("zone", "DoNotSchedule", "other"),
        spread("cores", "DoNotSchedule", "shop"),
    ] {
        assert_eq!(Cluster::new(&spec).action(), "move", "{spec}");
    }
    assert!(Cluster::early(&spread(HOSTNAME, "DoNotSchedule", "shop")).is_deleted_early());
    assert!(!Cluster::early(&spread("cores", "DoNotSchedule", "shop")).is_deleted_early());
    let mut cordoned = Cluster::new(&hard);
    cordoned.other["spec"] = json!({"unschedulable": true});
    assert_eq!(cordoned.action(), "move");
    assert_eq!(Cluster::new(&hard).with_volume(None).action(), "move");
}

#[test]
fn annotation_of_the_pod_wins_and_that_of_the_replica_set_does_not_count() {
    let annotation = |value: &str| json!({"node-failure-detector.io/move-early": value});
    for (of_pod, of_deployment, is_early) in [
        (json!({}), json!({}), false),
        (json!({}), annotation("True"), true),
        (json!({}), annotation("yes"), false),
        (annotation("true"), json!({}), true),
        (annotation("false"), annotation("true"), false),
    ] {
        let mut cluster = Cluster::early(&json!({}));
        cluster.pod["metadata"]["annotations"] = of_pod.clone();
        cluster.set["metadata"]["annotations"] = annotation("true");
        cluster.deployment["metadata"]["annotations"] = of_deployment.clone();
        let wait = is_early.then_some(DeleteWait::Confirmation);
        assert_eq!(cluster.row().wait, wait, "{of_pod} {of_deployment}");
    }
}

#[test]
fn plan_says_when_it_needs_the_other_nodes() {
    for mut cluster in [
        Cluster::early(&json!({})),
        Cluster::new(&spread("zone", "DoNotSchedule", "shop")),
    ] {
        cluster.other = Value::Null;
        assert!(cluster.row().why.ends_with("(not read: other Nodes)"));
        assert!(cluster.report().hint.unwrap().contains("get nodes -A"));
    }
}

#[test]
fn table_gives_the_share_of_pods_that_would_move() {
    let table = plan(&[list(&objects()).to_string().as_bytes()]).unwrap().table();
    assert!(
        table.contains("\n1 of 3 pods would move (33 %): 1 handed over, 0 deleted.\n"),
        "{table}"
    );
}

#[tokio::test]
async fn nodes_of_a_cluster_are_listed_in_pages() {
    let mut cluster = Cluster::early(&json!({}));
    cluster.pod["metadata"]["annotations"] = json!({"node-failure-detector.io/move-early": "true"});
    let answer = |body: &Value| (200, body.to_string());
    // The namespace and the ReplicaSet are read at the same time, and both accept this answer.
    let either = answer(&json!({"metadata": {"uid": "uid-web-5d9c"}}));
    let reads = [
        answer(&cluster.host),
        answer(&json!({"items": [cluster.pod]})),
        either.clone(),
        either,
    ];
    let pages = vec![
        answer(&json!({"metadata": {"continue": "next"}, "items": [cluster.host]})),
        answer(&json!({"items": [cluster.other]})),
        answer(&json!({})),
    ];
    for (rest, may_list) in [(pages, true), (vec![(403, "{}".into())], false)] {
        let server = Answers::new([reads.to_vec(), rest].concat());
        let report = from_cluster("worker-1", &server, &Scope::default(), None)
            .await
            .unwrap();
        assert_eq!(report.pods[0].wait == Some(DeleteWait::Confirmation), may_list);
        assert_eq!(
            report
                .hint
                .is_some_and(|hint| hint.ends_with("the right to list nodes.")),
            !may_list
        );
        let second_page = "GET /api/v1/nodes?limit=500&continue=next".to_owned();
        assert_eq!(server.requests().contains(&second_page), may_list);
    }
}

#[test]
fn only_pod_with_data_on_its_host_stays() {
    let cluster = |path: &str, replicas: u32| {
        let mut cluster = Cluster::new(&json!({"volumes": [{"name": "data", "hostPath": {"path": path}}]}));
        cluster.set["spec"]["replicas"] = json!(replicas);
        cluster
    };
    for (path, replicas, action) in [
        ("/srv/store", 1, "stay"),
        ("/srv/store", 2, "move"),
        ("/var/lib/kubelet/plugins/disk.example", 1, "move"),
        ("/var/log/shop", 1, "move"),
        ("/data/logs", 1, "move"),
    ] {
        assert_eq!(cluster(path, replicas).action(), action, "{path} {replicas}");
    }
    let changes: [fn(&mut Cluster); 3] = [
        |cluster| cluster.pod["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(true),
        |cluster| cluster.pod["metadata"]["annotations"] = json!({"node-failure-detector.io/force": "true"}),
        |cluster| {
            cluster.set["metadata"]["annotations"] =
                json!({"node-failure-detector.io/move-with-volumes": "true"});
        },
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut cluster = cluster("/srv/store", 1);
        change(&mut cluster);
        assert_eq!(cluster.action(), "move", "case {case}");
    }
}

#[test]
fn deployment_config_without_surge_gets_no_twin() {
    use DeleteWait::{Confirmation, TenSeconds};
    let cluster = |strategy: &Value| {
        let mut cluster = Cluster::new(&json!({}));
        cluster.pod["metadata"]["ownerReferences"] = owner("ReplicationController", "web-5d9c");
        cluster.pod["metadata"]["ownerReferences"][0]["apiVersion"] = json!("v1");
        (cluster.set["apiVersion"], cluster.set["kind"]) = (json!("v1"), json!("ReplicationController"));
        let config = json!({"kind": "DeploymentConfig", "spec": {"strategy": strategy}}).to_string();
        cluster.set["metadata"]["annotations"] = json!({"openshift.io/encoded-deployment-config": config});
        cluster.set["metadata"]["ownerReferences"] = owner("DeploymentConfig", "web");
        cluster.set["metadata"]["ownerReferences"][0]["apiVersion"] = json!("apps.openshift.io/v1");
        cluster
    };
    let rolling = |limits: Value| json!({"type": "Rolling", "rollingParams": limits});
    let recreate = json!({"type": "Recreate"});
    for (strategy, wait) in [
        (recreate.clone(), None),
        (json!({"type": "Custom"}), None),
        (json!("unreadable"), None),
        (rolling(json!({"maxSurge": 0, "maxUnavailable": 1})), None),
        (rolling(json!({"maxUnavailable": "50%"})), None),
        (
            rolling(json!({"maxSurge": "25%", "maxUnavailable": "25%"})),
            Some(TenSeconds),
        ),
        (json!({"type": "Rolling"}), Some(TenSeconds)),
    ] {
        assert_eq!(cluster(&strategy).row().wait, wait, "{strategy}");
    }
    let mut cluster = cluster(&recreate);
    assert!(cluster.row().why.contains("its owner allows no new pod"));
    cluster.pod["metadata"]["annotations"] = json!({"node-failure-detector.io/move-early": "true"});
    assert_eq!(cluster.row().wait, Some(Confirmation));
}

#[test]
fn long_toleration_keeps_the_pod_unless_it_moves_early() {
    for (seconds, action) in [(300, "move"), (1_800, "stay")] {
        let toleration = json!({"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": seconds});
        let mut cluster = Cluster::new(&json!({"tolerations": [toleration]}));
        assert_eq!(cluster.action(), action);
        let advice = cluster.report().table();
        assert_eq!(advice.contains("move-early"), action == "stay", "{advice}");
        cluster.pod["metadata"]["annotations"] = json!({"node-failure-detector.io/move-early": "true"});
        assert_eq!(cluster.action(), "move");
    }
}

#[test]
fn strategy_of_an_argo_rollout_decides() {
    let mut cluster = Cluster::new(&json!({}));
    for object in [
        &mut cluster.deployment,
        &mut cluster.set["metadata"]["ownerReferences"][0],
    ] {
        (object["apiVersion"], object["kind"]) = (json!("argoproj.io/v1alpha1"), json!("Rollout"));
    }
    cluster.deployment["status"] = json!({"observedGeneration": "4"});
    for (strategy, action) in [
        (json!({"canary": {"maxSurge": "0%"}}), "stay"),
        (json!({"canary": {"maxSurge": 0}}), "stay"),
        (json!({"canary": {"steps": [{"setWeight": 20}]}}), "delete"),
        (json!({"blueGreen": {"activeService": "web"}}), "delete"),
    ] {
        cluster.deployment["spec"]["strategy"] = strategy.clone();
        assert_eq!(cluster.action(), action, "{strategy}");
    }
    cluster.deployment = Value::Null;
    assert!(
        cluster
            .report()
            .hint
            .unwrap()
            .contains("get rollouts.argoproj.io -A")
    );
}
