"""Small VMs with backups, for the tests of restores."""

import shutil
import subprocess
from pathlib import Path

from .backups import Guest
from .cluster import Cluster
from .process import pvc
from .sites import import_volume

SMALL = "--vcpus 1 --memory 32M"
LAN = "network add 1001 -d lan -n lan.test -i 10.47.1.0/24 -g 10.47.1.1"


def create_vm(name: str, file: str = "", options: str = "") -> None:
    import_volume(name, file)
    pvc(f"vm create {name} --disk {name} {SMALL} {options}")


def ids(subject: str) -> list[str]:
    return [backup["id"][:8] for backup in pvc(f"backup list {subject}").get("backups", [])]


def failure(line: str) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(["pvc", "--yes", *line.split()], capture_output=True, text=True, check=False)
    assert done.returncode, done.stdout
    return done


def add_damaged_backup(guest: Guest, vault: Path) -> None:
    """The guest's newest backup then has a chunk that can't be read. The file `older` has the content before it."""
    shutil.copy(guest.name, "older")
    packs = set(vault.glob("data/*/*"))
    guest.scatter(50)
    pvc(f"backup create {guest.name}")
    largest = max(set(vault.glob("data/*/*")) - packs, key=lambda pack: pack.stat().st_size)
    content = bytearray(largest.read_bytes())
    content[30] ^= 1
    largest.write_bytes(content)


def running_guest(hosts: Cluster, name: str) -> Guest:
    create_vm(name)
    pvc(f"vm start {name}")
    pvc(f"backup create {name}")
    return Guest(hosts, name)
