"""A VM whose first process is a shell script."""

import shutil
from pathlib import Path

from .cluster import Cluster
from .process import pvc, wait_for

# As the hosts see it.
SHARED = "/var/lib/pvc/volumes/shared"


def with_program(initramfs: bytes, name: str, text: str) -> bytes:
    """The kernel unpacks all cpio archives that follow each other."""
    fields = (1, 0o100755, 0, 0, 1, 0, len(text), 0, 0, 0, 0, len(name) + 1, 0)
    for part in ("070701" + "".join(f"{field:08x}" for field in fields) + name + "\0", text):
        initramfs += part.encode()
        initramfs += bytes(-len(initramfs) % 4)
    return initramfs


def start_program(hosts: Cluster, guest: Path, script: str, disk: str) -> None:
    """Starts the VM `db`, and waits until the script has printed "agent: ready"."""
    shutil.copy(guest / "vmlinuz", hosts.folder / "shared")
    initramfs = with_program((guest / "initramfs.cpio").read_bytes(), "agent", script)
    (hosts.folder / "shared" / "initramfs.cpio").write_bytes(initramfs)
    boot = f"--kernel {SHARED}/vmlinuz --initrd {SHARED}/initramfs.cpio"
    pvc(f"vm create db --vcpus 1 --memory 160M --disk {disk} {boot} --start --cmdline", "console=ttyS0 quiet rdinit=/agent")
    wait_for("its agent", lambda: "agent: ready" in pvc("vm log db", text=True), every=1)
