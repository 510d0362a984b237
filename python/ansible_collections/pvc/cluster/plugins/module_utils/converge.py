"""Brings one VM into the state that a playbook's task names.

The cluster decides whether a spec is valid and whether it changes anything: the VM is compared with the cluster's preview of it, never
with the task's spec. What must never happen here: a write in check mode, or a guest that is stopped or restarted unasked.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from . import view
from .api import Api, Vm
from .errors import FailedError, RefusedError, SettingError, TimeIsUpError
from .waiting import Waiting

MUST_BE_OFF = "vm-must-be-off"
HOT_PLUGGED = frozenset({"disks", "nics", "vcpus", "memory_mib"})


@dataclass(frozen=True)
class Wanted:
    """The module's options of the same names."""

    name: str
    state: str
    spec: dict[str, Any] | None
    wait_for: str | None
    timeout: int
    allow_restart: bool
    force: bool
    delete_volumes: bool | None


@dataclass
class Outcome:
    """It is kept up to date at each step, so that it is true after a failure too."""

    before: Vm | None = None
    after: Vm | None = None
    changed: bool = False
    restarted: bool = False
    warnings: list[str] = field(default_factory=list)


class Convergence:
    def __init__(self, api: Api, wanted: Wanted, outcome: Outcome, *, check_mode: bool) -> None:
        self._api, self._wanted, self._outcome, self._check_mode = api, wanted, outcome, check_mode
        self._name, self._spec = wanted.name, wanted.spec or {}
        self._wait = Waiting(api, wanted.name, wanted.timeout)

    def run(self) -> None:
        try:
            self._converge()
        except (FailedError, TimeIsUpError):
            # A failed task may have undone a change.
            if not self._check_mode:
                self._outcome.after = self._api.find_vm(self._name)
            raise

    def _converge(self) -> None:
        outcome, state = self._outcome, self._wanted.state
        outcome.before = outcome.after = self._wait.settled()
        if state == "absent":
            if outcome.before:
                self._remove()
            return
        if outcome.before is None:
            self._create()
        elif state == "stopped":
            self._switch_off_and_update()
        else:
            self._update()
        if not self._check_mode and "disks" in self._spec:
            self._wait.disks(self._vm)
        is_settled = state == "stopped" or self._restart_or_warn()
        if not self._check_mode and not HOT_PLUGGED.isdisjoint(self._spec):
            self._wait.devices()
            if not is_settled:
                # Only the hot-plug shows whether the guest takes its devices.
                self._refresh()
                self._restart_or_warn()
        if state == "started":
            self._switch_on()
        if not self._check_mode:
            self._refresh()

    @property
    def _vm(self) -> Vm:
        assert self._outcome.after is not None
        return self._outcome.after

    def _refresh(self) -> None:
        self._outcome.after = self._api.get_vm(self._name)

    def _create(self) -> None:
        if self._wanted.spec is None:
            # A mistyped name must not create a VM. This fails with the cluster's words.
            self._api.get_vm(self._name)
        self._outcome.after = self._wait.when_free(lambda: self._api.create_vm(self._name, self._spec, validate_only=self._check_mode))
        self._outcome.changed = True
        # A request to create can't tell null from a missing key, and gives both the defaults of a new VM.
        if None in self._spec.values() and not self._check_mode:
            self._update()

    def _preview(self) -> tuple[Vm, Vm]:
        """The VM as it is, and as it would be with the spec."""

        def request() -> tuple[Vm, Vm]:
            vm = self._api.get_vm(self._name)
            return vm, self._api.update_vm(vm, self._spec, validate_only=True)

        return self._wait.when_free(request)

    def _update(self) -> None:
        vm, future = self._preview()
        if future["spec"] == vm["spec"]:
            self._outcome.after = vm
            return
        if self._check_mode:
            self._outcome.after, self._outcome.changed = future, True
            return
        updated = self._wait.when_free(lambda: self._api.update_vm(vm, self._spec, validate_only=False))
        self._outcome.after, self._outcome.changed = updated, True
        if updated["spec"]["disks"] != vm["spec"]["disks"]:
            self._wait.hot_plugs(updated)

    def _switch_off_and_update(self) -> None:
        """Some changes need a VM that is off. A spec that is refused for another reason must not cost the guest its run."""
        try:
            future = self._preview()[1]
        except RefusedError as refusal:
            if refusal.rule != MUST_BE_OFF:
                raise
            if self._check_mode:
                self._outcome.warnings.append(f"the diff lacks the spec, which can be checked only when the VM is off: {refusal}")
            future = self._vm
        if self._check_mode:
            self._outcome.changed = future["spec"] != self._vm["spec"]
            self._outcome.after = future
        self._switch_off()
        if not self._check_mode:
            self._update()

    def _switch_off(self) -> None:
        if self._wanted.force and (view.power(self._vm) == "on" or view.state(self._vm) == "shutting_down"):
            self._power("stop", "POWER_OFF")
        elif view.power(self._vm) == "on":
            self._power("shutdown", "POWER_OFF")
        if not self._check_mode:
            self._wait.off()

    def _switch_on(self) -> None:
        # A VM that should run may have been given up, or been shut down to empty its node.
        if view.power(self._vm) != "on" or view.state(self._vm) in ("failed", "stopped") or view.is_paused(self._vm):
            self._power("start", "POWER_ON")
        if not self._check_mode:
            self._wait.running(self._wanted.wait_for)

    def _restart_or_warn(self) -> bool:
        """False: the VM needs no restart."""
        if self._wanted.allow_restart and not self._check_mode and view.power(self._vm) == "on":
            # A restart that is under way makes another one needless.
            self._outcome.after = self._wait.shutdown()
        if not self._vm["status"]["restart_pending"] or view.power(self._vm) != "on":
            return False
        if self._wanted.allow_restart:
            self._power("restart", "POWER_ON")
            self._outcome.restarted = True
            return True
        changes = view.pending_changes(self._vm)
        pending = f"vm/{self._name} gets changes only at its next start" + (f" ({changes})" if changes else "")
        self._outcome.warnings.append(f"{pending}; set allow_restart, or run `pvc vm restart {self._name}`")
        return True

    def _power(self, verb: str, desired: str) -> None:
        task = None if self._check_mode else self._wait.when_free(lambda: self._api.power(self._name, verb))
        self._outcome.after, self._outcome.changed = {**self._vm, "desired": desired}, True
        # A task that succeeds has a message if the guest did not shut down in time.
        if task and (message := self._wait.task(task)):
            self._outcome.warnings.append(f"vm/{self._name}: {message}")

    def _remove(self) -> None:
        if self._wanted.delete_volumes is None:
            self._refuse_volumes_of_unknown_origin()
        if not self._check_mode:
            if self._wanted.force and view.power(self._vm) != "on" and view.state(self._vm) == "shutting_down":
                # The removal would wait for this shutdown.
                self._switch_off()
            # The removal is asked for first: if the cluster has another objection, the guest keeps running.
            try:
                self._delete()
            except RefusedError as refusal:
                if refusal.rule != MUST_BE_OFF:
                    raise
                self._refresh()
                self._switch_off()
                self._delete()
        self._outcome.after, self._outcome.changed = None, True

    def _refuse_volumes_of_unknown_origin(self) -> None:
        """Exports and older backups do not say which volumes were only attached, to outlive the VM."""
        unexplained = (disk["volume"] for disk in self._vm["spec"]["disks"] if not (disk["image"] or disk["create_bytes"]))
        if volumes := [volume for volume in unexplained if self._api.goes_with_vm(volume)]:
            raise SettingError(
                f"vm/{self._name}: the removal would delete {', '.join(volumes)}, which may have been attached before a restore or an "
                f"import; set delete_volumes. To keep only some, detach them first: pvc vm disk remove {self._name} VOLUME"
            )

    def _delete(self) -> None:
        with_volumes = self._wanted.delete_volumes is not False
        task = self._wait.when_free(lambda: self._api.delete_vm(self._name, delete_volumes=with_volumes))
        self._outcome.changed = True
        self._wait.task(task)
