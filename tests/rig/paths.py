"""Where the sources and the results of the build are."""

import os
import platform
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
TARGET = CHECKOUT / (os.environ.get("CARGO_TARGET_DIR") or "target")
PROGRAMS = CHECKOUT / (os.environ.get("PVC_PROGRAMS") or TARGET / "debug")
RELEASE_PROGRAMS = TARGET / "release"
TEST_PACKAGES = TARGET / "test-packages"
LOGS = TARGET / "test-logs"
# The programs run on the Debian release that they were built on, and on later ones.
OWN_RELEASE = "trixie" if platform.freedesktop_os_release().get("VERSION_CODENAME") == "trixie" else "bookworm"
# Under sudo, new files in the checkout must belong to the user.
AS_USER = CHECKOUT / "scripts/as-user.sh"
