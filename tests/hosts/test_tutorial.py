"""Runs the commands of docs/tutorial.md on a workstation and three ordinary hosts with Debian 13 and 12, and on prepared ones with
a layout. `pvc cluster create` is interrupted twice on the way. Then the dead host is replaced, and the whole cluster is shut down
and powered on, and it is upgraded.

Needs root and the machine's package mirror.
"""

import json
import re

import pytest

from rig.host import SHARED, Lab
from rig.ordinary import OrdinarySite
from rig.paths import CHECKOUT
from rig.process import RigError, command, pvc, wait_for
from rig.repository import repacked
from rig.site import FLOATING, ROUTER, Site
from rig.terminal import type_answers

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(3600)]

EMULATION = "--virt-type qemu"
LOGIN = "--sudo-password-file password"
SLOW = 1800
LAYOUT = """links: [{name: eth0}, {name: eth1}]
networks:
  - {name: upstream, link: eth0, subnet: 10.91.0.0/24, bridge: true}
  - {name: cluster, link: eth1, subnet: 10.92.0.0/24}
  - {name: storage, link: eth1, subnet: 10.93.0.0/24}
"""


def commands(section: int) -> list[str]:
    text = (CHECKOUT / "docs/tutorial.md").read_text().split(f"\n## {section}. ")[1].split("\n## ")[0]
    return [line.strip().replace("10.0.0.250", FLOATING) for line in text.splitlines() if line.startswith("    ")]


def killed_at(command: str, progress: str) -> str:
    """A shell line that kills the command soon after it has shown this progress."""
    watch = f"until grep -q '{progress}' log; do kill -0 $! || exit 1; sleep 0.1; done"
    return f"{command} >log 2>&1 & trap 'cat log' EXIT; {watch}; sleep 1; kill -9 $!"


def the_cluster_is_created(site: Site, has_layout: bool) -> None:
    create, node_list = commands(1)
    (site.workstation.root / "root/site.yaml").write_text(LAYOUT)
    create = f"{create} {EMULATION} {LOGIN}" + (" --layout site.yaml" if has_layout else "")
    if isinstance(site, OrdinarySite):
        site.follow_the_advice(site.workstation.shell(f"! {create} --yes", within=SLOW))
    refusal = site.workstation.shell(f"! {create} --yes --storage /var/tmp --web none", within=SLOW)
    assert "are not visible on hv2, hv3" in refusal, f"a directory that is not shared is accepted:\n{refusal}"
    disks = ",".join(f"{server.name}:{server.disk}" for server in site.servers)
    answers = [
        ("Name of the cluster [pvc]", ""),
        *([("[10.92.0.0/24]", "")] if has_layout else []),
        ("Storage for VMs", "ceph"),
        ("Disks for Ceph", disks),
        *([] if has_layout else [("Network of the VMs", "")]),
        (f"[{FLOATING}]", ""),
        ("Password for the user admin", ""),
        *([] if has_layout else [("Wipe it?", "y")]),
        ("Go on?", "y"),
        ("making hv2 a coordinator", "\x03"),
    ]
    interrupted = ["sh", "-c", f"trap : INT; cd; {create}; echo exit code $?"]
    print(type_answers(site.workstation, interrupted, answers, within=SLOW))
    print(site.workstation.shell(killed_at(create, f"giving {SHARED}/hv2"), within=SLOW))
    output = site.workstation.shell(create, within=SLOW)
    print(output, site.workstation.shell(node_list), sep="\n")
    for server in site.servers:
        server.configures_itself = has_layout
    status = pvc("cluster status", on=site.workstation)
    assert len(status["members"]) == 3 and len(pvc("storage status", on=site.workstation)["osds"]) == 3, f"parts are missing: {status}"
    password = re.search(r"has the password (\w+)", output)
    assert password, "the password is not shown"
    login = json.dumps({"name": "admin", "password": password and password[1]})
    site.workstation.shell(f"curl -fsS --cacert .config/pvc/credentials-*/ca.pem --json '{login}' https://{FLOATING}/api/v1/session")
    assert "already node hv1" in site.workstation.shell(f"! {create} --yes"), "a second run changes the cluster"


