# Alert rules for Prometheus. deploy/docs/reference/metrics.md describes the metrics, and each `runbook` is a section of the manual.
# Each `runbook_url` leads to the steps for the person on call. Put the URL of your copy of the repository before it.
# Check a change with `promtool test rules deploy/alerts-test.yaml`.
groups:
  - name: node-failure-detector
    rules:
      - alert: NodeFailureDetectorHasNoSteward
        expr: absent(node_failure_detector_build_info{role="steward"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus finds no steward, so perhaps no dead host is replaced.
          description: Check the pods of the stewards, and whether Prometheus reaches their option `metrics`.
          runbook: deploy/docs/reference/troubleshooting.md#an-agent-or-steward-does-not-start
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorhasnosteward

      - alert: NodeFailureDetectorAlarm
        expr: increase(node_failure_detector_alarms_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: The steward {{ $labels.instance }} has a problem that an operator must solve.
          description: Its log names the problem. Search for "an operator must act".
          runbook: deploy/docs/runbook.md#nodefailuredetectoralarm
          runbook_url: deploy/docs/runbook.md#nodefailuredetectoralarm

      - alert: NodeFailureDetectorKeyAlarm
        expr: node_failure_detector_key_alarm > 0
        labels:
          severity: warning
        annotations:
          summary: The agent {{ $labels.instance }} has a problem with the key of its host.
          description: The field `alarm` of `detector status` names the problem.
          runbook: deploy/docs/reference/troubleshooting.md#lost-key-file
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorkeyalarm

      - alert: NodeFailureDetectorMistakenVerdict
        expr: max(increase(node_failure_detector_mistaken_moves_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: A host was declared dead and was heard again without a restart.
          description: The host was paused or cut off for longer than move-after. Unless that option is set, its pods now wait longer.
          runbook: deploy/docs/runbook.md#a-healthy-node-is-declared-dead
          runbook_url: deploy/docs/runbook.md#nodefailuredetectormistakenverdict

      - alert: NodeFailureDetectorWritesFail
        expr: sum by (write) (increase(node_failure_detector_writes_total{result="failed"}[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: Writes of kind {{ $labels.write }} to the API server fail.
          description: The log of the stewards names the reason of each failure.
          runbook: deploy/docs/runbook.md#nodefailuredetectorwritesfail
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorwritesfail

      - alert: NodeFailureDetectorMakesNoProgress
        expr: max by (write) (node_failure_detector_stalled_nodes) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The remediation or the return of a Node is stuck at writes of kind {{ $labels.write }}.
          description: Often, an admission webhook is slow or down. `kubectl detector explain NODE` shows the last error.
          runbook: deploy/docs/runbook.md#nodefailuredetectorwritesfail
          runbook_url: deploy/docs/runbook.md#nodefailuredetectormakesnoprogress

      - alert: NodeFailureDetectorOutage
        # With a long move-after, a pause could outlast `for`. The alert then waits for another minute.
        expr: max by (lost_zones) (node_failure_detector_outage_nodes) > 1 unless on () (max(node_failure_detector_move_after_seconds) > 15 unless max(node_failure_detector_outage_nodes offset 1m) > 1)
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ if $labels.lost_zones }}Zone {{ $labels.lost_zones }} is lost: {{ end }}{{ $value }} nodes are silent."
          description: "`kubectl detector status` says how many of their pods run again, and why the others wait."
          runbook: deploy/docs/which-pods-move.md#several-nodes-at-once
          runbook_url: deploy/docs/runbook.md#nodefailuredetectoroutage

      - alert: NodeFailureDetectorBudgetIsUsedUp
        expr: max(node_failure_detector_budget_used) >= max(node_failure_detector_budget_limit)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: As many dead Nodes as allowed have been in remediation for 5 minutes, so others wait.
          description: A place is usually free after some seconds. The log of the stewards says what delays them.
          runbook: deploy/docs/which-pods-move.md#several-nodes-at-once
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorbudgetisusedup

      - alert: NodeFailureDetectorPodsStayOnDeadNode
        expr: max(node_failure_detector_stranded_pods) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} pods of dead nodes run nowhere else."
          description: "`kubectl detector status` names the nodes, and `kubectl detector explain NODE` says why each pod stays, and what frees it."
          runbook: deploy/docs/runbook.md#pods-stay-on-the-dead-host
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorpodsstayondeadnode

      - alert: NodeFailureDetectorPodsWaitForFence
        # The metric also counts a fenced host that runs on and waits for its reset. Its pods are gone.
        expr: max(node_failure_detector_fence_wanted_nodes) > 0 unless (max(node_failure_detector_fence_wanted_nodes) <= max(node_failure_detector_fenced_nodes) and max(node_failure_detector_stranded_pods) == 0)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Pods on {{ $value }} dead nodes wait for a proof that they can no longer write.
          description: Check your fence agent. Or power the machine off yourself, and then run `kubectl detector fence NODE`.
          runbook: deploy/docs/stateful.md#any-storage-by-hand
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorpodswaitforfence

      - alert: NodeFailureDetectorFencedHostNeedsReboot
        expr: max(node_failure_detector_fenced_nodes) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} nodes are fenced, and get no pods until their hosts are reset. A clean reboot could write to their old volumes."
          description: Power-cycle each host whose Node has the annotation node-failure-detector.io/fenced, or delete the Node if the machine is gone.
          runbook: deploy/docs/stateful.md#bring-the-node-back
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorfencedhostneedsreboot

      - alert: NodeFailureDetectorWorkloadIsSuspect
        expr: max by (workload, hosts) (node_failure_detector_suspect_workload) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.workload }} may kill its hosts: it was on {{ $labels.hosts }} when they died."
          description: Its young pods are left to Kubernetes for an hour. Read the kernel logs of these hosts, and scale the workload down if it is the cause.
          runbook: deploy/docs/which-pods-move.md#pods-that-kill-their-hosts
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorworkloadissuspect

      - alert: NodeFailureDetectorLosesProbes
        expr: node_failure_detector_probe_loss_ratio > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The link from {{ $labels.instance }} to {{ $labels.node }} loses {{ $value | humanizePercentage }} of the probes.
          description: Verdicts on this host take longer. Check the network between the two hosts.
          runbook: deploy/docs/reference/troubleshooting.md#a-link-loses-probes
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorlosesprobes

      - alert: NodeFailureDetectorPortIsClosed
        expr: node_failure_detector_unreachable_agents > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} hosts answer the probes of {{ $labels.instance }}, but their agents answer no message."
          description: Usually, a firewall drops the UDP port of the agents. `control_lost` in `detector status` names the hosts.
          runbook: deploy/docs/reference/troubleshooting.md#a-firewall-closes-the-mesh-port
          runbook_url: deploy/docs/runbook.md#nodefailuredetectorportisclosed
