"""The operations that a step can draw. Each kind has the name that it has in the table of docs/operations.md."""

import random
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from rig.paths import CHECKOUT

from .state import Effect, State

DISK_MIB = 12
VMS_MAX = 3
RUNNING_MAX = 2
DISKS_MAX = 3
# The weight of an operation that does not suit the VM's power state. It matters in a pair.
UNSUITABLE = 0.05
ROLLBACK = ("vm snapshot rollback",)
REMOVAL = ("vm remove",)
RESTORES_IN_PLACE = ("backup restore --replace", "backup restore --instant")

KINDS = [
    *(f"vm {verb}" for verb in ("start", "stop", "shutdown", "restart", "migrate", "clone", "export", "import", "rename", "remove")),
    *(f"vm snapshot {verb}" for verb in ("add", "remove", "rollback", "rollback --start")),
    *(f"backup {verb}" for verb in ("create", "restore", "restore --replace", "restore --instant")),
    *(f"volume {verb}" for verb in ("move", "resize", "rename")),
    "vm migrate --method shutdown",
    "vm disk add",
    "vm disk remove",
    "node flush",
]


@dataclass(frozen=True)
class Operation:
    kind: str
    line: str
    effect: Effect = State.keep
    weight: float = 1
    # The label of the backup or export that it makes.
    saves: str = ""
    # The VM's disks go back in time.
    rewinds: bool = False
    # The kinds that can't be drawn for this VM, or hardly, until it has run.
    prepares: tuple[str, ...] = ()


@dataclass(frozen=True)
class Saved:
    """A backup or an export."""

    uid: str
    # What `backup restore` or `vm import` takes.
    source: str
    is_backup: bool


def enders() -> dict[str, set[str]]:
    """For each kind, those that the manual allows to end it."""
    table = (CHECKOUT / "docs/operations.md").read_text().split("## All pairs")[1]
    rows = (line.split("|") for line in table.splitlines() if line.startswith("| `"))
    return {cells[1].strip(" `"): set(re.findall("`(.*?)`", cells[3])) for cells in rows}


