#!/bin/bash
# Runs a command as the user who has called sudo, if the working directory belongs to that user. So new files belong to
# the user, and the user's own toolchain is found. Without sudo, the command runs unchanged.
set -euo pipefail

if [ "$(id -u)" -eq 0 ] && [ "${SUDO_UID:-0}" -ne 0 ] && [ "$(stat -c %u .)" = "$SUDO_UID" ]; then
  home=$(getent passwd "$SUDO_UID" | cut -d: -f6)
  exec setpriv --reuid "$SUDO_UID" --regid "$SUDO_GID" --init-groups \
    env HOME="$home" PATH="$home/.cargo/bin:$PATH" "$0" "$@"
fi
command -v "$1" >/dev/null || {
  echo "as-user: there is no $1 for user $(id -un)" >&2
  [ "$1" != cargo ] || echo "as-user: install Rust 1.100 or newer, with rustup" >&2
  exit 1
}
exec "$@"
