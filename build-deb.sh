#!/bin/sh
# Builds the Debian packages into the parent directory. `make deb` does the work.
set -eu
cd "$(dirname "$0")"
make deb DEBS=..
