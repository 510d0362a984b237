"""`pvc cluster create` on ordinary servers with other habits: hv1 has netplan, hv2 NetworkManager and hv3 Docker. They reach the
package mirror only through a proxy.

Needs root and the machine's package mirror.
"""

import json
import re

import pytest

from rig.habits import SiteWithHabits
from rig.host import SHARED
from rig.ordinary import DOMAIN, SUBNET
from rig.process import command, pvc, wait_for
from rig.site import FLOATING, ROUTER

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("dnsmasq"), pytest.mark.timeout(3600)]

SLOW = 1200
OPTIONS = "--yes --packages target/packages --virt-type qemu --sudo-password-file password --image none --web none"
CREATE = f"pvc cluster create hv1 hv2 hv3 {OPTIONS} --storage {SHARED}/vms --floating-address {FLOATING}"
GUEST_SHELL = 2323


def the_vm_reaches_the_router(site):
    ping = f"ping -c 1 -W 2 -s 1472 {ROUTER}; exit\n"
    ask = ("ip", "netns", "exec", site.lab.hub, "socat", "-t", "5", "-", f"TCP:{FLOATING}:{GUEST_SHELL},connect-timeout=3")
    wait_for("an answer of full size", lambda: "1480 bytes from" in command(*ask, text=ping), within=120, every=1)


def a_vm_behind_nat_works_with_each_primary(site, guest):
    command("cp", "-r", guest, site.lab.shared / "guest")
    boot = f"--kernel {SHARED}/guest/vmlinuz --initrd {SHARED}/guest/initramfs.cpio --cmdline"
    pvc(f"vm create web1 --memory 160M --nic network=lan --start {boot}", f"console=ttyS0 pvc.shell={GUEST_SHELL}", on=site.workstation)
    address = wait_for("its lease", lambda: re.findall(r"10\.1\.0\.\d+", pvc("network lease list lan", on=site.workstation, text=True)))[0]
    pvc(f"network forward add lan shell --port {GUEST_SHELL} --to {address}:{GUEST_SHELL}", on=site.workstation)
    for server in site.servers:
        if pvc("cluster status", on=site.workstation)["primary"]["node"] != server.name:
            pvc(f"node primary {server.name}", on=site.workstation)
        the_vm_reaches_the_router(site)


def a_layout_replaces_netplan_for_good(site):
    server = site.ordinary_servers()[0]
    network = {"name": "cluster", "link": server.nic, "subnet": SUBNET, "bridge": True}
    (site.lab.shared / "layout.json").write_text(json.dumps({"links": [{"name": server.nic}], "networks": [network]}))
    pvc(f"node network apply {SHARED}/layout.json --node hv1", on=site.workstation, within=SLOW)
    server.pull_the_plug()
    site.lab.power_on(server)
    wait_for("its bridge", lambda: server.address in server.run("ip", "-4", "address", "show", "br-cluster"), within=60)
    assert server.address not in server.run("ip", "-4", "address", "show", server.nic)
    wait_for("the name server", lambda: server.succeeds("getent", "hosts", f"hv2.{DOMAIN}"), within=60)


def test_netplan_network_manager_docker_and_a_proxy(lab, guest):
    site = SiteWithHabits(lab, ["trixie", "trixie", "bookworm"])
    with site.services():
        site.set_up()
        (lab.shared / "vms").mkdir()
        refusal = site.workstation.shell(f"! {CREATE} --vm-network lan", within=SLOW)
        assert "hv2: it can't get a bridge for the VMs: NetworkManager runs there" in refusal, refusal
        output = site.workstation.shell(f"{CREATE} --vm-network nat", within=SLOW)
        print(output)
        assert re.search(r"hv3.*`iptables -I FORWARD -i vmbr\+ -j ACCEPT`, and the same with -o", output), output
        site.servers[2].shell("iptables -I FORWARD -i vmbr+ -j ACCEPT && iptables -I FORWARD -o vmbr+ -j ACCEPT")
        a_vm_behind_nat_works_with_each_primary(site, guest)
        print(site.workstation.shell("pvc cluster test --only network,vms", within=SLOW))
        a_layout_replaces_netplan_for_good(site)
