"""Ceph on whole hosts, with its OSDs in files."""

from typing import Any

from .host import Host, in_parallel
from .process import command, pvc

CEPH = ["ceph-mon", "ceph-mgr", "ceph-osd", "ceph-common", "qemu-block-extra"]
DISK = "/var/lib/pvc/disk.img"


def storage(host: Host) -> Any:
    return pvc("storage status", on=host)


def up(host: Host) -> list[Any]:
    return [osd for osd in storage(host).get("osds", []) if osd.get("up")]


def process(host: Host, osd: Any) -> str:
    unit = f"pvc-ceph-osd.{osd.get('id', 0)}"
    return str(host.run("systemctl", "show", "--value", "--property=MainPID", unit)).strip()


def ceph_is_installed(hosts: list[Host]) -> None:
    """Before they boot. From the machine's package mirror, which the hosts themselves can't reach."""

    def install(host: Host) -> None:
        host.prepare()
        command("mount", "-o", "remount,size=6G", host.folder / "layer")
        command("cp", "--remove-destination", "/etc/resolv.conf", host.root / "etc/resolv.conf")
        apt = ["chroot", host.root, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q"]
        command(*apt, "update", within=120)
        command(*apt, "install", "-y", "--no-install-recommends", *CEPH, within=600)

    in_parallel(install, hosts)
