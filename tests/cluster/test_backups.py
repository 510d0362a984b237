"""Backs up and restores a guest that writes, while daemons die and its disk is grown, moved and rolled back. Compares every byte."""

import os
import shutil
import subprocess
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from rig.backups import KEY, WEED, Guest, add_repository, ended, read_mib, s3_server
from rig.cluster import FATES, HAS_THIN_POOL, THIN_POOL, Cluster, running, volume, wait_for_writer
from rig.disks import MIB, compare
from rig.process import TIMEOUT, pvc, run, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]

SIZE, DATA = 160 * MIB, 48 * MIB
# A shared directory and Ceph; LVM only in the machine of tests/hosts/devices.sh.
POOLS = ["thin"] if HAS_THIN_POOL else ["shared", "vms"]
every_pool = pytest.mark.parametrize("pool", POOLS)
in_a_directory = pytest.mark.parametrize("pool", ["shared"])
in_shared_pools = pytest.mark.parametrize("pool", ["shared", "vms"])


@pytest.fixture
def hosts(start_cluster, pool: str):
    hosts = start_cluster({"shared": "", "vms": "--ceph", "thin": "--hosts 2"}[pool])
    if pool == "thin":
        # No BMCs: the emulated machine stalls for seconds, and healthy hosts would lose their power.
        pvc(f"storage pool add thin --lvm-thin {THIN_POOL}")
    else:
        hosts.set_bmcs()
    add_repository(hosts)
    pvc("backup plan add slow --tag slow --rate 4M")
    return hosts


def assert_clean(hosts: Cluster, pool: str) -> None:
    """The repository is intact, and the pool has no leftovers."""
    hosts.revive()
    pvc("backup repository verify vault")
    hosts.empty(pool)


def new_guest(hosts: Cluster, pool: str, name: str, disk: str = "", options: str = "") -> Guest:
    guest = Guest(hosts, name)
    Path(name).write_bytes(bytes(512) + guest.numbers.randbytes(DATA))
    os.truncate(name, SIZE)
    guest.create(pool, disk, options)
    return guest


def slow_backup(guest: Guest) -> Any:
    """Returns when it reads. The file `then` has the content that it must get."""
    shutil.copy(guest.name, "then")
    pvc(f"vm tag add {guest.name} slow")
    pvc("backup plan run slow")

    def reading() -> Any:
        tasks = pvc("task list --state running").get("tasks", [])
        return next((task for task in tasks if task["kind"] == "backup.create" and task.get("stage") == "transfer"), None)

    task: Any = wait_for("a backup that reads", reading)
    pvc(f"vm tag remove {guest.name} slow")
    return task


def has_no_view(guest: Guest) -> None:
    wait_for("no view", lambda: not any(node["node-name"].startswith("pvc") for node in guest.query("query-named-block-nodes")))


@every_pool
def test_only_changes_are_read(hosts: Cluster, pool: str) -> None:
    kinds = [("", ""), (",bus=scsi", "--io-thread"), (",bus=sata", ""), ("", "--io-thread"), (",bus=scsi", "")]
    for number, (disk, options) in enumerate(kinds if pool == "shared" else kinds[:1]):
        guest = new_guest(hosts, pool, f"kind{number}", disk, options)
        task = slow_backup(guest)
        guest.write([(DATA - 8 * MIB, 12 * MIB)])
        guest.write([(20 * MIB, 4 * MIB)], zeroes=True)
        guest.write([(37 * MIB, 4096)])
        assert ended(task)["state"] == "TASK_STATE_SUCCEEDED", ended(task)
        guest.restores("then")
        is_tracked = pool != "shared" or not options or guest.query("query-version")["qemu"]["major"] >= 10
        assert (read_mib(guest.back_up()) <= 20) == is_tracked
        guest.scatter(2)
        assert (read_mib(guest.back_up()) <= 8) == is_tracked
        has_no_view(guest)
        guest.remove()
    assert_clean(hosts, pool)


def test_writes_while_a_view_opens_are_in_the_next_backup(start_cluster) -> None:
    """The monitor writes in place of a guest that somebody has resumed."""
    hosts = start_cluster("--hosts 1")
    add_repository(hosts)
    guest = new_guest(hosts, "shared", "resumed")
    pvc("backup create resumed")
    offsets = range(MIB, SIZE, MIB)
    writes = guest.io([*(f"write -P 7 -q {offset} 4096" for offset in offsets), "flush"])
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(guest.virsh, "event resumed lifecycle", *writes)
        # Until it waits for the pause.
        time.sleep(5)
        pvc("backup create resumed")
        writer.result()
    with open("resumed", "r+b") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), bytes([7]) * 4096, offset)
    assert "all of" not in guest.back_up()["message"]


