"""A blank server boots from the network of a cluster, gets its system, joins, and runs a VM.

The cluster is one whole Debian host; the server is a machine in qemu, with a BIOS, or with UEFI and secure boot. Needs root,
the machine's package mirror for the image, and, without KVM, some twenty minutes.
"""

import pathlib
import re
from typing import Any, Literal

import pytest

from rig.host import SHARED, Host, Lab
from rig.machine import DISK_BYTES, Machine
from rig.paths import CHECKOUT, PROGRAMS
from rig.process import command, pvc, wait_for

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(3600)]

PORT = 7741
FIRST, LAST = "10.91.0.50", "10.91.0.59"
IMAGE = "/var/lib/pvc/new-hosts"
NODE = "hv4"
MANUAL = CHECKOUT / "docs/new-hosts.md"


def on_new_host(first: Host, script: str) -> str:
    """Runs it by the machine's own ssh, from the network of `first`."""
    options = ["-F", "none", "-i", first.lab.folder / "key", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]
    return str(command("nsenter", "-n", "-t", first.leader(), "ssh", *options, f"root@{FIRST}", f"set -e\n{script}", within=600))


def new_hosts(host: Host) -> list[dict[str, Any]]:
    return list(pvc("node pending", on=host).get("newHosts", []))


def has_raid_fault(host: Host) -> bool:
    return any(fault["meta"]["name"] == f"raid-degraded.{NODE}" for fault in pvc("cluster fault list", on=host).get("faults", []))


def a_cluster_is_made(first: Host) -> None:
    first.lab.install(first)
    given = ["--virt-type", "qemu", "--storage", f"shared={SHARED}/volumes"]
    (first.lab.shared / "volumes").mkdir()
    first.run("pvc-bootstrap", "init", "--cluster", "enrolling", "--address", first.address, *given, within=120)
    wait_for("the feature level has risen", lambda: pvc("cluster status", on=first)["level"] >= 2, within=60)


def an_image_is_made(first: Host, programs: pathlib.Path) -> None:
    """On the machine itself, because the lab's hosts reach no package mirror."""
    refused = first.run("sh", "-c", f"pvc node enroll --addresses {FIRST}-59 2>&1", check=False)
    assert "pvc-bootstrap image" in refused, f"an enrollment without an image: {refused}"
    answers = first.lab.folder / "answers.toml"
    answers.write_text('virt-type = "qemu"\nstorage = "none"\n')
    out = first.lab.folder / "image"
    packages, kernel = ["--packages", first.lab.packages], ["--kernel", "linux-image-cloud-amd64"]
    command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", first.lab.folder / "key")
    settings = ["--answers", answers, "--ssh-key", first.lab.folder / "key.pub"]
    command(programs / "pvc-bootstrap", "image", *packages, *kernel, *settings, "--out", out, within=1800)
    command("cp", "-r", "--sparse=always", out, first.lab.shared / "image", within=300)
    first.run("mkdir", "-p", IMAGE)
    first.run("mount", "--bind", f"{SHARED}/image", IMAGE)
    wait_for("the coordinator reports its image", lambda: pvc("node info", first.name, on=first)["status"].get("newHostImage"), within=60)


def the_enrollment_is_open(first: Host) -> None:
    opened = pvc("node enroll --addresses", f"{FIRST}-59", "--for", "2h", on=first)
    assert opened["servedBy"] == first.name and opened["lastAddress"] == LAST, f"{opened}"


def a_server_shows_its_code_and_waits(first: Host, machine: Machine) -> str:
    machine.power_on()
    code = machine.wait_for_text(r"pvc node accept (\S+) --name", within=900)[1]
    hosts = wait_for("the server is listed", lambda: new_hosts(first), within=60)
    assert [host["meta"]["name"] for host in hosts] == [code], f"{code} is on the screen: {hosts}"
    assert hosts[0]["state"].endswith("WAITING") and hosts[0]["hardware"]["mac"] == machine.mac, f"{hosts}"
    return str(code)


def it_is_accepted_and_installed(first: Host, machine: Machine, code: str) -> None:
    disks = ["--disk", ",".join(disk.name for disk in machine.disks)] if len(machine.disks) > 1 else []
    pvc("node accept", code.upper(), "--name", NODE, *disks, on=first)
    wait_for("it ends", lambda: new_hosts(first)[0]["state"].endswith(("INSTALLED", "FAILED")), within=1200, every=2)
    assert not new_hosts(first)[0].get("problem"), f"{new_hosts(first)}"


