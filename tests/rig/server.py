"""An installed Debian server in QEMU, as a host of a lab. It has what hosts in systemd-nspawn lack: Debian's own kernel with KVM,
AppArmor, bonds and VLANs, and two NICs, an IOMMU, a spare PCI device and a watchdog.

    with Lab(packages="target/test-packages") as lab:
        server = Server(lab, "hv2", "trixie")
        server.boot()
        server.run("ls", "/dev/kvm")

Its processor is always emulated, so the test machine needs no KVM. Commands do not use its network, and work while that is broken.
"""

import fcntl
import os
import pathlib
import select
import shutil
import struct
import subprocess
import threading
import uuid
from typing import Any, Self

from .channel import AGENT_UNIT, Channel
from .host import PACKAGES, SHARED, Host, Lab
from .paths import CHECKOUT
from .process import RigError, command

BOOT_SECONDS = 900
NICS = ("eth0", "eth1")
# The vendor and product of QEMU's device "edu", for which Linux has no driver.
SPARE_DEVICE = "1234:11e8"
KERNEL_OPTIONS = [
    "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 intel_iommu=on iommu=pt",
    # The chipset has a watchdog too, and /dev/watchdog would be whichever is found first.
    "modprobe.blacklist=iTCO_wdt",
    # These save time, and let the kernel boot on a busy test machine.
    "mitigations=off no_timer_check tsc=reliable nowatchdog cryptomgr.notests systemd.default_timeout_start_sec=600",
]
# From linux/if_tun.h.
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
# A VLAN's tag follows the two MAC addresses.
TAG_AT = 12


def emulator() -> list[str]:
    """Debian 13's QEMU, started from that release's file system. So the hardware is the same on every test machine."""
    root = command(CHECKOUT / "scripts/debian-root.sh", "trixie", within=1200).strip()
    libraries = f"{root}/usr/lib/x86_64-linux-gnu"
    loader = ["env", f"QEMU_MODULE_DIR={libraries}/qemu", f"{libraries}/ld-linux-x86-64.so.2", "--library-path", libraries]
    return [*loader, f"{root}/usr/bin/qemu-system-x86_64", "-L", f"{root}/usr/share/qemu", "-L", f"{root}/usr/share/seabios"]