@every_pool
def test_changes_of_the_disk(hosts: Cluster, pool: str) -> None:
    guest = new_guest(hosts, pool, "changing")
    pvc("vm snapshot add changing early")
    shutil.copy("changing", "early")
    guest.scatter(8)
    guest.back_up()
    volume("resize changing 200M")
    os.truncate("changing", 200 * MIB)
    wait_for("a larger disk", lambda: str(200 * MIB) in guest.virsh("domblkinfo changing vda").splitlines()[0])
    guest.write([(180 * MIB, MIB)])
    assert read_mib(guest.back_up()) <= 8
    pvc("vm stop changing")
    time.sleep(3)
    guest.back_up()
    assert read_mib(guest.back_up()) == 0
    pvc("vm snapshot rollback changing early")
    shutil.copy("early", "changing")
    os.truncate("changing", 200 * MIB)
    time.sleep(3)
    guest.back_up()
    assert read_mib(guest.back_up()) == 0
    pvc("vm snapshot remove changing early")
    pvc("vm start changing")
    guest.back_up()
    guest.scatter(2)
    pvc("vm migrate changing")
    guest.scatter(2)
    guest.back_up()
    guest.remove()
    assert_clean(hosts, pool)


@every_pool
def test_interruptions(hosts: Cluster, pool: str) -> None:
    guest = new_guest(hosts, pool, "disturbed")
    task = slow_backup(guest)
    guest.scatter(20, MIB)
    guest.write([(8 * MIB, 4 * MIB)], zeroes=True)
    for host in hosts.daemons():
        hosts.local(f"kill {host}")
    wait_for("an answer", lambda: pvc("vm list"))
    guest.scatter(20, MIB)
    assert ended(task)["state"] == "TASK_STATE_SUCCEEDED", ended(task)
    guest.restores("then")
    causes = {"vm migrate disturbed": "was migrated", "storage volume resize disturbed 200M": "the resize of volume disturbed"}
    for change in list(causes)[pool == "thin" :]:
        guest.write([(MIB, DATA)])
        task = slow_backup(guest)
        pvc(change)
        guest.scatter(4)
        if ended(task)["state"] == "TASK_STATE_SUCCEEDED":
            guest.restores("then")
        else:
            assert pool == "shared" and causes[change] in ended(task)["message"], ended(task)
        guest.runs()
        has_no_view(guest)
        os.truncate("disturbed", int(volume("info disturbed")["status"]["sizeBytes"]))
        guest.back_up()
    guest.remove()
    assert_clean(hosts, pool)


@in_a_directory
def test_a_backup_outlasts_the_attempts_to_remove_a_disk_that_the_guest_keeps(hosts: Cluster, pool: str) -> None:
    guest = new_guest(hosts, pool, "keeping")
    pvc("vm disk add keeping extra:4M")
    wait_for("the hot-plug", lambda: "vdb" in guest.virsh("domblklist keeping"))
    pvc("vm disk remove keeping extra")
    wait_for("a failed attempt", lambda: "has not released" in str(pvc("vm info keeping")["status"]))
    # Reading this takes as long as two further attempts.
    guest.write([(offset, 16 * MIB) for offset in range(MIB, SIZE - 16 * MIB, 16 * MIB)])
    task = ended(slow_backup(guest))
    assert task["state"] == "TASK_STATE_SUCCEEDED", task
    guest.restores("then")


@pytest.mark.parametrize("fate", FATES)
@in_shared_pools
def test_the_host_of_a_backup_dies(hosts: Cluster, pool: str, fate: str) -> None:
    guest = new_guest(hosts, pool, "orphan")
    guest.back_up()
    shutil.copy("orphan", "earlier")
    guest.write([(MIB, DATA)])
    host, daemons = guest.node(), hosts.daemons()
    task = slow_backup(guest)
    hosts.crash(host, daemons[host], fate)
    wait_for("a start on another host", lambda: guest.node() != host and guest.query("query-status")["running"])
    if ended(task)["state"] == "TASK_STATE_SUCCEEDED":
        guest.restores("then")
    else:
        # Ceph keeps the snapshot. In a directory, the view of the disk has died with QEMU.
        assert pool == "shared", ended(task)
        guest.restores("earlier")
    guest.scatter(4)
    guest.back_up()
    has_no_view(guest)
    guest.remove()
    assert_clean(hosts, pool)


@pytest.mark.parametrize("fate", FATES)
@in_shared_pools
def test_the_host_of_a_restore_dies(hosts: Cluster, pool: str, fate: str) -> None:
    guest = new_guest(hosts, pool, "saved")
    pvc("backup create saved")
    guest.remove()
    daemons = hosts.daemons()
    with running(f"backup restore saved --disk saved --as restored --pool {pool}") as client:
        host = wait_for_writer(daemons)
        assert client.poll() is None, "it has ended too early"
        hosts.crash(host, daemons[host], fate)
        assert client.wait(TIMEOUT) == 0
    hosts.holds("restored", "saved")
    assert_clean(hosts, pool)


