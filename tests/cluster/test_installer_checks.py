"""What the installer must notice in a site, tried without whole hosts."""

import pytest

from rig.paths import PROGRAMS
from rig.process import command, pvc, refused, run

pytestmark = pytest.mark.root


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_a_port_that_a_firewall_rejects_or_drops_is_blocked(host):
    rules = "table inet site { chain in { type filter hook input priority 0; tcp dport 2 reject; tcp dport 3 drop; }; }"
    script = f"ip link set lo up && nft -f - && exec {PROGRAMS}/pvc-bootstrap blocked {host}:1 {host}:2 {host}:3"
    assert sorted(command("unshare", "--net", "sh", "-c", script, text=rules).split()) == [f"{host}:2", f"{host}:3"]


def test_an_address_is_unused_although_the_kernel_remembers_its_last_holder():
    link = "ip link add own up type veth peer name other && ip link set other up && ip address add 10.0.0.1/24 dev own"
    stale = "ip neighbour add 10.0.0.250 dev own lladdr 52:54:00:00:00:01 nud stale"
    script = f"{link} && {stale} && exec {PROGRAMS}/pvc-bootstrap unused 10.0.0.250"
    assert command("unshare", "--net", "sh", "-c", script).split() == ["10.0.0.250"]


@pytest.mark.long
def test_a_disk_that_two_hosts_see_is_an_osd_of_one(start_cluster):
    site = start_cluster("--ceph")
    run(f"truncate -s 2G {site.folder}/shared/lun")
    disk = "/var/lib/pvc/volumes/shared/lun"
    pvc(f"storage osd add hv2 {disk}")
    for options in ("", "--overwrite"):
        refused(f"storage osd add hv2 {disk} --encrypt {options}", "it is not encrypted")
        refused(f"storage osd add hv3 {disk} {options}", "node hv2 has this disk too")
