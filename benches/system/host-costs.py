#!/usr/bin/python3
"""Measures what real programs cost for each guest, hypervisor, MAC address and Ceph volume. It has no goal.

    benches/system/host-costs.py PROGRAMS [guests] [fabric] [ceph]        # PROGRAMS is a folder such as target/release

The guests have no operating system, and wait in their firmware. Needs root and 4 GiB of memory.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from rig.cluster import Cluster, local_cluster, volume
from rig.paths import LOGS
from rig.process import TIMEOUT, pvc, run, wait_for

IDLE_SECONDS = 20
GUESTS = 100
# A host runs 16 vCPUs for each of its processors.
PROCESSORS = 8
HYPERVISORS = 10
ADDRESSES = 10_000
CEPH_GUESTS = 24
VOLUMES = 200


class Use(NamedTuple):
    """By the name of the program. Ticks include children that have ended; memory is the proportional share."""

    ticks: Counter[str]
    kib: Counter[str]


def use_of(daemon: int) -> Use:
    """Of all processes on the host of this daemon."""
    use = Use(Counter(), Counter())
    for process in Path(f"/proc/{daemon}/root/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):
            name, fields = (process / "stat").read_text().split("(", 1)[1].rsplit(")", 1)
            use.ticks[name] += sum(map(int, fields.split()[11:15]))
            use.kib[name] += int((process / "smaps_rollup").read_text().split("Pss:")[1].split()[0])
    return use


def heading(what: str, programs: list[str]) -> None:
    print(f"\n| {what} | " + " | ".join(programs) + " |\n" + "| --- " * (len(programs) + 1) + "|")


def idle(label: str, daemon: int, programs: list[str]) -> None:
    time.sleep(10)
    before = use_of(daemon)
    time.sleep(IDLE_SECONDS)
    after = use_of(daemon)
    percent = 100 / os.sysconf("SC_CLK_TCK") / IDLE_SECONDS
    ticks = after.ticks - before.ticks
    cells = (f"{ticks[name] * percent:.1f} %, {after.kib[name] >> 10} MiB" for name in programs)
    print(f"| {label} | " + " | ".join(cells) + " |", flush=True)


@contextlib.contextmanager
def work(label: str, daemon: int, programs: list[str]) -> Iterator[None]:
    before, began = use_of(daemon), time.monotonic()
    yield
    after = use_of(daemon)
    cells = (f"{(after.ticks[name] - before.ticks[name]) / os.sysconf('SC_CLK_TCK'):.1f} s" for name in programs)
    print(f"| {label}, in {time.monotonic() - began:.0f} s | " + " | ".join(cells) + " |", flush=True)


def on_host(hosts: Cluster, host: str, script: str) -> str:
    command = [*hosts.command.split(), "exec", host, "--", "sh", "-e"]
    return subprocess.run(command, input=script, stdout=subprocess.PIPE, text=True, check=True, timeout=TIMEOUT).stdout


def show_more_processors(hosts: Cluster) -> None:
    """Only libvirt on this host sees them."""
    on_host(hosts, "hv1", f"""
        memory=$(cat /sys/devices/system/node/node0/meminfo)
        mount -t tmpfs none /sys/devices/system
        mkdir -p /sys/devices/system/cpu /sys/devices/system/node/node0
        cd /sys/devices/system/cpu
        echo "$memory" >../node/node0/meminfo
        echo 0-{PROCESSORS - 1} | tee online present possible
        for n in $(seq 0 {PROCESSORS - 1}); do
          mkdir -p cpu$n/topology
          ln -s ../../cpu/cpu$n ../node/node0
          echo 0 >cpu$n/topology/physical_package_id
          echo $n | tee cpu$n/topology/core_id cpu$n/topology/thread_siblings_list
          printf "%x\\n" $((1 << n)) >cpu$n/topology/thread_siblings
        done""")
    os.kill(hosts.daemons()["hv1"], signal.SIGTERM)
    wait_for("more processors", lambda: pvc("node info hv1")["status"]["cpus"] >= PROCESSORS)


def add_network() -> None:
    pvc("network add 100 -d lan --domain lan.test -i 10.99.0.0/24 -g 10.99.0.1 --dhcp 10.99.0.10-10.99.0.250")


def guests(programs: Path) -> None:
    names = ["pvcd", "libvirtd", "qemu-system-x86"]
    with local_cluster(programs, "--hosts 1", LOGS / "host-costs") as hosts:
        if (os.cpu_count() or 1) < PROCESSORS:
            show_more_processors(hosts)
        add_network()
        for number in range(GUESTS):
            pvc(f"vm create vm{number} --vcpus 1 --memory 32M --disk disk{number}:64M --nic network=lan --tag all")
        daemon = hosts.daemons()["hv1"]
        heading("one host", names)
        idle("no guest", daemon, names)
        with work(f"starting {GUESTS} guests", daemon, names):
            run("pvc -y -q vm start --tag all")
        time.sleep(30)
        idle(f"{GUESTS} guests", daemon, names)


def fabric(programs: Path) -> None:
    names = ["bgpd", "bfdd", "zebra"]
    heading("a coordinator", names)
    for hypervisors in (1, HYPERVISORS):
        fabric_with(programs, hypervisors, names)


def fabric_with(programs: Path, hypervisors: int, names: list[str]) -> None:
    with local_cluster(programs, f"--hosts {1 + hypervisors} --voters 1", LOGS / "host-costs") as hosts:
        add_network()
        # A hypervisor has only the networks of its guests.
        pvc("vm create one --vcpus 1 --memory 32M --disk one:64M --nic network=lan --node-limit hv2 --start")
        daemon = hosts.daemons()["hv1"]
        wait_for("all sessions", lambda: len(routes_by_session(hosts, "hv1")) == hypervisors)
        idle(f"hypervisors: {hypervisors}", daemon, names)
        with work(f"reflecting {ADDRESSES} MAC addresses", daemon, names):
            learn_addresses(hosts, "hv2")
            wait_for("all routes", lambda: sum(routes_by_session(hosts, "hv1")) > ADDRESSES)
            last = f"hv{1 + hypervisors}"
            wait_for("their reflection", lambda: last == "hv2" or sum(routes_by_session(hosts, last)) > ADDRESSES)
        idle("… with them", daemon, names)


def routes_by_session(hosts: Cluster, host: str) -> list[int]:
    peers = json.loads(on_host(hosts, host, "vtysh -c 'show bgp l2vpn evpn summary json'") or "{}").get("peers", {})
    return [peer["pfxRcd"] for peer in peers.values() if peer["state"] == "Established"]


def learn_addresses(hosts: Cluster, host: str) -> None:
    """As if that many guests ran there."""
    entries = (f"fdb add 52:54:01:00:{n >> 8:02x}:{n & 255:02x} dev guests master dynamic" for n in range(ADDRESSES))
    on_host(hosts, host, "\n".join([
        "ip link add guests up master vmbr100 type veth peer name other",
        "ip link set other up",
        "bridge -batch - <<END", *entries, "END",
    ]))


def ceph(programs: Path) -> None:
    names = ["pvcd", "ceph-mon", "ceph-mgr", "ceph-osd", "qemu-system-x86"]
    with local_cluster(programs, "--hosts 2 --ceph", LOGS / "host-costs") as hosts:
        daemon = hosts.daemons()["hv1"]
        heading("one of two hosts with Ceph", names)
        idle("no volume", daemon, names)
        with work(f"creating {VOLUMES} volumes", daemon, names):
            for number in range(VOLUMES):
                volume(f"add disk{number} 10G --pool vms")
        idle(f"{VOLUMES} volumes", daemon, names)
        for number in range(CEPH_GUESTS):
            pvc(f"vm create vm{number} --vcpus 1 --memory 32M --disk disk{number} --node-limit hv1 --start")
        idle(f"… and {CEPH_GUESTS} guests", daemon, names)


def main() -> None:
    parts = {"guests": guests, "fabric": fabric, "ceph": ceph}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(parts):
        sys.exit(__doc__)
    for part in sys.argv[2:] or parts:
        parts[part](Path(sys.argv[1]))


if __name__ == "__main__":
    main()
