"""Upgrades a cluster of the last release as docs/upgrade.md says: first one node, then the others.

Its three Debian 12 hosts have Ceph, a managed network, two VMs that write all the time, a snapshot and backup plans. A backup that the
release has begun runs through the whole upgrade. Needs root, and installs Ceph's packages in the hosts.
"""

import contextlib
import dataclasses
import random
import re
import shutil

import pytest

from rig.builds import build_released_packages
from rig.ceph import DISK, ceph_is_installed, process, storage, up
from rig.disks import BLOCK, MIB
from rig.host import SHARED, in_parallel
from rig.process import RigError, command, pvc, wait_for
from rig.repository import MAKE_REPOSITORY
from rig.upgrades import begin, ended, form_cluster, guests, succeeds, version

# The build of the release has its own time limit.
pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(1800, func_only=True)]

RELEASE = "0.2.0"
RELEASE_COMMIT = "9d8fd26"
RELEASE_LEVEL = 3
# A guest needs almost an hour to fill this with its blocks.
BLOCKS_BYTES = 32 * MIB


@pytest.fixture(scope="session")
def released_packages():
    return build_released_packages(RELEASE_COMMIT)


def do(host, line, *words):
    """For commands whose output is of no interest."""
    pvc(line, *words, on=host, text=True, within=300)


class Writer:
    """A VM whose guest writes numbered blocks. Its volume has its name, and a pattern behind those blocks."""

    def __init__(self, name, host, pool, pattern_bytes, *options):
        self.name, self.host, self.lab = name, host, host.lab
        self.pattern = random.Random(name).randbytes(pattern_bytes)
        (self.lab.shared / f"{name}.raw").write_bytes(bytes(BLOCKS_BYTES) + self.pattern)
        do(host, f"storage volume import {name} {SHARED}/{name}.raw --raw --pool {pool}")
        kernel = ["--kernel", f"{SHARED}/guest/vmlinuz", "--initrd", f"{SHARED}/guest/initramfs.cpio"]
        kernel += ["--cmdline", f"console=ttyS0 quiet no_timer_check pvc.name={name} pvc.write=vda"]
        do(host, f"vm create {name} --vcpus 1 --memory 160M --disk {name} --nic network=1001", *kernel, *options)
        do(host, f"vm start {name} --node {host.name}")
        self.uid = pvc("vm info", name, on=host)["meta"]["uid"]
        self.boot = wait_for(f"{name} writes", self.writes, within=180)[0][1]
        wait_for(f"{name} gets an address", self.addresses, within=120)

    def console(self):
        """What it has said on all hosts."""
        logs = (host.root / f"var/log/pvc/guests/{self.uid}.log" for host in self.lab.hosts)
        return "\n".join(log.read_text(errors="replace") for log in logs if log.exists())

    def writes(self):
        return re.findall(r" written (\d+) ([0-9a-f]{8})", self.console())

    def addresses(self):
        return re.findall(r" address (10\.1\.0\.\d+)/", self.console())

    def last_block(self):
        writes = self.writes()
        assert {boot for _, boot in writes} == {self.boot}, f"{self.name} has booted again"
        return max(int(number) for number, _ in writes)

    def goes_on(self):
        """Returns a block that it had not written before the call."""
        block = self.last_block() + 3
        wait_for(f"{self.name} writes", lambda: self.last_block() >= block, within=120)
        return block

    def moves_to(self, host):
        do(self.host, f"vm move {self.name} --node {host.name}")
        assert pvc("vm info", self.name, on=host)["status"]["placement"]["node"] == host.name
        self.goes_on()

    def is_in(self, volume, earliest, latest):
        """The volume has the pattern, and all blocks up to one in this range."""
        do(self.host, f"storage volume export {volume} {SHARED}/exported.raw")
        file = self.lab.shared / "exported.raw"
        disk = file.read_bytes()
        file.unlink()
        has_pattern = disk[BLOCKS_BYTES:] == self.pattern
        assert has_pattern, f"{volume} does not have the pattern of {self.name}"
        missing = 1
        while disk[missing * BLOCK : (missing + 1) * BLOCK].rstrip(b"\0") == f"{missing} {self.boot}\n".encode():
            missing += 1
        assert earliest <= missing - 1 <= latest, f"{volume} has the wrong blocks of {self.name}"

    def stops_with_all_writes(self):
        self.goes_on()
        do(self.host, f"vm stop {self.name}")
        # The last block may not have reached the console.
        self.is_in(self.name, self.last_block(), self.last_block() + 2)


