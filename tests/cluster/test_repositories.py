"""What the cluster says about backups that vanish, lack a disk or are copied, and whether the manual's steps help."""

import os
import shutil
from pathlib import Path

import pytest

from rig.backups import KEY, VAULT, Guest, add_repository
from rig.disks import MIB, compare
from rig.process import pvc, refused, wait_for

pytestmark = pytest.mark.root


def new_guest(hosts, name):
    guest = Guest(hosts, name)
    Path(name).write_bytes(bytes(512) + guest.numbers.randbytes(2 * MIB - 512))
    guest.create("shared")
    return guest


def state(vm):
    return pvc(f"backup status ^{vm}$")["states"][0]


def health(vm):
    return state(vm)["health"].removeprefix("BACKUP_HEALTH_").lower()


def fault(name):
    return next((found for found in pvc("cluster fault list").get("faults", []) if found["meta"]["name"] == name), None)


def ids(vm, repository="vault"):
    return [backup["id"] for backup in pvc(f"backup list {vm} -r {repository}").get("backups", [])]


def run_plan(vm):
    before = state(vm).get("backupId")
    pvc("backup plan run nightly")
    wait_for("a new backup", lambda: state(vm).get("backupId") not in (None, before) and health(vm) != "running")


def test_a_vanished_backup_is_a_fault_and_keeps_its_data(start_cluster):
    hosts = start_cluster("--hosts 1")
    vault = add_repository(hosts)
    guest = new_guest(hosts, "web")
    pvc("backup plan add nightly --keep 5")
    run_plan("web")
    shutil.copy("web", "first")
    guest.scatter(3)
    run_plan("web")
    newer, older = ids("web")
    pvc("backup repository verify vault")

    for backup in (older, newer):
        shutil.move(vault / "snapshots" / backup, backup)
    refused("backup repository prune vault", "missing: 2 backups")
    assert health("web") == "damaged"
    assert "vm/web" in wait_for("a fault", lambda: fault("backup-missing.vault"))["message"]
    refused("backup repository prune vault", "backups are missing")

    shutil.move(older, vault / "snapshots")
    refused("backup repository verify vault", "missing: 1 backup")
    pvc(f"backup remove {newer[:8]}")
    wait_for("no fault", lambda: not fault("backup-missing.vault"))
    pvc("backup repository prune vault")
    assert (health("web"), state("web")["backupId"]) == ("good", older)
    guest.restores("first")


def test_a_disk_that_is_no_volume_is_named(start_cluster):
    hosts = start_cluster("--hosts 1")
    add_repository(hosts)
    (hosts.folder / "shared/own").mkdir()
    (hosts.folder / "shared/own/data.raw").write_bytes(bytes(MIB))
    Path("own.xml").write_text(f"""
        <domain type='qemu'>
          <name>own</name> <memory unit='MiB'>32</memory> <vcpu>1</vcpu> <os><type machine='q35'>hvm</type></os>
          <devices><disk type='file'><source file='{Path(VAULT).parent}/own/data.raw'/><target dev='vdc'/></disk></devices>
        </domain>""")
    pvc("vm define own --xml own.xml")
    pvc("backup plan add nightly")
    run_plan("own")
    assert (health("own"), state("own")["leftOut"]) == ("incomplete", ["vdc"])
    assert "vdc" in pvc("backup create own")["message"]
    assert "vdc of own" in wait_for("a fault", lambda: fault("backup-incomplete.nightly"))["message"]


def test_a_plan_copies_its_backups_and_says_when_it_cannot(start_cluster):
    hosts = start_cluster("--hosts 1")
    add_repository(hosts)
    offsite = hosts.folder / "shared/offsite"
    pvc(f"backup repository add offsite --directory {Path(VAULT).parent}/offsite --key-file {KEY}")
    guest = new_guest(hosts, "web")
    pvc("backup plan add nightly --to vault --keep 1 --copy-to offsite --copy-keep 2")

    def times(repository):
        return [backup["time"] for backup in pvc(f"backup list web -r {repository}").get("backups", [])]

    for count in (1, 2, 2):
        guest.scatter(3)
        run_plan("web")
        wait_for("its copy", lambda count=count: times("offsite")[:1] == times("vault") and len(times("offsite")) == count)

    os.rename(offsite, offsite.with_name("away"))
    run_plan("web")
    assert "is it mounted" in wait_for("a fault", lambda: fault("backup-copy.nightly"))["message"]
    os.rename(offsite.with_name("away"), offsite)
    guest.scatter(3)
    run_plan("web")
    wait_for("its copy", lambda: times("offsite")[:1] == times("vault"))
    wait_for("no fault", lambda: not fault("backup-copy.nightly"))
    pvc("backup restore web -r offsite --disk web --as probe")
    compare("web", hosts.image("probe"))
