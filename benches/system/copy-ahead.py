#!/usr/bin/python3
"""Measures the final run of an import that was copied ahead, with 1 % of its data changed. Exits with 1 on a regression.

    benches/system/copy-ahead.py PROGRAMS [SIZE:DATA ...]        # in MiB; PROGRAMS is a folder such as target/release

One host with a directory pool. The changes are single blocks of 4 KiB, at random places. Needs root.
"""

import json
import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from ratios import has_regressed
from rig.cluster import Cluster, counter, local_cluster
from rig.disks import BLOCK, MIB, change_blocks, compare, make_disk
from rig.paths import LOGS
from rig.process import pvc, run

SENT_GOAL = 0.02
READ_GOAL = 1.01
DISKS = ["512:500", "1048576:500"]


@dataclass
class Cost:
    seconds: float
    read_bytes: int
    sent_bytes: int
    received_bytes: int
    peak_mib: int


def traffic(hosts: Cluster) -> dict[str, int]:
    """Of this machine's link to the cluster, with all headers."""
    host = hosts.status()["hosts"][0]["address"]
    device = json.loads(run(f"ip -j route get {host}"))[0]["dev"]
    return {way: int(Path(f"/sys/class/net/{device}/statistics/{way}_bytes").read_text()) for way in ("tx", "rx")}


def measure(hosts: Cluster, options: str) -> Cost:
    before = traffic(hosts)
    began = time.monotonic()
    peak_kib = 0
    with subprocess.Popen(f"pvc -q vm import a.conf {options}".split()) as client:
        # Its counters can be read until it is reaped.
        while not os.waitid(os.P_PID, client.pid, os.WEXITED | os.WNOWAIT | os.WNOHANG):
            found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{client.pid}/status").read_text())
            peak_kib = int(found[1]) if found else peak_kib
            time.sleep(0.05)
        read_bytes = counter(client.pid, "io", "rchar")
    if client.returncode:
        sys.exit("the import has failed")
    seconds = time.monotonic() - began
    after = traffic(hosts)
    return Cost(seconds, read_bytes, after["tx"] - before["tx"], after["rx"] - before["rx"], peak_kib >> 10)


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    sent: list[float] = []
    read: list[float] = []
    with local_cluster(Path(sys.argv[1]), "--hosts 1", LOGS / "copy-ahead") as hosts:
        (daemon,) = hosts.daemons().values()
        Path("a.conf").write_text("name: a\nmemory: 64\nvirtio0: lvm:disk\n")
        print("| disk, MiB | data, MiB | read | sent | received | time, over a plain import | peak memory: pvc, pvcd |")
        print("| --- " * 7 + "|")
        for disk in sys.argv[2:] or DISKS:
            size, data = map(int, disk.split(":"))
            make_disk("disk", size * MIB, data // 100, 100 * MIB)
            plain = measure(hosts, "")
            pvc("vm remove -y a")
            measure(hosts, "--ahead")
            change_blocks("disk", data * MIB // BLOCK // 100, seed=1)
            final = measure(hosts, "")
            compare("disk", hosts.image("a-root"))
            pvc("vm remove -y a")
            read.append(final.read_bytes / (data * MIB))
            sent.append(final.sent_bytes / (data * MIB))
            cells = f"{read[-1]:.2f}× | {sent[-1]:.2%} | {final.received_bytes / (data * MIB):.2%} | {final.seconds / plain.seconds:.2f}×"
            print(f"| {size} | {data} | {cells} | {final.peak_mib} MiB, {counter(daemon, 'status', 'VmHWM') >> 10} MiB |", flush=True)
    reads_more = has_regressed("read in the final run", max(read), READ_GOAL)
    sends_more = has_regressed("sent in the final run", max(sent), SENT_GOAL)
    sys.exit(reads_more or sends_more)


if __name__ == "__main__":
    main()
