"""A restore never guesses: namesakes, damaged backups, several clusters in a repository, and what a saved state has."""

import json
import re
import shutil
import subprocess
import time
from datetime import datetime
from pathlib import Path
from unittest import mock

import pytest

from rig.backups import KEY, Guest
from rig.cluster import volume
from rig.disks import MIB, make_disk
from rig.process import pvc, refused, wait_for
from rig.sites import add_repository, another_cluster, at, idle, import_volume, names

pytestmark = [pytest.mark.long, pytest.mark.root]

SMALL = "--vcpus 1 --memory 32M"
LAN = "network add 1001 -d lan -n lan.test -i 10.47.1.0/24 -g 10.47.1.1"


@pytest.fixture
def hosts(start_cluster):
    return start_cluster("--hosts 1")


def create_vm(name, file="", options=""):
    import_volume(name, file)
    pvc(f"vm create {name} --disk {name} {SMALL} {options}")


def ids(subject):
    return [backup["id"][:8] for backup in pvc(f"backup list {subject}").get("backups", [])]


def failure(line):
    done = subprocess.run(["pvc", "--yes", *line.split()], capture_output=True, text=True, check=False)
    assert done.returncode, done.stdout
    return done


def add_damaged_backup(guest, vault):
    """The guest's newest backup then has a chunk that can't be read. The file `older` has the content before it."""
    shutil.copy(guest.name, "older")
    packs = set(vault.glob("data/*/*"))
    guest.scatter(50)
    pvc(f"backup create {guest.name}")
    largest = max(set(vault.glob("data/*/*")) - packs, key=lambda pack: pack.stat().st_size)
    content = bytearray(largest.read_bytes())
    content[30] ^= 1
    largest.write_bytes(content)


def running_guest(hosts, name):
    create_vm(name)
    pvc(f"vm start {name}")
    pvc(f"backup create {name}")
    return Guest(hosts, name)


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


def test_a_cluster_is_restored_only_from_the_state_that_is_meant(hosts, logs):
    vault = add_repository("vault")
    pvc("cluster set --name berlin")
    create_vm("web")
    pvc("backup create web")
    pvc("backup create --cluster")
    before_the_disaster = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    time.sleep(1)
    pvc("vm remove web --attached-volumes")
    pvc("backup create --cluster")
    with another_cluster(hosts, "b", logs) as empty, at(empty):
        add_repository("vault")
    with another_cluster(hosts, "c", logs) as new, at(new):
        restore = f"cluster restore --from {vault} --key-file {KEY}"
        refused(restore, "several clusters")
        refused(f"{restore} --cluster berlin", "had no VM")
        refused(f"{restore} --cluster berlin --at 2001-01-01", "no state from before")
        restore += f" --cluster berlin --at {before_the_disaster}"
        plan = pvc(f"{restore} --dry-run")
        assert {"vm/web", "setting/name"} <= {part["subject"] for part in plan["parts"]}
        assert names("backup repository") == names("vm") == []
        import_volume("web", "another")
        assert "another volume has the name of its disk" in failure(f"{restore} --dry-run").stdout
        volume("remove web")
        assert pvc(restore)["message"].startswith("1 VM and 0 volumes are restored")
        new.holds("web", "web")


def test_a_cluster_gets_all_of_its_state_back_or_names_it(hosts, logs):
    vault = add_repository("vault")
    pvc(LAN)
    pvc("network peer add router 192.0.2.1 --asn 65001")
    pvc("cluster set --strict-roles on --fence-delay 45s --migrations-per-node 5")
    create_vm("web", options="--nic network=1001 --node-limit hv1")
    for name in ("spare", "loose"):
        import_volume(name)
        pvc(f"backup create volume/{name}")
    pvc("backup create web")
    pvc("vm disk add web spare")
    pvc("vm rename web shop")
    add_damaged_backup(running_guest(hosts, "db"), vault)
    create_vm("forgotten")
    pvc("backup create --cluster")
    settings = pvc("cluster status")["settings"]
    loose = volume("info loose")["meta"]["uid"]

    with another_cluster(hosts, "b", logs) as new, at(new):
        restore = f"cluster restore --from {vault} --key-file {KEY}"
        plan = json.loads(failure(f"-o json {restore} --dry-run").stdout)
        missing = [part["subject"] for part in plan["parts"] if part["action"] == "RESTORE_ACTION_MISSING"]
        assert missing == ["vm/forgotten", "volume/forgotten"]
        message = failure(restore).stderr
        assert "2 VMs and 2 volumes are restored" in message
        assert "vm/forgotten: it has no backup" in message
        assert "is damaged" in message
        for name, file in [("web", "web"), ("spare", "spare"), ("loose", "loose"), ("db", "older")]:
            new.holds(name, file)
        spec = pvc("vm info shop")["spec"]
        assert ([disk["volume"] for disk in spec["disks"]], spec["nodeLimit"]) == (["web", "spare"], ["hv1"])
        assert volume("info loose")["meta"]["uid"] == loose
        assert "setting/floating-address" in message
        assert pvc("cluster status")["settings"] == settings | {"floatingAddress": mock.ANY}
        assert "192.0.2.1" in pvc("network peer list", text=True)

        volume("remove loose")
        import_volume("loose", "another")
        assert "volume/loose: another volume has its name" in failure(restore).stderr


