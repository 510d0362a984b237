"""What a Python PVC leaves to its successor: a Ceph of the site, and a backup."""

import contextlib
import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from .cluster import Cluster
from .paths import CHECKOUT
from .process import pvc, run, wait_for

BACKUP = CHECKOUT / "import/tests/it/python-pvc.json"


class OldSite:
    """Its Ceph runs in hv1. Its clients run on this machine."""

    def __init__(self, hosts: Cluster) -> None:
        self.hosts = hosts
        self.monitor = hosts.local("exec hv1 -- ip -4 -o address show eth2").split()[3].split("/")[0]
        with (CHECKOUT / "tests/rig/site-ceph.sh").open() as script:
            subprocess.run(f"{hosts.command} exec hv1 -- bash -s {self.monitor}".split(), stdin=script, check=True, timeout=300)
        keyring = hosts.folder / "hosts/hv1/var-lib-pvc/site/keyring"
        # The Python PVC's images have layering and exclusive-lock.
        Path("ceph.conf").write_text(f"[global]\nmon_host = {self.monitor}\nkeyring = {keyring}\nrbd_default_features = 5\n")

    def connect(self) -> None:
        """With the permissions that the manual names."""
        (login,) = re.findall(r"ceph auth get-or-create-key[^>]*", (CHECKOUT / "docs/ceph.md").read_text())
        Path("key").write_bytes(subprocess.check_output(["sh", "-c", f"{login} -c ceph.conf"], timeout=60))
        pvc(f"storage ceph connect --monitor {self.monitor} --key-file key")
        pvc("storage pool add vms")

    def rbd(self, line: str) -> str:
        return run(f"rbd -c ceph.conf {line}")

    def images(self) -> dict[str, list[str]]:
        """Each with its snapshots."""
        found: dict[str, list[str]] = {}
        for entry in json.loads(self.rbd("ls -l vms --format json")):
            found.setdefault(entry["image"], []).extend([entry["snapshot"]] if "snapshot" in entry else [])
        return found

    def address(self, image: str) -> str:
        """For QEMU's tools."""
        return f"rbd:vms/{image}:conf={Path('ceph.conf').resolve()}"

    @contextlib.contextmanager
    def opened(self, image: str) -> Iterator[None]:
        """As by a guest that has not written yet."""
        with subprocess.Popen(["qemu-io", "-f", "raw", self.address(image)], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL):
            wait_for("a watcher", lambda: "watcher=" in self.rbd(f"status vms/{image}"))
            yield
