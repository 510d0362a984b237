#!/usr/bin/python3
"""Measures how long a guest is gone when its host dies, on a local cluster of its own, which it removes again.

    scripts/failover.py [--runs N] [--dead-runs N] [--ceph-runs N] [--name NAME] [--guest DIR]
                        [--profile PROFILE] [--logs DIR]

Needs root and what `make demo` has built. Each run cuts the power of the host that the guest runs on and waits for the
guest's first words on its console elsewhere: first with the host's BMC alive, then with one that dies before its host,
where all hosts are set to stop their guests when they are cut off, and last with a dead BMC and a disk in Ceph. From
outside `pvcd` the processes of all hosts are looked at all the while: a guest that runs twice ends the measurement. Prints
a table of each; ends with 1 where a target is missed, and with 2 where a guest ran twice.
"""

import argparse
import datetime
import glob
import json
import os
import shutil
import subprocess
import sys
import threading
import time

TARGETS = (("half of all runs", 0.50, 3.5), ("99 of 100 runs", 0.99, 10.0))
DEAD_BMC_TARGETS = (("half of all runs", 0.50, 20.0),)
CEPH_TARGETS = (("half of all runs", 0.50, 7.0),)
PATIENCE_SECONDS = 90
VM = "demo1"
# The part of a command line by which qemu's processes are recognized.
EMULATOR = b"qemu-system"


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--dead-runs", type=int, help="with a dead BMC; as many as --runs unless it is said")
    parser.add_argument("--ceph-runs", type=int, default=10, help="with a dead BMC and Ceph")
    parser.add_argument("--name", default="failover")
    parser.add_argument("--profile", default="release", help="which build of the programs")
    parser.add_argument("--guest", default="target/guest")
    parser.add_argument("--state", default="/var/lib/pvc-local", help="where local clusters keep their state")
    parser.add_argument("--logs", default="target/failover", help="where the daemons' logs are kept afterwards")
    return parser.parse_args()


class Cluster:
    """A local cluster, by the programs that people use."""

    def __init__(self, name, profile):
        self.name = name
        self.bin = os.path.join(os.environ.get("CARGO_TARGET_DIR", "target"), profile)

    def local(self, *words, check=True):
        command = [f"{self.bin}/pvc-local", "--name", self.name, *words]
        return subprocess.run(command, check=check, stdout=sys.stderr)

    def keep_logs(self, state, folder):
        """What the daemons have said, for whoever wants to know why something took its time."""
        os.makedirs(folder, exist_ok=True)
        for log in glob.glob(f"{state}/{self.name}/hosts/*/var-log-pvc/pvcd.log"):
            shutil.copyfile(log, f"{folder}/{log.split('/')[-3]}.log")

    def pvc(self, *words):
        command = [f"{self.bin}/pvc", "--connection", self.name, *words]
        done = subprocess.run(command, capture_output=True, text=True)
        return done.stdout if done.returncode == 0 else ""

    def get(self, *words):
        text = self.pvc(*words, "-o", "json")
        return json.loads(text) if text else {}

    def vm(self):
        return self.get("vm", "info", VM)

    def node(self, name):
        return self.get("node", "info", name)

    def nodes(self):
        return self.get("node", "list").get("nodes", [])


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


def wait_for(what, look):
    end = time.time() + PATIENCE_SECONDS
    while time.time() < end:
        found = look()
        if found:
            return found
        time.sleep(0.05)
    raise SystemExit(f"gave up after {PATIENCE_SECONDS} s: {what}")


def last_words(cluster):
    own = [line for line in cluster.pvc("vm", "log", VM, "--lines", "20").splitlines() if "PVC " in line]
    return own[-1] if own else ""


def placed_on(vm):
    return vm.get("status", {}).get("placement", {}).get("node", "")


def phase(vm):
    return vm.get("status", {}).get("phase", "")


def rely_on_guards(cluster):
    """All hosts stop their guests when they are cut off."""
    for name in names(cluster):
        cluster.pvc("node", "update", name, "--isolation", "stop")
    wait_for("all guards are armed", lambda: guarded(cluster))


def names(cluster):
    return [node["meta"]["name"] for node in cluster.nodes()]


def guarded(cluster):
    nodes = cluster.nodes()
    return nodes and all("guard" in node["status"] for node in nodes)


