"""Tries PVC on an emulated server with Debian's kernel: KVM, AppArmor, a PCI device, a bond with a VLAN, and the watchdog.

The server joins as a hypervisor. The coordinator is a whole host of the same release, without KVM and AppArmor. Needs root, the
machine's package mirror, and an idle machine.
"""

import ipaddress
import json
import math
import pathlib
import re
import time
from typing import Any

import pytest

from rig.host import SHARED, Host, Lab
from rig.process import RigError, command, pvc, wait_for
from rig.server import NICS, SPARE_DEVICE, AccessPort, Server
from rig.server_cluster import PATIENCE, a_cluster_is_made, status, the_server_joins, wait_until_usable

pytestmark = [pytest.mark.long, pytest.mark.root]

VLAN, VLAN_SUBNET = 30, "10.93.0"
# The cluster notices a silent node in less time.
NOTICE_SECONDS = 10
FIRMWARE = ("ovmf", "swtpm", "swtpm-tools")
BOOT_ID = "/proc/sys/kernel/random/boot_id"


def virsh(host: Host, *words: object) -> str:
    return str(host.run("virsh", "-c", "qemu:///system", *words))


def qemu_of(host: Host, vm: str) -> str:
    """The directory in /proc of this VM's process."""
    return f"/proc/{int(host.run('cat', f'/run/libvirt/qemu/{vm}.pid'))}"


def expect_confined(server: Server, vm: str) -> None:
    label = server.run("cat", f"{qemu_of(server, vm)}/attr/current").strip()
    own = f"libvirt-{virsh(server, 'domuuid', vm).strip()} (enforce)"
    assert label == own, f"the QEMU of {vm} has the AppArmor label {label!r}, not {own!r}"


def start_from_xml(first: Host, server: Server, vm: str, kind: str, devices: str = "") -> None:
    machine = "<memory unit='MiB'>32</memory><vcpu>1</vcpu><os><type arch='x86_64' machine='pc'>hvm</type></os>"
    (first.root / "root/vm.xml").write_text(f"<domain type='{kind}'><name>{vm}</name>{machine}<devices>{devices}</devices></domain>")
    pvc("vm define", vm, "--xml", "/root/vm.xml", "--home", server.name, on=first)
    pvc("vm start", vm, "--node", server.name, on=first)


def remove(first: Host, vm: str) -> None:
    pvc("vm stop", vm, on=first)
    pvc("vm remove", vm, on=first)


def a_confined_vm_runs_with_kvm(first: Host, server: Server, guest: pathlib.Path) -> None:
    command("cp", guest / "vmlinuz", guest / "initramfs.cpio", first.lab.shared)
    kernel = ["--kernel", f"{SHARED}/vmlinuz", "--initrd", f"{SHARED}/initramfs.cpio", "--cmdline", "console=ttyS0 quiet pvc.name=web1"]
    pvc("vm define web1 --vcpus 1 --memory 128M", *kernel, "--home", server.name, on=first)
    pvc("vm start web1 --node", server.name, on=first)
    wait_for("the guest has booted", lambda: "heartbeat" in pvc("vm log web1", on=first, text=True), within=PATIENCE, every=2)
    assert "<domain type='kvm'" in virsh(server, "dumpxml", "web1"), "libvirt does not have web1 as a VM of type kvm"
    assert "kvm-vcpu" in server.run("ls", "-l", f"{qemu_of(server, 'web1')}/fd"), "the QEMU of web1 has no processor from KVM"
    expect_confined(server, "web1")
    remove(first, "web1")


