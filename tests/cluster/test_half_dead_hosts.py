"""Hosts that answer the cluster but fail their VMs, with real QEMU, mounts and Ceph, and the default timeouts."""

import os
import re
import shutil
import struct
import time
from pathlib import Path

import pytest

from rig.cluster import volume
from rig.process import command, pvc, refused, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]

SHARED = "/var/lib/pvc/volumes/shared"
HANG_TIMEOUT = 120
BLOCK_BYTES = 4096


def status(vm):
    return pvc(f"vm info {vm}")["status"]


def running_on(vm):
    found = status(vm)
    return found["placement"]["node"] if found["phase"] == "VM_PHASE_RUNNING" else None


def fault(name):
    return next((found["message"] for found in pvc("cluster fault list")["faults"] if found["meta"]["name"] == name), None)


def start(vm, node, options=""):
    pvc(f"vm create {vm} --vcpus 1 --memory 32M {options}")
    pvc(f"vm start {vm} -t {node}")


def writes(vm):
    return re.findall(r"written (\d+) (\S+)\s", pvc(f"vm log {vm}", text=True))


def start_writer(hosts, guest, node, pool):
    for file in ("vmlinuz", "initramfs.cpio"):
        shutil.copy(guest / file, hosts.folder / "shared")
    boot = f"--kernel {SHARED}/vmlinuz --initrd {SHARED}/initramfs.cpio"
    pvc(f"vm create db --vcpus 1 --memory 160M --disk db:32M,pool={pool} {boot} --cmdline", "console=ttyS0 quiet pvc.write=vda")
    pvc(f"vm start db -t {node}")
    wait_for("its first write", lambda: writes("db"), every=1)


def wait_until_blocked(vm, cause):
    began = time.monotonic()
    assert cause in wait_for("its fault", lambda: fault(f"vm-stalled.{vm}"), within=60, every=1)
    assert status(vm)["phase"] == "VM_PHASE_BLOCKED"
    print(f"blocked after {time.monotonic() - began:.0f} s")


def wait_for_recovery(vm):
    began = time.monotonic()
    node = wait_for("its restart", lambda: running_on(vm), within=HANG_TIMEOUT + 60, every=1)
    print(f"running again {time.monotonic() - began:.0f} s later")
    assert time.monotonic() - began > HANG_TIMEOUT - 10
    return node


def assert_writer_goes_on(earlier):
    later = wait_for("new writes", lambda: [write for write in writes("db") if write[1] != earlier[0][1]], every=1)
    pvc("vm stop db")
    volume("export db disk")
    disk = Path("disk").read_bytes()
    for number, boot in earlier + later:
        assert disk.startswith(f"{number} {boot}".encode(), int(number) * BLOCK_BYTES), number


@pytest.mark.parametrize("damage", ["-o bind,ro /var/log/libvirt", "-t tmpfs -o nr_inodes=1 full"], ids=["read-only", "full"])
def test_a_broken_system_disk(start_cluster, damage):
    hosts = start_cluster("--hosts 2")
    hosts.local(f"exec hv2 mount {damage} /var/log/libvirt")
    pvc("vm create db --vcpus 1 --memory 32M --home hv2 --start")
    assert running_on("db") == "hv1"
    assert "/var/log/libvirt" in wait_for("the fault", lambda: fault("node-unfit.hv2"), within=60, every=1)
    refused("vm migrate db -t hv2", "can't write")
    hosts.local("exec hv2 umount /var/log/libvirt")
    wait_for("its end", lambda: not fault("node-unfit.hv2"), within=30, every=1)
    pvc("vm migrate db -t hv2")


def test_a_frozen_qemu(start_cluster):
    hosts = start_cluster("--hosts 1")
    for vm in ("db", "web"):
        start(vm, "hv1", f"--disk {vm}:4M")
    neighbour = status("web")
    hosts.local("exec hv1 pkill -STOP -F /run/libvirt/qemu/db.pid")
    wait_until_blocked("db", "QEMU does not answer")
    wait_for_recovery("db")
    assert "db (its QEMU does not answer)" in fault("vms-restarted")
    assert status("web")["observed"] == neighbour["observed"]


def test_a_frozen_qemu_that_is_to_migrate_costs_no_host(start_cluster):
    hosts = start_cluster("--hosts 2")
    start("db", "hv2", "--disk db:4M")
    hosts.local("exec hv2 pkill -STOP -F /run/libvirt/qemu/db.pid")
    pvc("vm migrate db --no-wait")
    wait_until_blocked("db", "QEMU does not answer")
    wait_for_recovery("db")