def a_vm_answers_ssh(site: Site) -> None:
    output = site.workstation.shell(" && ".join(commands(2)), within=SLOW)
    address = re.search(r"10\.1\.0\.\d+", output)
    assert address, f"the address is not shown:\n{output}"
    forward, login = commands(3)
    site.workstation.shell(forward.replace("10.1.0.64", address[0] if address else ""))
    wait_for("the login", lambda: site.workstation.shell(f"{login} && echo done"), within=60, every=1)
    # The guest must know the MTU of its network.
    ssh = login.split("'")[0]
    size = "$(($(cat /sys/class/net/e*/mtu) - 28))"
    site.workstation.shell(f"{ssh} 'ping -c 1 -M do -s {size} {ROUTER}'")


def the_note_is_there(site: Site) -> None:
    wait_for("the VM answers", lambda: "hello" in site.workstation.shell(commands(5)[0]), within=SLOW // 3, every=3)


def its_host_dies(site: Site) -> None:
    site.workstation.shell(commands(4)[0])
    site.servers[1].pull_the_plug()
    the_note_is_there(site)
    for line in commands(5)[1:]:
        print(site.workstation.shell(line))


def the_host_is_replaced(site: Site) -> None:
    dead = site.servers[1]
    had_layout, dead.configures_itself = dead.configures_itself, False
    site.reinstall(dead)
    dead.configures_itself = had_layout
    add = f"pvc node add hv2 --yes --packages target/packages {EMULATION} {LOGIN} --disks {dead.disk}"
    assert "use --replace" in site.workstation.shell(f"! {add}", within=SLOW), "a node is replaced unasked"
    print(site.workstation.shell(f"{add} --replace", within=SLOW))
    assert len(pvc("cluster status", on=site.workstation)["members"]) == 3, "it is no coordinator again"
    wait_for("its OSD", lambda: sum(osd["up"] for osd in pvc("storage status", on=site.workstation)["osds"]) == 3, within=60)


def the_cluster_shuts_down_and_returns(site: Site) -> None:
    def fences() -> list[str]:
        return [node["status"]["fences"] for node in pvc("node list", on=site.workstation)["nodes"]]

    before = fences()
    print(site.workstation.shell("pvc cluster shutdown --yes", within=SLOW))
    for server in site.servers:
        if server.wait_until_off(within=60):
            raise RigError(f"{server.name} reboots")
    site.lab.power_on(*reversed(site.servers))
    the_note_is_there(site)
    the_web_interface_answers(site)
    assert fences() == before, "a node was fenced"


def the_web_interface_answers(site: Site) -> None:
    wait_for("the web interface", lambda: site.workstation.succeeds("curl", "-fk", f"https://{FLOATING}/healthz"), within=300)


@pytest.fixture(params=["plain", "layout"])
def site(request, lab: Lab):
    """A cluster with the tutorial's VM. The layout has a storage network."""
    site = (Site if request.param == "layout" else OrdinarySite)(lab, ["trixie", "trixie", "bookworm"])
    with site.services():
        site.set_up()
        the_cluster_is_created(site, has_layout=request.param == "layout")
        a_vm_answers_ssh(site)
        yield site


def test_a_dead_host_is_replaced_and_the_cluster_restarts(site: Site) -> None:
    its_host_dies(site)
    the_host_is_replaced(site)
    the_cluster_shuts_down_and_returns(site)


def test_an_upgrade_renews_the_api_vms(site: Site) -> None:
    mark = "<!-- newer -->"
    for name in ("pvcd", "pvc", "pvc-api", "pvc-web"):
        with repacked(site.lab, name, "99") as content:
            for page in content.glob("usr/share/pvc/webui/index.html"):
                page.write_text(page.read_text() + mark)
    command("mv", site.lab.folder / "packages", site.lab.shared / "newer")
    print(site.workstation.shell(f"pvc cluster upgrade --yes --packages {SHARED}/newer {LOGIN}", within=SLOW))
    the_web_interface_answers(site)
    assert mark in site.workstation.run("curl", "-fsk", f"https://{FLOATING}/"), "the API VMs serve the earlier web interface"
    the_note_is_there(site)
