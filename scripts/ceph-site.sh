#!/bin/bash
# Tests a local cluster with a Ceph that PVC does not run, and with only the permissions that docs/ceph.md names: volumes, a live
# migration, and the fence of a host that has no BMC.
#
#   scripts/ceph-site.sh PROGRAMS       # a folder such as target/debug
set -Eeuo pipefail

PATH=$(realpath "${1:?the folder with the programs}"):$PATH
work=$(mktemp -d -p /var/tmp)
export XDG_CONFIG_HOME=$work PVC_CONNECTION=s$$
cluster() { pvc-local --name "$PVC_CONNECTION" "$@"; }
trap 'cluster down; rm -rf "$work"' EXIT
trap 'echo "failed in line $LINENO"; pvc storage status; pvc why node hv2' ERR
soon() { timeout 120 sh -c "until $1; do sleep 1; done"; }

cluster up --hosts 2
monitor=$(pvc -o json status | python3 -c 'import json, sys; print(json.load(sys.stdin)["members"][0]["address"].split(":")[0])')

# Its programs run in hv1, so that they end with the cluster.
cluster exec hv1 -- bash -es >"$work/key" <<END
exec 3>&1 >/dev/null
mkdir -p /var/lib/pvc/site/{mon,osd} && cd /var/lib/pvc/site
export CEPH_CONF=\$PWD/ceph.conf
cat >ceph.conf <<CONF
[global]
fsid = $(cat /proc/sys/kernel/random/uuid)
mon_host = $monitor
mon_data = \$PWD/mon
osd_data = \$PWD/osd
keyring = \$PWD/keyring
run_dir = \$PWD
log_to_file = false
mon_cluster_log_to_file = false
osd_objectstore = memstore
osd_pool_default_size = 1
CONF
ceph-authtool -C keyring -g -n mon. --cap mon 'allow *'
for name in client.admin osd.0 mgr.a; do
  ceph-authtool keyring -g -n \$name --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
done
ceph-mon -i a --mkfs
ceph-mon -i a 2>/dev/null 3>&-
ceph mon enable-msgr2
ceph-mgr -i a 2>/dev/null 3>&-
ceph osd create
ceph-osd -i 0 --mkfs
ceph-osd -i 0 2>/dev/null 3>&-
ceph osd pool create vms 8
timeout 120 rbd pool init vms
$(grep -o 'ceph auth get-or-create-key[^>]*' "$(dirname "$0")/../docs/ceph.md") >&3
END

pvc storage ceph connect --monitor "$monitor" --key-file "$work/key"
pvc storage pool add vms
pvc vm create a --vcpus 1 --memory 32M --disk a-root:8M,pool=vms
soon "pvc vm start a --node hv1"
pvc vm snapshot add a first
soon "pvc vm move a --node hv2"
pvc storage status
cluster kill hv2 --what host
soon "pvc vm list | grep 'running.*hv1'"
cluster start hv2
soon "pvc node ready hv2 --no-return"
soon "pvc vm move a --node hv2"
echo "all steps have passed"