def test_a_qemu_that_freezes_in_its_migration(start_cluster, guest):
    hosts = start_cluster("--hosts 2")
    start_writer(hosts, guest, "hv2", "shared")
    pvc("cluster set --migration-bandwidth 1M")
    pvc("vm migrate db --no-wait")
    wait_for("the transfer", lambda: "Data processed" in hosts.local("exec hv2 virsh domjobinfo db"), every=1)
    hosts.local("exec hv2 pkill -STOP -F /run/libvirt/qemu/db.pid")
    wait_until_blocked("db", "QEMU does not answer")
    assert not fault("node-unfit.hv2")
    earlier = writes("db")
    wait_for_recovery("db")
    assert_writer_goes_on(earlier)


@pytest.mark.parametrize("guest_crashes", [False, True])
def test_a_qemu_that_freezes_while_it_receives_a_migration(start_cluster, guest, guest_crashes):
    hosts = start_cluster("--hosts 2")
    start_writer(hosts, guest, "hv1", "shared")
    source = hosts.local("exec hv1 pgrep -F /run/libvirt/qemu/db.pid")
    pvc("cluster set --migration-bandwidth 1M")
    pvc("vm migrate db --no-wait")
    wait_for("the transfer", lambda: "Data processed" in hosts.local("exec hv1 virsh domjobinfo db"), every=1)
    hosts.local("exec hv2 pkill -STOP -F /run/libvirt/qemu/db.pid")
    began, earlier = time.monotonic(), writes("db")
    if guest_crashes:
        hosts.local("exec hv1 pkill -KILL -F /run/libvirt/qemu/db.pid")
    wait_for("the migration's end", lambda: running_on("db") == "hv1", within=180, every=1)
    print(f"it has ended after {time.monotonic() - began:.0f} s")
    assert "db" not in hosts.local("exec hv2 virsh list --name")
    if guest_crashes:
        assert_writer_goes_on(earlier)
    else:
        assert hosts.local("exec hv1 pgrep -F /run/libvirt/qemu/db.pid") == source
        pvc("cluster set --migration-bandwidth 0")
        pvc("vm migrate db")


@pytest.mark.parametrize("failure", ["cut hv2", "exec hv2 pkill -STOP -x bindfs"], ids=["link", "disk"])
def test_a_guest_writes_on_when_the_target_of_its_local_disk_goes_silent(start_cluster, guest, failure):
    hosts = start_cluster("--hosts 2")
    for host in ("hv1", "hv2"):
        hosts.local(f"exec {host} mkdir /var/lib/pvc/own /var/lib/pvc/below")
    hosts.local("exec hv2 bindfs --multithreaded /var/lib/pvc/below /var/lib/pvc/own")
    pvc("storage pool add own --local-directory /var/lib/pvc/own")
    start_writer(hosts, guest, "hv1", "own")
    pvc("cluster set --migration-bandwidth 1M")
    task = pvc("vm migrate db -t hv2 --no-wait")["meta"]["name"]
    wait_for("the disk's copy", lambda: "Memory processed" in hosts.local("exec hv1 virsh domjobinfo db"), within=90, every=1)
    hosts.local(failure)
    time.sleep(3)
    last = writes("db")[-1]
    if "bindfs" in failure:
        pvc(f"task cancel {task}")
    wait_for("more writes", lambda: writes("db")[-1] != last, within=60, every=1)
    if "bindfs" in failure:
        # The target's libvirt answers only when it can close the copy.
        hosts.local("exec hv2 pkill -CONT -x bindfs")
    assert wait_for("its end", lambda: running_on("db"), within=30, every=1) == "hv1"
    assert writes("db")[-1][1] == last[1]


