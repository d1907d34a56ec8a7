# Runs a libvirt that shares no file, process or network with this machine's. $1 is a directory for its files.
# The caller has made the namespaces. The settings are for this test alone: they give up libvirt's own isolation.
mount -t sysfs sysfs /sys
for folder in /run /var/cache /var/log; do mount -t tmpfs tmpfs $folder; done
mkdir "$1/lib"
cp --archive /etc /run
mount --bind /run/etc /etc
mount --bind "$1/lib" /var/lib
mkdir -p /etc/libvirt /var/lib/libvirt/images

# libvirt looks this user up, even if it runs QEMU as root.
echo 'libvirt-qemu:x:64055:64055::/:/bin/false' >>/etc/passwd
echo 'libvirt-qemu:x:64055:' >>/etc/group

echo 'auth_unix_rw = "none"' >/etc/libvirt/libvirtd.conf
cat >/etc/libvirt/qemu.conf <<END
user = "root"
group = "root"
security_driver = "none"
dynamic_ownership = 0
remember_owner = 0
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
END

# This shell stays the first process, and reaps the VMs.
libvirtd &
wait