def a_confined_vm_is_backed_up_and_restored(first: Host, server: Server) -> None:
    """QEMU opens files and sockets that libvirt does not know."""
    pvc("backup repository add vault --directory", f"{SHARED}/vault", on=first)
    pvc("storage pool add own --local-directory /var/lib/libvirt/images --nodes", server.name, on=first)
    wait_for("the pool can be used", lambda: "GiB" in pvc("storage pool list", on=first, text=True), within=PATIENCE, every=2)
    pvc("vm define saved --vcpus 1 --memory 32M --disk saved:64M,pool=own --home", server.name, on=first)
    pvc("vm start saved --node", server.name, on=first)
    pvc("backup create saved", on=first)
    summary = pvc("backup create saved", on=first)["message"]
    assert "all of" not in summary, f"the changes were not tracked: {summary}"
    pvc("vm stop saved", on=first)
    pvc("backup restore saved --replace --instant", on=first)
    expect_confined(server, "saved")
    wait_for("its disk is copied", lambda: pvc("-o name storage volume list", on=first, text=True).split() == ["saved"], within=PATIENCE)
    expect_confined(server, "saved")
    remove(first, "saved")


def a_vm_gets_a_pci_device(first: Host, server: Server, driver: str) -> None:
    """libvirt takes the device from the host, and gives it back."""
    vendor, product = SPARE_DEVICE.split(":")
    described = server.run("sh", "-c", f"grep -il PCI_ID={SPARE_DEVICE} /sys/bus/pci/devices/*/uevent").strip()
    domain, bus, slot, function = re.split("[:.]", pathlib.Path(described).parent.name)
    source = f"<source><address domain='0x{domain}' bus='0x{bus}' slot='0x{slot}' function='0x{function}'/></source>"
    start_from_xml(first, server, "with-pci", "kvm", f"<hostdev mode='subsystem' type='pci' managed='yes'>{driver}{source}</hostdev>")
    assert "DRIVER=vfio-pci" in server.run("cat", described), "the host has not given the device to VFIO"
    buses = json.loads(virsh(server, "qemu-monitor-command", "with-pci", '{"execute": "query-pci"}'))["return"]
    seen = [(device["id"]["vendor"], device["id"]["device"]) for device in buses[0]["devices"]]
    assert (int(vendor, 16), int(product, 16)) in seen, f"the VM's bus does not have {SPARE_DEVICE}: {seen}"
    expect_confined(server, "with-pci")
    remove(first, "with-pci")
    wait_for("the host has the device back", lambda: "DRIVER=" not in server.run("cat", described), within=60, every=2)


def a_pci_device_needs_no_driver_element(first: Host, server: Server) -> None:
    """virt-manager writes none."""
    a_vm_gets_a_pci_device(first, server, "")


def a_confined_vm_migrates_to_a_host_without_apparmor(first: Host, server: Server) -> None:
    """And back, where it must be confined again. The coordinator has no KVM, so the VM is of type qemu."""
    assert "apparmor" not in virsh(first, "capabilities"), f"libvirt on {first.name} uses AppArmor"
    start_from_xml(first, server, "mover", "qemu")
    expect_confined(server, "mover")
    for target in (first, server):
        pvc("vm migrate mover --node", target.name, "--method", "live", on=first)
        state = virsh(target, "domstate", "--reason", "mover").strip()
        assert state == "running (migrated)", f"on {target.name}, the VM is {state}"
    expect_confined(server, "mover")
    remove(first, "mover")


def apply_layout(first: Host, server: Server, mode: str) -> None:
    layout = f"""\
links:
  - {{name: bond0, ports: [{", ".join(NICS)}], mode: {mode}}}
networks:
  - {{name: cluster, link: bond0, subnet: {ipaddress.ip_interface(f"{server.address}/24").network}}}
  - {{name: tagged, link: bond0, vlan: {VLAN}, subnet: {VLAN_SUBNET}.0/24}}
"""
    (first.root / "root/layout.yaml").write_text(layout)
    pvc("node network apply /root/layout.yaml --node", server.name, on=first)


def devices(server: Server) -> dict[str, Any]:
    return {device["ifname"]: device for device in json.loads(server.run("ip", "-json", "-details", "address"))}


def holders(server: Server, address: str) -> list[str]:
    return [name for name, device in devices(server).items() if any(own["local"] == address for own in device["addr_info"])]


