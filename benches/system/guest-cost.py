#!/usr/bin/python3
"""Measures the CPU time of a guest's packets and disk requests, beside the same path without PVC. Exits with 1 on a regression.

    benches/system/guest-cost.py PROGRAMS [packets|disks]        # PROGRAMS is a folder such as target/release

Three hosts. Medians of alternating runs. Needs root, but no KVM: a network namespace takes the place of each guest at its NIC's
port, and `qemu-img bench` that of QEMU's disk.
"""

import contextlib
import json
import operator
import os
import re
import resource
import signal
import statistics
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from ratios import has_regressed
from rig.cluster import Cluster, local_cluster
from rig.paths import LOGS
from rig.process import command, pvc, run, wait_for

RUNS = 9
PACKETS = 20_000
PACKET_GOAL = 1.2
# The ratios for packets are steadier than those of other benchmarks.
PACKET_TOLERANCE = 1.1
DISK_GOAL = 1.1
FURTHER_VMS = 13
RULES = 2000
BURST = 200
# The kernel forwards a packet within the call that sends it. The machine's speed changes from one second to the next, so each
# burst is measured against one over the guest's own loopback, which meets no table.
SENDER = """
import socket, statistics, sys, time
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
sender.bind(("", 9))
def burst(address):
    send, packet, target = sender.sendto, bytes(64), (address, 9)
    began = time.thread_time()
    for _ in range(int(sys.argv[2])):
        send(packet, target)
    return time.thread_time() - began
print(statistics.median(burst(sys.argv[1]) / burst("127.0.0.1") for _ in range(int(sys.argv[3]))))
"""


@dataclass
class Endpoint:
    vm: str
    host: str
    vni: int
    number: int
    # Otherwise each packet to it is the first of a connection, and passes all rules.
    answers: bool = True
    # Otherwise the guest chooses its address itself, in a subnet without DHCP.
    is_address_known: bool = True

    @property
    def address(self) -> str:
        return f"10.{self.vni}.0.{self.number}"


@dataclass
class Flow:
    source: Endpoint
    target: Endpoint


def on(hosts: Cluster, host: str, *words: str, text: str = "") -> str:
    return command(*hosts.command.split(), "exec", host, *words, text=text)


def start(endpoint: Endpoint) -> None:
    nic = f"network={endpoint.vni}" + (f",address={endpoint.address}" if endpoint.is_address_known else "")
    pvc(f"vm create {endpoint.vm} --memory 16M --nic {nic} --home {endpoint.host} --start")


def replace_by_namespace(hosts: Cluster, endpoint: Endpoint, mac: str) -> None:
    port, name = f"nic{mac.replace(':', '')}", endpoint.vm
    lines = [
        f"ip link delete {port}",
        f"ip netns add {name}",
        f"ip link add {port} master vmbr{endpoint.vni} up type veth peer eth0 address {mac} netns {name}",
        f"ip -n {name} link set lo up",
        f"ip -n {name} link set eth0 up",
        f"ip -n {name} address add {endpoint.address}/24 dev eth0",
        f"ip -n {name} route add default via 10.{endpoint.vni}.0.1",
    ]
    on(hosts, endpoint.host, "sh", "-ec", "\n".join(lines))


@contextlib.contextmanager
def frozen(hosts: Cluster) -> Iterator[None]:
    """The daemons would repair the tables. None fences another, because all stand still."""
    daemons = hosts.daemons().values()
    for pid in daemons:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in daemons:
            os.kill(pid, signal.SIGCONT)