def test_a_qemu_that_freezes_while_its_disk_is_copied(start_cluster):
    hosts = start_cluster("--hosts 1")
    start("db", "hv1", "--disk db:64M")
    # A pull backup is a job of libvirt like a snapshot's copy, but it lasts.
    scratch = "<disk name='vda' type='file'><scratch file='/var/lib/libvirt/qemu/scratch'/></disk>"
    server = "<server transport='unix' socket='/var/lib/libvirt/qemu/copy'/>"
    (hosts.folder / "shared/copy.xml").write_text(f"<domainbackup mode='pull'>{server}<disks>{scratch}</disks></domainbackup>")
    hosts.local(f"exec hv1 virsh backup-begin db {SHARED}/copy.xml")
    hosts.local("exec hv1 pkill -STOP -F /run/libvirt/qemu/db.pid")
    wait_until_blocked("db", "QEMU does not answer")
    hosts.local("exec hv1 pkill -CONT -F /run/libvirt/qemu/db.pid")
    wait_for("its end", lambda: running_on("db"), within=30, every=1)


def test_more_frozen_qemus_than_a_connection_has_requests(start_cluster):
    hosts = start_cluster("--hosts 1")
    frozen = [f"db{number}" for number in range(7)]
    for vm in [*frozen, "web"]:
        start(vm, "hv1")
    for vm in frozen:
        hosts.local(f"exec hv1 pkill -STOP -F /run/libvirt/qemu/{vm}.pid")
    for vm in frozen:
        wait_until_blocked(vm, "QEMU does not answer")
    assert running_on("web") and not fault("node-unfit.hv1")


@pytest.mark.needs("bindfs")
def test_writes_that_fail_block_the_vm_also_after_a_remount_and_a_new_daemon(start_cluster, guest):
    hosts = start_cluster("--hosts 1")
    hosts.local(f"exec hv1 bindfs --multithreaded {hosts.folder}/shared {SHARED}")
    start_writer(hosts, guest, "hv1", "shared")
    # Afterwards its console has only errors.
    earlier = writes("db")
    hosts.local("exec hv1 pkill -KILL -x bindfs")
    wait_for("its fault", lambda: fault("vm-stalled.db"), within=60, every=1)
    wait_for("its state", lambda: status("db")["phase"] == "VM_PHASE_BLOCKED", within=30, every=1)
    hosts.local(f"exec hv1 umount --lazy {SHARED}")
    hosts.local("kill hv1 --what pvcd")
    for _ in range(20):
        assert "its writes to a disk fail" in fault("vm-stalled.db")
        time.sleep(1)
    wait_for("its restart", lambda: running_on("db"), within=HANG_TIMEOUT + 60, every=1)
    assert_writer_goes_on(earlier)


def writing_boot_sector():
    """Writes 128 MiB through the BIOS, because the test guest has no driver for SCSI disks."""
    code = bytes.fromhex(
        "31c0 8ed8 b90010"  # ds = 0; cx = 4096
        "be207c b80043 cd13"  # write what the packet at 0x7c20 describes
        "6683 06287c 40 e2f0"  # its sector += 64; repeat cx times
        "f4 ebfd"  # halt
    )
    packet = struct.pack("<HHHHQ", 16, 64, 0x7C00, 0, 64)
    return (code.ljust(0x20, b"\0") + packet).ljust(510, b"\0") + b"\x55\xaa"


def test_a_full_pool_only_pauses_a_vm_with_a_scsi_disk(start_cluster):
    hosts = start_cluster("--hosts 1")
    hosts.local("exec hv1 mkdir /var/lib/pvc/small")
    hosts.local("exec hv1 mount -t tmpfs -o size=100M small /var/lib/pvc/small")
    pvc("storage pool add small --local-directory /var/lib/pvc/small")
    Path("db").write_bytes(writing_boot_sector())
    volume("import db db --raw --pool small --node hv1")
    volume("resize db 200M")
    start("db", "hv1", "--disk db,bus=scsi")
    wait_for("its pause", lambda: "can't be read or written" in status("db").get("reason", ""), within=60, every=1)
    for _ in range(30):
        assert running_on("db") == "hv1"
        time.sleep(1)
    hosts.local("exec hv1 mount -o remount,size=500M /var/lib/pvc/small")
    wait_for("the end of its fault", lambda: not status("db").get("reason") and not fault("vm-stalled.db"), within=60, every=1)
    assert running_on("db") == "hv1" and "lastRestart" not in status("db")


