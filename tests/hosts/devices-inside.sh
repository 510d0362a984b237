#!/bin/bash
# The steps of devices.sh. They destroy the disks of the machine on which they run.
set -Eeuo pipefail
grep -q /usr/local/bin/run /proc/cmdline || { echo "only devices.sh may run this" >&2; exit 2; }
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root

trap 'echo "failed in line $LINENO"; tail -n 15 /var/lib/pvc-local/local/hosts/*/var-log-pvc/pvcd.log | cut -c1-250' ERR
step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
pvc() { command pvc --yes --timeout 10m "$@" 2>&1 | cat; }
refused() { ! said=$(pvc "${@:2}") && echo "$said" && grep -q "$1" <<<"$said" || false; }
soon() {
  for _ in $(seq 120); do eval "$1" && return || sleep 2; done
  false
}
has_data() {
  rm -f /tmp/read
  pvc storage volume export "$1" /tmp/read
  cmp -n 8M /tmp/data /tmp/read
}
device() { echo "/dev/vg0/pvc-$(pvc storage volume info "$1" | awk '$1 == "UID:" {print $2}')"; }

step "a cluster"
ip link set lo up
mkdir -p /run/lock
# No udev runs, and both hosts use one volume group.
rm -rf /run/udev
printf 'activation {\nudev_sync=0\nudev_rules=0\nmonitoring=0\n}\nglobal {\nlocking_dir="/tmp/lvm"\n}\n' >/etc/lvm/lvmlocal.conf
modprobe -a dm-thin-pool dm-crypt
pvc-local up --hosts 2
# An emulated machine stalls for seconds.
pvc cluster disarm --reason "a slow machine"

step "a thin pool"
vgcreate -q vg0 /dev/vdc
lvcreate -q --type thin-pool --size 2G --name data vg0
lvcreate -q --virtualsize 8M --name foreign --thinpool vg0/data
pvc storage pool add thin --lvm-thin vg0/data
head -c 8M /dev/urandom >/tmp/data
pvc storage volume import one /tmp/data --raw --pool thin --node hv1
pvc storage volume snapshot add one before
dd if=/dev/zero of="$(device one)" bs=1M count=1 conv=fsync status=none
pvc storage volume clone one two --snapshot before --size 61M
pvc storage volume snapshot roll-back one before
has_data one

step "a snapshot is taken again after a power cut in lvcreate"
volume=$(device one)
mkfifo /tmp/said
# On one processor, the reader comes first. It ends lvcreate after the commit of LVM's metadata, before the kernel has the snapshot.
taskset -c 0 chrt --idle 0 lvcreate -vvvv --snapshot --name "${volume##*/}+cut" "$volume" 2>/tmp/said &
taskset -c 0 sh -c "sed -n '/Creating PRELOAD origin-only tree for vg0.pvc/q' && kill -KILL $!" </tmp/said
wait $! || true
lvs --noheadings -o lv_name "$volume+cut"
if lvchange --activate y --ignoreactivationskip "$volume+cut"; then false; fi
pvc storage volume snapshot add one cut
pvc storage volume export one --snapshot cut /tmp/cut
cmp /tmp/data /tmp/cut
pvc storage volume snapshot remove one cut

step "a VM on it grows and moves"
pvc vm create a --disk two --vcpus 1 --memory 32M --start
soon "pvc vm info a | grep 'two: 8 MiB'"
pvc vm snapshot add a live
pvc vm snapshot remove a live
pvc storage volume resize two 101M
sleep 10
pvc vm move a --node hv2
pvc vm stop a
has_data two
pvc storage pool list
pvc storage volume snapshot remove one before
pvc storage volume move one shared
has_data one
pvc vm remove a --attached-volumes
soon '[ "$(lvs --noheadings -o lv_name vg0 | xargs)" = "data foreign" ]'
pvc storage pool remove thin

step "disks in use are refused"
# The command waits for a minute, and an emulated machine may need longer.
said=$(pvc storage ceph init) || grep 'the cluster keeps trying' <<<"$said"
soon "pvc storage status | grep 'monitors: hv'"
echo , | sfdisk -q /dev/vdd
mkswap -q /dev/vdd1
swapon /dev/vdd1
pvc storage osd devices hv1
for disk in vda vdc vdd; do refused "in use" storage osd add hv1 /dev/$disk --overwrite; done
swapoff /dev/vdd1
refused "partitions" storage osd add hv1 /dev/vdd

step "an encrypted OSD with its database on another disk"
pvc storage osd add hv2 /dev/vdd --db /dev/vde --encrypt --overwrite
soon "pvc storage osd list | grep 'hv2  *up '"
cryptsetup isLuks /dev/vdd
cryptsetup isLuks /dev/pvc-db-*/osd-*
refused ledmon storage osd locate 0

step "it opens again after a power failure"
pvc-local power hv2 off
for opened in /dev/mapper/pvc-*-block*; do cryptsetup close "$opened"; done
vgchange -q --activate n
pvc-local power hv2 on
soon "pgrep -x ceph-osd && ls /dev/mapper/pvc-*-block.db"

step "its successor is encrypted too"
pvc storage osd replace 0 /dev/vdf
cryptsetup isLuks /dev/vdf
[ "$(lvs --noheadings -o lv_name | grep -c osd-)" = 1 ]
pvc storage osd devices hv2 | grep 'vdd.*yes'
step "all steps have passed"