def packet_cost(hosts: Cluster, source: Endpoint, target: Endpoint) -> float:
    """The CPU time of a packet, as a multiple of one over loopback."""

    def received() -> int:
        (link,) = json.loads(on(hosts, target.host, "ip", "-n", target.vm, "-j", "-s", "link", "show", "eth0"))
        return int(link["stats64"]["rx"]["packets"])

    def inside(endpoint: Endpoint, *words: str) -> str:
        return on(hosts, endpoint.host, "ip", "netns", "exec", endpoint.vm, *words)

    wait_for("the path", lambda: inside(source, "ping", "-c1", "-W1", target.address), within=30)
    if target.answers:
        inside(target, "/usr/bin/python3", "-c", SENDER, source.address, "1", "1")
    before = received()
    cost = float(inside(source, "/usr/bin/python3", "-c", SENDER, target.address, str(BURST), str(PACKETS // BURST)))
    assert received() - before >= PACKETS * 0.99, "packets were lost"
    return cost


def compare_paths(hosts: Cluster, flows: dict[str, Flow]) -> dict[str, float]:
    tables = {host: on(hosts, host, "nft", "list", "ruleset") for host in hosts.daemons()}
    ratios: dict[str, list[float]] = {path: [] for path in flows}
    for _ in range(RUNS):
        for path, flow in flows.items():
            involved = {flow.source.host, flow.target.host}
            for host in involved:
                on(hosts, host, "nft", "flush", "ruleset")
            bare = packet_cost(hosts, flow.source, flow.target)
            for host in involved:
                on(hosts, host, "nft", "-f", "-", text=tables[host])
            ratios[path].append(packet_cost(hosts, flow.source, flow.target) / bare)
    print("single runs:", ", ".join(f"{path} {min(runs):.2f} to {max(runs):.2f}" for path, runs in ratios.items()))
    return {path: statistics.median(measured) for path, measured in ratios.items()}


def rule_keys(order: int) -> dict[str, list[str]]:
    """Rules name different fields and families, as on a site with IPv4 and IPv6."""
    address = f"10.90.{order // 250}.{order % 250 + 1}"
    return [{"sources": [address]}, {"sources": [f"2001:db8::{order}"]}, {"destinations": [address]}][order % 3]


def fill(hosts: Cluster, host: str) -> None:
    """200 further NICs, and 2,000 rules on the routed path. The packets match none."""
    for number in range(FURTHER_VMS):
        pvc(f"vm create more{number} --memory 16M --home {host} --start" + " --nic network=1" * 16)
    for vni, direction in [(1, "OUT"), (2, "IN")]:
        rule = {"direction": f"ACL_DIRECTION_{direction}", "protocol": "ACL_PROTOCOL_UDP", "action": "ACL_ACTION_DROP"}
        rules = [rule | {"name": f"r{order}", "order": order} | rule_keys(order) for order in range(RULES // 2)]
        Path("rules.json").write_text(json.dumps({"rules": rules}))
        pvc(f"network acl load {vni} rules.json")
    wait_for("the rules", lambda: "in-2-r0" in on(hosts, host, "nft", "list", "counters"), every=1)


def packets(hosts: Cluster, is_full: bool) -> dict[str, float]:
    primary = wait_for("a primary", lambda: re.search(r"Primary:?\s+(\w+)", pvc("cluster status", text=True)))[1]
    other = next(host for host in hosts.daemons() if host != primary)
    for vni, options in [(1, "--dhcp 10.1.0.100-10.1.0.200 --nat"), (2, "--dhcp 10.2.0.100-10.2.0.200"), (3, "")]:
        pvc(f"network add {vni} -d net{vni} -n net{vni}.test --subnet 10.{vni}.0.0/24 --gateway 10.{vni}.0.1 {options}")
    source = Endpoint("source", primary, 1, 10)
    flows = {
        "bridged": Flow(source, Endpoint("bridged", primary, 1, 11)),
        "static": Flow(Endpoint("free", primary, 3, 15, is_address_known=False), Endpoint("peer", primary, 3, 16)),
        "VXLAN": Flow(source, Endpoint("tunnelled", other, 1, 12)),
        "routed": Flow(source, Endpoint("routed", primary, 2, 13)),
        "unanswered": Flow(source, Endpoint("silent", primary, 2, 14, answers=False)),
    }
    endpoints = {endpoint.vm: endpoint for flow in flows.values() for endpoint in (flow.source, flow.target)}.values()
    for endpoint in endpoints:
        start(endpoint)
    if is_full:
        fill(hosts, primary)
    macs = [pvc(f"vm info {endpoint.vm}")["spec"]["nics"][0]["mac"] for endpoint in endpoints]
    with frozen(hosts):
        for endpoint, mac in zip(endpoints, macs, strict=True):
            replace_by_namespace(hosts, endpoint, mac)
        ratios = compare_paths(hosts, flows)
    return {f"{path} packets" + (", full" if is_full else ""): ratio for path, ratio in ratios.items()}


def child_seconds(line: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    run(line)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def disk_ratio(image: str, own: str, others: list[str], requests: int) -> float:
    """The worst of reads and writes of 4 KiB at depths 1 and 32, each beside the best options for it."""
    opening = statistics.median(child_seconds(f"qemu-img bench -f raw -c 1 {image}") for _ in range(RUNS))
    # As guests do. Until the first flush, librbd's cache writes through.
    writes = "-w --flush-interval 128"
    worst = 0.0
    for load in ("-d 1", "-d 32", f"-d 1 {writes}", f"-d 32 {writes}"):
        seconds: dict[str, list[float]] = {options: [] for options in {own, *others}}
        for _ in range(RUNS):
            for options, measured in seconds.items():
                line = f"qemu-img bench -f raw -c {requests} -s 4096 -S 68k {load} {options} {image}"
                measured.append(child_seconds(line) - opening)
        ratios = {options: statistics.median(map(operator.truediv, seconds[own], runs)) for options, runs in seconds.items()}
        print(f"{load}:", ", ".join(f"{ratio:.2f}× {options}" for options, ratio in sorted(ratios.items()) if options != own), flush=True)
        worst = max(worst, *ratios.values())
    return worst


def disks(hosts: Cluster) -> dict[str, float]:
    """A directory is compared without the host's cache, which a live migration forbids there."""
    ratios = {}
    in_directory = [f"-t none -i {io}" for io in ("native", "io_uring", "threads")]
    in_ceph = [f"-t {cache} -i threads" for cache in ("none", "writeback")]
    for kind, pool, others, requests in [("directory", "shared", in_directory, 10_000), ("Ceph", "vms", in_ceph, 1_000)]:
        pvc(f"storage volume add {pool}-disk 256M --pool {pool}")
        pvc(f"vm create {pool} --memory 16M --disk {pool}-disk")
        (driver,) = ElementTree.fromstring(pvc(f"vm dump {pool}", text=True)).iterfind("devices/disk/driver")
        image = hosts.image(f"{pool}-disk")
        run(f"qemu-img bench -f raw -w -c 64 -s 4M --pattern 1 {image}")
        ratios[f"disk in {kind}"] = disk_ratio(image, f"-t {driver.get('cache')} -i {driver.get('io', 'threads')}", others, requests)
    return ratios


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    programs, parts = Path(sys.argv[1]), sys.argv[2:] or ["packets", "disks"]
    regressions = []
    for is_full in (False, True) if "packets" in parts else ():
        with local_cluster(programs, "", LOGS / "guest-cost") as hosts:
            ratios = packets(hosts, is_full)
            regressions += [has_regressed(name, ratio, PACKET_GOAL, PACKET_TOLERANCE) for name, ratio in ratios.items()]
    if "disks" in parts:
        with local_cluster(programs, "--ceph", LOGS / "guest-cost") as hosts:
            regressions += [has_regressed(name, ratio, DISK_GOAL) for name, ratio in disks(hosts).items()]
    sys.exit(any(regressions))


if __name__ == "__main__":
    main()