@dataclass
class Menu:
    dice: random.Random
    state: State
    saved: dict[str, Saved]
    pools: list[str]
    # As the API shows them.
    vm: Any
    volumes: dict[str, Any]
    # The VM's node, or any.
    node: str
    # A name that nothing has had.
    new: str

    def operations(self) -> Iterator[Operation]:
        yield from self.of_the_vm()
        yield from self.of_disks()
        yield from self.of_snapshots()
        yield from self.of_saved()

    @property
    def name(self) -> str:
        return str(self.vm["meta"]["name"])

    def if_power(self, is_on: bool) -> float:
        return 1 if self.state.vms[self.name].is_on == is_on else UNSUITABLE

    def may_start(self) -> bool:
        return sum(vm.is_on for name, vm in self.state.vms.items() if name != self.name) < RUNNING_MAX

    def has_room(self) -> bool:
        return len(self.state.vms) < VMS_MAX

    def of_the_vm(self) -> Iterator[Operation]:
        vm, new, on, off = self.name, self.new, self.if_power(True), self.if_power(False)
        yield Operation("vm start", f"vm start {vm}", partial(State.power, vm=vm, is_on=True), 4 * off * self.may_start())
        has_backup = any(saved.uid == self.vm["meta"]["uid"] for saved in self.saved.values())
        is_spare = len(self.state.vms) > 1
        need_it_off = ROLLBACK * bool(self.state.vms[vm].snapshots) + RESTORES_IN_PLACE * has_backup + REMOVAL * is_spare
        for kind in ("vm stop", "vm shutdown"):
            yield Operation(kind, f"{kind} {vm}", partial(State.power, vm=vm, is_on=False), on, prepares=need_it_off)
        yield Operation("vm restart", f"vm restart {vm}", weight=on)
        yield Operation("vm migrate", f"vm migrate {vm} --method live", weight=3 * on)
        yield Operation("vm migrate --method shutdown", f"vm migrate {vm} --method shutdown", weight=on)
        yield Operation("node flush", f"node flush {self.node}", weight=on)
        clone = partial(State.clone, vm=vm, name=new)
        yield Operation("vm clone", f"vm clone {vm} {new}", clone, self.has_room(), prepares=() if is_spare else REMOVAL)
        yield Operation("vm rename", f"vm rename {vm} {new}", partial(State.rename, vm=vm, name=new), off)
        yield Operation("vm remove", f"vm remove {vm} --attached-volumes", partial(State.remove, vm=vm), 3 * off * is_spare)
        save = partial(State.save, vm=vm, label=new)
        yield Operation("backup create", f"backup create {vm}", save, 2, saves=new, prepares=() if has_backup else RESTORES_IN_PLACE)
        yield Operation("vm export", f"vm export {vm} {new}", save, saves=new)

    def of_disks(self) -> Iterator[Operation]:
        vm, new, disks = self.name, self.new, self.vm["spec"]["disks"]
        disk = self.dice.choice(disks)
        volume, serial = disk["volume"], disk["serial"]
        pool = self.dice.choice([pool for pool in self.pools if pool != self.volumes[volume]["spec"]["pool"]])
        yield Operation("volume move", f"storage volume move {volume} {pool}", weight=2)
        yield Operation("volume rename", f"storage volume rename {volume} {new}")
        size_mib = self.state.vms[vm].disks[serial].size_mib + 2
        resize = partial(State.resize, vm=vm, serial=serial, size_mib=size_mib)
        yield Operation("volume resize", f"storage volume resize {volume} {size_mib}M", resize)
        line = f"vm disk add {vm} {new}:{DISK_MIB}M,pool={self.dice.choice(self.pools)},serial={new}"
        plug = partial(State.plug, vm=vm, serial=new, size_mib=DISK_MIB)
        yield Operation("vm disk add", f"{line},bus={self.dice.choice(['virtio', 'scsi'])}", plug, len(disks) < DISKS_MAX)
        for last in disks[1:][-1:]:
            unplug = partial(State.unplug, vm=vm, serial=last["serial"])
            yield Operation("vm disk remove", f"vm disk remove {vm} {last['volume']}", unplug)

    def of_snapshots(self) -> Iterator[Operation]:
        vm, snapshots = self.name, sorted(self.state.vms[self.name].snapshots)
        line = f"vm snapshot add {vm} {self.new} {self.dice.choice(['', '', '--memory'])}"
        add = partial(State.snapshot, vm=vm, name=self.new)
        yield Operation("vm snapshot add", line, add, 1 if snapshots else 2, prepares=() if snapshots else ROLLBACK)
        for name in self.dice.sample(snapshots, min(1, len(snapshots))):
            yield Operation("vm snapshot remove", f"vm snapshot remove {vm} {name}", partial(State.remove_snapshot, vm=vm, name=name), 2)
            line, roll_back = f"vm snapshot rollback {vm} {name}", partial(State.roll_back, vm=vm, name=name)
            yield Operation("vm snapshot rollback", line, partial(roll_back, is_on=False), 2 * self.if_power(False), rewinds=True)
            starts = partial(roll_back, is_on=True)
            yield Operation("vm snapshot rollback --start", f"{line} --start", starts, 2 * self.may_start(), rewinds=True)

    def of_saved(self) -> Iterator[Operation]:
        pool = self.dice.choice(["", f"--pool {self.dice.choice(self.pools)}"])
        for label, saved in self.dice.sample(sorted(self.saved.items()), min(2, len(self.saved))):
            copy = partial(State.load, vm=self.new, label=label)
            if not saved.is_backup:
                yield Operation("vm import", f"vm import {saved.source} --name {self.new} {pool}", copy, self.has_room())
                continue
            yield Operation("backup restore", f"backup restore {saved.source} --as {self.new} {pool}", copy, self.has_room())
            if saved.uid == self.vm["meta"]["uid"]:
                line = f"backup restore {self.name}@{saved.source.split('@')[1]} --replace {pool}"
                load, weight = partial(State.load, vm=self.name, label=label), 3 * self.if_power(False)
                yield Operation("backup restore --replace", line, load, weight, rewinds=True)
                starts = partial(load, is_on=True)
                yield Operation("backup restore --instant", f"{line} --instant", starts, weight * self.may_start(), rewinds=True)
