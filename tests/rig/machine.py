"""A server without an operating system, in qemu on a lab's switch. It boots from the network, and later from its disk.

    with Lab(packages="target/test-packages") as lab, Machine(lab, "new1", firmware="uefi") as machine:
        machine.power_on()
        machine.wait_for_text("Welcome to GRUB", within=120)

Without KVM, a boot takes minutes. Needs the packages qemu-system-x86 and, for UEFI, ovmf.
"""

import pathlib
import re
import shutil
import subprocess
import time
from types import TracebackType
from typing import Literal, Self

from .host import Lab
from .process import RigError, command

DISK_BYTES = 12 << 30
OVMF = pathlib.Path("/usr/share/OVMF")
# Sequences that move the cursor or change colours.
CONTROL = re.compile(r"\x1b\[[0-9;?=]*[A-Za-z]|\x1b[()][A-Z0-9]|\r")


class Machine:
    """Its disk and the settings of its firmware stay until the end of the `with` block."""

    def __init__(
        self, lab: Lab, name: str, firmware: Literal["bios", "uefi"] = "bios", memory: int = 1536, disks: int = 1, sector: int = 512
    ) -> None:
        self.lab, self.name, self.firmware, self.memory = lab, name, firmware, memory
        self.folder = lab.folder / f"machine-{name}"
        # The name of each file is the serial number of its disk.
        self.disks, self.sector = [self.folder / f"SN{number}" for number in range(1, disks + 1)], sector
        # The name of a network device has at most 15 characters.
        self.tap = f"tap-{name}"[:15]
        digits = f"{sum(name.encode()) % 256:02x}:{len(name):02x}"
        self.mac = f"52:54:00:91:{digits}"
        self.qemu: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.folder.mkdir()
        for path in self.disks:
            with path.open("wb") as disk:
                disk.truncate(DISK_BYTES)
        if self.firmware == "uefi":
            if not OVMF.is_dir():
                raise RigError("a machine with UEFI needs firmware: apt-get install ovmf")
            # With Microsoft's keys, so that secure boot is on.
            shutil.copy(OVMF / "OVMF_VARS_4M.ms.fd", self.folder / "variables.fd")
        command("ip", "-n", self.lab.hub, "tuntap", "add", self.tap, "mode", "tap")
        command("ip", "-n", self.lab.hub, "link", "set", self.tap, "master", "switch", "up")
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        self.power_off()
        command("ip", "-n", self.lab.hub, "link", "del", self.tap, check=False)

    def power_on(self, boot: Literal["disk-first", "network-first"] = "disk-first") -> None:
        """An empty disk can't be booted from, so a new machine boots from the network in both orders."""
        if self.is_on():
            raise RigError(f"{self.name} is on")
        words = ["ip", "netns", "exec", self.lab.hub, "qemu-system-x86_64", *self.hardware(boot)]
        self.qemu = subprocess.Popen(words, stdin=subprocess.DEVNULL, start_new_session=True)

    def hardware(self, boot: str) -> list[str]:
        network = 9 if boot == "disk-first" else 0
        words = ["-accel", "tcg,thread=multi", "-smp", "1", "-m", str(self.memory), "-display", "none"]
        # Without a screen, GRUB stops.
        words += ["-vga", "std", "-device", "virtio-rng-pci", "-chardev"]
        words += [f"file,id=console,path={self.folder / 'console.log'},append=on", "-serial", "chardev:console"]
        sectors = f"logical_block_size={self.sector},physical_block_size={self.sector}"
        for index, disk in enumerate(self.disks, 1):
            words += ["-drive", f"file={disk},format=raw,if=none,id={disk.name},cache=unsafe,discard=unmap,detect-zeroes=unmap"]
            words += ["-device", f"virtio-blk-pci,drive={disk.name},serial={disk.name},{sectors},bootindex={index}"]
        words += ["-netdev", f"tap,id=network,ifname={self.tap},script=no,downscript=no", "-device"]
        card = f"virtio-net-pci,netdev=network,mac={self.mac},bootindex={network}"
        if self.firmware == "bios":
            return [*words, card]
        # Secure boot refuses the card's own program for the network, which is not signed. The firmware has one too.
        words += [f"{card},romfile=", "-machine", "q35,smm=on"]
        words += ["-global", "driver=cfi.pflash01,property=secure,value=on"]
        flash = f"if=pflash,format=raw,unit=0,readonly=on,file={OVMF / 'OVMF_CODE_4M.secboot.fd'}"
        return [*words, "-drive", flash, "-drive", f"if=pflash,format=raw,unit=1,file={self.folder / 'variables.fd'}"]

    def is_on(self) -> bool:
        return self.qemu is not None and self.qemu.poll() is None

    def console(self) -> str:
        """What it has written to its serial port since it was made."""
        log = self.folder / "console.log"
        return CONTROL.sub("", log.read_text(errors="replace")) if log.exists() else ""

    def wait_for_text(self, pattern: str, within: int) -> re.Match[str]:
        """Waits until the console shows something that matches this regular expression."""
        until = time.monotonic() + within
        while True:
            found = re.search(pattern, self.console())
            if found:
                return found
            if not self.is_on() or time.monotonic() > until:
                why = f"not within {within} s" if self.is_on() else "the machine is off"
                end = "\n".join(self.console().splitlines()[-30:])
                raise RigError(f"{self.name} does not show {pattern!r}: {why}. Its console:\n{end}")
            time.sleep(0.5)

    def power_off(self) -> None:
        """As if its cable was pulled."""
        if self.qemu is not None:
            self.qemu.kill()
            self.qemu.wait(30)
            self.qemu = None
