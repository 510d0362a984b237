#!/bin/bash
# Tests a local cluster with a Ceph that PVC does not run, on another network, and with only the permissions that docs/ceph.md
# names: volumes, a change of the user, a live migration, and the fence of a host that is cut off and still reaches Ceph.
#
#   ceph-site.sh STATE       # test_site_ceph.py runs it in an empty directory, with `pvc` connected to a cluster of two hosts
set -Eeuo pipefail

state=${1:?the state directory of the cluster}
work=$PWD
cluster() { pvc-local --name "$PVC_CONNECTION" --state "$state" "$@"; }
trap 'echo "failed in line $LINENO"; pvc storage status; pvc why node hv2' ERR
soon() { timeout 120 sh -c "until $1; do sleep 1; done"; }
pools_are_usable() { soon "pvc -o json storage pool list >pools && ! grep '\"problem\": \"[^\"]' pools"; }

address() { cluster exec "$1" -- ip -4 -o address show eth2 | awk -F '[ /]+' 'NR == 1 { print $4 }'; }
monitor=$(address hv1)

cluster exec hv1 -- bash -s "$monitor" <"$(dirname "$0")/../rig/site-ceph.sh"
login=$(grep -o 'ceph auth get-or-create-key[^>]*' "$(dirname "$0")/../../docs/ceph.md")
cluster exec hv1 -- env CEPH_CONF=/var/lib/pvc/site/ceph.conf sh -c "$login" >"$work/key"

site() { cluster exec hv1 -- "$1" -c /var/lib/pvc/site/ceph.conf "${@:2}"; }
# connect_as USER MONITOR-CAPS POOL
connect_as() {
  site ceph auth get-or-create-key "client.$1" mon "$2" osd "profile rbd pool=$3" >"$work/key"
  pvc storage ceph connect --monitor "$monitor" --user "$1" --key-file "$work/key" 2>&1
}
# write HOST BYTE: the QEMU of the VM on that host writes to its disk
write() {
  cluster exec "$1" -- timeout 60 virsh qemu-monitor-command a --hmp \
    "qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend \"write -f -P $2 0 512\""
}
first_byte() { site rbd export --no-progress "vms/$(site rbd ls vms)" - >"$work/disk" && od -An -tu1 -N1 "$work/disk"; }

pvc storage ceph connect --monitor "$monitor" --key-file "$work/key"
pvc storage pool add vms
pvc vm create a --vcpus 1 --memory 32M --disk a-root:8M,pool=vms
pools_are_usable
pvc vm start a --node hv1
pvc vm snapshot add a first

caps='profile rbd, allow r, allow command "osd blocklist"'
[[ $(connect_as plain 'profile rbd' vms || true) == *"can't block and unblock"* ]]
[[ $(connect_as stranger "$caps" other || true) == *"can't read pool vms"* ]]
connect_as second "$caps" vms
soon "pvc cluster fault list | grep 'still used by vm/a'"
pvc vm move a --node hv2
soon "! pvc cluster fault list | grep -q old-key"
site ceph auth rm client.pvc
pvc storage status

# The guest keeps its first address when the route changes. It has not written, so it holds no lock that could be broken.
first=$(address hv2) second=${monitor%.*}.222
cluster exec hv2 -- sh -c "ip address add $second/32 dev eth2 && ip route add $monitor dev eth2 src $second"
soon "pvc node info hv2 | grep '$first, $second'"
cluster kill hv2 --what bmc
cluster cut hv2 --net cluster
soon "pvc vm list | grep 'running.*hv1'"
write hv1 11
write hv2 22
(($(first_byte) == 11))
site ceph osd blocklist rm "$first"
soon "pvc-local --name $PVC_CONNECTION --state $state exec hv1 -- ceph -c /var/lib/pvc/site/ceph.conf osd blocklist ls | grep '^$first:0/0 2099'"

cluster heal
soon "pvc -o json node info hv2 | grep FENCE_PHASE_RETURNED"
pvc node ready hv2 --no-return
pools_are_usable
pvc vm move a --node hv2
write hv2 33
(($(first_byte) == 33))

cluster exec hv2 -- nft "add table ip site; add chain ip site out { type nat hook postrouting priority 100; };
  add rule ip site out ip daddr $monitor snat to $second"
cluster exec hv2 -- ip route del "$monitor"
soon "pvc cluster fault list | grep 'hv2: it reaches Ceph through NAT'"
echo "all steps have passed"
