#!/usr/bin/python3
"""Measures client networks on a local cluster of its own, with a router upstream, which it removes again.

    benches/system/network.py PROGRAMS [--only PART,…] [--runs N] [--moves N] [--deaths N] [--keep]

Needs root. Founds four hosts (three coordinators and a plain hypervisor), a network, and
three guests in it on three hosts; then each part looks at one thing, in this order:

    calm addresses reach names routes handover death upstream migration restart rules live thousand

Prints a table of all that was measured, with the goals. Ends with 1 where a result is wrong or a part did not get to its end.
"""

import argparse
import os
import shutil
import sys
import time
import traceback
from pathlib import Path

from netbench import parts, scale
from netbench.bench import Bench
from rig.builds import build_guest
from rig.cluster import local_cluster
from rig.paths import LOGS

PARTS = {
    part.__name__: part
    for part in (
        parts.calm,
        parts.addresses,
        parts.reach,
        parts.names,
        parts.routes,
        parts.handover,
        parts.death,
        parts.upstream,
        parts.migration,
        parts.restart,
        scale.rules,
        scale.live,
        scale.thousand,
    )
}


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", help="these parts alone, with commas between them")
    parser.add_argument("--runs", type=int, default=5, help="of hand-overs and cuts")
    parser.add_argument("--moves", type=int, default=20, help="of a guest, live")
    parser.add_argument("--deaths", type=int, default=2, help="of the primary's host")
    parser.add_argument("--networks", type=int, default=1000)
    parser.add_argument("--live", type=int, default=200)
    parser.add_argument("--keep", action="store_true", help="wait for Enter before the cluster is removed")
    parser.add_argument("programs", type=Path, help="a folder such as target/release")
    options = parser.parse_args()
    options.parts = options.only.split(",") if options.only else list(PARTS)
    strange = [part for part in options.parts if part not in PARTS]
    if strange:
        parser.error(f"there is no part {strange[0]!r}; the parts are {' '.join(PARTS)}")
    return options


def measure(bench, options):
    began = time.monotonic()
    try:
        bench.found()
        for name in options.parts:
            print(f"{name}:", flush=True)
            try:
                PARTS[name](bench)
            except Exception as error:
                if os.environ.get("NETBENCH_TRACE"):
                    traceback.print_exc()
                bench.report.broken(name, error)
                bench.cluster.local("heal")
    except Exception as error:
        bench.report.broken("the cluster", error)
    print(f"{time.monotonic() - began:.0f} s on {os.cpu_count()} processors, guests without KVM")
    bench.report.table()


def main():
    options = arguments()
    guest = build_guest(options.programs.resolve())
    with local_cluster(options.programs, "--hosts 4 --voters 3", LOGS / "network") as hosts:
        shutil.copytree(guest, hosts.folder / "shared/guest")
        bench = Bench(options, hosts)
        measure(bench, options)
        if options.keep:
            input(f"Use `{hosts.command}` and `XDG_CONFIG_HOME={Path.cwd()} pvc`. Enter removes the cluster. ")
    return int(bench.report.failed)


if __name__ == "__main__":
    sys.exit(main())
