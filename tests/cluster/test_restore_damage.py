"""Damaged and lost backups are marked and named, and a restore goes on with what is intact."""

import re
import shutil
from pathlib import Path

import pytest

from rig.backups import KEY
from rig.disks import MIB
from rig.process import pvc, refused, wait_for
from rig.restores import add_damaged_backup, create_vm, ids, running_guest
from rig.sites import add_repository, another_cluster, at, idle, names

pytestmark = [pytest.mark.long, pytest.mark.root]


@pytest.fixture
def hosts(start_cluster):
    return start_cluster("--hosts 1")


def test_a_restore_that_hits_damage_goes_on_with_an_older_backup(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    damaged, intact = ids("web")
    pvc("vm stop web")
    uid = pvc("vm info web")["meta"]["uid"]
    pvc("vm remove web --attached-volumes")

    message = pvc("backup restore web")["message"]
    assert message.startswith(f"from backup {intact}")
    assert f"{damaged} of" in message
    assert pvc("vm info web")["meta"]["uid"] == uid
    hosts.holds("web", "older")
    refused(f"backup restore web@{damaged} --as copy", f"The next older backup is {intact}")
    wait_for("no leftovers", lambda: names("storage volume") == ["web"])


def test_a_backup_after_a_failed_restore_does_not_rely_on_the_damage(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    refused(f"backup restore web@{ids('web')[0]} --as copy", "damaged")
    pvc("backup create web")
    pvc(f"backup restore web@{ids('web')[0]} --disk web --as probe")
    hosts.holds("probe", "web")


def test_an_instant_restore_records_the_damage_that_it_meets(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    damaged, _ = ids("web")
    pvc(f"backup restore web@{damaged} --as copy --instant --no-wait")
    wait_for("the mark", lambda: pvc("backup list web")["backups"][0].get("damaged"))
    assert len(pvc("backup repository info vault")["status"]["damagedFiles"]) == 1


def test_a_target_of_copies_that_was_rolled_back_is_a_fault(hosts):
    add_repository("vault")
    offsite = add_repository("offsite")
    create_vm("web")
    pvc("backup plan add nightly --to vault --keep 1 --copy-to offsite --copy-keep 9")

    def run(copies):
        pvc("backup plan run nightly")
        wait_for("a copy", lambda: len(ids("web -r offsite")) == copies)
        idle()

    run(1)
    shutil.copytree(offsite, "earlier")
    run(2)
    lost = pvc("backup list web -r offsite")["backups"][0]["id"]
    for folder in ("snapshots", "receipts", "index", "data"):
        shutil.rmtree(offsite / folder)
        shutil.copytree(Path("earlier") / folder, offsite / folder)
    refused("backup repository verify offsite", "missing: 1 backup")
    run(2)
    assert [backup["id"] for backup in pvc("backup repository info offsite")["status"]["missingBackups"]] == [lost]
    wait_for("the fault", lambda: "backup-missing.offsite" in names("cluster fault"))
    pvc(f"backup remove {lost} -r offsite")
    pvc("backup repository verify offsite")


def test_damage_that_a_restore_finds_marks_all_backups_that_need_the_pack(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    pvc("backup create web")
    newest, damaged, intact = ids("web")
    refused(f"backup restore web@{damaged} --as copy", "damaged")
    marked = [True, True, False]
    wait_for("the marks", lambda: [backup.get("damaged", False) for backup in pvc("backup list web")["backups"]] == marked)
    assert pvc("backup restore web --as copy")["message"].startswith(f"from backup {intact}"), newest


def test_a_lost_site_names_the_backups_whose_snapshot_files_are_lost(hosts, logs):
    vault = add_repository("vault")
    create_vm("web")
    pvc("backup create web")
    pvc("backup create --cluster")
    create_vm("late")
    for name in ("web", "late"):
        pvc(f"backup create {name}")
    (lost, older), (only,) = ids("web"), ids("late")

    with another_cluster(hosts, "b", logs) as new, at(new):
        next(vault.glob(f"snapshots/{lost}*")).unlink()
        next(vault.glob(f"snapshots/{only}*")).write_bytes(b"rot")
        (vault / "config").unlink()
        message = pvc(f"cluster restore --from {vault} --key-file {KEY}")["message"]
        assert f"vm/web is from backup {older}" in message
        assert f"the newer backup {lost}" in message
        assert names("vm") == ["late", "web"]


def test_a_salvage_brings_back_all_but_the_lost_chunk_and_names_it(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    damaged, _ = ids("web")
    refused("backup restore web --as copy --salvage", "needs the backup's ID")
    message = pvc(f"backup restore web@{damaged} --as copy --salvage")["message"]
    named = re.search(r"(\S+) has zeroes in place of 1 MiB at (\d+) MiB$", message)
    assert named, message
    with Path(guest.name).open("r+b") as expected:
        expected.seek(int(named[2]) * MIB)
        expected.write(bytes(MIB))
    hosts.holds(named[1], guest.name)


def test_a_copy_records_the_damage_that_it_finds_in_its_source(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    add_repository("offsite")
    refused("backup repository copy vault offsite", "1 damaged backup not copied")
    assert [backup.get("damaged", False) for backup in pvc("backup list web -r vault")["backups"]] == [True, False]
    assert len(pvc("backup repository info vault")["status"]["damagedFiles"]) == 1
