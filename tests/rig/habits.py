"""Ordinary servers on which somebody has installed netplan, NetworkManager or Docker, in a site that has only a proxy to the outside."""

from .ordinary import OrdinaryServer, OrdinarySite
from .process import wait_for
from .site import APT, ROUTER, Machine

PROXY_PORT = 3128
ONLY_LOOPBACK = "auto lo\niface lo inet loopback\n"


class SiteWithHabits(OrdinarySite):
    # A web server also answers a proxy's requests, which name the whole URL.
    mirror_port = PROXY_PORT

    def configure_apt(self, machine: Machine) -> None:
        (machine.root / "etc/apt/apt.conf").write_text(f'Acquire::http::Proxy "http://{ROUTER}:{PROXY_PORT}";\n')

    def set_up(self) -> None:
        self.set_up_workstation()
        for server in self.servers:
            self.set_up_server(server)
            server.run(*APT, "update", within=300)
            # All programs get the proxy, also those that must not use it.
            variables = (f"{name}=http://{ROUTER}:{PROXY_PORT}\n" for name in ("http_proxy", "https_proxy"))
            (server.root / "etc/environment").write_text("".join(variables))
        first, second, third = self.ordinary_servers()
        self.use_netplan(first)
        self.use_network_manager(second)
        self.run_docker(third)

    def use_netplan(self, server: OrdinaryServer) -> None:
        """As in Debian's cloud images."""
        server.run(*APT, "install", "netplan.io", "systemd-resolved", within=600)
        settings = server.root / "etc/netplan/50-site.yaml"
        settings.write_text(f"network: {{version: 2, ethernets: {{{server.nic}: {{dhcp4: true, dhcp-identifier: mac}}}}}}\n")
        settings.chmod(0o600)
        self.reboot_without_ifupdown(server)

    def use_network_manager(self, server: OrdinaryServer) -> None:
        server.run(*APT, "install", "network-manager", within=600)
        # NetworkManager leaves veth devices alone, unless a read-only /sys makes it ignore udev.
        profile = f"[connection]\nid=site\ntype=ethernet\ninterface-name={server.nic}\n[ipv4]\nmethod=auto\n[ipv6]\nmethod=ignore\n"
        settings = server.root / "etc/NetworkManager/system-connections/site.nmconnection"
        settings.write_text(profile)
        settings.chmod(0o600)
        drop_in = server.root / "etc/systemd/system/NetworkManager.service.d/lab.conf"
        drop_in.parent.mkdir()
        start = "mount -o remount,bind,ro /sys && exec /usr/sbin/NetworkManager --no-daemon"
        drop_in.write_text(f"[Service]\nExecStart=\nExecStart=+/usr/bin/unshare --mount sh -c '{start}'\n")
        self.reboot_without_ifupdown(server)

    def run_docker(self, server: OrdinaryServer) -> None:
        (server.root / "etc/docker").mkdir(exist_ok=True)
        # The host's root is an overlay already.
        (server.root / "etc/docker/daemon.json").write_text('{"storage-driver": "vfs"}')
        # A new network namespace may have it from this machine. Docker drops forwarded packets only if it has turned it on.
        server.run("sysctl", "net.ipv4.ip_forward=0")
        server.run(*APT, "install", "docker.io", within=600)
        server.run("systemctl", "start", "docker")
        assert "-P FORWARD DROP" in server.run("iptables", "-S", "FORWARD")

    def reboot_without_ifupdown(self, server: OrdinaryServer) -> None:
        (server.root / "etc/network/interfaces").write_text(ONLY_LOOPBACK)
        server.pull_the_plug()
        self.lab.power_on(server)
        wait_for("its lease", lambda: "dynamic" in server.run("ip", "-4", "address", "show", server.nic), within=60)
        wait_for("the name server", lambda: server.succeeds("getent", "hosts", self.mirror), within=60)
