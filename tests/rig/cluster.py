"""A local cluster for tests of volumes: sparse disks, what its pools hold, and what its hosts are doing."""

import contextlib
import errno
import json
import os
import random
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

MIB = 1 << 20
TIMEOUT = 900
THIN_POOL = "vg0/data"
T = TypeVar("T")


def run(line: str) -> str:
    done = subprocess.run(line.split(), capture_output=True, text=True, timeout=TIMEOUT)
    if done.returncode:
        raise RuntimeError(f"{line}: {done.stderr[-1000:]}")
    return done.stdout


def until(what: str, probe: Callable[[], T | None], every: float = 1) -> T:
    deadline, last = time.monotonic() + TIMEOUT / 3, None
    while time.monotonic() < deadline:
        try:
            if found := probe():
                return found
        except (RuntimeError, OSError, subprocess.CalledProcessError) as error:
            last = error
        time.sleep(every)
    raise TimeoutError(f"{what}: {last}")


def make_disk(path: str, size: int, extents: int, extent_bytes: int) -> None:
    """Random extents at equal distances, behind a boot sector."""
    numbers = random.Random(path)
    with open(path, "wb") as file:
        file.truncate(size)
        for number in range(extents):
            os.pwrite(file.fileno(), numbers.randbytes(extent_bytes), size // extents // 4096 * 4096 * number)
        os.pwrite(file.fileno(), b"\x55\xaa", 510)


def compare(first: str, second: str) -> None:
    """Reads only where one of the files has data."""
    assert os.path.getsize(first) == os.path.getsize(second), f"{first} and {second} differ in size"
    with open(first, "rb") as one, open(second, "rb") as other:
        for file in (one, other):
            try:
                at = file.seek(0, os.SEEK_DATA)
                while os.pread(one.fileno(), MIB, at) == os.pread(other.fileno(), MIB, at):
                    at = file.seek(at + MIB, os.SEEK_DATA)
                raise AssertionError(f"{first} and {second} differ in the MiB from {at}")
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise


def pvc(line: str) -> Any:
    return json.loads(run(f"pvc -y -o json {line}"))


def volume(line: str) -> Any:
    return pvc(f"storage volume {line}")


def volumes() -> list[Any]:
    return list(volume("list")["volumes"])


@contextlib.contextmanager
def running(line: str) -> Iterator["subprocess.Popen[bytes]"]:
    with subprocess.Popen(f"pvc -y -q storage volume {line}".split()) as command:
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


def counter(pid: int, file: str, name: str) -> int:
    return int(Path(f"/proc/{pid}/{file}").read_text().split(f"{name}:")[1].split()[0])


class Cluster:
    def __init__(self, name: str, state: Path) -> None:
        self.command, self.folder = f"pvc-local --name {name} --state {state}", state / name

    def local(self, line: str) -> str:
        return run(f"{self.command} {line}")

    def daemons(self) -> dict[str, int]:
        return {host["host"]: host["pvcd"] for host in json.loads(self.local("status -o json"))["hosts"]}

    def outside_address(self) -> str:
        """This machine's address in the cluster's network."""
        host = json.loads(self.local("status -o json"))["hosts"][0]["address"]
        return str(json.loads(run(f"ip -j route get {host}"))[0]["prefsrc"])

    def ceph(self, line: str) -> str:
        """Runs `rbd` or `rados`."""
        return run(f"{line} -c {self.ceph_files}/ceph.conf -k {self.ceph_files}/admin.keyring")

    @property
    def ceph_files(self) -> Path:
        return self.folder / "hosts/hv1/var-lib-pvc/ceph"

    def directories(self) -> list[Path]:
        own = (self.folder.glob(f"hosts/*/var-lib-pvc/{place}") for place in ("own", "pools/*", "ceph/staging"))
        return [self.folder / "shared", *(directory for found in own for directory in found)]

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
                raise RuntimeError(f"{len(left)} are left, such as {left[:4]}")
            return True

        until("idle volumes", lambda: not any(one["status"]["worker"] for one in volumes()))
        until("no unfinished data", lambda: lacks(r"\.(part|checkpoint)$"))
        for one in volumes():
            volume(f"remove {one['meta']['name']}")
        # Ceph trims deleted snapshots in the background.
        until("no data", lambda: lacks(""))

    def crash(self, host: str, pid: int) -> None:
        """The host stays off long enough to lose its work to another one."""
        os.kill(pid, signal.SIGSTOP)
        self.local(f"kill {host} --what host")
        time.sleep(6)
        self.local(f"start {host}")
        until("its return", lambda: self.local("status -o json").count('"reachable"') == len(self.daemons()))


@contextlib.contextmanager
def cluster(programs: Path, options: str) -> Iterator[Cluster]:
    """Meanwhile the working directory is a temporary one."""
    os.environ["PATH"] = f"{programs.resolve()}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        name = f"v{os.getpid()}"
        os.environ.update(XDG_CONFIG_HOME=folder, PVC_CONNECTION=name)
        made = Cluster(name, Path(folder, "state"))
        try:
            until("a cluster", lambda: [made.local(f"up {options}")])
            pvc("cluster disarm")
            yield made
        except Exception:
            for log in made.folder.glob("hosts/*/var-log-pvc/pvcd.log"):
                print(log, *log.read_text().splitlines()[-10:], sep="\n")
            raise
        finally:
            made.local("down")


def refused(line: str, words: str) -> None:
    try:
        run(f"pvc -y {line}")
    except RuntimeError as error:
        assert words in str(error), error
    else:
        raise AssertionError(f"not refused: {line}")


def run_steps(steps: list[Callable[..., None]], names: list[str], *arguments: Any) -> None:
    """Without names, all."""
    assert set(names) <= {step.__name__ for step in steps}, f"unknown steps: {names}"
    begun = time.monotonic()
    for step in (step for step in steps if step.__name__ in names or not names):
        step(*arguments)
        print(f"{time.monotonic() - begun:6.0f} s  {step.__name__.replace('_', ' ')}", flush=True)
