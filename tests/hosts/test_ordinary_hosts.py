"""The life of a cluster on servers as Debian's installer leaves them, with the VMs in the site's LAN: it is created, upgraded from a
directory, gets a new host for a dead one, is destroyed, and is created again.

Needs root and the machine's package mirror.
"""

import fcntl
import json
import pathlib
import threading

import pytest

from rig.host import SHARED, Lab
from rig.ordinary import DOMAIN, SUBNET, OrdinaryServer, OrdinarySite
from rig.process import command, pvc, wait_for
from rig.repository import repacked
from rig.site import FLOATING, PASSWORD, Machine
from rig.terminal import type_answers

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("dnsmasq"), pytest.mark.timeout(3600)]

SLOW = 1200
LOGIN = "--sudo-password-file password"
PACKAGES = "--packages target/packages --virt-type qemu"
CREATE = f"pvc cluster create hv1 hv2 hv3 {PACKAGES} --image none --web coordinators"
DESTROY = f"pvc cluster destroy {LOGIN}"
LOCKED_SECONDS = 20
OWN_PROGRAMS = ("pvc", "ceph-mon", "ceph-mgr", "ceph-osd", "qemu-system")


def all_disks(site: OrdinarySite) -> str:
    return ",".join(f"{server.name}:{server.disk}" for server in site.servers)


def all_obstacles_are_in_one_list(site: OrdinarySite) -> None:
    refusal = site.workstation.shell(f"! {CREATE} --yes")
    assert refusal.count("--sudo-password-file") == 3, refusal
    with open(site.servers[0].root / "var/lib/apt/lists/lock", "w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        threading.Timer(LOCKED_SECONDS, lock.close).start()
        refusal = site.workstation.shell(f"! {CREATE} --yes {LOGIN}", within=SLOW)
    print(refusal)
    assert "\n  hv1: " not in refusal, refusal
    site.follow_the_advice(refusal)


def a_refused_disk_costs_no_answer_and_no_data(site: OrdinarySite) -> None:
    used = site.servers[2]
    answers = [
        ("Password for sudo on hv1", PASSWORD),
        ("Name of the cluster [pvc]", "site"),
        ("Storage for VMs", "ceph"),
        ("Disks for Ceph", all_disks(site)),
        ("Network of the VMs", "LAN"),
        (f"[{FLOATING}]", ""),
        ("Password for the user admin", ""),
        (f"hv3: {used.disk}: it holds data (ext4). Wipe it?", "n"),
    ]
    screen = type_answers(site.workstation, ["sh", "-c", f"cd; ! {CREATE}"], answers, within=SLOW)
    assert "--overwrite wipes this one" in screen, screen
    assert "ext4" in used.run("wipefs", used.disk) and not used.succeeds("systemctl", "is-active", "pvcd")


def root_knows_another_cluster_with_this_name(server: Machine) -> None:
    """It has no credentials, so each use of it fails."""
    folder = server.root / "root/.config/pvc"
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "connections.toml").write_text('[connections.site]\ncoordinators = ["127.0.0.1:1"]\ncluster_id = "another"\n')


def the_cluster_is_created(site: OrdinarySite) -> None:
    answers = [
        ("Password for sudo on hv1", PASSWORD),
        ("[site]", ""),
        ("[ceph]", ""),
        (f"[{all_disks(site)}]", ""),
        ("[LAN]", ""),
        (f"[{FLOATING}]", ""),
        ("Password for the user admin", ""),
        ("Wipe it?", "y"),
        ("Go on?", "y"),
    ]
    screen = type_answers(site.workstation, ["sh", "-c", f"cd; {CREATE}"], answers, within=SLOW)
    print(screen)
    assert screen.count("in the DHCP server") == 3, "the plan does not ask for reservations"
    storage = pvc("storage status", on=site.workstation)
    assert len(storage["ceph"]["monitors"]) == 3 and len(storage["osds"]) == 3, storage
    for server in site.servers:
        the_host_serves(site, server)


def the_host_serves(site: OrdinarySite, server: Machine) -> None:
    assert DOMAIN in (server.root / "etc/resolv.conf").read_text() and server.succeeds("getent", "hosts", site.mirror)
    assert server.address in server.run("ip", "-4", "address", "show", "br-cluster")
    wait_for("its web interface", lambda: site.workstation.succeeds("curl", "-fk", f"https://{server.address}:7370/healthz"), within=60)


def vm_address(site: OrdinarySite) -> str:
    mac = pvc("vm info web1", on=site.workstation)["spec"]["nics"][0]["mac"]
    return "".join(line.split()[2] for line in (site.lab.folder / "leases").read_text().splitlines() if mac in line)


def the_vm_answers(site: OrdinarySite) -> None:
    ping = "ping -c 1 -W 1 -M do -s 1472"
    wait_for("the VM answers packets of full size", lambda: site.workstation.shell(f"{ping} {vm_address(site)}"), within=300, every=1)


def a_vm_is_in_the_lan_and_migrates(site: OrdinarySite, guest: pathlib.Path) -> None:
    command("cp", "-r", guest, site.lab.shared / "guest")
    boot = f"--kernel {SHARED}/guest/vmlinuz --initrd {SHARED}/guest/initramfs.cpio"
    pvc(f"vm create other --memory 160M {boot} --nic network=storage", on=site.workstation)
    assert "has no bridge in the storage network" in site.workstation.shell("! pvc vm start other")
    pvc(f"vm create web1 --vcpus 2 --memory 160M {boot} --disk root:64M --nic network=cluster --home hv1 --start", on=site.workstation)
    the_vm_answers(site)
    for node in ("hv3", "hv2"):
        pvc(f"vm move web1 --node {node}", on=site.workstation)
        the_vm_answers(site)


