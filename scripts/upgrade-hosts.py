#!/usr/bin/python3
"""Upgrades a cluster of whole Debian 12 and 13 hosts by `pvc cluster upgrade`, from an apt repository, while VMs run.

    scripts/upgrade-hosts.py [--packages DIR] [--guest DIR] [--keep-logs DIR]

A host loses its power while it installs the packages. Only its own VMs may end. Then the cluster goes back to the earlier version, and
one host reboots. Needs root, and some minutes. Ends with 1 where something does not hold.
"""

import json
import pathlib
import re
import time
from typing import Any

from realhosts.host import CHECKOUT, SHARED, Host, Lab, command, wait_for
from realhosts.repository import publish, repacked, subscribe
from realhosts.trial import arguments, expect, step, trial

PORT = 7741
NEWER = "99"
BROKEN = "100"
OURS = ("pvcd", "pvc")
GUESTS_OF_HOST = 2


def pvc(host: Host, *words: object, within: int = 120) -> str:
    return host.run("pvc", *words, within=within)


def asked(host: Host, *words: object) -> Any:
    return json.loads(pvc(host, "-o", "json", *words))


def version(host: Host) -> str:
    return host.run("dpkg-query", "--show", "--showformat=${Version}", "pvcd").strip()


def guests(host: Host) -> set[str]:
    """The processes of its guests."""
    return set(host.run("pidof", "qemu-system-x86_64", check=False).split())


def repository(lab: Lab, broken: bool = False) -> None:
    """An apt repository with only newer packages of the same content. `broken`: also with a pvcd that does not run."""
    for name in OURS:
        for number in (NEWER, BROKEN) if broken else (NEWER,):
            with repacked(lab, name, number) as content:
                if (name, number) == ("pvcd", BROKEN):
                    (content / "usr/sbin/pvcd").write_text("#!/bin/sh\nexit 1\n")
    publish(lab)


def use_repository(host: Host) -> None:
    """The hosts reach no other one."""
    apt = host.root / "etc/apt"
    (apt / "sources.list").write_text("")
    for other in (apt / "sources.list.d").iterdir():
        other.unlink()
    subscribe(host)


def a_cluster_is_made(hosts: list[Host]) -> None:
    first, *others = hosts
    first.lab.install(*hosts)
    repository(first.lab)
    (first.lab.shared / "volumes").mkdir()
    given = ["--virt-type", "qemu", "--storage", f"shared={SHARED}/volumes"]
    first.run("pvc-bootstrap", "init", "--cluster", "upgrades", "--address", first.address, *given, within=120)
    for host in others:
        token = asked(first, "token", "join")["secret"]
        join = ["--role", "coordinator", "--address", host.address, "--coordinator", f"{first.address}:{PORT}", "--token", token]
        host.run("pvc-bootstrap", "join", *join, *given, within=120)
    for host in hosts:
        use_repository(host)

    def all_vote() -> bool:
        status = asked(first, "cluster", "status")
        return len([member for member in status["members"] if member.get("voter")]) == len(hosts) and status["level"] >= 2

    wait_for("all hosts vote, and the feature level has risen", all_vote)


def guests_run(hosts: list[Host], guest: pathlib.Path) -> None:
    boot = pathlib.Path(SHARED) / "guest"
    command("cp", "-r", guest, hosts[0].lab.shared / "guest")
    kernel = ["--kernel", boot / "vmlinuz", "--initrd", boot / "initramfs.cpio", "--cmdline", "console=ttyS0 quiet"]
    # First on the host with the oldest qemu: both releases know its machine types.
    for host in sorted(hosts, key=lambda host: host.release):
        for number in range(GUESTS_OF_HOST):
            name = f"{host.name}-{number}"
            pvc(hosts[0], "vm", "define", name, "--vcpus", "1", "--memory", "128M", *kernel)
            pvc(hosts[0], "vm", "start", name, "--node", host.name)
    for host in hosts:
        expect(len(guests(host)) == GUESTS_OF_HOST, f"{host.name}: {guests(host)}")


def the_plan_is_shown(host: Host) -> None:
    plan = asked(host, "cluster", "upgrade", "--check")
    for node in plan["nodes"]:
        known = node.get("installed") != NEWER and node.get("available") == NEWER and not node.get("problem")
        expect(known, f"what can be upgraded: {plan}")


def installing(host: Host) -> str | None:
    """The node that installs packages now."""
    told = [task for task in asked(host, "task", "list")["tasks"] if task["kind"] == "cluster.upgrade"]
    found = re.search(r"; (\S+): it installs packages", told[0].get("message", "")) if told else None
    return found and found[1]


def ended(host: Host, task: str) -> Any:
    found = asked(host, "task", "info", task)
    return None if found["state"] == "TASK_STATE_RUNNING" else found


def begin(host: Host, *words: str) -> str:
    return asked(host, "--yes", "cluster", "upgrade", "--no-wait", *words)["meta"]["name"]


def succeeds(host: Host, task: str) -> None:
    end = wait_for("the upgrade ends", lambda: ended(host, task), within=600, every=1)
    expect(end["state"] == "TASK_STATE_SUCCEEDED", f"the upgrade did not succeed: {end['message']}")


