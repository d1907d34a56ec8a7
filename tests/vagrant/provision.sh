#!/bin/bash
# Turns a stock Debian 12 VM into a node of a cluster. Run it as root, with one of these steps:
#
#   provision.sh node NUMBER ADDRESS...   sets up node NUMBER (from 1); the addresses are those of all nodes
#   provision.sh join SERVER TOKEN        joins the control plane at the address SERVER
#   provision.sh init SERVER TOKEN        starts the control plane at this address of the node
#   provision.sh deploy NODES             waits for this number of nodes, and installs the chart and nginx
#
# `node` imports the image archives in images/, and `deploy` needs chart/ and nginx.yaml, all beside this script.
set -euo pipefail
shopt -s nullglob

HERE=$(dirname "$(realpath "$0")")
KUBERNETES=v1.34
HELM=v4.2.0
PROFILE=cloud
SKIPPED_PHASES=
# A box may bring other values, and images of its own in /var/cache/images.
if [ -f /etc/default/provision ]; then . /etc/default/provision; fi

export DEBIAN_FRONTEND=noninteractive KUBECONFIG=/etc/kubernetes/admin.conf

# This is also a step of its own, for making a box.
packages() {
  apt-get update
  apt-get install --yes --no-install-recommends \
    apparmor ca-certificates containerd containernetworking-plugins curl dbus iproute2 iptables kmod procps
}

kubernetes_packages() {
  local source=https://pkgs.k8s.io/core:/stable:/$KUBERNETES/deb key=/etc/apt/keyrings/kubernetes.asc
  curl --fail --location --output $key "$source/Release.key"
  echo "deb [signed-by=$key] $source/ /" >/etc/apt/sources.list.d/kubernetes.list
  apt-get update
  apt-get install --yes kubeadm kubectl kubelet
  curl --fail --location "https://get.helm.sh/helm-$HELM-linux-$(dpkg --print-architecture).tar.gz" |
    tar --extract --gzip --directory /usr/local/bin --strip-components 1 --wildcards '*/helm'
}

kernel_settings() {
  swapoff --all
  sed --in-place '/\sswap\s/s/^/#/' /etc/fstab
  echo br_netfilter >/etc/modules-load.d/kubernetes.conf
  modprobe br_netfilter
  echo 'net.ipv4.ip_forward = 1' >/etc/sysctl.d/kubernetes.conf
  sysctl --quiet --load /etc/sysctl.d/kubernetes.conf
}

# The pods of node N are on a bridge with 10.88.N.0/24, and the other nodes have a route to it.
pod_network() {
  local own=$1 number=0 address hook=/etc/network/if-up.d/pods
  shift
  mkdir --parents /etc/cni/net.d
  cat >/etc/cni/net.d/10-pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.88.$own.0/24", "dataDir": "/run/cni"}
}]}
END
  {
    echo '#!/bin/sh'
    for address; do
      number=$((number + 1))
      if [ $number != "$own" ]; then echo "ip route replace 10.88.$number.0/24 via $address 2>/dev/null"; fi
    done
    echo 'rule="POSTROUTING --table nat --source 10.88.0.0/16 ! --destination 10.88.0.0/16 --jump MASQUERADE"'
    echo 'iptables --check $rule 2>/dev/null || iptables --append $rule'
  } >$hook
  chmod +x $hook
  $hook
}

container_runtime() {
  cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.k8s.io/pause:3.10.1"
cni.bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options.SystemdCgroup = true
END
  systemctl restart containerd
}

import_images() {
  local archive
  for archive; do ctr --namespace k8s.io images import "$archive"; done
}

node() {
  local number=$1
  shift
  if ! command -v kubeadm >/dev/null; then packages; kubernetes_packages; fi
  kernel_settings
  pod_network "$number" "$@"
  container_runtime
  import_images "$HERE"/images/*.tar /var/cache/images/*.tar
  # A VM has several interfaces, and the kubelet would choose that of the default route.
  echo "KUBELET_EXTRA_ARGS=--node-ip=${!number}" >/etc/default/kubelet
  systemctl enable kubelet
}

# The control plane proves that it knows the token, so its certificate need not be known before.
join() {
  cat >/run/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken: {apiServerEndpoint: "$1:6443", token: "$2", unsafeSkipCAVerification: true}
timeouts: {discovery: 60m, kubernetesAPICall: 5m}
END
  kubeadm join --config /run/kubeadm.yaml
}

init() {
  import_images /var/cache/images/control-plane/*.tar
  # With one control plane, an election only makes the controllers end when the VM is slow.
  cat >/run/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: "$1"}
bootstrapTokens: [{token: "$2"}]
skipPhases: [$SKIPPED_PHASES]
timeouts: {controlPlaneComponentHealthCheck: 15m, kubernetesAPICall: 5m}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version --output short)
encryptionAlgorithm: ECDSA-P256
networking: {podSubnet: 10.88.0.0/16}
controllerManager:
  extraArgs: [{name: leader-elect, value: "false"}, {name: allocate-node-cidrs, value: "false"}]
scheduler:
  extraArgs: [{name: leader-elect, value: "false"}]
END
  kubeadm init --config /run/kubeadm.yaml
  local user=${SUDO_USER:-root} home
  home=$(getent passwd "$user" | cut --delimiter : --fields 6)
  install --owner "$user" --directory "$home/.kube"
  install --owner "$user" --mode 600 $KUBECONFIG "$home/.kube/config"
}

deploy() {
  local deadline=$((SECONDS + 900))
  until [ "$(kubectl get nodes --no-headers | grep --count --word-regexp Ready)" -ge "$1" ]; do
    if [ $SECONDS -ge $deadline ]; then
      echo "fewer than $1 nodes are Ready after 15 minutes; on a worker, read \`journalctl --unit join\`" >&2
      exit 1
    fi
    sleep 5
  done
  helm upgrade --install node-failure-detector "$HERE/chart" --wait --timeout 15m \
    --set mode=enforce --set options.profile=$PROFILE
  kubectl apply --filename "$HERE/nginx.yaml"
  kubectl rollout status deployment/nginx --timeout 15m
}

case ${1:-} in
packages | node | join | init | deploy) "$@" ;;
*)
  echo "unknown step \"${1:-}\"; allowed: node, join, init, deploy" >&2
  exit 2
  ;;
esac