@dataclasses.dataclass
class Backup:
    vm: Writer
    task: str
    # Its last block is in this range.
    earliest: int
    latest: int

    def restores(self):
        """It must be the VM's newest backup of its plan."""
        host, name = self.vm.host, self.vm.name
        succeeds(host, self.task)
        plan = pvc("task info", self.task, on=host)["arguments"].get("plan", "")
        newest = next(backup for backup in pvc("backup list", name, on=host)["backups"] if backup["plan"] == plan)
        do(host, f"backup restore {name}@{newest['id']} --disk {name} --as restored --pool shared")
        self.vm.is_in("restored", self.earliest, self.latest)
        do(host, "storage volume remove restored")


def run_plan(host, plan, *vms):
    """Returns a backup of each VM, as soon as the moment of its disk is fixed."""

    def tasks(vm):
        return [task for task in pvc(f"task list vm/{vm.name}", on=host)["tasks"] if task["kind"] == "backup.create"]

    def reading(vm):
        new = (task for task in tasks(vm) if task["meta"]["name"] not in known)
        return next((task for task in new if task["stageIndex"] > 0 or task["state"] != "TASK_STATE_RUNNING"), None)

    def backup(vm):
        task = wait_for(f"{plan} backs up {vm.name}", lambda: reading(vm), within=120, every=1)
        return Backup(vm, task["meta"]["name"], earliest[vm.name], vm.goes_on())

    known = {task["meta"]["name"] for vm in vms for task in tasks(vm)}
    earliest = {vm.name: vm.last_block() for vm in vms}
    do(host, f"backup plan run {plan}")
    return [backup(vm) for vm in vms]


def back_up(host, vm):
    earliest = vm.last_block()
    task = pvc("backup create", vm.name, on=host, within=300)
    return Backup(vm, task["meta"]["name"], earliest, vm.goes_on())


def level(host):
    return pvc("cluster status", on=host)["level"]


def faults(host):
    return {fault["meta"]["name"]: fault["message"] for fault in pvc("cluster fault list", on=host)["faults"]}


def the_release_is_installed(lab, released_packages):
    ceph_is_installed(lab.hosts)
    lab.power_on(*lab.hosts)
    shutil.copytree(released_packages, lab.shared / "released")
    packages = [f"{SHARED}/released/{package.name}" for package in released_packages.glob("*.deb")]
    in_parallel(lambda host: host.install(*packages), lab.hosts)
    assert {version(host) for host in lab.hosts} == {RELEASE}
    form_cluster(lab.hosts)
    wait_for("the release's feature level", lambda: level(lab.hosts[0]) == RELEASE_LEVEL, within=60)


def ceph_is_set_up(hosts):
    """Returns the OSD of each host."""
    first = hosts[0]
    do(first, "storage ceph init")
    wait_for("all monitors", lambda: len(storage(first)["ceph"]["monitors"]) == len(hosts), within=180, every=1)
    for host in hosts:
        host.run("truncate", "-s", "6G", DISK)
        do(first, f"storage osd add {host.name} {DISK}")
    osds = wait_for("all OSDs", lambda: len(osds := up(first)) == len(hosts) and osds, within=120, every=1)
    do(first, "storage pool add vms")
    return {osd["node"]: osd for osd in osds}


def a_repository_is_added(host):
    (host.lab.shared / "vault").mkdir()
    do(host, f"backup repository add vault --directory {SHARED}/vault")
    (host.root / "root/key").write_text(pvc("backup repository key vault", on=host)["key"])
    do(host, "backup repository confirm-key vault --key-file /root/key")


def the_new_packages_are_offered(host):
    """Returns their version."""
    lab = host.lab
    new = command("dpkg-deb", "--field", *lab.packages.glob("pvcd_*.deb"), "Version").strip()
    command(MAKE_REPOSITORY, lab.packages, lab.shared / "repository", within=300)
    plan = pvc("cluster upgrade --check", on=host, within=300)
    assert not plan["problem"], plan
    assert {(node["installed"], node["available"], node["problem"]) for node in plan["nodes"]} == {(RELEASE, new, "")}
    return new


