"""`pvc cluster create` with the settings that the tutorial leaves out: five coordinators, a signed repository, a shared directory, and
the web interface on the coordinators. Before that, the wizard on a host offers the same. Afterwards, two hosts die.

Needs root, the machine's package mirror, and some minutes.
"""

import json
import shutil

import pytest

from rig.host import SHARED, Lab
from rig.process import pvc, wait_for
from rig.repository import new_key, signed_repository
from rig.site import FLOATING, ROUTER, Site, relay
from rig.terminal import type_answers

pytestmark = [pytest.mark.long, pytest.mark.root]

VOLUMES = f"{SHARED}/volumes"
SETTINGS = f"""coordinators = 5
storage = "{VOLUMES}"
floating-address = "{FLOATING}"
image = "none"
web = "coordinators"
virt-type = "qemu"
admin-password = "correct horse battery"
"""
SLOW = 900


def create(site: Site, url: str, key: str) -> str:
    """The command line."""
    (site.workstation.root / "root/site.toml").write_text(SETTINGS)
    (site.workstation.root / "root/pvc.asc").write_text(key)
    hosts = " ".join(server.name for server in site.servers)
    return f"pvc cluster create {hosts} --yes --file site.toml --packages {url} --packages-key pvc.asc"


def another_key_installs_nothing(site: Site, url: str, key: str) -> None:
    refusal = site.workstation.shell(f"! {create(site, url, key)}", within=SLOW)
    assert "is not signed" in refusal, f"the cause is not named:\n{refusal}"
    assert not any(server.succeeds("dpkg", "--status", "pvcd") for server in site.servers), "a host has the packages"


def the_wizard_shows_a_plan(site: Site, url: str, key: str) -> None:
    """The command installs the packages, and stops because the directory is missing."""
    refusal = site.workstation.shell(f"! {create(site, url, key)}", within=SLOW)
    assert "mount the same directory" in refusal, f"the cause is not named:\n{refusal}"
    (site.lab.shared / "volumes").mkdir()
    first = site.servers[0]
    shutil.copytree(site.workstation.root / "root/.ssh", first.root / "root/.ssh", dirs_exist_ok=True)
    answers = [
        ("Number [1]", ""),
        ("Go on without KVM", "y"),
        ("The other hosts", "hv2, hv3"),
        ("[apt]", ""),
        ("Name of the cluster", ""),
        ("Network between the hosts", ""),
        ("Storage for VMs", VOLUMES),
        ("Network of the VMs", ""),
        (f"[{FLOATING}]", ""),
        ("Password for the user admin", ""),
        ("Go on?", "n"),
    ]
    screen = type_answers(first, ["sh", "-c", "! pvc-bootstrap"], answers)
    assert screen.count("coordinator at 10.92.0.") == 3, f"the plan lacks a host:\n{screen}"
    assert not first.succeeds("systemctl", "is-active", "pvcd"), "a host was set up without a yes"


def the_cluster_is_created(site: Site, url: str, key: str) -> None:
    print(site.workstation.shell(create(site, url, key), within=SLOW))
    voters = [member for member in pvc("cluster status", on=site.workstation)["members"] if member.get("voter")]
    assert len(voters) == 5, f"these vote: {voters}"


def the_first_two_hosts_die(site: Site) -> None:
    for server in site.servers[:2]:
        server.pull_the_plug()
    login = json.dumps({"name": "admin", "password": "correct horse battery"})
    sign_in = f"curl -fsS -m 5 --cacert .config/pvc/credentials-*/ca.pem --json '{login}' https://{FLOATING}:7370/api/v1/session"
    wait_for("the web interface", lambda: site.workstation.shell(f"{sign_in} && echo done"), within=60, every=1)
    site.workstation.shell("pvc storage volume add after 1M --pool shared")
    sizes = [file.stat().st_size for file in (site.lab.shared / "volumes").iterdir()]
    assert 1 << 20 in sizes, f"the volume has no file: {sizes}"


def test_five_coordinators_from_a_signed_repository(lab: Lab) -> None:
    site = Site(lab, ["bookworm", "trixie", "bookworm", "trixie", "bookworm"])
    other, key = new_key(lab, "another"), new_key(lab, "packages")
    with signed_repository(lab, ROUTER, "packages") as url, relay(lab, site.mirror):
        site.set_up()
        another_key_installs_nothing(site, url, other)
        the_wizard_shows_a_plan(site, url, key)
        the_cluster_is_created(site, url, key)
        the_first_two_hosts_die(site)