def test_a_cluster_comes_back_with_a_reused_name_and_a_forwarder_in_a_vm(hosts, logs):
    vault = add_repository("vault")
    pvc(LAN)
    import_volume("data", "older")
    import_volume("dns")
    pvc(f"vm create dns --disk data --disk dns {SMALL} --nic network=1001,address=10.47.1.53")
    pvc("network fabric set --forwarder 10.47.1.53")
    create_vm("web")
    pvc("backup create dns")
    pvc("backup create --cluster")
    volume("rename data system")
    import_volume("data", "newer")
    pvc("vm disk add web data")
    pvc("backup create web")

    with another_cluster(hosts, "b", logs) as new, at(new):
        assert "a newer disk has the name data" in pvc(f"cluster restore --from {vault} --key-file {KEY}")["message"]
        for vm, disks in [("dns", ["dns-data", "dns"]), ("web", ["web", "data"])]:
            assert [disk["volume"] for disk in pvc(f"vm info {vm}")["spec"]["disks"]] == disks
        new.holds("dns-data", "older")
        new.holds("data", "newer")
        assert "10.47.1.53" in pvc("network fabric info", text=True)
        pvc("vm remove dns")
        new.holds("dns-data", "older")


@pytest.mark.parametrize("state", ["before", "after"])
def test_a_cluster_comes_back_with_a_name_and_a_mac_address_that_were_passed_on(hosts, logs, state):
    vault = add_repository("vault")
    pvc(LAN)
    nic = "--nic network=1001,mac=52:54:00:12:34:56"
    import_volume("root", "older")
    pvc(f"vm create a-retired --disk root {SMALL} {nic}")
    pvc("backup create a-retired")
    if state == "before":
        pvc("backup create --cluster")
    volume("rename root retired")
    pvc("vm network remove a-retired 52:54:00:12:34:56")
    import_volume("root", "newer")
    pvc(f"vm create web --disk root {SMALL} {nic}")
    pvc("backup create web")
    if state == "after":
        pvc("backup create --cluster")

    with another_cluster(hosts, "b", logs) as new, at(new):
        assert "vm/web has got the MAC address" in pvc(f"cluster restore --from {vault} --key-file {KEY}")["message"]
        assert pvc("vm info web")["spec"]["nics"][0]["mac"] == "52:54:00:12:34:56"
        assert [disk["volume"] for disk in pvc("vm info a-retired")["spec"]["disks"]] == ["a-retired-root"]
        new.holds("a-retired-root", "older")
        new.holds("root", "newer")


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


def test_local_disks_come_back_on_their_node(start_cluster, logs):
    def add_pool(cluster):
        for data in cluster.folder.glob("hosts/*/var-lib-pvc"):
            (data / "own").mkdir()
        pvc("storage pool add own --local-directory /var/lib/pvc/own")

    def nodes():
        return {one["meta"]["name"]: one["spec"]["node"] for one in volume("list")["volumes"]}

    hosts = start_cluster("--hosts 2")
    add_pool(hosts)
    vault = add_repository("vault")
    for name in ("idle", "db"):
        pvc(f"vm create {name} --disk {name}:4M,pool=own {SMALL} --node-limit hv2")
        pvc(f"backup create {name}")
    pvc("backup restore db --disk db --as data")
    assert set(nodes().values()) == {"hv2"}
    pvc("backup create volume/data")
    pvc("vm disk add db data")
    pvc("vm start db")
    pvc("backup create --cluster")
    with another_cluster(hosts, "b", logs, "--hosts 2") as second, at(second):
        add_pool(second)
        pvc(f"cluster restore --from {vault} --key-file {KEY} --start")
        assert nodes() == dict.fromkeys(("data", "db", "idle"), "hv2")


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


