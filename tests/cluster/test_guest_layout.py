"""What a guest sees of its machine stays as its source had it: buses, drive addresses, the boot order and SMBIOS."""

import base64
import re
from pathlib import Path

import pytest

from rig.disks import MIB, make_disk
from rig.process import pvc, refused, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root]

SERIAL = 'A,"<7>" & Ü'


@pytest.fixture
def hosts(start_cluster):
    return start_cluster("--hosts 2")


def virsh(hosts, line):
    node = pvc("vm info a")["status"]["placement"]["node"]
    return hosts.local(f"exec {node} virsh -c qemu:///system {line}")


def monitor(hosts, what):
    return virsh(hosts, f"qemu-monitor-command a --hmp info {what}")


def pci_places(hosts, device):
    """As the firmware has numbered the buses. Empty until it has."""
    found = re.findall(r"Bus +(\d+), device +(\d+), function 0:\s+(.*)", monitor(hosts, "pci"))
    return [(int(bus), int(slot)) for bus, slot, kind in found if device in kind]


def drives():
    return {disk["volume"]: disk.get("driveAddress", "") for disk in pvc("vm info a")["spec"]["disks"]}


@pytest.mark.parametrize("machine", ["q35", "pc"])
def test_the_buses_of_proxmox(hosts, machine):
    lines = [
        *("name: a", "memory: 64", f"machine: {machine}", "scsihw: virtio-scsi-single", "boot: order=scsi2;virtio7;net6"),
        *("scsi0: lvm:first", "scsi2: lvm:system", "virtio7: lvm:far", "sata1: lvm:old"),
        *(f"net{number}: virtio=BC:24:11:00:00:0{number},bridge=vmbr0" for number in (0, 6)),
        f"smbios1: base64=1,serial={base64.b64encode(SERIAL.encode()).decode()}",
    ]
    Path("a.conf").write_text("\n".join(lines))
    for disk in ("first", "system", "far", "old"):
        make_disk(disk, MIB, 1, 1000)
    plan = pvc("vm import a.conf --network vmbr0=bridge=vmbr0 --dry-run")
    assert not plan.get("advice") and plan["spec"]["bootOrder"] == ["disk3", "disk4", "network2"]
    pvc("vm import a.conf --network vmbr0=bridge=vmbr0")
    pvc("vm start a")
    nics, controllers = ([(6, 18), (7, 1)], [(9, 1), (9, 2), (9, 3)]) if machine == "q35" else ([(0, 18), (2, 1)], [(1, 1), (1, 2), (1, 3)])
    wait_for("the NICs", lambda: pci_places(hosts, "Ethernet") == nics, within=60)
    assert set(controllers) < set(pci_places(hosts, "SCSI"))
    xml = virsh(hosts, "dumpxml a")
    assert re.findall(r"<serial>([\w-]+)</serial>\s+<boot order='(\d)'", xml) == [("drive-scsi2", "1"), ("a-disk4", "2")]
    assert "<entry name='serial'>A,&quot;&lt;7&gt;&quot; &amp; Ü</entry>" in xml and "controller='2' bus='0' target='0' unit='2'" in xml

    pvc("vm network add a --bridge vmbr0")
    pvc("vm disk add a more:1M")
    pvc("vm disk add a drive:1M,bus=scsi")
    wait_for("the new devices", lambda: virsh(hosts, "dumpxml a").count("<interface") == 3 and drives()["drive"])
    pvc("vm migrate a")
    pvc("vm stop a")
    pvc("vm start a")
    wait_for("the same NICs", lambda: set(nics) < set(pci_places(hosts, "Ethernet")), within=60)


def test_disks_keep_their_drive_addresses(hosts):
    disks = " ".join(f"--disk d{number}:1M,bus=scsi" for number in range(8))
    make_disk("cd.iso", MIB, 1, 1000)
    pvc("storage volume import cd cd.iso --raw")
    pvc(f"vm define a --memory 64 --vcpus 1 {disks} --disk old:1M,bus=sata --disk cd,cdrom,bus=scsi,drive=0:20 --boot-order disk3,cdrom")
    pvc("vm start a")
    before = wait_for("the addresses", lambda: all(drives().values()) and drives())
    assert [before[disk] for disk in ("d0", "d6", "d7", "old", "cd")] == ["0:0", "0:6", "1:0", "1:2", "0:20"]
    refused("vm disk modify a old --bus virtio", "vm-must-be-off")
    pvc("vm cd eject a")
    wait_for("an empty drive", lambda: virsh(hosts, "dumpxml a").count("<source file") == 9)
    pvc("vm stop a")
    pvc("vm disk remove a d0")
    pvc("vm disk modify a old --bus virtio")
    pvc("vm start a")
    xml = virsh(hosts, "dumpxml a")
    assert re.search(r"<serial>d2</serial>\s+<boot order='1'/>\s+<alias name='scsi0-0-0-2'", xml), xml
    assert "scsi1-0-0-0" in xml and "lsi" not in xml and "dev='vda'" in xml
