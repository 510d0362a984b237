"""A local cluster with the product's defaults: what its pools hold, what its hosts are doing, and how they fail."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from .disks import compare
from .process import RigError, pvc, run, wait_for

THIN_POOL = "vg0/data"
# Tests in an LVM thin pool need the disks of the emulated machine that tests/hosts/devices.sh starts.
HAS_THIN_POOL = "/usr/local/bin/run" in Path("/proc/cmdline").read_text()
# The activity of a host that writes a volume: in a directory, in Ceph and in LVM.
DEVICE = r"^/dev/(dm-|mapper/)"
WRITES = (r"volume.*data\.part$", r"qemu-nbd.*none rbd:", DEVICE)
# What becomes of a host after its crash.
FATES = ["returns", "stays_dead"]


def volume(line: str) -> Any:
    return pvc(f"storage volume {line}")


def volumes() -> list[Any]:
    return list(volume("list")["volumes"])


@contextlib.contextmanager
def running(line: str) -> Iterator["subprocess.Popen[bytes]"]:
    with subprocess.Popen(f"pvc -y -q {line}".split()) as command:
        try:
            yield command
        finally:
            command.kill()


def activity(pid: int) -> str:
    """The open files of a daemon, and the command lines on its host."""
    lines = []
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(OSError):
            lines.append(os.readlink(link))
    namespace = f"/proc/{pid}/root/proc"
    for process in filter(str.isdigit, os.listdir(namespace)):
        with contextlib.suppress(OSError):
            lines.append(Path(namespace, process, "cmdline").read_text().replace("\0", " ").strip())
    return "\n".join(lines)


def wait_for_activity(daemons: dict[str, int], pattern: str, every: float) -> str:
    """Returns the first host on which an open file or a command line matches."""

    def busy() -> list[str]:
        return [host for host, pid in daemons.items() if re.search(pattern, activity(pid), re.MULTILINE)]

    return wait_for("the work", busy, every=every)[0]


def wait_for_writer(daemons: dict[str, int]) -> str:
    """Returns the host that writes a new volume, in any kind of pool."""
    return wait_for_activity(daemons, "|".join(WRITES), every=0.005)


def counter(pid: int, file: str, name: str) -> int:
    return int(Path(f"/proc/{pid}/{file}").read_text().split(f"{name}:")[1].split()[0])


class Cluster:
    def __init__(self, name: str, state: Path) -> None:
        self.command, self.folder = f"pvc-local --name {name} --state {state}", state / name
        self.hub = f"pvc-{name}-hub"
        self.has_bmcs = False
        self.dead: set[str] = set()

    def local(self, line: str) -> str:
        return run(f"{self.command} {line}")

    def status(self) -> Any:
        return json.loads(self.local("status -o json"))

    def daemons(self) -> dict[str, int]:
        """The pid of pvcd on each host that is alive."""
        return {host["host"]: host["pvcd"] for host in self.status()["hosts"] if host["host"] not in self.dead}

    def set_bmcs(self) -> None:
        """With them, the cluster fences a dead host without an operator, and then powers it on."""
        for host in self.status()["hosts"]:
            password = self.folder / "bmcs" / host["host"] / "password"
            pvc(f"node bmc set {host['host']} --address {host['bmc_address']} --user ADMIN --password-file {password}")
        self.has_bmcs = True

    def outside_address(self) -> str:
        """This machine's address in the cluster's network."""
        host = self.status()["hosts"][0]["address"]
        return str(json.loads(run(f"ip -j route get {host}"))[0]["prefsrc"])

    def ceph(self, line: str) -> str:
        """Runs `rbd` or `rados`."""
        return run(f"{line} -c {self.ceph_files}/ceph.conf -k {self.ceph_files}/admin.keyring")

    @property
    def ceph_files(self) -> Path:
        return self.folder / "hosts/hv1/var-lib-pvc/ceph"

    def directories(self) -> list[Path]:
        own = (self.folder.glob(f"hosts/*/var-lib-pvc/{place}") for place in ("own", "pools/*", "ceph/staging"))
        return [self.folder / "shared", *self.folder.glob("shared/second"), *(directory for found in own for directory in found)]

    def files(self) -> list[Path]:
        found = (file for directory in self.directories() for file in directory.iterdir())
        return [file for file in found if file.is_file() and not file.name.startswith(".pvc-pool")]

    def image(self, name: str) -> str:
        """Where QEMU's tools find a volume without PVC."""
        found = volume(f"info {name}")
        pool, uid = found["spec"]["pool"], found["meta"]["uid"]
        if pool.startswith("vms"):
            return f"rbd:{pool}/{uid}:conf={self.ceph_files}/ceph.conf:keyring={self.ceph_files}/admin.keyring"
        if pool == "thin":
            return f"/dev/{THIN_POOL.split('/')[0]}/pvc-{uid}"
        (file,) = (file for file in self.files() if re.fullmatch(rf"{uid}(\..*)?\.raw", file.name))
        return str(file)

    def holds(self, name: str, file: str) -> None:
        volume(f"export {name} exported")
        compare(file, "exported")
        os.remove("exported")

    def stored(self, pool: str) -> list[str]:
        """Every file, object and logical volume that PVC has made."""
        found = [str(file) for file in self.files()]
        if pool == "vms":
            pools = [name for name in self.ceph("rados lspools").split() if name.startswith("vms")]
            objects = "".join(self.ceph(f"rados ls -p {name}") for name in pools).split()
            found += [name for name in objects if "." in name]
            found += self.ceph("rbd ls vms").split() + self.ceph("rbd trash ls --all vms").splitlines()
        if pool == "thin":
            found += re.findall(r"pvc-\S+", run(f"lvs -o lv_name {THIN_POOL.split('/')[0]}"))
        return found

    def empty(self, pool: str) -> None:
        """Nothing unfinished may stay beside the volumes, and nothing at all after them."""

        def lacks(pattern: str) -> bool:
            if left := [name for name in self.stored(pool) if re.search(pattern, name)]:
                raise RigError(f"{len(left)} are left, such as {left[:4]}")
            return True

        wait_for("idle volumes", lambda: not any(one["status"]["worker"] for one in volumes()))
        wait_for("no unfinished data", lambda: lacks(r"\.(part|checkpoint)$"), every=1)
        for one in volumes():
            volume(f"remove {one['meta']['name']}")
        # Ceph trims deleted snapshots in the background.
        wait_for("no data", lambda: lacks(""), every=1)

    def crash(self, host: str, pid: int, fate: str = "returns") -> None:
        """Cuts the power. The daemon `pid` is stopped first, so that it dies at this very point of its work."""
        os.kill(pid, signal.SIGSTOP)
        if fate == "stays_dead":
            # The BMC would power it on after the fence.
            self.local(f"kill {host} --what bmc")
        self.local(f"kill {host} --what host")
        self.dead.add(host)
        if fate == "stays_dead":
            wait_for(f"{host} is unreachable", lambda: not is_reachable(host))
            # Ceph's blocklist is a proof that needs no operator.
            if not (self.ceph_files / "ceph.conf").exists():
                pvc(f"node fence {host} --confirm-off")
        if self.has_bmcs:
            wait_for(f"{host} is fenced", lambda: pvc(f"node info {host}")["status"].get("fence", {}).get("proof"))
        else:
            # Long enough to lose its work.
            time.sleep(6)
        if fate == "returns":
            self.revive()

    def revive(self) -> None:
        """Powers the crashed hosts on."""
        for host in self.dead:
            self.local(f"start {host}")
        wait_for("the hosts return", lambda: all(map(is_reachable, self.dead)))
        self.dead.clear()

    def keep_logs(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        for log in self.folder.glob("hosts/*/var-log*/**/*.log"):
            shutil.copyfile(log, folder / f"{log.relative_to(self.folder).parts[1]}-{log.name}")
        for log in Path(f"/run/pvc-{self.folder.name}-router").glob("*.log"):
            shutil.copyfile(log, folder / f"router-{log.name}")


def is_reachable(node: str) -> bool:
    return bool(pvc(f"node info {node}")["status"]["reachability"] == "REACHABILITY_REACHABLE")


@contextlib.contextmanager
def local_cluster(programs: Path, options: str, logs: Path, start: str = "up") -> Iterator[Cluster]:
    """Meanwhile `pvc` talks to this cluster, and the working directory is a temporary one. `start` is a command of pvc-local."""
    name, path = f"v{os.getpid()}", f"{programs.resolve()}:{os.environ['PATH']}"
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        stack.enter_context(contextlib.chdir(folder))
        stack.enter_context(mock.patch.dict(os.environ, PATH=path, XDG_CONFIG_HOME=folder, PVC_CONNECTION=name))
        cluster = Cluster(name, Path(folder, "state"))
        stack.callback(cluster.local, "down")
        stack.callback(cluster.keep_logs, logs)
        cluster.local(f"{start} {options}")
        yield cluster