class Server(Host):
    """ifupdown gives eth0 its address, as after Debian's installer. PVC's packages are installed."""

    def __init__(self, lab: Lab, name: str, release: str, more_packages: tuple[str, ...] = ()) -> None:
        self.more_packages = more_packages
        self.number = 11 + len(lab.hosts)
        super().__init__(lab, name, release, self.number)
        lab.hosts.append(self)
        self.disk = self.folder / "disk.raw"
        self.qemu: subprocess.Popen[bytes] | None = None
        self.requests = 0

    def prepare(self) -> None:
        """Makes its disk, once. The packages are installed before the boot, because that is faster without emulation."""
        if self.disk.exists():
            return
        self.base = command(CHECKOUT / "scripts/debian-root.sh", "--server", self.release, within=1800).strip()
        layer = self.folder / "layer"
        for folder in (layer, self.root):
            folder.mkdir(parents=True)
        command("mount", "-t", "tmpfs", "tmpfs", layer)
        command("install", "-d", layer / "upper", layer / "work")
        command("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={self.base},upperdir={layer}/upper,workdir={layer}/work", self.root)
        if self.more_packages:
            self.add_packages(self.more_packages)
        mounts = {"shared": SHARED, "packages": PACKAGES}
        files = {
            "hostname": f"{self.name}\n",
            "hosts": f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n",
            "machine-id": f"{uuid.uuid4().hex}\n",
            "resolv.conf": "",
            "fstab": "".join(f"{tag} {at} 9p trans=virtio,msize=512000 0 0\n" for tag, at in mounts.items()),
            "network/interfaces": f"auto lo eth0\niface lo inet loopback\niface eth0 inet static\n\taddress {self.address}/24\n",
            "systemd/system/server-agent.service": AGENT_UNIT,
        }
        for name, text in files.items():
            (self.root / "etc" / name).write_text(text)
        shutil.copytree(pathlib.Path(__file__).parent, self.root / "opt/rig")
        command("systemctl", "--root", self.root, "enable", "server-agent")
        packages = [shutil.copy(next(self.lab.packages.glob(f"{name}_*.deb")), self.root / "tmp") for name in ("pvc", "pvcd")]
        inside = [f"/tmp/{pathlib.Path(package).name}" for package in packages]
        command("chroot", self.root, "dpkg", "--install", *inside, within=600)
        command("rm", *packages)
        command("mke2fs", "-q", "-t", "ext4", "-d", self.root, self.disk, "8G", within=600)
        command("umount", self.root, layer)

    def hardware(self) -> list[str]:
        # QEMU emulates AMD's virtualisation, but not Intel's. Intel's IOMMU works beside it.
        words = ["-nodefaults", "-display", "none", "-machine", "q35", "-accel", "tcg", "-cpu", "EPYC,+svm,+npt", "-m", "3G"]
        words += ["-uuid", str(uuid.uuid5(uuid.NAMESPACE_DNS, self.netns)), "-device", "intel-iommu,intremap=on,caching-mode=on"]
        words += ["-kernel", f"{self.base}/vmlinuz", "-initrd", f"{self.base}/initrd.img", "-append", " ".join(KERNEL_OPTIONS)]
        words += ["-drive", f"file={self.disk},format=raw,if=virtio,cache=unsafe", "-device", "virtio-rng-pci", "-device", "i6300esb"]
        for tag, folder in (("shared", self.lab.shared), ("packages", f"{self.lab.packages},readonly=on")):
            words += ["-virtfs", f"local,mount_tag={tag},security_model=none,path={folder}"]
        for index, nic in enumerate(NICS):
            words += ["-netdev", f"tap,id=cable{index},ifname={self.port(nic)},script=no,downscript=no", "-device"]
            # A bond sends LACP only through ports that know their speed.
            mac = f"52:54:00:91:{self.number:02x}:{index:02x}"
            words += [f"virtio-net-pci,id={nic},netdev=cable{index},mac={mac},speed=1000,duplex=full,romfile="]
        # Behind a port of its own, it has an IOMMU group of its own.
        words += ["-device", "pcie-root-port,id=spare,slot=1", "-device", "edu,bus=spare"]
        words += ["-chardev", f"file,id=console,path={self.folder}/console.log,append=on", "-serial", "chardev:console"]
        words += ["-chardev", f"socket,id=commands,path={self.folder}/commands,server=on,wait=off", "-device", "virtio-serial-pci"]
        words += ["-device", "virtserialport,chardev=commands,name=commands"]
        return [*words, "-qmp", f"unix:{self.folder}/monitor,server=on,wait=off"]

    def port(self, nic: str) -> str:
        """The switch's end of this NIC's cable."""
        return f"tap{self.number}-{nic}"

    def plug_in(self) -> None:
        for port in map(self.port, NICS):
            command("ip", "-n", self.lab.hub, "link", "del", port, check=False)
            command("ip", "-n", self.lab.hub, "tuntap", "add", port, "mode", "tap")
            command("ip", "-n", self.lab.hub, "link", "set", port, "master", "switch", "up")

    def power_on(self) -> None:
        self.prepare()
        self.plug_in()
        words = ["ip", "netns", "exec", self.lab.hub, *emulator(), *self.hardware()]
        with open(self.folder / "console.log", "ab") as log:
            self.qemu = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        self.commands, self.monitor = Channel(self.folder / "commands"), Channel(self.folder / "monitor")
        self.tell_qemu("qmp_capabilities")

    def boot(self) -> None:
        self.power_on()
        self.wait_until_booted()

    def wait_until_booted(self) -> None:
        self.run("systemctl", "is-system-running", "--wait", within=BOOT_SECONDS, check=False)
        self.run("udevadm", "settle")

    def reboot(self) -> None:
        self.run("systemd-run", "--on-active=1", "--timer-property=AccuracySec=1", "systemctl", "reboot")
        self.wait_for_event("RESET", within=BOOT_SECONDS)
        self.wait_until_booted()

    def is_on(self) -> bool:
        return self.qemu is not None and self.qemu.poll() is None

    def run(self, *words: object, within: int = 180, check: bool = True) -> str:
        """Runs a program inside the server and gives its stdout. While the server boots, the command waits."""
        self.requests += 1
        line = [str(word) for word in words]
        self.commands.send({"id": self.requests, "words": line})
        for answer in self.commands.messages(within):
            if answer["id"] != self.requests:
                continue
            if check and answer["code"]:
                raise RigError(f"{self.name}: {' '.join(line)}: exit code {answer['code']}\n{answer['stdout']}{answer['stderr']}")
            return str(answer["stdout"])
        raise RigError(f"{self.name}: not done within {within} s: {' '.join(line)}\nIts console:\n{self.console()}")

    def console(self, lines: int = 30) -> str:
        return "\n".join((self.folder / "console.log").read_text(errors="replace").splitlines()[-lines:])

    def tell_qemu(self, order: str, **arguments: object) -> None:
        """Earlier events are dropped."""
        self.monitor.send({"execute": order, "arguments": arguments})
        for message in self.monitor.messages(60):
            if "return" in message:
                return
            if "error" in message:
                raise RigError(f"QEMU refuses {order}: {message['error']}")
        raise RigError(f"QEMU does not answer {order}")

    def event(self, name: str, within: int) -> dict[str, Any] | None:
        """QEMU's next event of this name, such as RESET or WATCHDOG."""
        return next((message for message in self.monitor.messages(within) if message.get("event") == name), None)

    def wait_for_event(self, name: str, within: int) -> None:
        if not self.event(name, within):
            raise RigError(f"{self.name}: no {name} within {within} s. Its console:\n{self.console()}")

    def set_cable(self, nic: str, plugged: bool) -> None:
        self.tell_qemu("set_link", name=nic, up=plugged)

    def pull_the_plug(self) -> None:
        if self.qemu is not None:
            self.qemu.kill()
            self.qemu.wait(30)
            self.qemu = None


