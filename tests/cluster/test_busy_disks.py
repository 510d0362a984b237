"""Moves and migrations of a disk that its guest writes to as fast as it can."""

import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from rig.backups import ended
from rig.cluster import volume
from rig.disks import MIB, make_disk
from rig.process import command, pvc, wait_for
from rig.programs import start_program

pytestmark = [pytest.mark.long, pytest.mark.root]

IOPS = 100_000
MIB_PER_SECOND = 20
# Four processes only write, SPAN MiB each. The fifth checks each place before it overwrites it.
WRITER = r"""#!/bin/busybox sh
export PATH=/bin
mount -t devtmpfs dev /dev
for module in $(cat /mod/order); do insmod "/mod/$module.ko"; done
until [ -b /dev/vda ]; do sleep 1; done
for pattern in 0 1; do dd if=/dev/urandom of=/$pattern bs=1M count=1; done 2>/dev/null
for writer in 0 1 2 3; do
  while :; do dd if=/dev/zero of=/dev/vda bs=1M seek=$((writer * SPAN)) count=SPAN oflag=direct; done 2>/dev/null &
done
echo "agent: ready"
round=0
while :; do
  for place in 300 301 302 303; do
    dd if=/dev/vda of=/read bs=1M skip=$place count=1 iflag=direct
    [ $round = 0 ] || cmp -s /read /$(((round + 1) % 2)) || echo "wrong bytes"
    dd if=/$((round % 2)) of=/dev/vda bs=1M seek=$place oflag=direct
  done 2>/dev/null
  echo "round $((round += 1))"
done
"""


def add_local_pool(hosts, name, small_on=None):
    for host in ("hv1", "hv2"):
        hosts.local(f"exec {host} mkdir /var/lib/pvc/{name}")
    if small_on:
        hosts.local(f"exec {small_on} mount -t tmpfs -o size=800M small /var/lib/pvc/{name}")
    pvc(f"storage pool add {name} --local-directory /var/lib/pvc/{name}")


def start_writer(start_cluster, guest, disk_mib=320, span_mib=64, small_on=None):
    hosts = start_cluster("--hosts 2")
    add_local_pool(hosts, "own", small_on)
    pvc(f"cluster set --migration-bandwidth {MIB_PER_SECOND}M")
    make_disk("db", disk_mib * MIB, 300, MIB)
    volume("import db db --raw --pool own --node hv1")
    start_program(hosts, guest, WRITER.replace("SPAN", str(span_mib)), f"db,iops={IOPS}")
    return hosts


def begin_move(hosts, pool="shared"):
    slow_down = f"until virsh blockjob db vda --bandwidth {MIB_PER_SECOND}; do :; done"
    with ThreadPoolExecutor() as threads:
        slowed = threads.submit(command, *hosts.command.split(), "exec", "hv1", "--", "timeout", 50, "sh", "-c", slow_down)
        task = volume(f"move db {pool} --no-wait")
        slowed.result()
    return task


def begin_migration(hosts):
    task = pvc("vm migrate db -t hv2 --no-wait")
    wait_for("the copy", lambda: monitor(hosts, "hv1", "query-block-jobs"))
    return task


def monitor(hosts, host, request):
    return json.loads(hosts.local(f"exec {host} virsh qemu-monitor-command db {request}"))["return"]


def limits(hosts, host):
    (disk,) = [block["inserted"] for block in monitor(hosts, host, "query-block")]
    return {name: disk[name] for name in ("iops", "iops_rd", "iops_wr", "iops_size") if disk.get(name)}


def rounds():
    log = pvc("vm log db", text=True)
    assert "wrong bytes" not in log
    return [int(number) for number in re.findall(r"round (\d+)\s", log)]


def assert_unharmed(hosts, host):
    wait_for("only its own limit", lambda: limits(hosts, host) == {"iops": IOPS}, within=30)
    before = max(rounds(), default=0)
    wait_for("two more rounds", lambda: max(rounds(), default=0) >= before + 2, every=1)
    seen = rounds()
    assert seen == sorted(seen), "it has booted again"
    assert "reason=crashed" not in hosts.local("exec hv1 cat /var/log/libvirt/qemu/db.log")


@pytest.mark.parametrize("begin", [begin_move, begin_migration])
def test_a_guest_outlives_the_cancellation_of_a_copy(start_cluster, guest, begin):
    """A write-blocking mirror would clear bits in its freed bitmap. Those of the first MiBs are pointers of malloc."""
    hosts = start_writer(start_cluster, guest, disk_mib=2048, span_mib=8)
    for _ in range(8):
        task = begin(hosts)
        pvc(f"task cancel {task['meta']['name']}")
        assert ended(task)["state"] == "TASK_STATE_CANCELLED"
        assert_unharmed(hosts, "hv1")


def assert_fails_when_full(hosts, task, host, pool):
    """The daemon sleeps meanwhile. It would cancel the copy before QEMU fails."""
    daemon = hosts.daemons()[host]
    os.kill(daemon, signal.SIGSTOP)
    try:
        command(*hosts.command.split(), "exec", host, "--", "sh", "-c", f"! cat /dev/zero > /var/lib/pvc/{pool}/other")
        wait_for("the mirror's failure", lambda: not monitor(hosts, "hv1", "query-block-jobs"), within=15)
    finally:
        os.kill(daemon, signal.SIGCONT)
    task = ended(task)
    assert task["state"] == "TASK_STATE_FAILED"
    assert "full" in task["message"] or "No space left" in task["message"]
    assert_unharmed(hosts, "hv1")


def test_a_guest_outlives_a_move_into_a_pool_that_fills_up(start_cluster, guest):
    hosts = start_writer(start_cluster, guest, span_mib=8)
    add_local_pool(hosts, "small", small_on="hv1")
    assert_fails_when_full(hosts, begin_move(hosts, "small"), "hv1", "small")


def test_a_guest_outlives_a_migration_into_a_pool_that_fills_up(start_cluster, guest):
    hosts = start_writer(start_cluster, guest, span_mib=8, small_on="hv2")
    assert_fails_when_full(hosts, begin_migration(hosts), "hv2", "own")


@pytest.mark.parametrize(("begin", "host"), [(begin_move, "hv1"), (begin_migration, "hv2")])
def test_a_copy_ends_although_the_guest_writes_faster(start_cluster, guest, begin, host):
    hosts = start_writer(start_cluster, guest)
    task = begin(hosts)
    wait_for("the throttle", lambda: "iops_wr" in limits(hosts, "hv1"), within=60)
    assert ended(task)["state"] == "TASK_STATE_SUCCEEDED"
    assert_unharmed(hosts, host)


@pytest.mark.parametrize("has_new_daemon", [False, True], ids=["same-daemon", "new-daemon"])
@pytest.mark.parametrize("begin", [begin_move, begin_migration])
def test_a_throttle_ends_with_its_copy(start_cluster, guest, begin, has_new_daemon):
    hosts = start_writer(start_cluster, guest)
    task = begin(hosts)
    wait_for("the throttle", lambda: "iops_wr" in limits(hosts, "hv1"), within=60)
    pvc(f"task cancel {task['meta']['name']}")
    if has_new_daemon:
        hosts.local("kill hv1")
        wait_for("an answer", lambda: pvc("vm list"))
    assert ended(task)["state"] == "TASK_STATE_CANCELLED"
    assert_unharmed(hosts, "hv1")
