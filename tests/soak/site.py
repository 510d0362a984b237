"""What a cluster really has. Disks are read from their pools and guests from libvirt, not through PVC."""

import itertools
import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from rig.cluster import Cluster, volumes
from rig.disks import MIB
from rig.process import TIMEOUT, RigError, command, pvc, wait_for

from .state import ROOT, Content, Disks, Vm

# See pvc.write in local/guest/init. Marks lie behind the journal.
JOURNAL_MIB = 8
ENTRY_BYTES = 4096
# The mark of a MiB with different bytes, which nothing here writes.
MIXED = -1
SETTLE_SECONDS = 240


class Violation(Exception):
    """The cluster has done something wrong."""


@dataclass(frozen=True)
class Device:
    """A disk in a running QEMU."""

    node: str
    vm: str
    serial: str
    path: str


def parse(data: bytes) -> Content:
    blocks = (data[place * MIB : (place + 1) * MIB] for place in range(JOURNAL_MIB, len(data) // MIB))
    marks = {place: block[0] if block == block[:1] * MIB else MIXED for place, block in enumerate(blocks, JOURNAL_MIB)}
    entries = [data[start : start + ENTRY_BYTES].strip(b"\0").decode().split() for start in range(0, JOURNAL_MIB * MIB, ENTRY_BYTES)]
    written = entries[1 : int(entries[0][0]) + 1] if entries[0] else []
    journal = [entry[1] if entry[:1] == [str(number)] else "" for number, entry in enumerate(written, 1)]
    # The count may reach the disk before its entry, so a guest's very last entry may be absent.
    while journal and not journal[-1]:
        journal.pop()
    for before, entry, after in zip(journal, journal[1:], journal[2:], strict=False):
        if not entry and before == after:
            raise Violation(f"a write of boot {before} is lost, but not its later ones")
    return Content(len(data) // MIB, {place: byte for place, byte in marks.items() if byte}, tuple(journal))


def by_name(objects: list[Any]) -> dict[str, Any]:
    return {found["meta"]["name"]: found for found in objects}


def running_tasks() -> list[Any]:
    return list(pvc("task list --state running")["tasks"])


class Site:
    def __init__(self, hosts: Cluster) -> None:
        self.hosts = hosts
        self.nodes = sorted(hosts.daemons())
        # As of the last `settle`.
        self.vms: dict[str, Any] = {}
        self.volumes: dict[str, Any] = {}
        self.devices: list[Device] = []

    def virsh(self, node: str, *words: str) -> str:
        return command(*self.hosts.command.split(), "exec", node, "--", "virsh", "-q", "-c", "qemu:///system", *words)

    def mark(self, device: Device, place: int, byte: int) -> None:
        request = f'qemu-io -d {device.path} "write -f -q -P {byte} {place * MIB} {MIB}"'
        self.virsh(device.node, "qemu-monitor-command", device.vm, "--hmp", request)

    def read(self, volume: Any, snapshot: str = "") -> Content:
        image = volume["meta"]["uid"] + (snapshot and f"@{snapshot}")
        if volume["spec"]["pool"] == "vms":
            files = self.hosts.ceph_files
            line = f"rbd -c {files}/ceph.conf -k {files}/admin.keyring export --no-progress vms/{image} -"
            done = subprocess.run(line.split(), capture_output=True, timeout=TIMEOUT)
            if done.returncode:
                raise Violation(f"Ceph lacks {image} of {volume['meta']['name']}: {done.stderr.decode()}")
            return parse(done.stdout)
        found = [file for file in self.hosts.files() if re.fullmatch(rf"{image}(\.[^.]*)?\.raw", file.name)]
        if len(found) != 1:
            raise Violation(f"{image} of {volume['meta']['name']} has the files {found}")
        with found[0].open("rb") as file:
            # QEMU bypasses the page cache, which may still have what the last step has read.
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            return parse(file.read())

    def disks(self, vm: Any, known: dict[str, Any]) -> Disks:
        return {disk["serial"]: self.read(known[disk["volume"]]) for disk in vm["spec"]["disks"]}

    def snapshots(self, vm: str) -> Iterator[tuple[str, Disks]]:
        by_uid = {volume["meta"]["uid"]: volume for volume in self.volumes.values()}
        for snapshot in pvc(f"vm snapshot list {vm}"):
            if not snapshot["missingVolumes"]:
                parts = {disk["serial"]: by_uid[snapshot["volumeUids"][disk["volume"]]] for disk in snapshot["spec"]["disks"]}
                stored_as = snapshot["storedAs"] or snapshot["name"]
                yield snapshot["name"], {serial: self.read(volume, stored_as) for serial, volume in parts.items()}

    def copies_of_migrations(self) -> set[str]:
        return {name for name in self.volumes if name.startswith("moving-")}

    def observe(self) -> dict[str, Vm]:
        return {
            name: Vm(vm["desired"] == "POWER_ON", self.disks(vm, self.volumes), dict(self.snapshots(name))) for name, vm in self.vms.items()
        }

    def probe(self, line: str, name: str) -> Disks:
        """The disks of the VM that this command makes."""
        pvc(line, name, "--pool", "shared")
        disks = self.disks(pvc(f"vm info {name}"), by_name(volumes()))
        pvc(f"vm remove {name} --attached-volumes")
        return disks

    def settle(self) -> None:
        """Returns when all work has ended, and each VM that should run has written again."""

        def is_settled() -> bool:
            for problem in itertools.islice(itertools.chain(self.unfinished(), self.wrong_guests()), 1):
                raise RigError(problem)
            return True

        wait_for("a settled cluster", is_settled, within=SETTLE_SECONDS, every=0.5)
        for device in (device for device in self.devices if device.serial == ROOT):
            self.wait_for_write(self.vms[device.vm])

    def wait_for_write(self, vm: Any) -> None:
        root = self.volumes[vm["spec"]["disks"][0]["volume"]]
        before = self.read(root).journal
        wait_for(f"a write of {vm['meta']['name']}", lambda: self.read(root).journal != before, within=SETTLE_SECONDS, every=0.5)

    def unfinished(self) -> Iterator[str]:
        for task in running_tasks():
            yield f"{task['kind']} of {task['subject']} does not end at {task['stage']}: {task['message']}"
        for name, node in by_name(pvc("node list")["nodes"]).items():
            if node["spec"]["maintenance"] or node["status"].get("fence"):
                pvc(f"node ready {name} --no-return")
        self.volumes = by_name(volumes())
        for name, volume in self.volumes.items():
            if any(volume["status"].get(work) for work in ("worker", "task", "overlay")):
                yield f"volume {name} stays busy: {volume['status']}"

    def wrong_guests(self) -> Iterator[str]:
        self.vms, self.devices = by_name(pvc("vm list")["vms"]), []
        rows = [(node, *row.split()[1:3]) for node in self.nodes for row in self.virsh(node, "list").splitlines() if row]
        for name, vm in self.vms.items():
            guests = {node: state for node, guest, state in rows if guest == name}
            states = list(guests.values())
            should_run = vm["desired"] == "POWER_ON"
            if states != ["running"] * should_run or should_run and vm["status"]["phase"] != "VM_PHASE_RUNNING":
                yield f"{name} is {vm['desired']}, and has the guests {guests}: {vm['status']['reason']}"
            elif should_run:
                yield from self.wrong_devices(next(iter(guests)), vm)

    def wrong_devices(self, node: str, vm: Any) -> Iterator[str]:
        name = vm["meta"]["name"]
        blocks = json.loads(self.virsh(node, "qemu-monitor-command", name, "query-block"))["return"]
        blocks = [block for block in blocks if block.get("inserted") and "flash" not in block["qdev"]]
        if len(blocks) != len(vm["spec"]["disks"]):
            yield f"the guest of {name} has {len(blocks)} disks, not {len(vm['spec']['disks'])}: {vm['status']['reason']}"
        for disk in vm["spec"]["disks"]:
            volume = self.volumes[disk["volume"]]
            own = [block for block in blocks if volume["meta"]["uid"] in block["inserted"]["file"]]
            sizes = [block["inserted"]["image"]["virtual-size"] for block in own]
            if sizes != [int(volume["status"]["sizeBytes"])]:
                yield f"the guest of {name} has {disk['volume']} in the sizes {sizes}: {vm['status']['reason']}"
            self.devices += [Device(node, name, disk["serial"], block["qdev"]) for block in own]
