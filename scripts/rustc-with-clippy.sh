#!/bin/bash
# Cargo calls this in place of rustc for our own crates: see .cargo/config.toml. In debug builds, Clippy's driver
# compiles them, so that programs, tests and lints come from one compilation. It turns some optimisations off, so
# other profiles get rustc, and so does a toolchain without Clippy.
# Not sh: dash drops variables like CARGO_BIN_EXE_pvc-local.
case "$*" in
  */debug/build/*) clippy-driver --version >/dev/null 2>&1 && exec clippy-driver "$@" ;;
esac
exec "$@"