def no_link_has_a_fault(site: OrdinarySite) -> None:
    faults = pvc("cluster fault list", on=site.workstation).get("faults", [])
    assert not [fault for fault in faults if fault["meta"]["name"].startswith(("network-carrier.", "network-nic."))], faults


def a_corrected_layout_follows_a_wrong_one(site: OrdinarySite, server: OrdinaryServer) -> None:
    def apply(gateway: str) -> str:
        network = {"name": "cluster", "link": server.nic, "subnet": SUBNET, "gateway": gateway, "bridge": True}
        (site.lab.shared / "layout.json").write_text(json.dumps({"links": [{"name": server.nic}], "networks": [network]}))
        return site.workstation.shell(f"pvc -y node network apply {SHARED}/layout.json --node {server.name}; echo exit $?", within=SLOW)

    output = apply("10.91.0.99")
    assert "the gateway 10.91.0.99 does not answer" in output and "reserve that in the DHCP server" in output, output
    wait_for("the name server", lambda: server.succeeds("getent", "hosts", site.mirror), within=30)
    output = apply("10.91.0.1")
    assert output.endswith("exit 0\n") and server.succeeds("getent", "hosts", site.mirror), output


def it_is_upgraded_from_a_directory(site: OrdinarySite) -> None:
    for name in ("pvcd", "pvc", "pvc-api", "pvc-web"):
        with repacked(site.lab, name, "99"):
            pass
    command("mv", site.lab.folder / "packages", site.lab.shared / "newer")
    print(site.workstation.shell(f"pvc cluster upgrade --yes --packages {SHARED}/newer {LOGIN}", within=SLOW))
    for server in site.servers:
        assert server.shell("dpkg-query -W -f '${Version} ' pvcd pvc-web") == "99 99 "
    assert pvc("vm info web1", on=site.workstation)["status"]["observed"]["restarts"] == 0


def a_server_with_another_nic_replaces_a_dead_one(site: OrdinarySite) -> None:
    dead = site.ordinary_servers()[1]
    dead.pull_the_plug()
    dead.nic = "enp65s0f1"
    site.reinstall(dead)
    the_vm_answers(site)
    hv2_is_replaced(site)


def hv2_is_replaced(site: OrdinarySite) -> None:
    dead = site.ordinary_servers()[1]
    add = f"pvc node add hv2 --yes --replace --packages {SHARED}/newer --virt-type qemu {LOGIN} --disks {dead.disk}"
    print(site.workstation.shell(add, within=SLOW))
    assert "hv2" in pvc("storage status", on=site.workstation)["ceph"]["monitors"]
    the_host_serves(site, dead)
    wait_for("its OSD", lambda: sum(osd["up"] for osd in pvc("storage status", on=site.workstation)["osds"]) == 3, within=60)


def it_is_destroyed(site: OrdinarySite) -> None:
    for options, cause in [
        ("hv1 hv2 --confirm site", "hv3: it is in the cluster too"),
        ("hv1 hv2 hv3 --yes", "--confirm NAME"),
        ("hv1 hv2 hv3 --confirm pvc", 'its name is not "pvc"'),
    ]:
        assert cause in (refusal := site.workstation.shell(f"! {DESTROY} {options}")), refusal
    the_vm_answers(site)
    screen = type_answers(site.workstation, ["sh", "-c", f"cd; {DESTROY} hv1 hv2 hv3"], [("Type the cluster's name", "site")], within=SLOW)
    print(screen)
    assert "2 VMs: other, web1" in screen and all(server.disk in screen for server in site.servers), screen
    for server in site.servers:
        programs = server.run("ps", "-e", "-o", "comm=").split()
        assert "systemd" in programs and not any(name.startswith(OWN_PROGRAMS) for name in programs), programs
        assert server.run("wipefs", server.disk) == ""
    assert "site" not in site.workstation.shell("pvc connection list")


def a_second_cluster_finds_the_bridges_and_replaces_a_host(site: OrdinarySite) -> None:
    print(site.workstation.shell(f"{CREATE} --yes {LOGIN} --disks {all_disks(site)} --vm-network lan", within=SLOW))
    assert len(pvc("storage status", on=site.workstation)["osds"]) == 3
    dead = site.ordinary_servers()[1]
    dead.pull_the_plug()
    site.reinstall(dead)
    hv2_is_replaced(site)


def test_a_cluster_from_its_creation_to_its_end(lab: Lab, guest: pathlib.Path) -> None:
    site = OrdinarySite(lab, ["trixie", "trixie", "bookworm"])
    with site.services():
        site.set_up()
        all_obstacles_are_in_one_list(site)
        a_refused_disk_costs_no_answer_and_no_data(site)
        root_knows_another_cluster_with_this_name(site.servers[0])
        the_cluster_is_created(site)
        a_vm_is_in_the_lan_and_migrates(site, guest)
        no_link_has_a_fault(site)
        it_is_upgraded_from_a_directory(site)
        a_server_with_another_nic_replaces_a_dead_one(site)
        it_is_destroyed(site)
        a_second_cluster_finds_the_bridges_and_replaces_a_host(site)


def test_a_layout_on_a_host_with_dhcp(lab: Lab) -> None:
    site = OrdinarySite(lab, ["bookworm", "trixie", "bookworm"])
    with site.services():
        site.set_up_workstation()
        for server in site.servers:
            site.set_up_server(server)
        site.workstation.shell(f"pvc cluster create hv1 hv2 hv3 --yes {PACKAGES} {LOGIN} --storage none --web none", within=SLOW)
        for server in site.ordinary_servers()[1:]:
            a_corrected_layout_follows_a_wrong_one(site, server)
