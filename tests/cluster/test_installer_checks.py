"""What the installer must notice in a site, tried without whole hosts."""

import json
import os
import uuid

import pytest

from rig.paths import PROGRAMS
from rig.process import command, pvc, refused, run

pytestmark = pytest.mark.root

# It answers as a host that has joined, with the files beside it, and runs nothing.
SSH = """#!/bin/sh
case "$*" in
*"id -u" | *"wc -c") echo 0 ;;
*"pvc-bootstrap survey"*) cat "$0.survey" ;;
*"pvc-bootstrap disks"*) cat "$0.disks" ;;
esac
"""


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


def test_qemu_and_the_gateway_reach_their_files_whatever_the_umask_is():
    host = "for place in /etc /run /var/lib; do mount -t tmpfs none $place || exit; done && ip link set lo up"
    init = f"{PROGRAMS}/pvc-bootstrap init --address 127.0.0.1 --node hv1 --virt-type qemu --no-start"
    script = f"{host} && umask 077 && {init} >&2 && stat -c %a /etc/pvc /etc/pki /etc/pki/qemu /etc/pvc/ca"
    assert command("unshare", "--mount", "--net", "sh", "-c", script).split() == ["755", "755", "755", "700"]


@pytest.mark.long
def test_a_disk_that_two_hosts_see_is_an_osd_of_one(start_cluster):
    site = start_cluster("--ceph")
    run(f"truncate -s 2G {site.folder}/shared/lun")
    disk = "/var/lib/pvc/volumes/shared/lun"
    pvc(f"storage osd add hv2 {disk}")
    for options in ("", "--overwrite"):
        refused(f"storage osd add hv2 {disk} --encrypt {options}", "it is not encrypted")
        refused(f"storage osd add hv3 {disk} {options}", "node hv2 has this disk too")


@pytest.mark.long
def test_a_replacement_with_overwrite_keeps_the_cluster_s_osds_and_wipes_others(start_cluster, tmp_path, monkeypatch):
    site = start_cluster("--ceph")
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    member = {"cluster": "pvc", "cluster_id": pvc("cluster status")["clusterId"], "node": "hv2"}
    (tmp_path / "ssh.survey").write_text(json.dumps({"hostname": "hv2", "version": "1", "member": member}))
    paths = ["/var/lib/pvc/ceph-disk.img", "/var/lib/pvc/removed.img"]
    disks = [{"path": path, "label": path, "obstacle": "it holds data", "overwritable": True, "may_hold_osd": True} for path in paths]
    (tmp_path / "ssh.disks").write_text(json.dumps(disks))
    removed = site.folder / "hosts/hv2/var-lib-pvc/removed.img"
    removed.write_text(f"bluestore block device\n{uuid.uuid4()}\n")
    os.truncate(removed, 2 << 30)

    def osds():
        return {osd["uuid"] for osd in json.loads(site.ceph("ceph osd dump --format json"))["osds"]}

    before = osds()
    add = f"node add hv2.invalid --replace --disks {','.join(paths)}"
    refused(add, "[device-empty]")
    assert osds() == before
    pvc(f"{add} --overwrite")
    assert osds() > before and len(osds()) == len(before) + 1
