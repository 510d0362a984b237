"""Runs every operation on volumes in one kind of pool, kills the host that works on it, and compares bytes and leftovers.

The pools: a shared directory, a local directory, Ceph, LVM thin. LVM is tested only in the machine of tests/hosts/devices.sh.
"""

import http.server
import json
import os
import re
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from rig.backups import VAULT
from rig.cluster import (
    DEVICE,
    FATES,
    HAS_THIN_POOL,
    THIN_POOL,
    WRITES,
    Cluster,
    counter,
    running,
    volume,
    volumes,
    wait_for_activity,
    wait_for_writer,
)
from rig.disks import MIB, compare, make_disk
from rig.process import TIMEOUT, command, pvc, refused, run, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]

SIZE, EXTENTS = 1200 * MIB, 300
POOLS = ["thin"] if HAS_THIN_POOL else ["shared", "own", "vms"]
SHARED_POOLS = ["shared", "vms"]
# A local pool is lost with a host that stays dead.
CRASHES = [(pool, fate) for pool in POOLS for fate in FATES if fate == "returns" or pool in SHARED_POOLS]
every_pool = pytest.mark.parametrize("pool", POOLS)
in_ceph = pytest.mark.parametrize("pool", ["vms"])


@dataclass
class Operation:
    before: list[str]
    command: str
    # The file that each volume must equal afterwards.
    result: dict[str, str]
    # An open file or a program that shows the work, in a directory, in Ceph and in LVM. Empty: it is one system call.
    signs: tuple[str, str, str]


IMPORT, SNAPSHOT = "import a disk --pool {pool}", "snapshot add a s"
READS = (r"\.raw$", r"qemu-nbd.*read-only rbd:", DEVICE)
COPIES = r"\.raw\.\w+\.part$"
OPERATIONS = {
    "create": Operation([], f"add a {SIZE // MIB}M --pool {{pool}}", {"a": "blank"}, ("", "rbd .* create", "lvcreate")),
    "import": Operation([], IMPORT, {"a": "disk"}, WRITES),
    "convert": Operation([], "import a disk.qcow2 --pool {pool}", {"a": "disk"}, WRITES),
    "unpack": Operation([], "import a dense.zst --pool {pool}", {"a": "dense"}, WRITES),
    "export": Operation([IMPORT], "export a saved", {"a": "saved"}, READS),
    "clone": Operation([IMPORT], "clone a b", {"a": "disk", "b": "disk"}, (COPIES, "rbd .* clone ", "lvcreate")),
    "snapshot": Operation([IMPORT], SNAPSHOT, {"a --snapshot s": "disk"}, (COPIES, "snap create", "lvcreate")),
    "roll-back": Operation(
        ["import a small --pool {pool}", SNAPSHOT, "overwrite"],
        "snapshot roll-back a s", {"a": "small"}, (COPIES, "snap rollback", "lvrename"),
    ),
    "resize": Operation([IMPORT], "resize a 2G", {"a": "grown"}, ("", "rbd .* resize", "lvextend")),
    "move-in": Operation(["import a disk --pool {other}"], "move a {pool}", {"a": "disk"}, WRITES),
    "move-out": Operation([IMPORT], "move a {directory}", {"a": "disk"}, READS),
    "delete-snapshot": Operation([IMPORT, SNAPSHOT], "snapshot remove a s", {"a": "disk"}, ("", "snap rm", "lvremove")),
    "delete": Operation([IMPORT], "remove a", {}, ("", "rm --rbd-move", "lvremove")),
    "delete-last-clone": Operation([IMPORT, "clone a b", "remove a"], "remove b", {}, ("", "rm --rbd-move", "lvremove")),
}


@pytest.fixture
def hosts(start_cluster, pool: str) -> Cluster:
    hosts = start_cluster({"shared": "--hosts 3", "own": "--hosts 1", "thin": "--hosts 1", "vms": "--ceph"}[pool])
    if pool in SHARED_POOLS:
        hosts.set_bmcs()
    make_disk("disk", SIZE, EXTENTS, 128 << 10)
    make_disk("dense", 32 * MIB, 32, MIB)
    make_disk("small", SIZE, 8, 2 * MIB)
    with open("small", "r+b") as file:
        for extent in range(1, EXTENTS + 1):
            os.pwrite(file.fileno(), bytes(4096), extent * 4 * MIB - 4096)
    for line in ["qemu-img convert -O qcow2 disk disk.qcow2", "zstd dense", "cp disk grown", "truncate -s 2G grown"]:
        run(line)
    run(f"truncate -s {SIZE} blank")
    for data in hosts.folder.glob("hosts/*/var-lib-pvc"):
        (data / "own").mkdir()
    added = {"vms": "vms2 8", "thin": f"thin --lvm-thin {THIN_POOL}"}.get(pool, "own --local-directory /var/lib/pvc/own")
    pvc(f"storage pool add {added}")
    volume(f"add a 1M --pool {added.split()[0]}")
    hosts.empty(pool)
    return hosts


