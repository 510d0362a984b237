#!/usr/bin/python3
"""Measures what a large repository adds to the cost of a backup, a list, a restore and a prune. Exits with 1 on a regression.

    benches/system/backup-scale.py PROGRAMS        # a folder such as target/release

One host, and a VM of 4 MiB. The repository has 500 other VMs with 41 GiB and 30 backups each: 20 TiB and 15,000 backups. Their
index and trees are real, their chunks are not. Medians of nine runs. Needs root, and 4 GiB of disk space.
"""

import random
import statistics
import sys
import time
from pathlib import Path

from meter import Meter
from ratios import has_regressed
from rig.backups import KEY, Guest, add_repository, read_mib
from rig.cluster import local_cluster, volume
from rig.disks import MIB
from rig.large_repository import Filler
from rig.paths import LOGS
from rig.process import pvc, wait_for

RUNS = 9
COST_GOAL = 3
SECONDS_GOAL = 2
MEMORY_GOAL_MIB = 512
SLOW_TIMEOUT = 3600


def backup_cost(meter: Meter) -> float:
    assert read_mib(pvc("backup create small")) == 0
    return statistics.median(meter.seconds("pvc -q backup create small") for _ in range(RUNS))


def duration(line: str) -> float:
    began = time.monotonic()
    pvc(line, text=True)
    return time.monotonic() - began


def restore_duration() -> float:
    seconds = duration("backup restore small --disk small --as probe")
    volume("remove probe")
    return seconds


def show_slow(meter: Meter, name: str, line: str) -> None:
    began = time.monotonic()
    peak = meter.peak_mib(lambda: pvc(line, within=SLOW_TIMEOUT))
    print(f"{name}: {time.monotonic() - began:.0f} s, {peak} MiB of memory (goal: {MEMORY_GOAL_MIB} MiB)")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    with local_cluster(Path(sys.argv[1]), "--hosts 1", LOGS / "backup-scale") as hosts:
        meter = Meter(hosts)
        guest = Guest(hosts, "small")
        Path("small").write_bytes(bytes(512) + random.randbytes(4 * MIB - 512))
        guest.create("shared")
        vault = add_repository(hosts)
        pvc("backup create small")
        wait_for("an idle cluster", lambda: not pvc("task list --state running").get("tasks"))
        empty = backup_cost(meter)

        filler = Filler(vault, KEY)
        for number in range(500):
            filler.add_vm(number, 41, 30)
        show_slow(meter, "a backup on a host that has to read the whole index", "backup create small")
        large = backup_cost(meter)
        print(f"CPU time of a backup without changes: {empty:.2f} s in an empty repository, {large:.2f} s in the large one")
        waits = {
            "the list of one VM's backups": lambda: duration("backup list small"),
            "the list of all backups": lambda: duration("backup list"),
            "a whole restore": restore_duration,
        }
        for name, measure in waits.items():
            print(f"{name}: {statistics.median(measure() for _ in range(RUNS)):.2f} s (goal: {SECONDS_GOAL} s)")
        show_slow(meter, "a prune", "backup repository prune vault")
        assert int(pvc("backup repository info vault")["status"]["storedBytes"]) > 20 << 40, "the prune has failed"
        guest.restores("small")
    sys.exit(has_regressed("unchanged VM at 20 TiB", large / empty, COST_GOAL))


if __name__ == "__main__":
    main()
