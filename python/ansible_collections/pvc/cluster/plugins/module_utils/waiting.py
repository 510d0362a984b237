"""Waits for what the cluster does after it has accepted a request. All waits of one run share one deadline."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from . import view
from .api import Api, Task, Vm
from .errors import FailedError, RefusedError, TimeIsUpError

T = TypeVar("T")

PAUSE_FIRST_SECONDS = 0.1
PAUSE_MAX_SECONDS = 1.0
# With these the cluster says that a task is in the way, and that the request may be sent again after it.
BUSY_RULES = ("vm-busy", "volume-busy", "node-busy", "volume-unused", "snapshot-unused", "disk-not-copied")
RUNNING = ("running", "migrating")
IP_VERSIONS = {"ipv4": 4, "ipv6": 6}


class _NotYet(Exception):
    """Says what is missing."""


class Waiting:
    def __init__(self, api: Api, name: str, seconds: int) -> None:
        self._api, self._name, self._seconds = api, name, seconds
        self._deadline = time.monotonic() + seconds

    def when_free(self, request: Callable[[], T]) -> T:
        """Sends the request again as long as another task holds the VM, or the VM changes between two calls of it."""

        def probe() -> T:
            try:
                return request()
            except RefusedError as refusal:
                if refusal.rule in (*BUSY_RULES, "expected-revision"):
                    raise _NotYet(str(refusal)) from refusal
                raise

        return self._until(probe)

    def task(self, task: Task) -> str:
        """Returns the message with which it has succeeded."""
        title = f"task {task['meta']['name']} ({task['kind']})"

        def probe() -> str:
            now = self._api.get_task(task["meta"]["name"])
            if now["state"] == "TASK_STATE_RUNNING":
                raise _NotYet(": ".join(filter(None, [f"{title} is still at the stage {now['stage']}", now["message"]])))
            if now["state"] != "TASK_STATE_SUCCEEDED":
                end = "was cancelled" if now["state"] == "TASK_STATE_CANCELLED" else "has failed"
                raise FailedError(": ".join(filter(None, [f"vm/{self._name}", f"{title} {end}", now["message"]])))
            return str(now["message"])

        return self._until(probe)

    def hot_plugs(self, updated: Vm) -> None:
        """An update answers with the VM, not with the tasks that it has begun. If one fails, the VM loses the disk again."""
        for task in list(self._api.list_tasks(self._name)):
            if task["kind"] == "vm.attach-disk" and int(task["meta"]["revision"]) >= updated["meta"]["revision"]:
                self.task(task)

    def disks(self, wanted: Vm) -> None:
        """Until all volumes of `wanted` exist, and the guest has released those that were taken from it."""

        def probe() -> None:
            vm = self._api.get_vm(self._name)
            for volume in (disk["volume"] for disk in wanted["spec"]["disks"]):
                # That is how a failed hot-plug ends, also one that an earlier run has begun.
                if all(disk["volume"] != volume for disk in vm["spec"]["disks"]):
                    raise FailedError(f"vm/{self._name} has lost its disk {volume}; `pvc vm history {self._name}` says why")
                status = self._api.get_volume_status(volume)
                if status["phase"] == "VOLUME_PHASE_FAILED":
                    raise FailedError(f"vm/{self._name}: volume {volume} has failed: {status['reason']}")
                if status["phase"] == "VOLUME_PHASE_CREATING":
                    raise _NotYet(": ".join(filter(None, [f"volume {volume} is still being created", status["reason"]])))
            if vm["leaving_disks"]:
                raise _NotYet(f"its guest has not released {', '.join(disk['volume'] for disk in vm['leaving_disks'])}")

        self._until(probe)

    def devices(self) -> None:
        """Until a running guest has the spec's devices. Its node repeats a hot-plug that has failed, so only the deadline ends this."""

        def probe() -> None:
            status = self._api.get_vm(self._name)["status"]
            if status.get("hot_plug_pending"):
                raise _NotYet(": ".join(filter(None, ["its guest does not have all its devices", status["reason"]])))

        self._until(probe)

    def running(self, event: str | None) -> None:
        """`event` is a value of the option wait_for."""

        def probe() -> None:
            vm = self._api.get_vm(self._name)
            if view.state(vm) == "failed" or view.power(vm) != "on":
                raise FailedError(f"vm/{self._name} does not run: {view.describe_state(vm)}")
            if view.state(vm) not in RUNNING or view.is_paused(vm):
                raise _NotYet(view.describe_state(vm))
            if event in IP_VERSIONS and not view.address(vm, IP_VERSIONS[event]):
                raise _NotYet(f"the cluster knows no IPv{IP_VERSIONS[event]} address of it")
            if event == "cloud-init":
                self._require_cloud_init(vm)

        self._until(probe)

    def off(self) -> None:
        def probe() -> None:
            vm = self._api.get_vm(self._name)
            if view.state(vm) != "stopped":
                raise _NotYet(view.describe_state(vm))

        self._until(probe)

    def shutdown(self) -> Vm:
        """The VM when its guest is not shutting down."""

        def probe() -> Vm:
            vm = self._api.get_vm(self._name)
            if view.state(vm) == "shutting_down":
                raise _NotYet(view.describe_state(vm))
            return vm

        return self._until(probe)

    def settled(self) -> Vm | None:
        """The VM, or None. One that is being removed can't be changed, and its name is not free yet."""

        def probe() -> Vm | None:
            vm = self._api.find_vm(self._name)
            if vm and vm["deleting"]:
                raise _NotYet("it is still being removed")
            return vm

        return self._until(probe)

    def _require_cloud_init(self, vm: Vm) -> None:
        run = vm["status"].get("cloud_init")
        if run is None:
            raise FailedError(f"vm/{self._name} has no seed disk, so cloud-init can't be waited for; give it spec.cloud_init")
        if run["failed"]:
            raise FailedError(f"vm/{self._name}: cloud-init has failed. The last lines of the console:\n{run['output']}")
        if run.get("needs_restart"):
            raise FailedError(f"vm/{self._name}: cloud-init runs again only after a restart; set allow_restart")
        if not run["finished"]:
            raise _NotYet("cloud-init has not finished")

    def _until(self, probe: Callable[[], T]) -> T:
        pause = PAUSE_FIRST_SECONDS
        while True:
            try:
                return probe()
            except _NotYet as missing:
                if time.monotonic() > self._deadline:
                    raise TimeIsUpError(f"vm/{self._name}: timeout after {self._seconds} s: {missing}") from None
            time.sleep(pause)
            pause = min(pause * 1.5, PAUSE_MAX_SECONDS)