def test_a_vm_that_a_full_pool_has_paused_resumes_on_a_host_with_room(start_cluster):
    hosts = start_cluster("--hosts 2")
    for host, size in [("hv1", "100M"), ("hv2", "2G")]:
        hosts.local(f"exec {host} mkdir /var/lib/pvc/small")
        hosts.local(f"exec {host} mount -t tmpfs -o size={size} small /var/lib/pvc/small")
    pvc("storage pool add small --local-directory /var/lib/pvc/small")
    Path("db").write_bytes(writing_boot_sector())
    volume("import db db --raw --pool small --node hv1")
    volume("resize db 200M")
    start("db", "hv1", "--disk db")
    wait_for("its pause", lambda: "can't be read or written" in status("db").get("reason", ""), within=60, every=1)
    pvc("vm migrate db -t hv2")
    wait_for("its resumption", lambda: "running" in hosts.local("exec hv2 virsh domstate db"), within=30, every=1)
    wait_for("the end of its fault", lambda: not status("db").get("reason") and not fault("vm-stalled.db"), within=30, every=1)


def test_a_frozen_libvirtd(start_cluster):
    hosts = start_cluster("--hosts 1")
    start("db", "hv1")
    hosts.local("exec hv1 pkill -STOP -x libvirtd")
    wait_for("the fault", lambda: fault("node-unfit.hv1"), within=60, every=1)
    hosts.local("exec hv1 pkill -CONT -x libvirtd")
    wait_for("its end", lambda: not fault("node-unfit.hv1"), within=60, every=1)
    assert running_on("db") == "hv1" and "lastRestart" not in status("db")


def hosts_with(hosts, address):
    return [host for host in hosts.daemons() if f"{address}/" in hosts.local(f"exec {host} ip -o address")]


def floating_host(hosts):
    return next(iter(hosts_with(hosts, ".0.9")), None)


def test_the_primary_keeps_its_address_while_its_libvirtd_is_frozen(start_cluster):
    hosts = start_cluster()
    primary = wait_for("the address", lambda: floating_host(hosts))
    hosts.local(f"exec {primary} pkill -STOP -x libvirtd")
    for number in range(30):
        pvc(f"vm create vm{number} --vcpus 1 --memory 32M")
        assert floating_host(hosts) == primary, number
        time.sleep(1)
    hosts.local(f"exec {primary} pkill -CONT -x libvirtd")


def test_a_primary_whose_switch_port_loses_jumbo_frames_hands_over(start_cluster):
    hosts = start_cluster()
    host = max(set(hosts.daemons()) - {pvc("status")["leader"]})
    pvc(f"node primary {host}")
    start("db", host)
    port = ["ip", "-n", hosts.hub, "link", "set", f"{host}-c", "mtu"]
    command(*port, "1500")
    pvc("vm meta db", *(f"--set={key}={'x' * 1000}" for key in "abc"))
    assert "no assignments" in wait_for("its fault", lambda: fault(f"node-unfit.{host}"), within=60, every=1)
    assert floating_host(hosts) not in (host, None)
    pvc(f"vm create web --vcpus 1 --memory 32M --home {host} --start")
    assert running_on("web") != host
    command(*port, "9000")
    wait_for("its end", lambda: not fault(f"node-unfit.{host}"), within=90, every=1)
    assert running_on("db") == host and "lastRestart" not in status("db")


def test_a_coordinator_with_a_read_only_system_disk_can_carry_the_floating_address(start_cluster):
    hosts = start_cluster()
    host = max(set(hosts.daemons()) - {pvc("status")["leader"], wait_for("the address", lambda: floating_host(hosts))})
    hosts.local(f"exec {host} mount -o rbind,ro /var/lib/pvc /var/lib/pvc")
    pvc(f"node primary {host}")
    wait_for("its address", lambda: floating_host(hosts) == host, within=10)


