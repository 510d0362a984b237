#!/usr/bin/python3
"""Measures how soon the VMs of a dead host run again after its fence, beside the same starts by virsh. Exits with 1 on a regression.

    benches/system/full-host-failover.py PROGRAMS [RUNS]        # PROGRAMS is a folder such as target/release

Three hosts and 50 VMs, or as many as one host takes. Each has a disk and a NIC, and no operating system. Needs root.
"""

import datetime
import os
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ratios import has_regressed
from rig.cluster import Cluster, local_cluster
from rig.paths import LOGS
from rig.process import command, pvc, wait_for

VCPUS_PER_CPU = 16
VMS = [f"vm{number}" for number in range(min(50, VCPUS_PER_CPU * (os.cpu_count() or 1)))]
GOAL = 1.25
# Halts for good. Firmware that finds nothing to boot would keep a processor busy.
BOOT_SECTOR = b"\xfa\xf4".ljust(510, b"\0") + b"\x55\xaa"
HOST = "hv3"


def seconds(timestamp: str) -> float:
    return datetime.datetime.fromisoformat(timestamp).timestamp()


def states() -> dict[str, Any]:
    return {vm["meta"]["name"]: vm["status"] for vm in pvc("vm list")["vms"]}


def for_each_vm(line: str) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda vm: pvc(line.format(vm=vm)), VMS))


def create(hosts: Cluster) -> None:
    pvc("network add 1 -d lan --domain lan.test --subnet 10.1.0.0/24 --gateway 10.1.0.1")
    for_each_vm("storage volume add {vm} 1M")
    for_each_vm("vm create {vm} --vcpus 1 --memory 16M --disk {vm} --nic network=1")
    for vm in VMS:
        with open(hosts.image(vm), "r+b") as disk:
            disk.write(BOOT_SECTOR)


def recovery_seconds(hosts: Cluster) -> float:
    for_each_vm(f"vm start {{vm}} --node {HOST}")
    hosts.local(f"kill {HOST} --what host")
    proof: Any = wait_for("the fence", lambda: pvc(f"node info {HOST}")["status"].get("fence", {}).get("proof"))
    # Its boot would take a processor.
    hosts.local(f"kill {HOST} --what bmc")

    def all_run() -> list[Any]:
        found = list(states().values())
        return found if all(vm["placement"]["node"] != HOST and vm["phase"].endswith("RUNNING") for vm in found) else []

    return max(seconds(vm["observed"]["since"]) for vm in wait_for("the VMs", all_run, every=2)) - seconds(proof["time"])


def virsh_seconds(hosts: Cluster) -> float:
    """Starts each VM where it has just been recovered, as a guest that is not PVC's."""
    nodes = {vm: status["placement"]["node"] for vm, status in states().items()}
    shared = hosts.folder / "shared"
    for vm in VMS:
        document = re.sub(r"<(uuid|metadata|seclabel)[ >].*?</\1>", "", pvc(f"vm dump {vm}", text=True), flags=re.DOTALL)
        (shared / f"{vm}.xml").write_text(document.replace(f"<name>{vm}<", f"<name>bare-{vm}<"))
    for_each_vm("vm stop {vm}")

    def on_each_node(line: str) -> None:
        def run_on(node: str) -> None:
            names = "\n".join(vm for vm in VMS if nodes[vm] == node)
            command(*hosts.command.split(), "exec", node, *f"xargs -P 0 -I VM virsh -q {line}".split(), text=names, within=300)

        with ThreadPoolExecutor() as pool:
            list(pool.map(run_on, set(nodes.values())))

    began = time.monotonic()
    on_each_node("create /var/lib/pvc/volumes/shared/VM.xml")
    took = time.monotonic() - began
    on_each_node("destroy bare-VM")
    return took


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    ratios = []
    with local_cluster(Path(sys.argv[1]), "", LOGS / "full-host-failover") as hosts:
        hosts.set_bmcs()
        create(hosts)
        for _ in range(int(sys.argv[2]) if sys.argv[2:] else 3):
            recovery = recovery_seconds(hosts)
            bare = virsh_seconds(hosts)
            print(f"PVC {recovery:.1f} s, virsh {bare:.1f} s", flush=True)
            ratios.append(recovery / bare)
            hosts.local(f"start {HOST}")
            wait_for("the host is back", lambda: pvc(f"node ready {HOST} --no-return"))
    sys.exit(has_regressed("VMs run again", statistics.median(ratios), GOAL))


if __name__ == "__main__":
    main()
