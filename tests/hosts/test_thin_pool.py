"""An LVM thin pool on an emulated server, where udev and systemd take part. test_devices.py runs without them."""

import pytest

from rig.host import Host, Lab
from rig.process import pvc, wait_for
from rig.server import Server
from rig.server_cluster import PATIENCE, a_cluster_is_made, the_server_joins, wait_until_usable

pytestmark = [pytest.mark.long, pytest.mark.root]

LOCK = "/run/lock/lvm/V_vg0"


def shell(server: Server, line: str) -> None:
    server.run("sh", "-c", line)


def device_of(first: Host, volume: str) -> str:
    return f"/dev/vg0/pvc-{pvc('storage volume info', volume, on=first)['meta']['uid']}"


def arrays(server: Server) -> list[str]:
    server.run("udevadm", "settle")
    return [line for line in server.run("cat", "/proc/mdstat").splitlines() if line.startswith("md")]


def write_raid(server: Server, device: str) -> None:
    """As a guest would: the host sees only the bytes arrive."""
    server.run("dd", "if=/root/raid.img", f"of={device}", "bs=1M", "conv=fsync")


def a_pool_is_made(first: Host, server: Server) -> None:
    shell(server, "truncate -s 1G /root/disk.img && vgcreate vg0 $(losetup --find --show /root/disk.img)")
    server.run("lvcreate", "--type", "thin-pool", "--size", "512M", "--name", "data", "vg0")
    # LVM is slow, as with many disks.
    server.run("systemd-run", "flock", "--exclusive", LOCK, "sleep", "8")
    pvc("storage pool add thin --lvm-thin vg0/data", on=first)
    pvc("storage volume add one 16M --pool thin", on=first)


def the_host_leaves_a_guests_raid_alone(first: Host, server: Server) -> None:
    shell(
        server,
        "truncate -s 16M /root/raid.img && loop=$(losetup --find --show /root/raid.img) && "
        "mdadm --create /dev/md9 --run --homehost guest --level 1 --raid-devices 2 $loop missing && "
        "udevadm settle && mdadm --stop /dev/md9 && losetup --detach $loop && udevadm settle && mdadm --stop --scan",
    )
    write_raid(server, device_of(first, "one"))
    pvc("storage volume snapshot add one raid", on=first)
    assert not arrays(server)
    pvc("storage volume snapshot remove one raid", on=first)

    server.run("lvcreate", "--virtualsize", "16M", "--name", "pvc-foreign", "--thinpool", "vg0/data")
    write_raid(server, "/dev/vg0/pvc-foreign")
    wait_for("udev assembles the array in a volume that is not PVC's", lambda: arrays(server), within=60)
    shell(server, "udevadm settle && mdadm --stop --scan && lvremove --yes vg0/pvc-foreign")


def a_change_outlives_the_daemon(first: Host, server: Server) -> None:
    """A shared lock lets LVM's reports pass, and holds its changes up."""
    server.run("systemd-run", "--unit", "reader", "flock", "--shared", LOCK, "sleep", "infinity")
    pvc("storage volume snapshot add one late --no-wait", on=first)
    change = wait_for("lvcreate", lambda: server.run("pgrep", "-f", "^[^ ]*lvm lvcreate", check=False).strip(), within=PATIENCE)
    server.run("systemctl", "restart", "pvcd", within=PATIENCE)
    server.run("kill", "-0", change)
    server.run("systemctl", "stop", "reader")
    wait_until_usable(first, server)
    wait_for("the snapshot", lambda: "ready" in pvc("storage volume snapshot list one", on=first, text=True), within=PATIENCE)


def volumes_are_activated_only_for_use(first: Host, server: Server) -> None:
    shell(server, "vgchange --activate n vg0 && vgchange --activate ay vg0")
    server.run("test", "!", "-e", device_of(first, "one"))
    pvc("storage volume clone one two --snapshot late", on=first)
    for volume in ("one", "two"):
        pvc(f"storage volume export {volume} /root/{volume}.raw", on=first)
        assert first.run("md5sum", f"/root/{volume}.raw").split()[0] == server.run("md5sum", "/root/raid.img").split()[0]


def a_refused_rollback_leaves_the_volume_usable(first: Host, server: Server) -> None:
    """LVM makes no snapshot in a pool that is above this threshold."""
    server.run("lvcreate", "--virtualsize", "320M", "--name", "filler", "--thinpool", "vg0/data")
    server.run("dd", "if=/dev/zero", "of=/dev/vg0/filler", "bs=1M", "count=320", "oflag=direct", within=PATIENCE)
    pvc("storage volume snapshot add one spare", on=first)
    shell(server, "echo 'activation { thin_pool_autoextend_threshold=50 thin_pool_autoextend_percent=0 }' >/etc/lvm/lvmlocal.conf")
    assert "threshold" in first.run("sh", "-c", "! pvc --yes storage volume snapshot roll-back one spare 2>&1", within=PATIENCE)
    pvc("storage volume snapshot remove one spare", on=first)
    server.run("lvremove", "--yes", "vg0/filler")
    pvc("storage volume snapshot roll-back one late", on=first)
    assert server.run("md5sum", device_of(first, "one")).split()[0] == server.run("md5sum", "/root/raid.img").split()[0]


@pytest.mark.parametrize("release", ["bookworm", "trixie"])
def test_a_thin_pool_under_udev_and_systemd(lab: Lab, release: str) -> None:
    first = lab.host("hv1", release)
    a_cluster_is_made(first)
    server = Server(lab, "hv2", release, ("lvm2", "thin-provisioning-tools", "mdadm"))
    server.boot()
    the_server_joins(first, server)
    a_pool_is_made(first, server)
    the_host_leaves_a_guests_raid_alone(first, server)
    a_change_outlives_the_daemon(first, server)
    volumes_are_activated_only_for_use(first, server)
    a_refused_rollback_leaves_the_volume_usable(first, server)
