"""The simulator's scenarios on real hosts. They show whether the simulated hosts and BMCs behave like real ones."""

import os
import re

import pytest

from rig.paths import PROGRAMS
from rig.process import command, run_script

pytestmark = [pytest.mark.long, pytest.mark.root]

SIMULATOR = PROGRAMS / "pvc-sim"
FILES = ["power.story", "network.story", "maintenance.story"]


def playable():
    """As FILE:TITLE. Each gets a cluster of its own."""
    return [line for line in command(SIMULATOR, "local", *FILES, "--dry-run").splitlines() if line.partition(":")[0] in FILES]


@pytest.mark.parametrize("scenario", playable(), ids=lambda line: re.sub(r"\W+", "-", line.replace(".story", "").lower()))
def test_scenarios_on_local_hosts(guest, scenario):
    owners = {file: file.owner() for file in guest.iterdir()}
    run_script(SIMULATOR, "local", scenario, "--guest", guest, "--name", f"s{os.getpid()}")
    assert {file: file.owner() for file in guest.iterdir()} == owners
