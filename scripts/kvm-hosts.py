#!/usr/bin/python3
"""Tries PVC on an emulated server with Debian's kernel: KVM, AppArmor, a PCI device, a bond with a VLAN, and the watchdog.

    scripts/kvm-hosts.py [--release bookworm|trixie] [--packages DIR] [--guest DIR] [--keep-logs DIR]

The server joins as a hypervisor. The coordinator is a whole host of the same release, without KVM and AppArmor. Needs root, the
machine's package mirror, and twenty minutes of an idle machine. Ends with 1 where something does not hold.
"""

import argparse
import ipaddress
import json
import math
import pathlib
import re
import sys
import time
from typing import Any

from realhosts.host import CHECKOUT, SHARED, Host, HostError, command, wait_for
from realhosts.server import NICS, SPARE_DEVICE, AccessPort, Server
from realhosts.trial import arguments, expect, step, trial

# Seconds for anything that the server does. It is much slower than a real one.
PATIENCE = 600
VLAN, VLAN_SUBNET = 30, "10.93.0"
# The cluster notices a silent node in less time.
NOTICE_SECONDS = 10
BOOT_ID = "/proc/sys/kernel/random/boot_id"


def pvc(first: Host, *words: object) -> str:
    return str(first.run("pvc", "--yes", "--timeout", PATIENCE, *words, within=PATIENCE))


def asked(first: Host, *words: object) -> Any:
    return json.loads(pvc(first, "-o", "json", *words))


def status(first: Host, server: Server) -> Any:
    return asked(first, "node", "info", server.name)["status"]


def wait_until_usable(first: Host, server: Server) -> None:
    def is_usable() -> bool:
        now = status(first, server)
        return now.get("reachability", "").endswith("_REACHABLE") and bool(now.get("machines")) and not now.get("problem")

    wait_for(f"{server.name} can run VMs", is_usable, within=PATIENCE, every=2)


def virsh(host: Host, *words: object) -> str:
    return str(host.run("virsh", "-c", "qemu:///system", *words))


def qemu_of(host: Host, vm: str) -> str:
    """The directory in /proc of this VM's process."""
    return f"/proc/{int(host.run('cat', f'/run/libvirt/qemu/{vm}.pid'))}"


def expect_confined(server: Server, vm: str) -> None:
    label = server.run("cat", f"{qemu_of(server, vm)}/attr/current").strip()
    own = f"libvirt-{virsh(server, 'domuuid', vm).strip()} (enforce)"
    expect(label == own, f"the QEMU of {vm} has the AppArmor label {label!r}, not {own!r}")


def start_from_xml(first: Host, server: Server, vm: str, kind: str, devices: str = "") -> None:
    machine = "<memory unit='MiB'>32</memory><vcpu>1</vcpu><os><type arch='x86_64' machine='pc'>hvm</type></os>"
    (first.root / "root/vm.xml").write_text(f"<domain type='{kind}'><name>{vm}</name>{machine}<devices>{devices}</devices></domain>")
    pvc(first, "vm", "define", vm, "--xml", "/root/vm.xml", "--home", server.name)
    pvc(first, "vm", "start", vm, "--node", server.name)


def remove(first: Host, vm: str) -> None:
    pvc(first, "vm", "stop", vm)
    pvc(first, "vm", "remove", vm)


def a_cluster_is_made(first: Host) -> None:
    first.lab.power_on(first)
    first.lab.install(first)
    first.run("pvc-bootstrap", "init", "--cluster", "kvm", "--address", first.address, "--virt-type", "qemu", within=120)


def the_server_joins(first: Host, server: Server) -> None:
    """With the default virtualisation type, so the checks must find KVM."""
    token = asked(first, "token", "join")["secret"]
    server.run("pvc-bootstrap", "join", "--address", server.address, "--coordinator", first.address, "--token", token, within=PATIENCE)
    wait_until_usable(first, server)


def a_confined_vm_runs_with_kvm(first: Host, server: Server, guest: pathlib.Path) -> None:
    command("cp", guest / "vmlinuz", guest / "initramfs.cpio", first.lab.shared)
    kernel = ["--kernel", f"{SHARED}/vmlinuz", "--initrd", f"{SHARED}/initramfs.cpio", "--cmdline", "console=ttyS0 quiet pvc.name=web1"]
    pvc(first, "vm", "define", "web1", "--vcpus", "1", "--memory", "128M", *kernel, "--home", server.name)
    pvc(first, "vm", "start", "web1", "--node", server.name)
    wait_for("the guest has booted", lambda: "heartbeat" in pvc(first, "vm", "log", "web1"), within=PATIENCE, every=2)
    expect("<domain type='kvm'" in virsh(server, "dumpxml", "web1"), "libvirt does not have web1 as a VM of type kvm")
    expect("kvm-vcpu" in server.run("ls", "-l", f"{qemu_of(server, 'web1')}/fd"), "the QEMU of web1 has no processor from KVM")
    expect_confined(server, "web1")
    remove(first, "web1")


