"""What playbooks get to see of a VM: its state, its addresses, and the difference between two forms of it."""

from __future__ import annotations

import ipaddress
from typing import Any

from .api import Vm

# A lease shows that the guest uses the address. A fixed one is only permitted.
SOURCES = ("leased", "reserved", "fixed")


def state(vm: Vm) -> str:
    return str(vm["status"]["phase"]).removeprefix("VM_PHASE_").lower()


def is_paused(vm: Vm) -> bool:
    """Also if it has suspended itself. Its state is still "running"."""
    return bool((vm["status"].get("observed") or {}).get("paused"))


def power(vm: Vm) -> str:
    return str(vm["desired"]).removeprefix("POWER_").lower()


def describe_state(vm: Vm) -> str:
    return ": ".join(filter(None, [f"its state is {state(vm)}", vm["status"]["reason"]]))


def addresses(vm: Vm) -> list[dict[str, Any]]:
    """Those of the VM's status with their networks, the best one to connect to first."""
    nics = vm["spec"]["nics"]
    position = {nic["mac"]: index for index, nic in enumerate(nics)}
    found = [
        {**held, "network": nics[position[held["mac"]]]["network"], "version": ipaddress.ip_address(held["address"]).version}
        for held in vm["status"].get("addresses", [])
    ]
    rank = {source: index for index, source in enumerate(SOURCES)}
    return sorted(found, key=lambda held: (held["version"], position[held["mac"]], rank.get(held["source"], len(rank))))


def address(vm: Vm, version: int | None = None) -> str | None:
    """The address to connect to. One that other VMs have too might lead to any of them."""
    own = (held for held in addresses(vm) if not held["shared_with"] and not ipaddress.ip_address(held["address"]).is_link_local)
    return next((held["address"] for held in own if version in (None, held["version"])), None)


def pending_changes(vm: Vm) -> str:
    """Empty if the cluster names none."""
    return ", ".join(f"{setting['name']}: {setting['running']} to {setting['next']}" for setting in vm["status"]["pending_settings"])


def difference(name: str, before: Vm | None, after: Vm | None) -> dict[str, Any]:
    """In the form of Ansible's --diff."""
    sides = [{"power": power(vm), "spec": vm["spec"]} if vm else {} for vm in (before, after)]
    if not (before and after):
        # All of it is printed, and most fields are empty.
        sides = [_without_empty(side) for side in sides]
    return {"before_header": f"vm/{name}", "after_header": f"vm/{name}", "before": sides[0], "after": sides[1]}


def _without_empty(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_empty(inner) for key, inner in value.items() if inner}
    return [_without_empty(item) for item in value] if isinstance(value, list) else value
