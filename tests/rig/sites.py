"""Several local clusters that share backup repositories in the working directory."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from .backups import KEY
from .cluster import Cluster, volume
from .disks import MIB, make_disk
from .process import pvc, wait_for


@contextlib.contextmanager
def another_cluster(first: Cluster, suffix: str, logs: Path, options: str = "--hosts 1") -> Iterator[Cluster]:
    """`pvc` talks to it only inside `at`."""
    cluster = Cluster(first.folder.name + suffix, first.folder.parent)
    try:
        cluster.local(f"up {options}")
        yield cluster
    finally:
        (logs / suffix).mkdir(exist_ok=True)
        cluster.keep_logs(logs / suffix)
        cluster.local("down")


def at(cluster: Cluster) -> contextlib.AbstractContextManager[Any]:
    return mock.patch.dict(os.environ, PVC_CONNECTION=cluster.folder.name)


def idle() -> None:
    wait_for("the end of all tasks", lambda: not pvc("task list --state running").get("tasks"))


def add_repository(name: str) -> Path:
    """Returns when the cluster has saved its state there."""
    Path(KEY).write_text("a key for tests\n")
    directory = Path(name).resolve()
    known = len(list(directory.glob("snapshots/*")))
    pvc(f"backup repository add {name} --directory {directory} --key-file {KEY}")
    wait_for("the first state", lambda: len(list(directory.glob("snapshots/*"))) > known)
    idle()
    return directory


def import_volume(name: str, file: str = "") -> None:
    """The file has its content. Files with other names differ."""
    make_disk(file or name, 4 * MIB, 2, MIB)
    volume(f"import {name} {file or name} --raw")


def names(what: str) -> list[str]:
    return str(pvc(f"-o name {what} list", text=True)).split()
