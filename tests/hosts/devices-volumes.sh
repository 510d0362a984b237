#!/bin/bash
# A part of devices.sh: test_volumes.py or test_backups.py in an LVM thin pool. It destroys a disk of the machine on which it runs.
set -euo pipefail
grep -q /usr/local/bin/run /proc/cmdline || { echo "only devices.sh may run this" >&2; exit 2; }
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root

ip link set lo up
mkdir -p /run/lock
# No udev runs.
rm -rf /run/udev
printf 'activation {\nudev_sync=0\nudev_rules=0\nmonitoring=0\n}\nglobal {\nlocking_dir="/tmp/lvm"\n}\n' >/etc/lvm/lvmlocal.conf
modprobe dm-thin-pool
vgcreate -q vg0 /dev/vdc
lvcreate -q --type thin-pool --size 2G --name data vg0
cd /usr/local/bin
CI=1 PVC_PROGRAMS=$PWD PVC_SHARD=$2 python3 -m pytest -v --color=no "tests/cluster/test_$1.py" -k thin || {
  tail -n 15 target/test-logs/*/*-pvcd.log
  exit 1
}
echo "all steps have passed"