def an_upgrade_survives_the_death_of_its_host(hosts: list[Host]) -> None:
    before = {host.name: guests(host) for host in hosts}
    task = begin(hosts[0])
    name = wait_for("a host installs packages", lambda: installing(hosts[0]), every=0.1)
    dead = next(host for host in hosts if host.name == name)
    dead.pull_the_plug()
    alive = [host for host in hosts if host is not dead]

    def silent() -> bool:
        return asked(alive[0], "node", "info", name)["status"]["reachability"] == "REACHABILITY_UNREACHABLE"

    wait_for(f"{name} is missed", silent)
    pvc(alive[0], "--yes", "node", "fence", name, "--confirm-off")
    everyone = GUESTS_OF_HOST * len(hosts)
    wait_for("its VMs run elsewhere", lambda: sum(len(guests(host)) for host in alive) == everyone, within=120)
    dead.lab.power_on(dead)
    succeeds(alive[0], task)
    for host in hosts:
        expect(version(host) == NEWER, f"{host.name} has pvcd {version(host)}")
    for host in alive:
        expect(before[host.name] <= guests(host), f"{host.name}: VMs have ended: {before[host.name]} {guests(host)}")


def the_cluster_goes_back(hosts: list[Host]) -> None:
    before = {host.name: guests(host) for host in hosts}
    succeeds(hosts[0], begin(hosts[0], "--back"))
    for host in hosts:
        expect(version(host) != NEWER, f"{host.name} still has pvcd {NEWER}")
        expect(before[host.name] == guests(host), f"{host.name}: VMs have ended: {before[host.name]} {guests(host)}")


def a_host_reboots_without_its_guests(hosts: list[Host]) -> None:
    watcher, last = hosts[0], hosts[-1]
    running = sum(len(guests(host)) for host in hosts)
    task = begin(watcher, "--reboot", "--node", last.name)
    expect(last.wait_until_off(within=300), f"{last.name} went off for good")
    expect(sum(len(guests(host)) for host in hosts[:-1]) == running, "a VM went down with its host")
    last.lab.power_on(last)
    succeeds(watcher, task)
    expect(version(last) == NEWER, f"{last.name} has pvcd {version(last)}")


def a_version_that_does_not_run_harms_no_guest(hosts: list[Host]) -> None:
    repository(hosts[0].lab, broken=True)
    before = {host.name: (version(host), guests(host)) for host in hosts}
    task = begin(hosts[0])
    end = wait_for("the upgrade ends", lambda: ended(hosts[0], task), within=300, every=1)
    stopped = end["state"] == "TASK_STATE_FAILED" and "earlier version is installed again" in end["message"]
    expect(stopped, f"the upgrade did not stop: {end}")
    for host in hosts:
        now = (version(host), guests(host))
        expect(now == before[host.name], f"{host.name}: {before[host.name]} {now}")
    faults = pvc(hosts[0], "cluster", "fault", "list")
    expect("upgrade-stopped" in faults, faults)
    pvc(hosts[0], "cluster", "upgrade", "--cancel")


def the_manual_repairs_a_host_that_could_not_go_back(hosts: list[Host]) -> None:
    watcher, host = hosts[0], hosts[1]
    before = (version(host), guests(host))
    refusal = host.root / "etc/apt/apt.conf.d/refuse"
    refusal.write_text('DPkg::Pre-Install-Pkgs { "! grep -q /earlier/"; };\n')
    task = begin(watcher, "--node", host.name)
    wait_for("the broken version", lambda: version(host) == BROKEN, within=300)
    time.sleep(50)
    node = asked(watcher, "node", "info", host.name)["status"]
    expect(node["reachability"] == "REACHABILITY_UNREACHABLE" and not node.get("fence"), f"in its turn: {node}")
    refusal.write_text('APT::Get::Assume-Yes "true";\n')
    section = (CHECKOUT / "docs/recover.md").read_text().split("## After an upgrade")[1].split("\n## ")[0]
    for line in re.findall("^    (.*)", section, flags=re.MULTILINE):
        host.run("sh", "-c", line, within=300)
    wait_for("the upgrade ends", lambda: ended(watcher, task), within=120)
    expect((version(host), guests(host)) == before, f"{before} {version(host)} {guests(host)}")


def main() -> None:
    options = arguments(__doc__)
    with trial(options) as lab:
        hosts = [lab.host("hv1", "bookworm"), lab.host("hv2", "trixie"), lab.host("hv3", "bookworm")]
        step(lab.power_on, *hosts)
        step(a_cluster_is_made, hosts)
        step(guests_run, hosts, CHECKOUT / options.guest)
        step(the_plan_is_shown, hosts[0])
        step(an_upgrade_survives_the_death_of_its_host, hosts)
        step(the_cluster_goes_back, hosts)
        step(a_host_reboots_without_its_guests, hosts)
        step(a_version_that_does_not_run_harms_no_guest, hosts)
        step(the_manual_repairs_a_host_that_could_not_go_back, hosts)


if __name__ == "__main__":
    main()