def tap(netns: str, name: str) -> int:
    """Makes a tap device, which exists until the returned file is closed."""
    file = os.open("/dev/net/tun", os.O_RDWR)
    first_name = f"real{os.getpid()}t"
    fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH22x", first_name.encode(), IFF_TAP | IFF_NO_PI))
    command("ip", "link", "set", first_name, "netns", netns, "name", name)
    command("ip", "-n", netns, "link", "set", name, "up")
    return file


class AccessPort:
    """Puts a host in systemd-nspawn into a VLAN of the server, although the test machine's kernel may have no VLANs.

    The host gets a tap device. A thread adds the tag to what the host sends there, and passes only frames with this tag back.
    """

    def __init__(self, lab: Lab, host: Host, vlan: int, address: str) -> None:
        self.lab, self.host, self.address = lab, host, address
        self.device = f"access{vlan}"
        self.tag = struct.pack("!HH", 0x8100, vlan)
        self.delivered = 0  # frames that have come with the tag
        self.ending = threading.Event()
        self.thread = threading.Thread(target=self.relay)

    def __enter__(self) -> Self:
        self.tagged, self.untagged = tap(self.lab.hub, self.device), tap(self.host.netns, self.device)
        command("ip", "-n", self.lab.hub, "link", "set", self.device, "master", "switch")
        command("ip", "-n", self.host.netns, "address", "add", self.address, "dev", self.device)
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.ending.set()
        self.thread.join()
        os.close(self.tagged)
        os.close(self.untagged)

    def relay(self) -> None:
        while not self.ending.is_set():
            for file in select.select([self.tagged, self.untagged], [], [], 0.2)[0]:
                frame = os.read(file, 1 << 16)
                addresses, rest = frame[:TAG_AT], frame[TAG_AT:]
                if file == self.untagged:
                    os.write(self.tagged, addresses + self.tag + rest)
                elif rest.startswith(self.tag):
                    self.delivered += 1
                    os.write(self.untagged, addresses + rest.removeprefix(self.tag))