def an_upgrade_ends_no_vm_and_no_osd(host, osds, *options):
    def processes():
        return {host.name: (guests(host), process(host, osds[host.name])) for host in hosts}

    hosts = host.lab.hosts
    before = processes()
    assert not any(osd in ("", "0") for _, osd in before.values()), f"an OSD does not run: {before}"
    succeeds(host, begin(host, *options))
    assert processes() == before


def the_slow_backup_ends(host, backup):
    assert not ended(host, backup.task), f"it has not outlasted the upgrade: {ended(host, backup.task)}"
    # Its job reads the rate when it starts, and a new leader starts it again.
    do(host, "backup plan modify slow --rate none")
    do(host, "cluster leader --hand-over")
    backup.restores()


def no_fault_is_new(host, before):
    """Ceph may be slow for a while on a busy machine."""
    with contextlib.suppress(RigError):
        wait_for("no new fault", lambda: faults(host).keys() <= before.keys(), within=180, every=2)
        return
    assert not {name: message for name, message in faults(host).items() if name not in before}


def test_a_cluster_of_the_last_release_is_upgraded(released_packages, lab, guest):
    hosts = [lab.host(name, "bookworm") for name in ("hv1", "hv2", "hv3")]
    hv1, hv2, hv3 = hosts
    shutil.copytree(guest, lab.shared / "guest")

    # The release.
    the_release_is_installed(lab, released_packages)
    osds = ceph_is_set_up(hosts)
    do(hv1, "network add 1001 -d lan -n lan.example.org -i 10.1.0.0/24 -g 10.1.0.1 --dhcp 10.1.0.100-10.1.0.199")
    a_repository_is_added(hv1)
    web = Writer("web", hv2, "vms", 8 * MIB)
    do(hv1, "backup plan add nightly")
    (released_backup,) = run_plan(hv1, "nightly", web)
    succeeds(hv1, released_backup.task)
    # At the lowest rate, its first backup takes 17 minutes.
    db = Writer("db", hv3, "shared", 64 * MIB, "--tag", "slow")
    before_snapshot = db.last_block()
    do(hv1, "vm snapshot add db released")
    after_snapshot = db.goes_on()
    do(hv1, "backup plan add slow --tag slow --rate 64K")
    (slow_backup,) = run_plan(hv1, "slow", db)
    earlier_faults = faults(hv1)

    # One node, by the release's `pvc`.
    do(hv1, "cluster backup /root/state.backup")
    new = the_new_packages_are_offered(hv1)
    an_upgrade_ends_no_vm_and_no_osd(hv1, osds, "--node", hv3.name)
    assert [version(host) for host in hosts] == [RELEASE, RELEASE, new]
    assert level(hv3) == RELEASE_LEVEL
    db.goes_on()
    web.moves_to(hv3)
    mixed_backup = back_up(hv3, web)
    web.moves_to(hv2)

    # The others, by the new `pvc`.
    an_upgrade_ends_no_vm_and_no_osd(hv3, osds)
    assert {version(host) for host in hosts} == {new}
    wait_for("the feature level rises", lambda: level(hv1) > RELEASE_LEVEL, within=60)
    the_slow_backup_ends(hv1, slow_backup)
    do(hv1, "backup repository verify vault")

    # Before the plan runs again, because it keeps only one backup of each day.
    released_backup.restores()
    mixed_backup.restores()
    for backup in run_plan(hv1, "nightly", web, db):
        backup.restores()
    web.moves_to(hv1)
    db.moves_to(hv2)
    no_fault_is_new(hv1, earlier_faults)

    web.stops_with_all_writes()
    db.stops_with_all_writes()
    do(hv1, "vm snapshot rollback db released")
    db.is_in("db", before_snapshot, after_snapshot)
    addresses = db.addresses()
    do(hv1, "vm start db")
    wait_for("db gets an address", lambda: len(db.addresses()) > len(addresses), within=180)
    assert set(db.addresses()) == {addresses[0]}, "db has lost its lease"
