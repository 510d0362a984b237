"""OSDs and monitors that are broken, or whose host was given up and starts again."""

import json
import os
import pathlib

import pytest

from rig.process import command, once_allowed, pvc, refused, wait_for

pytestmark = [pytest.mark.root, pytest.mark.long]

DISK = "/var/lib/pvc/ceph-disk.img"


def osds_of(node):
    """Whether each one is up, by its number."""
    return {osd.get("id", 0): osd.get("up", False) for osd in pvc("storage status")["osds"] if osd.get("node") == node}


def disk_of(site, node):
    return site.folder / "hosts" / node / "var-lib-pvc/ceph-disk.img"


def corrupt(site, node):
    """The label stays. The superblock of BlueFS comes after it."""
    with disk_of(site, node).open("r+b") as disk:
        disk.seek(4096)
        disk.write(bytes(4096))
    for pid in site.local(f"exec {node} -- pidof ceph-osd").split():
        site.local(f"exec {node} -- kill -KILL {pid}")
    wait_for("Ceph marks it down", lambda: not any(osds_of(node).values()), every=1)


def test_a_corrupt_osd_is_replaced_on_its_own_disk(start_cluster):
    site = start_cluster("--ceph")
    pathlib.Path("data").write_bytes(os.urandom(8 << 20))
    pvc("storage volume import data data --raw --pool vms")
    (old,) = osds_of("hv3")
    refused(f"storage osd replace {old} {DISK} --overwrite", "only while it is down")
    corrupt(site, "hv3")

    def states():
        return [groups["state_name"] for groups in json.loads(site.ceph("ceph status --format json"))["pgmap"]["pgs_by_state"]]

    wait_for("the others serve all data", lambda: all(state.startswith("active+undersized") for state in states()), every=1)
    refused(f"storage osd replace {old} {DISK}", "--overwrite")
    pvc(f"storage osd replace {old} {DISK} --overwrite", within=600)
    ((new, is_up),) = osds_of("hv3").items()
    assert new != old
    assert is_up
    site.holds("data", "data")


def test_the_disk_of_an_osd_is_a_new_one_after_wipefs(start_cluster):
    site = start_cluster("--ceph")
    (old,) = osds_of("hv3")
    corrupt(site, "hv3")
    command("wipefs", "--all", disk_of(site, "hv3"))
    new = pvc(f"storage osd add hv3 {DISK} --overwrite").get("id", 0)
    assert new != old
    wait_for("the new one starts", lambda: osds_of("hv3") == {old: False, new: True}, every=1)


def test_a_host_does_not_report_an_osd_that_was_removed_without_it(start_cluster):
    site = start_cluster("--ceph --hosts 4")
    (old,) = osds_of("hv4")

    def is_reported():
        return any(f"OSD {old}:" in problem.get("detail", "") for problem in pvc("storage status")["ceph"].get("problems", []))

    site.crash("hv4", site.daemons()["hv4"], "stays_dead")
    disk_of(site, "hv4").unlink()
    pvc(f"storage osd out {old}")
    once_allowed(f"storage osd remove {old}", "osd-expendable")
    site.revive()
    directory = disk_of(site, "hv4").with_name("ceph") / f"osd.{old}"
    wait_for("the host learns of it", (directory / "removed").exists, within=90, every=1)
    wait_for("its report ends", lambda: not is_reported(), within=30, every=1)


def test_an_osd_stays_out_although_ceph_had_marked_it_out_before(start_cluster):
    site = start_cluster("--ceph")
    (number,) = (osd.get("id", 0) for osd in pvc("storage status")["osds"] if osd["node"] == "hv3")

    def mapped():
        return next(osd for osd in json.loads(site.ceph("ceph osd dump --format json"))["osds"] if osd["osd"] == number)

    # Ceph would wait for ten minutes.
    site.ceph("ceph config set mon mon_osd_down_out_interval 5")
    site.crash("hv3", site.daemons()["hv3"], "stays_dead")
    wait_for("Ceph marks it out", lambda: not mapped()["in"], every=2)
    pvc(f"storage osd out {number}")
    site.revive()
    wait_for("its start", lambda: mapped()["up"], every=2)
    assert not mapped()["in"]


def test_lost_standbys_do_not_count_for_the_majority_of_monitors(start_cluster):
    site = start_cluster("--ceph --hosts 5 --voters 5")

    def monitors():
        status = json.loads(site.ceph("ceph quorum_status --connect-timeout 20 --format json"))
        return {monitor["name"]: monitor["name"] in status["quorum_names"] for monitor in status["monmap"]["mons"]}

    def kill(host):
        site.local(f"kill {host} --what host")
        site.dead.add(host)

    for host in ("hv4", "hv5"):
        pvc(f"cluster voter standby {host}")
    for host in ("hv4", "hv5"):
        kill(host)
    wait_for("their monitors are dropped", lambda: len(monitors()) == 3, every=2)
    kill("hv3")
    wait_for("two monitors are a majority", lambda: monitors() == {"hv1": True, "hv2": True, "hv3": False}, every=2)
    site.revive()
    wait_for("all have a monitor again", lambda: list(monitors().values()) == [True] * 5, every=2)
    assert not list(site.folder.glob("hosts/*/var-lib-pvc/ceph/old-monitor.*"))
