"""Compares what guests have said on their consoles with their disks."""

import re

from rig.process import pvc

from .site import Violation
from .state import ROOT, State


class Consoles:
    def __init__(self) -> None:
        # Boots whose writes a rollback or a restore has taken back.
        self.rewound: set[str] = set()
        self.logs: dict[str, str] = {}
        # For each boot: how many boots its UEFI variables and its TPM have counted.
        self.counts: dict[str, list[int]] = {}

    def listen(self, vms: list[str]) -> None:
        """Before the disks are read, so that these have all that was said."""
        self.logs = {vm: pvc(f"vm log {vm}", text=True) for vm in vms}
        for boot, *counts in re.findall(r"boot (\w+) uefi (\d+) tpm (\d+)\s", "".join(self.logs.values())):
            self.counts[boot] = [int(count) for count in counts]

    def writes(self, vm: str) -> list[tuple[int, str]]:
        """A power-off may cut a line, and the next boot's first one follows it."""
        return [(int(number), boot) for number, boot in re.findall(r"written (\d+) ([0-9a-f]{8})", self.logs.get(vm, ""))]

    def rewind(self, before: State, seen: State, vms: set[str]) -> None:
        known = {boot for vm in before.vms.values() for boot in vm.disks[ROOT].journal} | self.rewound
        for vm in vms & seen.vms.keys():
            latest = set(seen.vms[vm].disks[ROOT].journal[-1:] if seen.vms[vm].is_on else ()) - known
            self.rewound |= ({boot for _, boot in self.writes(vm)} | set(seen.vms[vm].disks[ROOT].journal)) - latest
            # Each host has its own log, and a later migration may bring an older one back.
            self.rewound.update(before.vms[vm].disks[ROOT].journal if vm in before.vms else ())

    def check_writes(self, seen: State) -> None:
        for name, vm in seen.vms.items():
            journal = vm.disks[ROOT].journal
            for number, boot in self.writes(name):
                if boot not in self.rewound and journal[number - 1 : number] != (boot,):
                    raise Violation(f"{name} has lost its acknowledged write {number} of boot {boot}")

    def check_firmware(self, seen: State, fresh: set[str]) -> None:
        """Both counts rise with each boot in a journal. `fresh`: boots after which they may begin again."""
        for name, vm in seen.vms.items():
            boots = list(dict.fromkeys(filter(None, vm.disks[ROOT].journal)))
            for earlier, later in zip(boots, boots[1:], strict=False):
                if earlier in fresh or earlier not in self.counts or later not in self.counts:
                    continue
                if any(old >= new for old, new in zip(self.counts[earlier], self.counts[later], strict=True)):
                    counts = f"{self.counts[earlier]} at boot {earlier}, and {self.counts[later]} at {later}"
                    raise Violation(f"{name} has lost UEFI variables or TPM state: they count {counts}")
