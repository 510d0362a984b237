"""Servers as Debian's installer leaves them: one NIC with an address from DHCP, sudo with a password, and nothing that PVC needs.

Each has another name for its NIC. hv1 greets at each login. hv2 has ufw. hv3 lists the installation disc as a source, and its spare disk
has a file system.
"""

import contextlib
import subprocess
from collections.abc import Iterator

from .host import SHARED, Lab
from .process import command, wait_for
from .site import APT, PASSWORD, ROUTER, Machine, Site, mirror_of, relay

USER = "admin1"
DOMAIN = "site.example"
SUBNET = "10.91.0.0/24"
NICS = ["eno1", "enp3s0", "ens18"]
DISC = "deb cdrom:[Debian GNU/Linux]/ stable main\n"


class OrdinaryServer(Machine):
    root_options = ("--ordinary",)

    def __init__(self, lab: Lab, name: str, release: str, number: int) -> None:
        super().__init__(lab, name, release, number)
        self.nic = NICS[(number - 11) % len(NICS)]
        self.mac = f"52:54:00:91:00:{number:02x}"

    def plug_in(self) -> None:
        self.plug_in_cable()
        command("ip", "-n", self.netns, "link", "set", "eth0", "name", self.nic, "address", self.mac)


class OrdinarySite(Site):
    server_type = OrdinaryServer

    @contextlib.contextmanager
    def services(self) -> Iterator[None]:
        """The router's package mirror, DHCP and DNS. The servers' addresses are reserved."""
        words = ["dnsmasq", "--keep-in-foreground", "--conf-file=", "--pid-file=", "--no-resolv", "--no-hosts", "--no-ping"]
        words += [f"--address=/{self.mirror}/{ROUTER}", f"--domain={DOMAIN}", f"--dhcp-leasefile={self.lab.folder}/leases"]
        words += ["--dhcp-range=10.91.0.100,10.91.0.199,1h", "--dhcp-authoritative", "--user=root"]
        words += [f"--dhcp-host={server.mac},{server.address},{server.name}" for server in self.ordinary_servers()]
        dnsmasq = subprocess.Popen(["ip", "netns", "exec", self.lab.hub, *words])
        try:
            with relay(self.lab, self.mirror, self.mirror_port):
                yield
        finally:
            dnsmasq.kill()
            dnsmasq.wait()

    def ordinary_servers(self) -> list[OrdinaryServer]:
        return [server for server in self.servers if isinstance(server, OrdinaryServer)]

    def set_up_workstation(self) -> None:
        super().set_up_workstation()
        (self.workstation.root / "root/.ssh/config").write_text(f"StrictHostKeyChecking accept-new\nUser {USER}\n")

    def set_up_server(self, server: Machine) -> None:
        assert isinstance(server, OrdinaryServer)
        server.prepare()
        command("mount", "-o", "remount,size=8G", server.folder / "layer")
        mirror_of(server)
        self.configure_apt(server)
        etc = server.root / "etc"
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {server.name}\n")
        (etc / "resolv.conf").write_text("")
        # Debian writes allow-hotplug, but the boot does not wait for such a NIC.
        (etc / "network/interfaces").write_text(f"auto lo {server.nic}\niface lo inet loopback\niface {server.nic} inet dhcp\n")
        self.lab.power_on(server)
        wait_for("the name server", lambda: server.succeeds("getent", "hosts", self.mirror), within=60)
        (self.lab.shared / "key").write_text((self.workstation.root / "root/.ssh/id_ed25519.pub").read_text())
        server.shell(f"useradd -m -s /bin/bash -G sudo {USER} && install -D -m 644 {SHARED}/key /home/{USER}/.ssh/authorized_keys")
        command(*server.entering(), "chpasswd", text=f"{USER}:{PASSWORD}\n")
        server.shell(f"truncate -s 20G {server.disk}")
        self.workstation.shell(f"ssh-keygen -R {server.name} || true")

    def set_up(self) -> None:
        super().set_up()
        greeting, guarded, used = self.servers[:3]
        (greeting.root / f"home/{USER}/.bashrc").write_text("echo 'Welcome to {hv1}'\n")
        guarded.run(*APT, "update", within=300)
        guarded.run(*APT, "install", "ufw", within=600)
        guarded.shell("ufw logging off && ufw allow 22/tcp && ufw --force enable")
        with open(used.root / "etc/apt/sources.list", "a") as sources:
            sources.write(DISC)
        used.shell(f"mkfs.ext4 -q {used.disk}")

    def follow_the_advice(self, refusal: str) -> None:
        """Does what the first `pvc cluster create` asks for, and what its plan will ask for."""
        _, guarded, used = self.servers[:3]
        assert f"`ufw allow from {SUBNET}`" in refusal, refusal
        guarded.shell(f"ufw allow from {SUBNET}")
        guarded.shell("ufw allow in on vmbr+ && ufw route allow in on vmbr+ && ufw route allow out on vmbr+")
        assert "remove the source `cdrom:` from /etc/apt/sources.list" in refusal, refusal
        used.shell("sed -i /cdrom:/d /etc/apt/sources.list")
