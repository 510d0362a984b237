"""Imports the files of VMware, Proxmox and libvirt into a local cluster, and compares every byte. QEMU's tools write the disks."""

import hashlib
import os
import re
import shutil
import subprocess
import time
import zipfile
from pathlib import Path
from typing import Any

import pytest

from rig.cluster import FATES, Cluster, running, volumes, wait_for_writer
from rig.disks import MIB, make_disk
from rig.paths import CHECKOUT
from rig.process import TIMEOUT, pvc, refused, run, wait_for
from rig.vzdump import CLUSTER, write_vzdump

pytestmark = [pytest.mark.long, pytest.mark.root]

OVF = (CHECKOUT / "cli/tests/appliance.ovf").read_text()
CONF = """\
#Z%C3%BCrich
boot: order=scsi0
memory: 64
name: pve
net0: virtio=BC:24:11:00:00:07,bridge=vmbr7,tag=20
scsi0: ceph:vm-7-disk-0,size=8M
scsihw: virtio-scsi-single
smbios1: uuid=6a0d44c8-1b7f-4e23-b5d9-0c8e7f310007
virtio1: ceph:vm-7-disk-1,backup=0,size=8M
"""
NETWORK = "--network vmbr7.20=bridge=vmbr0"


@pytest.fixture
def hosts(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_disk("disk", 8 * MIB, 4, 200_000)
    yield hosts
    hosts.empty("shared")


def fresh(name: str) -> Path:
    Path(name).mkdir()
    return Path(name)


def has(hosts: Cluster, vm: str, *disks: str) -> None:
    """Its first disks have the bytes of these files. Then removes it."""
    found = pvc(f"vm info {vm}")
    assert found["status"]["phase"] == "VM_PHASE_STOPPED", found
    for disk, file in zip(found["spec"]["disks"][: len(disks)], disks, strict=True):
        hosts.holds(disk["volume"], file)
    pvc(f"vm remove {vm}")


def is_refused(line: str, words: str) -> None:
    refused(line, words)
    wait_for("nothing", lambda: not volumes() and not pvc("vm list").get("vms"))


def manifest(directory: Path, algorithm: str) -> None:
    files = [file for file in directory.iterdir() if file.suffix != ".mf"]
    lines = [f"{algorithm.upper()}({file.name})= {hashlib.new(algorithm, file.read_bytes()).hexdigest()}\r\n" for file in files]
    (directory / "mail.mf").write_text("".join(lines))


def test_an_ovf_in_every_container(hosts: Cluster) -> None:
    directory = fresh("ovf")
    run("qemu-img convert -O vmdk -o subformat=streamOptimized disk ovf/system.vmdk")
    (directory / "mail.ovf").write_text(OVF, encoding="utf-16")
    manifest(directory, "sha512")
    run("tar -cf mail.ova ovf")
    with zipfile.ZipFile("mail.zip", "w", zipfile.ZIP_DEFLATED) as archive:
        for file in directory.iterdir():
            archive.write(file)
    for source in ("ovf", "ovf/mail.ovf", "mail.ova", "mail.zip"):
        pvc(f"vm import {source} --name mail")
        has(hosts, "mail", "disk")
    for archive_name in ("mail.ova", "mail.zip"):
        os.truncate(archive_name, os.path.getsize(archive_name) // 2)
        is_refused(f"vm import {archive_name}", "not complete")

    whole = (directory / "system.vmdk").read_bytes()
    (directory / "system.vmdk").unlink()
    (directory / "mail.ovf").write_text(OVF.replace('.vmdk"', f'.vmdk" ovf:chunkSize="300001" ovf:size="{len(whole)}"'))
    for index, start in enumerate(range(0, len(whole), 300001)):
        (directory / f"system.vmdk.{index:09}").write_bytes(whole[start : start + 300001])
    manifest(directory, "sha1")
    pvc("vm import ovf --name mail")
    has(hosts, "mail", "disk")
    (directory / "system.vmdk.000000001").write_bytes(bytes(300001))
    is_refused("vm import ovf", "SHA-1 from byte 300001")


def test_a_vmx_with_split_disks(hosts: Cluster) -> None:
    directory = fresh("vmx")
    make_disk("large", 5 << 30, 9, 70_000)
    lines = ['displayName = "wiki"', 'memSize = "64"']
    for index, (source, kind) in enumerate(
        [("large", "twoGbMaxExtentSparse"), ("large", "twoGbMaxExtentFlat"), ("disk", "monolithicSparse")]
    ):
        run(f"qemu-img convert -O vmdk -o subformat={kind} {source} vmx/d{index}.vmdk")
        lines += [f'scsi0:{index}.present = "TRUE"', f'scsi0:{index}.fileName = "d{index}.vmdk"']
    (directory / "wiki.vmx").write_text("\n".join(lines))
    pvc("vm import vmx")
    has(hosts, "wiki", "large", "large", "disk")
    os.truncate("vmx/d0-s002.vmdk", os.path.getsize("vmx/d0-s002.vmdk") - CLUSTER)
    is_refused("vm import vmx", "not complete")
    (directory / "d0-s002.vmdk").unlink()
    (directory / "d0-s002.vmdk").symlink_to("../disk")
    is_refused("vm import vmx", "outside the directory")
    run("qemu-img create -f vmdk -o subformat=twoGbMaxExtentSparse -F vmdk -b d2.vmdk vmx/d0.vmdk")
    is_refused("vm import vmx", "only the changes")


def test_vzdump_archives(hosts: Cluster) -> None:
    write_vzdump("dump.vma", CONF, Path("disk").read_bytes())
    run("zstd -q dump.vma")
    run("pzstd -q dump.vma -o parallel.vma.zst")
    run("gzip -k dump.vma")
    is_refused(f"vm import dump.vma {NETWORK}", "virtio1 (a disk that is not in the archive)")
    pvc(f"vm import dump.vma {NETWORK} --disk virtio1=disk")
    has(hosts, "pve", "disk", "disk")
    options = f"{NETWORK} --drop-devices"
    plan = pvc(f"vm import dump.vma.zst --dry-run {options}")
    assert "virtio1" in [it["name"] for it in plan["settings"] if it["result"] == "IMPORT_RESULT_DROPPED"] and not volumes(), plan
    is_refused("vm import dump.vma", "--network 'vmbr7.20=NETWORK'")
    for name in ("dump.vma", "dump.vma.zst", "parallel.vma.zst", "dump.vma.gz"):
        pvc(f"vm import {name} {options}")
        has(hosts, "pve", "disk")
        os.truncate(name, os.path.getsize(name) * 3 // 4)
        is_refused(f"vm import {name} {options}", "complete")


def command_line(hosts: Cluster, vm: str) -> str:
    pvc(f"vm start {vm}")
    line = hosts.local(f"exec hv1 cat /var/log/libvirt/qemu/{vm}.log")
    pvc(f"vm stop {vm}")
    return line


def test_guests_keep_their_identities(hosts: Cluster) -> None:
    directory = fresh("pve")
    (directory / "7.conf").write_text(CONF)
    # A guest may write the header of another format to its disk.
    run("qemu-img create -f qcow2 disguised 1G")
    os.truncate("disguised", 8 * MIB)
    shutil.copy("disk", "pve/vm-7-disk-0.raw")
    shutil.copy("disguised", "pve/vm-7-disk-1")
    pvc(f"vm import pve/7.conf {NETWORK}")
    line = command_line(hosts, "pve")
    for words in ('"device_id":"drive-scsi0"', '"mac":"bc:24:11:00:00:07","bus":"pci.0","addr":"0x12"', '"addr":"0xb"', "-uuid 6a0d44c8"):
        assert words in line, (words, line)

    # libvirt's own XML of that VM must give the same machine.
    directory = fresh("libvirt")
    pvc("vm start pve")
    xml = hosts.local("exec hv1 virsh -c qemu:///system dumpxml pve")
    pvc("vm stop pve")
    first = pvc("vm info pve")
    # Without KVM on Debian 12, PVC adds arguments for the memory. An import rightly refuses any.
    (directory / "pve.xml").write_text(re.sub(r"<qemu:commandline>.*</qemu:commandline>", "", xml, flags=re.DOTALL))
    for disk in first["spec"]["disks"]:
        shutil.copy(hosts.image(disk["volume"]), directory)
    has(hosts, "pve", "disk", "disguised")
    pvc("vm import libvirt --network vmbr0=bridge=vmbr0")

    def identity(vm: Any) -> Any:
        devices = vm["spec"]["disks"] + vm["spec"]["nics"]
        keys = ("bus", "serial", "mac", "pciAddress", "driveAddress")
        return vm["meta"]["uid"], [[device.get(key) for key in keys] for device in devices]

    assert identity(pvc("vm info pve")) == identity(first)
    command_line(hosts, "pve")
    has(hosts, "pve", "disk", "disguised")


def test_an_interrupted_import_continues(hosts: Cluster) -> None:
    directory = fresh("again")
    (directory / "7.conf").write_text(CONF.replace("virtio1", "unused1").replace("8M", "1T"))
    make_disk("again/vm-7-disk-0", 1 << 40, 64, 8 * MIB)
    with subprocess.Popen(f"pvc -q vm import again {NETWORK}".split()) as command:
        task: Any = wait_for("its task", lambda: pvc("task list --state running").get("tasks"), every=0.1)
        time.sleep(0.5)
        assert command.poll() is None
        command.kill()
    hosts.local("kill hv1")
    wait_for("the daemon", lambda: pvc("vm list"))
    assert pvc(f"vm import again {NETWORK}")["spec"]["nics"][0]["mac"] == "bc:24:11:00:00:07"
    assert pvc(f"task info {task[0]['meta']['name']}")["state"] == "TASK_STATE_SUCCEEDED"
    has(hosts, "pve", "again/vm-7-disk-0")


@pytest.mark.parametrize("fate", FATES)
def test_the_host_of_an_import_dies(start_cluster, fate: str) -> None:
    hosts = start_cluster()
    hosts.set_bmcs()
    (fresh("pve") / "7.conf").write_text(CONF.replace("virtio1", "unused1").replace("8M", "1G"))
    make_disk("pve/vm-7-disk-0", 1 << 30, 16, 8 * MIB)
    daemons = hosts.daemons()
    with running(f"vm import pve {NETWORK}") as client:
        host = wait_for_writer(daemons)
        assert client.poll() is None, "it has ended too early"
        hosts.crash(host, daemons[host], fate)
        assert client.wait(TIMEOUT) == 0
    has(hosts, "pve", "pve/vm-7-disk-0")
    hosts.revive()
    hosts.empty("shared")


def test_images_take_published_checksums(hosts: Cluster) -> None:
    Path("SHA512SUMS").write_text(run("md5sum --tag disk") + run("sha512sum disk"))
    pvc("image add good disk --checksum-file SHA512SUMS")
    pvc("image remove good")
    Path("SUMS").write_text(f"{run('sha256sum disk').split()[0]}  ./gtk/disk\n{'0' * 64}  ./text/disk\n")
    pvc("image add namesake disk --checksum-file SUMS")
    pvc("image remove namesake")
    is_refused(f"image add bad disk --sha512 {'0' * 128}", "its SHA-512 is")
    is_refused("image add bad disk --sha256=", "64 hexadecimal digits")
