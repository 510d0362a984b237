"""A cluster of whole hosts that `pvc cluster upgrade` upgrades from the repository in their shared directory."""

from typing import Any

from .host import SHARED, Host
from .process import pvc, wait_for
from .repository import subscribe

PORT = 7741


def version(host: Host) -> str:
    return str(host.run("dpkg-query", "--show", "--showformat=${Version}", "pvcd")).strip()


def guests(host: Host) -> set[str]:
    """The processes of its guests."""
    return set(host.run("pidof", "qemu-system-x86_64", check=False).split())


def use_repository(host: Host) -> None:
    """The hosts reach no other one."""
    apt = host.root / "etc/apt"
    (apt / "sources.list").write_text("")
    for other in (apt / "sources.list.d").iterdir():
        other.unlink()
    subscribe(host)


def form_cluster(hosts: list[Host]) -> None:
    """The hosts have their packages. All become coordinators."""
    first, *others = hosts
    (first.lab.shared / "volumes").mkdir()
    given = ["--virt-type", "qemu", "--storage", f"shared={SHARED}/volumes"]
    first.run("pvc-bootstrap", "init", "--cluster", "upgrades", "--address", first.address, *given, within=120)
    for host in others:
        token = pvc("token join", on=first)["secret"]
        join = ["--role", "coordinator", "--address", host.address, "--coordinator", f"{first.address}:{PORT}", "--token", token]
        host.run("pvc-bootstrap", "join", *join, *given, within=120)
    for host in hosts:
        use_repository(host)

    def all_vote() -> bool:
        status = pvc("cluster status", on=first)
        return len([member for member in status["members"] if member.get("voter")]) == len(hosts) and status["level"] >= 2

    wait_for("all hosts vote, and the feature level has risen", all_vote, within=60)


def ended(host: Host, task: str) -> Any:
    found = pvc("task info", task, on=host)
    return None if found["state"] == "TASK_STATE_RUNNING" else found


def begin(host: Host, *words: str) -> str:
    return str(pvc("cluster upgrade --no-wait", *words, on=host)["meta"]["name"])


def succeeds(host: Host, task: str) -> None:
    end: Any = wait_for(f"task {task} ends", lambda: ended(host, task), within=600, every=1)
    assert end["state"] == "TASK_STATE_SUCCEEDED", f"{end['kind']} of {end['subject']} did not succeed: {end['message']}"
