"""The simulator's scenarios on real hosts. They show whether the simulated hosts and BMCs behave like real ones."""

import pytest

from rig.paths import PROGRAMS
from rig.process import run_script

pytestmark = [pytest.mark.long, pytest.mark.root]


@pytest.mark.parametrize("subject", ["power", "network", "maintenance"])
def test_scenarios_on_local_hosts(guest, subject):
    run_script(PROGRAMS / "pvc-sim", "local", f"{subject}.story", "--guest", guest, "--name", f"t{subject[:5]}")
