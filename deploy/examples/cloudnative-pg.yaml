# Add these fields to a Cluster of CloudNativePG 1.30 or later that has three instances. See deploy/docs/stateful.md#cloudnativepg.
spec:
  inheritedMetadata:
    annotations: {node-failure-detector.io/fail-over-after: "2"}
  postgresql:
    synchronous: {method: any, number: 1}
    parameters: {wal_retrieve_retry_interval: 500ms}
  primaryLease: {leaseDurationSeconds: 15, renewDeadlineSeconds: 12, retryPeriodSeconds: 1}