def test_a_backup_after_a_failed_restore_does_not_rely_on_the_damage(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    refused(f"backup restore web@{ids('web')[0]} --as copy", "damaged")
    pvc("backup create web")
    pvc(f"backup restore web@{ids('web')[0]} --disk web --as probe")
    hosts.holds("probe", "web")


def test_a_restore_says_what_is_newer_than_its_backup(hosts, logs):
    vault = add_repository("vault")
    create_vm("web")
    pvc("backup create web")
    pvc("backup create --cluster")
    earlier = next(backup["id"] for backup in pvc("backup list")["backups"] if backup["subject"] == "cluster")
    pvc("backup create web")
    pvc("vm memory set web 64M")
    pvc("backup create web")
    pvc("vm vcpu set web 2")
    pvc("backup create --cluster")
    lost = ids("web")[0]
    next(vault.glob(f"snapshots/{lost}*")).unlink()
    assert f"the newer backup {lost}" in pvc("backup restore web --as copy")["message"]

    with another_cluster(hosts, "b", logs) as new, at(new):
        restore = f"cluster restore --from {vault} --key-file {KEY}"
        message = pvc(restore)["message"]
        assert f"the newer backup {lost}" in message
        assert "changed later: vcpus, memory_mib" in message
        assert "1 of them here before" in pvc(restore)["message"]
        assert "remove it here first" in failure(f"{restore} --at {earlier}").stderr


def test_a_plan_that_is_restored_from_its_copies_continues_them(hosts, logs):
    add_repository("vault")
    offsite = add_repository("offsite")
    create_vm("web")
    pvc("backup plan add nightly --to vault --keep 1 --copy-to offsite --copy-keep 2")
    for count in (1, 2):
        pvc("backup plan run nightly")
        wait_for("a copy", lambda count=count: len(ids("web -r offsite")) == count)
        idle()
    newer, _ = ids("web -r offsite")
    pvc("backup create --cluster -r offsite")

    with another_cluster(hosts, "b", logs) as new, at(new):
        assert "copies of backup-plan/nightly" in pvc(f"cluster restore --from {offsite} --key-file {KEY}")["message"]
        pvc("backup repository modify restored --read-only false")
        pvc("backup plan modify nightly --paused false")
        pvc("backup plan run nightly")
        wait_for("the oldest one's end", lambda: ids("web")[1:] == [newer])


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


def test_a_cluster_restores_from_one_repository_after_another(hosts, logs):
    create_vm("web")
    places = [add_repository(name) for name in ("vault", "offsite")]
    for name in ("vault", "offsite"):
        pvc(f"backup create web -r {name}")
        pvc(f"backup create --cluster -r {name}")
    with another_cluster(hosts, "b", logs) as new, at(new):
        for place in places:
            pvc(f"cluster restore --from {place} --key-file {KEY}")
            pvc("vm remove web --attached-volumes")
        assert names("backup repository") == ["restored", "restored-2"]


def test_a_copy_records_the_damage_that_it_finds_in_its_source(hosts):
    vault = add_repository("vault")
    guest = running_guest(hosts, "web")
    add_damaged_backup(guest, vault)
    add_repository("offsite")
    refused("backup repository copy vault offsite", "1 damaged backup not copied")
    assert [backup.get("damaged", False) for backup in pvc("backup list web -r vault")["backups"]] == [True, False]
    assert len(pvc("backup repository info vault")["status"]["damagedFiles"]) == 1


def test_a_cluster_comes_back_with_disks_that_were_renamed_and_passed_on(hosts, logs):
    vault = add_repository("vault")
    for name in ("db-data", "db-new", "a-data", "one", "two", "web-data"):
        import_volume(name)
    pvc("backup create volume/a-data")
    for vm, disks in [("db", "--disk db-data"), ("a", "--disk a-data"), ("b", ""), ("swap", "--disk one --disk two")]:
        pvc(f"vm create {vm} {SMALL} {disks}")
        pvc(f"backup create {vm}")
    pvc(f"vm create web {SMALL} --disk web-data")
    pvc("backup create volume/db-new")
    pvc("backup create --cluster")
    pvc("vm disk remove a a-data")
    for pair in ["db-data db-old", "db-new db-data", "a-data b-data", "one three", "two one", "three two"]:
        volume(f"rename {pair}")
    pvc("vm disk add db db-data")
    pvc("vm disk add b b-data")
    pvc("backup create --cluster")
    pvc("vm disk remove web web-data")
    volume("rename web-data archive")
    import_volume("web-data", "newer")
    pvc("vm disk add web web-data")
    pvc("backup create web")
    pvc("backup create volume/archive")

    with another_cluster(hosts, "b", logs) as new, at(new):
        message = pvc(f"cluster restore --from {vault} --key-file {KEY}")["message"]
        assert "its disk a-data is volume/b-data now" in message
        for vm, files in [("db", ["db-data", "db-new"]), ("a", []), ("b", ["a-data"]), ("swap", ["one", "two"]), ("web", ["newer"])]:
            for disk, file in zip(pvc(f"vm info {vm}")["spec"].get("disks", []), files, strict=True):
                new.holds(disk["volume"], file)
        new.holds("archive", "web-data")


def test_a_vm_that_is_chosen_by_its_tag_gets_the_network_of_its_backup(hosts, logs):
    vault = add_repository("vault")
    pvc(LAN)
    create_vm("web", options="--tag prod")
    pvc("backup create --cluster")
    pvc("vm network add web lan")
    pvc("backup create web")

    with another_cluster(hosts, "b", logs) as new, at(new):
        pvc(f"cluster restore --from {vault} --key-file {KEY} --tag prod")
        assert [nic["network"] for nic in pvc("vm info web")["spec"]["nics"]] == ["1001"]
