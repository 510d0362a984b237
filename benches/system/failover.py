#!/usr/bin/python3
"""Measures how long a guest is gone when its host dies, on a local cluster of its own, which it removes again.

    benches/system/failover.py PROGRAMS [--runs N] [--dead-runs N] [--ceph-runs N]

Needs root. Each run cuts the power of the host that the guest runs on and waits for the
guest's first words on its console elsewhere: first with the host's BMC alive, then with a hung kernel in place of the power
cut, then with a BMC that dies before its host, where all hosts are set to stop their guests when they are cut off, and last with a dead BMC and a disk in Ceph. From
outside `pvcd` the processes of all hosts are looked at all the while: a guest that runs twice ends the measurement. Prints
a table of each, with its goals; ends with 2 where a guest ran twice.
"""

import argparse
import datetime
import glob
import shutil
import sys
import threading
import time
from pathlib import Path

from rig.builds import build_guest
from rig.cluster import local_cluster
from rig.paths import LOGS
from rig.process import pvc, wait_for

TARGETS = (("half of all runs", 0.50, 3.5), ("99 of 100 runs", 0.99, 10.0))
FENCE_DELAY = 30.0
DELAYED_TARGETS = (("half of all runs", 0.50, FENCE_DELAY + 2),)
DEAD_BMC_TARGETS = (("half of all runs", 0.50, FENCE_DELAY + 10),)
# Often, because the time until the guest speaks is measured by polling.
POLLING = {"within": 90, "every": 0.05}
VM = "demo1"
# The part of a command line by which qemu's processes are recognized.
EMULATOR = b"qemu-system"


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--dead-runs", type=int, help="with a hung kernel, and with a dead BMC; as many as --runs unless it is said")
    parser.add_argument("--ceph-runs", type=int, default=10, help="with a dead BMC and Ceph")
    parser.add_argument("programs", type=Path, help="a folder such as target/release")
    return parser.parse_args()


def vm_info():
    return pvc("vm info", VM)


def node_status(name):
    return pvc("node info", name)["status"]


class Watch(threading.Thread):
    """Looks at the emulators of the whole machine, past all daemons: the same guest never runs twice."""

    def __init__(self, uid):
        super().__init__(daemon=True)
        self.uid = uid.encode()
        self.looks = 0
        self.twice = 0
        self.over = threading.Event()

    def run(self):
        while not self.over.wait(0.05):
            found = 0
            for path in glob.glob("/proc/[0-9]*/cmdline"):
                try:
                    with open(path, "rb") as file:
                        words = file.read()
                    with open(path.replace("cmdline", "stat"), "rb") as file:
                        state = file.read().rsplit(b") ", 1)[1][:1]
                except OSError:
                    continue
                found += EMULATOR in words and self.uid in words and state not in b"ZX"
            self.looks += 1
            self.twice += found > 1


def seconds(timestamp):
    return datetime.datetime.fromisoformat(timestamp.replace("Z", "+00:00")).timestamp()


def last_words():
    own = [line for line in pvc(f"vm log {VM} --lines 20", text=True).splitlines() if "PVC " in line]
    return own[-1] if own else ""


def placed_on(vm):
    return vm.get("status", {}).get("placement", {}).get("node", "")


def phase(vm):
    return vm.get("status", {}).get("phase", "")


def rely_on_guards(cluster):
    """All hosts stop their guests when they are cut off."""
    for name in cluster.daemons():
        pvc(f"node update {name} --isolation stop")
    wait_for("all guards are armed", guarded, **POLLING)


def guarded():
    nodes = pvc("node list")["nodes"]
    return nodes and all("guard" in node["status"] for node in nodes)


def start_on_ceph(cluster, built_guest):
    """Starts a guest that writes to a disk in Ceph."""
    shutil.copytree(built_guest, cluster.folder / "shared/guest")
    guest = "/var/lib/pvc/volumes/shared/guest"
    create = f"vm create {VM} --disk {VM}:64M,pool=vms --vcpus 1 --memory 160M --start"
    boot = f"--kernel {guest}/vmlinuz --initrd {guest}/initramfs.cpio"
    pvc(f"{create} {boot} --cmdline", "console=ttyS0 quiet no_timer_check pvc.write=vda")
    wait_for("its first words", last_words, **POLLING)


def ceph_is_healthy():
    """Ceph remembers slow heartbeats for a quarter of an hour."""
    lines = pvc("storage status", text=True).splitlines()
    return lines and all("OSD_SLOW_PING" in line for line in lines if line.startswith("- "))


