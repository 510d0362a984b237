#!/bin/bash
# The steps of devices.sh for encrypted OSDs that outlive their host's system. They destroy the disks of their machine.
set -Eeuo pipefail
grep -q /usr/local/bin/run /proc/cmdline || { echo "only devices.sh may run this" >&2; exit 2; }
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root
host=/var/lib/pvc-local/local/hosts/hv1
login=(-c "$host/var-lib-pvc/ceph/ceph.conf" -k "$host/var-lib-pvc/ceph/admin.keyring")

trap 'echo "failed in line $LINENO"; tail -n 15 $host/var-log-pvc/pvcd.log | cut -c1-400' ERR
step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
pvc() { command pvc --yes --timeout 40m "$@" 2>&1 | cat; }
ceph() { command ceph "${login[@]}" "$@"; }
refused() {
  if output=$(pvc "${@:2}"); then return 1; fi
  echo "$output" && grep -q "$1" <<<"$output"
}
soon() {
  for _ in $(seq 120); do
    if eval "$1"; then return 0; fi
    sleep 5
  done
  false
}
up() { pvc-local up --hosts 1; }
has_data() { rados "${login[@]}" -p data get object - | cmp - /tmp/data; }

step "two encrypted OSDs whose databases fill a disk"
ip link set lo up
mkdir -p /run/lock
# No udev runs.
rm -rf /run/udev
printf 'activation {\nudev_sync=0\nudev_rules=0\nmonitoring=0\n}\nglobal {\nlocking_dir="/tmp/lvm"\n}\n' >/etc/lvm/lvmlocal.conf
modprobe dm-crypt
up
# The command waits for a minute, and an emulated machine may need longer.
said=$(pvc storage ceph init) || grep 'the cluster keeps trying' <<<"$said"
soon "pvc storage status | grep 'monitors: hv'"
pvc storage osd add hv1 /dev/vdc /dev/vdd --db /dev/vde --db-size 2900M --encrypt
# Both replicas are on the only host.
ceph osd crush rule create-replicated disks default osd
ceph osd pool create data 1 --autoscale-mode=off
for pool in $(ceph osd pool ls); do
  ceph osd pool set "$pool" crush_rule disks
  ceph osd pool set "$pool" size 2
done
head -c 2M /dev/urandom >/tmp/data
rados "${login[@]}" -p data put object /tmp/data
soon "pvc storage osd list | grep -c 'hv[0-9]  *up ' | grep -x 2"
pvc cluster backup /tmp/cluster.pvc
cp -aT $host/etc-pvc/ca /tmp/ca

step "the system disk is lost"
pvc-local power hv1 off
for opened in /dev/mapper/pvc-*-block*; do cryptsetup close "$opened"; done
vgchange -q --activate n
rm -rf $host/etc-p{vc,ki}/* $host/var-lib-pvc/*
up

step "without the CA, the disks stay locked"
pvc cluster restore /tmp/cluster.pvc
refused "its key is missing" storage ceph rebuild

step "with it, the data comes back"
pvc cluster restore /tmp/cluster.pvc --ca /tmp/ca
pvc storage ceph rebuild
has_data

step "a running OSD keeps its database"
soon "ceph pg stat | grep 'pgs: [0-9]* active+clean;'"
refused "free space" storage osd replace 1 /dev/vdf

step "a dead one leaves the room to its successor"
dd if=/dev/zero of=/dev/vdd bs=1M count=1 conv=fsync status=none
kill -KILL "$(pgrep -f 'osd-data=.*/osd.1 ')"
soon "ceph pg stat | grep 'pgs: [0-9]* active+undersized'"
pvc storage osd replace 1 /dev/vdf
cryptsetup isLuks /dev/vdf
[ "$(lvs --noheadings --units m -o lv_size | xargs)" = "2900.00m 2900.00m" ]
has_data
step "all steps have passed"
