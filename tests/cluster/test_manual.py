"""Runs the manual's marked blocks on a local cluster, and compares the output. UPDATE_DOCS=1 rewrites the blocks that differ.

A block follows `<!-- tested: NAME -->`. Its lines with `$ ` are commands, and the others their stdout: progress is left out.
"""

import difflib
import json
import os
import re
import textwrap
import time
from pathlib import Path

import pytest

from rig.backups import VAULT
from rig.cluster import is_reachable
from rig.disks import MIB
from rig.paths import CHECKOUT
from rig.process import TIMEOUT, command, pvc, run, wait_for
from rig.servers import Webhook, gateway

pytestmark = [pytest.mark.long, pytest.mark.root]

DOCS = CHECKOUT / "docs"
BLOCK = re.compile(r"^(?P<indent> *)<!-- tested: (?P<name>\S+) -->\n *```\w+\n(?P<text>.*?)^ *```$", re.MULTILINE | re.DOTALL)
NAS = "/mnt/nas/pvc"
# What differs between runs and between machines.
MASKS = {
    "TIME": r"\d{4}-\d\d-\d\d[ T][\d:.]+(Z| UTC)",
    "INCIDENT": r"incident/[\w-]+",
    "MAC": r"52:54:00(:[0-9a-f]{2}){3}",
    "ID": r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b|\b[0-9a-f]{8,}\b",
    "ADDRESS": r"\b10\.[12]\d\d\.0\.\d+(:\d+)?",
    "SIZE": r"\b[\d.]+ (B|[KMGT]iB|%)",
    "DURATION": r"\b[\d.]+ (ms|s|min|m|h)\b( \d+ s\b)?",
    "FRACTION": r"(?<![\d.])\d+\.\d+(\.\d+)?(?![\d.])",
    r"\1 NUMBER": r"(Revision:|Hardware version:) +\d+",
    # The column CPUS of `pvc node list`.
    r"\g<row>CPUS": r"(?P<row>reachable +\w+ +\d+ +)\d+",
}
PROXMOX_VM = """name: mail
cores: 2
memory: 4096
ostype: l26
boot: order=scsi0
scsihw: virtio-scsi-single
scsi0: local-lvm:vm-104-disk-0,size=8M
net0: virtio=BC:24:11:5A:3C:01,bridge=vmbr0
onboot: 1
"""


def masked(text):
    for mask, pattern in MASKS.items():
        text = re.sub(pattern, mask, text)
    return [" ".join(line.split()) for line in text.splitlines()]


class Manual:
    def __init__(self):
        self.unchecked = {(page.stem, block["name"]) for page in DOCS.glob("*.md") for block in BLOCK.finditer(page.read_text())}
        self.differences = []

    def block(self, page, name):
        (block,) = (block for block in BLOCK.finditer((DOCS / f"{page}.md").read_text()) if block["name"] == name)
        return block

    def shows(self, page, name, output):
        self.unchecked.remove((page, name))
        block = self.block(page, name)
        difference = list(difflib.unified_diff(masked(block["text"]), masked(output), f"{page}.md: {name}", "output", lineterm=""))
        if difference and os.environ.get("UPDATE_DOCS"):
            before, after = block.string[: block.start("text")], block.string[block.end("text") :]
            (DOCS / f"{page}.md").write_text(before + textwrap.indent(output, block["indent"]) + after)
        else:
            self.differences += difference

    def follow(self, page, *names, prelude=""):
        for name in names:
            output = ""
            for line in re.findall(r"^ *\$ (.*)", self.block(page, name)["text"], re.MULTILINE):
                said = command("bash", "-e", "-o", "pipefail", "-c", prelude + line.replace(NAS, VAULT), within=TIMEOUT)
                output += f"$ {line}\n{said.replace(VAULT, NAS)}"
            self.shows(page, name, output)


def create_vm(name, home):
    pvc(f"vm create {name} --image debian-13 --size 20G --nic network=lan --home {home} --start")


def a_new_cluster(manual, hosts):
    """As after `pvc cluster create`, but the image has only a boot sector that halts."""
    hosts.set_bmcs()
    pvc("cluster set --name pvc --strict-roles on")
    pvc("network add 1001 -d lan -n lan.example.org -i 10.1.0.0/24 -g 10.1.0.1 --dhcp 10.1.0.64-10.1.0.254 --nat")
    Path("image").write_bytes((b"\xfa\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa").ljust(MIB, b"\0"))
    pvc("image add debian-13 image")
    manual.shows("tutorial", "nodes", run("pvc node list"))
    create_vm("web1", "hv2")
    create_vm("db1", "hv3")
    manual.shows("tutorial", "failures", run("pvc cluster failures"))
    manual.follow("troubleshooting", "status")


def daily_work(manual):
    wait_for("the disk's usage", lambda: " %" in run("pvc vm info web1"), within=60)
    manual.follow("vms", "list")
    manual.follow("placement", "why")
    manual.follow("networks", "topology", "create")
    manual.follow("firewall", "rules", "check")
    manual.follow("migration", "migrate")
    manual.follow("maintenance", "plan", "flush", "ready")
    manual.follow("vms", "snapshot")


def backups(manual, address, token):
    manual.follow("backups", "repository", "key", "plan")
    wait_for("the backups", lambda: run("pvc backup status").count(" good ") == 2, within=120)
    manual.follow("backups", "status")
    manual.follow("restore", "list", "copy")
    functions = (DOCS / "api-recipes.md").read_text().split("```sh\n")[1].split("```")[0]
    manual.follow("api-recipes", "backup", prelude=f"export no_proxy='*' API={address} TOKEN={token}\n{functions}")


def an_import(manual):
    Path("104.conf").write_text(PROXMOX_VM)
    Path("vm-104-disk-0.raw").write_bytes(bytes(8 * MIB))
    manual.follow("moving-in", "plan", "import")


def an_outage(manual, hosts, web_address):
    # The tutorial's VM has no past.
    pvc("vm stop web1")
    pvc("vm remove web1")
    create_vm("web1", "hv2")
    with Webhook(hosts.outside_address()) as hook:
        try:
            pvc(f"notify add hook --webhook {hook.url}/pvc")
            hosts.local("kill hv2 --what host")
            body = wait_for("the message", lambda: [body for _, body in hook.got("/pvc") if "web1" in body], within=120)[0]
            message = json.loads(body.replace(web_address, "https://pvc.example.org"))
            manual.shows("monitoring", "webhook", json.dumps(message, indent=2, ensure_ascii=False) + "\n")
            # The BMC powers it on again.
            wait_for("hv2 is back", lambda: is_reachable("hv2") and pvc("cluster incidents")["incidents"][0]["closed"], within=120)
        finally:
            hook.shutdown()
    manual.follow("monitoring", "incidents")
    manual.follow("tutorial", "outage", "home")


def test_the_manual_shows_what_the_commands_print(start_cluster, monkeypatch):
    # A plan takes this computer's time zone, and must not reach its 02:00 during the test.
    monkeypatch.setenv("TZ", "Asia/Tokyo" if "01:50" <= time.strftime("%H:%M", time.gmtime()) <= "02:00" else "UTC")
    manual, hosts = Manual(), start_cluster()
    a_new_cluster(manual, hosts)
    daily_work(manual)
    address, token = gateway(hosts)
    backups(manual, address, token)
    an_import(manual)
    an_outage(manual, hosts, address)
    assert not manual.unchecked, "no step of this test runs these blocks"
    if manual.differences:
        pytest.fail("\n".join(["UPDATE_DOCS=1 rewrites these blocks:", *manual.differences]), pytrace=False)
