"""The OSD of a host that was given up, and starts again."""

import json

import pytest

from rig.process import pvc, wait_for

pytestmark = [pytest.mark.root, pytest.mark.long]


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