def throttle(hosts: Cluster, pool: str, rate: int) -> None:
    if pool == "vms":
        hosts.ceph(f"rbd config pool set vms rbd_qos_bps_limit {rate}")


def write_each_extent(hosts: Cluster, offset: int, byte: int) -> None:
    """As a guest would."""
    writes = f"-w -c {EXTENTS} -s 4096 -S {SIZE // EXTENTS} -o {offset} --pattern {byte}"
    run(f"qemu-img bench -f raw {writes} {hosts.image('a')}")


def first_object_goes(hosts: Cluster, number: int) -> Callable[[], bool]:
    """Returns a probe that is quicker than Ceph's programs."""
    import rados  # type: ignore[import]

    (name,) = re.findall(rf"rbd_data\.\w+\.{number:016x}", hosts.ceph("rados ls -p vms"))
    login = rados.Rados(conffile=f"{hosts.ceph_files}/ceph.conf", conf={"keyring": f"{hosts.ceph_files}/admin.keyring"})
    login.connect()
    pool = login.open_ioctx("vms")

    def is_gone() -> bool:
        try:
            return not pool.stat(name)
        except rados.ObjectNotFound:
            return True

    return is_gone


@pytest.mark.parametrize("name", OPERATIONS)
@pytest.mark.parametrize(("pool", "fate"), CRASHES)
def test_the_working_host_dies(hosts: Cluster, pool: str, fate: str, name: str) -> None:
    operation = OPERATIONS[name]
    directory = "own" if pool == "shared" else "shared"
    if directory == "own" and fate == "stays_dead" and name.startswith("move"):
        # Another host can finish the move only if it reaches both pools.
        directory = "second"
        (hosts.folder / "shared/second").mkdir()
        pvc("storage pool add second --directory /var/lib/pvc/volumes/shared/second")
    pools = {"pool": pool, "directory": directory, "other": "vms2" if pool == "vms" else directory}
    for line in operation.before:
        write_each_extent(hosts, 0, 34) if line == "overwrite" else volume(line.format(**pools))
    sign = operation.signs[{"vms": 1, "thin": 2}.get(pool, 0)]
    streams = operation.signs in (READS, WRITES) or sign == COPIES
    removes = pool == "vms" and name in ("roll-back", "delete", "delete-last-clone")
    has_begun = first_object_goes(hosts, 10) if removes else lambda: True
    throttle(hosts, pool, 4 * MIB * streams)
    daemons = hosts.daemons()

    def moved(host: str) -> int:
        return counter(daemons[host], "io", "rchar") + counter(daemons[host], "io", "wchar")

    with running(f"storage volume {operation.command.format(**pools)}") as command:
        host = wait_for_activity(daemons, sign, every=0.002 if pool in ("shared", "own") else 0.02)
        if streams and pool == "vms":
            time.sleep(3)
        elif streams:
            before = moved(host)
            wait_for("its first MiB", lambda: moved(host) > before + MIB, every=0.002)
        wait_for("its first change", has_begun, every=0.002)
        assert not sign or command.poll() is None, "it has ended too early"
        hosts.crash(host, daemons[host], fate)
        throttle(hosts, pool, 0)
        assert command.wait(TIMEOUT) == 0
    if name == "roll-back":
        # Ceph shows a stale object again when another part of it is written.
        write_each_extent(hosts, 4 * MIB - 4096, 0)
    if name == "export":
        compare("disk", "saved")
    for exported, file in operation.result.items():
        hosts.holds(exported, file)
    hosts.revive()
    hosts.empty(pool)