def it_joins_by_itself(first: Host) -> None:
    def is_heard() -> bool:
        node = pvc("node info", NODE, on=first)
        return str(node["status"].get("reachability", "")).endswith("_REACHABLE")

    wait_for(f"{NODE} is heard", is_heard, within=1800, every=2)
    node = pvc("node info", NODE, on=first)
    assert node["status"]["address"] == f"{FIRST}:{PORT}", f"{node}"
    assert not new_hosts(first), "a node is still a new host"


def it_runs_a_vm(first: Host) -> None:
    """Without a disk, because the new host has no shared folder."""
    # In an emulated machine, libvirt needs a minute to find out what its QEMU can do.
    wait_for("it can run VMs", lambda: not pvc("node info", NODE, on=first)["status"].get("problem"), within=300, every=2)
    pvc("vm define web1 --vcpus 1 --memory 64M --firmware uefi --tpm", on=first)
    pvc("vm start web1 --node", NODE, on=first, within=300)
    vm = pvc("vm info web1", on=first)
    assert vm["status"]["placement"]["node"] == NODE, f"{vm}"
    pvc("vm stop web1", on=first, within=300)


def apt_writes_the_boot_loaders(first: Host, machine: Machine) -> None:
    size = int(on_new_host(first, "findmnt --noheadings --bytes --output SIZE /"))
    assert size > DISK_BYTES * 0.9, f"the root file system has {size} bytes"
    written = on_new_host(first, "DEBIAN_FRONTEND=noninteractive apt-get remove -y nano 2>&1")
    assert written.count("Writing the boot loaders") == len(machine.disks) and "not updated" not in written, written
    assert not on_new_host(first, "pvc-boot-loaders"), "it writes the same loaders again"
    if machine.firmware == "uefi":
        entries = on_new_host(first, "efibootmgr")
        current = re.findall(r"BootCurrent: (\w+)", entries)[0]
        assert f"Boot{current}* PVC system disk 1" in entries, entries


def it_boots_again(first: Host, machine: Machine) -> None:
    """A mirror has lost its first disk, which is replaced as the manual says."""
    is_mirror = len(machine.disks) > 1
    on_new_host(first, "mdadm --wait /dev/md/root || true; sync" if is_mirror else "sync")
    machine.power_off()
    if is_mirror:
        with machine.disks[0].open("wb") as disk:
            disk.truncate(DISK_BYTES)
    machine.power_on()
    wait_for("its daemon runs", lambda: "active" in on_new_host(first, "systemctl is-active pvcd"), within=900, every=5)
    if is_mirror:
        wait_for("the lost disk is a fault", lambda: has_raid_fault(first), within=120, every=2)
        section = MANUAL.read_text().split("### Replace a disk of a mirror")[1].split("\n#")[0]
        script = "\n".join(line for line in section.splitlines() if line.startswith("    "))
        written = on_new_host(first, script.replace("sda", "vdb").replace("sdb", "vda"))
        assert written.count("Writing the boot loaders") == 2, written
        state = on_new_host(first, "mdadm --wait /dev/md/root || true; cat /proc/mdstat")
        assert "[UU]" in state, state
        wait_for("the fault has ended", lambda: not has_raid_fault(first), within=120, every=2)


@pytest.mark.parametrize(("firmware", "mirror"), [("bios", False), ("uefi", True)], ids=["bios", "uefi-mirror"])
def test_a_server_becomes_a_node(lab: Lab, firmware: Literal["bios", "uefi"], mirror: bool) -> None:
    first = lab.host("hv1", "bookworm")
    lab.power_on(first)
    a_cluster_is_made(first)
    an_image_is_made(first, PROGRAMS)
    the_enrollment_is_open(first)
    with Machine(lab, "new1", firmware, disks=2 if mirror else 1, sector=4096 if mirror and firmware == "uefi" else 512) as machine:
        code = a_server_shows_its_code_and_waits(first, machine)
        it_is_accepted_and_installed(first, machine, code)
        it_joins_by_itself(first)
        it_runs_a_vm(first)
        apt_writes_the_boot_loaders(first, machine)
        it_boots_again(first, machine)
