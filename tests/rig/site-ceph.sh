#!/bin/bash
# Starts a Ceph that PVC does not run, with the pool `vms` in memory. Run it inside a local host, so that its programs end with the cluster.
#
#   site-ceph.sh ADDRESS
set -e
monitor=${1:?the address of its monitor}
exec >/dev/null
mkdir -p /var/lib/pvc/site/{mon,osd} && cd /var/lib/pvc/site
export CEPH_CONF=$PWD/ceph.conf
cat >ceph.conf <<CONF
[global]
fsid = $(cat /proc/sys/kernel/random/uuid)
mon_host = $monitor
public_network = ${monitor%.*}.0/24
mon_data = $PWD/mon
osd_data = $PWD/osd
keyring = $PWD/keyring
run_dir = $PWD
log_to_file = false
mon_cluster_log_to_file = false
osd_objectstore = memstore
memstore_device_bytes = 8G
osd_pool_default_size = 1
CONF
ceph-authtool -C keyring -g -n mon. --cap mon 'allow *'
for name in client.admin osd.0 mgr.a; do
  ceph-authtool keyring -g -n $name --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
done
ceph-mon -i a --mkfs
ceph-mon -i a 2>/dev/null
ceph mon enable-msgr2
ceph-mgr -i a 2>/dev/null
ceph osd create
ceph-osd -i 0 --mkfs
ceph-osd -i 0 2>/dev/null
ceph osd pool create vms 8
timeout 120 rbd pool init vms