def a_confined_vm_is_backed_up_and_restored(first: Host, server: Server) -> None:
    """QEMU opens files and sockets that libvirt does not know."""
    pvc(first, "backup", "repository", "add", "vault", "--directory", f"{SHARED}/vault")
    pvc(first, "storage", "pool", "add", "own", "--local-directory", "/var/lib/libvirt/images", "--nodes", server.name)
    wait_for("the pool can be used", lambda: "GiB" in pvc(first, "storage", "pool", "list"), within=PATIENCE, every=2)
    pvc(first, "vm", "define", "saved", "--vcpus", "1", "--memory", "32M", "--disk", "saved:64M,pool=own", "--home", server.name)
    pvc(first, "vm", "start", "saved", "--node", server.name)
    pvc(first, "backup", "create", "saved")
    summary = asked(first, "backup", "create", "saved")["message"]
    expect("all of" not in summary, f"the changes were not tracked: {summary}")
    pvc(first, "vm", "stop", "saved")
    pvc(first, "backup", "restore", "saved", "--replace", "--instant")
    expect_confined(server, "saved")
    wait_for("its disk is copied", lambda: pvc(first, "-o", "name", "storage", "volume", "list").split() == ["saved"], within=PATIENCE)
    expect_confined(server, "saved")
    remove(first, "saved")


def a_vm_gets_a_pci_device(first: Host, server: Server, driver: str) -> None:
    """libvirt takes the device from the host, and gives it back."""
    vendor, product = SPARE_DEVICE.split(":")
    described = server.run("sh", "-c", f"grep -il PCI_ID={SPARE_DEVICE} /sys/bus/pci/devices/*/uevent").strip()
    domain, bus, slot, function = re.split("[:.]", pathlib.Path(described).parent.name)
    source = f"<source><address domain='0x{domain}' bus='0x{bus}' slot='0x{slot}' function='0x{function}'/></source>"
    start_from_xml(first, server, "with-pci", "kvm", f"<hostdev mode='subsystem' type='pci' managed='yes'>{driver}{source}</hostdev>")
    expect("DRIVER=vfio-pci" in server.run("cat", described), "the host has not given the device to VFIO")
    buses = json.loads(virsh(server, "qemu-monitor-command", "with-pci", '{"execute": "query-pci"}'))["return"]
    seen = [(device["id"]["vendor"], device["id"]["device"]) for device in buses[0]["devices"]]
    expect((int(vendor, 16), int(product, 16)) in seen, f"the VM's bus does not have {SPARE_DEVICE}: {seen}")
    expect_confined(server, "with-pci")
    remove(first, "with-pci")
    wait_for("the host has the device back", lambda: "DRIVER=" not in server.run("cat", described), every=2)


def a_pci_device_needs_no_driver_element(first: Host, server: Server) -> None:
    """virt-manager writes none."""
    a_vm_gets_a_pci_device(first, server, "")


def a_confined_vm_migrates_to_a_host_without_apparmor(first: Host, server: Server) -> None:
    """And back, where it must be confined again. The coordinator has no KVM, so the VM is of type qemu."""
    expect("apparmor" not in virsh(first, "capabilities"), f"libvirt on {first.name} uses AppArmor")
    start_from_xml(first, server, "mover", "qemu")
    expect_confined(server, "mover")
    for target in (first, server):
        pvc(first, "vm", "migrate", "mover", "--node", target.name, "--method", "live")
        state = virsh(target, "domstate", "--reason", "mover").strip()
        expect(state == "running (migrated)", f"on {target.name}, the VM is {state}")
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
    pvc(first, "node", "network", "apply", "/root/layout.yaml", "--node", server.name)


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
    except HostError as error:
        reason = "it keeps its earlier network: the switch does not answer LACP on bond0"
        expect(reason in str(error), f"the layout fails for another reason: {error}")
    else:
        raise HostError("a layout with LACP was kept, although the switch has none")
    wait_until_usable(first, server)
    expect(holders(server, server.address) == [NICS[0]], f"the address is not back on {NICS[0]}:\n{server.run('ip', 'address')}")
    expect("bond0" not in devices(server), "the bond is left")


