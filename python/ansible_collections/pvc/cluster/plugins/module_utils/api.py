"""The methods of the API that the collection uses. VMs come back in the form of `Schema.read_vm`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from .errors import RefusedError
from .gateway import Gateway
from .schema import Schema

Vm = dict[str, Any]
Task = dict[str, Any]


def _path(collection: str, name: str) -> str:
    return f"{collection}/{quote(name, safe='')}"


def _with_buses(spec: dict[str, Any], vm: Vm) -> dict[str, Any]:
    """The cluster gives a disk without `bus` the default one, from which an imported guest may not boot."""
    if not isinstance(spec.get("disks"), list):
        return spec
    kept = {disk["volume"]: {"bus": disk["bus"]} for disk in vm["spec"]["disks"]}
    disks = [{**kept.get(str(disk.get("volume")), {}), **disk} if isinstance(disk, dict) else disk for disk in spec["disks"]]
    return {**spec, "disks": disks}


class Api:
    def __init__(self, gateway: Gateway) -> None:
        self._call = gateway.call
        self._schema = Schema(gateway.call("GET", "openapi.json"))

    def list_vms(self, filters: dict[str, Any]) -> list[Vm]:
        return [self._schema.read_vm(vm) for vm in self._all("vms", filters)]

    def get_vm(self, name: str) -> Vm:
        return self._schema.read_vm(self._call("GET", _path("vms", name)))

    def find_vm(self, name: str) -> Vm | None:
        try:
            return self.get_vm(name)
        except RefusedError as refusal:
            if refusal.rule == "must-exist":
                return None
            raise

    def create_vm(self, name: str, spec: dict[str, Any], *, validate_only: bool) -> Vm:
        request = {"name": name, "spec": self._schema.write_spec(spec), "applyDefaults": True, "validateOnly": validate_only}
        return self._schema.read_vm(self._call("POST", "vms", request))

    def update_vm(self, vm: Vm, spec: dict[str, Any], *, validate_only: bool) -> Vm:
        """Sets the fields that `spec` gives. A preview is refused if `vm` is out of date, so that the two can be compared."""
        nics = spec.get("nics")
        if isinstance(nics, list) and vm["spec"]["nics"] and any(isinstance(nic, dict) and "model" not in nic for nic in nics):
            # A NIC keeps its model. Only the cluster knows which present NIC an entry stands for.
            kept = {nic["mac"]: {"model": nic["model"]} for nic in vm["spec"]["nics"]}
            future = self._patch_vm(vm, spec, validate_only=True, is_guarded=False)["spec"]["nics"]
            spec = {**spec, "nics": [{**kept.get(then["mac"], {}), **nic} for nic, then in zip(nics, future)]}
        return self._patch_vm(vm, spec, validate_only=validate_only, is_guarded=validate_only)

    def _patch_vm(self, vm: Vm, spec: dict[str, Any], *, validate_only: bool, is_guarded: bool) -> Vm:
        mask = self._schema.mask(spec, vm["spec"])
        if not mask:
            return vm
        request: dict[str, Any] = {"changedSpec": self._schema.write_spec(_with_buses(spec, vm)), "updateMask": ",".join(mask)}
        if validate_only:
            request["validateOnly"] = True
        if is_guarded:
            request["expectedRevision"] = vm["meta"]["revision"]
        return self._schema.read_vm(self._call("PATCH", _path("vms", vm["meta"]["name"]), request))

    def delete_vm(self, name: str, *, delete_volumes: bool) -> Task:
        return dict(self._call("DELETE", _path("vms", name), {"deleteVolumes": delete_volumes}))

    def power(self, name: str, verb: str) -> Task:
        """`verb` is start, shutdown, stop or restart."""
        return dict(self._call("POST", f"{_path('vms', name)}:{verb}", {}))

    def get_task(self, name: str) -> Task:
        return dict(self._call("GET", _path("tasks", name)))

    def list_tasks(self, vm: str) -> Iterator[Task]:
        return self._all("tasks", {"subject": f"vm/{vm}"})

    def get_volume_status(self, name: str) -> dict[str, Any]:
        return dict(self._call("GET", _path("volumes", name))["status"])

    def goes_with_vm(self, volume: str) -> bool:
        """Whether it is deleted with its VM. A VM may name a volume that is lost."""
        try:
            return bool(self._call("GET", _path("volumes", volume))["goesWithVm"])
        except RefusedError as refusal:
            if refusal.rule == "must-exist":
                return False
            raise

    def _all(self, collection: str, filters: dict[str, Any]) -> Iterator[dict[str, Any]]:
        query = {name: str(value).lower() if isinstance(value, bool) else value for name, value in filters.items()}
        while True:
            page = self._call("GET", collection, query=query)
            yield from page[collection]
            if not page["nextPageToken"]:
                return
            query["pageToken"] = page["nextPageToken"]