@pytest.mark.parametrize("pool", ["shared"])
def test_a_move_to_the_local_pool_of_a_dead_host_is_cancelled(hosts: Cluster, pool: str) -> None:
    """The volume must be usable again without that host."""
    volume("import a disk --pool shared")
    daemons = hosts.daemons()
    with running("storage volume move a own") as command:
        host = wait_for_writer(daemons)
        hosts.crash(host, daemons[host], "stays_dead")
        (task,) = pvc("task list volume/a --state running")["tasks"]
        pvc("task cancel", task["meta"]["name"])
        assert command.wait(60) != 0
    hosts.holds("a", "disk")
    hosts.revive()
    hosts.empty(pool)


@every_pool
def test_a_sparse_terabyte(hosts: Cluster, pool: str) -> None:
    """Reading its holes would take far longer than the timeout."""
    make_disk("large", 1 << 40, 16, MIB)
    volume(f"import a large --pool {pool}")
    volume("clone a b")
    volume("remove a")
    hosts.holds("b", "large")
    volume(f"move b {'own' if pool == 'shared' else 'shared'}")
    compare("large", hosts.image("b"))
    hosts.empty(pool)


@every_pool
def test_an_upload_resumes_only_with_its_own_file(hosts: Cluster, pool: str) -> None:
    """A killed upload is continued only by its own file, even if the other one begins alike."""
    make_disk("first", 128 * MIB, 128, MIB)
    run("cp first second")
    with open("second", "r+b") as file:
        os.pwrite(file.fileno(), b"other", 2 * MIB)
    with running(f"storage volume import a first --pool {pool}") as command:
        wait_for("the upload", lambda: counter(command.pid, "io", "rchar") > 8 * MIB, every=0.002)
    refused(f"storage volume import a second --pool {pool}", "same-file")
    volume(f"import a first --pool {pool}")
    # Nor does an export keep the part of another one.
    os.truncate("second", 4 * MIB)
    os.rename("second", "exported.pvc-part")
    hosts.holds("a", "first")
    hosts.empty(pool)


