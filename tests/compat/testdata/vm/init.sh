#!/bin/busybox sh
# The first process of a guest. It starts the network, and then Debian or a shell for the test.
set -e
/bin/busybox --install -s /bin
mkdir -p /dev /proc /sys /mnt
mount -t devtmpfs dev /dev
mount -t proc proc /proc

for module in /modules/*; do
  # A driver for an instruction that this processor lacks does not load, and is not needed.
  insmod "$module" || true
done
ip link set lo up
ip link set eth0 up
# The address that qemu's own network gives to a guest.
ip address add 10.0.2.15/24 dev eth0
echo "the network is up"

if grep -q root=/dev/vda /proc/cmdline; then
  mount -t ext4 /dev/vda /mnt
  umount /proc
  exec switch_root /mnt /sbin/init
fi
mount -t sysfs sys /sys
exec nc -ll -p 23 -e sh
