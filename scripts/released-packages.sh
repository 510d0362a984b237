#!/bin/bash
# Builds the Debian packages of a released commit, unoptimised, for the test of an upgrade from it. They are built once.
#
#   scripts/released-packages.sh COMMIT DIRECTORY
set -euo pipefail

commit=${1:?the released commit}
packages=$(realpath -m "${2:?the directory for the packages}")
source=$packages.source
[ -d "$packages" ] && exit

# An interrupted build continues.
mkdir -p "$source/packages"
git -C "$(dirname "$0")/.." archive "$commit" | tar -x -C "$source"
cd "$source"
export CARGO_TARGET_DIR=$source/target CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
# Without the Clippy of this checkout: nobody can change a release for a newer lint.
export CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER=
cargo build --locked -p pvc-node -p pvc-backup -p pvc-network -p pvc-cli -p pvc-bootstrap -p pvc-gateway -p pvc-local \
    -p xtask --features xtask/dist
scripts/build-webui.sh target/debug
fakeroot debian/rules clean binary PROGRAMS=target/debug DEBS=packages COMPRESSION=none
mv packages "$packages"
rm -rf "$source"