@in_a_directory
def test_a_full_scratch_disk(hosts: Cluster, pool: str) -> None:
    guest = new_guest(hosts, pool, "busy")
    guest.on_host("sh", "-c", "cd /var/lib/libvirt/qemu/domain-*-busy && mount -t tmpfs -o size=330M,uid=$(stat -c %u .) none .")
    guest.write([(offset, 8 * MIB) for offset in range(MIB, 129 * MIB, 8 * MIB)])
    task = slow_backup(guest)
    guest.write([(offset, 8 * MIB) for offset in range(MIB, 129 * MIB, 8 * MIB)])
    assert "system disk" in ended(task)["message"], ended(task)
    guest.runs()
    guest.back_up()
    has_no_view(guest)
    guest.on_host("sh", "-c", "umount /var/lib/libvirt/qemu/domain-*-busy")
    guest.remove()
    assert_clean(hosts, pool)


@every_pool
def test_instant_restores(hosts: Cluster, pool: str) -> None:
    """A chunk is damaged, so the data can't be copied until the test wants it."""
    packs = hosts.folder / "shared/vault/data"
    for name in ["running", "stopped"]:
        guest = new_guest(hosts, pool, name)
        before = set(packs.glob("*/*"))
        pvc(f"backup create {name}")
        pvc(f"vm stop {name}")
        pack = max(set(packs.glob("*/*")) - before, key=lambda pack: pack.stat().st_size)
        intact = pack.read_bytes()
        pack.write_bytes(intact[: 20 * MIB] + bytes(64) + intact[20 * MIB + 64 :])
        pvc(f"backup restore {name} --replace --instant")
        guest.write([(MIB + 512, 4096), (100 * MIB, 3 * MIB)])
        wait_for("the fault", lambda: "still reads from its backup" in run("pvc cluster fault list"))
        hosts.local(f"kill {guest.node()}")
        wait_for("an answer", lambda: pvc("vm list"))
        guest.write([(5 * MIB + 512, 512)])
        guest.runs()
        assert any(one["meta"]["name"].startswith("replaced-") for one in volume("list")["volumes"])
        pvc(f"vm stop {name}")
        if name == "running":
            pvc(f"vm start {name}")
        pack.write_bytes(intact)

        def is_merged(guest: Guest = guest) -> bool:
            if guest.name == "running":
                guest.write([(120 * MIB + guest.numbers.randrange(8192) * 4096, 4096)])
            return [one["status"].get("overlay") for one in volume("list")["volumes"]] == [None]

        wait_for("the copy", is_merged)
        guest.remove()
    assert_clean(hosts, pool)


@in_a_directory
def test_an_instant_restore_that_cannot_finish_keeps_all_old_disks(hosts: Cluster, pool: str) -> None:
    guest = new_guest(hosts, pool, "pair", options="--disk small:4M")
    pvc("backup create pair")
    pvc("vm stop pair")
    pack = max((hosts.folder / "shared/vault/data").glob("*/*"), key=lambda pack: pack.stat().st_size)
    intact = pack.read_bytes()
    pack.write_bytes(intact[: 20 * MIB] + bytes(64) + intact[20 * MIB + 64 :])

    def overlays() -> dict[str, bool]:
        return {one["meta"]["name"]: bool(one["status"].get("overlay")) for one in volume("list")["volumes"]}

    pvc("backup restore pair --replace --instant")
    wait_for("the fault", lambda: "still reads from its backup" in run("pvc cluster fault list"))
    wait_for("the small disk's copy", lambda: [name for name, is_overlay in overlays().items() if is_overlay] == ["pair"])
    old_disks = [one for one in volume("list")["volumes"] if one["meta"]["name"].startswith("replaced-")]
    assert [one["status"]["phase"] for one in old_disks] == ["VOLUME_PHASE_READY"] * 2
    pack.write_bytes(intact)
    wait_for("the end of the old disks", lambda: overlays() == {"pair": False, "small": False})
    guest.runs()
    pvc("vm stop pair")
    compare("pair", hosts.image("pair"))


