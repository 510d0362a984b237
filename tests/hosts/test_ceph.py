"""Tries Ceph on whole hosts with systemd: a Debian 12 host (Ceph 16) and a Debian 13 host (Ceph 18) found one Ceph cluster, and a
VM with its disk there moves between them. The daemon's restart and a host's reboot end no OSD for good. Then the first
host gets Debian 13's Ceph while the VM writes.

Needs root, and installs Ceph's packages in the hosts.
"""

import json
import pathlib
import re

import pytest

from rig.ceph import CEPH, DISK, ceph_is_installed, process, storage, up
from rig.host import SHARED
from rig.process import command, pvc, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]


def a_cluster_is_founded(first, second):
    first.lab.install(first, second)
    (first.lab.shared / "volumes").mkdir()
    settings = ["--virt-type", "qemu", "--storage", f"shared={SHARED}/volumes", "--storage", "ceph"]
    said = first.run("sh", "-c", '"$@" 2>&1', "sh", "pvc-bootstrap", "init", "--cluster", "ceph", *settings, within=120)
    token = re.search(r"pvc-bootstrap join --coordinator (\S+) --token (\S+)", said)
    assert token, f"the join command is not printed:\n{said}"
    second.run("pvc-bootstrap", "join", "--virt-type", "qemu", "--coordinator", token[1], "--token", token[2], within=120)


def leave_an_incomplete_osd(host):
    """Kills the client, the daemon and Ceph's program as soon as the disk has its label."""
    script = f"""pvc storage osd add {host.name} {DISK} &
    until head -c 9 {DISK} | grep -q bluestore; do sleep 0.02; done
    kill -9 $! $(systemctl show --property MainPID --value pvcd) $(pidof ceph-osd)
    ! ls /var/lib/pvc/ceph/osd.*/ready"""
    host.run("sh", "-c", script, within=120)


def ceph_is_founded(first, second):
    wait_for("both monitors", lambda: len(storage(first)["ceph"].get("monitors", [])) == 2, within=60)
    for host in (first, second):
        host.run("truncate", "-s", "6G", DISK)
        leave_an_incomplete_osd(host)
        wait_for("the quorum", lambda: storage(first), within=60)
        pvc("storage osd add", host.name, DISK, on=first)
    wait_for("both OSDs", lambda: len(up(first)) == 2, within=60)
    assert len(storage(first)["osds"]) == 2, "an incomplete OSD stays in the list"
    pvc("storage pool add vms --copies 2", on=first)


def a_guest_moves_between_releases(first, second, guest):
    boot = pathlib.Path(SHARED) / "guest"
    command("cp", "-r", guest, first.lab.shared / "guest")
    kernel = ["--kernel", boot / "vmlinuz", "--initrd", boot / "initramfs.cpio"]
    line = ["--cmdline", "console=ttyS0 quiet pvc.write=vda"]
    disk = ["--disk", "web1-root:64M,pool=vms"]
    pvc("vm create web1 --vcpus 1 --memory 160M", *disk, *kernel, *line, on=first)
    pvc("vm start web1 --node", first.name, on=first)
    for target in (second, first):
        wait_for("the guest writes", lambda: "written" in pvc("vm log web1", on=first, text=True), within=90)
        pvc("vm move web1 --node", target.name, on=first)


def a_restart_of_the_daemon_ends_no_osd(first):
    osd = next(osd for osd in up(first) if osd["node"] == first.name)
    before = process(first, osd)
    assert before not in ("", "0"), "the OSD is no service of its own"
    first.run("systemctl", "restart", "pvcd")
    wait_for("the daemon answers", lambda: up(first), within=60)
    assert process(first, osd) == before, "the OSD was started again"


def an_osd_comes_back_with_its_host(first, second):
    second.run("systemctl", "reboot", check=False)
    assert second.wait_until_off(within=120), f"{second.name} does not start again"
    first.lab.power_on(second)
    wait_for("its OSD is back", lambda: len(up(first)) == 2, within=120)


def ceph_is_upgraded_in_order(first):
    def ceph(*words):
        files = ["-c", "/var/lib/pvc/ceph/ceph.conf", "-k", "/var/lib/pvc/ceph/admin.keyring"]
        return json.loads(first.run("ceph", *files, "-f", "json", *words))

    def written():
        return pvc("vm log web1 --lines 1", on=first, text=True)

    assert ceph("osd", "dump")["require_osd_release"] == "pacific", "Ceph requires a release that an OSD does not have"
    first.run("sed", "-i", "s/bookworm/trixie/", "/etc/apt/sources.list")
    apt = ["nsenter", "-t", first.leader(), "-m", "-p", "-r", "-w", "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qy"]
    command(*apt, "update", within=120)
    # Ceph brings a new Python, with which Debian 12's webob does not load in the manager. The manual's full-upgrade renews it too.
    command(*apt, "-o", "Dpkg::Options::=--force-confold", "--no-install-recommends", "install", *CEPH, "python3-webob", within=1800)
    wait_for("the new release", lambda: ceph("osd", "dump")["require_osd_release"] == "reef", within=600, every=3)
    restarts = re.findall(r"Ceph restarts its upgraded (\w+)", pvc("cluster history", on=first, text=True))
    # A manager may restart by itself when it loses its monitor.
    assert restarts in (["monitor", "manager", "OSDs"], ["monitor", "OSDs"]), f"the order is {restarts}"
    assert len(ceph("versions")["overall"]) == 1, f"old programs run: {ceph('versions')}"
    wait_for("the manager's modules", lambda: ceph("balancer", "status")["active"], within=120, every=3)
    assert "MGR_MODULE_DEPENDENCY" not in ceph("health")["checks"], "a module of the manager does not load"
    before = written()
    wait_for("the guest writes", lambda: written() != before and "written" in written(), within=60)


def a_monitor_goes_with_its_coordinator(first, second):
    pvc("cluster voter remove", second.name, on=first)
    wait_for("one monitor", lambda: storage(first)["ceph"].get("monitors") == [first.name], within=120)
    wait_for("its program ends", lambda: not second.succeeds("pidof", "ceph-mon"), within=120)
    assert len(up(first)) == 2, "its OSD has ended too"


def test_ceph_of_two_releases_is_founded_and_upgraded(lab, guest):
    first, second = lab.host("hv12", "bookworm"), lab.host("hv13", "trixie")
    ceph_is_installed(lab.hosts)
    lab.power_on(first, second)
    a_cluster_is_founded(first, second)
    ceph_is_founded(first, second)
    a_guest_moves_between_releases(first, second, guest)
    a_restart_of_the_daemon_ends_no_osd(first)
    an_osd_comes_back_with_its_host(first, second)
    ceph_is_upgraded_in_order(first)
    a_monitor_goes_with_its_coordinator(first, second)
