"""The repository of `make repo`."""

import pytest

from rig.paths import PROGRAMS
from rig.process import command
from rig.repository import MAKE_REPOSITORY, subscribe

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("apt-ftparchive")]


@pytest.mark.parametrize("release", ["bookworm", "trixie"])
def test_apt_installs_from_the_repository(lab, release):
    command(MAKE_REPOSITORY, lab.packages, lab.shared / "repository", within=300)
    host = lab.host("hv1", release)
    lab.power_on(host)
    # The host reaches no mirror.
    (host.root / "etc/apt/sources.list").write_text("")
    subscribe(host)
    host.run("apt-get", "update")
    host.install(*(package.name.split("_")[0] for package in lab.packages.glob("*.deb")))
    assert host.run("pvc", "--version") == command(PROGRAMS / "pvc", "--version")
