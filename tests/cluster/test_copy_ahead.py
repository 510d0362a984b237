"""Copies disks while their source writes to them. The final run sends what differs, and the volumes get the source's bytes."""

import os
import random
import re
from pathlib import Path

import pytest

from rig.cluster import FATES, running, volume, volumes, wait_for_writer
from rig.disks import BLOCK, MIB, change_blocks, make_disk, written_by_qemu
from rig.process import TIMEOUT, command, pvc, refused, run, wait_for

pytestmark = pytest.mark.root

UNITS = {"B": 1, "KiB": 1 << 10, "MiB": MIB, "GiB": 1 << 30}


def conf(*lines, memory=64):
    Path("a.conf").write_text("\n".join(["name: a", f"memory: {memory}", "scsihw: virtio-scsi-single", *lines, ""]))


def sent(options=""):
    said = pvc(f"vm import a.conf {options}", text=True)
    number, unit = re.search(r"\(([\d.]+) ?(\w+) of ", said).groups()
    return float(number) * UNITS[unit]


def has(hosts, *files):
    for disk, file in zip(pvc("vm info a")["spec"]["disks"], files, strict=True):
        hosts.holds(disk["volume"], file)
    pvc("vm remove a")


@pytest.mark.parametrize("pool", ["shared", pytest.param("vms", marks=pytest.mark.long)])
def test_the_final_run_sends_what_differs(start_cluster, pool):
    hosts = start_cluster("--hosts 1" if pool == "shared" else "--ceph")
    make_disk("root", 32 * MIB, 4, 4 * MIB)
    make_disk("gone", 4 * MIB, 1, 100_000)
    make_disk("data", 16 * MIB, 2, MIB)
    run("qemu-img convert -O qcow2 data data.qcow2")
    conf("scsi0: lvm:root", "scsi1: nfs:1/data.qcow2", "scsi2: lvm:gone")
    options = f"--pool {pool}"
    with written_by_qemu("root"):
        assert sent(f"{options} --ahead") > 18 * MIB
        refused("vm start a", "vm-busy")
        refused("vm modify a --memory 128", "vm-busy")
        refused(f"vm import a.conf {options}", "locked it for writing")
        change_blocks("root", 50, seed=1)
        assert sent(f"{options} --ahead") == 50 * BLOCK
    hosts.local(f"kill {volume('info a-root')['status']['worker']}")

    change_blocks("root", 20, seed=2)
    run(f"fallocate --punch-hole --offset {8 * MIB} --length {2 * MIB} root")
    os.truncate("root", 48 * MIB)
    for file, kind in {"data": "raw", "data.qcow2": "qcow2"}.items():
        command("qemu-io", "-f", kind, "-c", "write -P 7 5M 64k", file)
    conf("scsi0: lvm:root", "scsi1: nfs:1/data.qcow2", memory=96)
    assert 0 < sent(options) < 200 * 1024
    assert pvc("vm info a")["spec"]["memoryMib"] == "96"
    pvc("vm start a")
    pvc("vm stop a")
    has(hosts, "root", "data")
    hosts.empty(pool)


@pytest.mark.long
def test_a_copy_is_kept_from_mistakes_and_goes_with_its_task(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_disk("root", 1 << 40, 64, MIB)
    conf("scsi0: lvm:root", "smbios1: uuid=6a0d44c8-1b7f-4e23-b5d9-0c8e7f310007")
    with running("vm import a.conf --ahead") as client:
        wait_for("its task", lambda: pvc("task list --state running").get("tasks"), every=0.05)
        client.kill()
    sent("--ahead")
    assert sent("--ahead") == 0
    refused("storage volume import a-root root --raw", "a-root")
    conf("scsi0: lvm:root", "smbios1: uuid=6a0d44c8-1b7f-4e23-b5d9-0c8e7f310008")
    refused("vm import a.conf", "does not have the UUID")
    conf("scsi0: lvm:root", "smbios1: uuid=6a0d44c8-1b7f-4e23-b5d9-0c8e7f310007")
    Path("b.conf").write_text(Path("a.conf").read_text().replace("name: a", "name: renamed"))
    refused("vm import b.conf", "copied ahead as vm/a")
    (task,) = pvc("task list --state running")["tasks"]
    pvc(f"task cancel {task['meta']['name']}")
    wait_for("its end", lambda: not pvc("vm list").get("vms") and not volumes())
    hosts.empty("shared")


@pytest.mark.long
def test_a_copy_that_has_rotted_is_repaired(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_disk("root", 16 * MIB, 2, 4 * MIB)
    conf("scsi0: lvm:root")
    sent("--ahead")
    (part,) = (file for file in hosts.files() if file.name.endswith("data.part"))
    with open(part, "r+b") as copy:
        for offset in (100, 6 * MIB):
            os.pwrite(copy.fileno(), random.Random(offset).randbytes(8), offset)
    # The second block is blank at the source, and so has no data to send.
    assert sent() == BLOCK
    has(hosts, "root")


@pytest.mark.long
def test_a_full_pool_does_not_cost_the_copy(start_cluster):
    hosts = start_cluster("--hosts 1")
    for line in ("mkdir /var/lib/pvc/tiny", "mount -t tmpfs -o size=64m tmpfs /var/lib/pvc/tiny"):
        hosts.local(f"exec hv1 {line}")
    pvc("storage pool add tiny --local-directory /var/lib/pvc/tiny")
    make_disk("root", 16 * MIB, 2, 4 * MIB)
    conf("scsi0: lvm:root")
    sent("--pool tiny --ahead")
    change_blocks("root", 1, seed=1)
    hosts.local("exec hv1 fallocate --length 54M /var/lib/pvc/tiny/other")
    refused("vm import a.conf --pool tiny --ahead", "too full")
    hosts.local("exec hv1 rm /var/lib/pvc/tiny/other")
    assert sent("--pool tiny") == BLOCK
    has(hosts, "root")


@pytest.mark.long
def test_a_disk_that_fails_does_not_cost_the_other_copies(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_disk("root", 16 * MIB, 2, 4 * MIB)
    make_disk("data", 16 * MIB, 2, 4 * MIB)
    run("qemu-img convert -O qcow2 data data.qcow2")
    conf("scsi0: lvm:root", "scsi1: nfs:1/data.qcow2")
    sent("--ahead")
    os.truncate("data.qcow2", MIB)
    refused("vm import a.conf", "a-disk2")
    wait_for("the first disk", lambda: volume("info a-root")["status"].get("imported"))
    run("qemu-img convert -O qcow2 data data.qcow2")
    assert sent() < Path("data.qcow2").stat().st_size
    has(hosts, "root", "data")
    hosts.empty("shared")


@pytest.mark.long
@pytest.mark.parametrize("fate", FATES)
def test_the_host_of_a_final_run_dies(start_cluster, fate):
    hosts = start_cluster()
    hosts.set_bmcs()
    make_disk("root", 1 << 30, 16, 8 * MIB)
    conf("scsi0: lvm:root")
    sent("--ahead")
    change_blocks("root", 20_000, seed=1)
    daemons = hosts.daemons()
    with running("vm import a.conf") as client:
        host = wait_for_writer(daemons)
        assert client.poll() is None, "it has ended too early"
        hosts.crash(host, daemons[host], fate)
        assert client.wait(TIMEOUT) == 0
    has(hosts, "root")
    hosts.revive()
    hosts.empty("shared")
