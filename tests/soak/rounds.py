"""A round creates a VM, plays steps of one or two operations and perhaps a fault, and removes everything.

After each step the cluster must equal the model for some order of the operations that succeeded. A refused one has no effect. An accepted
one may fail only by the fault, or by an operation that the manual allows to end it. A seed repeats the choices, but not the timing.
"""

import itertools
import random
import shutil
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

from rig.process import pvc, wait_for

from .console import Consoles
from .menu import DISK_MIB, Menu, Operation, Saved, enders
from .site import JOURNAL_MIB, SETTLE_SECONDS, Site, Violation, running_tasks
from .state import ROOT, State, differences, outcomes

STEPS = 12
DELAYS = [0, 0.05, 0.2, 0.5, 1]
# The exit codes of docs/cli.md for: no such object, refused, conflict.
REFUSED = (3, 4, 9)
FAULTS = ["cancel", "cancel", "pvcd", "pvcd", "libvirtd", "qemu", "host"]
SHARED = "/var/lib/pvc/volumes/shared"


@dataclass
class Result:
    operation: Operation
    code: int
    message: str

    @property
    def has_failed(self) -> bool:
        return self.code not in (0, *REFUSED)


@dataclass
class Tally:
    done: Counter[str] = field(default_factory=Counter)
    refused: Counter[str] = field(default_factory=Counter)
    ended: Counter[str] = field(default_factory=Counter)

    def add(self, result: Result) -> None:
        counter = self.ended if result.has_failed else self.refused if result.code else self.done
        counter[result.operation.kind] += 1

    def total(self) -> int:
        return (self.done + self.refused + self.ended).total()

    def preference(self, operation: Operation) -> float:
        """It is high for a kind that has seldom run to its end, and for what prepares one."""
        return operation.weight / (1 + min(self.done[kind] for kind in (operation.kind, *operation.prepares)))

    def __str__(self) -> str:
        kinds = sorted(self.done + self.refused + self.ended)
        return "\n".join(f"{kind}: {self.done[kind]} done, {self.refused[kind]} refused, {self.ended[kind]} ended" for kind in kinds)


def perform(operation: Operation) -> Result:
    words = ["pvc", "--yes", "--quiet", *operation.line.split()]
    done = subprocess.run(words, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=SETTLE_SECONDS)
    return Result(operation, done.returncode, " ".join(done.stderr.split()))