def run(cluster, wanted_proof, hangs):
    """One death; the seconds of each part, measured from it. For any proof but `power`, the BMC dies first."""
    host = placed_on(vm_info())
    dead_bmc = wanted_proof != "power"
    if wanted_proof == "lease":
        wait_for("all guards are armed", guarded, **POLLING)
    if wanted_proof == "storage":
        wait_for("Ceph is healthy", ceph_is_healthy, **POLLING)
    if dead_bmc:
        cluster.local(f"kill {host} --what bmc")
    died = time.time()
    if hangs:
        # Nothing answers, and the power stays on.
        cluster.local(f"cut {host}")
    else:
        cluster.local(f"kill {host} --what host")
    ended = time.time()
    elsewhere = lambda vm: vm if placed_on(vm) not in ("", host) else None
    moved = wait_for("the guest is placed elsewhere", lambda: elsewhere(vm_info()), **POLLING)
    fenced = node_status(host)
    if "fence" not in fenced:
        raise SystemExit(f"{host} is not fenced, and {VM} is on {placed_on(moved)}: {fenced}")
    runs = lambda vm: elsewhere(vm) if phase(vm).endswith("RUNNING") else None
    running = wait_for("it runs there", lambda: runs(vm_info()), **POLLING)
    # The console log on that host may end with lines from an earlier stay.
    stale = last_words()
    wait_for("its first words", lambda: last_words() != stale, **POLLING)
    spoke = time.time()
    parts = {
        "detected": seconds(fenced["since"]) - died,
        "fenced and placed": seconds(fenced["fence"]["proof"]["time"]) - died,
        "runs": seconds(running["status"]["observed"]["since"]) - died,
        "speaks": spoke - died,
    }
    proof = fenced["fence"]["proof"]["kind"].removeprefix("PROOF_KIND_").lower()
    if dead_bmc and proof != wanted_proof:
        raise SystemExit(f"{host} is fenced by {proof}, and its BMC is dead")
    told = ", ".join(f"{name} {value:.2f}" for name, value in parts.items())
    print(
        f"{host} died (cut in {ended - died:.2f} s): {told}; {host} -> {placed_on(moved)} by {proof}", file=sys.stderr
    )
    if hangs:
        cluster.local("heal")
    cluster.local(f"start {host}")
    wait_for("the host is back", lambda: "RETURNED" in str(node_status(host).get("fence", {})), **POLLING)
    pvc(f"node ready {host} --no-return")
    return parts


def quantile(values, share):
    values = sorted(values)
    return values[min(len(values) - 1, int(share * len(values)))]


def table(what, runs, targets):
    if not runs:
        return
    print(f"| {len(runs)} deaths of the guest's host, {what}, seconds from its death | p50 | p99 | most |")
    print("| --- | --- | --- | --- |")
    for part in runs[0]:
        values = [parts[part] for parts in runs]
        print(f"| {part} | {quantile(values, 0.5):.2f} | {quantile(values, 0.99):.2f} | {max(values):.2f} |")
    for name, share, target in targets:
        measured = quantile([parts["runs"] for parts in runs], share)
        word = "met" if measured <= target else "MISSED"
        print(f"{name} within {target:g} s: {measured:.2f} s, {word}")


def main():
    options = arguments()
    dead_runs = options.runs if options.dead_runs is None else options.dead_runs
    guest = build_guest(options.programs.resolve())
    watches = []

    def watched(cluster, count, proof, hangs=False):
        if not count:
            return []
        watch = Watch(vm_info()["meta"]["uid"])
        watches.append(watch)
        watch.start()
        parts = [run(cluster, proof, hangs) for _ in range(count)]
        watch.over.set()
        return parts

    runs, hung, dead, ceph = [], [], [], []
    if options.runs or dead_runs:
        with local_cluster(options.programs, f"--guest {guest}", LOGS / "failover", start="demo") as cluster:
            runs = watched(cluster, options.runs, "power")
            hung = watched(cluster, dead_runs, "power", hangs=True)
            if dead_runs:
                rely_on_guards(cluster)
            dead = watched(cluster, dead_runs, "lease")
    if options.ceph_runs:
        with local_cluster(options.programs, "--ceph", LOGS / "failover-ceph") as cluster:
            start_on_ceph(cluster, guest)
            ceph = watched(cluster, options.ceph_runs, "storage")
    print("Without KVM the guest's own boot takes some 5 s of `speaks`; the targets are for `runs`.")
    table("its BMC alive", runs, TARGETS)
    table("its kernel hung", hung, DELAYED_TARGETS)
    table("its BMC dead too", dead, DEAD_BMC_TARGETS)
    table("its BMC dead too, its disk in Ceph", ceph, DELAYED_TARGETS)
    looks, twice = sum(watch.looks for watch in watches), sum(watch.twice for watch in watches)
    print(f"looked {looks} times for a guest that runs twice: {twice} times found")
    if twice:
        return 2
    return 0


if __name__ == "__main__":
    sys.exit(main())
