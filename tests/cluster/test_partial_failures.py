"""Failures as real switches, BMCs, disks and storage servers have them, with drawn hosts and times. PVC_SEED draws others.

No VM may run twice, only the failure's victim may lose its VM or its power, and a fault must name each outage within a minute.
"""

import contextlib
import os
import random
import time
from pathlib import Path

import pytest

from rig.process import command, pvc, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]

SHARED = "/var/lib/pvc/volumes/shared"
HOSTS = ["hv1", "hv2", "hv3"]
FENCE_DELAY = 30
# A host's silence begins with its last heartbeat, and ends when TCP has found the link again.
PAUSE_HARMLESS_MAX = FENCE_DELAY - 5


def faults():
    return {fault["meta"]["name"]: fault["message"] for fault in pvc("cluster fault list")["faults"]}


def boots():
    return {node["meta"]["name"]: node["status"]["bootId"] for node in pvc("node list")["nodes"]}


class Site:
    """Each host has a VM, which has its name."""

    def __init__(self, hosts):
        self.local = hosts.local
        for host in HOSTS:
            pvc(f"vm create {host} --vcpus 1 --memory 32M --disk {host}:4M --home {host} --start")
        self.uids = {vm["meta"]["name"]: vm["meta"]["uid"] for vm in pvc("vm list")["vms"]}
        self.first_emulators, self.first_boots = self.emulators(), boots()

    def emulators(self):
        found = {vm: [] for vm in self.uids}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                words = (process / "cmdline").read_text().split("\0")
                for vm, uid in self.uids.items():
                    if "qemu-system" in words[0] and uid in words:
                        found[vm].append(process.name)
        return found

    def assert_none_runs_twice(self):
        # QEMU forks while it starts.
        if any(len(processes) > 1 for processes in self.emulators().values()):
            time.sleep(0.5)
            assert all(len(processes) <= 1 for processes in self.emulators().values())

    def watch(self, seconds):
        print(f"for {seconds:.0f} s")
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            self.assert_none_runs_twice()
            time.sleep(0.2)

    def until(self, what, probe, within):
        return wait_for(what, lambda: self.assert_none_runs_twice() or probe(), within=within, every=0.5)

    def raises(self, fault):
        return self.until(fault, lambda: faults().get(fault), within=60)

    def runs_elsewhere(self, host):
        status = pvc(f"vm info {host}")["status"]
        return status["phase"] == "VM_PHASE_RUNNING" and status["placement"]["node"] != host

    def assert_heals(self, victims):
        def is_well():
            phases = {vm["status"]["phase"] for vm in pvc("vm list")["vms"]}
            return phases == {"VM_PHASE_RUNNING"} and set(faults()) <= {"vms-restarted"}

        self.until("all is well", is_well, within=180)
        print(pvc("cluster incidents", text=True))
        emulators, booted = self.emulators(), boots()
        for host in set(HOSTS) - set(victims):
            assert (emulators[host], booted[host]) == (self.first_emulators[host], self.first_boots[host]), host


@pytest.fixture
def draw(request):
    return random.Random(f"{os.environ.get('PVC_SEED', 1)} {request.node.name}")


@pytest.fixture
def hosts(start_cluster):
    hosts = start_cluster()
    hosts.set_bmcs()
    return hosts


def test_pauses_below_the_delay(hosts, draw):
    site = Site(hosts)
    for host in draw.sample(HOSTS, 3):
        site.local(f"cut {host}")
        site.watch(draw.uniform(1, PAUSE_HARMLESS_MAX))
        site.local("heal")
        site.assert_heals(victims=[])


def test_a_pause_above_the_delay(hosts, draw):
    site, host = Site(hosts), draw.choice(HOSTS)
    site.local(f"cut {host}")
    site.watch(draw.uniform(FENCE_DELAY + 10, 60))
    assert site.runs_elsewhere(host)
    site.local("heal")
    site.assert_heals(victims=[host])


def test_hosts_return_one_by_one_after_a_reboot_of_the_switch(hosts, draw):
    site = Site(hosts)
    for host in HOSTS:
        site.local(f"cut {host}")
    for host in draw.sample(HOSTS, 3):
        site.watch(draw.uniform(10, 60))
        site.local(f"heal {host}")
    site.assert_heals(victims=[])


def test_a_slow_bmc(hosts, draw):
    site, host = Site(hosts), draw.choice(HOSTS)
    site.local(f"bmc {host} --delay {draw.randint(1, 4)}")
    site.local(f"cut {host}")
    site.until("the recovery", lambda: site.runs_elsewhere(host), within=FENCE_DELAY + 60)
    site.local("heal")
    site.assert_heals(victims=[host])


