"""A restore of a VM or volume never guesses: namesakes, renamed disks, and what has changed since the backup."""

import re
import subprocess
import time
from datetime import datetime
from pathlib import Path

import pytest

from rig.cluster import volume
from rig.disks import MIB, make_disk
from rig.process import pvc, refused, wait_for
from rig.restores import LAN, SMALL, create_vm, ids
from rig.sites import add_repository, idle, import_volume, names

pytestmark = [pytest.mark.long, pytest.mark.root]


@pytest.fixture
def hosts(start_cluster):
    return start_cluster("--hosts 1")


def test_the_backup_of_a_namesake_needs_its_id(hosts):
    add_repository("vault")
    create_vm("web", "first")
    pvc("backup create web")
    pvc("vm remove web --attached-volumes")
    create_vm("web", "second")
    (first,) = ids("web")
    refused("backup restore web --replace", first)
    hosts.holds("web", "second")

    question = subprocess.run(f"pvc backup restore web@{first} --replace".split(), input="", capture_output=True, text=True, check=False)
    assert f"gets backup {first} of " in question.stderr
    assert "another VM" in question.stderr

    pvc("backup create web")
    assert "UID" in pvc("backup list web", text=True)
    pvc("vm remove web --attached-volumes")
    refused("backup restore web", "several VMs have had this name")
    pvc(f"backup restore web@{first}")
    hosts.holds("web", "first")


def test_an_attached_volume_outlives_its_restored_vm_but_not_a_copy(hosts):
    add_repository("vault")
    volume("add data 4M")
    pvc(f"vm create db {SMALL} --disk db-root:4M --disk data")
    pvc("backup create db")
    pvc("vm remove db --attached-volumes")

    pvc("backup restore db")
    pvc("backup restore db --as copy")
    pvc("vm remove db")
    pvc("vm remove copy")
    assert [found["meta"]["name"] for found in volume("list")["volumes"]] == ["data"]

    volume("remove data")
    pvc(f"vm create db {SMALL}")
    pvc(f"backup restore db@{ids('db')[0]} --replace")
    pvc("vm remove db")
    assert [found["meta"]["name"] for found in volume("list")["volumes"]] == ["data"]


def test_a_vm_gets_no_cd_or_network_by_its_name_alone(hosts):
    pvc(LAN)
    for file in ("first.iso", "second.iso"):
        make_disk(file, MIB, 1, MIB)
    pvc("image add setup first.iso")
    create_vm("web", options="--cdrom setup --nic network=1001 --node-limit hv1")
    add_repository("vault")
    pvc("backup create web")
    pvc("vm remove web --attached-volumes")

    pvc("storage volume rename setup renamed")
    pvc("backup restore web")
    spec = pvc("vm info web")["spec"]
    assert [disk["volume"] for disk in spec["disks"] if disk.get("cdrom")] == ["renamed"]
    assert spec["nodeLimit"] == ["hv1"]
    connected = spec["nics"]
    pvc("vm remove web --attached-volumes")

    volume("remove renamed")
    pvc("image add setup second.iso")
    pvc("network remove 1001")
    pvc("network add 1001 -d dmz -n dmz.test -i 10.47.2.0/24 -g 10.47.2.1")
    message = pvc("backup restore web")["message"]
    assert "its CD setup is another volume here" in message
    assert "link is down" in message
    spec = pvc("vm info web")["spec"]
    assert not [disk for disk in spec["disks"] if disk.get("cdrom")]
    assert spec["nics"] != connected


def test_the_xml_of_a_vm_follows_its_cd(hosts):
    make_disk("setup.iso", MIB, 1, MIB)
    pvc("image add setup setup.iso")
    import_volume("web")
    Path("web.xml").write_text("""
        <domain type='qemu'>
          <name>web</name> <memory unit='MiB'>32</memory> <vcpu>1</vcpu> <os><type machine='q35'>hvm</type></os>
          <devices>
            <disk type='volume'><source volume='web'/><target dev='vda' bus='virtio'/></disk>
            <disk type='volume' device='cdrom'><source volume='setup'/><target dev='sda' bus='sata'/></disk>
          </devices>
        </domain>""")
    pvc("vm define web --xml web.xml")
    add_repository("vault")
    pvc("backup create web")

    def restored_volumes():
        pvc("backup restore web")
        spec = pvc("vm info web")["spec"]
        volumes = [disk["volume"] for disk in spec["disks"]]
        assert re.findall(r'<source volume="(\w+)"', spec["rawXml"]) == volumes
        return volumes

    pvc("vm remove web --attached-volumes")
    volume("rename setup renamed")
    assert restored_volumes() == ["web", "renamed"]

    pvc("vm remove web --attached-volumes")
    volume("remove renamed")
    assert restored_volumes() == ["web"]
    pvc("vm start web")


def test_backups_are_removed_by_vm_plan_and_age(hosts):
    add_repository("vault")
    for name in ("web", "db"):
        create_vm(name)
        pvc(f"backup create {name}")
    pvc("backup plan add nightly")
    pvc("backup plan run nightly")
    wait_for("the plan's backups", lambda: len(ids("web")) == len(ids("db")) == 2)
    idle()
    refused("backup remove --older-than 1h", "none matches")
    preview = pvc("backup remove --vm web --dry-run")
    assert (preview["count"], preview["leftWithout"]) == (2, ["vm/web"])
    pvc("backup plan remove nightly")
    pvc("backup plan add nightly --paused true")
    assert "the backups are removed" in pvc("backup remove --plan nightly")["message"]
    time.sleep(2)
    pvc("backup create web")
    kept = ids("web")[:1]
    age = time.time() - min(backup_times("web"))
    pvc(f"backup remove --vm web --older-than {int(age) - 1}s")
    assert (ids("web"), len(ids("db"))) == (kept, 1)
    assert any(backup["subject"] == "cluster" for backup in pvc("backup list")["backups"])


