"""Applies layouts to whole Debian 12 and 13 hosts under a running VM: wrong ones, interrupted ones and right ones. Then the cluster
moves to another subnet. Bonds and VLANs need another kernel: see test_kvm.py.

Needs root, and the machine's package mirror.
"""

import json
import pathlib
import re
from typing import Any

import pytest

from rig.host import SHARED, Lab
from rig.process import command, pvc, wait_for
from rig.site import PRIVATE, ROUTER, Machine, Site, relay

pytestmark = [pytest.mark.long, pytest.mark.root]

NEW = "10.93.0"
INTERFACES = """auto lo eth0
iface eth0 inet static
  address 10.91.0.{number}/24
  gateway {router}
auto eth1
iface eth1 inet static
  address {private}.{number}/24
"""
UPSTREAM: dict[str, Any] = {"name": "upstream", "link": "eth0", "subnet": "10.91.0.0/24", "bridge": True}
CLUSTER = {"name": "cluster", "link": "eth1", "subnet": f"{PRIVATE}.0/24"}
NEXT = {"name": "next", "link": "eth1", "subnet": f"{NEW}.0/24"}
WRONG_GATEWAY = [{**UPSTREAM, "gateway": "10.91.0.99"}, CLUSTER]
SLOW = 900


def apply(site: Site, networks: list[Any], options: str = "", nic: str = "eth1") -> str:
    """Returns the output, with the exit code at its end."""
    layout = {"links": [{"name": "eth0"}, {"name": nic, "mtu": 9000}], "networks": networks}
    (site.lab.shared / "layout.json").write_text(json.dumps(layout))
    return site.servers[0].shell(f"pvc -y node network apply {SHARED}/layout.json {options}; echo exit $?", within=SLOW)


def network_of(host: Machine) -> str:
    links = host.shell("ip -o link | grep -E ' (eth|br-)'")
    links = re.sub(r"(?m)^\d+: |@\w+| qdisc.*?(?= master| state)|state.*", "", links)
    return links + host.shell("ip -4 -o address | grep -E ' (eth|br-)' | awk '{print $2, $4}'; ip route show default | cut -d' ' -f1-5")


def switch_allows(site: Site, host: Machine, mtu: int) -> None:
    command("ip", "-n", site.lab.hub, "link", "set", f"private{host.number}", "mtu", mtu)


def restart(site: Site, host: Machine) -> None:
    host.pull_the_plug()
    site.lab.power_on(host)
    switch_allows(site, host, 9000)


def all_is_well(site: Site) -> None:
    def is_calm() -> bool:
        nodes = pvc("node list", on=site.servers[0])["nodes"]
        if any(task["state"].endswith("RUNNING") for task in pvc("task list", on=site.servers[0])["tasks"]):
            return False
        return all(node["status"]["reachability"].endswith("_REACHABLE") and not node["spec"]["maintenance"] for node in nodes)

    wait_for("all nodes are back", is_calm, within=120, every=1)
    assert pvc("vm info web1", on=site.servers[0])["status"]["observed"]["restarts"] == 0, "the VM was restarted"


def the_hosts_boot(site: Site) -> None:
    """The first two have ifupdown. The others get their addresses from the lab."""
    for index, host in enumerate(site.servers):
        site.boot(host, *(["ifupdown"] if index < 2 else []))
        if index < 2:
            (host.root / "etc/network/interfaces").write_text(INTERFACES.format(number=host.number, router=ROUTER, private=PRIVATE))
            host.configures_itself = True
            restart(site, host)
        switch_allows(site, host, 9000)
    site.lab.install(*site.servers)


def join(site: Site, host: Machine) -> None:
    token = pvc("token join", on=site.servers[0])["secret"]
    coordinator = pvc("node info hv1", on=site.servers[0])["status"]["address"]
    host.shell(f"pvc-bootstrap join --virt-type qemu --coordinator {coordinator} --token {token}")


def a_cluster_runs_a_vm(site: Site, guest: pathlib.Path) -> None:
    (site.lab.shared / "volumes").mkdir()
    command("cp", "-r", guest, site.lab.shared / "guest")
    site.servers[0].shell(f"pvc-bootstrap init --cluster site --address {PRIVATE}.11 --virt-type qemu --storage shared={SHARED}/volumes")
    for host in site.servers[1:3]:
        join(site, host)

    def all_have_addresses() -> bool:
        return all(node["status"]["addresses"] for node in pvc("node list", on=site.servers[0])["nodes"])

    wait_for("all report their addresses", all_have_addresses, within=60)
    pvc("cluster set --floating-address 10.91.0.250/24 --floating-device eth0", on=site.servers[0])
    boot = f"--kernel {SHARED}/guest/vmlinuz --initrd {SHARED}/guest/initramfs.cpio"
    pvc(f"vm create web1 --vcpus 1 --memory 160M {boot}", on=site.servers[0])
    pvc("vm start web1 --node hv2", on=site.servers[0])


def impossible_layouts_are_refused(site: Site) -> None:
    for output, cause in [
        (apply(site, [{**CLUSTER, "link": "eno9"}], nic="eno9"), "it has no NIC eno9"),
        (apply(site, [UPSTREAM, NEXT]), "which the cluster uses"),
        (apply(site, [CLUSTER]), "would lose its default route"),
    ]:
        assert cause in output and "exit 0" not in output, f"no refusal with {cause!r}:\n{output}"


