# Values for k3s and RKE2 with three servers that also run pods. See deploy/platforms.md#k3s-and-rke2.
options:
  # For physical machines and VMs.
  profile: lan
agent:
  options:
    # A restart of k3s also stops its kubelet and containerd, while the pods run on. Kubernetes tolerates that for 45 s.
    kubelet-down-after: 45
    runtime-down-after: 45
steward:
  options:
    # In mode enforce, another scheduler then takes over within seconds if its leader dies. The price: if that server
    # was only paused, two schedulers work for up to 12 s. See deploy/all-in-one.md#leaders.
    release-leases: [kube-system/kube-scheduler]
