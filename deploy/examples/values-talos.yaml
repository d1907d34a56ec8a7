# Values for hosts that refuse real-time priority to pods, such as Talos. See deploy/platforms.md#real-time-priority.
# The requests then decide how soon agents and stewards get a CPU on a busy node. They use far less.
agent:
  resources:
    requests: {cpu: 250m}
steward:
  resources:
    requests: {cpu: 250m}