@pytest.mark.parametrize("fate", ["returns"] if HAS_THIN_POOL else FATES)
@every_pool
def test_an_instant_restore_is_disturbed(hosts: Cluster, pool: str, fate: str) -> None:
    """The firmware reads a damaged boot sector. Another damaged chunk keeps the data from being copied."""
    guest, packs = new_guest(hosts, pool, "waiting"), hosts.folder / "shared/vault/data"
    before = set(packs.glob("*/*"))
    pvc("backup create waiting")
    pvc("vm stop waiting")
    pack = max(set(packs.glob("*/*")) - before, key=lambda pack: pack.stat().st_size)
    intact = pack.read_bytes()
    damaged = intact[: 20 * MIB] + bytes(64) + intact[20 * MIB + 64 :]
    pack.write_bytes(bytes(64) + damaged[64:])
    pvc("backup restore waiting --replace --instant --no-wait")
    wait_for("a pause", lambda: "paused" in guest.virsh("list --all") or "io-error" in str(guest.query("query-status")))
    pack.write_bytes(damaged)
    wait_for("its end", lambda: guest.query("query-status")["running"])
    guest.write([(MIB + 512, 4096), (100 * MIB, 3 * MIB)])
    hosts.crash(guest.node(), hosts.daemons()[guest.node()], fate)
    wait_for("a new start", lambda: guest.query("query-status")["running"])
    guest.write([(3 * MIB + 512, 512)])
    if pool != "thin":
        other = next(host for host in hosts.daemons() if host != guest.node())
        pvc("vm stop waiting")
        pvc(f"vm start waiting --node {other}")
        guest.write([(7 * MIB + 512, 512)])
    pack.write_bytes(intact)
    wait_for("the copy", lambda: [one["status"].get("overlay") for one in volume("list")["volumes"]] == [None])
    guest.remove()
    assert_clean(hosts, pool)


@pytest.mark.parametrize("pool", [pool for pool in POOLS if pool != "shared"])
def test_disks_in_two_pools(hosts: Cluster, pool: str) -> None:
    Path("second").write_bytes(os.urandom(8 * MIB))
    volume("import second second --raw --pool shared")
    guest = new_guest(hosts, pool, "mixed", options="--disk second")
    guest.back_up()
    guest.scatter(2)
    assert read_mib(guest.back_up()) <= 8
    pvc("backup restore mixed --disk second --as probe --pool shared")
    compare("second", hosts.image("probe"))
    volume("remove probe")
    guest.remove()
    assert_clean(hosts, pool)


@in_a_directory
@pytest.mark.needs(WEED)
def test_a_bucket(hosts: Cluster, pool: str) -> None:
    guest = new_guest(hosts, pool, "remote")
    guest.back_up()
    with s3_server(hosts.outside_address()) as options:
        pvc(f"backup repository add offsite --key-file {KEY} {options}")
        pvc("backup repository copy vault offsite")
        for _ in range(2):
            pvc("backup restore remote --repository offsite --disk remote --as probe")
            compare("remote", hosts.image("probe"))
            volume("remove probe")
            guest.scatter(2)
            pvc("backup create remote --repository offsite")
        pvc("backup repository verify offsite")
        wait_for("the end of its maintenance", lambda: not pvc("task list --state running").get("tasks"))
        pvc("backup repository remove offsite")
    guest.remove()
    assert_clean(hosts, pool)


@in_a_directory
@pytest.mark.needs("guestfish")
def test_single_files(hosts: Cluster, pool: str) -> None:
    odd, data = 'a "b" |\n!ü', os.urandom(3 * MIB)
    Path("tree/Docs").mkdir(parents=True)
    Path("tree/Docs", odd).write_bytes(data)
    os.setxattr(Path("tree/Docs", odd), "user.note", b"kept")
    Path("tree/empty").touch()
    Path("tree/outside").symlink_to("/etc/passwd")
    run("mke2fs -q -t ext4 -d tree files 64M")
    guest = Guest(hosts, "files")
    guest.create(pool)
    pvc("backup create files")
    subprocess.run(["timeout", "8", "pvc", "-q", "backup", "files", "ls", "files"], stdout=subprocess.DEVNULL, check=False)
    assert [file["name"] for file in pvc("backup files ls files")["files"]] == ["Docs", "empty", "lost+found", "outside"]
    assert [file["name"] for file in pvc("backup files ls files C:\\docs")["files"]] == [odd]
    get = ["pvc", "backup", "files", "get", "files"]
    for path, content in [(f"Docs/{odd}", data), ("/empty", b""), ("/outside", None), ("/missing", None)]:
        got = subprocess.run([*get, path, "-"], capture_output=True, check=content is not None)
        assert got.stdout == content if content is not None else got.returncode and not got.stdout, got.stderr
    address, token = hosts.local("web --port 0").split("http://")[1].split()[0].split("/#token=")
    url = f"http://{address}/api/v1/backup-files/content?subject=vm/files&path={quote(f'/Docs/{odd}')}"
    run(f"curl -sf --noproxy * --oauth2-bearer {token} -H Accept:application/octet-stream -o fetched {url}")
    assert Path("fetched").read_bytes() == data
    pvc("backup files get files /Docs")
    with tarfile.open("Docs.tar") as archive:
        assert (member := archive.extractfile(f"./{odd}")) and member.read() == data
        assert archive.getmember(f"./{odd}").pax_headers["SCHILY.xattr.user.note"] == "kept"
    guest.remove()
    assert_clean(hosts, pool)
