"""Brings disks as sites have them: from other directories, devices and pipes. Each arrives with its bytes, or the dry run refuses it."""

import contextlib
import json
import os
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from rig.cluster import Cluster, running, volume, volumes
from rig.disks import MIB, make_disk, written_by_qemu
from rig.process import TIMEOUT, pvc, refused, run, wait_for
from rig.vzdump import write_vzdump

pytestmark = [pytest.mark.long, pytest.mark.root]

VARIABLES = "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"
DOMAIN = """<domain><name>a</name><memory>65536</memory><os/><devices>
<disk type='file'><driver type='raw'/><source file='/images/disk'/><target dev='vda'/></disk></devices></domain>"""


@pytest.fixture
def hosts(start_cluster):
    hosts = start_cluster("--hosts 1")
    make_disk("disk", 8 * MIB, 4, 200_000)
    make_disk("other", 8 * MIB, 3, 100_000)
    yield hosts
    hosts.empty("shared")


def conf(*lines: str, name: str = "a") -> str:
    text = "\n".join([f"name: {name}", "memory: 64", "scsihw: virtio-scsi-single", *lines, ""])
    Path(f"{name}.conf").write_text(text)
    return text


def shell(line: str) -> subprocess.CompletedProcess:
    return subprocess.run(["bash", "-c", line], capture_output=True, text=True, timeout=TIMEOUT)


def imports(hosts: Cluster, line: str, *disks: str) -> None:
    """The dry run and the import of vm/a succeed. Then it is removed."""
    for end in ("--dry-run", ""):
        done = shell(f"{line} {end}")
        assert done.returncode == 0, done
    for disk, file in zip(pvc("vm info a")["spec"]["disks"], disks, strict=True):
        hosts.holds(disk["volume"], file)
    pvc("vm remove a")


def is_refused(line: str, cause: str) -> None:
    """By the dry run, and by the import before it has a task."""
    tasks = len(pvc("task list").get("tasks", []))
    for end in ("--dry-run", ""):
        done = shell(f"{line} {end}")
        assert done.returncode and cause in done.stdout + done.stderr, done
    assert len(pvc("task list").get("tasks", [])) == tasks


@contextlib.contextmanager
def device_of(file: str, options: str = "") -> Iterator[str]:
    device = run(f"losetup --find --show {options} {file}").strip()
    try:
        yield device
    finally:
        run(f"losetup --detach {device}")


def with_size(file: str, size: int) -> bytes:
    """As `pvesm export` writes it."""
    return struct.pack("<Q", size) + Path(file).read_bytes()


def test_volumes_of_proxmox_in_each_form(hosts: Cluster) -> None:
    conf("scsi0: san:vm-1-disk-0.qcow2,size=8M")
    run("qemu-img convert -O qcow2 disk image")
    for content in (with_size("disk", 8 * MIB), with_size("image", 8 * MIB), Path("image").read_bytes().ljust(12 * MIB, b"\0")):
        Path("vm-1-disk-0.raw").write_bytes(content)
        imports(hosts, "pvc vm import a.conf", "disk")
        volume("import single vm-1-disk-0.raw")
        hosts.holds("single", "disk")
        volume("remove single")
    Path("vm-1-disk-0.raw").write_bytes(with_size("disk", 8 * MIB)[:-MIB])
    refused("image add single vm-1-disk-0.raw", "pvesm export")
    is_refused("pvc vm import a.conf", "7340032 bytes follow")
    refused("storage volume import single vm-1-disk-0.raw --raw", "7340032 bytes follow")
    run("qemu-img create -f qcow2 -F qcow2 -b image vm-1-disk-0.qcow2")
    run("zip -q clone.zip a.conf vm-1-disk-0.qcow2")
    for source in ("a.conf", "clone.zip"):
        is_refused(f"pvc vm import {source}", "only the changes")
    pvc("vm import a.conf --dry-run --without-disks")
    refused("vm import image", "pvc storage volume import")


