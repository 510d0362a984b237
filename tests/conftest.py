"""The fixtures and markers of all tests. A test must leave nothing behind, except for its logs after a failure."""

import contextlib
import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from rig.builds import build_guest, build_packages
from rig.cluster import local_cluster
from rig.host import Lab
from rig.paths import AS_USER, CHECKOUT, LOGS, PROGRAMS
from rig.process import run_script

FAILED = pytest.StashKey[bool]()


def pytest_configure():
    # pytest tears its fixtures down after Ctrl+C, but not after these.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


def pytest_itemcollected(item):
    """Tests with a cluster or with packages run one after the other."""
    if {"logs", "packages"} & set(item.fixturenames):
        item.add_marker("hosts")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """PVC_SHARD=2/5 keeps the second of every five selected tests. It is for tests that run pytest in another system."""
    if shard := os.environ.get("PVC_SHARD"):
        number, count = map(int, shard.split("/"))
        items[:] = items[number - 1 :: count]


def require(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"needs the program {program}")


def pytest_runtest_setup(item):
    if item.get_closest_marker("root") and os.geteuid() != 0:
        pytest.skip("needs root")
    for marker in item.iter_markers("needs"):
        require(*marker.args)


def logs_of(item):
    return LOGS / re.sub(r"[^\w.]+", "-", f"{item.path.stem}.{item.name}").strip("-")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    report = (yield).get_result()
    if report.skipped and os.environ.get("CI"):
        report.outcome = "failed"
        report.longrepr = f"{report.longrepr[-1]}; with CI set, no test may be skipped"
    if "logs" not in item.fixturenames:
        return
    if report.failed:
        item.stash[FAILED] = True
        report.sections.append(("logs", str(logs_of(item))))
    if report.when == "teardown" and FAILED not in item.stash:
        shutil.rmtree(logs_of(item), ignore_errors=True)


@pytest.fixture
def logs(request):
    """An empty directory that stays if the test fails."""
    directory = logs_of(request.node)
    shutil.rmtree(directory, ignore_errors=True)
    run_script(AS_USER, "mkdir", "-p", directory)
    return directory


@pytest.fixture
def start_cluster(logs):
    """A function that starts a local cluster with these options of `pvc-local up`. The cluster ends with the test."""
    with contextlib.ExitStack() as stack:

        def start(options=""):
            require("libvirtd", "qemu-system-x86_64", *(["ceph-osd"] if "--ceph" in options else []))
            return stack.enter_context(local_cluster(PROGRAMS, options, logs))

        yield start


@pytest.fixture
def aio_limit():
    """The package's `fs.aio-max-nr`, for the time of the test. Local hosts have no package, and share this machine's limit."""
    setting = Path("/proc/sys/fs/aio-max-nr")
    before = int(setting.read_text())
    packaged = int(re.search(r"^fs.aio-max-nr = (\d+)", (CHECKOUT / "debian/sysctl.conf").read_text(), re.MULTILINE)[1])
    setting.write_text(str(max(before, packaged)))
    yield packaged
    setting.write_text(str(before))


@pytest.fixture(scope="session")
def guest():
    """The directory with the small guest's kernel and initramfs."""
    return build_guest(PROGRAMS)


@pytest.fixture(scope="session")
def packages():
    """The directory with Debian packages of the programs under test."""
    require("fakeroot", "dh")
    return build_packages(PROGRAMS)


@pytest.fixture
def lab(packages, logs):
    """A switch for whole Debian hosts."""
    require("systemd-nspawn", "mmdebstrap")
    with Lab(packages) as lab:
        yield lab
        lab.keep_logs(logs)
