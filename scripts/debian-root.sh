#!/bin/bash
# Creates the root file system of a Debian release with everything that a PVC host needs, only from Debian's packages.
#
#   scripts/debian-root.sh [--guest|--machine|--server|--ordinary] RELEASE [DIR]      RELEASE: bookworm (Debian 12) or trixie (Debian 13)
#
# With --guest, it has only cloud-init. With --machine, it also has a kernel, Ceph and LVM. With --server, it also has
# what Debian's installer adds: the kernel with all drivers, AppArmor and ifupdown. With --ordinary, it has sshd, sudo
# and the release's DHCP client, and nothing for PVC.
#
# Prints the folder. Without DIR, it is kept in a cache (PVC_ROOTS, or pvc/roots in XDG_CACHE_HOME), and created only if
# it is missing or this list of packages has changed. Needs root, mmdebstrap and the machine's package mirror.
set -euo pipefail

packages=(
  systemd systemd-sysv dbus udev iproute2 iputils-ping procps kmod ca-certificates socat
  libvirt-daemon-system libvirt-clients qemu-system-x86 qemu-utils ipmitool openipmi
  frr nftables conntrack dnsmasq-base pdns-server pdns-backend-remote bubblewrap bzip2 curl xz-utils zstd
  bind9-dnsutils iputils-arping udhcpc isc-dhcp-client
  python3-grpcio python3-protobuf python3-pytest python3-pytest-timeout
)

suffix=
if [ "${1:-}" = --guest ]; then
  packages=(cloud-init netplan.io sudo) suffix=-guest
  shift
elif [ "${1:-}" = --machine ]; then
  packages+=(linux-image-cloud-amd64 ceph-mon ceph-mgr ceph-osd lvm2 thin-provisioning-tools cryptsetup-bin fdisk) suffix=-machine
  shift
elif [ "${1:-}" = --server ]; then
  packages+=(linux-image-amd64 apparmor ifupdown) suffix=-server
  shift
elif [ "${1:-}" = --ordinary ]; then
  packages=(systemd systemd-sysv dbus udev iproute2 iputils-ping procps kmod ca-certificates e2fsprogs ifupdown openssh-server sudo)
  if [ "${2:-}" = bookworm ]; then packages+=(isc-dhcp-client); else packages+=(dhcpcd-base); fi
  suffix=-ordinary
  shift
fi

release=${1:-}
case $release in
  bookworm | trixie) ;;
  *)
    echo "debian-root: RELEASE is bookworm or trixie, not \"$release\"" >&2
    exit 2
    ;;
esac
[ "$(id -u)" -eq 0 ] || { echo "debian-root: needs root" >&2; exit 1; }
command -v mmdebstrap >/dev/null || { echo "debian-root: needs the package mmdebstrap" >&2; exit 1; }

cache=${PVC_ROOTS:-${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/pvc/roots}
dir=${2:-$cache/$release$suffix}
made=$(printf '%s\n' "$release" "${packages[@]}" | sha256sum | cut -c1-16)

mkdir -p "$(dirname "$dir")"
exec 9>"$dir.lock"
flock 9 # two tests may ask at once
if [ "$(cat "$dir/etc/pvc-test-root" 2>/dev/null)" != "$made" ]; then
  rm -rf --one-file-system "$dir"
  list=$(IFS=,; echo "${packages[*]}")
  # Exclude manuals and translations, which are a third of the size. The tests start the services.
  # mmdebstrap passes a pipe to dash, which knows only the descriptors up to 9. So these must be free.
  mmdebstrap --variant=minbase --include="$list" \
    --aptopt='Acquire::Languages "none"' \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt=force-unsafe-io \
    "$release" "$dir" >&2 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-
  # One flush replaces dpkg's for each file. Hosts in tests keep dpkg's default.
  sed -i /force-unsafe-io/d "$dir/etc/dpkg/dpkg.cfg.d/99mmdebstrap"
  sync --file-system "$dir"
  echo "$made" >"$dir/etc/pvc-test-root"
fi
echo "$dir"
