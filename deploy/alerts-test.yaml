# Tests of the alert rules: `promtool test rules deploy/alerts-test.yaml`
rule_files:
  - alerts.yaml
evaluation_interval: 1m
tests:
  # Nothing is wrong.
  - interval: 1m
    input_series:
      - series: node_failure_detector_build_info{role="steward", version="0.1.0", instance="s1"}
        values: 1x30
      - series: node_failure_detector_alarms_total{instance="s1"}
        values: 3x30
      - series: node_failure_detector_key_alarm{instance="n1"}
        values: 0x30
      - series: node_failure_detector_mistaken_moves_total{instance="s1"}
        values: 2x30
      - series: node_failure_detector_writes_total{write="taint", result="failed", instance="s1"}
        values: 1x30
      - series: node_failure_detector_writes_total{write="taint", result="written", instance="s1"}
        values: 0+1x30
      - series: node_failure_detector_stalled_nodes{write="hand_over", instance="s1"}
        values: 0x10 1 0x19
      - series: node_failure_detector_budget_used{instance="s1"}
        values: 0x10 1 1 0x18
      - series: node_failure_detector_budget_limit{instance="s1"}
        values: 1x30
      - series: node_failure_detector_probe_loss_ratio{instance="n1", node="n2"}
        values: 0.01x30
      - series: node_failure_detector_unreachable_agents{instance="n1"}
        values: 0x30
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[30m])) or vector(0)
        eval_time: 30m
        exp_samples:
          - value: 0

  # Everything is wrong but the stewards run.
  - interval: 1m
    input_series:
      - series: node_failure_detector_build_info{role="steward", version="0.1.0", instance="s1"}
        values: 1x30
      - series: node_failure_detector_alarms_total{instance="s1"}
        values: 0x25 1x5
      - series: node_failure_detector_key_alarm{instance="n1"}
        values: 1x30
      - series: node_failure_detector_mistaken_moves_total{instance="s1"}
        values: 0x25 1x5
      - series: node_failure_detector_writes_total{write="taint", result="failed", instance="s1"}
        values: 0x25 1x5
      - series: node_failure_detector_stalled_nodes{write="hand_over", instance="s1"}
        values: 0x25 1x5
      - series: node_failure_detector_budget_used{instance="s1"}
        values: 1x30
      - series: node_failure_detector_budget_limit{instance="s1"}
        values: 1x30
      - series: node_failure_detector_probe_loss_ratio{instance="n1", node="n2"}
        values: 0.25x30
      - series: node_failure_detector_unreachable_agents{instance="n1"}
        values: 2x30
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="NodeFailureDetectorAlarm"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorKeyAlarm"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorMistakenVerdict"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorWritesFail"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorMakesNoProgress"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorBudgetIsUsedUp"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorLosesProbes"}'
            value: 1
          - labels: '{alertname="NodeFailureDetectorPortIsClosed"}'
            value: 1

  # A fenced host runs on and asks for its reset. No pod waits for it.
  - interval: 1m
    input_series:
      - series: node_failure_detector_fence_wanted_nodes
        values: 1x10
      - series: node_failure_detector_fenced_nodes
        values: 1x10
      - series: node_failure_detector_stranded_pods
        values: 0x10
    alert_rule_test:
      - alertname: NodeFailureDetectorPodsWaitForFence
        eval_time: 10m

  # A fence agent needs a minute, and the host five more for its reboot. Later, no fence agent answers for two nodes. An operator
  # fences one of them after ten minutes, and nobody reboots it. All stewards count the same nodes.
  - interval: 1m
    input_series:
      - series: node_failure_detector_fence_wanted_nodes{instance="s1"}
        values: 0 1 1 0x16 2x9 1x20
      - series: node_failure_detector_fence_wanted_nodes{instance="s2"}
        values: 0 1 1 0x16 2x9 1x20
      - series: node_failure_detector_fenced_nodes{instance="s1"}
        values: 0x2 1x5 0x20 1x20
      - series: node_failure_detector_fenced_nodes{instance="s2"}
        values: 0x2 1x5 0x20 1x20
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertstate="firing", alertname=~".*Fence.*"}[21m])) or vector(0)
        eval_time: 21m
        exp_samples:
          - value: 0
    alert_rule_test:
      - alertname: NodeFailureDetectorPodsWaitForFence
        eval_time: 22m
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: Pods on 2 dead nodes wait for a proof that they can no longer write.
              description: Check your fence agent. Or power the machine off yourself, and then run `kubectl detector fence NODE`.
              runbook: deploy/docs/stateful.md#any-storage-by-hand
              runbook_url: deploy/docs/runbook.md#nodefailuredetectorpodswaitforfence
      - alertname: NodeFailureDetectorFencedHostNeedsReboot
        eval_time: 44m
      - alertname: NodeFailureDetectorFencedHostNeedsReboot
        eval_time: 45m
        exp_alerts:
          - exp_labels:
              severity: warning
            exp_annotations:
              summary: 1 nodes are fenced, and get no pods until their hosts are reset. A clean reboot could write to their old volumes.
              description: Power-cycle each host whose Node has the annotation node-failure-detector.io/fenced, or delete the Node if the machine is gone.
              runbook: deploy/docs/stateful.md#bring-the-node-back
              runbook_url: deploy/docs/runbook.md#nodefailuredetectorfencedhostneedsreboot

  # Two stewards see the same lost zone.
  - interval: 1m
    input_series:
      - series: node_failure_detector_outage_nodes{lost_zones="b", instance="s1"}
        values: 10x3
      - series: node_failure_detector_outage_nodes{lost_zones="b", instance="s2"}
        values: 10x3
    alert_rule_test:
      - alertname: NodeFailureDetectorOutage
        eval_time: 0m
      - alertname: NodeFailureDetectorOutage
        eval_time: 1m
        exp_alerts:
          - exp_labels:
              severity: critical
              lost_zones: b
            exp_annotations:
              summary: "Zone b is lost: 10 nodes are silent."
              description: "`kubectl detector status` says how many of their pods run again, and why the others wait."
              runbook: deploy/docs/which-pods-move.md#several-nodes-at-once
              runbook_url: deploy/docs/runbook.md#nodefailuredetectoroutage

  # Two stewards know the same suspect.
  - interval: 1m
    input_series:
      - series: node_failure_detector_suspect_workload{workload="Deployment shop/web", hosts="n1, n2", instance="s1"}
        values: 1x3
      - series: node_failure_detector_suspect_workload{workload="Deployment shop/web", hosts="n1, n2", instance="s2"}
        values: 1x3
    alert_rule_test:
      - alertname: NodeFailureDetectorWorkloadIsSuspect
        eval_time: 0m
      - alertname: NodeFailureDetectorWorkloadIsSuspect
        eval_time: 1m
        exp_alerts:
          - exp_labels:
              severity: critical
              workload: Deployment shop/web
              hosts: n1, n2
            exp_annotations:
              summary: "Deployment shop/web may kill its hosts: it was on n1, n2 when they died."
              description: Its young pods are left to Kubernetes for an hour. Read the kernel logs of these hosts, and scale the workload down if it is the cause.
              runbook: deploy/docs/which-pods-move.md#pods-that-kill-their-hosts
              runbook_url: deploy/docs/runbook.md#nodefailuredetectorworkloadissuspect

  # Prometheus reaches agents only.
  - interval: 1m
    input_series:
      - series: node_failure_detector_build_info{role="agent", version="0.1.0", instance="n1"}
        values: 1x10
    alert_rule_test:
      - alertname: NodeFailureDetectorHasNoSteward
        eval_time: 4m
      - alertname: NodeFailureDetectorHasNoSteward
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              role: steward
              severity: critical
            exp_annotations:
              summary: Prometheus finds no steward, so perhaps no dead host is replaced.
              description: Check the pods of the stewards, and whether Prometheus reaches their option `metrics`.
              runbook: deploy/docs/reference/troubleshooting.md#an-agent-or-steward-does-not-start
              runbook_url: deploy/docs/runbook.md#nodefailuredetectorhasnosteward

  # Each alert fires during 20 bad minutes, and ends after them. Only a mistaken verdict counts for longer than ten minutes.
  - interval: 1m
    input_series:
      - series: node_failure_detector_build_info{role="steward"}
        values: _x20 1x80
      - series: node_failure_detector_alarms_total
        values: 0x15 1x85
      - series: node_failure_detector_mistaken_moves_total
        values: 0x15 1x85
      - series: node_failure_detector_writes_total{write="taint", result="failed"}
        values: 0x15 1x85
      - series: node_failure_detector_budget_limit
        values: 1x100
      - series: node_failure_detector_key_alarm
        values: 2x19 0x80
      - series: node_failure_detector_stalled_nodes{write="taint"}
        values: 2x19 0x80
      - series: node_failure_detector_budget_used
        values: 2x19 0x80
      - series: node_failure_detector_stranded_pods
        values: 2x19 0x80
      - series: node_failure_detector_fence_wanted_nodes
        values: 2x19 0x80
      - series: node_failure_detector_fenced_nodes
        values: 2x19 0x80
      - series: node_failure_detector_probe_loss_ratio
        values: 2x19 0x80
      - series: node_failure_detector_unreachable_agents
        values: 2x19 0x80
      - series: node_failure_detector_outage_nodes
        values: 2x19 stale
      - series: node_failure_detector_suspect_workload
        values: 2x19 stale
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="NodeFailureDetectorAlarm"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorBudgetIsUsedUp"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorFencedHostNeedsReboot"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorHasNoSteward"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorKeyAlarm"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorLosesProbes"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorMakesNoProgress"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorMistakenVerdict"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorOutage"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorPodsStayOnDeadNode"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorPodsWaitForFence"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorPortIsClosed"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorWorkloadIsSuspect"}', value: 1}
          - {labels: '{alertname="NodeFailureDetectorWritesFail"}', value: 1}
      - expr: count by (alertname) (ALERTS)
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="NodeFailureDetectorMistakenVerdict"}', value: 1}
      - expr: ALERTS
        eval_time: 80m

  # Short pauses fire nothing, also when their steward has ended. A longer one fires.
  - interval: 1m
    input_series:
      - series: node_failure_detector_mistaken_verdicts_total{instance="ended"}
        values: 0+7x10 stale
      - series: node_failure_detector_mistaken_moves_total{instance="ended"}
        values: 0x10 stale
      - series: node_failure_detector_mistaken_verdicts_total{instance="new"}
        values: 5+3x120
      - series: node_failure_detector_mistaken_moves_total{instance="new"}
        values: 2x30 3x89
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname=~".*Mistaken.*"}[30m])
        eval_time: 30m
      - expr: count(ALERTS{alertname=~".*Mistaken.*"})
        eval_time: 31m
        exp_samples: [{value: 1}]
      - expr: count(ALERTS{alertname=~".*Mistaken.*"})
        eval_time: 110m

  # With a long move-after, two nodes pause for a minute. Later, they die.
  - interval: 1m
    input_series:
      - series: node_failure_detector_move_after_seconds
        values: 60x10
      - series: node_failure_detector_outage_nodes
        values: 2 2 stale _ _ 2x5
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname=~".*Outage", alertstate="firing"}[5m])
        eval_time: 5m
      - expr: count(ALERTS{alertname=~".*Outage", alertstate="firing"})
        eval_time: 7m
        exp_samples: [{value: 1}]