def start_on_ceph(cluster, options):
    """A new cluster, with a guest that writes to a disk in Ceph."""
    cluster.local("down", check=False)
    cluster.local("up", "--ceph")
    shutil.copytree(options.guest, f"{options.state}/{cluster.name}/shared/guest")
    guest = "/var/lib/pvc/volumes/shared/guest"
    create = f"vm create {VM} --disk {VM}:64M,pool=vms --vcpus 1 --memory 160M --start"
    boot = f"--kernel {guest}/vmlinuz --initrd {guest}/initramfs.cpio"
    cluster.pvc(*create.split(), *boot.split(), "--cmdline", "console=ttyS0 quiet no_timer_check pvc.write=vda")
    wait_for("its first words", lambda: last_words(cluster))


def ceph_is_healthy(cluster):
    """Ceph remembers slow heartbeats for a quarter of an hour."""
    lines = cluster.pvc("storage", "status").splitlines()
    return lines and all("OSD_SLOW_PING" in line for line in lines if line.startswith("- "))


def run(cluster, wanted_proof):
    """One death; the seconds of each part, measured from it. For any proof but `power`, the BMC dies first."""
    host = placed_on(cluster.vm())
    dead_bmc = wanted_proof != "power"
    if wanted_proof == "lease":
        wait_for("all guards are armed", lambda: guarded(cluster))
    if wanted_proof == "storage":
        wait_for("Ceph is healthy", lambda: ceph_is_healthy(cluster))
    if dead_bmc:
        cluster.local("kill", host, "--what", "bmc")
    died = time.time()
    cluster.local("kill", host, "--what", "host")
    ended = time.time()
    elsewhere = lambda vm: vm if placed_on(vm) not in ("", host) else None
    moved = wait_for("the guest is placed elsewhere", lambda: elsewhere(cluster.vm()))
    fenced = cluster.node(host)["status"]
    if "fence" not in fenced:
        raise SystemExit(f"{host} is not fenced, and {VM} is on {placed_on(moved)}: {fenced}")
    runs = lambda vm: elsewhere(vm) if phase(vm).endswith("RUNNING") else None
    running = wait_for("it runs there", lambda: runs(cluster.vm()))
    # The console log on that host may end with lines from an earlier stay.
    stale = last_words(cluster)
    wait_for("its first words", lambda: last_words(cluster) != stale)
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
    cluster.local("start", host)
    wait_for("the host is back", lambda: "RETURNED" in str(cluster.node(host).get("status", {}).get("fence", {})))
    cluster.pvc("node", "ready", host, "--no-return")
    return parts


def quantile(values, share):
    values = sorted(values)
    return values[min(len(values) - 1, int(share * len(values)))]


def table(what, runs, targets):
    """Prints it; whether a target is missed."""
    print(f"| {len(runs)} deaths of the guest's host, {what}, seconds from its death | p50 | p99 | most |")
    print("| --- | --- | --- | --- |")
    for part in runs[0]:
        values = [parts[part] for parts in runs]
        print(f"| {part} | {quantile(values, 0.5):.2f} | {quantile(values, 0.99):.2f} | {max(values):.2f} |")
    missed = False
    for name, share, target in targets:
        measured = quantile([parts["runs"] for parts in runs], share)
        word = "met" if measured <= target else "MISSED"
        print(f"{name} within {target:g} s: {measured:.2f} s, {word}")
        missed |= measured > target
    return missed


def main():
    options = arguments()
    dead_runs = options.runs if options.dead_runs is None else options.dead_runs
    cluster = Cluster(options.name, options.profile)
    watches = []

    def watched(count, proof):
        if not count:
            return []
        watch = Watch(cluster.vm()["meta"]["uid"])
        watches.append(watch)
        watch.start()
        parts = [run(cluster, proof) for _ in range(count)]
        watch.over.set()
        return parts

    try:
        if options.runs or dead_runs:
            cluster.local("demo", "--guest", options.guest)
        runs = watched(options.runs, "power")
        if dead_runs:
            rely_on_guards(cluster)
        dead = watched(dead_runs, "lease")
        if options.ceph_runs:
            cluster.keep_logs(options.state, f"{options.logs}/without-ceph")
            start_on_ceph(cluster, options)
        ceph = watched(options.ceph_runs, "storage")
    finally:
        cluster.keep_logs(options.state, options.logs)
        cluster.local("down", check=False)
    print("Without KVM the guest's own boot takes some 5 s of `speaks`; the targets are for `runs`.")
    missed = bool(runs) and table("its BMC alive", runs, TARGETS)
    missed |= bool(dead) and table("its BMC dead too", dead, DEAD_BMC_TARGETS)
    missed |= bool(ceph) and table("its BMC dead too, its disk in Ceph", ceph, CEPH_TARGETS)
    looks, twice = sum(watch.looks for watch in watches), sum(watch.twice for watch in watches)
    print(f"looked {looks} times for a guest that runs twice: {twice} times found")
    if twice:
        return 2
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
