"""A cluster of one whole host, which an emulated server joins as a hypervisor."""

from typing import Any

from .host import Host
from .process import pvc, wait_for
from .server import Server

# Seconds for anything that the server does. It is much slower than a real one.
PATIENCE = 600


def status(first: Host, server: Server) -> Any:
    return pvc("node info", server.name, on=first)["status"]


def wait_until_usable(first: Host, server: Server) -> None:
    def is_usable() -> bool:
        now = status(first, server)
        return now.get("reachability", "").endswith("_REACHABLE") and bool(now.get("machines")) and not now.get("problem")

    wait_for(f"{server.name} can run VMs", is_usable, within=PATIENCE, every=2)


def a_cluster_is_made(first: Host) -> None:
    first.pvc_seconds, first.pvc_options = PATIENCE, ["--timeout", PATIENCE]
    first.lab.power_on(first)
    first.lab.install(first)
    first.run("pvc-bootstrap", "init", "--cluster", "kvm", "--address", first.address, "--virt-type", "qemu", within=120)


def the_server_joins(first: Host, server: Server, *options: str) -> None:
    """With the default virtualisation type, the checks must find KVM."""
    token = pvc("token join", on=first)["secret"]
    cluster = ["--coordinator", first.address, "--token", token]
    server.run("pvc-bootstrap", "join", "--address", server.address, *cluster, *options, within=PATIENCE)
    wait_until_usable(first, server)