def active_port(server: Server) -> str:
    return server.run("cat", "/sys/class/net/bond0/bonding/active_slave").strip()


def lacp_is_rolled_back(first: Host, server: Server) -> None:
    """The lab's switch is a plain bridge, which does not answer LACP."""
    try:
        apply_layout(first, server, "lacp")
    except RigError as error:
        reason = "it keeps its earlier network: the switch does not answer LACP on bond0"
        assert reason in str(error), f"the layout fails for another reason: {error}"
    else:
        raise RigError("a layout with LACP was kept, although the switch has none")
    wait_until_usable(first, server)
    assert holders(server, server.address) == [NICS[0]], f"the address is not back on {NICS[0]}:\n{server.run('ip', 'address')}"
    assert "bond0" not in devices(server), "the bond is left"


def expect_traffic(first: Host, server: Server, port: AccessPort) -> None:
    """Full-size packets, untagged and in the VLAN."""
    before = port.delivered
    for device, address in (("eth0", server.address), (port.device, f"{VLAN_SUBNET}.{server.number}")):
        # With a deadline, ping goes on until it has this many answers.
        first.run("ping", "-q", "-c", "5", "-i", "0.2", "-w", "20", "-M", "do", "-s", "1472", "-I", device, address)
    assert port.delivered >= before + 5, f"the server's answers do not have the tag {VLAN}"


def expect_layout(first: Host, server: Server, port: AccessPort) -> None:
    found, shown = devices(server), server.run("ip", "-details", "address")
    assert all(found[nic].get("master") == "bond0" for nic in NICS), f"the NICs are not in the bond:\n{shown}"
    assert found["bond0"]["linkinfo"]["info_data"]["mode"] == "active-backup", f"the bond has another mode:\n{shown}"
    assert holders(server, server.address) == ["bond0"], f"the cluster address is not on the bond alone:\n{shown}"
    assert holders(server, f"{VLAN_SUBNET}.{server.number}") == [f"bond0.{VLAN}"], f"the VLAN does not have its address:\n{shown}"
    expect_traffic(first, server, port)


def a_bond_and_a_vlan_carry_traffic(first: Host, server: Server, port: AccessPort) -> None:
    apply_layout(first, server, "active-backup")
    wait_until_usable(first, server)
    expect_layout(first, server, port)


def either_cable_can_be_pulled(first: Host, server: Server, port: AccessPort) -> None:
    before = status(first, server)
    for _ in NICS:
        pulled = active_port(server)
        server.set_cable(pulled, plugged=False)
        wait_for("the bond takes its other port", lambda pulled=pulled: active_port(server) in set(NICS) - {pulled}, within=60)
        expect_traffic(first, server, port)
        time.sleep(NOTICE_SECONDS)
        now = status(first, server)
        assert all(now[key] == before[key] for key in ("reachability", "since")), f"without {pulled}, the node was lost: {now}"
        server.set_cable(pulled, plugged=True)


def the_layout_is_back_after_a_reboot(first: Host, server: Server, port: AccessPort) -> None:
    server.reboot()
    expect_layout(first, server, port)
    wait_until_usable(first, server)


@pytest.fixture(params=["bookworm", "trixie"])
def first(request, lab: Lab) -> Host:
    host = lab.host("hv1", request.param)
    a_cluster_is_made(host)
    return host


@pytest.fixture
def server(first: Host) -> Server:
    server = Server(first.lab, "hv2", first.release)
    server.boot()
    the_server_joins(first, server)
    return server


def test_confined_vms_run_are_backed_up_and_migrate(first: Host, server: Server, guest: pathlib.Path) -> None:
    a_confined_vm_runs_with_kvm(first, server, guest)
    a_confined_vm_is_backed_up_and_restored(first, server)
    a_confined_vm_migrates_to_a_host_without_apparmor(first, server)