def test_disks_of_one_name_in_two_datastores(hosts: Cluster) -> None:
    for directory, disk in {"ds1": "disk", "ds2": "other"}.items():
        Path(directory).mkdir()
        shutil.copy(disk, f"{directory}/a-flat.vmdk")
        Path(f"{directory}/a.vmdk").write_text('createType="vmfs"\nRW 16384 VMFS "a-flat.vmdk"\n')
    Path("ds1/a.vmx").write_text(
        'memSize = "64"\nscsi0:0.present = "TRUE"\nscsi0:0.fileName = "a.vmdk"\n'
        'scsi0:1.present = "TRUE"\nscsi0:1.fileName = "/vmfs/volumes/ds2/a/a.vmdk"\n'
    )
    is_refused("pvc vm import ds1/a.vmx", "--disk 'scsi0:1=PATH'")
    for given in ("ds2/a.vmdk", "ds2/a-flat.vmdk"):
        imports(hosts, f"pvc vm import ds1/a.vmx --disk scsi0:1={given}", "disk", "other")
    is_refused("pvc vm import ds1/a.vmx --disk scsi0:1=ds1/a.vmdk", "the same file")
    Path("ds1/a.vmx.lck").mkdir()
    assert "was running" in pvc("vm import ds1 --disk scsi0:1=other --dry-run")["settings"][0]["detail"]


def test_a_read_only_device_has_no_writer(hosts: Cluster) -> None:
    """`qemu-nbd --read-only --connect` holds its device like this."""
    conf("scsi0: zfs:vm-1-disk-0,size=8M")
    with device_of("disk", "--read-only") as device, open(device, "r+b"):
        imports(hosts, f"pvc vm import a.conf --disk scsi0={device}", "disk")


def test_devices_and_pipes(hosts: Cluster) -> None:
    text = conf("scsi0: zfs:vm-1-disk-0,size=8M")
    with device_of("disk") as device:
        imports(hosts, f"pvc vm import a.conf --disk scsi0={device}", "disk")
        volume(f"import single {device}")
        hosts.holds("single", "disk")
        with written_by_qemu(device):
            is_refused(f"pvc vm import a.conf --disk scsi0={device}", "locked it for writing")
        with open(os.open(device, os.O_RDONLY | os.O_EXCL)):
            is_refused(f"pvc vm import a.conf --disk scsi0={device}", "mounted")
        Path("vm-1-disk-0").symlink_to(device)
        is_refused("pvc vm import a.conf", "it is a device; give it with --disk")
    Path("sized").write_bytes(with_size("other", 8 * MIB))
    imports(hosts, "pvc vm import a.conf --disk scsi0=<(cat sized)", "other")
    imports(hosts, "cat other | pvc vm import a.conf --disk scsi0=-", "other")
    is_refused("head -c 7M other | pvc vm import a.conf --disk scsi0=-", "has 7340032 bytes")
    write_vzdump("dump.vma", text, Path("disk").read_bytes())
    imports(hosts, "zstd -c dump.vma | pvc vm import -", "disk")
    assert shell("cat sized | pvc storage volume import piped -").returncode == 0
    hosts.holds("piped", "other")


def test_locked_files_and_sparse_members(hosts: Cluster) -> None:
    Path("a.xml").write_text(DOMAIN)
    with written_by_qemu("disk"):
        is_refused("pvc vm import a.xml", "locked it for writing")
        assert shell("pvc vm import a.xml --dry-run").returncode == 4
        refused("storage volume import single disk", "locked it for writing")
        refused("image add single disk", "locked it for writing")
    for options in ("--format=gnu", "--format=posix", "--format=posix --sparse-version=0.0", "--format=posix --sparse-version=0.1"):
        run(f"tar {options} -cSf a.tar a.xml disk")
        is_refused("pvc vm import a.tar", "disk: it is a sparse member")
    shutil.copy("disk", "disk.raw")
    run("fallocate --dig-holes disk.raw")
    run("tar --format=posix -cSf single.tar disk.raw")
    volume("import single single.tar")
    hosts.holds("single", "disk")
    run("tar --format=posix -cf a.tar a.xml disk")
    imports(hosts, "pvc vm import a.tar", "disk")
    pvc("vm import a.xml")
    pvc("vm export a exported-a")
    pvc("vm remove a")
    with written_by_qemu(str(next(Path("exported-a").glob("a-root*")))):
        is_refused("pvc vm import exported-a", "locked it for writing")
    is_refused("pvc vm import exported-a --disk vda=other", "take no --disk")


