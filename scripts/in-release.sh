#!/bin/bash
# Runs a command with the programs of a Debian release. FRRouting, libvirt, qemu and so on come from that release, and
# everything else from this machine.
#
#   scripts/in-release.sh RELEASE COMMAND [ARGUMENT...]
#
# Can be used as cargo's runner, as `make test-release` does.
#
# The command sees this checkout, the target folder and /tmp at their usual paths. Everything that it writes elsewhere
# is deleted at its end. PVC_OTHER_RELEASE is the root file system of the other release if it exists, for tests that use
# both releases.
set -euo pipefail

release=${1:?a release: bookworm or trixie}
shift
[ $# -gt 0 ] || { echo "in-release: no command" >&2; exit 2; }
scripts=$(cd "$(dirname "$0")" && pwd)
PVC_ROOT=$("$scripts/debian-root.sh" "$release")
export PVC_ROOT PVC_CHECKOUT=${scripts%/scripts}
PVC_OTHER_ROOT=${PVC_ROOT%/*}/$([ "$release" = trixie ] && echo bookworm || echo trixie)
[ ! -e "$PVC_OTHER_ROOT/etc/pvc-test-root" ] || export PVC_OTHER_ROOT PVC_OTHER_RELEASE=/run/other-release

# shellcheck disable=SC2016 # the inner shell expands them
exec unshare --mount --propagation private bash -euc '
  layer=/mnt # hidden for this command alone
  mount -t tmpfs tmpfs "$layer"
  mkdir "$layer"/{up,work,root}
  root=$layer/root
  mount -t overlay overlay -o "lowerdir=$PVC_ROOT,upperdir=$layer/up,workdir=$layer/work" "$root"
  mount -t tmpfs tmpfs "$root/run"
  mkdir -p "$root/run/lock" "$root/run/netns"
  for at in /proc /sys /dev /tmp "$PVC_CHECKOUT" ${CARGO_TARGET_DIR:+"$CARGO_TARGET_DIR"}; do
    mkdir -p "$root$at"
    mount --rbind "$at" "$root$at"
  done
  if [ -n "${PVC_OTHER_RELEASE:-}" ]; then
    mkdir "$root$PVC_OTHER_RELEASE"
    mount --rbind "$PVC_OTHER_ROOT" "$root$PVC_OTHER_RELEASE"
  fi
  cp /etc/hosts "$root/etc/hosts"
  here=$PWD
  # After chroot, the kernel would refuse the user namespaces that the sandbox of disk images needs.
  cd "$root"
  pivot_root . .
  umount --lazy .
  cd "$here"
  exec "$@"
' in-release "$@"