# Each gives QEMU or swtpm a file or a socket that it did not have.
NEW_FILES = [
    "vm create full --vcpus 1 --memory 128M --firmware uefi --tpm --disk root:16M,pool=own --cdrom cd1 --user admin --home hv2",
    "vm start full --node hv2",
    "vm screen full --png /root/screen.png",
    "vm disk add full data:16M,pool=own,bus=scsi",
    "storage volume resize data 32M",
    "storage volume move data other",
    "vm export full /root/export",
    "vm migrate full --node hv1 --method live",
    "vm migrate full --node hv2 --method live",
    "vm snapshot add full memory --memory",
    "vm stop full",
    "vm snapshot rollback full memory --start",
    "vm cd eject full",
    "vm cd insert full cd2",
]


@pytest.mark.parametrize("release", ["bookworm", "trixie"])
def test_apparmor_lets_a_vm_open_all_its_files(lab: Lab, release: str) -> None:
    """The VM is of type qemu, so that it can migrate to the coordinator."""
    first = lab.host("hv1", release)
    first.prepare()
    first.add_packages(FIRMWARE)
    a_cluster_is_made(first)
    server = Server(lab, "hv2", release, FIRMWARE)
    server.boot()
    the_server_joins(first, server, "--virt-type", "qemu")
    for host in (first, server):
        host.run("mkdir", "/srv/own", "/var/lib/pvc/other")
    (lab.shared / "images").mkdir()
    pvc("storage pool add own --local-directory /srv/own", on=first)
    pvc("storage pool add other --local-directory /var/lib/pvc/other", on=first)
    pvc(f"storage pool add images --directory {SHARED}/images", on=first)
    command("bsdtar", "--format", "iso9660", "-cf", first.root / "root/cd.iso", "-C", first.root / "etc", "hostname")
    for image in ("cd1", "cd2"):
        pvc(f"image add {image} /root/cd.iso --pool images", on=first)
    for line in NEW_FILES:
        pvc(line, on=first, text=True)
    cd = pvc("storage volume info cd2", on=first)["meta"]["uid"]
    wait_for("the guest has the other CD", lambda: cd in virsh(server, "domblklist", "full"), within=PATIENCE, every=2)
    assert virsh(server, "domstate", "--reason", "full").strip() == "running (restored)"
    expect_confined(server, "full")


def test_pci_passthrough(first: Host, server: Server) -> None:
    a_vm_gets_a_pci_device(first, server, "<driver name='vfio'/>")
    a_pci_device_needs_no_driver_element(first, server)


def test_a_bond_with_a_vlan(first: Host, server: Server) -> None:
    lacp_is_rolled_back(first, server)
    with AccessPort(first.lab, first, VLAN, f"{VLAN_SUBNET}.11/24") as port:
        a_bond_and_a_vlan_carry_traffic(first, server, port)
        either_cable_can_be_pulled(first, server, port)
        the_layout_is_back_after_a_reboot(first, server, port)


def test_the_watchdog_resets_the_server(first: Host, server: Server) -> None:
    """Within the time that the guard promises to the cluster."""
    # The shortest promise.
    pvc("cluster set --fence-delay 3s", on=first)
    pvc("node update", server.name, "--isolation", "stop", on=first)
    guard = wait_for("the guard is armed", lambda: status(first, server).get("guard"), within=PATIENCE, every=1)
    assert guard["kind"] == "GUARD_KIND_DEVICE" and "i6300ESB" in guard["device"], f"the guard does not use the watchdog: {guard}"
    promised = math.ceil(int(guard["strikeAfterMs"]) / 1000)
    boot = server.run("cat", BOOT_ID)
    assert not server.event("WATCHDOG", within=2 * promised), "the watchdog resets a server whose guard runs"
    server.run("systemctl", "kill", "--signal=STOP", "pvc-guard")
    server.wait_for_event("WATCHDOG", within=promised)
    server.wait_for_event("RESET", within=promised)
    server.wait_until_booted()
    assert server.run("cat", BOOT_ID) != boot, "the server has not booted again"
    wait_until_usable(first, server)
    wait_for("the guard is armed again", lambda: status(first, server).get("guard") == guard, within=PATIENCE, every=1)
