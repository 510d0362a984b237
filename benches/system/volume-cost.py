#!/usr/bin/python3
"""Measures the CPU time of importing and exporting a raw disk, beside `qemu-img convert`. Exits with 1 on a regression.

    benches/system/volume-cost.py PROGRAMS [SIZE:DATA ...]        # in MiB; PROGRAMS is a folder such as target/release

One host with a directory pool. The time is that of `pvc` and `pvcd` together, the median of three runs. Needs root.
"""

import os
import statistics
import sys
from pathlib import Path

from ratios import has_regressed
from rig.cluster import counter, local_cluster, volume
from rig.disks import MIB, compare, make_disk
from rig.paths import LOGS
from rig.process import run

GOAL = 4
DISKS = ["500:500", "2048:500", "20480:500", "1048576:500", "20480:4000"]
# All three flush their result to the disk.
COMMANDS = [
    "qemu-img convert -t writeback -f raw -O raw disk converted",
    "pvc -q storage volume import a disk",
    "pvc -q storage volume export a exported",
]


def cpu_seconds(command: str, daemon: int) -> float:
    def used() -> float:
        ticks = sum(map(int, Path(f"/proc/{daemon}/stat").read_text().split()[13:17]))
        own = os.times()
        return own.children_user + own.children_system + ticks / os.sysconf("SC_CLK_TCK")

    # In a virtual machine, the first use of a page can cost more than the copy. Each command gets pages that were just freed.
    run("cp disk warm")
    run("rm warm")
    before = used()
    run(command)
    return used() - before


def measure(daemon: int) -> list[float]:
    seconds = [cpu_seconds(command, daemon) for command in COMMANDS]
    compare("disk", "exported")
    volume("remove a")
    run("rm converted exported")
    return seconds


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    ratios: dict[str, list[float]] = {"import": [], "export": []}
    with local_cluster(Path(sys.argv[1]), "--hosts 1", LOGS / "volume-cost") as hosts:
        (daemon,) = hosts.daemons().values()
        print("| disk, MiB | data, MiB | qemu-img | import | export | peak memory of pvcd |\n" + "| --- " * 6 + "|")
        for disk in sys.argv[2:] or DISKS:
            size, data = map(int, disk.split(":"))
            make_disk("disk", size * MIB, data // 10, 10 * MIB)
            rounds = [measure(daemon) for _ in range(3)]
            base, *ours = (float(statistics.median(runs)) for runs in zip(*rounds, strict=True))
            cells = " | ".join(f"{seconds:.2f} s ({seconds / base:.1f}×)" for seconds in ours)
            peak = counter(daemon, "status", "VmHWM") >> 10
            print(f"| {size} | {data} | {base:.2f} s | {cells} | {peak} MiB |", flush=True)
            for measured, seconds in zip(ratios.values(), ours, strict=True):
                measured.append(seconds / base)
    regressions = [name for name, measured in ratios.items() if has_regressed(name, statistics.median(measured), GOAL)]
    sys.exit(bool(regressions))


if __name__ == "__main__":
    main()