def test_an_export_does_not_join_another_network_with_its_number(hosts: Cluster) -> None:
    def link_is_down(network: str) -> bool:
        pvc("vm remove db")
        pvc("network remove 100")
        pvc(f"network add 100 --domain lan.test {network}")
        said = subprocess.run(["pvc", "vm", "import", "exported-db"], capture_output=True, text=True, check=True, timeout=TIMEOUT)
        is_down = bool(pvc("vm info db")["spec"]["nics"][0].get("linkDown"))
        assert is_down == ("its link is down" in said.stdout + said.stderr)
        return is_down

    backend = "--description backend --subnet 10.7.0.0/24"
    pvc(f"network add 100 --domain lan.test {backend}")
    pvc("vm create db --vcpus 1 --memory 32M --disk db:4M --nic network=backend")
    pvc("vm export db exported-db")
    assert not link_is_down(backend)
    assert link_is_down("--description dmz --subnet 10.7.0.0/24")
    assert link_is_down("--description backend --subnet 10.8.0.0/24")
    pvc("vm remove db")
    pvc("network remove 100")


def test_a_continued_import_compares_what_has_arrived(hosts: Cluster) -> None:
    conf("scsi0: lvm:disk", "scsi1: lvm:large", "bios: ovmf", "efidisk0: lvm:variables,efitype=4m")
    shutil.copy(VARIABLES, "variables")
    make_disk("large", 1 << 30, 64, 8 * MIB)
    with running("vm import a.conf") as client:
        wait_for("the first disk", lambda: volume("info a-root")["status"]["phase"] == "VOLUME_PHASE_READY", every=0.05)
        assert client.poll() is None, "it has ended too early"
        client.kill()
    wait_for("its arrival", lambda: pvc("task list --state running")["tasks"][0]["files"][0].get("arrived"))
    os.rename("disk", "friday")
    shutil.copy("other", "disk")
    refused("vm import a.conf", "same-file")
    shutil.copy("friday", "disk")
    imports(hosts, "pvc vm import a.conf", "friday", "large")


@pytest.mark.needs("swtpm_setup")
def test_uefi_variables_and_the_tpm_come_along(hosts: Cluster) -> None:
    text = conf(
        "bios: ovmf",
        "machine: q35",
        "efidisk0: nfs:1/variables.qcow2,efitype=4m,pre-enrolled-keys=1",
        "tpmstate0: lvm:tpm,version=v2.0",
        "scsi0: lvm:disk",
    )
    run(f"qemu-img convert -f raw -O qcow2 {VARIABLES} variables.qcow2")
    Path("tpm").write_bytes(bytes(4 * MIB))
    run(f"swtpm_setup --tpm2 --createek --tpmstate file://{os.getcwd()}/tpm")

    def keys(state: str) -> list[str]:
        """The persistent handles that a TPM with this state has: TPM2_Startup, then TPM2_GetCapability."""
        commands = ["80010000000c000001440000", "8001000000160000017a000000018100000000000010"]
        ours, theirs = socket.socketpair()
        line = f"swtpm chardev --tpm2 --flags not-need-init --fd {theirs.fileno()} --tpmstate {state}"
        with ours, theirs, subprocess.Popen(line.split(), pass_fds=[theirs.fileno()]) as tpm:
            ours.settimeout(60)
            try:
                for command in commands:
                    ours.send(bytes.fromhex(command))
                    answer = ours.recv(4096)
            finally:
                tpm.terminate()
        return answer[19:].hex(" ", 4).split()

    write_vzdump("dump.vma", text, Path("disk").read_bytes(), tpm_state=Path("tpm").read_bytes())
    for source in ("a.conf", "dump.vma"):
        assert "TPM state" in [setting["name"] for setting in pvc(f"vm import {source} --dry-run")["settings"]]
        pvc(f"vm import {source}")
        pvc(f"vm export a {source}.out")
        os.rename(f"{source}.out/a.tpm2", f"{source}.out/tpm2-00.permall")
        assert "81010001" in keys(f"dir={source}.out")
        pvc("vm start a")
        pvc("vm stop a")
        pvc("vm remove a")
    assert Path("a.conf.out/a.nvram").read_bytes() == Path(VARIABLES).read_bytes()


