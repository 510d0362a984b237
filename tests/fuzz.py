#!/usr/bin/python3
"""Runs libFuzzer on the readers of vzdump archives and sparse vmdk extents. It stops at a crash, and saves that input in DIRECTORY.

tests/fuzz.py DIRECTORY [SECONDS]     # for each reader; default: 600
"""

import os
import struct
import subprocess
import sys
from pathlib import Path

from rig.paths import CHECKOUT
from rig.vzdump import CLUSTER, write_vzdump

# Naming the target keeps these flags away from build scripts.
TARGET = "x86_64-unknown-linux-gnu"
COVERAGE = ["level=4", "inline-8bit-counters", "pc-table", "trace-compares"]


def sparse_extent() -> bytes:
    """Header, directory, one table, two grains of one sector, and the disk's size."""
    header = struct.pack("<4sIIQQ16xI8xQ", b"KDMV", 1, 1, 1024, 1, 512, 1).ljust(512, b"\0")
    directory, table = struct.pack("<I508x", 2), struct.pack("<I40xI2000x", 6, 7)
    return header + directory + table + b"x" * 1024 + struct.pack("<Q", 1024 * 512)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    directory, seconds = Path(sys.argv[1]).resolve(), int((sys.argv[2:] or ["600"])[0])
    flags = " ".join(["-Cpasses=sancov-module", *(f"-Cllvm-args=-sanitizer-coverage-{flag}" for flag in COVERAGE)])
    build = ["cargo", "build", "--release", "--locked", "--target", TARGET, "--target-dir", str(directory)]
    subprocess.run(build, cwd=CHECKOUT / "import/fuzz", env={**os.environ, "RUSTFLAGS": flags}, check=True)
    for reader in ("vzdump", "sparse"):
        (directory / reader).mkdir(exist_ok=True)
    write_vzdump(str(directory / "vzdump/first"), "memory: 64\n", b"x".ljust(2 * CLUSTER, b"\0"), with_checksums=False)
    (directory / "sparse/first").write_bytes(sparse_extent())
    for reader in ("vzdump", "sparse"):
        limits = [f"-max_total_time={seconds}", "-timeout=10", "-rss_limit_mb=1024", "-print_final_stats=1"]
        subprocess.run([directory / TARGET / "release" / reader, *limits, reader], cwd=directory, check=True)


if __name__ == "__main__":
    main()
