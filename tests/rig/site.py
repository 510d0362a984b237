"""A workstation, a package mirror, and servers with sshd, two NICs and fixed addresses. They have what PVC needs, but not PVC.

eth0 is in the site's network, with the default route. Only the servers have eth1.
"""

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Iterator

from .host import PACKAGES, SHARED, Host, Lab
from .process import command

ROUTER = "10.91.0.1"
FLOATING = "10.91.0.250"
PRIVATE = "10.92.0"
# For sudo, where that needs one. The workstation has it in the file `password`.
PASSWORD = "sesame and 'more'"
APT = ("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q", "-y", "--no-install-recommends")


class Machine(Host):
    """The workstation, or a server."""

    def __init__(self, lab: Lab, name: str, release: str, number: int) -> None:
        super().__init__(lab, name, release, number)
        self.number = number
        self.is_server = name != "workstation"
        self.disk = f"{SHARED}/{name}.img"
        # Its own system gives the NICs their addresses.
        self.configures_itself = False

    def plug_in(self) -> None:
        super().plug_in()
        command("ip", "-n", self.netns, "route", "add", "default", "via", ROUTER)
        if not self.is_server:
            return
        port = f"private{self.number}"
        command("ip", "-n", self.lab.hub, "link", "del", port, check=False)
        command("ip", "-n", self.lab.hub, "link", "add", port, "type", "veth", "peer", "name", "eth1", "netns", self.netns)
        command("ip", "-n", self.lab.hub, "link", "set", port, "master", "private", "up")
        command("ip", "-n", self.netns, "address", "add", f"{PRIVATE}.{self.number}/24", "dev", "eth1")
        command("ip", "-n", self.netns, "link", "set", "eth1", "up")
        for nic in ("eth0", "eth1") if self.configures_itself else ():
            command("ip", "-n", self.netns, "address", "flush", "dev", nic)

    def pull_the_plug(self) -> None:
        command("ip", "-n", self.lab.hub, "link", "set", f"private{self.number}", "down", check=False)
        super().pull_the_plug()

    def shell(self, line: str, within: int = 120) -> str:
        """Gives stdout and stderr."""
        return str(self.run("sh", "-c", f"exec 2>&1; cd; {line}", within=within))


def mirror_of(machine: Machine) -> str:
    """The server of a machine's first package source. It replaces the servers of the others."""
    sources = machine.root / "etc/apt/sources.list"
    server = re.compile(r"(?<=http://)[^/]+")
    first: str = server.findall(sources.read_text())[0]
    sources.write_text(server.sub(first, sources.read_text()))
    return first


@contextlib.contextmanager
def relay(lab: Lab, mirror: str, port: int = 80) -> Iterator[None]:
    """Connects a port of the site's router with the package mirror of this machine."""
    socket = lab.folder / "mirror"
    outside = ["socat", f"UNIX-LISTEN:{socket},fork", f"TCP:{mirror}:80"]
    inside = ["ip", "netns", "exec", lab.hub, "socat", f"TCP-LISTEN:{port},bind={ROUTER},fork", f"UNIX-CONNECT:{socket}"]
    relays = [subprocess.Popen(words, stderr=subprocess.DEVNULL, start_new_session=True) for words in (outside, inside)]
    try:
        yield
    finally:
        for process in relays:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class Site:
    server_type: type[Machine] = Machine
    mirror_port = 80

    def __init__(self, lab: Lab, releases: list[str]) -> None:
        self.lab = lab
        command("ip", "-n", lab.hub, "address", "add", f"{ROUTER}/24", "dev", "switch")
        command("ip", "-n", lab.hub, "link", "add", "private", "up", "type", "bridge", "forward_delay", "0")
        self.workstation = Machine(lab, "workstation", "bookworm", 10)
        self.servers = [self.server_type(lab, f"hv{index + 1}", release, 11 + index) for index, release in enumerate(releases)]
        lab.hosts.extend([self.workstation, *self.servers])
        self.workstation.prepare()
        self.mirror = mirror_of(self.workstation)

    def services(self) -> contextlib.AbstractContextManager[None]:
        """What the router provides."""
        return relay(self.lab, self.mirror, self.mirror_port)

    def configure_apt(self, machine: Machine) -> None:
        """Before its first boot."""

    def reinstall(self, server: Machine) -> None:
        """It gets a new system, and keeps its spare disk."""
        server.remove()
        server.root.rmdir()
        (server.folder / "layer").rmdir()
        self.set_up_server(server)

    def set_up(self) -> None:
        self.set_up_workstation()
        for server in self.servers:
            self.set_up_server(server)

    def boot(self, machine: Machine, *packages: str) -> None:
        """With a new system."""
        machine.prepare()
        command("mount", "-o", "remount,size=8G", machine.folder / "layer")
        names = "".join(f"{other.address} {other.name}\n" for other in self.lab.hosts)
        (machine.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{ROUTER} {mirror_of(machine)}\n{names}")
        self.configure_apt(machine)
        self.lab.power_on(machine)
        machine.run(*APT, "update", within=300)
        machine.run(*APT, "install", *packages, within=600)

    def set_up_workstation(self) -> None:
        package = next(self.lab.packages.glob("pvc_*.deb")).name
        self.boot(self.workstation, "openssh-client", f"{PACKAGES}/{package}")
        self.workstation.shell(f"mkdir -p target && ln -s {PACKAGES} target/packages")
        self.workstation.shell("mkdir -p .ssh && ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
        config = "StrictHostKeyChecking accept-new\nConnectTimeout 20\nHost hv3\n  User operator1\n"
        (self.workstation.root / "root/.ssh/config").write_text(config)
        (self.workstation.root / "root/password").write_text(f"{PASSWORD}\n")

    def set_up_server(self, server: Machine) -> None:
        """hv3 is reached as a user with sudo, the others as root."""
        self.boot(server, "openssh-server", "sudo")
        (self.lab.shared / "key").write_text((self.workstation.root / "root/.ssh/id_ed25519.pub").read_text())
        server.shell("useradd -m operator1 && echo 'operator1 ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/operator1")
        home = "/home/operator1" if server.name == "hv3" else "/root"
        server.shell(f"install -D -m 644 {SHARED}/key {home}/.ssh/authorized_keys && truncate -s 20G {server.disk}")
        self.workstation.shell(f"ssh-keygen -R {server.name} || true")
