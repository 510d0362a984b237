"""Ceph on whole hosts, with its OSDs in files."""

from typing import Any

from .host import Host, in_parallel
from .process import pvc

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
    """Before they boot."""

    def install(host: Host) -> None:
        host.prepare()
        host.add_packages(CEPH)

    in_parallel(install, hosts)