@pytest.mark.parametrize("status", [401, 503])
def test_a_bmc_that_refuses(hosts, draw, status):
    site, host = Site(hosts), draw.choice(HOSTS)
    command(*site.local(f"redfish {host}").split())
    site.local(f"bmc {host} --status {status}")
    site.local(f"cut {host}")
    site.watch(FENCE_DELAY)
    print(site.raises(f"fence-stuck.{host}"))
    assert site.emulators() == site.first_emulators
    site.local(f"bmc {host}")
    site.until("the recovery", lambda: site.runs_elsewhere(host), within=120)
    site.local("heal")
    site.assert_heals(victims=[host])


def test_swapped_bmcs(hosts, draw):
    site = Site(hosts)
    host, other = draw.sample(HOSTS, 2)
    site.local(f"bmc {host} --wired-to {other}")
    site.local(f"bmc {other} --wired-to {host}")
    site.local(f"cut {host}")
    site.watch(FENCE_DELAY + draw.uniform(1, 30))
    print(site.raises(f"fence-stuck.{host}"))
    site.local("heal")
    site.until("its return", lambda: f"node-unreachable.{host}" not in faults(), within=60)
    for swapped in (host, other):
        site.local(f"bmc {swapped}")
    site.assert_heals(victims=[])


@pytest.mark.parametrize("damage", ["-o bind,ro /var/log/libvirt", "-t tmpfs -o nr_inodes=1 full"], ids=["read-only", "full"])
def test_a_host_dies_beside_a_broken_system_disk(hosts, draw, damage):
    site = Site(hosts)
    host, broken = draw.sample(HOSTS, 2)
    site.local(f"exec {broken} mount {damage} /var/log/libvirt")
    site.watch(draw.uniform(0, 10))
    site.local(f"kill {host} --what host")
    site.until("the recovery", lambda: site.runs_elsewhere(host), within=60)
    site.raises(f"node-unfit.{broken}")
    site.local(f"exec {broken} umount /var/log/libvirt")
    site.assert_heals(victims=[host])


@pytest.mark.needs("bindfs")
def test_the_storage_hangs_for_all_hosts(hosts, draw):
    for host in HOSTS:
        hosts.local(f"exec {host} bindfs --multithreaded {hosts.folder}/shared {SHARED}")
    site = Site(hosts)
    for host in HOSTS:
        site.local(f"exec {host} pkill -STOP -x bindfs")
    site.until("the faults", lambda: {f"vm-stalled.{host}" for host in HOSTS} <= set(faults()), within=60)
    site.watch(draw.uniform(125, 150))
    for host in draw.sample(HOSTS, 3):
        site.local(f"exec {host} pkill -CONT -x bindfs")
        site.watch(draw.uniform(0, 20))
    site.assert_heals(victims=[])


@pytest.mark.parametrize("voters", [1, 3])
def test_two_hosts_lose_only_each_other(start_cluster, voters):
    hosts = start_cluster(f"--voters {voters}")
    hosts.set_bmcs()
    site = Site(hosts)
    first, second = sorted(set(HOSTS) - {pvc("status")["leader"]})
    site.local(f"cut {first} {second}")
    assert site.raises(f"network-fabric.{first}") == f"it does not reach {second}"
    assert site.raises(f"network-fabric.{second}") == f"it does not reach {first}"
    site.watch(FENCE_DELAY)
    site.local("heal")
    site.assert_heals(victims=[])


def test_the_vms_that_guards_stop_without_a_switch_are_named(start_cluster):
    """Guards are for hosts without BMCs."""
    hosts = start_cluster()
    for host in HOSTS:
        pvc(f"node update {host} --isolation stop")
    site = Site(hosts)
    wait_for("the guards", lambda: all("guard" in node["status"] for node in pvc("node list")["nodes"]), every=1)
    for host in HOSTS:
        site.local(f"cut {host}")
    site.until("the guards' strike", lambda: not any(site.emulators().values()), within=FENCE_DELAY + 30)
    site.local("heal")
    site.assert_heals(victims=HOSTS)
    wait_for("closed incidents", lambda: all(incident["closed"] for incident in pvc("cluster incidents")["incidents"]), every=1)
    vms = [vm for incident in pvc("cluster incidents")["incidents"] for vm in incident["vms"]]
    assert {vm["name"] for vm in vms if vm["fate"] == "VM_FATE_RESTARTED"} == set(HOSTS)
    assert "emulator died" not in faults().get("vms-restarted", "")


def test_short_pauses_do_not_end_an_osd(start_cluster):
    hosts = start_cluster("--ceph")
    host = max(set(HOSTS) - {pvc("status")["leader"]})
    osd = hosts.local(f"exec {host} pgrep -x ceph-osd")
    # Ceph ends one that is marked down six times.
    for _ in range(7):
        hosts.local(f"cut {host}")
        time.sleep(5)
        hosts.local("heal")
        time.sleep(14)
        assert hosts.local(f"exec {host} pgrep -x ceph-osd") == osd
