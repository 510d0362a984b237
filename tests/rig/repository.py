"""Apt repositories with PVC's packages: of another version with the same content, or signed and served over HTTP."""

import contextlib
import pathlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

from .host import SHARED, Host, Lab
from .paths import CHECKOUT
from .process import command

MAKE_REPOSITORY = CHECKOUT / "scripts/apt-repository.sh"
PORT = 8080


@contextlib.contextmanager
def repacked(lab: Lab, name: str, version: str) -> Iterator[pathlib.Path]:
    """The files of a package, to be changed. They become this version of it, which `publish` offers."""
    content, packages = lab.folder / "content", lab.folder / "packages"
    package = next(lab.packages.glob(f"{name}_*.deb"))
    command("dpkg-deb", "--raw-extract", package, content)
    control = content / "DEBIAN/control"
    control.write_text(re.sub("^Version: .*", f"Version: {version}", control.read_text(), flags=re.MULTILINE))
    yield content
    packages.mkdir(exist_ok=True)
    command("dpkg-deb", "--build", "-Znone", content, packages / f"{name}_{version}_{package.stem.split('_')[-1]}.deb")
    shutil.rmtree(content)


def publish(lab: Lab) -> None:
    """The repacked packages replace the content of the repository in the hosts' shared directory."""
    command(MAKE_REPOSITORY, lab.folder / "packages", lab.shared / "repository", within=300)
    shutil.rmtree(lab.folder / "packages")


def subscribe(host: Host) -> None:
    (host.root / "etc/apt/sources.list.d/pvc.list").write_text(f"deb [trusted=yes] file:{SHARED}/repository ./\n")


def new_key(lab: Lab, name: str) -> str:
    """Creates a signing key. Returns its public part."""
    home = lab.folder / "gnupg"
    home.mkdir(mode=0o700, exist_ok=True)
    gpg = ["gpg", "--homedir", home, "--batch"]
    command(*gpg, "--passphrase", "", "--quick-generate-key", name, "ed25519", "sign")
    return str(command(*gpg, "--armor", "--export", name))


@contextlib.contextmanager
def signed_repository(lab: Lab, address: str, key: str) -> Iterator[str]:
    """Serves the lab's packages at an address of its switch. Gives the URL."""
    folder, home = lab.folder / "signed", lab.folder / "gnupg"
    try:
        command("env", f"GNUPGHOME={home}", f"SIGN_WITH={key}", MAKE_REPOSITORY, lab.packages, folder, within=300)
    finally:
        command("gpgconf", "--homedir", home, "--kill", "all")
    serve = [sys.executable, "-m", "http.server", "--bind", address, "--directory", str(folder), str(PORT)]
    server = subprocess.Popen(["ip", "netns", "exec", lab.hub, *serve], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield f"http://{address}:{PORT}"
    finally:
        server.kill()
        server.wait()
