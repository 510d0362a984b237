"""Upgrades a cluster of whole Debian 12 and 13 hosts by `pvc cluster upgrade`, from an apt repository, while VMs run.

A host loses its power while it installs the packages. Only its own VMs may end. Then the cluster goes back to the earlier version, and
one host reboots. Needs root, and some minutes.
"""

import pathlib
import re
import time

import pytest

from rig.host import SHARED, Host, Lab
from rig.paths import CHECKOUT
from rig.process import command, pvc, wait_for
from rig.repository import publish, repacked
from rig.upgrades import begin, ended, form_cluster, guests, succeeds, version

pytestmark = [pytest.mark.long, pytest.mark.root]

NEWER = "99"
BROKEN = "100"
OURS = ("pvcd", "pvc")
GUESTS_OF_HOST = 2


def repository(lab: Lab, broken: bool = False) -> None:
    """An apt repository with only newer packages of the same content. `broken`: also with a pvcd that does not run."""
    for name in OURS:
        for number in (NEWER, BROKEN) if broken else (NEWER,):
            with repacked(lab, name, number) as content:
                if (name, number) == ("pvcd", BROKEN):
                    (content / "usr/sbin/pvcd").write_text("#!/bin/sh\nexit 1\n")
    publish(lab)


def a_cluster_is_made(hosts: list[Host]) -> None:
    lab = hosts[0].lab
    lab.install(*hosts)
    repository(lab)
    form_cluster(hosts)


def guests_run(hosts: list[Host], guest: pathlib.Path) -> None:
    boot = pathlib.Path(SHARED) / "guest"
    command("cp", "-r", guest, hosts[0].lab.shared / "guest")
    kernel = ["--kernel", boot / "vmlinuz", "--initrd", boot / "initramfs.cpio", "--cmdline", "console=ttyS0 quiet"]
    # First on the host with the oldest qemu: both releases know its machine types.
    for host in sorted(hosts, key=lambda host: host.release):
        for number in range(GUESTS_OF_HOST):
            name = f"{host.name}-{number}"
            pvc("vm define", name, "--vcpus", "1", "--memory", "128M", *kernel, on=hosts[0])
            pvc("vm start", name, "--node", host.name, on=hosts[0])
    for host in hosts:
        assert len(guests(host)) == GUESTS_OF_HOST, f"{host.name}: {guests(host)}"


def the_plan_is_shown(host: Host) -> None:
    plan = pvc("cluster upgrade --check", on=host)
    for node in plan["nodes"]:
        known = node.get("installed") != NEWER and node.get("available") == NEWER and not node.get("problem")
        assert known, f"what can be upgraded: {plan}"


def installing(host: Host) -> str | None:
    """The node that installs packages now."""
    told = [task for task in pvc("task list", on=host)["tasks"] if task["kind"] == "cluster.upgrade"]
    found = re.search(r"; (\S+): it installs packages", told[0].get("message", "")) if told else None
    return found and found[1]


def an_upgrade_survives_the_death_of_its_host(hosts: list[Host]) -> None:
    before = {host.name: guests(host) for host in hosts}
    task = begin(hosts[0])
    name = wait_for("a host installs packages", lambda: installing(hosts[0]), within=60, every=0.1)
    dead = next(host for host in hosts if host.name == name)
    dead.pull_the_plug()
    alive = [host for host in hosts if host is not dead]

    def silent() -> bool:
        return pvc("node info", name, on=alive[0])["status"]["reachability"] == "REACHABILITY_UNREACHABLE"

    wait_for(f"{name} is missed", silent, within=60)
    pvc("node fence", name, "--confirm-off", on=alive[0])
    everyone = GUESTS_OF_HOST * len(hosts)
    wait_for("its VMs run elsewhere", lambda: sum(len(guests(host)) for host in alive) == everyone, within=120)
    dead.lab.power_on(dead)
    succeeds(alive[0], task)
    for host in hosts:
        assert version(host) == NEWER, f"{host.name} has pvcd {version(host)}"
    for host in alive:
        assert before[host.name] <= guests(host), f"{host.name}: VMs have ended: {before[host.name]} {guests(host)}"


