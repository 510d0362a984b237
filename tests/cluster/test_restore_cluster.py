"""A new cluster gets all that a saved state and the backups have, or names what is missing."""

import json
import time
from unittest import mock

import pytest

from rig.backups import KEY
from rig.cluster import volume
from rig.process import pvc, refused, wait_for
from rig.restores import LAN, SMALL, add_damaged_backup, create_vm, failure, ids, running_guest
from rig.sites import add_repository, another_cluster, at, idle, import_volume, names

pytestmark = [pytest.mark.long, pytest.mark.root]


@pytest.fixture
def hosts(start_cluster):
    return start_cluster("--hosts 1")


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
