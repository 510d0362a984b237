"""A VM without an operating system on a local cluster. QEMU's monitor writes to its disk, and a file gets the same writes."""

import contextlib
import json
import os
import random
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .cluster import Cluster, volume
from .disks import MIB, compare
from .process import TIMEOUT, command, pvc, run, wait_for

# As the hosts see it.
VAULT = "/var/lib/pvc/volumes/shared/vault"
KEY = "key"
WEED = os.environ.get("PVC_WEED", "weed")


def add_repository(hosts: Cluster) -> Path:
    Path(KEY).write_text("a key for tests\n")
    pvc(f"backup repository add vault --directory {VAULT} --key-file {KEY}")
    return hosts.folder / "shared/vault"


@contextlib.contextmanager
def s3_server(address: str) -> Iterator[str]:
    """SeaweedFS, whose S3 port is at this address. Yields the options for a repository in it."""
    identity = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": "testtest"}], "actions": ["Admin"]}
    Path("s3").mkdir()
    Path("s3/s3.json").write_text(json.dumps({"identities": [identity]}))
    Path("s3/secret").write_text("testtest\n")
    options = f"server -dir=. -ip={address} -ip.bind={address} -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=50"
    words = [WEED, *options.split(), "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]
    with subprocess.Popen(words, cwd="s3", stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            bucket = f"http://{address}:8333/backups"
            create = f"curl -sf --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 --user test:testtest -X PUT {bucket}"
            wait_for("a bucket", lambda: [run(create)], every=1)
            yield f"--s3 {bucket} --access-key test --secret-key-file s3/secret"
        finally:
            server.kill()


def ended(task: Any) -> Any:
    def probe() -> Any:
        now = pvc(f"task info {task['meta']['name']}")
        return now if now["state"] != "TASK_STATE_RUNNING" else None

    return wait_for("the end of a task", probe)


def read_mib(task: Any) -> float:
    """How much a backup has read."""
    found = re.search(r": ([\d.]+) (B|KiB|MiB|GiB) read", task["message"])
    assert found, task
    return float(found[1]) * float(1024 ** ["B", "KiB", "MiB", "GiB"].index(found[2])) / MIB


class Guest:
    """Its volume, and the file with the same content, have its name."""

    def __init__(self, hosts: Cluster, name: str) -> None:
        self.hosts, self.name, self.numbers = hosts, name, random.Random(name)

    def create(self, pool: str, disk: str = "", options: str = "") -> None:
        volume(f"import {self.name} {self.name} --raw --pool {pool}")
        pvc(f"vm create {self.name} --disk {self.name}{disk} --vcpus 1 --memory 32M {options}")
        pvc(f"vm start {self.name}")

    def node(self) -> str:
        return str(pvc(f"vm info {self.name}")["status"]["placement"]["node"])

    def on_host(self, *words: str) -> str:
        """`pvc-local exec` would leave the root directory of in-release.sh."""
        inits = {host["host"]: host["init"] for host in self.hosts.status()["hosts"]}
        enter = ["nsenter", f"--target={inits[self.node()]}", "--mount", "--pid", "--root", "--wd"]
        return command(*enter, *words, within=TIMEOUT)

    def virsh(self, *commands: str) -> str:
        return self.on_host("virsh", "-q", "-c", "qemu:///system", "; ".join(commands))

    def query(self, command: str) -> Any:
        return json.loads(self.virsh(f"qemu-monitor-command {self.name} {command}"))["return"]

    def io(self, requests: list[str]) -> list[str]:
        """The commands of virsh that give these requests of qemu-io to the disk's device."""
        device = next(block["qdev"] for block in self.query("query-block") if block.get("inserted", {}).get("ro") is False)
        return [f"qemu-monitor-command {self.name} --hmp 'qemu-io -d {device} \"{request}\"'" for request in requests]

    def write(self, places: list[tuple[int, int]], zeroes: bool = False) -> None:
        requests = []
        with open(self.name, "r+b") as file:
            for offset, length in places:
                byte = 0 if zeroes else self.numbers.randrange(1, 256)
                os.pwrite(file.fileno(), bytes([byte]) * length, offset)
                requests.append(f"{'discard' if zeroes else f'write -P {byte}'} -q {offset} {length}")
        self.virsh(*self.io([*requests, "flush"]))

    def scatter(self, count: int, length: int = 4096) -> None:
        slots = os.path.getsize(self.name) // length
        self.write([(self.numbers.randrange(1, slots) * length, length) for _ in range(count)])

    def runs(self) -> None:
        state = self.virsh(f"domstate {self.name}").strip()
        assert state == "running", f"{self.name} is {state}"

    def back_up(self) -> Any:
        """Also checks the new backup."""
        task = pvc(f"backup create {self.name}")
        self.restores(self.name)
        return task

    def restores(self, file: str) -> None:
        """The newest backup has the content of this file."""
        pvc(f"backup restore {self.name} --disk {self.name} --as probe --pool shared")
        compare(file, self.hosts.image("probe"))
        volume("remove probe")

    def remove(self) -> None:
        """Its volume must have all writes."""
        pvc(f"vm disable {self.name} --force")
        self.hosts.holds(self.name, self.name)
        pvc(f"vm remove {self.name} --attached-volumes")