def the_cluster_goes_back(hosts: list[Host]) -> None:
    before = {host.name: guests(host) for host in hosts}
    source = "etc/apt/sources.list.d/pvc-local.list"
    for host in hosts:
        (host.root / source).touch()
        (host.root / "var/lib/pvc-packages").mkdir()
        (host.root / "var/lib/pvc-packages/Packages").write_text(f"Package: pvcd\nVersion: {NEWER}\n")
    succeeds(hosts[0], begin(hosts[0], "--back"))
    for host in hosts:
        assert not (host.root / source).exists(), f"{host.name} keeps the apt source of --packages"
        assert version(host) != NEWER, f"{host.name} still has pvcd {NEWER}"
        assert before[host.name] == guests(host), f"{host.name}: VMs have ended: {before[host.name]} {guests(host)}"


def a_host_reboots_without_its_guests(hosts: list[Host]) -> None:
    watcher, last = hosts[0], hosts[-1]
    running = sum(len(guests(host)) for host in hosts)
    task = begin(watcher, "--reboot", "--node", last.name)
    assert last.wait_until_off(within=300), f"{last.name} went off for good"
    assert sum(len(guests(host)) for host in hosts[:-1]) == running, "a VM went down with its host"
    last.lab.power_on(last)
    succeeds(watcher, task)
    assert version(last) == NEWER, f"{last.name} has pvcd {version(last)}"


def a_version_that_does_not_run_harms_no_guest(hosts: list[Host]) -> None:
    repository(hosts[0].lab, broken=True)
    before = {host.name: (version(host), guests(host)) for host in hosts}
    task = begin(hosts[0])
    end = wait_for("the upgrade ends", lambda: ended(hosts[0], task), within=300, every=1)
    stopped = end["state"] == "TASK_STATE_FAILED" and "earlier version is installed again" in end["message"]
    assert stopped, f"the upgrade did not stop: {end}"
    for host in hosts:
        now = (version(host), guests(host))
        assert now == before[host.name], f"{host.name}: {before[host.name]} {now}"
    faults = pvc("cluster fault list", on=hosts[0], text=True)
    assert "upgrade-stopped" in faults, faults
    pvc("cluster upgrade --cancel", on=hosts[0])


def the_manual_repairs_a_host_that_could_not_go_back(hosts: list[Host]) -> None:
    watcher, host = hosts[0], hosts[1]
    before = (version(host), guests(host))
    refusal = host.root / "etc/apt/apt.conf.d/refuse"
    refusal.write_text('DPkg::Pre-Install-Pkgs { "! grep -q /earlier/"; };\n')
    task = begin(watcher, "--node", host.name)
    wait_for("the broken version", lambda: version(host) == BROKEN, within=300)
    time.sleep(50)
    node = pvc("node info", host.name, on=watcher)["status"]
    assert node["reachability"] == "REACHABILITY_UNREACHABLE" and not node.get("fence"), f"in its turn: {node}"
    refusal.write_text('APT::Get::Assume-Yes "true";\n')
    section = (CHECKOUT / "docs/recover.md").read_text().split("## After an upgrade")[1].split("\n## ")[0]
    for line in re.findall("^    (.*)", section, flags=re.MULTILINE):
        host.run("sh", "-c", line, within=300)
    wait_for("the upgrade ends", lambda: ended(watcher, task), within=120)
    assert (version(host), guests(host)) == before, f"{before} {version(host)} {guests(host)}"


def test_upgrades_and_rollbacks_keep_vms_running(lab: Lab, guest: pathlib.Path) -> None:
    hosts = [lab.host("hv1", "bookworm"), lab.host("hv2", "trixie"), lab.host("hv3", "bookworm")]
    lab.power_on(*hosts)
    a_cluster_is_made(hosts)
    guests_run(hosts, guest)
    the_plan_is_shown(hosts[0])
    an_upgrade_survives_the_death_of_its_host(hosts)
    the_cluster_goes_back(hosts)
    a_host_reboots_without_its_guests(hosts)
    a_version_that_does_not_run_harms_no_guest(hosts)
    the_manual_repairs_a_host_that_could_not_go_back(hosts)
