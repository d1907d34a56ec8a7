# Makes a Debian 12 disk in the current directory, with its kernel and a key for SSH. It stands in for Debian's own box.
# Guests reach no network, so it has what provision.sh would download: $1 is that script, and $2 a directory with kubeadm.

# These are the parts of Debian's box that a node relies on. ifupdown takes the network down during a shutdown.
mmdebstrap --quiet --variant=apt --setup-hook='copy-in /etc/apt/apt.conf.d /etc/apt' \
  --include=ifupdown,isc-dhcp-client,linux-image-cloud-amd64,netbase,openssh-server,sudo,systemd-sysv,udev,zstd \
  --customize-hook="upload '$1' /provision.sh" --customize-hook='chroot "$1" bash /provision.sh packages' \
  --customize-hook='chroot "$1" useradd --create-home --shell /bin/bash --password "*" vagrant' bookworm root
rm root/provision.sh
ls root/lib/modules | tr -d '\n' >release
cp root/boot/vmlinuz-* vmlinuz
cp root/boot/initrd.img-* initrd

ssh-keygen -q -t ed25519 -N '' -C '' -f key
mkdir -p root/etc/ssh/keys
for user in root vagrant; do install -m 644 key.pub root/etc/ssh/keys/$user; done
# Without PAM, a login starts no session, which takes seconds in an emulated guest.
printf 'AuthorizedKeysFile /etc/ssh/keys/%%u\nUsePAM no\n' >root/etc/ssh/sshd_config.d/box.conf
echo 'vagrant ALL=(ALL) NOPASSWD: ALL' >root/etc/sudoers.d/vagrant

echo box >root/etc/hostname
echo '127.0.0.1 localhost box' >root/etc/hosts
: >root/etc/resolv.conf
printf 'auto lo\niface lo inet loopback\nauto eth0\niface eth0 inet dhcp\n' >root/etc/network/interfaces
# ext4 would write new files only after half a minute. After a power cut, they would be empty.
echo '/dev/vda / ext4 nodelalloc,commit=1 0 0' >root/etc/fstab
rm root/etc/systemd/system/timers.target.wants/*

# What the packages of Kubernetes install.
for program in helm kubeadm kubectl kubelet; do install "$2/$program" root/usr/bin; done
cat >root/lib/systemd/system/kubelet.service <<'END'
[Unit]
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=/usr/bin/kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
  --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS
Restart=always
RestartSec=10
[Install]
WantedBy=multi-user.target
END

# An emulated processor is slow, and a guest has memory left. So Go programs collect garbage less often.
mkdir -p root/etc/systemd/system.conf.d
printf '[Manager]\nDefaultEnvironment=GOGC=300\n' >root/etc/systemd/system.conf.d/box.conf

mke2fs -q -t ext4 -d root disk 8G
rm -r root