class Round:
    def __init__(self, site: Site, pools: list[str], seed: int, fault_share: float, tally: Tally) -> None:
        self.site, self.pools, self.fault_share, self.tally = site, pools, fault_share, tally
        self.dice = random.Random(seed)
        self.names = (f"r{seed}n{number}" for number in itertools.count())
        self.state = State()
        self.saved: dict[str, Saved] = {}
        self.backups = {backup["id"] for backup in pvc("backup list")["backups"]}
        self.consoles = Consoles()
        self.fresh_firmware_after: set[str] = set()

    def play(self) -> None:
        vm = next(self.names)
        self.create(vm)
        for _ in range(STEPS):
            self.mark()
            vm = vm if vm in self.state.vms and self.dice.random() < 0.8 else self.dice.choice(sorted(self.state.vms))
            node = self.site.vms[vm]["status"].get("placement", {}).get("node") or self.dice.choice(self.site.nodes)
            fault = self.dice.choice(FAULTS) if self.dice.random() < self.fault_share else ""
            self.step(vm, self.draw(vm, node), fault, self.dice.choice([node, node, *self.site.nodes]))
        for name in self.state.vms:
            pvc(f"vm disable {name} --force")
            pvc(f"vm remove {name} --attached-volumes")
        self.site.hosts.empty("vms" if "vms" in self.pools else "shared")

    def create(self, vm: str) -> None:
        hardware = self.dice.choice(["", "", "--io-thread", "--firmware uefi --tpm"])
        disk = f"--disk {vm}-root:{DISK_MIB}M,pool={self.dice.choice(self.pools)},serial={ROOT}"
        boot = f"--kernel {SHARED}/boot/vmlinuz --initrd {SHARED}/boot/initramfs.cpio"
        # The faults kill its QEMU more often than a VM is restarted by default.
        line = f"vm create {vm} --vcpus 1 --memory 192M --max-restarts {STEPS} --start {hardware} {disk} {boot}"
        print(f"pvc {line}")
        pvc(line, "--cmdline", "console=ttyS0 quiet pvc.write=vda")
        self.state.create(vm, DISK_MIB)
        self.site.settle()
        self.compare(vm, [], "")

    def mark(self) -> None:
        for device in self.site.devices:
            place = self.dice.randrange(JOURNAL_MIB, self.state.vms[device.vm].disks[device.serial].size_mib)
            byte = self.dice.randrange(1, 256)
            self.site.mark(device, place, byte)
            self.state.mark(device.vm, device.serial, place, byte)

    def draw(self, vm: str, node: str) -> list[Operation]:
        drawn: list[Operation] = []
        for _ in range(self.dice.choice([1, 2, 2, 2])):
            menu = Menu(self.dice, self.state, self.saved, self.pools, self.site.vms[vm], self.site.volumes, node, next(self.names))
            offered = [operation for operation in menu.operations() if all(operation.kind != other.kind for other in drawn)]
            drawn += self.dice.choices(offered, [self.tally.preference(operation) for operation in offered])
        return drawn

    def step(self, vm: str, operations: list[Operation], fault: str, node: str) -> None:
        copies = self.site.copies_of_migrations()
        with ThreadPoolExecutor() as threads:
            started = []
            for operation in operations:
                delay = self.dice.choice(DELAYS)
                print(f"{time.strftime('%X')} pvc {operation.line} & sleep {delay}")
                started.append(threads.submit(perform, operation))
                time.sleep(delay)
            if fault:
                print(f"  fault: {fault} on {node}")
                self.disturb(fault, node)
        results = [future.result() for future in started]
        for result in results:
            self.tally.add(result)
            if result.code:
                print(f"  {result.operation.kind}: exit {result.code}: {result.message}")
        for result in (result for result in results if result.has_failed and not fault):
            if enders().get(result.operation.kind, set()).isdisjoint(operation.kind for operation in operations):
                raise Violation(f"{result.operation.line} has failed without a fault or a higher rank: {result.message}")
        self.site.settle()
        # A VM that dies while a flush copies its local disks stays off, because either side may have its last writes.
        self.compare(vm, results, fault, has_lost_vm=bool(fault and self.site.copies_of_migrations() - copies))

    def disturb(self, fault: str, node: str) -> None:
        hosts = self.site.hosts
        if fault == "cancel":
            for task in running_tasks():
                perform(Operation("task cancel", f"task cancel {task['meta']['name']}"))
        elif fault == "qemu":
            hosts.local(f"exec {node} -- find /run/libvirt/qemu -name r*.pid -exec pkill -KILL -F {{}} ;")
        elif fault == "host":
            hosts.crash(node, hosts.daemons()[node])
        else:
            before = hosts.daemons()[node]
            hosts.local(f"kill {node} --what {fault}")
            wait_for("the daemon", lambda: fault != "pvcd" or hosts.daemons()[node] not in (None, before))

    def compare(self, vm: str, results: list[Result], fault: str, has_lost_vm: bool = False) -> None:
        self.consoles.listen(sorted(name for name, found in self.site.vms.items() if "placement" in found["status"]))
        seen = State(self.site.observe(), dict(self.state.saved))
        for result in (result for result in results if result.operation.saves):
            self.read_saved(result, seen)
        certain = [result.operation.effect for result in results if not result.code]
        possible = [result.operation.effect for result in results if result.has_failed]
        # An interrupted restart, or a rollback with its start, may end with the VM off.
        compare = partial(differences, seen, compares_power=not possible and not has_lost_vm)
        candidates = [(list(compare(expected)), expected) for expected in outcomes(self.state, certain, possible)]
        if not candidates:
            raise Violation("these operations can't both have succeeded")
        wrong, expected = min(candidates, key=lambda candidate: len(candidate[0]))
        if wrong:
            raise Violation("; ".join(wrong))
        for name, found in seen.vms.items():
            found.detached = expected.vms[name].detached
        self.check_consoles(vm, results, fault, seen)
        self.state = seen

    def read_saved(self, result: Result, seen: State) -> None:
        label = result.operation.saves
        if result.operation.kind == "backup create":
            for backup in (backup for backup in pvc("backup list")["backups"] if backup["id"] not in self.backups):
                self.backups.add(backup["id"])
                self.saved[label] = Saved(backup["subjectUid"], f"{backup['subject']}@{backup['id']}", True)
                seen.saved[label] = self.site.probe(f"backup restore {self.saved[label].source} --as", next(self.names))
        elif result.code:
            shutil.rmtree(label, ignore_errors=True)
        else:
            self.saved[label] = Saved("", label, False)
            seen.saved[label] = self.site.probe(f"vm import {label} --name", next(self.names))

    def check_consoles(self, vm: str, results: list[Result], fault: str, seen: State) -> None:
        accepted = [result.operation for result in results if result.code not in REFUSED]
        new = seen.vms.keys() - self.state.vms.keys()
        if any(operation.rewinds for operation in accepted):
            self.consoles.rewind(self.state, seen, {vm, *new})
        # A clone has no firmware state, and a host's death may lose that of the last seconds.
        if any(operation.kind == "vm clone" for operation in accepted):
            self.fresh_firmware_after |= {boot for name in new for boot in seen.vms[name].disks[ROOT].journal[-1:]}
        if fault == "host":
            self.fresh_firmware_after |= {boot for found in self.state.vms.values() for boot in found.disks[ROOT].journal[-1:]}
        self.consoles.check_writes(seen)
        self.consoles.check_firmware(seen, self.fresh_firmware_after)
