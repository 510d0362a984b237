"""Follows docs/second-site.md with two clusters: a rehearsal, a failover, and the way back."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from rig.backups import KEY, Guest, ended
from rig.process import pvc, refused, wait_for
from rig.sites import add_repository, another_cluster, at, idle, import_volume, names

pytestmark = [pytest.mark.long, pytest.mark.root]

POOL = "/var/lib/pvc/volumes/shared"
ADDRESSES = {"db": "10.47.1.11", "web": "10.47.1.12"}


def create_vm(name, options):
    import_volume(name)
    boot = f"--kernel {POOL}/vmlinuz --initrd {POOL}/initramfs.cpio"
    line = f"console=ttyS0 pvc.name={name} pvc.ip={ADDRESSES.get(name, '10.47.1.13')}/24 pvc.gw=10.47.1.1"
    pvc(f"vm create {name} --disk {name} --vcpus 1 --memory 160M --nic network=1001 {boot} {options} --cmdline", line)


def back_up(plan, source, copy):
    known = len(pvc(f"backup list -r {source}")["backups"])
    pvc(f"backup plan run {plan}")
    wait_for("the plan's backups", lambda: len(pvc(f"backup list -r {source}")["backups"]) >= known + len(ADDRESSES))
    idle()
    pvc(f"backup create --cluster -r {copy or source}")
    if copy:
        wait_for("their copies", lambda: newest(copy) == newest(source))
        idle()


def newest(repository):
    return [[backup["time"] for backup in pvc(f"backup list {vm} -r {repository}").get("backups", [])[:1]] for vm in ADDRESSES]


def everything():
    return {what: names(what) for what in ("vm", "storage volume", "network", "backup repository")}


def stage(task):
    return pvc(f"task info {task['meta']['name']}")["stage"]


def booted(name):
    wait_for("the guest", lambda: re.search(rf"PVC .* address .*{ADDRESSES[name]}", pvc(f"vm log {name}", text=True)))


def answers(name, address):
    """Whether the guest can ping this address."""
    with subprocess.Popen(["pvc", "vm", "console", name], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as console:
        assert console.stdin
        console.stdin.write(f'\nping -c 2 -W 3 {address}; echo "ping of {address}:" $?\n')
        console.stdin.flush()
        found = wait_for("a ping", lambda: re.search(rf"ping of {address}: (\d)", pvc(f"vm log {name}", text=True)), within=60)
        console.kill()
    return found[1] == "0"


def copied():
    """No disk reads from a backup any more."""
    wait_for("the copies", lambda: not any("overlay" in volume["status"] for volume in pvc("storage volume list")["volumes"]))
    idle()


@pytest.fixture
def sites(start_cluster, logs, guest):
    first = start_cluster("--hosts 1")
    with another_cluster(first, "b", logs, "--hosts 3") as second:
        for site in (first, second):
            for file in ("vmlinuz", "initramfs.cpio"):
                shutil.copy(guest / file, site.folder / "shared")
        pvc("network add 1001 -d lan -n lan.test -i 10.47.1.0/24 -g 10.47.1.1")
        create_vm("db", "--tag prod --priority 900 --start")
        create_vm("web", "--tag prod --priority 200 --start")
        create_vm("lab", "")
        add_repository("vault")
        add_repository("offsite")
        pvc("backup plan add prod --to vault --tag prod --copy-to offsite")
        back_up("prod", "vault", "offsite")
        yield first, second


def restore():
    return f"cluster restore --from {Path('offsite').resolve()} --key-file {KEY} --tag prod"


def test_a_rehearsal_has_no_way_out_and_leaves_nothing(sites):
    _, second = sites
    with at(second):
        before = everything()
        task = pvc(f"{restore()} --rehearse --hold 1h --no-wait --text", "PVC ")
        wait_for("a VM", lambda: names("vm"))
        pvc("cluster leader --hand-over")
        wait_for("the checks", lambda: stage(task) == "hold")
        assert names("vm") == ["db", "web"]
        (network,) = pvc("network list")["networks"]
        for host in ("hv1", "hv2", "hv3"):
            assert "10.47.1." not in second.local(f"exec {host} ip route show table all")
            assert not json.loads(second.local(f"exec {host} ip -j address show vmbr{network['meta']['name']}"))[0]["addr_info"]
        for name in ADDRESSES:
            assert [nic["network"] for nic in pvc(f"vm info {name}")["spec"]["nics"]] == [network["meta"]["name"]]
            booted(name)
        assert [answers("web", address) for address in (ADDRESSES["db"], "10.47.1.1")] == [True, False]
        refused("vm network add web upstream", "task")
        refused(f"{restore()} --instant", task["meta"]["name"])
        pvc(f"task cancel {task['meta']['name']}")
        pvc("cluster leader --hand-over")
        result = ended(task)
        assert result["state"] == "TASK_STATE_SUCCEEDED", result
        assert "2 VMs started" in result["message"]
        assert "2 passed" in result["message"]
        assert everything() == before

        task = pvc(f"{restore()} --rehearse --no-wait")
        wait_for("a VM", lambda: names("vm"))
        pvc(f"task cancel {task['meta']['name']}")
        assert ended(task)["state"] == "TASK_STATE_CANCELLED"
        assert everything() == before

        refused(f"{restore()} --rehearse --text absent --within 10s", "vm/web: the console did not show")
        assert everything() == before
        assert not second.files() or {file.name for file in second.files()} == {"vmlinuz", "initramfs.cpio"}


def test_the_vms_fail_over_and_come_back(sites):
    first, second = sites
    uids = {name: pvc(f"vm info {name}")["meta"]["uid"] for name in ADDRESSES}
    for name in ADDRESSES:
        pvc(f"vm stop {name}")

    with at(second):
        task = pvc(f"{restore()} --instant --no-wait")
        wait_for("a VM", lambda: names("vm"))
        pvc("cluster leader --hand-over")
        result = ended(task)
        assert result["state"] == "TASK_STATE_SUCCEEDED", result
        assert result["message"].startswith("2 VMs and 0 volumes are restored")
        assert names("vm") == ["db", "web"]
        restores = {task["subject"]: task for task in pvc("task list")["tasks"] if task["kind"] == "backup.restore"}
        assert restores["vm/db"]["endTime"] <= restores["vm/web"]["startTime"]
        for name in ADDRESSES:
            assert pvc(f"vm info {name}")["meta"]["uid"] == uids[name]
            booted(name)
        copied()
        Guest(second, "db").scatter(20)
        back = add_repository("back")
        pvc("backup plan add prod --to back --tag prod")
        back_up("prod", "back", "")
        Guest(second, "db").scatter(20)
        pvc("backup create --cluster -r back")
        state = pvc("backup list -r back")["backups"][0]["id"]
        for name in ADDRESSES:
            pvc(f"vm stop {name}")
            pvc(f"backup create {name} -r back")
        # The hourly one may come now.
        pvc("backup create --cluster -r back")

    way_back = f"cluster restore --from {back} --key-file {KEY} --tag prod --instant --state {state}"
    refused(way_back, "remove it here first")
    for name in ADDRESSES:
        pvc(f"backup create {name} -r vault")
        pvc(f"vm remove {name} --attached-volumes")
    pvc(way_back)
    copied()
    for name in ADDRESSES:
        Guest(first, name).runs()
        pvc(f"vm stop {name}")
        first.holds(name, name)
        assert pvc(f"vm info {name}")["meta"]["uid"] == uids[name]
