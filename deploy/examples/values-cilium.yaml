# Values for Cilium, on top of those for the platform. See deploy/platforms.md#cilium-and-calico.
agent:
  options:
    # A node whose Cilium agent has ended is then Degraded, even if the cloud's own network agent still runs.
    network-agents: cilium-agent
