#!/bin/bash
# Tests storage on real block devices: LVM thin pools, and OSDs with encryption and a disk for their databases. It runs in an
# emulated machine with Debian's kernel, so no disk of this machine is touched.
#
#   devices.sh PROGRAMS RELEASE PART [SHARD]       # PART: inside, recovery, volumes or backups; SHARD of the last two, such as 2/6
set -euo pipefail

programs=${1:?the folder with the programs}
here=$(cd "$(dirname "$0")" && pwd)
root=$("$here/../../scripts/debian-root.sh" --machine "${2:?bookworm or trixie}")
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$work"' EXIT

mkdir "$work/test"
for program in pvc pvcd pvc-backup pvc-local pvc-bootstrap; do strip -o "$work/test/$program" "$programs/$program"; done
cp "$here/devices-${3/backups/volumes}.sh" "$work/test/run"
cp -r "$here"/../../{pytest.ini,scripts,tests} "$work/test"
mke2fs -q -t ext4 -d "$root" "$work/a" 16G
mke2fs -q -t ext4 -d "$work/test" "$work/b" 2G
truncate -s 6G "$work"/{c,d,e,f}
disks=()
for disk in "$work"/?; do disks+=(-drive "file=$disk,format=raw,if=virtio,cache=unsafe,discard=unmap"); done
# QEMU translates a program again at each new address, and clears memory slowly.
speed='mitigations=off norandmaps init_on_alloc=0 transparent_hugepage=never'
# Without the AES instructions of this model, TLS is too slow for a migration. With less than two free cores, daemons stall for seconds.
timeout --foreground 6000 qemu-system-x86_64 -nodefaults -display none -serial stdio -no-reboot -cpu Westmere -smp 2 -m 6G \
  "${disks[@]}" -kernel "$root/vmlinuz" -initrd "$root/initrd.img" \
  -append 'root=/dev/vda rw console=ttyS0 quiet panic=-1 '"$speed"' init=/bin/sh -- -c "mount /dev/vdb /usr/local/bin; /usr/local/bin/run '"$3 ${4:-1/1}"'; reboot -ff"' \
  </dev/null | tee "$work/console"
grep -q 'all steps have passed' "$work/console"