def test_a_primary_whose_system_disk_hangs_gives_up_its_addresses(start_cluster, request, tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    command("mkfs.ext4", "-q", tmp_path / "disk.img", "100M")
    command("mount", "-o", "loop", tmp_path / "disk.img", disk)
    request.addfinalizer(lambda: command("umount", "--lazy", disk))
    hosts = start_cluster()
    host = max(set(hosts.daemons()) - {pvc("status")["leader"]})
    hosts.local(f"exec {host} mount -m --bind {disk} /var/lib/pvc/network")
    pvc("network add 1 -d lan --domain lan.test --subnet 10.1.0.0/24 --gateway 10.1.0.1")
    pvc(f"node primary {host}")
    wait_for("the gateway", lambda: hosts_with(hosts, "10.1.0.1") == [host] and floating_host(hosts) == host)

    command("fsfreeze", "--freeze", disk)
    request.addfinalizer(lambda: command("fsfreeze", "--unfreeze", disk))
    # DNS stores the new zone's serial, and DHCP the new prefix.
    pvc("network add 2 -d db --domain db.test --subnet6 fd00:2::/64 --gateway6 fd00:2::1")
    successor = wait_for("another primary", lambda: set(hosts_with(hosts, ".0.9")) - {host}, within=120, every=1).pop()
    assert hosts_with(hosts, ".0.9") == [successor]
    wait_for("one gateway", lambda: hosts_with(hosts, "10.1.0.1") == [successor], within=10)


def test_a_primary_without_its_store_hands_over(start_cluster):
    hosts = start_cluster()
    host = max(set(hosts.daemons()) - {pvc("status")["leader"]})
    if wait_for("the address", lambda: floating_host(hosts)) != host:
        pvc(f"node primary {host}")
    hosts.local(f"exec {host} mount -o bind,ro /var/lib/pvc/store /var/lib/pvc/store")
    hosts.local(f"kill {host} --what pvcd")
    wait_for("its fault", lambda: fault(f"coordinator-behind.{host}"), within=60, every=1)
    wait_for("another primary", lambda: floating_host(hosts) not in (host, None), within=15, every=1)


def test_a_primary_without_firewall_rules_has_no_gateways(start_cluster):
    hosts = start_cluster("--hosts 1")
    hosts.local("exec hv1 mount --bind /bin/false /usr/sbin/nft")
    pvc("network add 1 -d lan --domain lan.test --subnet 10.1.0.0/24 --gateway 10.1.0.1")
    wait_for("its fault", lambda: fault("network-firewall.hv1"), within=60, every=1)
    assert "10.1.0.1/" not in hosts.local("exec hv1 ip -o address")
    hosts.local("exec hv1 umount /usr/sbin/nft")
    wait_for("the gateway", lambda: "10.1.0.1/" in hosts.local("exec hv1 ip -o address"), within=30, every=1)


def test_a_vm_outlasts_a_pool_that_turns_read_only(start_cluster, guest, request, tmp_path):
    command("mkfs.ext4", "-q", "-e", "remount-ro", tmp_path / "pool", "300M")
    device = command("losetup", "--find", "--show", tmp_path / "pool").strip()
    request.addfinalizer(lambda: command("losetup", "--detach", device))
    hosts = start_cluster("--hosts 1")
    hosts.local("exec hv1 mkdir /var/lib/pvc/nas")
    hosts.local(f"exec hv1 mount {device} /var/lib/pvc/nas")
    pvc("storage pool add nas --directory /var/lib/pvc/nas")
    # The test waits for this time twice.
    pvc("cluster set --hang-timeout 30s")
    start_writer(hosts, guest, "hv1", "nas")
    emulator = hosts.local("exec hv1 pgrep -F /run/libvirt/qemu/db.pid")
    Path(f"/sys/fs/ext4/{Path(device).name}/trigger_fs_error").write_text("test")
    assert "read-only" in wait_for("the pool's fault", lambda: fault("pool.hv1"), within=60, every=1)
    wait_for("its state", lambda: status("db")["phase"] == "VM_PHASE_BLOCKED", within=60, every=1)
    time.sleep(45)
    assert hosts.local("exec hv1 pgrep -F /run/libvirt/qemu/db.pid") == emulator
    # The guest keeps the failed file system in use, so a copy stands in for the repaired one.
    hosts.local("exec hv1 cp -a /var/lib/pvc/nas /var/lib/pvc/repaired")
    hosts.local("exec hv1 mount --bind /var/lib/pvc/repaired /var/lib/pvc/nas")
    wait_for("its restart", lambda: running_on("db"), within=90, every=1)
    assert not fault("pool.hv1")


@pytest.mark.needs("bindfs")
def test_a_hung_mount(start_cluster, guest):
    hosts = start_cluster("--hosts 2")
    hosts.set_bmcs()
    hosts.local(f"exec hv2 bindfs --multithreaded {hosts.folder}/shared {SHARED}")
    start_writer(hosts, guest, "hv2", "shared")
    start("diskless", "hv2")
    start("unwanted", "hv2", "--disk unwanted:4M")
    hosts.local("exec hv2 pkill -STOP -x bindfs")
    wait_until_blocked("db", "storage pool shared does not answer")
    pvc("vm stop unwanted --no-wait")
    refused("vm migrate db", "pvc node fence hv2 --force")
    earlier = writes("db")
    assert wait_for_recovery("db") == "hv1"
    assert "it migrated live from hv2 to hv1" in pvc("vm history diskless", text=True)
    assert "vm/db is blocked" in pvc("cluster incidents", text=True)
    assert status("unwanted")["phase"] == "VM_PHASE_STOPPED"
    assert_writer_goes_on(earlier)


def test_a_host_loses_ceph(start_cluster, guest):
    hosts = start_cluster("--ceph")
    start_writer(hosts, guest, "hv3", "vms")
    start("web", "hv3", "--disk web:4M,pool=shared")
    ports = "{ 3300, 6789, 6800-7300 }"
    rules = f"table inet cut {{ chain out {{ type filter hook output priority 0; tcp dport {ports} drop; tcp sport {ports} drop; }}; }}"
    command(*hosts.command.split(), "exec", "hv3", "nft", rules)
    wait_until_blocked("db", "storage pool vms does not answer")
    earlier = writes("db")
    assert wait_for_recovery("db") != "hv3"
    assert running_on("web") == "hv3" and "fence" not in pvc("node info hv3")["status"]
    hosts.local("exec hv3 nft delete table inet cut")
    assert_writer_goes_on(earlier)


def test_a_vm_that_writes_is_not_blocked_by_the_check_of_its_pool(start_cluster, guest):
    hosts = start_cluster("--hosts 1")
    start_writer(hosts, guest, "hv1", "shared")
    (marker,) = (hosts.folder / "shared").glob(".pvc-pool*")
    # Reading it never ends.
    os.mkfifo(marker.with_name("pipe"))
    marker.with_name("pipe").replace(marker)
    wait_for("the pool's fault", lambda: "has not answered" in (fault("pool.hv1") or ""), within=60, every=1)
    for _ in range(45):
        assert running_on("db") == "hv1"
        time.sleep(1)


def test_an_expired_watchdog_restarts_its_vm(start_cluster):
    hosts = start_cluster("--hosts 1")

    def monitor(vm, line):
        return hosts.local(f"exec hv1 virsh qemu-monitor-command {vm} --hmp {line}")

    def screen(vm):
        """VGA's text memory has a colour and a character in each word."""
        return bytes.fromhex("".join(re.findall(r"0x\w\w(\w\w)\b", monitor(vm, "xp /2000xh 0xb8000"))))

    for vm in ("pc", "q35"):
        start(vm, "hv1", f"--watchdog --machine {vm}")
        # Until then, the firmware selects PCI registers by the same port.
        wait_for("the firmware's end", lambda vm=vm: b"No bootable device" in screen(vm))
        ((bus, slot),) = re.findall(r"Bus +(\d+), device +(\d+).*\s+.*8086:25ab", monitor(vm, "info pci"))
        # As a driver would, in its PCI registers: the fast clock, then the bit that arms it.
        for register, width, value in [(0x60, "h", 0x07), (0x68, "b", 0x02)]:
            monitor(vm, f"o /w 0xcf8 {1 << 31 | int(bus) << 16 | int(slot) << 11 | register}")
            monitor(vm, f"o /{width} 0xcfc {value}")
        restart = wait_for("its end", lambda vm=vm: status(vm).get("lastRestart"), within=30)
        assert restart["reason"] == "the guest's watchdog expired"
        wait_for("its restart", lambda vm=vm: running_on(vm), within=30)


@pytest.mark.parametrize("damage", ["-o bind,ro /var/lib/pvc/store", "-t tmpfs -o size=4k full"], ids=["read-only", "full"])
def test_a_coordinator_with_an_unwritable_store_keeps_its_vms_and_votes_again_afterwards(start_cluster, damage):
    hosts = start_cluster()
    hosts.set_bmcs()
    start("db", "hv3")
    store = "/var/lib/pvc/store"
    hosts.local(f"exec hv3 mount {damage} {store}")
    hosts.local("kill hv3 --what pvcd")
    time.sleep(45)
    assert running_on("db") == "hv3"
    assert not pvc("node info hv3")["status"].get("fence")
    print(pvc("status", text=True))
    assert pvc("cluster fault list")["faults"]

    hosts.local(f"exec hv3 umount {store}")
    wait_for("no fault", lambda: not pvc("cluster fault list")["faults"], every=1)
    assert running_on("db") == "hv3"