def expect_traffic(first: Host, server: Server, port: AccessPort) -> None:
    """Full-size packets, untagged and in the VLAN."""
    before = port.delivered
    for device, address in (("eth0", server.address), (port.device, f"{VLAN_SUBNET}.{server.number}")):
        # With a deadline, ping goes on until it has this many answers.
        first.run("ping", "-q", "-c", "5", "-i", "0.2", "-w", "20", "-M", "do", "-s", "1472", "-I", device, address)
    expect(port.delivered >= before + 5, f"the server's answers do not have the tag {VLAN}")


def expect_layout(first: Host, server: Server, port: AccessPort) -> None:
    found, shown = devices(server), server.run("ip", "-details", "address")
    expect(all(found[nic].get("master") == "bond0" for nic in NICS), f"the NICs are not in the bond:\n{shown}")
    expect(found["bond0"]["linkinfo"]["info_data"]["mode"] == "active-backup", f"the bond has another mode:\n{shown}")
    expect(holders(server, server.address) == ["bond0"], f"the cluster address is not on the bond alone:\n{shown}")
    expect(holders(server, f"{VLAN_SUBNET}.{server.number}") == [f"bond0.{VLAN}"], f"the VLAN does not have its address:\n{shown}")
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
        wait_for("the bond takes its other port", lambda pulled=pulled: active_port(server) in set(NICS) - {pulled})
        expect_traffic(first, server, port)
        time.sleep(NOTICE_SECONDS)
        now = status(first, server)
        expect(all(now[key] == before[key] for key in ("reachability", "since")), f"without {pulled}, the node was lost: {now}")
        server.set_cable(pulled, plugged=True)


def the_layout_is_back_after_a_reboot(first: Host, server: Server, port: AccessPort) -> None:
    server.reboot()
    expect_layout(first, server, port)
    wait_until_usable(first, server)


def the_watchdog_resets_the_server(first: Host, server: Server) -> None:
    """Within the time that the guard promises to the cluster."""
    pvc(first, "node", "update", server.name, "--isolation", "stop")
    guard = wait_for("the guard is armed", lambda: status(first, server).get("guard"), within=PATIENCE, every=1)
    expect(guard["kind"] == "GUARD_KIND_DEVICE" and "i6300ESB" in guard["device"], f"the guard does not use the watchdog: {guard}")
    promised = math.ceil(int(guard["strikeAfterMs"]) / 1000)
    boot = server.run("cat", BOOT_ID)
    expect(not server.event("WATCHDOG", within=2 * promised), "the watchdog resets a server whose guard runs")
    server.run("systemctl", "kill", "--signal=STOP", "pvc-guard")
    server.wait_for_event("WATCHDOG", within=promised)
    server.wait_for_event("RESET", within=promised)
    server.wait_until_booted()
    expect(server.run("cat", BOOT_ID) != boot, "the server has not booted again")
    wait_until_usable(first, server)
    wait_for("the guard is armed again", lambda: status(first, server).get("guard") == guard, within=PATIENCE, every=1)


def chosen_release() -> str:
    """Takes --release from the command line, which leaves the options that all trials have."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--release", choices=("bookworm", "trixie"), default="bookworm")
    chosen, sys.argv[1:] = parser.parse_known_args()
    return str(chosen.release)


def main() -> None:
    release, options = chosen_release(), arguments(__doc__)
    with trial(options) as lab:
        first = lab.host("hv1", release)
        server = Server(lab, "hv2", release)
        step(a_cluster_is_made, first)
        step(server.boot)
        step(the_server_joins, first, server)
        step(a_confined_vm_runs_with_kvm, first, server, CHECKOUT / options.guest)
        step(a_confined_vm_is_backed_up_and_restored, first, server)
        step(a_vm_gets_a_pci_device, first, server, "<driver name='vfio'/>")
        step(a_pci_device_needs_no_driver_element, first, server)
        step(a_confined_vm_migrates_to_a_host_without_apparmor, first, server)
        step(lacp_is_rolled_back, first, server)
        with AccessPort(lab, first, VLAN, f"{VLAN_SUBNET}.11/24") as port:
            step(a_bond_and_a_vlan_carry_traffic, first, server, port)
            step(either_cable_can_be_pulled, first, server, port)
            step(the_layout_is_back_after_a_reboot, first, server, port)
        step(the_watchdog_resets_the_server, first, server)


if __name__ == "__main__":
    main()