def wrong_layouts_are_rolled_back(site: Site) -> None:
    """With ifupdown: the cables are mixed up. Without: a gateway is wrong."""
    swapped = [{**UPSTREAM, "link": "eth1"}, {**CLUSTER, "link": "eth0"}]
    for host, networks, cause in [
        (site.servers[1], swapped, "does not answer at"),
        (site.servers[2], WRONG_GATEWAY, "the gateway 10.91.0.99 does not answer"),
    ]:
        before, output = network_of(host), apply(site, networks, f"--node {host.name}")
        assert cause in output and "exit 0" not in output, f"no failure with {cause!r}:\n{output}"
        assert network_of(host) == before, f"{host.name} had\n{before}and has\n{network_of(host)}"
        all_is_well(site)


def an_interrupted_trial_is_undone(site: Site) -> None:
    host = site.servers[1]
    before = network_of(host)
    for interrupt in (lambda: host.shell("systemctl kill --signal KILL pvc-layout"), lambda: restart(site, host)):
        task = apply(site, WRONG_GATEWAY, "--node hv2 --no-wait -q -o name").split()[0]
        wait_for("the trial", lambda: "br-upstream" in network_of(host), within=120)
        interrupt()
        output = site.servers[0].shell(f"! pvc task watch {task}", within=SLOW)
        assert "keeps its earlier network" in output and network_of(host) == before, f"{output}\n{network_of(host)}"
        all_is_well(site)


def a_small_mtu_of_the_switch_stops_the_change(site: Site) -> None:
    for host in site.servers[:3]:
        switch_allows(site, host, 9000 if host.name == "hv2" else 1500)
    assert "exit 0" in apply(site, [UPSTREAM, CLUSTER, NEXT], "--node hv2"), "the first node has no witness for its MTU"
    output = apply(site, [UPSTREAM, CLUSTER, NEXT])
    assert "packets of 9000 bytes do not reach node hv2" in output, output
    all_is_well(site)


def the_same_request_continues(site: Site) -> None:
    for host in site.servers:
        switch_allows(site, host, 9000)
    output = apply(site, [UPSTREAM, CLUSTER, NEXT])
    assert "exit 0" in output, output
    all_is_well(site)
    site.servers[3].shell("ping -c 1 -w 20 10.91.0.250")
    fenced = [node["meta"]["name"] for node in pvc("node list", on=site.servers[0])["nodes"] if node["status"]["fences"] != "0"]
    assert not fenced, f"{fenced} were fenced"


def a_new_node_gets_the_layout(site: Site) -> None:
    join(site, site.servers[3])
    wait_for("its layout", lambda: not pvc("node info hv4", on=site.servers[0])["status"]["layoutDue"], within=180, every=1)
    assert f"eth1 {NEW}.14/24" in network_of(site.servers[3]), network_of(site.servers[3])
    all_is_well(site)


def the_cluster_moves_to_another_subnet(site: Site) -> None:
    pvc(f"node network address --subnet {NEW}.0/24", on=site.servers[0])
    output = apply(site, [UPSTREAM, {**NEXT, "name": "cluster"}])
    assert "exit 0" in output and all(PRIVATE not in network_of(host) for host in site.servers), output
    all_is_well(site)
    pvc("vm move web1 --node hv4", on=site.servers[0])


def all_comes_back_after_a_power_cut(site: Site) -> None:
    def networks() -> list[list[str]]:
        return [sorted(line for line in network_of(host).splitlines() if ".250/" not in line) for host in site.servers]

    before = networks()
    running_since = pvc("vm info web1", on=site.servers[0])["status"]["observed"]["since"]
    for host in site.servers:
        host.configures_itself = True
        host.pull_the_plug()
    for host in site.servers:
        restart(site, host)
    assert networks() == before, f"{before} became {networks()}"

    def has_restarted() -> bool:
        nodes = pvc("node list", on=site.servers[0])["nodes"]
        are_back = all(node["status"]["reachability"].endswith("_REACHABLE") and not node["status"]["problem"] for node in nodes)
        status = pvc("vm info web1", on=site.servers[0])["status"]
        return are_back and status["phase"].endswith("RUNNING") and status["observed"]["since"] != running_since

    wait_for("the VM runs again", has_restarted, within=180, every=3)
    pvc("vm move web1 --node hv3", on=site.servers[0])


def test_layouts_change_under_a_running_vm(lab: Lab, guest: pathlib.Path) -> None:
    site = Site(lab, ["bookworm", "trixie", "bookworm", "trixie"])
    site.servers[0].pvc_seconds = SLOW
    with relay(lab, site.mirror):
        the_hosts_boot(site)
    a_cluster_runs_a_vm(site, guest)
    impossible_layouts_are_refused(site)
    wrong_layouts_are_rolled_back(site)
    an_interrupted_trial_is_undone(site)
    a_small_mtu_of_the_switch_stops_the_change(site)
    the_same_request_continues(site)
    a_new_node_gets_the_layout(site)
    the_cluster_moves_to_another_subnet(site)
    all_comes_back_after_a_power_cut(site)
