"""Builds the small guest and the Debian packages from finished programs, unless they are up to date.

Only the packages of a released commit need cargo. They are built once.
"""

import contextlib
import fcntl
import hashlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from .paths import AS_USER, CHECKOUT, TARGET, TEST_PACKAGES
from .process import run_script

PACKAGED_PROGRAMS = ["pvc", "pvcd", "pvc-api", "pvc-backup", "pvc-bootstrap", "pvc-dhcp-event", "pvc-local", "xtask"]
PACKAGED_FILES = ["debian/*", "debian/*.d/*", "debian/monitoring/*", "python/pvc/**/*.py", "webui/dist/**/*"]
PACKAGED_FILES += ["python/ansible_collections/**/*.py", "python/ansible_collections/**/*.yml"]


@contextlib.contextmanager
def build_lock() -> Iterator[None]:
    """Several test processes may ask at once."""
    with open(__file__) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def build_guest(programs: Path) -> Path:
    with build_lock():
        run_script(AS_USER, programs / "pvc-local", "guest", "build", TARGET / "guest")
    return TARGET / "guest"


def fingerprint(programs: Path) -> str:
    """Programs count by their time, because they are large. Other files count by their content, because each build writes them again."""
    digest = hashlib.sha256()
    for program in (programs / name for name in PACKAGED_PROGRAMS):
        digest.update(f"{program} {program.stat().st_mtime_ns}".encode())
    for file in sorted(file for pattern in PACKAGED_FILES for file in CHECKOUT.glob(pattern) if file.is_file()):
        digest.update(bytes(file) + file.read_bytes())
    return digest.hexdigest()


def build_packages(programs: Path) -> Path:
    stamp = TEST_PACKAGES / "fingerprint"
    with build_lock():
        if not stamp.exists() or stamp.read_text() != fingerprint(programs):
            # Hosts install all packages that they find, so none of another version may stay.
            shutil.rmtree(TEST_PACKAGES, ignore_errors=True)
            run_script(AS_USER, "mkdir", "-p", TEST_PACKAGES)
            settings = [f"PROGRAMS={programs}", f"DEBS={TEST_PACKAGES}", "COMPRESSION=none"]
            run_script(AS_USER, "fakeroot", "debian/rules", "clean", "binary", *settings)
            stamp.write_text(fingerprint(programs))
    return TEST_PACKAGES


def build_released_packages(commit: str) -> Path:
    packages = TARGET / f"packages-{commit}"
    with build_lock():
        run_script(AS_USER, "timeout", "1h", "scripts/released-packages.sh", commit, packages)
    return packages
