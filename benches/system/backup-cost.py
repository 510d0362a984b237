#!/usr/bin/python3
"""Measures the CPU time of backups and restores beside restic, and a guest's write latency. Exits with 1 on a regression.

    benches/system/backup-cost.py PROGRAMS        # a folder such as target/release

One host, a directory pool, and a running VM whose disk has Debian in ext4. PVC's time is that of `pvc` and of all processes on the
host, with the guest's QEMU. Medians of three runs, each with a new repository. Needs root.
"""

import os
import re
import shutil
import statistics
import sys
from pathlib import Path

from meter import Meter
from ratios import has_regressed
from rig.backups import KEY, Guest, add_repository, ended, read_mib
from rig.cluster import Cluster, local_cluster, volume
from rig.disks import MIB, compare, make_disk
from rig.paths import CHECKOUT, LOGS
from rig.process import pvc, run, wait_for

GOALS = {"first backup": 0.5, "1 % changed": 0.15, "restore": 0.8}
SIZE = 2048 * MIB
MEMORY_GOAL_MIB = 512
RESTIC = f"restic -q -r restic --password-file {KEY} --cache-dir restic-cache"


def new_repository(hosts: Cluster) -> None:
    wait_for("an idle repository", lambda: [pvc("backup repository remove vault")])
    shutil.rmtree(hosts.folder / "shared/vault")
    add_repository(hosts)
    wait_for("the cluster's own backup", lambda: pvc("backup list").get("backups"))


def one_round(hosts: Cluster, meter: Meter, guest: Guest) -> list[tuple[float, float]]:
    new_repository(hosts)
    run(f"{RESTIC} init")
    both = ["pvc -q backup create disk", f"{RESTIC} backup disk"]
    first = (meter.seconds(both[0]), meter.seconds(both[1]))
    # Real data, which neither compresses to nothing nor is in the repository.
    for _ in range(SIZE // MIB // 100):
        offset, data = guest.numbers.randrange(1, SIZE // MIB) * MIB, guest.numbers.randbytes(MIB)
        (hosts.folder / "shared/pattern").write_bytes(data)
        guest.virsh(*guest.io([f"write -q -s /var/lib/pvc/volumes/shared/pattern {offset} {MIB}"]))
        with open("disk", "r+b") as file:
            os.pwrite(file.fileno(), data, offset)
    changed = (meter.seconds(both[0]), meter.seconds(both[1]))
    restored = (meter.seconds("pvc -q backup restore disk --disk disk --as probe"), meter.seconds(f"{RESTIC} restore latest -t out"))
    compare("disk", hosts.image("probe"))
    volume("remove probe")
    run("rm -r restic restic-cache out")
    return [first, changed, restored]


def latency(guest: Guest) -> str:
    """Of single writes of 4 KiB to places with data, as QEMU counts it."""
    offsets = [guest.numbers.randrange(1, 100_000) * 4096 for _ in range(300)]
    *writes, flush = guest.io([*(f"aio_write -q -P 7 {offset} 4096" for offset in offsets), "aio_flush"])
    stats = guest.virsh(*(command for write in writes for command in (write, flush, "domblkstat disk vda")))
    totals = [int(total) / 1e6 for total in re.findall(r"wr_total_times (\d+)", stats)]
    each = sorted(after - before for before, after in zip(totals, totals[1:], strict=False))
    return f"median {statistics.median(each):.2f} ms, 99 % within {each[len(each) * 99 // 100]:.2f} ms"


def show_latencies(hosts: Cluster, guest: Guest) -> None:
    print("a guest's writes, without a backup:", latency(guest))
    new_repository(hosts)
    pvc("backup plan add slow --rate 20M --volumes false")
    pvc("backup plan run slow")
    (task,) = wait_for("a backup", lambda: [it for it in pvc("task list vm/disk -s running").get("tasks", []) if it["stage"] == "transfer"])
    print("during a backup at 20 MiB/s:", latency(guest))
    assert pvc(f"task info {task['meta']['name']}")["stage"] == "transfer", "the backup has ended too early"
    ended(task)
    pvc("backup plan remove slow")


def sparse_disk(hosts: Cluster, meter: Meter, size: int) -> tuple[float, int]:
    new_repository(hosts)
    name, seconds = f"sparse{size >> 30}", []
    make_disk(name, size, 50, 10 * MIB)
    with open(name, "r+b") as file:
        file.write(bytes(512))
    Guest(hosts, name).create("shared")
    peak = meter.peak_mib(lambda: seconds.append(meter.seconds(f"pvc -q backup create {name}")))
    assert read_mib(pvc(f"backup create {name}")) == 0
    pvc(f"vm stop {name}")
    return seconds[0], peak


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    root, ratios = run(f"{CHECKOUT}/scripts/debian-root.sh trixie").strip(), {}
    with local_cluster(Path(sys.argv[1]), "--hosts 1", LOGS / "backup-cost") as hosts:
        meter, guest = Meter(hosts), Guest(hosts, "disk")
        run(f"mke2fs -q -t ext4 -d {root} disk {SIZE >> 10}")
        guest.create("shared")
        add_repository(hosts)
        rounds = [one_round(hosts, meter, guest) for _ in range(3)]
        print(f"{os.stat('disk').st_blocks >> 11} MiB of data; {run('restic version').split(' compiled')[0]}")
        print("| | restic | PVC | ratio | goal |\n" + "| --- " * 5 + "|")
        for (name, goal), runs in zip(GOALS.items(), zip(*rounds, strict=True), strict=True):
            ours, theirs = (statistics.median(seconds) for seconds in zip(*runs, strict=True))
            print(f"| {name} | {theirs:.2f} s | {ours:.2f} s | {ours / theirs:.2f}× | {goal}× |")
            ratios[name] = ours / theirs
        show_latencies(hosts, guest)
        pvc("vm stop disk")
        for size in [1 << 30, 1 << 40]:
            seconds, peak = sparse_disk(hosts, meter, size)
            print(f"500 MiB in a disk of {size >> 30} GiB: {seconds:.2f} s, {peak} MiB of memory (goal: {MEMORY_GOAL_MIB} MiB)")
    regressions = [name for name, ratio in ratios.items() if has_regressed(name, ratio, GOALS[name])]
    sys.exit(bool(regressions))


if __name__ == "__main__":
    main()
