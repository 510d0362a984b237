#!/bin/bash
# Builds the web interface into webui/dist. Its types come from the API's description, which pvc-api prints.
# The manual goes into webui/dist/manual.
#
#   scripts/build-webui.sh PROGRAMS       # a folder such as target/release
set -euo pipefail

PVC_PROGRAMS=$(realpath "${1:?the folder with pvc-api}")
export PVC_PROGRAMS
cd "$(dirname "$0")/../webui"
[ node_modules/.package-lock.json -nt package-lock.json ] || npm ci
npm run --silent build
cd ..
/usr/bin/python3 -m mkdocs build --site-dir webui/dist/manual
