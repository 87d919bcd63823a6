#!/bin/sh
# native.sh TREE SCRATCH COMMAND..
# Runs a command in a throwaway copy of an image's files, with a container's devices and
# capabilities. It must be process 1 of new namespaces.
set -eu
tree=$1
cd "$2"
shift 2
ip link set lo up
mkdir upper work root volume
mount -t overlay overlay -o "lowerdir=$tree,upperdir=upper,workdir=work" root
mkdir root/data
mount --bind volume root/data
mount -t proc proc root/proc
mount --bind -o ro root/proc/sys root/proc/sys
mount -t sysfs -o ro sysfs root/sys
mount -t tmpfs -o mode=755 dev root/dev
mkdir root/dev/pts
mkdir -m 1777 root/dev/shm
mount -t devpts -o newinstance,ptmxmode=666 pts root/dev/pts
for device in null zero full random urandom tty fd stdin stdout stderr; do
    cp -a "/dev/$device" root/dev
done
ln -s pts/ptmx root/dev/ptmx
echo "127.0.0.1 localhost $(hostname)" > root/etc/hosts
kept=-all$(printf ,+%s chown dac_override fowner fsetid kill setgid setuid setpcap \
    net_bind_service net_raw sys_chroot mknod audit_write setfcap)
setpriv --bounding-set "$kept" chroot root env -i HOME=/root "$@"
