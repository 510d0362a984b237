"""Whole Debian hosts with systemd as their first process, in systemd-nspawn, side by side in one network.

    with Lab(packages="target/test-packages") as lab:
        hv12 = lab.host("hv12", "bookworm")
        hv13 = lab.host("hv13", "trixie")
        lab.power_on(hv12, hv13)
        lab.install(hv12, hv13)
        hv12.run("systemctl", "is-active", "libvirtd")

Each host has the file system that scripts/debian-root.sh makes of its release, with a layer of its own in memory, an address, and
/srv/pvc, which all hosts share. PVC comes from its Debian packages. Everything ends with the lab.

Needs root, and the packages systemd-container and mmdebstrap. Nothing here knows what a host is used for.
"""

import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

from .paths import CHECKOUT
from .process import RigError, command, wait_for

SHARED = "/srv/pvc"
PACKAGES = "/srv/packages"  # where hosts see the packages
SWITCH_MAC = "52:54:00:91:00:01"
BOOT_SECONDS = 60
REBOOT = 133  # what systemd-nspawn ends with when its host asked for one


def in_parallel(work, hosts):
    with ThreadPoolExecutor() as threads:
        list(threads.map(work, hosts))


class Host:
    """One host. Made by a lab."""

    # For scripts/debian-root.sh.
    root_options: tuple[str, ...] = ()

    def __init__(self, lab, name, release, number):
        self.lab, self.name, self.release = lab, name, release
        self.address = f"10.91.0.{number}"
        self.netns = f"{lab.hub}-{number}"
        self.folder = lab.folder / name
        self.root = self.folder / "root"
        self.nspawn = None
        # The time limit and the global options of each `pvc` that runs on it.
        self.pvc_seconds, self.pvc_options = 120, []

    def entering(self):
        """The beginning of a command that runs inside the host."""
        enter = ["nsenter", "-t", self.leader(), "-m", "-u", "-i", "-n", "-p", "-C", "-r", "-w"]
        path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        return [*enter, "env", "-i", path, "HOME=/root"]

    def run(self, *words, within=60, check=True):
        """Runs a program inside the host and gives its stdout."""
        return command(*self.entering(), *words, within=within, check=check)

    def succeeds(self, *words):
        try:
            self.run(*words)
            return True
        except RigError:
            return False

    def install(self, *packages):
        quiet = ["apt-get", "-q", "-y", "--no-install-recommends", "--allow-downgrades", "install"]
        return self.run("env", "DEBIAN_FRONTEND=noninteractive", *quiet, *packages, within=120)

    def journal(self, unit, lines=60):
        return self.run("journalctl", "--no-pager", "-o", "cat", "-n", lines, "-u", unit)

    def whole_journal(self):
        journalctl = ["journalctl", "--no-pager", "-o", "short-precise"]
        if self.is_on():
            return self.run(*journalctl, check=False)
        return command(*journalctl, "--directory", self.root / "var/log/journal", check=False)

    def leader(self):
        """The process that is number 1 in the host."""
        if not self.is_on():
            raise RigError(f"{self.name} is off")
        children = pathlib.Path(f"/proc/{self.nspawn.pid}/task/{self.nspawn.pid}/children").read_text().split()
        for pid in children:
            if pathlib.Path(f"/proc/{pid}/comm").read_text().strip() == "systemd":
                return pid
        raise RigError(f"{self.name} has not begun to boot")

    def is_on(self):
        return self.nspawn is not None and self.nspawn.poll() is None

    def prepare(self):
        """Its disk, once."""
        if self.root.exists():
            return
        base = command(CHECKOUT / "scripts/debian-root.sh", *self.root_options, self.release, within=1200).strip()
        layer = self.folder / "layer"
        layer.mkdir(parents=True)
        command("mount", "-t", "tmpfs", "-o", "size=2G,mode=755", "tmpfs", layer)
        for part in ("upper", "work"):
            (layer / part).mkdir()
        self.root.mkdir()
        options = f"lowerdir={base},upperdir={layer}/upper,workdir={layer}/work"
        command("mount", "-t", "overlay", "overlay", "-o", options, self.root)
        etc = self.root / "etc"
        (etc / "hostname").write_text(f"{self.name}\n")
        # Without a machine ID, systemd would use the UUID of the machine's board, and all hosts would have the same
        # one.
        (etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (etc / "hosts").write_text("127.0.0.1 localhost\n")
        (self.root / "var/log/journal").mkdir(exist_ok=True)
        # sudo forbids core files, and root in a container can't allow them again, as libvirt of Debian 13 would for QEMU.
        if (etc / "libvirt/qemu.conf").exists():
            with open(etc / "libvirt/qemu.conf", "a") as settings:
                settings.write("max_core = 0\n")
        # With a read-only /sys, networkd does not wait for udev.
        start = "mount -o remount,bind,ro /sys && exec /usr/lib/systemd/systemd-networkd"
        drop_in = etc / "systemd/system/systemd-networkd.service.d/lab.conf"
        drop_in.parent.mkdir()
        drop_in.write_text(f"[Service]\nExecStart=\nExecStart=+/usr/bin/unshare --mount sh -c '{start}'\n")

    def power_on(self):
        """Returns before it has booted: see Lab.power_on."""
        self.prepare()
        self.plug_in()
        binds = [f"--bind={self.lab.shared}:{SHARED}", "--bind=/dev/net/tun"]
        binds.append(f"--bind-ro={self.lab.packages}:{PACKAGES}")
        # nspawn mounts /sys before it enters the host's network, so /sys would list the NICs of the machine.
        words = ["nsenter", f"--net=/run/netns/{self.netns}"]
        words += ["systemd-nspawn", "--quiet", "--directory", self.root, "--boot", "--machine", self.netns]
        words += ["--register=no", f"--network-namespace-path=/run/netns/{self.netns}", "--capability=all", *binds]
        environment = os.environ | {
            "SYSTEMD_NSPAWN_API_VFS_WRITABLE": "1",  # sysctls as on a host
            "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1",
            "SYSTEMD_SECCOMP": "0",
        }
        if not os.path.exists("/run/systemd/system"):
            words.append("--keep-unit")
        with open(self.folder / "console.log", "ab") as console:
            self.nspawn = subprocess.Popen(
                [str(word) for word in words],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                env=environment,
                start_new_session=True,
                preexec_fn=self.own_cgroup,
            )

    def add_packages(self, names: Iterable[str]) -> None:
        """Between `prepare` and its boot. From the machine's package mirror, which the host itself can't reach."""
        command("mount", "-o", "remount,size=6G", self.folder / "layer")
        command("cp", "--remove-destination", "/etc/resolv.conf", self.root / "etc/resolv.conf")
        apt = ["chroot", self.root, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q"]
        command(*apt, "update", within=120)
        command(*apt, "install", "-y", "--no-install-recommends", *names, within=600)

    def own_cgroup(self):
        """Without systemd on the machine all hosts would share one."""
        for hierarchy in ("systemd", "unified"):
            at = pathlib.Path("/sys/fs/cgroup") / hierarchy
            if not os.path.exists("/run/systemd/system") and at.is_dir():
                (at / self.netns).mkdir(exist_ok=True)
                (at / self.netns / "cgroup.procs").write_text(str(os.getpid()))

    def plug_in(self):
        self.plug_in_cable()
        command("ip", "-n", self.netns, "link", "set", "eth0", "up")
        command("ip", "-n", self.netns, "address", "add", f"{self.address}/24", "dev", "eth0")

    def plug_in_cable(self):
        """A network namespace of its own, new at each start: what a host has made there ends with its power."""
        command("ip", "netns", "del", self.netns, check=False)
        command("ip", "-n", self.lab.hub, "link", "del", self.netns, check=False)
        command("ip", "netns", "add", self.netns)
        ends = ["name", self.netns, "netns", self.lab.hub, "type", "veth", "peer", "name", "eth0", "netns", self.netns]
        command("ip", "link", "add", *ends)
        command("ip", "-n", self.lab.hub, "link", "set", self.netns, "master", "switch", "up")
        command("ip", "-n", self.netns, "link", "set", "lo", "up")

    def booted(self):
        state = self.run("systemctl", "is-system-running", check=False).strip()
        return state if state in ("running", "degraded") else None

    def wait_until_off(self, within=60):
        """Waits until it has shut down; answers whether it wants to be started again."""
        try:
            return self.nspawn.wait(within) == REBOOT
        except subprocess.TimeoutExpired:
            raise RigError(f"{self.name} still runs after {within} s") from None

    def pull_the_plug(self):
        if self.is_on():
            command("ip", "-n", self.lab.hub, "link", "set", self.netns, "down", check=False)
            try:
                os.kill(int(self.leader()), signal.SIGKILL)
            except (RigError, ProcessLookupError):
                self.nspawn.kill()
            self.nspawn.wait(30)

    def remove(self):
        self.pull_the_plug()
        command("ip", "netns", "del", self.netns, check=False)
        for at in (self.root, self.folder / "layer"):
            if os.path.ismount(at):
                command("umount", "--recursive", "--lazy", at, check=False)
        for hierarchy in ("systemd", "unified"):
            top = pathlib.Path("/sys/fs/cgroup") / hierarchy / self.netns
            for group, _, _ in os.walk(top, topdown=False):
                try:
                    os.rmdir(group)
                except OSError:
                    pass  # something of the host is still ending


class Lab:
    """Hosts, the switch between them, and the folder that they share."""

    def __init__(self, packages):
        self.packages = (CHECKOUT / packages).resolve()
        self.hub = f"real{os.getpid() % 1_000_000}"
        self.hosts = []

    def __enter__(self):
        if os.geteuid() != 0:
            raise RigError("whole hosts need root")
        if not list(self.packages.glob("pvcd_*.deb")):
            raise RigError(f"{self.packages} has no packages: the fixture `packages` builds them")
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="pvc-real-hosts-"))
        self.shared = self.folder / "shared"
        self.shared.mkdir()
        command("ip", "netns", "add", self.hub)
        # Without an address of its own, a bridge takes a port's, and so changes it when that host reboots.
        command("ip", "-n", self.hub, "link", "add", "switch", "address", SWITCH_MAC, "type", "bridge", "forward_delay", "0")
        command("ip", "-n", self.hub, "link", "set", "switch", "up")
        return self

    def host(self, name, release):
        host = Host(self, name, release, 11 + len(self.hosts))
        self.hosts.append(host)
        return host

    def power_on(self, *hosts):
        """Switches hosts on and waits until all have booted."""
        in_parallel(lambda host: host.prepare(), hosts)
        for host in hosts:
            host.power_on()
        for host in hosts:
            wait_for(f"{host.name} boots", host.booted, within=BOOT_SECONDS)

    def install(self, *hosts):
        """Installs the packages. Everything that they depend on is part of the hosts' disks."""
        packages = [f"{PACKAGES}/{path.name}" for path in sorted(self.packages.glob("*.deb"))]
        in_parallel(lambda host: host.install(*packages), hosts)

    def keep_logs(self, folder):
        """The consoles and the journals."""
        for console in self.folder.glob("*/console.log"):
            shutil.copy(console, folder / f"{console.parent.name}-console.log")
        for host in self.hosts:
            (folder / f"{host.name}.log").write_text(host.whole_journal())

    def __exit__(self, *_):
        for host in self.hosts:
            host.remove()
        command("ip", "netns", "del", self.hub, check=False)
        shutil.rmtree(self.folder, ignore_errors=True)
