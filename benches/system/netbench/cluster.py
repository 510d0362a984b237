"""The local cluster that is measured, and its guests, by the programs that people use."""

import json
import re
import subprocess

from rig.process import RigError, pvc, wait_for

from . import probe

SHARED = "/var/lib/pvc/volumes/shared"
ECHO_PORT = 7
SHELL_PORT = 2323
POLLING = {"within": 120, "every": 0.1}


class Cluster:
    """Four hosts: three coordinators, and hv4, a plain hypervisor."""

    HOSTS = ("hv1", "hv2", "hv3", "hv4")
    COORDINATORS = HOSTS[:3]

    def __init__(self, hosts):
        self.hosts, self.name = hosts, hosts.folder.name
        self.seen = self.status()
        # An IPv4 and an IPv6 address.
        self.outside = [address.split("/")[0] for address in self.seen["router"]["behind"]]

    def local(self, *words):
        return checked([*self.hosts.command.split(), *words])

    def status(self):
        return self.hosts.status()

    def namespace(self, host):
        return f"pvc-{self.name}-{host}"

    @property
    def router(self):
        return self.namespace("router")

    def router_says(self, show):
        """FRRouting's answer on the router, as JSON."""
        return json.loads(checked(["vtysh", "--vty_socket", f"/run/{self.router}", "-c", f"{show} json"]) or "{}")

    def inside(self, host, *words):
        """What a program on a host says."""
        return self.local("exec", host, *words)

    def begin(self, host, *words):
        """A program on a host that goes on by itself."""
        command = [*self.hosts.command.split(), "exec", host]
        return subprocess.Popen([*command, *words], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)

    def primary(self):
        return pvc("cluster", "status").get("primary", {}).get("node", "")

    def settled_primary(self):
        """The primary, once it has taken over all of its role."""

        def look():
            primary = pvc("cluster", "status").get("primary", {})
            return primary.get("node") if primary.get("phase", "").endswith("HOLDING") else None

        return wait_for("a primary that holds its role", look, **POLLING)

    def address(self, host):
        """In the cluster's network."""
        return next(known["address"] for known in self.seen["hosts"] if known["host"] == host)

    def upstream_addresses(self, host):
        """IPv4 and IPv6, in the upstream network."""
        known = next(known for known in self.seen["hosts"] if known["host"] == host)
        return known["upstream_address"], known["upstream_address_v6"]


def checked(command, patience=180, codes=(0,)):
    """What a program says that ends with one of these codes."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=patience)
    if done.returncode not in codes:
        said = (done.stderr or done.stdout).strip()[-600:]
        raise RigError(f"{' '.join(command[1:])[:200]}: {said}")
    return done.stdout


def dig(namespace, server, *question):
    """The answer's lines, short for one name and whole for a zone; none where the server refuses."""
    words = ["dig", f"@{server}", "+time=2", "+tries=2", "+noall", "+answer"]
    words += [] if "AXFR" in question else ["+short"]
    enter = ["ip", "netns", "exec", namespace] if namespace else []
    done = checked([*enter, *words, *question], codes=(0, 9))
    return [line for line in done.splitlines() if line and not line.startswith(";")]


class Guest:
    """A VM with the little guest in it, which asks DHCP."""

    def __init__(self, cluster, name, network, host):
        self.cluster = cluster
        self.name = name
        self.network = network
        self.home = host
        self.v4 = self.v6 = None

    def define(self):
        at = f"{SHARED}/guest"
        words = f"console=ttyS0 quiet pvc.name={self.name} pvc.dhcp6 pvc.echo={ECHO_PORT} pvc.shell={SHELL_PORT}"
        boot = ["--kernel", f"{at}/vmlinuz", "--initrd", f"{at}/initramfs.cpio", "--cmdline", words]
        nic = ["--nic", f"network={self.network}"]
        pvc("vm", "define", self.name, "--vcpus", "1", "--memory", "128M", *nic, *boot)

    def start(self):
        pvc("vm", "start", self.name, "--node", self.home)

    def addresses(self):
        """What it was lent; None as long as one of the families is missing."""
        leases = pvc("network", "lease", "list", str(self.network)).get("leases", [])
        lent = [lease["address"] for lease in leases if lease.get("hostname") == self.name]
        self.v4 = next((address for address in lent if "." in address), None)
        self.v6 = next((address for address in lent if ":" in address), None)
        return (self.v4, self.v6) if self.v4 and self.v6 else None

    def has_set(self):
        """The addresses that it says it has."""
        return set(re.findall(r"inet6? (\S+)/", self.shell("ip -o addr show scope global")))

    def node(self):
        return pvc("vm", "info", self.name)["status"]["placement"]["node"]

    # Ping from the address behind the router, because there is no route back to the router's own link.
    def ping(self, v6=False):
        return probe.Ping(self.cluster.router, self.v6 if v6 else self.v4, self.cluster.outside[v6])

    def echo(self):
        return probe.Echo(self.cluster.router, self.v4, ECHO_PORT, self.cluster.outside[0])

    def answers(self, patience=2.0):
        """Whether one ping from outside is answered in time."""
        return probe.answers_ping(self.cluster.router, self.v4, self.cluster.outside[0], patience)

    def shell(self, script):
        """What its open shell says, asked through the gateway."""
        return probe.shell(self.cluster.router, self.v4, SHELL_PORT, script)

    def migrate(self, host):
        pvc("vm", "migrate", self.name, "--node", host)
