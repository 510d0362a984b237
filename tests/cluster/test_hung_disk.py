"""The leader's disk hangs while another voter is off. No fault can be stored then, and the cluster must still not pass for healthy."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from rig.cluster import Cluster
from rig.process import command, once_allowed, pvc, run, wait_for
from rig.servers import Webhook

pytestmark = [pytest.mark.long, pytest.mark.root]

STALLED = "nothing can be changed, because"


def give_own_disk(hosts: Cluster, host: str) -> None:
    """Moves the host's state to a file system at /mnt."""
    run("truncate -s 4G disk.img")
    run("mkfs.ext4 -qF disk.img")
    hosts.local(f"kill {host} --what pvcd --hold")
    script = f"""
        mount -o loop {Path("disk.img").resolve()} /mnt
        cp -ax /var/lib/pvc /mnt/pvc
        mount --bind /var/lib/pvc/volumes/shared /mnt/pvc/volumes/shared
        mount --rbind /mnt/pvc /var/lib/pvc
    """
    command(*hosts.command.split(), "exec", host, "--", "sh", "-ec", script)
    hosts.local(f"start {host}")
    once_allowed(f"cluster leader --to {host}", "leader-answers", within=60)


@contextlib.contextmanager
def hung_disk(hosts: Cluster, host: str) -> Iterator[None]:
    hosts.local(f"exec {host} -- fsfreeze --freeze /mnt")
    try:
        yield
    finally:
        hosts.local(f"exec {host} -- fsfreeze --unfreeze /mnt")


def check() -> str:
    return subprocess.run(["pvc", "cluster", "check"], capture_output=True, text=True, check=False).stdout


def test_a_leader_that_can_store_nothing_says_so(start_cluster):
    hosts = start_cluster()
    give_own_disk(hosts, "hv2")
    with Webhook(hosts.outside_address()) as hook, contextlib.ExitStack() as stack:
        stack.callback(hook.shutdown)
        pvc(f"notify add ops --webhook {hook.url}/ops")
        with hung_disk(hosts, "hv2"):
            hosts.local("kill hv3 --what host")
            wait_for("the message", lambda: any(STALLED in body for _, body in hook.got("/ops")), within=60)
            status = pvc("cluster status")
            assert not status["healthy"] and any(STALLED in problem for problem in status["problems"]), status
            assert check().startswith(f"PVC CRITICAL: {STALLED}")
        wait_for("its end", lambda: any("stores changes again" in body for _, body in hook.got("/ops")), within=60)
        assert STALLED not in check()