def backup_times(subject):
    return [datetime.fromisoformat(backup["time"]).timestamp() for backup in pvc(f"backup list {subject}")["backups"]]


def test_a_vm_is_restored_without_an_address_of_its_former_subnet(hosts):
    add_repository("vault")
    pvc(LAN)
    create_vm("web", options="--nic network=1001,address=10.47.1.53")
    pvc("backup create web")
    pvc("vm remove web --attached-volumes")
    pvc("network modify 1001 -i 10.48.1.0/24 -g 10.48.1.1")
    assert "10.47.1.53" in pvc("backup restore web")["message"]
    assert not pvc("vm info web")["spec"]["nics"][0].get("addresses")
    hosts.holds("web", "web")


@pytest.mark.parametrize("pool", ["vms", "own"])
def test_a_restored_volume_keeps_its_uid(start_cluster, pool):
    hosts = start_cluster("--ceph" if pool == "vms" else "--hosts 2")
    if pool == "own":
        for data in hosts.folder.glob("hosts/*/var-lib-pvc"):
            (data / "own").mkdir()
        pvc("storage pool add own --local-directory /var/lib/pvc/own")
    add_repository("vault")
    import_volume("data")
    pvc("backup create volume/data")
    uid = volume("info data")["meta"]["uid"]
    volume("remove data")
    message = pvc(f"backup restore volume/data --pool {pool}")["message"]
    assert volume("info data")["meta"]["uid"] == uid, message
    hosts.holds("data", "data")


def test_a_disk_loses_writeback_only_in_a_shared_directory(hosts):
    (hosts.folder / "hosts/hv1/var-lib-pvc/own").mkdir()
    pvc("storage pool add own --local-directory /var/lib/pvc/own")
    add_repository("vault")
    pvc(f"vm create db --disk db-root:4M,pool=own,cache=writeback {SMALL}")
    pvc("backup create db")
    for name, options, cache in (
        ("copy", "--as copy --pool shared", ""),
        ("db", "--replace --pool shared", ""),
        ("db", "--replace --pool own", "writeback"),
    ):
        message = pvc(f"backup restore db {options}")["message"]
        assert pvc(f"vm info {name}")["spec"]["disks"][0].get("cache", "") == cache
        assert ("loses cache=writeback" in message) == (not cache)


def test_a_volume_that_has_survived_in_its_pool_is_left_alone(hosts):
    add_repository("vault")
    import_volume("data")
    pvc("backup create volume/data")
    uid = volume("info data")["meta"]["uid"]
    file = Path(hosts.image("data"))
    volume("remove data")
    pvc("backup restore volume/data")
    assert volume("info data")["meta"]["uid"] == uid
    hosts.holds("data", "data")

    volume("remove data")
    file.write_bytes(b"newer data".ljust(MIB))
    assert "new uid" in pvc("backup restore volume/data")["message"]
    hosts.holds("data", "data")
    assert file.read_bytes().startswith(b"newer data")


def test_a_restore_over_a_vm_deletes_no_disk_that_only_has_the_name(hosts):
    add_repository("vault")
    create_vm("web")
    import_volume("data", "first")
    pvc("vm disk add web data")
    pvc("backup create web")
    volume("rename data old")
    import_volume("data", "second")
    pvc("vm disk add web data")
    for options in ("", "--disk data"):
        refused(f"backup restore web --replace {options}", "which is now old")
    hosts.holds("data", "second")

    pvc("vm rename web shop")
    refused("backup remove --vm web", "an earlier name of vm/shop")


def test_a_restore_over_a_vm_replaces_its_renamed_disk_and_no_namesake(hosts):
    add_repository("vault")
    create_vm("web")
    import_volume("data", "first")
    pvc("vm disk add web data")
    pvc("backup create web")
    volume("rename data db")
    import_volume("data", "second")
    before = names("storage volume")
    for options in ("", "--disk data"):
        volume("snapshot add db lost")
        line = f"pvc backup restore web --replace {options}"
        question = subprocess.run(line.split(), input="", capture_output=True, text=True, check=False)
        assert "disk data is now volume db, which is replaced" in question.stderr
        pvc(f"backup restore web --replace {options}")
        wait_for("no leftovers", lambda: names("storage volume") == before)
        assert not volume("info db")["status"].get("snapshots")
        assert [disk["volume"] for disk in pvc("vm info web")["spec"]["disks"]] == ["web", "db"]
        hosts.holds("db", "first")
        hosts.holds("data", "second")


def test_the_backups_of_a_volume_stay_one_series_when_it_moves(hosts):
    add_repository("vault")
    hosts.local("exec hv1 mkdir /var/lib/pvc/second")
    pvc("storage pool add second --local-directory /var/lib/pvc/second")
    import_volume("x")
    pvc("backup create volume/x")
    volume("move x second")
    volume("rename x y")
    pvc("backup create volume/y")
    first, second = pvc("backup list volume/y")["backups"]
    assert first["subjectUid"] == second["subjectUid"]