def test_the_drive_of_cloud_init_comes_along(hosts: Cluster) -> None:
    conf("scsi0: lvm:disk", "scsi1: nfs:1/vm-1-cloudinit.qcow2,media=cdrom")
    make_disk("seed", 4 * MIB, 1, 40_000)
    with open("seed", "r+b") as seed:
        seed.write(bytes(32_768) + b"\x01CD001")
    run("qemu-img convert -f raw -O qcow2 seed vm-1-cloudinit.qcow2")
    pvc("vm import a.conf")
    hosts.holds("a-cd1", "seed")
    assert pvc("storage volume info a-cd1")["spec"]["image"]
    pvc("vm clone a b")
    pvc("vm remove b")
    pvc("vm start a")
    assert '"driver":"scsi-cd"' in hosts.local("exec hv1 cat /var/log/libvirt/qemu/a.log")
    pvc("vm stop a")
    pvc("vm remove a")


def test_the_removal_of_a_cd_ends_no_copy_ahead(hosts: Cluster) -> None:
    shutil.copy("other", "tools.iso")
    conf("scsi0: lvm:disk", "ide2: local:iso/tools.iso,media=cdrom")
    pvc("vm import a.conf --ahead")
    refused("image remove a-cd1", "volume-unused")
    assert sorted(found["meta"]["name"] for found in volumes()) == ["a-cd1", "a-root"]
    pvc("vm import a.conf")
    hosts.holds("a-root", "disk")
    pvc("vm remove a")


def test_one_map_for_many_vms(hosts: Cluster) -> None:
    conf("scsi0: fast:disk,size=8M", "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,tag=10")
    conf("scsi0: fast:disk,size=8M", "net0: virtio=BC:24:11:00:00:02,bridge=vmbr0,tag=30", name="b")
    conf("scsi0: slow:vm-3-disk-0,size=8M", "net0: virtio=BC:24:11:00:00:03,bridge=vmbr0,tag=20", name="c")
    shutil.copy("a.conf", "twin.conf")
    Path("site").mkdir()
    Path("site/map.yaml").write_text(
        "networks:\n  vmbr0.10: bridge=vmbr0\n  vmbr0.20:\npools: {fast: shared, slow: shared}\ndisks:\n  c.conf: {scsi0: ../other}\n"
    )
    command = "pvc vm import --map site/map.yaml a.conf b.conf c.conf twin.conf"
    for end, results in {"--dry-run": "ready refused ready refused", "": "imported failed imported failed"}.items():
        assert not volumes()
        done = shell(f"{command} {end}")
        summary = done.stdout.splitlines()[-4:]
        assert done.returncode == 4 and [line.split()[2] for line in summary] == results.split(), done
        assert '"vmbr0.30" of net0 is not mapped' in summary[1] and "the same name" in summary[3], summary
    hosts.holds("a-root", "disk")
    hosts.holds("c-root", "other")
    assert [len(pvc(f"vm info {vm}")["spec"].get("nics", [])) for vm in "ac"] == [1, 0]
    done = shell("pvc -o json vm import --map site/map.yaml --network vmbr0.30=bridge=vmbr0 a.conf b.conf")
    assert done.returncode == 9 and [vm["meta"]["name"] for vm in json.loads(done.stdout)] == ["b"], done
    shutil.copy("twin.conf", "site/c.conf")
    refused("vm import --map site/map.yaml c.conf site/c.conf", "to both c.conf and site/c.conf")
    Path("site/map.yaml").write_text("network: {}\n")
    refused("vm import --map site/map.yaml a.conf", "unknown field")
    for vm in "abc":
        pvc(f"vm remove {vm}")


def test_two_domains_do_not_get_one_file(hosts: Cluster) -> None:
    Path("a.xml").write_text(DOMAIN)
    Path("b.xml").write_text(DOMAIN.replace(">a<", ">b<").replace("/images/", "/others/"))
    refused("vm import a.xml b.xml --dry-run", "also taken for the VM of a.xml")
    refused("vm import b.xml", "also taken for the VM of a.xml")
    pvc("vm import b.xml --disk vda=disk --dry-run")
