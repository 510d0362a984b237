"""Images with a whole Debian: see images.sh."""

from pathlib import Path

import pytest

from rig.paths import CHECKOUT
from rig.process import run_script

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.needs("mmdebstrap")]


def test_images_are_built_and_boot(start_cluster):
    start_cluster("--hosts 1")
    run_script(CHECKOUT / "tests/cluster/images.sh", cwd=Path.cwd())
