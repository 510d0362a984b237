"""OpenTofu with the provider under test, in the working directory."""

import json
import os
import re
import subprocess
import textwrap
from pathlib import Path
from typing import Any

from .disks import MIB, make_disk
from .paths import CHECKOUT, PROGRAMS
from .process import TIMEOUT, RigError, pvc

TOFU = os.environ.get("PVC_TOFU", "tofu")


def example() -> str:
    """The manual's main.tf."""
    return textwrap.dedent(re.split(r" *```.*\n", (CHECKOUT / "docs/opentofu.md").read_text())[1])


HEADER = example().split("variable")[0]
ONE_VM = """
resource "pvc_vm" "a" {
  name   = "a"
  vcpus  = 1
  memory = "32M"
  # It has no operating system that could shut down.
  shutdown_grace_seconds = 1
  disks = { root = { size = "4M", delete_with_vm = true }, data = { size = "2M", delete_with_vm = true, bus = "scsi" } }
  nics  = { one = { network = pvc_network.lan.description }, two = { network = pvc_network.lan.description } }
}

resource "pvc_network" "lan" {
  vni         = 7
  description = "lan"
  managed     = { domain = "lan.example", ipv4 = { subnet = "10.7.0.0/24", gateway = "10.7.0.1" } }
}
"""


def make_image() -> None:
    """Its boot sector halts, so that the guests need no processor."""
    make_disk("image.raw", 4 * MIB, 2, 4096)
    with open("image.raw", "r+b") as image:
        image.write(bytes.fromhex("faf4ebfd"))


def spec(vm: str) -> Any:
    return pvc(f"vm info {vm}")["spec"]


class Tofu:
    def __init__(self, config: str, **variables: str) -> None:
        architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
        folder = Path(f"share/terraform/plugins/pvc.internal/pvc/pvc/0.0.1/linux_{architecture}")
        folder.mkdir(parents=True)
        (folder / "terraform-provider-pvc").symlink_to((PROGRAMS / "pvc").resolve())
        own = {name: value for name, value in os.environ.items() if not name.startswith("TF_")}
        self.environment = own | {"HOME": os.getcwd(), "XDG_DATA_DIRS": os.path.abspath("share")}
        self.environment |= {f"TF_VAR_{name}": value for name, value in variables.items()}
        Path("main.tf").write_text(config)
        self.run("init")

    def attempt(self, line: str) -> "subprocess.CompletedProcess[str]":
        command, *words = line.split()
        words = [TOFU, command, "-no-color", *words]
        return subprocess.run(words, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT)

    def run(self, line: str) -> str:
        done = self.attempt(line)
        if done.returncode:
            raise RigError(f"tofu {line}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout

    def edit(self, old: str, new: str) -> None:
        config = Path("main.tf").read_text()
        assert old in config, old
        Path("main.tf").write_text(config.replace(old, new, 1))

    def plans_nothing(self) -> None:
        self.run("plan -detailed-exitcode")

    def apply(self, options: str = "") -> str:
        """The second plan must be empty."""
        output = self.run(f"apply -auto-approve {options}")
        self.plans_nothing()
        return output

    def refuses(self, line: str, reason: str) -> None:
        done = self.attempt(line)
        assert done.returncode == 1, done.stdout
        assert reason in " ".join(done.stderr.split()), done.stderr

    def output(self, name: str) -> Any:
        return json.loads(self.run(f"output -json {name}"))