@every_pool
def test_an_image_is_fetched_over_breaking_connections(hosts: Cluster, pool: str) -> None:
    """From a server that forwards, and then breaks each connection after a few MiB."""

    class Server(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            data = Path("dense.zst" if "packed" in self.path else "dense").read_bytes()
            start = int(self.headers.get("Range", "0").strip("bytes=-"))
            if self.path.endswith("/file"):
                self.send_response_only(206 if start else 200)
                self.send_header("Content-Range", f"bytes {start}-{len(data) - 1}/{len(data)}")
            else:
                data = b"<html>moved</html>"
                self.send_response_only(302)
                self.send_header("Location", f"{self.path}/file")
            self.send_header("Content-Length", str(len(data) - start))
            self.end_headers()
            self.wfile.write(data[start:][: 4 * MIB + 1])

    with http.server.HTTPServer((hosts.outside_address(), 0), Server) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name, file in [("raw", "dense"), ("packed", "dense.zst")]:
            url = f"http://{hosts.outside_address()}:{server.server_port}/{name}"
            pvc(f"image add {name} {url} --pool {pool} --sha256 {run(f'sha256sum {file}')[:64]}")
            hosts.holds(name, "dense")
        server.shutdown()
    hosts.empty(pool)


@pytest.mark.parametrize("pool", ["own"])
def test_an_image_that_is_replaced_during_its_download_is_refused(hosts: Cluster, pool: str) -> None:
    class Server(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            data = Path("dense").read_bytes()
            start = int(self.headers.get("Range", "0").strip("bytes=-"))
            self.send_response_only(206 if start else 200)
            self.send_header("ETag", '"new"' if start else '"old"')
            self.send_header("Content-Range", f"bytes {start}-{len(data) - 1}/{len(data)}")
            self.send_header("Content-Length", str(len(data) - start))
            self.end_headers()
            self.wfile.write(data[start:] if start else data[: 4 * MIB])

    with http.server.HTTPServer((hosts.outside_address(), 0), Server) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://{hosts.outside_address()}:{server.server_port}/current"
        refused(f"image add current {url} --pool {pool}", "has replaced it")
        server.shutdown()
    hosts.empty(pool)


@in_ceph
def test_a_packed_disk_of_unknown_size(hosts: Cluster, pool: str) -> None:
    """The size of a packed disk is known only at its end, so its volume grows and shrinks."""
    run("truncate -s 64M zeroes")
    run("zstd -f zeroes")
    packed = Path("dense.zst").read_bytes()
    Path("long.zst").write_bytes(packed + Path("zeroes.zst").read_bytes() * 256 + packed)
    with open("long", "wb") as file:
        for offset in (0, (16 << 30) + 32 * MIB):
            os.pwrite(file.fileno(), Path("dense").read_bytes(), offset)
    volume(f"import a long.zst --pool {pool}")
    hosts.holds("a", "long")
    hosts.empty(pool)


@in_ceph
def test_a_frozen_host_loses_its_move(hosts: Cluster, pool: str) -> None:
    """A move takes minutes, and stages nothing. Another host resumes it, while the first one is frozen."""

    def copied() -> set[str]:
        assert not hosts.files()
        return set(re.findall(r"rbd_data\S+", hosts.ceph("rados ls -p vms")))

    def worker() -> str:
        return "".join(one["status"]["worker"] for one in volumes())

    make_disk("slow", 128 * MIB, 128, MIB)
    volume("import a slow --pool vms2")
    throttle(hosts, pool, MIB)
    volume("move a vms --no-wait")
    wait_for("most of the move", lambda: len(copied()) >= 20, every=5)
    first, begun = worker(), copied()
    # The BMC would cut its power, and it could not wake up.
    hosts.local(f"kill {first} --what bmc")
    hosts.local(f"freeze {first}")
    wait_for("another worker", lambda: worker() not in ("", first))
    wait_for("the rest", lambda: len(copied()) == 32, every=5)
    assert begun < copied(), "it has started again"
    throttle(hosts, pool, 0)
    wait_for("the move", lambda: volume("info a")["spec"]["pool"] == "vms", every=3)
    # The frozen host must not overwrite what a guest writes now.
    make_disk("newer", 128 * MIB, 128, MIB)
    run(f"qemu-img convert -n -f raw -O raw newer {hosts.image('a')}")
    hosts.local(f"thaw {first}")
    time.sleep(10)
    throttle(hosts, pool, 4 * MIB)
    hosts.holds("a", "newer")
    throttle(hosts, pool, 0)
    hosts.empty(pool)


@in_ceph
def test_a_full_pool(hosts: Cluster, pool: str) -> None:
    """An import stops before the quota. Deleting a parent copies nothing, and works in a full pool."""
    pvc("storage pool modify vms2 --quota 60M")
    volume("import a dense --pool vms2")
    time.sleep(15)
    refused("storage volume import x dense --pool vms2", "too full")
    for clone in "bc":
        volume(f"clone a {clone}")
    pvc("storage pool modify vms2 --quota 1M")
    wait_for("a full pool", lambda: "pool is full" in run("pvc storage status"))
    refused("storage volume import x dense --pool vms2", "too full")
    for name in "ab":
        volume(f"remove {name}")
    pvc("storage pool modify vms2 --quota none")
    assert hosts.ceph("rados ls -p vms2").count("rbd_data") == 8
    hosts.holds("c", "dense")
    hosts.empty(pool)


@in_ceph
def test_a_live_move_fills_no_pool(hosts: Cluster, pool: str) -> None:
    """A disk that is too large is not copied. A copy that loses its room ends before Ceph blocks writes."""
    make_disk("data", 256 * MIB, 256, MIB)
    with open("data", "r+b") as file:
        # The guest must not boot from random bytes.
        file.write(bytes(512))
    volume("import a data --pool vms --raw")
    throttle(hosts, pool, 2 * MIB)
    pvc("vm create a --vcpus 1 --memory 32M --disk a")
    pvc("vm start a -t hv1")
    pvc("storage pool modify vms2 --quota 100M")
    refused("storage volume move a vms2", "the copy needs 256 MiB")

    # A third of the room goes while the copy runs.
    pvc("storage pool modify vms2 --quota 300M")
    name = volume("move a vms2 --no-wait")["meta"]["name"]
    wait_for("the copy", lambda: "<mirror type" in hosts.local("exec hv1 virsh dumpxml a"))
    wait_for("its limit", lambda: f"bandwidth={4 * MIB}" in hosts.local("exec hv1 virsh blockjob a vda --raw --bytes"))
    pvc("storage pool modify vms2 --quota 200M")
    wait_for("the end of the move", lambda: pvc(f"task info {name}")["state"] != "TASK_STATE_RUNNING", every=1)
    task = pvc(f"task info {name}")
    assert task["state"] == "TASK_STATE_FAILED" and "pool vms2 is too full" in task["message"], task
    assert "pool is full" not in run("pvc storage status")
    assert hosts.local("exec hv1 virsh domstate a").strip() == "running"
    wait_for("no copy", lambda: not hosts.ceph("rbd ls vms2").split(), every=1)

    pvc("vm stop a")
    throttle(hosts, pool, 0)
    hosts.holds("a", "data")
    pvc("vm remove a")
    hosts.empty(pool)


@in_ceph
def test_a_disk_that_moves_into_ceph_keeps_its_key(hosts: Cluster, pool: str) -> None:
    """QEMU has logged in for the copy before the rotation, and goes on with that login."""
    volume("import a dense --pool shared --raw")
    volume("add boot 1M --pool shared")
    pvc("vm create a --vcpus 1 --memory 32M --disk boot --disk a")
    pvc("vm start a -t hv1")
    throttle(hosts, pool, MIB // 3)
    volume("move a vms --no-wait")
    wait_for("the copy", lambda: "<mirror type" in hosts.local("exec hv1 virsh dumpxml a"))
    pvc("storage ceph rotate-keys")
    wait_for("the VM's old key", lambda: "still used by vm/a" in run("pvc cluster fault list"), every=1)
    assert "client.pvc" in hosts.ceph("ceph auth ls").split()


@in_ceph
def test_a_new_pool_fills_up(hosts: Cluster, pool: str) -> None:
    """No image was ever deleted in it. A removal frees its data, volumes can leave, and what must wait says why."""

    def images() -> set[str]:
        return set(hosts.ceph("rbd ls vms3").split())

    def says(name: str, words: str) -> bool:
        (task,) = pvc(f"task list volume/{name} --state running")["tasks"]
        return words in task.get("message", "")

    pvc("storage pool add vms3 8")
    for name in "abc":
        volume(f"import {name} dense --pool vms3")
    uids = {name: volume(f"info {name}")["meta"]["uid"] for name in "abc"}
    pvc("storage pool modify vms3 --quota 1M")
    wait_for("a full pool", lambda: "pool is full" in run("pvc cluster fault list"), every=1)
    volume("remove a")
    assert images() == {uids["b"], uids["c"]}

    hosts.holds("c", "dense")
    volume("move c vms")
    wait_for("the end of the old data", lambda: images() == {uids["b"]}, every=1)
    volume("add d 1M --pool vms3 --no-wait")
    wait_for("the reason of the creation", lambda: says("d", "pool vms3 is full"), every=1)
    # As in a pool that was full before the upgrade.
    hosts.ceph("rados rm -p vms3 --force-full rbd_trash")
    volume("remove b --no-wait")
    wait_for("the reason of the removal", lambda: says("b", "raise its quota"), every=1)
    assert uids["b"] in images()

    pvc("storage pool modify vms3 --quota none")
    created = volume("info d")["meta"]["uid"]
    wait_for("the creation and the removal", lambda: images() == {created}, every=1)
    hosts.holds("c", "dense")
    hosts.empty(pool)


@in_ceph
def test_a_stopped_vm_in_a_full_pool_is_backed_up(hosts: Cluster, pool: str) -> None:
    """The backup before it has left a base, and the disk has changed since."""
    pvc(f"backup repository add vault --directory {VAULT}")
    volume("import a dense --pool vms2")
    pvc("vm create a --vcpus 1 --memory 32M --disk a")
    pvc("backup create a")
    for image in ["dense", hosts.image("a")]:
        command("qemu-io", "-f", "raw", "-c", "write -P 7 5M 64k", image)
    pvc("storage pool modify vms2 --quota 1M")
    wait_for("a full pool", lambda: "pool is full" in run("pvc cluster fault list"), every=1)
    pvc("backup create a")
    pvc("backup restore a --disk a --as restored --pool shared")
    hosts.holds("restored", "dense")


@in_ceph
def test_maintenance_leaves_the_noout_of_an_administrator(hosts: Cluster, pool: str) -> None:
    def spared() -> set[str]:
        return set(json.loads(hosts.ceph("ceph osd dump --format json"))["crush_node_flags"])

    pvc("node flush hv2")
    wait_for("the flag of the maintenance", lambda: spared() == {"hv2"}, every=1)
    hosts.ceph("ceph osd set-group noout hv3")
    pvc("node ready hv2")
    wait_for("its end", lambda: "hv2" not in spared(), every=1)
    assert spared() == {"hv3"}
    hosts.ceph("ceph osd unset-group noout hv3")
